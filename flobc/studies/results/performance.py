"""Measure the discrimination and calibration of a model on one site's patients (RESULTS-7 to RESULTS-9)."""

import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from itertools import pairwise

import numpy as np
from scipy import special

from flobc.errors import DataError, UsageError
from flobc.learning.data.disclosure import count_needed_for_mean
from flobc.learning.task_api.calls import evaluate_with_metric
from flobc.learning.task_api.task import DatasetExamples, Examples, Indices, Outcomes, Task, Vector
from flobc.protocol.chain_metric import ChainMetric
from flobc.studies.results import estimators
from flobc.studies.results.cohort import count_classes, count_persons, limit_outliers, shows_few_patients
from flobc.studies.results.estimators import Array, Statistic, build_estimate, compute_mean
from flobc.studies.results.figures import (
    LARGEST,
    METRICS,
    MOST_GROUPS,
    Estimate,
    Metric,
    MetricName,
    OutcomeKind,
    Performance,
    RiskGroup,
    Withheld,
)

LOSS = ChainMetric("loss", higher_is_better=False)
_GROUP_PATIENTS = 20
"""The observed share of a smaller risk group is off by more than 0.2 too often to be worth a point."""
_FEWEST_RESAMPLES = 20
_MOST_RESAMPLES = 100
"""Student's t allows for the number of resamples: 20 widen an interval by 7 %, and 100 by 1 %."""
_RESAMPLING_BUDGET = 10**9
"""Resamples times examples times weights. A dense model needs about a second for this."""
_MIN_DEFINED_SHARE = 0.9
"""If a smaller share of the resamples defines a metric, their spread is not a standard error."""
_SAME_PREDICTION = 1e-5
"""Equal inputs at different places of a batch can give outputs that differ by this share of the largest."""

Statistics = dict[MetricName, Statistic]


@dataclass(frozen=True, eq=False)
class _Calibration:
    """For each row: the ``score`` that orders the risk groups, and the ``predicted`` and ``observed`` outcome.

    ``varying`` has the spread of a group's point. Expected events grow with the observed times, so they vary too.
    """

    score: Array
    predicted: Array
    observed: Array
    varying: Array
    statistics: Statistics


@np.errstate(all="ignore")  # metrics that are not finite are left out
def measure_outcomes(
    outcomes: Outcomes, persons: Indices, min_patients: int, alone: Outcomes | None = None
) -> Performance | Withheld:
    """Return the performance of predictions, or why there is none.

    Args:
        outcomes: The model's predictions for N rows, with the observed outcomes.
        persons: The patient of each row, (N,).
        min_patients: The site's threshold.
        alone: The predictions of the site's own model for the same rows, if it has one.
    """
    if not np.isfinite(outcomes.predicted).all():
        return "undefined"
    kind = _find_kind(outcomes)
    if withheld := _judge_predictions(kind, outcomes, persons, min_patients):
        return withheld

    winsorised = _winsorise_outcomes(outcomes, persons, min_patients)
    if kind == "number" and shows_few_patients(winsorised.observed, persons, min_patients):
        return "few_events"

    calibration = _compute_calibration(kind, winsorised)
    groups = _list_groups(calibration, persons, min_patients)
    has_enough_events = _count_smallest_cell(calibration.observed, persons) >= min_patients
    if kind in ("binary", "survival") and not has_enough_events:
        return "few_events"

    model_statistics = _compute_comparable_metrics(kind, winsorised)
    if has_enough_events:
        model_statistics |= calibration.statistics
    alone_statistics: Statistics = {}
    if alone is not None and np.isfinite(alone.predicted).all() and not _reveals_class(alone, persons, min_patients):
        alone_statistics = _compute_comparable_metrics(kind, _winsorise_outcomes(alone, persons, min_patients))

    metrics = _estimate_metrics(
        model_statistics, _compute_constant_metrics(kind, winsorised), alone_statistics, persons
    )
    if METRICS[kind][0] not in metrics:
        return "undefined"

    events, event_class = _count_events(kind, outcomes, persons)
    is_unchanged = (
        np.array_equal(winsorised.observed, outcomes.observed) and (winsorised.predicted == outcomes.predicted).all()
    )
    return Performance(
        kind=kind,
        patients=count_persons(persons),
        events=events,
        event_class=event_class,
        metrics=metrics,
        groups=groups,
        is_winsorised=not is_unchanged,
    )


