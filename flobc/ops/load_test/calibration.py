"""Turns the measurements of a load test into a scenario, so that simulated rounds take as long as the real ones.

A synchronous round has two parts. First the trainers compute, which their metrics measure. Then they wait for the next
block. This wait is fitted as a fixed time, plus a time for each update and one for each validator.
"""

import statistics
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from flobc.errors import DataError
from flobc.node.seeds import ASSESSMENT_EVALUATIONS
from flobc.ops.load_test.conclusion import compute_passes, find_limit
from flobc.ops.load_test.measurement import Measurement

SCENARIO = "scenario.yaml"
_OBSTACLES = {
    "machine": "the machine was too busy",
    "deadline": "rounds waited for their deadline",
    "interval": "trainers waited for their minimum interval",
    "unknown": "the nodes' metrics could not be read",
}


@dataclass(frozen=True)
class Costs:
    """The parts of a round in seconds, and the measurements that they come from.

    ``fixed_s`` is for one pass of joint scoring, or for a whole round without passes. It also contains the cost of a
    role whose number never changed.
    """

    training_s: float
    fixed_s: float
    per_update_s: float
    per_validator_s: float
    measurements: Sequence[Measurement]


def fit_costs(measurements: Sequence[Measurement], max_machine_share: float) -> Costs:
    """Fit the costs of a round to the measurements by non-negative least squares.

    The model is ``round - training = fixed * passes + per_update * updates + per_validator * validators``.

    Raises:
        DataError: If no measurement shows the nodes' speed.
    """
    obstacles = [_find_obstacle(measurement, max_machine_share) for measurement in measurements]
    usable = [measurement for measurement, obstacle in zip(measurements, obstacles, strict=True) if obstacle is None]
    if not usable:
        reasons = " or ".join(dict.fromkeys(filter(None, obstacles))) or "nothing is measured yet"
        raise DataError(f"There is no calibrated scenario, because {reasons}.")

    from scipy.optimize import nnls  # noqa: PLC0415 - it takes a second to import

    rounds_s = np.array([statistics.fmean(measurement.round_s) for measurement in usable])
    training_s = rounds_s * [measurement.busy_share["trainer"] for measurement in usable]

    # A cost can only be told apart from the fixed one if its number varies between the steps.
    # A round without scoring passes has the fixed cost once.
    columns = {"fixed": [compute_passes([measurement]) or 1 for measurement in usable]}
    if len({measurement.trainers for measurement in usable}) > 1:
        columns["update"] = [measurement.decided / len(measurement.round_s) for measurement in usable]
    if len({measurement.validators for measurement in usable}) > 1:
        columns["validator"] = [measurement.validators for measurement in usable]

    solution, _ = nnls(np.transpose(list(columns.values())), rounds_s - training_s)
    costs = dict(zip(columns, solution.tolist(), strict=True))
    return Costs(
        training_s=float(training_s.mean()),
        fixed_s=costs["fixed"],
        per_update_s=costs.get("update", 0),
        per_validator_s=costs.get("validator", 0),
        measurements=usable,
    )


def _find_obstacle(measurement: Measurement, max_machine_share: float) -> str | None:
    if measurement.sync != "bsp":
        return "only with --sync bsp do trainers and validators work in turn"
    return _OBSTACLES.get(find_limit([measurement], max_machine_share))


def describe_costs(costs: Costs) -> list[str]:
    """Return sentences that say which steps the costs come from, and what these steps cannot show."""
    steps = ", ".join(dict.fromkeys(each.step.name for each in costs.measurements))
    sentences = [f"The times were measured at {steps}."]

    # A role's cost is known only if its number is linearly independent of the other role's and of a constant.
    counts = np.array([(each.trainers, each.validators, 1) for each in costs.measurements])
    for column, role in enumerate(("trainer", "validator")):
        if np.linalg.matrix_rank(np.delete(counts, column, axis=1)) == np.linalg.matrix_rank(counts):
            sentences.append(f"What a further {role} costs is unknown; add a step that changes only the {role}s.")
    return sentences


def build_scenario(costs: Costs) -> str:
    """Return the text of a scenario file with these costs, and the numbers of nodes of the largest step."""
    largest = max(costs.measurements, key=lambda each: (each.trainers, each.validators))
    fixed_ms = 1000 * costs.fixed_s
    if largest.passes:  # joint scoring
        scoring_ms = round(fixed_ms / ASSESSMENT_EVALUATIONS)
        aggregating_ms = 0
    else:
        scoring_ms = 0
        aggregating_ms = round(fixed_ms)

    lines = [
        f"# The speed of a real system. Simulate it with: flobc run --scenario {SCENARIO} --task TASK --trainers N",
        *(f"# {sentence}" for sentence in describe_costs(costs)),
        f"# They hold for: {largest.settings}",
        "run:",
        f"  trainers: {largest.trainers}",
        f"  validators: {largest.validators}",
        f"  round_timeout: {largest.round_timeout_ms}ms",
        "speeds:",
        f"  training: {max(1, round(1000 * costs.training_s))}ms  # of the slowest process",
        "  variation: 0%",
        f"  scoring: {scoring_ms}ms",
        "  evaluating: 0ms",
        f"  aggregating: {aggregating_ms}ms",
        f"  per_update: {1000 * costs.per_update_s:.2f}ms",
        f"  per_validator: {1000 * costs.per_validator_s:.2f}ms",
        "network:  # it takes no further time, because the times above contain the real network",
        *(f"  {role}: {{latency: 0ms, up: 1000GB/s, down: 1000GB/s}}" for role in ("trainers", "validators")),
        "  poll: 1ms",
    ]
    return "\n".join(lines) + "\n"
