"""Judge updates by what the round's model gains or loses through them (JOINT-6..JOINT-11).

**Theory of operation.** If parties differ, each update alone can raise the loss although their mean lowers it. So
validators measure the loss of the round's weighted mean, and of this mean without each update. The difference, divided
by the update's weight, is the validator's *score* of the update. This module combines the scores of all validators.

No threshold here is a fixed loss, because a round of fine-tuning changes the loss a hundred times less than a first
round from random weights. The thresholds come from the round itself:

- the *scale* is the mean size of the scores, which follows the round's progress;
- the *disagreement* is how far validators' scores lie apart, which includes the sampling error of their shards;
- the *spread* is how far the scores of the updates lie apart, which is large if the trainers differ.

An update that is far worse than all of these explain is rejected at once. A smaller deficit only lowers the trainer's
weight, because an honest site whose classes are overrepresented has one too. With up to f faulty validators, each
statistic is the (f+1)-th largest or smallest of the validators' values, so it lies between two honest values.

Losses travel as IEEE 754 binary32 and are read as exact integers, so all nodes get the same results.

**Source**: spec/JOINT.md; docs/adr/0030-updates-are-judged-together.md has the measurements behind the constants.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass

from flobc.protocol.blocks import Decision, ScoringPass
from flobc.protocol.encoding import U32
from flobc.protocol.messages import Losses, Mark
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.params import ScoringParams
from flobc.protocol.trust import WEIGHT_ONE
from flobc.protocol.trust_policies import RECOVERY_EVIDENCE

LOSS_UNIT_BITS = 149
"""Each finite binary32 is a whole multiple of 2^-149. This is the unit of all losses in this module."""
_LARGEST = float.fromhex("0x1.fffffep127")

GROSS_EVIDENCE = -3 * PPM
"""The evidence against an update whose harm justifies a rejection. It leaves a quarter of the trust."""
MILD_EVIDENCE = -PPM
"""The lowest evidence against any other update. It halves the trust."""
MARK_EVIDENCE = -PPM // 2
"""The evidence against a replay of the chain's last step, and against a near copy that raises the loss.

It takes a third of the trust, so a single false mark cannot make a trainer with full trust distrusted.
"""
_PROTECTION_PPM = 400_000
"""The largest tolerance for an update that a single validator finds useful, as a share of the parent's loss."""
_GROSS_DISAGREEMENTS = 2
"""So many disagreements of a deficit may be sampling error. This protects honest updates on small validation shards."""
_GROSS_SCALE_PPM = 1_500_000
"""The rest of a gross deficit exceeds this share of the scale, or ``_GROSS_SPREADS`` spreads if that is less.

This protects an honest site whose classes are overrepresented: its deficit is of the size of the round's other scores.
"""
_GROSS_SPREADS = 3
"""If trainers are alike, the spread is small and shows an outlier long before the scale does.

Three median distances still protect the honest update that has the lowest score by chance.
"""
_LONE_SCALE_DIVISOR = 4
"""With one validator, at least one of so many parts of the scale counts as sampling error, even if scores are equal."""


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


def list_probed(probes: Sequence[int]) -> list[int]:
    """Return the positions of the decisions that a pass scores. ``Losses.probed`` has one loss for each of them."""
    return [index for index, probe in enumerate(probes) if probe]


def list_solo(decisions: Sequence[Decision], probes: Sequence[int], turn: int, validators: int) -> list[int]:
    """Return the positions of the decisions whose updates one validator also evaluates alone (JOINT-3).

    ``turn`` is the block's height plus the validator's position in its header. Each update gets one validator, and the
    validators take turns from block to block. Only the contribution statement uses these losses.
    """
    by_trainer = sorted(list_probed(probes), key=lambda index: decisions[index].trainer)
    return sorted(by_trainer[turn % validators :: validators])