def _estimate_metrics(
    model_statistics: Statistics, constant_statistics: Statistics, alone_statistics: Statistics, persons: Indices
) -> dict[MetricName, Metric]:
    """Return each metric that the rows define, with its differences from the constant answer and the site alone."""

    def subtract(name: MetricName, rival: Statistics) -> Estimate | None:
        return (model_statistics[name] - rival[name]).estimate(persons) if name in rival else None

    metrics: dict[MetricName, Metric] = {}
    for name, statistic in model_statistics.items():
        estimate = statistic.estimate(persons)
        if estimate is not None:
            metrics[name] = Metric(
                model=estimate,
                minus_constant=subtract(name, constant_statistics),
                minus_alone=subtract(name, alone_statistics),
            )
    return metrics


def estimate_expected_events(outcomes: Outcomes, persons: Indices) -> Estimate | None:
    """Return the sum of the predicted risks, if the outcome has two classes and each patient one row (RESULTS-16)."""
    if _find_kind(outcomes) != "binary" or count_persons(persons) < len(persons):
        return None
    return compute_mean(len(persons) * special.softmax(outcomes.predicted, axis=1)[:, 1]).estimate(persons)


def _judge_predictions(kind: OutcomeKind, outcomes: Outcomes, persons: Indices, min_patients: int) -> Withheld:
    """Return why the metrics of these predictions must be withheld, or an empty text."""
    min_for_mean = count_needed_for_mean(min_patients)
    if count_persons(persons) < min_for_mean:
        return "few_patients"
    if _reveals_class(outcomes, persons, min_patients):
        return "few_events"

    # If the model gives only a few different predictions, its metrics reveal the table of predictions against
    # outcomes. That table must then have no small count.
    prediction_ids = _number_predictions(outcomes.predicted)
    if prediction_ids.max() + 1 >= min_for_mean:
        return ""

    def has_few(cells: Array) -> bool:
        return any(count_persons(persons[cells == cell]) < min_patients for cell in np.unique(cells))

    if has_few(prediction_ids):
        return "few_alike"
    labels = outcomes.observed[:, 1] if kind == "survival" else outcomes.observed
    # Each combination of a label and a prediction gets its own number, because the factor exceeds every id.
    return "few_events" if kind != "number" and has_few(labels * min_for_mean + prediction_ids) else ""


def _reveals_class(outcomes: Outcomes, persons: Indices, min_patients: int) -> bool:
    """Return whether the answers are nearly constant, while some class has few patients.

    Their accuracy then counts the class that they name, which may be small, or be hidden to protect another.
    """
    if _find_kind(outcomes) != "classes":
        return False
    answers = outcomes.predicted.argmax(1)
    is_constant = count_persons(persons[answers != np.bincount(answers).argmax()]) < min_patients
    return is_constant and any(0 < count < min_patients for count in count_classes(outcomes.observed, persons, 0))


def _number_predictions(predicted: Array) -> Indices:
    """Return the same number, from 0 on, for rows with the same prediction. These are (N,) or (N, classes)."""
    scores = predicted
    if predicted.ndim > 1:  # with irrational factors, different logits have different sums
        scores = (predicted - predicted[:, :1]) @ np.sin(np.arange(predicted.shape[1]))
    values, places = np.unique(scores, return_inverse=True)
    is_new = np.diff(values, prepend=values[0]) > _SAME_PREDICTION * np.abs(values).max()
    return np.asarray(is_new.cumsum()[places])


def _find_kind(outcomes: Outcomes) -> OutcomeKind:
    return "binary" if outcomes.kind == "classes" and outcomes.predicted.shape[1] == 2 else outcomes.kind


def _winsorise_outcomes(outcomes: Outcomes, persons: Indices, min_patients: int) -> Outcomes:
    """Winsorise numeric outcomes. The other kinds need no limit: their metrics come from ranks and probabilities."""
    if outcomes.kind != "number":
        return outcomes
    predicted = limit_outliers(outcomes.predicted, persons, min_patients)
    return replace(outcomes, predicted=predicted, observed=limit_outliers(outcomes.observed, persons, min_patients))


def _count_events(kind: OutcomeKind, outcomes: Outcomes, persons: Indices) -> tuple[int | None, int | None]:
    """Return the number of patients with the event, and the event's class. A numeric outcome has neither."""
    if kind == "number":
        return None, None
    labels = outcomes.observed[:, 1] if kind == "survival" else outcomes.observed
    event_class = int(np.bincount(labels).argmax()) if kind == "classes" else 1
    return count_classes(labels, persons, event_class + 1)[event_class], event_class


