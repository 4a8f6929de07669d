"""Metrics of a model on the test set. Validators measure the first of them on their own data, too.

Theory of operation: each metric has an accumulator, which gets the batches one by one. FLoBC's own metrics and
torchmetrics and MONAI objects add up what they need. Functions need all outputs at once, so these are kept for them.
No metric is a mean of the metrics of batches or sites. A metric that the examples do not define is NaN.
"""

import copy
import math
import re
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cached_property, partial
from typing import Any

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor
from torch.nn import functional

from flobc.errors import FlobcError, UsageError
from flobc.learning.frameworks.pytorch.library_losses import is_overlap
from flobc.learning.frameworks.pytorch.library_metrics import (
    aggregate_monai,
    build_inputs,
    call_scikit_learn,
    find_direction,
    find_origin,
    is_undefined,
    list_parameters,
    pools_flags,
    unwrap,
)
from flobc.learning.frameworks.pytorch.nested_labels import (
    Labels,
    NestedLabels,
    join_batches,
    list_tensors,
    map_tensors,
    require_tensor,
    unwrap_labels,
)
from flobc.learning.frameworks.pytorch.objective_checks import (
    compute_label_range,
    validate_labels,
    validate_pairing,
    validate_signs,
)
from flobc.learning.frameworks.pytorch.objectives import IGNORED, Objective, find_scores
from flobc.learning.frameworks.pytorch.predictions import (
    DECLARE,
    Predictions,
    has_background_channel,
    read_predictions,
    select_compared,
)
from flobc.learning.task_api.concordance import count_pairs
from flobc.learning.task_api.task import Evaluation
from flobc.protocol.chain_metric import ACCURACY, ChainMetric
from flobc.text.did_you_mean import suggest

Array = npt.NDArray[Any]
Scorer = Callable[[Any, Any, Any], float]
"""A function of an estimator, its input and the labels, as ``sklearn.metrics.make_scorer`` returns it."""
Metric = str | Callable[..., Any]
"""A name, a metric from scikit-learn, torchmetrics or MONAI, or a function of outputs and labels."""
Metrics = Metric | Iterable[Metric] | Mapping[str, Metric]
"""One metric, several, or metrics by the names under which they are shown."""

R2 = ChainMetric("r2", higher_is_better=True)

_RESERVED_NAMES = ("loss", "height", "accepted", "rejected", "seconds", "site", "examples")
"""Rows of results have these columns beside the metrics."""
_EVALUATION_FIELDS = ("loss", "accuracy")
_UNKNOWN_MEANING_REASON = f"the loss does not say what the outputs mean; {DECLARE}"
_UNCLEAR_FLAGS_REASON = (
    "the yes-or-no labels have three dimensions, and it is unclear which of them holds the flags; give the task an "
    "Objective whose function 'select' returns (N * T, K) for K flags per step, or (N, 1, H, W) for a mask"
)
_LABEL_PARAMETER = re.compile(
    r"(y_?|true_|gt_|ground_)?(labels?|targets?|truths?|trues?|actuals?|gts?|gold|references?)|y"
)
_OUTPUT_PARAMETER = re.compile(r"(y_?)?(pred\w*|prob\w*|logits?|outputs?|hat)")


@dataclass(frozen=True)
class _Batch:
    """What a model returned for a batch. Each form of it is computed once, and only if a metric needs it."""

    objective: Objective
    outputs: Any
    labels: Labels

    @cached_property
    def raw(self) -> tuple[Any, Labels]:
        outputs, labels = select_compared(self.objective, self.outputs, self.labels)
        if isinstance(labels, NestedLabels):
            return map_tensors(outputs, Tensor.cpu), replace(labels, value=map_tensors(labels.value, Tensor.cpu))
        return find_scores(outputs).cpu(), labels.cpu()

    @cached_property
    def predictions(self) -> Predictions | None:
        predictions = read_predictions(self.objective, self.outputs, self.labels)
        return None if predictions is None else predictions.to_cpu()

    def require(self, *kinds: str) -> Predictions:
        """Return the predictions, which must be known and, if ``kinds`` are given, of one of them."""
        if self.predictions is None:
            raise ValueError(_UNKNOWN_MEANING_REASON)
        if kinds and self.predictions.kind not in kinds:
            raise ValueError(f"it needs {' or '.join(kinds)}, but the model predicts {self.predictions.kind}")
        return self.predictions

    def is_finite(self) -> bool:
        # A model may rule a class out with a logit of minus infinity.
        is_classes = self.predictions is not None and self.predictions.kind == "classes"
        scores = self.require().scores.amax(1) if is_classes else self.raw[0]
        return all(each.isfinite().all() for each in list_tensors(scores))

    def get_inputs(self, metric: Any) -> tuple[Any, Labels]:
        """Return outputs and labels in the form that this metric takes."""
        library_path = find_origin(metric)
        needs_masks = ".segmentation." in library_path or (
            library_path.startswith("monai.") and ".regression." not in library_path
        )
        if library_path and (needs_masks or self.predictions is not None):
            return build_inputs(metric, self.require())

        scores, labels = self.raw
        is_user_metric = not library_path and metric is not compute_concordance
        if is_user_metric or ".detection." in library_path:
            return scores, labels

        labels = require_tensor(labels)
        if library_path and scores.numel() == labels.numel() == len(labels):
            scores = scores.reshape(labels.shape)
        return scores, labels.long() if ".classification." in library_path else labels


