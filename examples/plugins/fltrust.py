"""FLTrust: Cao, Fang, Liu and Gong, NDSS 2021 (arXiv 2012.13995), algorithm 2.

Each validator's data is a root data set. With several validators, the median of their scores counts.

flobc run digits:mlp --preset fedavg --scoring fltrust.py:score --aggregator fltrust.py:aggregate
"""

import numpy as np


def score(context):
    """Divide the length of the validator's own update among the updates, by their positive cosines with it."""
    weights = slice(context.trained)  # without running statistics, which have no gradient
    own = (context.train(context.model) - context.model)[weights]
    agreement = np.maximum(normalize(context.vectors[:, weights]) @ own, 0)
    return np.linalg.norm(own) * agreement / (agreement.sum() or 1)


def aggregate(context):
    """Add the updates' directions, each with the length that its score grants."""
    scores = np.array([update.score for update in context.updates])
    return (scores[:, None] * normalize(context.vectors)).sum(axis=0)


def normalize(vectors):
    """Scale each row to the length 1, unless it is 0."""
    lengths = np.sqrt((vectors * vectors).sum(axis=1, keepdims=True))
    return vectors / np.where(lengths > 0, lengths, 1)
