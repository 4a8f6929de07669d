"""Compute 95 % confidence intervals, and pool the estimates of sites (RESULTS-10).

Theory of operation: two questions have two answers. :func:`pool` says how the model does at *these* sites: it is
their mean, weighted by patients, and its interval holds however much they differ. :func:`fit_random_effects` says how
much they differ, and what to expect at other sites. With few sites its intervals are very wide, as they should be.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
from scipy import optimize, special

from flobc.studies.results.figures import LARGEST, Estimate, MetricName, OutcomeKind
from flobc.studies.results.rounding import count_decimals

_ALPHA = 0.05
_FEWEST_FOR_PREDICTION = 3
"""A prediction interval has two degrees of freedom fewer than there are sites."""
_LEAST_RISK = 1e-9
_LARGEST_SHIFT = 30.0
"""Of the log odds. This raises the least risk to nearly 1."""
_GRID = np.concatenate([[0], np.geomspace(1e-6, 1, 60)])
"""The likelihood of the variance between sites may have two maxima, so a coarse search precedes the exact one."""


@dataclass(frozen=True)
class Scale:
    """A rising function under which an estimate is nearly normal, with its inverse and its derivative."""

    name: str
    apply: Callable[[float], float]
    invert: Callable[[float], float]
    derive: Callable[[float], float]

    @np.errstate(all="ignore")
    def convert(self, estimate: Estimate) -> tuple[float, float] | None:
        """Return value and standard error on this scale, or None if the estimate has no interval."""
        value = self.apply(np.float64(estimate.value))
        error = estimate.error * self.derive(np.float64(estimate.value))
        return (float(value), float(error)) if math.isfinite(value) and 1 / LARGEST < error < LARGEST else None

    @np.errstate(all="ignore")
    def surround(self, value: float, error: float, degrees: int, tests: int = 1) -> tuple[float, float] | None:
        """Return the ends of Student's interval, in the original unit, for a value and an error on this scale.

        There are none if one overflows.
        """
        half = special.stdtrit(degrees, 1 - _ALPHA / tests / 2) * error
        ends = float(self.invert(value - half)), float(self.invert(value + half))
        return ends if all(map(math.isfinite, ends)) else None


LINEAR = Scale("linear", float, float, lambda _: 1.0)
LOGIT = Scale("logit", special.logit, special.expit, lambda value: 1 / (value * (1 - value)))
LOG = Scale("log", np.log, np.exp, lambda value: 1 / value)
_UNEXPLAINED = Scale("log(1 - R²)", lambda r2: -np.log1p(-r2), lambda value: -np.expm1(-value), lambda r2: 1 / (1 - r2))
_SCALES: dict[MetricName, Scale] = {
    "auc": LOGIT,
    "accuracy": LOGIT,
    "c_index": LOGIT,
    "r2": _UNEXPLAINED,
    "mae": LOG,
    "brier": LOG,
    "observed_expected": LOG,
}


@dataclass(frozen=True)
class Interval:
    """A value, and the ``ends`` of its 95 % interval if it has one. Only its first ``decimals`` mean anything."""

    value: float
    ends: tuple[float, float] | None
    decimals: int | None = None


class EventCount(NamedTuple):
    """A site's patients, the sum of their predicted risks, and the bounds of their number of events."""

    patients: int
    expected: float
    fewest: int
    most: int


@dataclass(frozen=True)
class RandomEffects:
    """A meta-analysis: the ``mean`` of sites like these, and the ``prediction`` for one more.

    ``tau`` is the standard deviation between sites on the metric's scale. ``i_squared`` is its share of the variance,
    from 0 to 1. ``p_value`` is that of Cochran's Q.
    """

    mean: Interval
    prediction: Interval | None
    tau: float
    i_squared: float
    p_value: float


def get_scale(metric: MetricName) -> Scale:
    """Return the scale of a metric's intervals (Snell et al. 2018)."""
    return _SCALES.get(metric, LINEAR)


def get_outcome_scale(kind: OutcomeKind) -> Scale:
    """Return the scale of the intervals in a calibration plot."""
    return {"number": LINEAR, "survival": LOG}.get(kind, LOGIT)


def compute_interval(estimate: Estimate, scale: Scale = LINEAR, tests: int = 1) -> Interval:
    """Return an estimate with its interval. One without any spread, such as an AUC of 1, has none.

    The intervals of this many ``tests`` hold together in 95 % of the studies, by Bonferroni's inequality.
    """
    converted = scale.convert(estimate)
    ends = None if converted is None else scale.surround(*converted, estimate.degrees, tests)
    return Interval(estimate.value, ends, count_decimals(estimate.error) if estimate.error else None)