class _Accumulator:
    """Keeps the inputs of a function, and calls it once with all of them."""

    def __init__(self, metric: Any = None) -> None:
        self.metric = metric
        self._parts: list[tuple[Any, Labels]] = []

    def update(self, batch: _Batch) -> None:
        self._parts.append(batch.get_inputs(self.metric))

    def _join(self) -> tuple[Any, Any]:
        outputs, labels = join_batches(self._parts)
        return outputs, unwrap_labels(labels)

    def compute(self) -> Any:
        scores, labels = self._join()
        if isinstance(labels, Tensor):
            validate_pairing("metric", self.metric, scores, labels)
        value = self.metric(scores, labels)
        if find_origin(self.metric).startswith("monai.") and np.ndim(value) == 2:  # by example and class
            return value.nanmean(1).nanmean()
        return value if isinstance(value, Mapping) else _to_number(value)


class _ScikitLearn(_Accumulator):
    """Keeps the predictions for a scorer or a function in scikit-learn's form."""

    def update(self, batch: _Batch) -> None:
        predictions = batch.require()
        self._kind = predictions.kind
        if predictions.kind == "classes":  # batches of texts may differ in length
            predictions = predictions.flatten()
        self._parts.append((predictions.scores, predictions.labels))

    def compute(self) -> float:
        return _to_number(call_scikit_learn(self.metric, Predictions(self._kind, *self._join())))


class _Stateful(_Accumulator):
    """Updates a copy of a torchmetrics or MONAI object, so that threads, rounds and sites share no state."""

    def __init__(self, metric: Any) -> None:
        super().__init__(copy.deepcopy(metric))
        self.metric.reset()
        self._is_monai = hasattr(metric, "aggregate")

    def update(self, batch: _Batch) -> None:
        if batch.predictions is None and ".classification." in find_origin(self.metric):
            super().update(batch)  # torchmetrics would decide for each batch separately whether it holds logits
            return

        outputs, labels = batch.get_inputs(self.metric)
        if len(labels):
            add = self.metric if self._is_monai else self.metric.update
            add(outputs, unwrap_labels(labels))

    def compute(self) -> Any:
        if self._parts:
            self.metric.update(*self._join())
        return aggregate_monai(self.metric) if self._is_monai else self.metric.compute()


class _Overlap(_Accumulator):
    """Dice or IoU of all pixels together, as the mean of the classes or channels that occur in the labels."""

    def __init__(self, *, is_dice: bool) -> None:
        super().__init__()
        self._is_dice = is_dice
        self._counts = torch.zeros((), dtype=torch.float64)
        self._has_background_channel = True

    def update(self, batch: _Batch) -> None:
        predictions = batch.require("classes", "flags")
        self._counts = self._counts + count_classes(predictions.flatten())
        self._has_background_channel &= has_background_channel(batch.objective, predictions)

    def compute(self) -> float:
        # Class 0 is the background, which is left out.
        num_correct, num_predicted, num_labelled = self._counts[:, int(self._has_background_channel) :, 1:]
        overlap = (
            2 * num_correct / (num_predicted + num_labelled)
            if self._is_dice
            else num_correct / (num_predicted + num_labelled - num_correct)
        )
        return float(overlap[num_labelled > 0].mean())


