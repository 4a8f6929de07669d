"""The rule of joint scoring: what validators' measurements say about the updates and about the model (JOINT-6..9).

**Theory of operation.** If parties differ, each update alone can raise the loss although their mean lowers it. So
validators look at the model that all updates make together. Each trains it briefly on its own shard, and scores an
update by how far this training continues it or undoes it. This module answers two questions from those measurements.

- *Which trainers earn their weight?* ``compute_evidence`` has no tolerance: every shortfall counts, and the trust
  policy adds them up. An honest score varies from round to round, and these changes cancel. Lasting harm does not.
- *May the block take this step?* ``is_regression`` compares the model's loss with the losses of the last rounds.

Up to f validators may lie. So a statement needs f + 1 of them, and then lies between two honest ones. The exception is
a minority's data, which only one validator may have. ``compute_lone_share`` says how far the chain believes that one.

Losses travel as IEEE 754 binary32 and are read as exact integers, so all nodes get the same results.

**Source**: spec/JOINT.md; ADR 44 has the measurements behind the numbers.
"""

from __future__ import annotations

import itertools
import math
import struct
from collections.abc import Mapping, Sequence
from statistics import median_high

from flobc.protocol.messages import Measurement
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.params import ScoringParams
from flobc.protocol.trust import INITIAL_TRUST, WEIGHT_ONE

LOSS_UNIT_BITS = 149
"""Each finite binary32 is a whole multiple of 2^-149. This is the unit of all losses in this module."""
_LARGEST = float.fromhex("0x1.fffffep127")

MAX_EVIDENCE = 3 * PPM
"""Limit for the size of a pass's evidence, so that one outlier does not take a reserve of trust.

It is the same for both signs. Otherwise scores that are mostly noise, as with privacy, would drain the reserve.
"""
MAX_EXPECTED_PPM = 2 * PPM
"""At most this multiple of the median gain is expected. An update of twice the usual length brings it at a usual score.

Without a limit, a large honest site can lose all its trust in one round.
"""
RECENT_ROUNDS = 4
"""The limit for the loss follows the mean over so many rounds. It allows a step back of one and a half rounds."""
MAX_PASSES = 4
"""Two passes take the initial trust, and a third assesses the model without the attackers. One is left for its step.

This is also the largest backoff, so the shortest step is a 32nd of the aggregate.
"""
MOMENTUM_RISE_PPM = 50_000
"""A step with momentum may raise the loss by this share. Restarts for smaller rises, which are noise, cost accuracy."""
SETTLED_WEIGHT = WEIGHT_ONE // 12
"""A pass is repeated if its evidence takes more weight than this. Few rounds of honest trainers do."""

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
    size = (fraction | 0x800000) << (exponent - 1) if exponent else fraction
    return -size if bits >> 31 else size


def compute_lone_share(params: ScoringParams, initial_loss: int | None, parents: Sequence[int]) -> int:
    """Return the share of the others' progress that lone updates may undo in this pass, in 1e-6 (JOINT-7).

    ``initial_loss`` is in 1e-6, and None in the first round. ``parents`` are the validators' losses of the parent, as
    bits.

    At first a model has everything to learn from everybody, so a true minority hardly harms the others. It costs them
    more as the loss falls, about with the square of the progress. So the share grows in the same way. A liar's
    accomplices then cannot hold a model near its start, because they get their room only from its progress.

    >>> compute_lone_share(ScoringParams(), 2_000_000, [encode_loss(1.0)] * 4)
    250000
    """
    if not initial_loss:
        return 0
    loss = median_high(map(read_loss, parents)) * PPM >> LOSS_UNIT_BITS
    progress = max(0, min(initial_loss - loss, abs(initial_loss)))
    return params.lone_validator_ppm * progress**2 // initial_loss**2


def compute_expected(
    weights: Sequence[int], lengths: Sequence[int], usual_length: int, factors: Sequence[int]
) -> list[int]:
    """Return the gain that each scored update has to bring, in 1e-6 of the median gain (JOINT-7).

    ``lengths`` and ``usual_length`` have any common unit. ``factors`` are those of agreed sizes, in 1e-6 (AGG-W10).

    A score sees only the part of an update along the reference. The rest raises the loss with the square of its length,
    or dilutes the step. So more *leverage* than usual, which is weight times squared length, must be earned. Nothing
    is expected of the others: an honest site's gains stay near 0 once the model has enough of its kind of data.

    >>> compute_expected([1, 1, 1], [5, 10, 15], 10, [PPM] * 3)
    [0, 0, 1250000]
    """
    # The usual weight is the weighted mean of the weights, so a crowd of light updates does not lower it.
    total = sum(weights)
    usual = sum(weight**2 for weight in weights) * usual_length**2
    if not usual:
        return [0] * len(weights)
    # The square of a factor is the agreed size in medians. It entitles to as many times the weight and squared length.
    leverages = (
        weight * total * max(length, usual_length) ** 2 * PPM**5 // (usual * factor**4)
        for weight, length, factor in zip(weights, lengths, factors, strict=True)
    )
    return [max(0, min(leverage - PPM, MAX_EXPECTED_PPM)) for leverage in leverages]


