"""A trial of subsets: leave out the updates without which validators find the round's model clearly better.

It acts within the round, but also drops honest sites that differ. With ten trainers, it evaluates 176 models.

flobc run digits:mlp --trainers 6 --trust none --scoring trial_of_subsets.py:score --aggregator trial_of_subsets.py:mean
"""

from itertools import combinations

import numpy as np


def score(context):
    """Try the mean without each group of up to a third. The best group's score is the relative change of the loss."""
    rows = range(len(context.updates))
    losses = {}
    for size in range(len(rows) // 3 + 1):
        for group in combinations(rows, size):
            weights = np.where(np.isin(rows, group), 0, context.weights)
            losses[group] = context.evaluate(context.model + weights @ context.vectors / (weights.sum() or 1)).loss
    best = min(losses, key=losses.get)
    return np.isin(rows, best) * (losses[best] - losses[()]) / (abs(losses[()]) or 1)


def mean(context, margin=0.01):
    """Take the mean of the updates whose median score is above -`margin`."""
    weights = context.weights * [update.score > -margin for update in context.updates]
    weights /= weights.sum() or 1
    return {update.trainer: weight for update, weight in zip(context.updates, weights, strict=True)}
