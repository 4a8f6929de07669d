"""The rule of joint scoring: what validators' measurements say about the updates and about the model (JOINT-6..9).

Theory of operation: if the data is non-IID, each update alone can raise the loss although their mean lowers it. So
validators look at the model that all updates make together. Each trains it briefly on its own shard, and scores an
update by how far this training continues it or undoes it. This module answers two questions from those measurements.

- *Which trainers earn their weight?* ``compute_evidence`` has no tolerance: every shortfall counts, and the trust
  policy adds them up. An honest score varies from round to round, and these changes cancel. Lasting harm does not.
- *May the block take this step?* ``is_regression`` compares the model's loss with the losses of the last rounds.

Up to f validators may lie. So a statement needs f + 1 of them, and then lies between two honest ones. The exception is
a minority's data, which only one validator may have. The chain believes that one as far as it has progressed.

Losses travel as IEEE 754 binary32 and are read as exact integers, so all nodes get the same results.

spec/JOINT.md has the rules. ADRs 44 and 60 have the measurements behind the numbers.
"""

from __future__ import annotations

import itertools
import math
import struct
from collections.abc import Mapping, Sequence
from statistics import median_high, median_low

from flobc.protocol.messages import Measurement
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.params import ScoringParams
from flobc.protocol.trust import INITIAL_TRUST

LOSS_UNIT_BITS = 149
"""Each finite binary32 is a whole multiple of 2^-149. This is the unit of all losses in this module."""
_LARGEST = float.fromhex("0x1.fffffep127")

MAX_EVIDENCE = 3 * PPM
"""Limit for the size of a pass's evidence, so that one outlier does not take a reserve of trust.

It is the same for both signs. Otherwise scores that are mostly noise, as with privacy, would drain the reserve.
"""
SITE_HARM = 3 * PPM
"""The harm, in usual gains, that a site may do if the model fits its data perfectly.

With 2, the largest of three honest sites lost two fifths of its weight in the early rounds, and did not get it back.
"""
RECENT_ROUNDS = 4
"""The limit for the loss follows the mean over this many rounds. It allows a step back of one and a half rounds."""
MAX_PASSES = 4
"""The passes of a round, and the largest backoff. With it, the shortest step is a 32nd of the aggregate."""
MOMENTUM_MARGINS = 5
"""A step with momentum may raise the loss by this many times ``max_regression``. Restarts for noise cost accuracy."""

RecentLosses = Mapping[bytes, tuple[int, ...]]
"""Each validator's losses of the last parents, oldest first, as bits of binary32."""


def encode_loss(loss: float) -> int:
    """Return the bits of the binary32 nearest to ``loss``. A loss that is not finite counts as the largest one.

    >>> hex(encode_loss(1.5))
    '0x3fc00000'
    """
    finite = max(-_LARGEST, min(loss, _LARGEST)) if math.isfinite(loss) else _LARGEST
    return int.from_bytes(struct.pack(">f", finite), "big")


def is_finite(bits: int) -> bool:
    """Return whether these bits are a finite binary32."""
    return (bits >> 23) & 0xFF != 0xFF


def read_loss(bits: int) -> int:
    """Return the exact value of a finite binary32, in units of 2^-149 (JOINT-4).

    >>> read_loss(encode_loss(1.5)) / 2**LOSS_UNIT_BITS
    1.5
    """
    exponent = (bits >> 23) & 0xFF
    fraction = bits & 0x7FFFFF

    # A normal number has an implicit leading 1. A subnormal one already counts units of 2^-149.
    size = (fraction | 0x800000) << (exponent - 1) if exponent else fraction
    return -size if bits >> 31 else size


def count_doubted(validators: int) -> int:
    """Return how many of the given number of validators are too few to approve an update or a model (JOINT-7).

    Three validators tolerate no fault, but a site with a mistake in its data must not approve itself. Of two, each
    would silence the other.

    >>> [count_doubted(validators) for validators in (2, 3, 4, 7)]
    [0, 1, 1, 2]
    """
    return validators // 3


