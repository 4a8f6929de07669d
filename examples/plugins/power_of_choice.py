"""Power-of-choice: Cho, Wang and Joshi, AISTATS 2022 (arXiv 2010.01243), the variant rpow-d.

flobc run --scenario power_of_choice.yaml
"""

import numpy as np


def select(context, candidates=6):
    """Draw `candidates` trainers by their sizes, and take those whose last training loss was the highest."""
    losses = context.state
    losses.update({update.trainer: update.loss for update in context.updates})
    sizes = np.array([context.trainers[key].examples for key in context.active], np.float64)
    sizes[sizes == 0] = max(sizes.max(), 1)  # the chain learns a size from the trainer's first update
    count = min(max(candidates, context.count), len(sizes))
    drawn = np.random.default_rng(context.seed).choice(len(sizes), count, replace=False, p=sizes / sizes.sum())
    keys = [context.active[index] for index in drawn]
    return sorted(keys, key=lambda key: losses.get(key, np.inf), reverse=True)[: context.count]
