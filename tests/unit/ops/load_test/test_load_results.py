"""Results of measurements: intervals, percentiles, efficiency, the curve, and which points are left out of it."""

import math

import pytest

from flobc.ops.load_test.measurement import Measurement, compute_percentile
from flobc.ops.load_test.plan import LoadPlan, LoadStep
from flobc.ops.load_test.report import Fit, compute_results
from flobc.report.confidence_intervals import estimate_mean

FIXED_S, PER_TRAINER_S = 2.0, 0.25
STEPS = tuple(LoadStep(trainers=trainers, validators=10 - trainers) for trainers in (9, 7, 5, 3, 1))
PLAN = LoadPlan(name="five", steps=STEPS)


def measure(step: LoadStep, repeat: int = 1, round_s: float | None = None, share: float | None = 0.5) -> Measurement:
    """A step whose rounds take what the curve says, unless told otherwise."""
    seconds = FIXED_S + PER_TRAINER_S * step.trainers if round_s is None else round_s
    rounds = 4
    return Measurement(
        trainers=step.trainers,
        validators=step.validators,
        repeat=repeat,
        seconds=rounds * seconds,
        decided=rounds * step.trainers,
        accepted=rounds * step.trainers,
        round_s=(seconds,) * rounds,
        cores={"trainer": 0.25, "kafka": 0.5},
        machine_share=share,
        passes=rounds,
    )


def test_the_interval_is_students() -> None:
    """Five values of standard deviation sqrt(2.5): 2.776445 is Student's quantile for four degrees of freedom."""
    estimate = estimate_mean([1, 2, 3, 4, 5])
    assert estimate.mean == 3
    assert estimate.high == pytest.approx(3 + 2.776445 * math.sqrt(2.5) / math.sqrt(5))
    assert estimate_mean([4.0]).high is None
    assert estimate_mean([float(number % 2) for number in range(40)]).high == pytest.approx(
        0.5 + 2.0227 * 0.50637 / 40**0.5, 1e-4
    )


@pytest.mark.parametrize(("share", "expected"), [(0.5, 50), (0.95, 95), (0.99, 99), (1.0, 100), (0.001, 1)])
def test_percentiles_are_of_the_nearest_rank(share: float, expected: int) -> None:
    assert compute_percentile([float(number) for number in range(100, 0, -1)], share) == expected


def test_the_curve_is_found_and_says_where_it_bends() -> None:
    results = compute_results(PLAN, [measure(step) for step in STEPS])
    assert results.fit is not None
    assert results.fit.fixed_s == pytest.approx(FIXED_S)
    assert results.fit.per_trainer_s == pytest.approx(PER_TRAINER_S)
    assert results.fit.ceiling == pytest.approx(1 / PER_TRAINER_S)
    knee = results.fit.knee
    first = results.fit.compute(1e-6) / 1e-6
    one_more = (results.fit.compute(knee + 1e-4) - results.fit.compute(knee)) / 1e-4
    assert one_more == pytest.approx(first / 2, rel=1e-3)
    assert results.saturated is not None
    assert results.saturated.step == LoadStep(trainers=5, validators=5)  # the first with at least 3.3 trainers
    assert results.best is not None
    assert results.best.step == LoadStep(trainers=9, validators=1)


def test_a_point_of_a_busy_machine_is_marked_and_not_fitted() -> None:
    bent = [
        measure(step, round_s=100.0 if step.trainers == 9 else None, share=0.9 if step.trainers == 9 else 0.5)
        for step in STEPS
    ]
    results = compute_results(PLAN, bent)
    assert [point.marked for point in results.points] == [True, False, False, False, False]
    assert results.fit is not None
    assert results.fit.per_trainer_s == pytest.approx(PER_TRAINER_S)


def test_one_busy_repeat_marks_the_point_and_two_points_are_no_curve() -> None:
    measurements = [measure(step, repeat, share=0.81 if repeat == 2 else 0.1) for step in STEPS for repeat in (1, 2)]
    assert all(point.marked for point in compute_results(PLAN, measurements).points)
    assert compute_results(PLAN, measurements).fit is None
    assert compute_results(PLAN, [measure(step) for step in STEPS[:2]]).fit is None
    assert compute_results(PLAN, []).points == ()


def test_a_point_with_unknown_machine_usage_is_not_marked() -> None:
    (point,) = compute_results(PLAN, [measure(STEPS[0], share=None)]).points
    assert (point.machine_share, point.marked) == (None, False)


def test_updates_that_grow_with_every_trainer_have_no_knee() -> None:
    results = compute_results(PLAN, [measure(step, round_s=2.0) for step in STEPS])
    assert results.fit == Fit(pytest.approx(2.0), 0.0)
    assert math.isinf(results.fit.knee)
    assert results.saturated is None
    assert [point.efficiency for point in results.points] == pytest.approx([1.0] * 5)


def test_efficiency_is_against_the_step_with_the_fewest_trainers() -> None:
    results = compute_results(PLAN, [measure(step) for step in STEPS])
    alone = 1 / (FIXED_S + PER_TRAINER_S)
    for point in results.points:
        expected = 1 / (FIXED_S + PER_TRAINER_S * point.step.trainers) / alone
        assert point.efficiency == pytest.approx(expected)


def test_repeats_make_one_point() -> None:
    results = compute_results(
        PLAN, [measure(STEPS[0], repeat, round_s=seconds) for repeat, seconds in ((1, 3.0), (2, 4.5))]
    )
    (point,) = results.points
    assert (point.repeats, point.rounds, point.round_p50_s, point.round_p99_s) == (2, 8, 3.0, 4.5)
    assert point.updates_per_s.mean == pytest.approx((3.0 + 2.0) / 2)
    assert (point.updates_per_s.low, point.updates_per_s.high) == pytest.approx((0, 2.5 + 12.706205 * 0.5))