def compute_progress(measurement: Measurement) -> int:
    """Return the share by which a validator's loss of the parent is below that of a constant answer, in 1e-6 (JOINT-7).

    >>> compute_progress(Measurement(encode_loss(0.5), 0, constant=encode_loss(2.0)))
    750000
    """
    constant_loss = read_loss(measurement.constant)
    if not constant_loss:
        return 0

    progress = (constant_loss - read_loss(measurement.parent)) * PPM // abs(constant_loss)
    return max(0, min(progress, PPM))


def compute_evidence(
    scores: Sequence[Sequence[int]],
    *,
    lengths: Sequence[int],
    weights: Sequence[int],
    trust: Sequence[int],
    is_established: Sequence[bool],
    active: int,
    doubted: int,
    progress: Sequence[int],
    lone_validator: int,
) -> list[int]:
    """Return how far each scored update of a pass speaks for or against its trainer, in 1e-6 (JOINT-6, JOINT-7).

    Each validator's scores become *gains*, in which a usual update has 1,000,000. An update's evidence is its highest
    gain after skipping as many validators as may lie.

    A *lone* update is one that some validator finds useful, although this evidence is negative. It may come from a
    minority whose data only that validator has. Its evidence is raised while the harm of all lone updates stays near a
    budget, which grows with the model's progress.

    Args:
        scores: For each validator, its score of each update, in 1e-6.
        lengths: Each update's norm after discount and clipping, in any common unit.
        weights: Each update's weight, in any common unit.
        trust: The trust of each update's trainer before the round, in 1e-6.
        is_established: For each update, whether its trainer is established, that is, not on probation.
        active: The number of established trainers, including active ones without an update.
        doubted: The number of validators that may lie (``count_doubted``).
        progress: Each validator's progress of the model over a constant answer, in 1e-6 (``compute_progress``).
        lone_validator: The factor for the budget of lone updates, in 1e-6 (the param ``lone_validator``).

    Examples:
        Three of four validators find that the last update undoes their training:

        >>> scores = [[200_000, 100_000, -50_000]] * 3 + [[0, 0, 1_000_000]]
        >>> shared = {"lengths": [1] * 3, "weights": [1] * 3, "is_established": [True] * 3, "active": 3, "doubted": 1}
        >>> compute_evidence(scores, trust=[PPM] * 3, progress=[0] * 4, lone_validator=PPM, **shared)
        [2000000, 1000000, -500000]

        It undoes a sixth of what the others bring. A progress of a half allows a quarter, so it is protected:

        >>> compute_evidence(scores, trust=[PPM] * 3, progress=[PPM // 2] * 4, lone_validator=PPM, **shared)[2]
        0
    """
    gains_by_validator = [
        _compute_gains(validator_scores, lengths, is_established, active) for validator_scores in scores
    ]
    ranked_gains = [sorted(column, reverse=True) for column in zip(*gains_by_validator, strict=True)]
    gains = [column[doubted] for column in ranked_gains]
    evidence = list(gains)

    # A lone update has at least a usual gain for its most favourable validator, but a negative gain that counts.
    lone_indices = [index for index, column in enumerate(ranked_gains) if column[0] >= PPM and column[doubted] < 0]
    lone_harm = -sum(weights[index] * gains[index] for index in lone_indices)
    total_gain = sum(weight * gain for weight, gain in zip(weights, gains, strict=True) if gain > 0)
    median_progress = median_low(progress)

    for index in lone_indices:
        # A true minority costs the others more as the loss falls, about with the square of the progress. So a liar's
        # accomplices get no budget for a model that only guesses. Among a few sites, all updates can be lone and none
        # gains. There, the model fits an honest site's data, but not data with a mistake.
        supporter_progress = max(
            value for row, value in zip(gains_by_validator, progress, strict=True) if row[index] >= PPM
        )
        allowed_harm = max(
            total_gain * median_progress**2, weights[index] * SITE_HARM * min(supporter_progress, median_progress) ** 2
        )
        budget = allowed_harm * lone_validator // PPM**3
        if budget:
            # The steepest evidence keeps the recovery of trust (TRUST-20) from holding the cost far above the budget.
            budget_evidence = (budget - lone_harm) * MAX_EVIDENCE // budget
            # An unused budget only restores trust. A reserve from harmless rounds would pay for any harm in the others.
            restoring_evidence = MAX_EVIDENCE * max(0, INITIAL_TRUST - trust[index]) // INITIAL_TRUST
            evidence[index] = max(evidence[index], min(budget_evidence, restoring_evidence))

    return [max(-MAX_EVIDENCE, min(value, MAX_EVIDENCE)) for value in evidence]


