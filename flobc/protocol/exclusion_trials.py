"""Decide whether a stalled round does better without some of its updates (JOINT-12..14).

**Theory of operation.** Trust falls too slowly for a short training, and a shorter step helps attackers that want a
stall. So if a poor model hardly improves, validators also assess it without the worst-scored updates, and without the
longest ones. Scores and lengths only nominate a group. The losses decide, so a wrong nomination costs only time.

All changes of a loss are in 1e-6 of the validator's loss of a constant answer. Unlike the gains of JOINT-6, they vanish
as the model converges, so honest updates that cancel each other stay in.

**Source**: spec/JOINT.md; ADR 93 has the measurements behind the numbers.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import median_low

from flobc.protocol.joint_scoring import RECENT_ROUNDS, RecentLosses, read_loss
from flobc.protocol.messages import Measurement
from flobc.protocol.parameter_fields import PPM

MAX_TRIALS = 2
"""The passes that trials can add to a round: one for the worst-scored updates, and one for the longest."""
GOOD_MODEL = 500_000
"""From this progress on, there is no trial: the others would gain by leaving out an honest site with unusual data."""
GOOD_STEP = 50_000
"""A step that lowers the loss by this much needs no trial. Honest first steps lower it by 5 to 15 %."""
CLEAR_CHANGE = 20_000
"""A trial must lower the loss by more than this. With 0.5 %, five of six honest fine-tunings left a trainer out."""
LOW_GAIN = 250_000
"""Within this share of the mean absolute gain, an update is idle, which shortens the step. Below, it does harm.

Honest trainers whose classes only one validator has are idle for the other validators.
"""
LONG_UPDATE = 1_250_000
"""Above this share of the median length, an update is nominated. Most honest first updates are shorter."""

_Rows = Sequence[Sequence[int]]
"""Each validator's gain of each candidate, in 1e-6 of its mean absolute gain."""
_Members = tuple[int, ...]
"""Indices of candidates, in ascending order."""


@dataclass(frozen=True)
class Group:
    """The ``positions`` of the decisions that a trial leaves out, and whether their scores show clear harm."""

    positions: tuple[int, ...]
    is_harmful: bool


@dataclass(frozen=True)
class Candidate:
    """An established trainer's scored update. ``gains`` has one item for each validator (JOINT-6)."""

    position: int
    weight: int
    length: int
    gains: Sequence[int]
    is_known_to_differ: bool = False


def _compute_fall(before: int, after: Measurement) -> int:
    constant = abs(read_loss(after.constant))
    return (read_loss(before) - read_loss(after.model)) * PPM // constant if constant else 0


def is_trial_due(measurements: Mapping[bytes, Measurement], recent: RecentLosses, height: int) -> bool:
    """Return whether a first pass has a poor model that hardly improves. ``recent`` includes its parent (JOINT-12)."""
    progress = median_low(_compute_fall(own.constant, own) for own in measurements.values())
    step = median_low(_compute_fall(own.parent, own) for own in measurements.values())
    trend = median_low(_compute_fall(recent[key][0], own) for key, own in measurements.items())
    # A weak predictor stays poor when it has converged, and must not pay for trials in every round.
    is_resting = height > RECENT_ROUNDS and height % RECENT_ROUNDS != 0 and max(abs(trend), -step) <= CLEAR_CHANGE
    return progress < GOOD_MODEL and step < GOOD_STEP and not is_resting


def nominate(candidates: Sequence[Candidate], doubted: int, spare: int) -> tuple[Group, ...]:
    """Return up to two groups to try leaving out, each of at most ``spare`` updates (JOINT-13).

    The last two updates hide in long vectors that cancel, so only one of them has a low gain:

    >>> updates = [(10, 9), (10, 8), (10, 9), (10, 7), (20, 12), (20, -18)]
    >>> nominate([Candidate(at, 1, length, [gain] * 4) for at, (length, gain) in enumerate(updates)], 1, spare=5)
    (Group(positions=(5,), is_harmful=True), Group(positions=(4, 5), is_harmful=True))
    """
    rows = [_scale(row) for row in zip(*(item.gains for item in candidates), strict=True)]
    usual = median_low(item.length for item in candidates)
    worst = _select_worst(candidates, rows, doubted, spare)
    longest = _select(candidates, [LONG_UPDATE * usual - PPM * item.length for item in candidates], spare)
    return tuple(
        Group(
            tuple(candidates[at].position for at in members),
            _compute_trimmed_mean(_sum_excess(candidates, rows, members, -LOW_GAIN), doubted) < 0,
        )
        for members in dict.fromkeys((worst, longest))
        if members
    )


def _select_worst(candidates: Sequence[Candidate], rows: _Rows, doubted: int, spare: int) -> _Members:
    """Return the group with the lowest gains.

    Among validators that differ, a liar and one honest validator approve each single update. Only the sum over the
    honest ones shows the harm. So each validator in turn is taken for a liar, with those that agree with it most.
    """
    groups = []
    for suspect in rows:
        distances = [sum(abs(one - other) for one, other in zip(row, suspect, strict=True)) for row in rows]
        believed = [rows[at] for at in sorted(range(len(rows)), key=distances.__getitem__)[doubted:]]
        margins = [sum(column) - LOW_GAIN * len(column) for column in zip(*believed, strict=True)]
        groups.append(_select(candidates, margins, spare))
    return min(groups, key=lambda members: _compute_trimmed_mean(_sum_excess(candidates, rows, members, 0), doubted))


def _sum_excess(candidates: Sequence[Candidate], rows: _Rows, members: _Members, level: int) -> list[int]:
    """Return each validator's weighted sum of how far the members' gains are above ``level``."""
    return [sum(candidates[at].weight * (row[at] - level) for at in members) for row in rows]


def _compute_trimmed_mean(values: Sequence[int], doubted: int) -> int:
    middle = sorted(values)[doubted : len(values) - doubted]
    return sum(middle) // max(1, len(middle))


def _scale(gains: Sequence[int]) -> list[int]:
    total = max(1, sum(map(abs, gains)))
    return [gain * len(gains) * PPM // total for gain in gains]


def _select(candidates: Sequence[Candidate], margins: Sequence[int], spare: int) -> _Members:
    """Return the updates with the most negative margins: at most a third, with at most half of the weight."""
    room = min(spare, len(candidates) // 3 - sum(not item.weight for item in candidates))
    weight = sum(item.weight for item in candidates) // 2
    group: list[int] = []
    for at, item in sorted(enumerate(candidates), key=lambda pair: margins[pair[0]]):
        if margins[at] < 0 and len(group) < room and 0 < item.weight <= weight and not item.is_known_to_differ:
            group.append(at)
            weight -= item.weight
    return tuple(sorted(group))


def choose_pass(passes: Sequence[Mapping[bytes, Measurement]], groups: Sequence[Group], doubted: int) -> int:
    """Return the number of the trial that is most clearly better than the first pass, or else 0 (JOINT-14)."""
    first, *trials = passes
    merits = [CLEAR_CHANGE]
    for trial, group in zip(trials, groups, strict=True):
        falls = [_compute_fall(first[key].model, own) for key, own in trial.items() if key in first]
        merit = _compute_trimmed_mean(falls, doubted)
        # The others always gain if a minority's weight goes to them. Without the veto, a liar could erase its classes.
        is_vetoed = not group.is_harmful and any(fall < -merit for fall in falls)
        merits.append(0 if is_vetoed else merit)
    return merits.index(max(merits))