class _Perplexity(_Accumulator):
    """Computed from the logits, because the loss may contain weights, smoothing or further terms."""

    def __init__(self) -> None:
        super().__init__()
        self._total = torch.zeros((), dtype=torch.float64)
        self._count = 0

    def update(self, batch: _Batch) -> None:
        rows = batch.require("classes").flatten()
        self._total += functional.cross_entropy(rows.scores, rows.labels, reduction="sum")
        self._count += len(rows.labels)

    def compute(self) -> float:
        return float((self._total / self._count).exp())


def count_classes(rows: Predictions) -> Tensor:
    """Count how often each class is answered correctly, is answered, and is the label.

    Args:
        rows: Flattened predictions of C classes or of K flags.

    Returns:
        The counts, of shape (3, 1, C) for classes, and (3, K, 2) for flags.
    """
    width = rows.scores.shape[1]
    shape = (1, width) if rows.kind == "classes" else (width, 2)
    offsets = 0 if rows.kind == "classes" else 2 * torch.arange(width)  # each flag has its own two bins

    predicted_bins = (rows.decisions + offsets)[rows.known]
    label_bins = (rows.targets + offsets)[rows.known]
    counts = [
        bins.bincount(minlength=math.prod(shape))
        for bins in (predicted_bins[predicted_bins == label_bins], predicted_bins, label_bins)
    ]
    return torch.stack(counts).view(3, *shape).double()


def compute_concordance(risks: Tensor, labels: Tensor) -> float:
    """Return the share of comparable pairs in which the earlier event has the higher risk (Harrell et al. 1982).

    Equal risks count half. Without a comparable pair, the result is NaN.

    Args:
        risks: The model's outputs, of shape (N,) or (N, 1).
        labels: The time, and then 1 for an event or 0 if it is censored, of shape (N, 2).

    Raises:
        ValueError: The arguments have another form.
    """
    if labels.shape != (risks.numel(), 2) or not np.isin(labels[:, 1].numpy(), (0, 1)).all():
        raise ValueError(
            "it needs one risk per example, and labels (N, 2) with the time first and then 1 for an event or 0; "
            "arrange them so, or with the function 'select' of an Objective"
        )

    times, events = labels.numpy().T
    values = risks.double().flatten().numpy()
    has_time = ~np.isnan(times)
    counts = count_pairs(values[has_time], times[has_time], events[has_time] == 1)

    num_pairs = counts.comparable.sum() / 2
    lead = counts.concordant.sum() - num_pairs  # concordant minus discordant pairs
    return (1 + lead / num_pairs) / 2 if num_pairs else math.nan


_BUILT_IN_METRICS: dict[str, Callable[[], _Accumulator]] = {
    "dice": partial(_Overlap, is_dice=True),
    "iou": partial(_Overlap, is_dice=False),
    "concordance_index": partial(_Accumulator, compute_concordance),
    "perplexity": _Perplexity,
}


