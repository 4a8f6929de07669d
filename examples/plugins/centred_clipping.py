"""Centred clipping: Karimireddy, He and Jaggi, ICML 2021 (arXiv 2012.10333), algorithm 1.

flobc run digits:mlp --preset fedavg --aggregator centred_clipping.py:aggregate:radius=0.5
"""

import numpy as np


def aggregate(context, radius=1.0, iterations=1):
    """Start from the last round's aggregate, and let each update pull it by at most `radius`."""
    center = context.state.get("center", 0)
    for _ in range(iterations):
        offsets = context.vectors - center
        distances = np.sqrt((offsets * offsets).sum(axis=1, keepdims=True))
        center = center + (offsets * radius / np.maximum(distances, radius)).mean(axis=0)
    context.state["center"] = center
    return center