def compute_scores(probes: Sequence[int], losses: Losses) -> dict[int, int]:
    """Return one validator's scores by the position of the decision (JOINT-6).

    A score is the loss that the round's mean avoids through the update, per unit of its weight, in 2^-149.
    """
    mean = read_loss(losses.mean)
    return {
        index: (mean - read_loss(bits)) * WEIGHT_ONE // probes[index]
        for index, bits in zip(list_probed(probes), losses.probed, strict=True)
    }


@dataclass(frozen=True)
class LossHistory:
    """The losses of the chain's first model and of its best model so far, as bits of binary32 (JOINT-11)."""

    first: U32
    best: U32


def extend_history(history: LossHistory | None, assessed: Iterable[Losses], faulty: int) -> LossHistory:
    """Return the history with the loss that these validators measured for the round's parent model."""
    parent = sorted((losses.parent for losses in assessed), key=read_loss)[faulty]
    if history is None:
        return LossHistory(parent, parent)
    return LossHistory(history.first, min(history.best, parent, key=read_loss))


def is_regression(params: ScoringParams, history: LossHistory, pairs: Iterable[tuple[int, int]], faulty: int) -> bool:
    """Return whether all but ``faulty`` validators find a model clearly worse than the chain's best (JOINT-11).

    ``pairs`` has each validator's losses of the parent and of the model, as bits. The comparison is with the best model
    so far, because many small steps back would otherwise add up. A validator never objects to a model that it finds no
    worse than the parent, so that a chain can always recover.
    """
    if not params.max_regression_ppm:
        return False
    first = read_loss(history.first)
    best = read_loss(history.best)
    limit = best + max(abs(first), first - best) * params.max_regression_ppm // PPM
    return sum(read_loss(model) <= max(limit, read_loss(parent)) for parent, model in pairs) <= faulty


def has_overshot(params: ScoringParams, assessed: Iterable[Losses], faulty: int) -> bool:
    """Return whether all but ``faulty`` validators find the block's model clearly worse than the mean (JOINT-11).

    If a few plain steps nearly solve a problem, momentum carries the model far past the optimum and back.

    **Source**: adaptive restart; O'Donoghue and Candes, arXiv 1204.3982.
    """
    if not params.max_regression_ppm:
        return False
    pairs = ((read_loss(losses.mean), read_loss(losses.model)) for losses in assessed)
    return sum(PPM * (model - mean) <= params.max_regression_ppm * abs(mean) for mean, model in pairs) <= faulty


@dataclass(frozen=True)
class Judgement:
    """What the validators' scores say about one update.

    - ``score``: the combined score, in 2^-149.
    - ``evidence``: how far the update speaks for or against its trainer, in 1e-6 of the round's scale.
    - ``harm``: how far the score is below the reference if that justifies a rejection, and otherwise 0.
    """

    score: int
    evidence: int
    harm: int