class MetricAccumulator:
    """Gets a model's outputs on the test set batch by batch, and computes the task's metrics.

    Args:
        objective: The task's loss, which says what the outputs mean.
        metrics: What to compute. Without any, the first batch decides: accuracy, Dice, R2, or only the loss.
        has_unclear_flags: As in ``OutputMeaning``. Only metrics that treat all flags in the same way fit then.

    Raises:
        UsageError: A metric does not exist. The methods raise it if a metric does not fit the task.
    """

    def __init__(self, objective: Objective, metrics: Metrics, *, has_unclear_flags: bool = False) -> None:
        self._objective = objective
        self._has_unclear_flags = has_unclear_flags
        self._is_finite = True
        self._has_meaning = False
        self._label_extremes: set[float] = set()
        self._set_metrics(metrics)

    def _set_metrics(self, metrics: Metrics) -> None:
        self._metrics = name_metrics(metrics)
        self._accumulators = {
            name: _build_accumulator(name, metric)
            for name, metric in self._metrics.items()
            if not (isinstance(metric, str) and metric in _EVALUATION_FIELDS)
        }

    def update(self, outputs: Any, labels: Labels) -> None:
        """Add one batch.

        Raises:
            DataError: Its labels are out of range.
            UsageError: A metric does not fit the outputs.
        """
        validate_signs(self._objective, labels)
        batch = _Batch(self._objective, outputs, labels)
        if not self._metrics:  # the defaults depend on the outputs
            self._set_metrics(["accuracy"] if self._has_unclear_flags else _list_defaults(batch))
        if batch.predictions is not None:
            self._note_labels(batch.predictions)

        if self._accumulators and self._is_finite:
            self._is_finite = batch.is_finite()
        if not self._is_finite:
            return

        for name, accumulator in self._accumulators.items():
            with _explained(name):
                if self._has_unclear_flags and _separates_flags(accumulator):
                    raise ValueError(_UNCLEAR_FLAGS_REASON)
                accumulator.update(batch)

    def _note_labels(self, predictions: Predictions) -> None:
        """Check that a batch's labels are in range, and record enough of them to tell whether all labels are equal."""
        self._has_meaning = True
        validate_labels(self._objective, predictions, compute_label_range("test", predictions.labels.numpy(), IGNORED))

        # Two different labels are enough to know that not all are equal.
        if len(self._label_extremes) < 2:
            targets = predictions.targets[predictions.known]
            if len(targets):
                self._label_extremes |= {float(targets.min()), float(targets.max())}

    def compute(self, evaluation: Evaluation) -> dict[str, float]:
        """Return ``loss`` and all metrics by name. A metric is NaN if the model's output is not finite."""
        results = {"loss": evaluation.loss}
        for name, metric in self._metrics.items():
            with _explained(name):
                if name in self._accumulators:
                    results |= self._compute_one(name)
                elif metric == "accuracy" and math.isnan(evaluation.accuracy) and self._objective.correct is None:
                    raise ValueError(
                        "it needs labels of classes or flags" if self._has_meaning else _UNKNOWN_MEANING_REASON
                    )
                else:
                    results[name] = getattr(evaluation, str(metric))
        return results

    def _compute_one(self, name: str) -> dict[str, float]:
        """Return the values of one metric by name. A metric with a value for each class has several.

        The values are NaN if an output was not finite, or if all labels are equal and the metric is then undefined.
        """
        if not self._is_finite:
            return {name: math.nan}

        accumulator = self._accumulators[name]
        value = accumulator.compute()
        if isinstance(value, Mapping) and ".detection." in find_origin(accumulator.metric):
            value = value.get(name, next(iter(value.values())))  # the first value, such as mAP, is the summary
            value = math.nan if value.eq(-1).all() else value  # COCO's mark for a value without any box

        values = _name_values(name, value)
        is_undefined_for_labels = len(self._label_extremes) == 1 and is_undefined(
            accumulator.metric, *self._label_extremes
        )
        return dict.fromkeys(values, math.nan) if is_undefined_for_labels else values


def _separates_flags(accumulator: _Accumulator) -> bool:
    gets_predictions = isinstance(accumulator, _Overlap | _ScikitLearn) or bool(find_origin(accumulator.metric))
    return gets_predictions and not pools_flags(accumulator.metric)


def choose_chain_metric(objective: Objective, metrics: Metrics) -> ChainMetric | None:
    """Return the metric that validators measure: the first of ``metrics``, or else the one that the loss implies.

    Return None if that is only the loss. No data is used, because parties without data must choose the same metric.
    """
    metrics_by_name = name_metrics(metrics)
    if metrics_by_name:
        name = next(iter(metrics_by_name))
        return None if name == "loss" else ChainMetric(name, find_direction(metrics_by_name[name]))

    if objective.correct is not None:
        return ACCURACY
    if objective.answers == "numbers":
        return R2
    if is_overlap(objective):
        return ChainMetric("dice", higher_is_better=True)
    if objective.answers is not None:  # the other kinds of answers are right or wrong
        return ACCURACY
    if objective.feeds_labels:  # a model that computes its own loss usually predicts classes or tokens
        return ACCURACY
    return None


def _list_defaults(batch: _Batch) -> list[str]:
    """Return the names of the metrics for a task that names none, judging by its first batch."""
    predictions = batch.predictions
    if predictions is None:
        return ["loss" if batch.objective.correct is None else "accuracy"]
    if predictions.kind == "numbers":
        return ["r2" if predictions.scores.shape[1] == 1 or predictions.labels.isfinite().all() else "loss"]
    return ["dice", "accuracy"] if predictions.is_mask else ["accuracy"]