def _compute_comparable_metrics(kind: OutcomeKind, outcomes: Outcomes) -> Statistics:
    """Return the metrics by which two models are compared."""
    predicted = outcomes.predicted
    observed = outcomes.observed
    if kind == "survival":
        return {"c_index": estimators.compute_concordance(predicted, observed[:, 0], observed[:, 1] == 1)}
    if kind == "number":
        return {"r2": estimators.compute_r2(predicted, observed), "mae": compute_mean(np.abs(observed - predicted))}

    one_hot = observed[:, None] == np.arange(predicted.shape[1])
    errors = (special.softmax(predicted, axis=1) - one_hot) ** 2
    if kind == "binary":
        auc = estimators.compute_auc(predicted[:, 1] - predicted[:, 0], observed == 1)
        return {"auc": auc, "brier": compute_mean(errors[:, 1])}
    return {"accuracy": compute_mean(predicted.argmax(1) == observed), "brier": compute_mean(errors.sum(1))}


def _compute_constant_metrics(kind: OutcomeKind, outcomes: Outcomes) -> Statistics:
    """Return the metrics of the constant answer that is best for these rows.

    A constant fitted to the training rows is not used, because it would reveal their number of events.
    """
    observed = outcomes.observed
    chance = compute_mean(np.full(len(observed), 0.5))
    if kind == "survival":
        return {"c_index": chance}
    if kind == "number":
        return {"r2": compute_mean(np.zeros(len(observed)))}
    if kind == "binary":
        return {"auc": chance, "brier": compute_mean((observed - observed.mean()) ** 2)}
    return {"accuracy": compute_mean(observed == np.bincount(observed).argmax())}


def _compute_calibration(kind: OutcomeKind, outcomes: Outcomes) -> _Calibration:
    """Return the calibration metrics for this kind of outcome, and the values of each row for the calibration plot."""
    predicted = outcomes.predicted
    observed = outcomes.observed

    if kind == "number":
        slope = estimators.compute_linear_slope(predicted, observed)
        error = compute_mean(observed - predicted)
        return _Calibration(predicted, predicted, observed, observed, {"slope": slope, "mean_error": error})

    if kind == "survival":
        times = observed[:, 0]
        is_event = observed[:, 1] == 1
        expected = estimators.compute_expected_events(predicted, times, is_event)
        slope = estimators.compute_cox_slope(predicted, times, is_event)
        return _Calibration(predicted, expected, is_event, is_event - expected, {"slope": slope})

    # With more than two classes, the "event" is that the most probable class is the right one.
    ordered = predicted if kind == "binary" else np.sort(predicted, axis=1)
    is_event = observed == (1 if kind == "binary" else predicted.argmax(1))
    logits = ordered[:, -1] - special.logsumexp(ordered[:, :-1], axis=1)
    risks = special.expit(logits)

    slope = estimators.compute_logistic_slope(logits, is_event)
    ratio = estimators.compute_ratio(is_event, risks)
    return _Calibration(logits, risks, is_event, is_event, {"slope": slope, "observed_expected": ratio})


def _count_smallest_cell(observed: Array, persons: Indices) -> int:
    if observed.dtype != bool:
        return count_persons(persons)
    return min(count_persons(persons[observed]), count_persons(persons[~observed]))


