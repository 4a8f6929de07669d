"""FoolsGold: Fung, Yoon and Beschastnikh, RAID 2020 (arXiv 1808.04866), with all features and the rate 1/n.

flobc run digits:mlp --preset fedavg --partition label:2 --aggregator foolsgold.py:aggregate
"""

import numpy as np

TINY = 1e-12


def aggregate(context, confidence=1.0):
    """Take weight from trainers whose sums of all their updates are alike, as those of sybils are."""
    trainers = [update.trainer for update in context.updates]
    for trainer, vector in zip(trainers, context.vectors, strict=True):
        context.state[trainer] = context.state.get(trainer, 0) + vector
    history = np.array([context.state[trainer] for trainer in trainers], np.float64)
    history /= np.maximum(np.linalg.norm(history, axis=1, keepdims=True), TINY)
    similarity = history @ history.T
    np.fill_diagonal(similarity, 0)
    nearest = similarity.max(axis=1)
    pardoned = similarity * np.minimum(1, nearest[:, None] / np.maximum(nearest, TINY))
    rates = 1 - pardoned.max(axis=1)
    rates = np.clip(rates / max(rates.max(), TINY), TINY, 1 - TINY)
    rates = np.clip(confidence * (np.log(rates / (1 - rates)) + 0.5), 0, 1)
    return dict(zip(trainers, rates / len(trainers), strict=True))
