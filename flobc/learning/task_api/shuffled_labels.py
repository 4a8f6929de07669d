"""Find out with ``evaluate`` alone whether a model is better than a constant answer.

A constant answer has the same loss however the labels are shuffled. A model with skill has a lower one with the true
labels. This needs neither the model's outputs nor their meaning.

This is test 1 of Ojala and Garriga 2010, without training again.
"""

import logging
import math

import numpy as np

from flobc.learning.task_api.task import Examples, Indices, Task, Vector

logger = logging.getLogger(__name__)

NO_SKILL = "The model is no better than a constant answer on the test set"
WHAT_TO_TRY = "Try more --rounds or another --learning-rate, and check that the inputs can predict the labels."
_NUM_SHUFFLES = 10
_DEVIATIONS = 2.4
"""With ten shuffles, a model without skill is further ahead than this in about one of 40 test sets (Student's t)."""
_MAX_EXAMPLES = 2048
"""This many examples show a correlation of 0.05. More would only take time and memory."""
_ROUNDING = 1e-6
"""A sum of float32 numbers changes by about this share with their order."""


def compare_with_shuffled_labels(task: Task, vector: Vector, test: Examples) -> list[str]:
    """Compare a model's loss on the true labels with its losses on shuffled ones.

    Args:
        task: Any task. Only its ``evaluate`` is called.
        vector: The model, float32 of shape (D,).
        test: The test set, of which a sample is used.

    Returns:
        A warning if the model fits shuffled labels as well as the true ones. Nothing if it has skill, or if this
        test cannot tell.
    """
    if len(test) < 2:
        return []

    generator = np.random.default_rng(0)
    sample = test[np.sort(generator.permutation(len(test))[:_MAX_EXAMPLES])]

    def compute_loss(order: Indices) -> float:
        return task.evaluate(vector, Examples(sample.features, sample.labels[order])).loss

    try:
        true_loss = compute_loss(np.arange(len(sample)))
        # Row 0 everywhere gives all examples the same label.
        if math.isclose(true_loss, compute_loss(np.zeros(len(sample), np.int64)), rel_tol=_ROUNDING):
            return []  # the loss does not read the labels, as in clustering
        shuffled_losses = np.array([compute_loss(generator.permutation(len(sample))) for _ in range(_NUM_SHUFFLES)])
    except Exception as error:  # the user's own task may raise anything for made-up examples
        logger.warning("The model of %s cannot be compared with a constant answer: %s", task.name, error)
        return []
    if not np.isfinite([true_loss, *shuffled_losses]).all():
        return []

    lead = shuffled_losses.mean() - true_loss
    lead_by_chance = _DEVIATIONS * shuffled_losses.std(ddof=1) + _ROUNDING * abs(true_loss)
    if lead > lead_by_chance:
        return []
    return [f"{NO_SKILL}: shuffling the labels raises its loss by no more than chance. {WHAT_TO_TRY}"]
