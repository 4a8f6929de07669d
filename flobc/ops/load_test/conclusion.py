"""Concludes from measurements what limits a system, and how many validators its trainers need."""

import math
import statistics
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from flobc.ops.load_test.measurement import Measurement
from flobc.protocol.quorum import get_quorum
from flobc.report.confidence_intervals import Estimate, estimate_mean
from flobc.text.formatting import show_count

Limit = Literal["deadline", "interval", "machine", "trainers", "validators", "both", "messages", "unknown", "varies"]

CLEAR_FACTOR = 1.25
"""A role limits alone if it computes this many times as long as the other. A short window has errors of a tenth."""
EQUAL_SHARE = 0.1
"""Throughputs, or amounts of scoring, count as equal within this share, which is about the error of a short window."""

_ADVICE: dict[Limit, str] = {
    "deadline": "rounds wait for their deadline: find the slow or missing node with flobc status",
    "interval": "trainers wait for their minimum interval: set trainers.minIntervalMs (FLOBC_MIN_INTERVAL_MS) to 0",
    "machine": "the machine is too busy to tell which role limits: give it more cores, or run fewer nodes on it",
    "trainers": "trainers limit the speed: give each faster hardware, or less to train in a round",
    "validators": "validators limit the speed: give each faster hardware, or less validation data",
    "both": "trainers and validators compute about equally long: give both faster hardware",
    "messages": "both roles mostly wait: look at the network, Kafka and the ledgers",
    "unknown": "it is unknown which role limits, because the nodes' metrics could not be read",
    "varies": "the repeats disagree on what limits the speed: measure for longer, on quiet machines",
}


def compute_passes(repeats: Sequence[Measurement]) -> float:
    """Return the mean number of passes of joint scoring in a round."""
    return sum(each.passes for each in repeats) / sum(len(each.round_s) for each in repeats)


@dataclass(frozen=True)
class Work:
    """What the rounds of a step did besides training: their mean ``passes``, and the share with a shortened step."""

    passes: float
    shortened_share: float


def compute_work(repeats: Sequence[Measurement]) -> Work:
    """Return the work of the rounds of these measurements."""
    rounds = sum(len(each.round_s) for each in repeats)
    return Work(compute_passes(repeats), sum(each.shortened for each in repeats) / rounds)


def is_equal_work(works: Sequence[Work]) -> bool:
    """Return whether steps are comparable. The backstop adds passes, and a cancelled step saves work (JOINT-9)."""
    passes = [work.passes for work in works] or [0]
    shares = [work.shortened_share for work in works] or [0]
    return max(passes) <= (1 + EQUAL_SHARE) * min(passes) and max(shares) - min(shares) <= EQUAL_SHARE


def describe_work(works: Sequence[Work]) -> str:
    """Say whether steps are comparable, and what shows it."""
    passes = _show_range([f"{passes:.2g}" for passes in sorted(work.passes for work in works)])
    shares = _show_range([f"{share:.0%}" for share in sorted(work.shortened_share for work in works)])
    evidence = f"scoring passes per round: {passes}; rounds in which the backstop acted: {shares}"
    if is_equal_work(works):
        return f"The steps did comparable work ({evidence})."
    return f"The steps are not comparable ({evidence}). Measure a chain with --max-regression 0%."


def _show_range(ordered: Sequence[str]) -> str:
    return ordered[0] if ordered[0] == ordered[-1] else f"{ordered[0]} to {ordered[-1]}"


def find_limit(repeats: Sequence[Measurement], max_machine_share: float) -> Limit:
    """Return what limits the speed of a step, if all its repeats agree."""
    limits = {_find_limit(each, max_machine_share) for each in repeats}
    if "machine" in limits:  # one busy repeat marks the step
        return "machine"
    return limits.pop() if len(limits) == 1 else "varies"


