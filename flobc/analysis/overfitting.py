"""Say if a chain ends with a clearly higher validation loss than its best model had (CHAIN-35)."""

from __future__ import annotations

import statistics
from collections.abc import Sequence

from flobc.protocol.blocks import Block
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.joint_scoring import read_loss

_CLEAR_RISE = 1 / 10
"""Part of the best loss, and of its fall since the first model. The tutorial's overfitted model loses a quarter."""


def list_overfitting_advice(blocks: Sequence[Block], best_height: int) -> list[str]:
    """Return a text that recommends the model at ``best_height``, or none if the newest measured one is about as good.

    The best model has the lowest median loss. The mean must have risen too, if blocks state it, because the median
    also rises while the model learns the data of a single site.

    >>> list_overfitting_advice([], best_height=0)
    []
    """
    child = next((block for block in blocks if block.height == best_height + 1), None)
    if child is None or not best_height:  # a model that never improved has another problem than overfitting
        return []
    compared = (blocks[0], child, blocks[-1])
    first, best, last = (block.header.loss for block in compared)
    if first is None or best is None or last is None or not _has_risen(first, best, last):
        return []
    if all(block.body.passes for block in compared) and not _has_risen(*map(_compute_mean_loss, compared)):
        return []
    return [
        f"The validators' loss rose from {best / SCORE_ONE:.4f} at height {best_height} to {last / SCORE_ONE:.4f} at "
        f"height {blocks[-1].height - 1}, so the last model may overfit. flobc model export --height best writes the "
        "earlier one."
    ]


def _has_risen(first: float, best: float, last: float) -> bool:
    # Near 0, any ratio of two losses occurs by chance. After a trained first model, there may be no fall.
    return last - best > _CLEAR_RISE * max(first - best, abs(best))


def _compute_mean_loss(block: Block) -> float:
    return statistics.fmean(read_loss(own.parent) for own in block.body.passes[-1].measurements.values())
