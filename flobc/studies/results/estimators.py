"""Estimate metrics with standard errors that allow for several rows of one patient (RESULTS-8).

Theory of operation: each function returns a :class:`Statistic`: a value, and the influence of each row on it. The
variance is the sum of the squared influences of the patients (the sandwich estimator). The influences of a difference
are the differences of the influences, so two models on the same rows get a paired interval in the same way.

All arrays have the shape (N,). A statistic that the rows do not define has the value NaN.
"""

import math
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt
from scipy import optimize, special

from flobc.learning.task_api.concordance import count_pairs
from flobc.learning.task_api.task import Indices
from flobc.studies.results.figures import LARGEST, Estimate

Array = npt.NDArray[Any]

_MAX_SLOPE = 20.0
"""A log hazard ratio per standard deviation beyond this means that the risks order the events perfectly."""
_LEAST_INFORMATION = 1e-6
"""Less occurs only at the steepest slopes, where it is mostly rounding error."""


@dataclass(frozen=True, eq=False)
class Statistic:
    """A value, and how much each row moves it."""

    value: float
    influence: Array

    def __sub__(self, other: Statistic) -> Statistic:
        return Statistic(self.value - other.value, self.influence - other.influence)

    def estimate(self, persons: Indices) -> Estimate | None:
        """Return the value with its standard error, or None if it is undefined."""
        sums = np.bincount(np.unique(persons, return_inverse=True)[1], self.influence)
        if len(sums) < 2:
            return None
        return build_estimate(self.value, math.sqrt(len(sums) * sums.var(ddof=1)), len(sums) - 1)


def build_estimate(value: float, error: float, degrees: int) -> Estimate | None:
    """Return an estimate, or None if it is not finite."""
    if not (abs(value) <= LARGEST and error <= LARGEST):
        return None
    return Estimate(value=float(value), error=float(error), degrees=max(1, degrees))


def _undefined(like: Array) -> Statistic:
    return Statistic(math.nan, np.zeros(len(like)))


def compute_mean(values: Array) -> Statistic:
    """Return the mean."""
    return Statistic(float(values.mean()), (values - values.mean()) / len(values))


def compute_ratio(numerators: Array, denominators: Array) -> Statistic:
    """Return the ratio of two sums. A row's influence is the change without it (the jackknife)."""
    if not (denominators.sum() > denominators).all():  # without one of the rows, the denominator would not be positive
        return _undefined(numerators)
    ratio = float(numerators.sum() / denominators.sum())
    return Statistic(
        ratio, (numerators - ratio * denominators) / (denominators.sum() - denominators) * (1 - 1 / len(denominators))
    )


def compute_r2(predicted: Array, observed: Array) -> Statistic:
    """Return the share of the variance that the predictions explain."""
    unexplained = compute_ratio((observed - predicted) ** 2, (observed - observed.mean()) ** 2)
    return Statistic(1 - unexplained.value, -unexplained.influence)


def _count_below(others: Array, values: Array) -> Array:
    """Return how many of ``others`` are below each value. Equal ones count half."""
    ordered = np.sort(others)
    return (np.searchsorted(ordered, values, "left") + np.searchsorted(ordered, values, "right")) / 2


def compute_auc(scores: Array, is_event: Array) -> Statistic:
    """Return the area under the ROC curve (DeLong et al. 1988; for clusters, Obuchowski 1997)."""
    cases = scores[is_event]
    controls = scores[~is_event]
    if min(len(cases), len(controls)) < 2:
        return _undefined(scores)

    # A row's placement is the share of the other class that it is correctly ordered against.
    placements = np.empty(len(scores))
    placements[is_event] = _count_below(controls, cases) / len(controls)
    placements[~is_event] = 1 - _count_below(cases, controls) / len(cases)
    auc = float(placements[is_event].mean())

    class_sizes = np.where(is_event, len(cases), len(controls))
    # DeLong corrects each class for its size, which replaces the correction of Statistic.estimate.
    return Statistic(auc, (placements - auc) * np.sqrt((1 - 1 / len(scores)) / (class_sizes * (class_sizes - 1))))


def compute_concordance(risks: Array, times: Array, is_event: Array) -> Statistic:
    """Return Harrell's C, with the infinitesimal jackknife of ``concordance`` in the R package survival."""
    concordant, comparable, order = count_pairs(risks, times, is_event)
    if not comparable.any():
        return _undefined(risks)

    value = float(concordant.sum() / comparable.sum())
    influence = 2 * (concordant - value * comparable) / comparable.sum()
    return Statistic(value, influence[np.argsort(order)])


def _find_slope_influence(inputs: Array, residuals: Array, weights: Array) -> Array:
    """Return the influences on a regression's slope (HC3 of MacKinnon and White 1985)."""
    centred = inputs - weights @ inputs / weights.sum()
    information = weights @ centred**2
    leverage = weights * (1 / weights.sum() + centred**2 / information)
    return np.asarray(centred * residuals / information / (1 - leverage) * (1 - 1 / len(inputs)))


