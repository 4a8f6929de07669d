"""A load test's scenario simulates the measured system, also with other numbers of nodes."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import yaml

import flobc
from flobc.ops.load_test.calibration import SCENARIO, build_scenario, fit_costs
from flobc.ops.load_test.measurement import Measurement
from flobc.ops.load_test.plan import LoadStep
from flobc.ops.load_test.report import describe_calibration, write_report
from tests.unit.ops.load_test.test_load_results import PLAN, measure

ROUNDS = 4


def simulate_round_s(scenario: str, step: LoadStep) -> float:
    """Return the mean virtual time of the rounds after the first. The task's own speed has no effect on it."""
    result = flobc.run(
        task="synthetic:parameters=100",
        scenario=yaml.safe_load(scenario),
        trainers=step.trainers,
        validators=step.validators,
        rounds=ROUNDS + 1,
        max_regression="0%",
    )
    return float(result.history[-1]["virtual_ms"] - result.history[-1 - ROUNDS]["virtual_ms"]) / ROUNDS / 1000


def compute_round_s(trainers: int, validators: int, passes: int = 1) -> float:
    return 2 + 0.8 * max(1, passes) + 0.1505 * trainers + 0.4 * validators


def build(trainers: int, validators: int, passes: int = 1, **changes: Any) -> Measurement:
    round_s = compute_round_s(trainers, validators, passes)
    plain = measure(LoadStep(trainers=trainers, validators=validators), round_s=round_s)
    busy = {"trainer": 2 / round_s, "validator": 0.1}
    return replace(replace(plain, busy_share=busy, sync="bsp", passes=passes * plain.passes), **changes)


@pytest.mark.parametrize("passes", [0, 1, 2])
def test_the_scenario_predicts_a_ratio_that_was_not_measured(passes: int) -> None:
    measurements = [build(*step, passes) for step in ((2, 1), (2, 2), (4, 2))]
    scenario = build_scenario(fit_costs(measurements, 0.8))
    assert "per_update: 150.50ms" in scenario
    simulated_s = simulate_round_s(scenario, LoadStep(trainers=8, validators=4))
    assert simulated_s == pytest.approx(compute_round_s(8, 4), rel=0.005)


def test_a_stopped_validator_adds_no_time_to_a_round() -> None:
    scenario = build_scenario(fit_costs([build(2, 1), build(2, 2), build(4, 2)], 0.8))
    scenario += "churn: {events: [{at: 1ms, what: crash, validators: [0]}]}"

    simulated_s = simulate_round_s(scenario, LoadStep(trainers=3, validators=7))

    assert simulated_s == pytest.approx(compute_round_s(3, 6), rel=0.005)


def test_updates_that_arrive_while_a_round_waits_add_no_time_to_it() -> None:
    scenario = build_scenario(fit_costs([build(2, 1), build(2, 2), build(4, 2)], 0.8))
    scenario = scenario.replace("speeds:\n", "speeds:\n  stragglers: [{trainers: [0], factor: 3}]\n")

    simulated_s = simulate_round_s(scenario, LoadStep(trainers=8, validators=4))

    assert simulated_s == pytest.approx(compute_round_s(1, 4) + 2 * 2, rel=0.005)


@pytest.mark.parametrize(
    ("steps", "unknown"),
    [
        ([(6, 4)], ["trainer", "validator"]),
        ([(6, 1), (6, 4)], ["trainer"]),
        ([(2, 4), (6, 4)], ["validator"]),
        ([(9, 1), (7, 3), (5, 5)], ["trainer", "validator"]),
    ],
)
def test_a_cost_that_the_steps_cannot_show_is_named(steps: list[tuple[int, int]], unknown: list[str]) -> None:
    text = describe_calibration(PLAN, [build(*step) for step in steps])
    assert [role for role in ("trainer", "validator") if f"a further {role} costs is unknown" in text] == unknown


def test_a_training_of_minutes_is_simulated_with_the_measured_timeout() -> None:
    slow = build(2, 1, round_s=(200.0,) * 4, busy_share={"trainer": 0.99, "validator": 0.0}, round_timeout_ms=600_000)
    scenario = build_scenario(fit_costs([slow], 0.8))
    assert "round_timeout: 600000ms" in scenario
    assert simulate_round_s(scenario, slow.step) == pytest.approx(200, rel=0.01)


def test_ratios_of_the_same_nodes_keep_their_order() -> None:
    costs = fit_costs([build(9, 1), build(7, 3), build(5, 5)], 0.8)
    assert costs.per_validator_s - costs.per_update_s == pytest.approx(0.4 - 0.1505)


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"machine_share": 0.9}, "too busy"),
        ({"deadlines": 1}, "deadline"),
        ({"min_interval_s": 60.0}, "minimum interval"),
        ({"busy_share": {}}, "metrics"),
        ({"sync": "bap"}, "--sync bsp"),
    ],
)
def test_a_disturbed_step_calibrates_nothing(changes: dict[str, Any], reason: str) -> None:
    disturbed = build(9, 1, **changes)
    assert reason in describe_calibration(PLAN, [disturbed])
    assert "measured at 7:3." in describe_calibration(PLAN, [disturbed, build(7, 3)])


def test_the_report_has_the_scenario(tmp_path: Path) -> None:
    write_report(PLAN, "this machine", tmp_path, [build(7, 3)])
    assert "training: 2000ms" in (tmp_path / SCENARIO).read_text()
    assert f"--scenario {SCENARIO}" in (tmp_path / "report.md").read_text()