def compute_evidence(
    scores: Sequence[Sequence[int]],
    *,
    lengths: Sequence[int],
    weights: Sequence[int],
    expected: Sequence[int],
    trust: Sequence[int],
    is_established: Sequence[bool],
    active: int,
    faulty: int,
    lone_share: int,
) -> list[int]:
    """Return how far each scored update of a pass speaks for or against its trainer, in 1e-6 (JOINT-6, JOINT-7).

    ``scores`` has one row for each validator. Its columns and the other sequences have one item for each update: its
    norm after discount and clipping in any common unit, its weight, its trainer's trust before the round, and whether
    its trainer is established. ``active`` counts the established trainers, also active ones without an update.
    ``expected`` is from ``compute_expected``, and ``lone_share`` from ``compute_lone_share``.

    Three of four validators find that the last update undoes their training:

    >>> scores = [[200_000, 100_000, -50_000]] * 3 + [[0, 0, 1_000_000]]
    >>> shared = {"lengths": [1] * 3, "weights": [1] * 3, "is_established": [True] * 3, "active": 3, "faulty": 1}
    >>> compute_evidence(scores, expected=[0] * 3, trust=[PPM] * 3, lone_share=0, **shared)
    [2000000, 1000000, -500000]

    It undoes a sixth of what the others bring. If a quarter is allowed, the fourth validator protects it:

    >>> compute_evidence(scores, expected=[0] * 3, trust=[PPM] * 3, lone_share=250_000, **shared)[2]
    0
    """
    rows = [_compute_gains(own, lengths, is_established, active) for own in scores]
    ranked = [sorted(column, reverse=True) for column in zip(*rows, strict=True)]
    gains = [column[faulty] for column in ranked]
    median = max(0, median_high(itertools.compress(gains, is_established)))
    evidence = [gain - median * share // PPM for gain, share in zip(gains, expected, strict=True)]

    lone = [index for index, column in enumerate(ranked) if column[0] >= PPM and column[faulty] < 0]
    budget = sum(weight * gain for weight, gain in zip(weights, gains, strict=True) if gain > 0) * lone_share // PPM
    if budget:
        # Their trust falls while they cost more than the budget, so their weights settle where they cost about that.
        # The steepest evidence keeps the recovery of trust (TRUST-20) from holding them far above it.
        unused = (budget + sum(weights[index] * gains[index] for index in lone)) * MAX_EVIDENCE // budget
        for index in lone:
            # An unused budget only restores trust. A reserve from harmless rounds would pay for any harm in the others.
            restoring = MAX_EVIDENCE * max(0, INITIAL_TRUST - trust[index]) // INITIAL_TRUST
            evidence[index] = max(evidence[index], min(unused, restoring))
    return [max(-MAX_EVIDENCE, min(value, MAX_EVIDENCE)) for value in evidence]


def _compute_gains(
    scores: Sequence[int], lengths: Sequence[int], is_established: Sequence[bool], active: int
) -> list[int]:
    """Return one validator's gain of each update, in 1e-6 of the usual size (JOINT-6).

    Only established trainers say what is usual, because anyone may bring a crowd of newcomers.
    """
    products = [score * length for score, length in zip(scores, lengths, strict=True)]
    usual = sorted(itertools.compress(products, is_established))
    # If the step is too long, or the validator lacks most kinds of data, it undoes most updates through no fault
    # of theirs. But a third of the trainers can be most of a round's updates, and must not excuse each other.
    position = max(len(usual) // 2, active // 3)
    shared = min(0, usual[position]) if position < len(usual) else 0
    size = max(1, median_high(map(abs, usual)))
    return [(product - shared) * PPM // size for product in products]


def has_settled(before: Sequence[int], after: Sequence[int]) -> bool:
    """Return whether the updates lose so little of the weights ``before`` that no further pass is needed (JOINT-9)."""
    return sum(max(old - new, 0) for old, new in zip(before, after, strict=True)) <= SETTLED_WEIGHT


def extend_losses(recent: RecentLosses, measurements: Mapping[bytes, Measurement]) -> dict[bytes, tuple[int, ...]]:
    """Return each validator's last losses, with the parent's loss in these measurements as the newest (JOINT-8)."""
    extended = {key: (*recent.get(key, ()), own.parent)[-RECENT_ROUNDS:] for key, own in measurements.items()}
    return dict(sorted({**recent, **extended}.items()))


def compute_limit(params: ScoringParams, recent: Sequence[int], *, has_statistics: bool) -> int:
    """Return the highest loss to which a validator does not object, in 2^-149 (JOINT-8).

    ``recent`` are its losses of the last parents, oldest first, as bits.
    """
    losses = [read_loss(bits) for bits in recent]
    if has_statistics:  # running statistics need some rounds to approach the data, and the loss may rise until then
        losses = [losses[0] + abs(losses[0])] * (RECENT_ROUNDS - len(losses)) + losses
    # The margin also applies to a parent above the mean. Otherwise noise would refuse even the shortest step.
    level = max(losses[-1], sum(losses) // len(losses))
    return level + abs(level) * params.max_regression_ppm // PPM


def is_regression(
    params: ScoringParams,
    recent: RecentLosses,
    measurements: Mapping[bytes, Measurement],
    faulty: int,
    *,
    has_statistics: bool = False,
) -> bool:
    """Return whether all but ``faulty`` validators find the model above their limits (JOINT-8)."""
    consents = sum(
        read_loss(own.model) <= compute_limit(params, recent[key], has_statistics=has_statistics)
        for key, own in measurements.items()
    )
    return bool(params.max_regression_ppm) and consents <= faulty


def has_risen(
    params: ScoringParams, measurements: Mapping[bytes, Measurement], faulty: int, share_ppm: int = 0
) -> bool:
    """Return whether all but ``faulty`` validators find the loss higher than the parent's by over a share (JOINT-8).

    **Source**: adaptive restart; O'Donoghue and Candes, arXiv 1204.3982.
    """
    pairs = ((read_loss(own.parent), read_loss(own.model)) for own in measurements.values())
    consents = sum(model <= parent + abs(parent) * share_ppm // PPM for parent, model in pairs)
    return bool(params.max_regression_ppm) and consents <= faulty