def _compute_gains(
    scores: Sequence[int], lengths: Sequence[int], is_established: Sequence[bool], active: int
) -> list[int]:
    """Return one validator's gain of each update, in 1e-6 of the usual size (JOINT-6).

    A gain is ``(score * length - shared harm) / usual size``. The usual size is the median magnitude of these products.
    The shared harm is their median, or a higher rank if few of the ``active`` trainers took part, and at most 0.

    Only established trainers say what is usual, because anyone may bring a crowd of newcomers.
    """
    products = [score * length for score, length in zip(scores, lengths, strict=True)]
    usual_products = sorted(itertools.compress(products, is_established))

    # If the step is too long, or the validator lacks most kinds of data, it undoes most updates through no fault
    # of theirs. But a third of the trainers can be most of a round's updates, and must not excuse each other.
    position = max(len(usual_products) // 2, active // 3)
    shared_harm = min(0, usual_products[position]) if position < len(usual_products) else 0

    usual_size = max(1, median_high(map(abs, usual_products)))
    return [(product - shared_harm) * PPM // usual_size for product in products]


def extend_losses(recent: RecentLosses, measurements: Mapping[bytes, Measurement]) -> dict[bytes, tuple[int, ...]]:
    """Return each validator's last losses, with the parent's loss in these measurements as the newest (JOINT-8)."""
    extended = dict(recent)
    for validator, measurement in measurements.items():
        losses = (*recent.get(validator, ()), measurement.parent)
        extended[validator] = losses[-RECENT_ROUNDS:]
    return dict(sorted(extended.items()))


def compute_limit(params: ScoringParams, recent: Sequence[int], *, has_statistics: bool) -> int:
    """Return the highest loss to which a validator does not object, in 2^-149 (JOINT-8).

    The limit is the mean of its recent losses, or the newest one if that is higher, plus a relative margin.

    Args:
        params: The params with the margin ``max_regression_ppm``.
        recent: The validator's losses of the last parents, oldest first, as bits of binary32.
        has_statistics: Whether the model has running statistics.
    """
    losses = [read_loss(bits) for bits in recent]
    if has_statistics:  # running statistics need some rounds to approach the data, and the loss may rise until then
        doubled_first = losses[0] + abs(losses[0])
        losses = [doubled_first] * (RECENT_ROUNDS - len(losses)) + losses

    # The margin also applies to a parent above the mean. Otherwise noise would refuse even the shortest step.
    level = max(losses[-1], sum(losses) // len(losses))
    return level + abs(level) * params.max_regression_ppm // PPM


def is_regression(
    params: ScoringParams,
    recent: RecentLosses,
    measurements: Mapping[bytes, Measurement],
    doubted: int,
    *,
    has_statistics: bool = False,
) -> bool:
    """Return whether a model's loss is too high for the block to take its step (JOINT-8).

    Each validator's limit follows from its ``recent`` losses. The model is a regression unless more than ``doubted``
    validators, the number that may lie, find its loss within their limit. A ``max_regression_ppm`` of 0 turns this off.
    """
    if not params.max_regression_ppm:
        return False

    num_consenting = 0
    for validator, measurement in measurements.items():
        limit = compute_limit(params, recent[validator], has_statistics=has_statistics)
        num_consenting += read_loss(measurement.model) <= limit
    return num_consenting <= doubted


def has_risen(params: ScoringParams, measurements: Mapping[bytes, Measurement], doubted: int, margins: int = 0) -> bool:
    """Return whether a model's loss is above its parent's for all validators but at most ``doubted`` (JOINT-8).

    A rise of up to ``margins`` times ``max_regression_ppm`` is tolerated. If that param is 0, the result is False.

    This is the test of adaptive restart (O'Donoghue and Candes, arXiv 1204.3982).
    """
    if not params.max_regression_ppm:
        return False

    num_consenting = 0
    for measurement in measurements.values():
        parent_loss = read_loss(measurement.parent)
        limit = parent_loss + abs(parent_loss) * margins * params.max_regression_ppm // PPM
        num_consenting += read_loss(measurement.model) <= limit
    return num_consenting <= doubted
