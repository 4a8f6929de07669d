"""Give the metrics of scikit-learn, torchmetrics and MONAI the inputs that each of them expects.

A metric is recognised by the module that defines it, so that FLoBC needs neither torchmetrics nor MONAI.
"""

import inspect
import math
import re
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional

from flobc.learning.frameworks.pytorch.predictions import DECLARE, Predictions
from flobc.learning.user_code.signatures import read_signature

_TAKES_PROBABILITIES = re.compile(r"monai\.metrics\.(rocauc|average_precision|calibration|regression)")
_NEEDS_POSITIVES = re.compile(r"f1|f_?beta|precision|recall|sensitivity|jaccard|dice|iou|hausdorff|surface")
_NEEDS_VARIETY = re.compile(r"roc_?auc|auroc|matthews|kappa|r2|explained_?variance")
_LOWER_IS_BETTER = re.compile(r"error|loss|deviance|distance|divergence|perplexity|^(r?mse|mae)metric")
_HIGHER_IS_BETTER = re.compile(r"accuracy|auc|auroc|corrcoef|dice|f1|fbeta|iou|jaccard|kappa|precision|r2|recall")


def unwrap(metric: Any) -> Any:
    """Return the function behind a ``functools.partial``, or else the metric itself."""
    return metric.func if isinstance(metric, partial) else metric


def find_origin(metric: Any) -> str:
    """Return the full name of the library's function or class in lower case, or an empty text for the user's own."""
    unwrapped_metric = unwrap(metric)
    definitions: Sequence[Any] = (
        [unwrapped_metric] if inspect.isfunction(unwrapped_metric) else type(unwrapped_metric).__mro__
    )
    for definition in definitions:
        module = definition.__module__ or ""
        # Base classes say nothing about the inputs, and a loss takes the outputs as they are.
        is_base_class = module in ("torchmetrics.metric", "monai.metrics.metric", "monai.metrics.loss_metric")
        if module.startswith(("sklearn.", "torchmetrics.", "monai.metrics.")) and not is_base_class:
            return f"{module}.{definition.__name__}".lower()
    return ""


def list_parameters(metric: Any) -> list[str]:
    """Return the names of a function's positional parameters, without optional ones after the second."""
    try:
        parameters = read_signature(metric).parameters.values()
    except ValueError:  # a function that is written in C
        return []
    positional = [each for each in parameters if each.kind in (each.POSITIONAL_ONLY, each.POSITIONAL_OR_KEYWORD)]
    return [each.name for place, each in enumerate(positional) if place < 2 or each.default is each.empty]


def _get_option(metric: Any, name: str, default: Any = None) -> Any:
    return metric.keywords.get(name, default) if isinstance(metric, partial) else getattr(metric, name, default)


def is_undefined(metric: Any, only_label: float) -> bool:
    """Return whether a library's metric says nothing if all labels are ``only_label``. Libraries return 0 then."""
    name = find_origin(metric).rpartition(".")[2]
    name = repr(metric) if name.endswith("scorer") else f"{name} {_get_option(metric, 'metric_name', '')}"
    return bool(_NEEDS_VARIETY.search(name) or (only_label == 0 and _NEEDS_POSITIVES.search(name)))


def find_direction(metric: Any) -> bool | None:
    """Return whether higher values of a metric are better, or None if neither it nor its library says so."""
    if isinstance(metric, str):
        return metric not in ("loss", "perplexity")  # scikit-learn's scorers negate errors
    declared_direction = getattr(metric, "higher_is_better", getattr(unwrap(metric), "higher_is_better", None))
    if declared_direction is not None:
        return bool(declared_direction)

    module, _, name = find_origin(metric).rpartition(".")
    if module.startswith("sklearn.") and name.endswith(("score", "scorer")):
        return True
    if _LOWER_IS_BETTER.search(name):
        return False
    return True if _HIGHER_IS_BETTER.search(name) else None


def pools_flags(metric: Any) -> bool:
    """Return whether a library's metric treats all flags in the same way, so that their arrangement does not matter."""
    name = f"{find_origin(metric)} {_get_option(metric, 'task')} {metric!r}"
    return bool(re.search(r"binary|average='?micro", name))


def _drop_unknown(predictions: Predictions) -> Predictions:
    rows = predictions.flatten()
    if not rows.known.all():
        raise ValueError("it cannot leave out single unknown labels of an example; write a function that does")
    return rows


def _squeeze(tensor: Tensor) -> Tensor:
    return tensor[:, 0] if tensor.shape[1:] == (1,) else tensor


def call_scikit_learn(metric: Any, predictions: Predictions) -> Any:
    """Return the value of a scorer, or of a function such as ``f1_score(y_true, y_pred)``."""
    from flobc.learning.frameworks.pytorch.precomputed_estimators import build_precomputed_estimator  # noqa: PLC0415 - loads scikit-learn, which takes seconds

    if predictions.kind == "flags" and re.search(r"average='?(micro|samples)", repr(metric)):
        # With a row for each pixel, these averages would count the background as a class.
        predictions = replace(predictions, scores=predictions.scores.flatten(1), labels=predictions.labels.flatten(1))
    rows = _drop_unknown(predictions)
    labels = _squeeze(rows.targets).numpy()

    parameters = list_parameters(metric)
    if len(parameters) == 3:  # a scorer: estimator, input, labels
        scores = _squeeze(rows.scores).double().numpy()
        return metric(build_precomputed_estimator(rows.kind, scores), scores, labels)
    return metric(labels, _squeeze(_choose_answers(metric, parameters[1], rows)).numpy())


