"""Means and intervals of shares and of other numbers."""

import random

import pytest
from scipy import stats

from flobc.report.confidence_intervals import CONFIDENCE, NOT_NEGATIVE, PERCENT, estimate_mean, get_interval


@pytest.mark.parametrize("count", [2, 3, 5, 30])
def test_the_interval_is_that_of_scipy(count: int) -> None:
    rng = random.Random(count)
    values = [rng.gauss(90, 3) for _ in range(count)]
    low, high = stats.t.interval(CONFIDENCE, count - 1, loc=sum(values) / count, scale=stats.sem(values))
    actual = estimate_mean(values)
    assert (actual.low, actual.high) == pytest.approx((low, high), rel=1e-4)


def test_one_value_has_no_interval() -> None:
    assert str(estimate_mean([0.5])) == "0.5"


@pytest.mark.parametrize("values", [[99.0, 100.0, 100.0], [0.0, 0.0, 1e-9], [50, 52, 54], [0.0, 100.0], [1e-12, 0, 0]])
def test_the_interval_of_a_share_has_only_possible_values(values: list[float]) -> None:
    actual = estimate_mean(values, PERCENT)
    interval = get_interval(actual)
    assert interval is not None
    assert 0 <= interval[0] <= actual.mean <= interval[1] <= 100
    assert interval[0] < interval[1]


def test_far_from_the_ends_the_interval_of_a_share_is_student_s() -> None:
    values = [50.1, 50.0, 49.9, 50.2]
    assert get_interval(estimate_mean(values, PERCENT)) == pytest.approx(get_interval(estimate_mean(values)), rel=1e-4)


def test_equal_values_have_an_interval_without_width() -> None:
    assert str(estimate_mean([100.0, 100.0], PERCENT)) == "100 ± 0"


def test_a_rate_is_never_negative() -> None:
    actual = estimate_mean([1.0, 2.0], NOT_NEGATIVE)
    assert actual.low == 0
    assert str(actual) == "1.5 (0 to 7.85)"


def test_a_mean_that_vanishes_beside_its_margin_is_shown_as_zero() -> None:
    assert str(estimate_mean([-1.1111, 0.0, 1.111])) == "0 ± 2.8"
    assert str(estimate_mean([-1.1, 0.0, 1.13])) == "0.01 ± 2.8"