def _list_groups(calibration: _Calibration, persons: Indices, min_patients: int) -> tuple[RiskGroup, ...]:
    """Return the points of the calibration plot: groups of rows by the quantiles of their score.

    Neighbouring quantiles are merged until no group shows few patients. If a point is undefined, there are none.
    """
    num_quantiles = min(MOST_GROUPS, max(1, count_persons(persons) // _GROUP_PATIENTS))
    # Equal scores are divided at random, because the size of a group would otherwise count the patients with an input.
    order = np.lexsort((np.random.default_rng(0).permutation(len(persons)), calibration.score))
    quantile = np.argsort(order) * num_quantiles // len(order)

    def is_enough(rows: Array) -> bool:
        if _count_smallest_cell(calibration.observed[rows], persons[rows]) < min_patients:
            return False
        return not shows_few_patients(calibration.observed[rows], persons[rows], min_patients)

    # End a group after a quantile if both this group and all remaining rows are large enough.
    edges = [0]
    for stop in range(1, num_quantiles + 1):
        if is_enough((edges[-1] <= quantile) & (quantile < stop)) and (
            stop == num_quantiles or is_enough(quantile >= stop)
        ):
            edges.append(stop)

    groups = []
    for start, stop in pairwise(edges):
        rows = (start <= quantile) & (quantile < stop)
        influence = compute_mean(calibration.varying[rows]).influence
        observed = Statistic(calibration.observed[rows].mean(), influence).estimate(persons[rows])
        predicted = float(calibration.predicted[rows].mean())
        if observed is None or not abs(predicted) <= LARGEST:
            return ()
        smallest_cell = _count_smallest_cell(calibration.observed[rows], persons[rows])
        num_patients = count_persons(persons[rows])
        groups.append(
            RiskGroup(patients=num_patients, smallest_cell=smallest_cell, predicted=predicted, observed=observed)
        )
    return tuple(groups)


def resample(compute: Callable[[Indices], float], persons: Indices, resamples: int) -> Array:
    """Return a metric of all rows, and then of bootstrap samples of the patients. Each call draws the same samples."""
    order = np.argsort(persons, kind="stable")
    _, first_rows, row_counts = np.unique(persons[order], return_index=True, return_counts=True)
    generator = np.random.default_rng(0)

    values = [compute(np.arange(len(persons)))]
    for _ in range(resamples):
        drawn_patients = generator.integers(len(first_rows), size=len(first_rows))
        # Expand the drawn patients into all their rows. In ``order``, a patient's rows follow each other.
        offsets = np.repeat(
            first_rows[drawn_patients] - row_counts[drawn_patients].cumsum() + row_counts[drawn_patients],
            row_counts[drawn_patients],
        )
        values.append(compute(order[offsets + np.arange(len(offsets))]))
    return np.array(values)


def summarise_resamples(values: Array, patients: int) -> Estimate | None:
    """Return the estimate for a result of :func:`resample`, or for a difference of two such results.

    The value is ``values[0]``, and the standard error is the spread of the bootstrap values after it. The result is
    None if too few of these are finite, or if there are fewer than two ``patients``.
    """
    finite_values = values[1:][np.isfinite(values[1:])]
    if len(finite_values) < _MIN_DEFINED_SHARE * len(values[1:]) or patients < 2:
        return None
    error = finite_values.std(ddof=1) * math.sqrt(patients / (patients - 1))
    return build_estimate(values[0], error, round(1 / (1 / (patients - 1) + 1 / (len(finite_values) - 1))))


class OwnMetric:
    """The bootstrap of a task's own metric, which can only be computed for whole sets of examples."""

    def __init__(self, task: Task, name: str, examples: Examples, persons: Indices) -> None:
        self._task = task
        self._name = name
        self._examples = examples
        self._persons = persons

        affordable = _RESAMPLING_BUDGET // (len(examples) * task.model_info().total_size)
        if isinstance(examples, DatasetExamples):  # use the fewest resamples: reading may cost more than the model
            affordable = 0
        self._num_resamples = min(_MOST_RESAMPLES, max(_FEWEST_RESAMPLES, affordable))

    def measure(self, vector: Vector, alone: Vector | None, *, with_chance: bool) -> Metric | None:
        """Return the metric with its bootstrap error and its comparisons, or None if the examples do not define it.

        Args:
            vector: The model, (D,).
            alone: The model that the site has trained alone, for comparison, or None.
            with_chance: Whether to compare with the metric for shuffled labels. This stands in for the constant answer,
                which is unknown for a task's own metric.
        """
        examples = self._examples
        if not math.isfinite(self._compute(vector, examples)):
            return None

        num_patients = count_persons(self._persons)
        values = self._resample(vector, examples)
        estimate = summarise_resamples(values, num_patients)
        if estimate is None:
            return None

        minus_chance = None
        if with_chance and not isinstance(examples, DatasetExamples):
            shuffled = Examples(examples.features, np.random.default_rng(0).permutation(examples.labels))
            differences = values - self._resample(vector, shuffled)
            # If shuffling changes nothing, the task reads no labels, and the comparison would be meaningless.
            minus_chance = summarise_resamples(differences, num_patients) if differences.any() else None

        minus_alone = (
            None if alone is None else summarise_resamples(values - self._resample(alone, examples), num_patients)
        )
        return Metric(model=estimate, minus_constant=minus_chance, minus_alone=minus_alone)

    def _resample(self, vector: Vector, examples: Examples) -> Array:
        return resample(lambda rows: self._compute(vector, examples[rows]), self._persons, self._num_resamples)

    def _compute(self, vector: Vector, examples: Examples) -> float:
        if self._name == LOSS.name:
            return self._task.evaluate(vector, examples).loss
        try:
            return evaluate_with_metric(self._task, vector, examples, self._name)[1]
        except UsageError, DataError:  # a sample may lack a class that the metric needs
            return math.nan