def _choose_answers(metric: Any, parameter: str, rows: Predictions) -> Tensor:
    """Return margins, probabilities or decisions, as the name of a function's second ``parameter`` asks."""
    is_binary = rows.kind == "classes" and rows.scores.shape[1] == 2
    if parameter == "pred_decision":
        return rows.scores.diff() if is_binary else rows.scores
    if not (re.search("score|prob", parameter) or "log_loss" in find_origin(metric)):
        return rows.decisions

    probabilities = rows.probabilities[:, 1] if is_binary else rows.probabilities
    # Unlike other metrics, average precision and the Brier score take the probability of the class that pos_label
    # names.
    wants_class_zero = _get_option(metric, "pos_label") == 0 and re.search("precision|brier", find_origin(metric))
    return 1 - probabilities if wants_class_zero else probabilities


def build_inputs(metric: Any, predictions: Predictions) -> tuple[Tensor, Tensor]:
    """Return the two arguments for a torchmetrics or MONAI metric."""
    origin = find_origin(metric)
    if origin.startswith("monai."):
        return _build_monai_inputs(origin, predictions)

    if ".segmentation." in origin:
        predicted_masks, true_masks = _build_masks(predictions)
        # A single mask becomes two classes, background and foreground, unless the metric expects one.
        if predicted_masks.shape[1] == 1 and _get_option(metric, "num_classes") != 1:
            predicted_masks, true_masks = (torch.cat([1 - masks, masks], 1) for masks in (predicted_masks, true_masks))
        takes_class_numbers = _get_option(metric, "input_format") == "index"
        return (
            (predicted_masks.argmax(1), true_masks.argmax(1)) if takes_class_numbers else (predicted_masks, true_masks)
        )

    if origin.endswith(".perplexity"):
        rows = predictions.flatten()
        return rows.scores[None], rows.labels[None]
    return _build_torchmetrics_inputs(metric, f"{origin} {_get_option(metric, 'task')}", predictions)


def _build_torchmetrics_inputs(metric: Any, name: str, predictions: Predictions) -> tuple[Tensor, Tensor]:
    """Return probabilities (or numbers) and labels in the shapes that a torchmetrics metric expects.

    ``name`` is the metric's full name and its ``task`` option, which show whether it is binary or multiclass.
    """
    if predictions.kind == "numbers" and ".classification." in name:  # it would take some batches for logits
        raise ValueError(f"it needs classes or flags, but the loss is one for numbers; {DECLARE}")

    ignore_index = _get_option(metric, "ignore_index")
    if ignore_index is None and not predictions.known.all():
        predictions = _drop_unknown(predictions)
    labels = (
        predictions.targets
        if ignore_index is None
        else predictions.targets.masked_fill(~predictions.known, ignore_index)
    )

    # Never logits: torchmetrics would take a batch of logits between 0 and 1 for probabilities.
    probabilities = predictions.probabilities
    if predictions.kind == "classes":
        is_binary = "binary" in name and probabilities.shape[1] == 2
        return (probabilities[:, 1] if is_binary else probabilities), labels
    if predictions.kind == "flags" and "multiclass" in name:
        if probabilities.shape[1] > 1:
            raise ValueError("the model predicts several yes-or-no labels, so use a multilabel metric")
        return torch.cat([1 - probabilities, probabilities], 1), labels[:, 0]
    return _squeeze(probabilities).contiguous(), _squeeze(labels).contiguous()


def _build_monai_inputs(origin: str, predictions: Predictions) -> tuple[Tensor, Tensor]:
    """Return predictions and labels for the MONAI metric with the full name ``origin``.

    Most metrics get masks of 0 and 1; those in ``_TAKES_PROBABILITIES`` get probabilities or numbers.
    """
    if not _TAKES_PROBABILITIES.match(origin):
        if "confusion" in origin and not predictions.known.all():  # unknown labels would count as true negatives
            predictions = _drop_unknown(predictions)
        predicted_masks, targets = _build_masks(predictions)
        return predicted_masks.float(), targets.float()

    if re.search("rocauc|precision", origin) or not predictions.known.all():
        predictions = _drop_unknown(predictions)
    targets = predictions.labels if predictions.kind == "numbers" else _build_masks(predictions)[1]
    return predictions.probabilities, targets.float()


def _build_masks(predictions: Predictions) -> tuple[Tensor, Tensor]:
    """Return answers and labels as 0 and 1, (N, C, ...) each. Both are 0 where the label is unknown."""
    if predictions.kind == "numbers":
        raise ValueError("it needs classes or yes-or-no labels, but the model predicts numbers")

    def encode(values: Tensor) -> Tensor:
        known = predictions.known
        if predictions.kind == "flags":
            return values * known
        return functional.one_hot(values * known, predictions.scores.shape[1]).movedim(-1, 1) * known[:, None]

    return encode(predictions.decisions), encode(predictions.targets)


def aggregate_monai(metric: Any) -> Any:
    """Return the result of a MONAI metric, with NaN where no example defines it. MONAI returns 0 there."""
    result = metric.aggregate()
    parts = result if isinstance(result, list) else [result]  # a confusion matrix gives several metrics
    values = torch.stack([torch.as_tensor(part[0] if isinstance(part, tuple) else part) for part in parts]).squeeze()

    by_example = metric.get_buffer()
    if not isinstance(by_example, Tensor) or by_example.dim() != 2:
        return values
    undefined = by_example.isnan().all(0)
    return values.masked_fill(undefined if undefined.shape == values.shape else undefined.all(), math.nan)