@np.errstate(all="ignore")
def fit_observed_expected(sites: Sequence[EventCount], tests: int = 1) -> Interval:
    """Return the ratio of observed to expected events (O/E) over sites, some of which state only bounds (RESULTS-16).

    Each site's number of events is modelled as binomial, and the predicted odds of all sites are off by one common
    factor. Events of patients with different risks vary less than binomial ones, so the interval is a little too wide.
    The fit uses the likelihood of grouped data (Heitjan 1989), and the likelihood-ratio interval.

    Args:
        sites: Each site's patients, its expected events, and the bounds of its observed events.
        tests: The number of intervals that must hold together, as in :func:`compute_interval`.
    """
    patients, expected, min_events, max_events = np.array(sites, dtype=float).T
    logits = special.logit(np.clip(expected / patients, _LEAST_RISK, 1 - _LEAST_RISK))
    event_counts = min_events[:, None] + np.arange((max_events - min_events).max() + 1)  # (sites, possible counts)
    non_events = patients[:, None] - event_counts
    # The logarithm of each count's binomial coefficient, up to a constant per site.
    log_binomials = np.where(
        event_counts <= max_events[:, None], -special.betaln(event_counts + 1, non_events + 1), -np.inf
    )

    def compute_deviance(shift: float) -> float:
        shifted = logits[:, None] + shift
        terms = log_binomials + event_counts * special.log_expit(shifted) + non_events * special.log_expit(-shifted)
        return float(-2 * special.logsumexp(terms, axis=1).sum())

    def convert(shift: float) -> float:
        return float(patients @ special.expit(logits + shift) / (patients @ special.expit(logits)))

    best_fit = optimize.minimize_scalar(compute_deviance, bounds=(-_LARGEST_SHIFT, _LARGEST_SHIFT))
    # The interval has all shifts of the log odds whose deviance is within the chi-squared quantile of the lowest.
    max_deviance = best_fit.fun + special.chdtri(1, _ALPHA / tests)

    def find_end(bound: float) -> float:
        if compute_deviance(bound) <= max_deviance:
            return convert(bound)
        return convert(optimize.brentq(lambda shift: compute_deviance(shift) - max_deviance, best_fit.x, bound))

    return Interval(convert(best_fit.x), (find_end(-_LARGEST_SHIFT), find_end(_LARGEST_SHIFT)), decimals=2)


def pool(estimates: Sequence[Estimate], patients: Sequence[int]) -> Estimate:
    """Return the mean of the sites' estimates, weighted by their patients.

    Weights by variance would favour a site whose AUC is high by chance, because its variance is then low.
    The mean follows Laird and Mosteller 1990, and its degrees of freedom Satterthwaite 1946.
    """
    weights = np.array(patients) / sum(patients)
    values = np.array([estimate.value for estimate in estimates])
    value = float(np.clip(math.fsum(weights * values), values.min(), values.max()))

    variances = (weights * [estimate.error for estimate in estimates]) ** 2
    variance_shares = variances / variances.sum() if variances.any() else weights
    degrees = 1 / (variance_shares**2 / [estimate.degrees for estimate in estimates]).sum()

    # Skip the validation of Estimate: its limits are for one site's report, and a pooled value may exceed them.
    return Estimate.model_construct(value=value, error=math.sqrt(variances.sum()), degrees=max(1, round(degrees)))


@np.errstate(all="ignore")
def fit_random_effects(estimates: Sequence[Estimate], scale: Scale) -> RandomEffects | None:
    """Return the meta-analysis, or None unless there are several estimates and each has an interval.

    The fit is REML with the interval of Hartung and Knapp, as Debray et al. 2017 advise for prediction models. That
    interval is truncated as in Knapp and Hartung 2003 (``test="adhoc"`` in metafor). The prediction interval is that of
    Higgins et al. 2009.
    """
    converted_estimates = list(filter(None, map(scale.convert, estimates)))
    num_sites = len(converted_estimates)
    if num_sites < max(2, len(estimates)):
        return None
    values, errors = np.array(converted_estimates).T

    def weigh(between_variance: float) -> tuple[np.ndarray, float, float]:
        """Return the sites' weights, their weighted mean, and the weighted sum of squares around that mean."""
        weights = 1 / (errors**2 + between_variance)
        mean = weights @ values / weights.sum()
        return weights, mean, weights @ (values - mean) ** 2

    def compute_deviance(between_variance: float) -> float:
        weights, _, squares = weigh(between_variance)
        return float(squares - np.log(weights).sum() + np.log(weights.sum()))

    between_variance = _minimise(compute_deviance, float(np.ptp(values)) ** 2)
    weights, mean, squares = weigh(between_variance)
    # The variance of the mean, by Hartung and Knapp. Its factor is at least 1, so that sites that agree by chance do
    # not get a narrower interval than their own errors allow.
    variance = max(1, squares / (num_sites - 1)) / weights.sum()

    # The fit without variance between sites gives Cochran's Q, and the typical variance within a site for I².
    fixed_weights, _, cochran_q = weigh(0)
    within_variance = (
        (num_sites - 1) * fixed_weights.sum() / (2 * np.triu(np.outer(fixed_weights, fixed_weights), 1).sum())
    )

    value = float(scale.invert(mean))
    prediction = None
    if num_sites >= _FEWEST_FOR_PREDICTION:
        prediction = Interval(
            value, scale.surround(mean, math.sqrt(between_variance + 1 / weights.sum()), num_sites - 2)
        )

    return RandomEffects(
        mean=Interval(value, scale.surround(mean, math.sqrt(variance), num_sites - 1)),
        prediction=prediction,
        tau=math.sqrt(between_variance),
        i_squared=float(between_variance / (between_variance + within_variance)),
        p_value=float(special.chdtrc(num_sites - 1, cochran_q)),
    )


def _minimise(function: Callable[[float], float], largest: float) -> float:
    """Return where a function is least between 0 and ``largest``: first on ``_GRID``, and then exactly."""
    best = int(np.argmin([function(largest * share) for share in _GRID]))
    if not best:
        return 0.0
    bounds = (_GRID[best - 1], _GRID[min(best + 1, len(_GRID) - 1)])
    fit = optimize.minimize_scalar(lambda share: function(largest * share), bounds=bounds, options={"xatol": 1e-12})
    return float(largest * fit.x)
