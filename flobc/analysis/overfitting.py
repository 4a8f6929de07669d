"""Say if a chain ends with a clearly higher validation loss than its best model had (CHAIN-35)."""

import statistics
from collections.abc import Sequence
from typing import NamedTuple

from flobc.protocol.blocks import Block
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.joint_scoring import LOSS_UNIT_BITS, read_loss

_CLEAR_RISE = 1 / 10
"""Part of the best loss, and of its fall since the first model. The tutorial's overfitted model loses a quarter."""


class Losses(NamedTuple):
    """The validators' losses of one model.

    Attributes:
        height: The model's height.
        median: The median of the validators' losses.
        mean: Their mean. It repeats the median if the block does not list each validator's loss.
        constant: The validators' mean loss of a constant answer, or None if it is unknown.
    """

    height: int
    median: float
    mean: float
    constant: float | None


def read_losses(block: Block) -> Losses | None:
    """Return the validators' losses of the model before this block, or None if the block's header has no loss."""
    if block.header.loss is None:
        return None
    parent_height = block.height - 1
    median = block.header.loss / SCORE_ONE

    measurements = block.body.passes[-1].measurements.values() if block.body.passes else ()
    if not measurements:  # only the header's median is known, so it stands in for the mean
        return Losses(parent_height, median=median, mean=median, constant=None)

    mean = statistics.fmean(read_loss(measurement.parent) for measurement in measurements) / 2**LOSS_UNIT_BITS
    constant = statistics.fmean(read_loss(measurement.constant) for measurement in measurements) / 2**LOSS_UNIT_BITS
    has_constant_answer = constant != 0  # 0 is the default of a measurement without this loss
    return Losses(parent_height, median=median, mean=mean, constant=constant if has_constant_answer else None)


def describe_rise(first: Losses, best: Losses, last: Losses) -> str | None:
    """Return a text if the loss has risen clearly above its best, or back above that of a constant answer.

    >>> describe_rise(Losses(0, 0.7, 0.7, 0.6), Losses(5, 0.3, 0.3, 0.6), Losses(9, 0.5, 0.5, 0.6))
    "The validators' loss rose from 0.3000 at height 5 to 0.5000 at height 9"
    """
    is_clear = _is_clear_rise(first, best, last)
    constant = last.constant
    # A model may never reach the constant answers of sites that have one class each, and still be good.
    if constant is not None and last.mean > constant and (is_clear or best.mean <= constant):
        return f"{_compare(best, last)}, and their mean, {last.mean:.4f}, is above a constant answer's {constant:.4f}"
    return _compare(best, last) if is_clear else None


def list_overfitting_advice(blocks: Sequence[Block], best_height: int) -> list[str]:
    """Return a text that recommends the model at ``best_height``, or none if the newest measured one is about as good.

    >>> list_overfitting_advice([], best_height=0)
    []
    """
    # The losses of a model are in the block that follows it.
    block_after_best = next((block for block in blocks if block.height == best_height + 1), None)
    if block_after_best is None or best_height == 0:  # a model that never improved has another problem than overfitting
        return []

    first, best, last = map(read_losses, (blocks[0], block_after_best, blocks[-1]))
    if first is None or best is None or last is None or not _is_clear_rise(first, best, last):
        return []
    # The text names no cause. Overfitting would need a falling training loss, and blocks have none.
    return [
        f"{_compare(best, last)}, so the last models fit their data worse. flobc model export --height best writes "
        "the earlier one."
    ]


def _compare(best: Losses, last: Losses) -> str:
    return (
        f"The validators' loss rose from {best.median:.4f} at height {best.height} to {last.median:.4f} at height "
        f"{last.height}"
    )


def _is_clear_rise(first: Losses, best: Losses, last: Losses) -> bool:
    # The mean must have risen too, because the median also rises while the model learns the data of a single site.
    return _has_risen(first.median, best.median, last.median) and _has_risen(first.mean, best.mean, last.mean)


def _has_risen(first: float, best: float, last: float) -> bool:
    # Near 0, any ratio of two losses occurs by chance. After a trained first model, there may be no fall.
    return last - best > _CLEAR_RISE * max(first - best, abs(best))