@contextmanager
def _explained(name: str) -> Iterator[None]:
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # an untrained model may never predict some class
            yield
    except FlobcError:
        raise
    except Exception as error:  # a library or the user's own function may raise anything
        raise UsageError(f"The metric {name} cannot be computed for this task: {str(error).rstrip('.')}.") from error


def _to_number(value: Any) -> float:
    array = np.asarray(value.double() if isinstance(value, Tensor) else value)
    if array.size != 1:
        raise ValueError(f"it returns the shape {array.shape} instead of one number; choose an average")
    return float(array.item())


def _name_values(name: str, value: Any) -> dict[str, float]:
    """Return a metric's result by name. Values by class or by key get names such as ``recall_0``."""
    if isinstance(value, Tensor) and value.dim() == 1 and len(value) > 1:
        value = dict(enumerate(value))
    if isinstance(value, Mapping):
        return {f"{name}_{key}": _to_number(each) for key, each in value.items()}
    return {name: _to_number(value)}


def name_metrics(metrics: Metrics) -> dict[str, Metric]:
    """Return the metrics by the names under which they are shown.

    Raises:
        UsageError: One is not a metric, or its name is taken.
    """
    metrics_by_name: dict[str, Metric] = {}
    for name, metric in _iterate_named(metrics):
        if isinstance(metric, type) or not (isinstance(metric, str) or callable(metric) or hasattr(metric, "reset")):
            raise UsageError(f"A metric must be a name, a function or a metric object, not {metric!r}.")
        if name in metrics_by_name or (name in _RESERVED_NAMES and not (isinstance(metric, str) and metric == name)):
            raise UsageError(f"Two results would be called {name!r}; name the metrics with a dictionary.")
        metrics_by_name[name] = metric
    return metrics_by_name


def _iterate_named(metrics: Any) -> Iterator[tuple[str, Any]]:
    """Yield the name and the metric for each entry of ``metrics``, which may be nested lists and dictionaries."""
    if hasattr(metrics, "items"):  # a MetricCollection is not a Mapping
        for name, metric in metrics.items():
            if hasattr(metric, "items"):
                yield from _iterate_named(metric)
            else:
                yield name, metric
    elif isinstance(metrics, str):
        yield metrics, metrics
    elif isinstance(metrics, Iterable) and not callable(metrics):
        for metric in metrics:
            yield from _iterate_named(metric)
    else:
        plain = unwrap(metrics)
        yield getattr(plain, "__name__", type(plain).__name__).strip("<>_"), metrics


def _build_accumulator(name: str, metric: Metric) -> _Accumulator:
    """Return the accumulator that fits a metric. Raise UsageError for a function that takes the labels first.

    A function is taken to be in scikit-learn's form if its first parameter is ``y_true``, or if it has three like a
    scorer. That form may take the labels first.
    """
    if isinstance(metric, str):
        return _BUILT_IN_METRICS[metric]() if metric in _BUILT_IN_METRICS else _ScikitLearn(find_scorer(metric))
    if hasattr(metric, "reset"):
        return _Stateful(metric)

    # Only the names of its parameters show what the user's own function expects.
    origin = find_origin(metric)
    parameters = [] if origin else list_parameters(metric)
    if origin.startswith("sklearn.") or len(parameters) == 3 or parameters[:1] == ["y_true"]:
        return _ScikitLearn(metric)
    if any(map(_LABEL_PARAMETER.fullmatch, parameters[:1])) or any(map(_OUTPUT_PARAMETER.fullmatch, parameters[1:])):
        raise UsageError(
            f"The metric {name} takes {parameters[0]!r} first, but would get the model's outputs there; write it as "
            "f(outputs, labels), or like scikit-learn as f(y_true, y_pred)."
        )
    return _Accumulator(metric)


def find_scorer(name: str) -> Scorer:
    """Return the scikit-learn scorer with this name.

    Raises:
        UsageError: There is none.
    """
    from sklearn.metrics import get_scorer, get_scorer_names  # noqa: PLC0415 - takes seconds

    scorer_names = get_scorer_names()
    if name not in scorer_names:
        raise UsageError(
            f"There is no metric {name!r}{suggest(name, [*_BUILT_IN_METRICS, *scorer_names])} "
            f"Use {', '.join(_BUILT_IN_METRICS)}, or a name that scikit-learn accepts as `scoring`."
        )
    scorer: Scorer = get_scorer(name)
    return scorer
