"""A reward by the federated Shapley value: Wang, Rausch, Zhang, Jia and Song, 2020 (arXiv 2009.06192).

flobc run digits:mlp --preset fedavg --trainers 5 --scoring shapley.py:score --trust shapley.py:reward
"""

from itertools import combinations
from math import comb


def score(context):
    """Return each update's exact Shapley value of the fall in the validator's loss. This evaluates 2^n models."""
    count = len(context.updates)
    losses = {frozenset(): context.evaluate(context.model).loss}
    values = [0.0] * count
    for size in range(1, count + 1):
        for group in map(frozenset, combinations(range(count), size)):
            losses[group] = context.evaluate(context.model + context.vectors[sorted(group)].mean(axis=0)).loss
            for row in group:
                values[row] += (losses[group - {row}] - losses[group]) / (count * comb(count - 1, size - 1))
    return values


def reward(context, rate=1.0):
    """Add up each trainer's values over the rounds, and let its trust follow that sum."""
    for update in context.updates:
        context.state[update.trainer] = context.state.get(update.trainer, 0) + update.score
    return {key: 1 + rate * context.state.get(key, 0) for key in context.trainers}
