"""A load test concludes only what its measurements support."""

from dataclasses import replace
from typing import Any

import pytest

from flobc.ops.load_test.conclusion import describe_conclusion, find_limit
from flobc.ops.load_test.measurement import Measurement
from flobc.ops.load_test.plan import LoadStep
from flobc.ops.load_test.report import build_markdown, compute_results
from tests.unit.ops.load_test.test_load_results import PLAN, STEPS, measure


def build_busy(trainer: float, validator: float, **changes: Any) -> Measurement:
    return replace(measure(STEPS[1], round_s=2.0), busy_share={"trainer": trainer, "validator": validator}, **changes)


@pytest.mark.parametrize(
    ("repeats", "limit"),
    [
        ([build_busy(0.7, 0.2)], "trainers"),
        ([build_busy(0.5, 1.0)], "validators"),
        ([build_busy(0.45, 0.5)], "both"),
        ([build_busy(0.3, 0.1)], "messages"),
        ([build_busy(0.7, 0.2, deadlines=1)], "deadline"),
        ([build_busy(0.3, 0.1, min_interval_s=2.0)], "interval"),
        ([build_busy(0.7, 0.2, min_interval_s=0.5)], "trainers"),
        ([build_busy(0.7, 0.2), build_busy(0.7, 0.2, machine_share=0.9)], "machine"),
        ([build_busy(0.7, 0.2), build_busy(0.2, 0.7)], "varies"),
        ([measure(STEPS[1])], "unknown"),
    ],
)
def test_what_limits(repeats: list[Measurement], limit: str) -> None:
    assert find_limit(repeats, 0.8) == limit


@pytest.mark.parametrize(
    ("rounds_s", "changes", "words"),
    [
        ((2.0, 2.02, 2.04), {}, "For 6 trainers, speed needs no more than 1 validator"),
        ((1.0, 1.0, 1.0), {}, "run 4 validators: 4 instead of 1 change the throughput by +100%"),
        ((1.0, 2.0, 3.0), {}, "is uncertain"),
        ((1.0,), {}, "needs more repeats"),
        ((1.0, 1.0), {"machine_share": 0.9}, "not measured: that takes two steps"),
        ((1.0, 1.0), {"deadlines": 1}, "not measured: that takes two steps"),
        ((4.0, 4.0), {"passes": 12}, "no two steps are comparable"),
        ((1.0, 1.0), {"trainers": 5}, "not measured: that takes two steps"),
    ],
)
def test_how_many_validators(rounds_s: tuple[float, ...], changes: dict[str, Any], words: str) -> None:
    measurements = []
    for repeat, seconds in enumerate(rounds_s):
        measurements.append(measure(LoadStep(trainers=6, validators=1), repeat, 2.0))
        measurements.append(replace(measure(LoadStep(trainers=6, validators=4), repeat, seconds), **changes))
    assert words in describe_conclusion(measurements, 0.8)


def test_the_report_separates_waiting_and_ends_with_the_conclusion() -> None:
    measurements = [build_busy(0.7, 0.2), measure(STEPS[2])]
    text = build_markdown(PLAN, "here", compute_results(PLAN, measurements), measurements)
    assert "| 7:3 | 1.4 | 0.6 | 0.4 | 1.6 | 1 | trainers |" in text
    assert "| 5:5 | ? | ? | ? | ? | 1 | unknown |" in text
    assert text.splitlines()[-1].startswith("At 7:3, trainers limit the speed")


def test_repeated_scoring_is_not_taken_for_saturation() -> None:
    measurements = [replace(measure(step), passes=4 + step.trainers) for step in STEPS]
    results = compute_results(PLAN, measurements)
    assert results.fit is None
    assert "The steps are not comparable" in build_markdown(PLAN, "here", results, measurements)


@pytest.mark.parametrize(
    ("shortened", "words"),
    [
        (0, "did comparable work (scoring passes per round: 1; rounds in which the backstop acted: 0%)"),
        (3, "are not comparable (scoring passes per round: 1; rounds in which the backstop acted: 0% to 75%)"),
    ],
)
def test_the_report_shows_whether_the_work_was_comparable_also_on_a_busy_machine(shortened: int, words: str) -> None:
    """A chain that cancels every step needs one pass in a round, like one that cancels none."""
    measurements = [measure(STEPS[0], share=0.99), replace(measure(STEPS[1], share=0.99), shortened=shortened)]
    assert words in build_markdown(PLAN, "here", compute_results(PLAN, measurements), measurements)
