"""Keep only the digits of a statistic that its standard error justifies (RESULTS-14).

Further digits say nothing about the model or the population, but much about single patients.
"""

import math

from flobc.studies.results.figures import Estimate, Metric, Performance

_MOST_DECIMALS = 45
"""The smallest float32 has this many."""
_WITHOUT_SPREAD = 0.1
"""A value without a standard error is rounded as if that were this share of it, which leaves two digits."""


def count_decimals(error: float) -> int:
    """Return the place of the first digit of a positive standard error. It is the last digit that a value keeps.

    >>> count_decimals(0.034), count_decimals(25)
    (2, -1)
    """
    return min(_MOST_DECIMALS, -math.floor(math.log10(error)))


def round_estimate(estimate: Estimate, patients: int) -> Estimate:
    """Return the rounded estimate. Its error includes that of the rounding, and is as precise as ``patients`` make it.

    >>> round_estimate(Estimate(value=0.81734, error=0.06213, degrees=199), 17)
    Estimate(value=0.82, error=0.06, degrees=199)
    """
    error = estimate.error
    if error:
        error = math.hypot(error, 10.0 ** -count_decimals(error) / math.sqrt(12))
        error = round(error, count_decimals(error / math.sqrt(2 * max(1, patients))))
    rounded = estimate.model_copy(update={"error": error})
    return rounded.model_copy(update={"value": _round_like(estimate.value, rounded)})


def round_expected_events(expected: Estimate, patients: int) -> Estimate:
    """Like :func:`round_estimate`, with at most two digits. Observed events vary more, even if all risks are equal.

    >>> round_expected_events(Estimate(value=2.537, error=0.071, degrees=99), 5)
    Estimate(value=2.5, error=0.25, degrees=99)
    """
    least = _WITHOUT_SPREAD * float(f"{expected.value:.2g}")
    return round_estimate(expected.model_copy(update={"error": max(expected.error, least)}), patients)


def _round_like(value: float, estimate: Estimate) -> float:
    error = estimate.error or _WITHOUT_SPREAD * abs(value)
    return round(value, count_decimals(error)) + 0.0 if error else 0.0  # a negative zero would show a sign


def round_performance(measured: Performance) -> Performance:
    """Return the performance with all its estimates rounded."""
    patients = measured.informative_patients
    metrics = {
        name: Metric(**{part: each and round_estimate(each, patients) for part, each in metric})
        for name, metric in measured.metrics.items()
    }
    groups = []
    for group in measured.groups:
        observed = round_estimate(group.observed, group.smallest_cell)
        groups.append(
            group.model_copy(update={"observed": observed, "predicted": _round_like(group.predicted, observed)})
        )
    return measured.model_copy(update={"metrics": metrics, "groups": tuple(groups)})