def compute_linear_slope(predicted: Array, observed: Array) -> Statistic:
    """Return the slope of the regression of the outcome on the prediction."""
    if not np.ptp(predicted):
        return _undefined(predicted)
    centred = predicted - predicted.mean()
    slope = float(centred @ observed / (centred @ centred))
    residuals = observed - observed.mean() - slope * centred
    return Statistic(slope, _find_slope_influence(predicted, residuals, np.ones(len(predicted))))


def compute_logistic_slope(logits: Array, is_event: Array) -> Statistic:
    """Return the slope of the logistic regression of the outcome on the logit.

    This follows Cox 1958, with the penalty of Firth 1993. Without it, the slopes of small sites are too steep, and
    their mean calls a correct model miscalibrated.
    """
    cases = logits[is_event]
    controls = logits[~is_event]
    has_overlap = len(cases) and len(controls) and cases.min() < controls.max() and controls.min() < cases.max()
    if not has_overlap:  # the logits separate the classes, so only the penalty would keep the slope finite
        return _undefined(logits)

    design = np.stack([np.ones(len(logits)), (logits - logits.mean()) / logits.std()])  # (2, N)

    def compute_score(coefficients: Array) -> Array:
        risks = special.expit(coefficients @ design)
        weighted = design * risks * (1 - risks)
        leverage = (np.linalg.pinv(weighted @ design.T) @ design * weighted).sum(0)
        return np.asarray(design @ (is_event - risks + leverage * (0.5 - risks)))

    fit = optimize.root(compute_score, np.zeros(2), method="lm")
    if not fit.success:
        return _undefined(logits)

    fitted = special.expit(fit.x @ design)
    influence = _find_slope_influence(logits, is_event - fitted, fitted * (1 - fitted))
    return Statistic(float(fit.x[1] / logits.std()), influence)


class _RiskSets:
    """Sums over the rows that are at risk at a time, and over the events up to it. Ties are treated as by Breslow."""

    def __init__(self, times: Array, is_event: Array) -> None:
        self._ranks = np.unique(times, return_inverse=True)[1]
        self._is_event = is_event

    def sum_at_risk(self, values: Array) -> Array:
        return np.bincount(self._ranks, values)[::-1].cumsum()[::-1][self._ranks]

    def sum_events(self, values: Array) -> Array:
        return np.bincount(self._ranks, np.where(self._is_event, values, 0)).cumsum()[self._ranks]


def compute_expected_events(risks: Array, times: Array, is_event: Array) -> Array:
    """Return each row's cumulative hazard, with a baseline hazard from these rows (Breslow 1972)."""
    sets = _RiskSets(times, is_event)
    hazards = special.softmax(risks)
    return np.asarray(hazards * sets.sum_events(1 / sets.sum_at_risk(hazards)))


def compute_cox_slope(risks: Array, times: Array, is_event: Array) -> Statistic:
    """Return the calibration slope of a survival model: the coefficient of Cox's regression on its log risks.

    This follows van Houwelingen 2000 and Lin and Wei 1989, with Firth's penalty as in Heinze and Schemper 2001.

    Args:
        risks: The predicted log hazard ratio of each row.
        times: The time to the event or to censoring.
        is_event: Whether the row's time ends with the event.
    """
    if not np.ptp(risks):
        return _undefined(risks)
    risk_sets = _RiskSets(times, is_event)
    standardised_risks = (risks - risks.mean()) / risks.std()

    def average(values: Array, slope: float) -> Array:
        hazards = special.softmax(slope * standardised_risks) + np.finfo(float).tiny
        return np.asarray(risk_sets.sum_at_risk(hazards * values) / risk_sets.sum_at_risk(hazards))

    def compute_score(slope: float) -> float:
        mean, square, cube = (average(standardised_risks**power, slope)[is_event] for power in (1, 2, 3))
        information = max((square - mean**2).sum(), _LEAST_INFORMATION)
        penalty = (cube - 3 * mean * square + 2 * mean**3).sum() / information / 2
        return float((standardised_risks[is_event] - mean).sum() + penalty)

    # The slope is the root of the penalised score, which must change its sign within the allowed range.
    if not compute_score(-_MAX_SLOPE) > 0 > compute_score(_MAX_SLOPE):
        return _undefined(risks)
    slope = optimize.brentq(compute_score, -_MAX_SLOPE, _MAX_SLOPE)

    # A row's influence is its score residual, divided by the information. The three sums run over the events up to
    # the row's time, and weight its share of each event's hazard by the powers 0, 1 and 2 of the risk set's mean.
    means = average(standardised_risks, slope)
    variances = is_event * (average(standardised_risks**2, slope) - means**2)
    hazards = special.softmax(slope * standardised_risks)
    hazard_sum, mean_sum, squared_mean_sum = (
        hazards * risk_sets.sum_events(means**power / risk_sets.sum_at_risk(hazards)) for power in range(3)
    )
    residuals = is_event * (standardised_risks - means) - (standardised_risks * hazard_sum - mean_sum)

    # As in HC3, a row's own part of the information is left out. Otherwise small sites get too narrow intervals.
    information = variances.sum() - (
        standardised_risks**2 * hazard_sum - 2 * standardised_risks * mean_sum + squared_mean_sum
    )
    return Statistic(float(slope / risks.std()), residuals / information / risks.std())
