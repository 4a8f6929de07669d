"""FedBuff: Nguyen and others, AISTATS 2022 (arXiv 2106.06639), algorithm 1 with the paper's staleness scaling.

flobc run --scenario fedbuff.yaml
"""

import numpy as np


def wait(context, size=4):
    """Close a round when the buffer is full. Updates beyond `size` count towards the next round."""
    buffered = context.state.get("buffered", 0)
    context.state["buffered"] = (buffered + sum(update.used for update in context.updates)) % size
    return min(size - buffered, len(context.active))


def aggregate(context, size=4, rate=1.0):
    """Take a step for each `size` updates, and keep the others."""
    buffer = context.state.setdefault("buffer", [])
    step = np.zeros_like(context.model)
    for update, vector in zip(context.updates, context.vectors, strict=True):
        buffer.append(vector / np.sqrt(np.float32(1 + update.staleness)))
        if len(buffer) == size:
            step += rate * np.mean(buffer, axis=0)
            buffer.clear()
    return step