def judge_updates(
    params: ScoringParams,
    scored: ScoringPass,
    lengths: Sequence[int],
    established: Container[int],
    history: LossHistory,
    faulty: int,
) -> dict[int, Judgement]:
    """Return the judgement of each update that a finished pass scored, by the position of its decision (JOINT-7..9).

    ``lengths`` has, for each decision, the norm of its update after discount and clipping, in any common unit.
    ``established`` are the positions of the trainers that are not on probation. ``faulty`` is the number of faulty
    validators that the chain tolerates.
    """
    assessed = list(scored.losses.values())
    by_validator = [compute_scores(scored.probes, losses) for losses in assessed]
    ranked = {index: sorted((own[index] for own in by_validator), reverse=True) for index in by_validator[0]}
    scores = {index: values[faulty] for index, values in ranked.items()}
    # Neither suspects outside of the mean nor a crowd of newcomers may define what is normal.
    inside = [index for index in scores if scored.weights[index]] or list(scores)
    normal = [index for index in inside if index in established] or inside
    sizes = {index: abs(scored.probes[index]) for index in normal}
    scale = max(1, sum(size * abs(scores[index]) for index, size in sizes.items()) // sum(sizes.values()))
    median = _upper_median(scores[index] for index in normal)
    spread = _upper_median(abs(scores[index] - median) for index in normal)
    disagreement = sorted(measure_deviations(by_validator, normal), reverse=True)[faulty]
    if len(assessed) == 1:  # nothing shows the sampling error, so much of what the scores differ by may be one
        disagreement = max(spread, scale // _LONE_SCALE_DIVISOR)
    usual_length = max(1, _upper_median(lengths[index] for index in normal))
    parent = abs(sorted(read_loss(losses.parent) for losses in assessed)[faulty])
    allowance = parent * params.accept_tolerance // PPM
    # If trainers differ widely, few of them hold each class, and a protected attacker could outweigh them.
    protection = parent * _PROTECTION_PPM // PPM - spread
    regresses = is_regression(params, history, ((losses.parent, losses.mean) for losses in assessed), faulty)

    def judge(index: int) -> Judgement:
        score = scores[index]
        # If the mean overshoots, every update has a negative score. Only a score below the others' is then suspect.
        excess = score - min(0, median)
        # A short update has a small score, and so a small sampling error.
        error = 0 if regresses else disagreement * min(lengths[index], usual_length) // usual_length
        is_protected = params.lone_validator == "protects" and not regresses and ranked[index][0] > error
        tolerance = allowance + max(error, protection if is_protected else 0)
        if excess + tolerance >= 0 or params.accept_tolerance >= PPM:
            minimum = RECOVERY_EVIDENCE if scored.weights[index] or excess >= 0 else 0
            return Judgement(score, max(minimum, (excess - error) * PPM // scale), 0)
        unexplained = -excess - max(tolerance, allowance + _GROSS_DISAGREEMENTS * disagreement)
        if unexplained > min(scale * _GROSS_SCALE_PPM // PPM, _GROSS_SPREADS * spread):
            return Judgement(score, GROSS_EVIDENCE, -excess)
        return Judgement(score, max(MILD_EVIDENCE, (excess + tolerance) * PPM // scale), 0)

    return {index: judge(index) for index in scores}


def has_backfired(before: ScoringPass, after: ScoringPass, faulty: int) -> bool:
    """Return whether more than ``faulty`` validators find the mean worse after some updates were rejected (JOINT-9).

    Scores measure the removal of one update. If two honest sites share their classes, removing either can help while
    removing both does harm.
    """
    both = before.losses.keys() & after.losses.keys()
    return sum(read_loss(after.losses[key].mean) > read_loss(before.losses[key].mean) for key in both) > faulty


def measure_deviations(by_validator: Sequence[dict[int, int]], indices: Sequence[int]) -> list[int]:
    """Return each validator's root mean square distance from the validators' median scores of these updates."""
    squares = [0] * len(by_validator)
    for position in indices:
        ordered = sorted(own[position] for own in by_validator)
        middle = (ordered[len(ordered) // 2] + ordered[(len(ordered) - 1) // 2]) // 2
        for index, own in enumerate(by_validator):
            squares[index] += (own[position] - middle) ** 2
    return [math.isqrt(total // len(indices)) for total in squares]


def combine_marks(scored: ScoringPass, faulty: int) -> dict[int, Mark]:
    """Return the marks that more than ``faulty`` validators gave in the first pass, by position (JOINT-10)."""
    columns = zip(*(losses.marks for losses in scored.losses.values()), strict=True)
    return {
        index: next((mark for mark in (Mark.REPLAY, Mark.COPY) if given.count(mark) > faulty), Mark.NONE)
        for index, given in zip(list_probed(scored.probes), columns, strict=True)
    }


def _upper_median(values: Iterable[int]) -> int:
    ordered = sorted(values)
    return ordered[len(ordered) // 2]