def _find_limit(measurement: Measurement, max_machine_share: float) -> Limit:
    """Return what limited the speed of one measurement. Outside causes are ruled out before a role is blamed."""
    if (measurement.machine_share or 0) > max_machine_share:
        return "machine"
    if measurement.deadlines:
        return "deadline"
    if statistics.median(measurement.round_s) < (1 + EQUAL_SHARE) * (measurement.min_interval_s or 0):
        return "interval"

    trainer_share = measurement.busy_share.get("trainer")
    validator_share = measurement.busy_share.get("validator")
    if trainer_share is None or validator_share is None:
        return "unknown"
    waiting_share = 1 - trainer_share - validator_share
    if waiting_share > max(trainer_share, validator_share):
        return "messages"
    if trainer_share > CLEAR_FACTOR * validator_share:
        return "trainers"
    return "validators" if validator_share > CLEAR_FACTOR * trainer_share else "both"


def describe_conclusion(measurements: Sequence[Measurement], max_machine_share: float) -> str:
    """Say what limits the step with the most trainers, and how many validators they need. Empty without data."""
    if not measurements:
        return ""

    most_trainers = max(measurement.trainers for measurement in measurements)
    steps: dict[int, list[Measurement]] = {}
    for measurement in measurements:
        if measurement.trainers == most_trainers:
            steps.setdefault(measurement.validators, []).append(measurement)
    limit = find_limit(steps[max(steps)], max_machine_share)

    undisturbed_steps = {}
    for validators, repeats in steps.items():
        limits = {_find_limit(measurement, max_machine_share) for measurement in repeats}
        if limits.isdisjoint(("machine", "deadline", "interval")):
            undisturbed_steps[validators] = repeats
    return (
        f"At {most_trainers}:{max(steps)}, {_ADVICE[limit]}. {_describe_validators(most_trainers, undisturbed_steps)}"
    )


def _describe_validators(trainers: int, steps: dict[int, list[Measurement]]) -> str:
    """Say how many validators these trainers need. ``steps`` has the repeats for each number of validators."""
    subject = f"For {show_count(trainers, 'trainer')}"
    rule = "Every validator scores every update, so more do not share the work; run 4 to tolerate a faulty one."
    not_measured = f"{rule} {subject}, their effect on the speed is not measured"
    if len(steps) < 2:
        return f"{not_measured}: that takes two steps which no machine, deadline or interval limits."
    if not is_equal_work([compute_work(repeats) for repeats in steps.values()]):
        return f"{not_measured}, because no two steps are comparable."

    few = min(steps)
    many = max(steps)
    change = _estimate_change(steps[few], steps[many])
    if change is None or change.low is None or change.high is None:
        return f"{rule} {subject}, comparing {few} and {many} validators needs more repeats."

    evidence = (
        f"{many} instead of {few} change the throughput by {change.mean:+.0%} ({change.low:+.0%} to {change.high:+.0%})"
    )
    if change.high < EQUAL_SHARE:
        # Tolerating f faults takes 3 * f + 1 validators. Recommend tolerating one fault more than ``few`` do.
        tolerated = few - get_quorum(few)
        return (
            f"{subject}, speed needs no more than {show_count(few, 'validator')}: {evidence}. "
            f"Run {3 * tolerated + 4} to tolerate {show_count(tolerated + 1, 'faulty validator')}."
        )
    if change.low > 0:
        return f"{subject}, run {many} validators: {evidence}."
    return f"{rule} {subject}, their effect on the speed is uncertain: {evidence}."


def _estimate_change(few: Sequence[Measurement], many: Sequence[Measurement]) -> Estimate | None:
    """Return the relative change of the throughput from ``few`` validators to ``many``, with its confidence interval.

    Measurements with the same repeat number are paired, so the pairs are independent. Return None without any pair.
    """
    base_rates = {measurement.repeat: measurement.updates_per_s for measurement in few if measurement.decided}
    changes = [
        measurement.updates_per_s / base_rates[measurement.repeat] - 1
        for measurement in many
        if measurement.repeat in base_rates
    ]
    return estimate_mean(changes, (-1.0, math.inf)) if changes else None
