"""The rule of joint scoring: what validators' measurements say about the updates and about the model (JOINT-6..9).

Theory of operation: if the data is non-IID, each update alone can raise the loss although their mean lowers it. So
validators look at the model that all updates make together. Each trains it briefly on its own shard, and scores an
update by how far this training continues it or undoes it. This module answers two questions from those measurements.

- *Which trainers keep their weight?* ``compute_evidence`` compares each update's *effect* with that of a usual one.
  Once a model has converged, the signs of all effects follow from the few examples that a validator has. So the chain
  remembers how much of an effect was *noise* (``compute_noise_level``), and harm below that is no evidence.
- *May the block take this step?* ``is_regression`` compares the model's loss with the losses of the last rounds.
  ``has_overshot`` is the stricter test for a step with the server's momentum.

Up to a third of the validators may lie. So every number here lies between two honest validators' numbers.

Losses travel as IEEE 754 binary32 and are read as exact integers, so all nodes get the same results.

spec/JOINT.md has the rules. docs/development/design/scoring-and-trust.md has the reason for each number.
"""

import itertools
import math
import struct
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import median_high, median_low

from flobc.protocol.messages import Measurement
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.params import ScoringParams

LOSS_UNIT_BITS = 149
"""Each finite binary32 is a whole multiple of 2^-149. This is the unit of all losses in this module."""
_LARGEST = float.fromhex("0x1.fffffep127")

MAX_GAIN = 3 * PPM
"""Limit for the size of a validator's gain, so that an honest trainer soon recovers from one outlier.

It is the same for both signs. Otherwise scores that are mostly noise, as with privacy, would drain the reserve.
"""
NOISE_SHARE_PPM = 100_000
"""Effects and lengths below this share of the largest usual ones so far are noise (JOINT-6, AGG-W10).

After convergence with SGD, honest updates do lasting harm of up to a tenth of the first rounds' effects.
"""
PROGRESS_POWER = 4
"""The share of an effect that cancels is this power of the progress. With 1, attackers stalled a model halfway."""
RECENT_ROUNDS = 4
"""The limit for the loss follows the mean over this many rounds. It allows a step back of one and a half rounds."""
MAX_PASSES = 4
"""The passes of a round, and the largest backoff. With it, the shortest step is a 32nd of the aggregate."""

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


@dataclass(frozen=True)
class Effects:
    """How far the scored updates of a round move the model in the direction of one validator's training (JOINT-6).

    Attributes:
        values: Each update's score, without the harm that most updates share, times its length. A negative one is harm.
        usual_size: The established trainers' median magnitude of a score, times their median length.
    """

    values: tuple[int, ...]
    usual_size: int


def compute_effects(
    scores: Sequence[int], lengths: Sequence[int], is_established: Sequence[bool], active: int
) -> Effects:
    """Return the effects of a round's updates for one validator (JOINT-6).

    Only established trainers say what is usual, because anyone may bring a crowd of newcomers.

    Args:
        scores: The validator's score of each update, times the discount of a late one, in 1e-6.
        lengths: Each update's norm after clipping, in any common unit.
        is_established: For each update, whether its trainer is established, that is, not on probation. One must be.
        active: The number of established trainers, including active ones without an update.

    Examples:
        >>> compute_effects([-3, -2, -1, 9], lengths=[10] * 4, is_established=[True] * 4, active=4)
        Effects(values=(-20, -10, 0, 100), usual_size=30)
    """
    usual_scores = sorted(itertools.compress(scores, is_established))
    usual_length = median_low(itertools.compress(lengths, is_established))

    # If the step is too long, or the validator lacks most kinds of data, even most honest updates score below 0. So the
    # harm at the median score is forgiven. But attackers, up to a third of the trainers, can send most of a round's
    # updates. So the position moves up to that third, and attackers cannot excuse each other.
    position = max(len(usual_scores) // 2, active // 3)
    shared_harm = max(0, -usual_scores[position]) if position < len(usual_scores) else 0

    # Where the loss is steep, a short update can undo much longer ones. So its harm counts at the usual length.
    values = []
    for score, length in zip(scores, lengths, strict=True):
        net_score = score + shared_harm
        counted_length = length if net_score > 0 else max(length, usual_length)
        values.append(net_score * counted_length)

    return Effects(tuple(values), usual_size=median_high(map(abs, usual_scores)) * usual_length)


def compute_usual_effect(effects: Sequence[Effects]) -> int:
    """Return the validators' lower median of the usual size of an effect (JOINT-6)."""
    return median_low(validator_effects.usual_size for validator_effects in effects)


def compute_noise_level(usual_effect: int, progress: int) -> int:
    """Return how much of a round's usual effect is noise (JOINT-6). The chain keeps the highest level of all rounds.

    The better a model fits, the more honest updates only cancel each other. Adam's updates then stay long, and
    overfitting raises the loss again, so the level must not fall with the progress.

    Args:
        usual_effect: The round's usual effect (``compute_usual_effect``).
        progress: The validators' lower median of the model's progress, in 1e-6 (``compute_progress``).

    Examples:
        >>> [compute_noise_level(1600, progress) for progress in (0, PPM // 2, PPM)]
        [160, 260, 1760]
    """
    return usual_effect * (NOISE_SHARE_PPM + _compute_cancelling_share(progress)) // PPM


def _compute_cancelling_share(progress: int) -> int:
    """Return the share of their effects by which honest updates cancel each other. Both numbers are in 1e-6."""
    share_ppm: int = progress**PROGRESS_POWER // PPM ** (PROGRESS_POWER - 1)
    return share_ppm


def compute_evidence(
    effects: Sequence[Effects],
    *,
    noise: int,
    progress: int,
    trust: Sequence[int],
    is_established: Sequence[bool],
    doubted: int,
) -> list[int]:
    """Return how far each scored update speaks for or against its trainer, in 1e-6 (JOINT-7).

    Each validator's effects become *gains*, in which a usual update has 1,000,000 while the noise is small. An update's
    evidence is its mean gain without the highest and the lowest ones, which may be lies, plus a *tolerance*.

    Args:
        effects: The effects for each validator.
        noise: The chain's noise level, in the unit of the effects.
        progress: The validators' lower median of the model's progress, in 1e-6 (``compute_progress``).
        trust: The trust of each update's trainer before the round, in 1e-6.
        is_established: For each update, whether its trainer is established. One must be.
        doubted: The number of validators that may lie (``count_doubted``).

    Examples:
        Three of four validators find that the last update undoes their training. The fourth does not protect it:

        >>> honest = Effects(values=(90, 90, -110), usual_size=90)
        >>> liar = Effects(values=(0, 0, 1000), usual_size=0)
        >>> shared = {"progress": 0, "trust": [PPM] * 3, "is_established": [True] * 3, "doubted": 1}
        >>> compute_evidence([honest] * 3 + [liar], noise=10, **shared)
        [1000000, 1000000, -1000000]

        Far below the noise, the same effects say nothing against it:

        >>> compute_evidence([honest] * 3 + [liar], noise=9910, **shared)
        [1000000, 1000000, 980000]
    """
    gains_by_validator = [_compute_gains(validator_effects, noise) for validator_effects in effects]
    mean_gains = []
    for gains in zip(*gains_by_validator, strict=True):
        believed_gains = sorted(gains)[doubted : len(gains) - doubted]
        mean_gains.append(sum(believed_gains) // len(believed_gains))

    # Harm below the noise level is tolerated. So is half of the effect by which honest updates cancel each other,
    # because a site with its own classes pulls against all others. Tolerating all of it let late attackers keep weight.
    usual_effect = compute_usual_effect(effects)
    cancelling_ppm = _compute_cancelling_share(progress)
    tolerance = (noise * PPM + usual_effect * cancelling_ppm // 2) // max(1, noise + usual_effect)

    # Half of the validators' disagreement is tolerated too. Tolerating all of it let attackers stall the model even if
    # the validators had similar data.
    tolerance += _measure_disagreement(gains_by_validator, mean_gains, is_established) // 2

    # The tolerance shrinks with the trust, or an attacker would keep the weight at which its harm just passes.
    return [
        gain + tolerance * max(0, min(trainer_trust, PPM)) // PPM
        for gain, trainer_trust in zip(mean_gains, trust, strict=True)
    ]


def _compute_gains(effects: Effects, noise: int) -> list[int]:
    """Return one validator's gain of each update, in 1e-6 and within +-``MAX_GAIN`` (JOINT-7)."""
    unit = max(1, effects.usual_size + noise)
    gains = (effect * PPM // unit for effect in effects.values)
    return [max(-MAX_GAIN, min(gain, MAX_GAIN)) for gain in gains]


def _measure_disagreement(
    gains_by_validator: Sequence[Sequence[int]], mean_gains: Sequence[int], is_established: Sequence[bool]
) -> int:
    """Return how much the validators disagree about the established trainers' updates, in 1e-6 (JOINT-7).

    Each validator's gains have a mean absolute distance from the mean gains. The result is the lower median of these.
    """
    distances = []
    for gains in gains_by_validator:
        differences = (abs(gain - mean_gain) for gain, mean_gain in zip(gains, mean_gains, strict=True))
        distances.append(sum(itertools.compress(differences, is_established)) // sum(is_established))
    return median_low(distances)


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
    return _add_margin(params, max(losses[-1], sum(losses) // len(losses)))


def _add_margin(params: ScoringParams, loss: int) -> int:
    return loss + abs(loss) * params.max_regression_ppm // PPM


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


def has_overshot(
    params: ScoringParams, recent: RecentLosses, measurements: Mapping[bytes, Measurement], doubted: int
) -> bool:
    """Return whether a model's loss is too high for a step with momentum (JOINT-8).

    After a round of great progress, the usual limit is far above the parent's loss, and momentum overshoots most. So
    the margin counts from the parent. Momentum also raises the loss slowly, so the loss must not be the highest of the
    ``recent`` ones either. The other arguments are those of ``is_regression``.

    This is adaptive restart (O'Donoghue and Candes, arXiv 1204.3982). Their test, any rise, also fires on noise.
    """
    if not params.max_regression_ppm:
        return False

    num_consenting = 0
    for validator, measurement in measurements.items():
        highest_loss = max(map(read_loss, recent[validator]))
        limit = min(_add_margin(params, read_loss(measurement.parent)), highest_loss)
        num_consenting += read_loss(measurement.model) <= limit
    return num_consenting <= doubted


def has_risen(params: ScoringParams, measurements: Mapping[bytes, Measurement], doubted: int) -> bool:
    """Return whether a model's loss is above its parent's for all validators but at most ``doubted`` (JOINT-8).

    With a ``max_regression_ppm`` of 0, the result is False.
    """
    if not params.max_regression_ppm:
        return False

    num_consenting = sum(read_loss(item.model) <= read_loss(item.parent) for item in measurements.values())
    return num_consenting <= doubted
