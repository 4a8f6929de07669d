"""Check before the first round that a model's outputs and the labels are what the loss takes them for."""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor, nn
from torch.nn import functional

from flobc.errors import DataError, UsageError
from flobc.learning.frameworks.pytorch.batches import Batch
from flobc.learning.frameworks.pytorch.library_losses import GivenLoss, get_given, get_ignored
from flobc.learning.frameworks.pytorch.nested_labels import Labels, require_tensor
from flobc.learning.frameworks.pytorch.objectives import Measure, Objective, find_scores
from flobc.learning.frameworks.pytorch.predictions import Predictions, read_predictions, select_compared

_KEEPS_MEANING = re.compile(r"View|Reshape|queeze|Select|Slice|Permute|Transpose|Clone|ToCopy|Clamp|Alias|Upsample")
"""After these operations of autograd, a probability is still a probability."""
_PAIRED = 4
"""This many examples show whether a function compares all pairs of them."""
_ROUNDING = 0.05
"""In bfloat16, probabilities add up to 1 only with this error."""
_SIGNED = (
    *(nn.SoftMarginLoss, functional.soft_margin_loss),
    *(nn.HingeEmbeddingLoss, functional.hinge_embedding_loss),
    *(nn.MarginRankingLoss, functional.margin_ranking_loss),
    *(nn.CosineEmbeddingLoss, functional.cosine_embedding_loss),
)


@dataclass(frozen=True)
class LabelRange:
    """The smallest and largest known label in a ``part`` of the data, and how many labels are marked as unknown."""

    part: str
    lowest: float
    highest: float
    ignored: int
    missing: int


def compute_label_range(part: str, labels: npt.NDArray[Any], ignored: int) -> LabelRange:
    """Return the range of the labels that are neither ``ignored`` nor NaN. It always includes 0."""
    marked = labels == ignored
    missing = np.isnan(labels)
    known = ~(marked | missing)
    lowest = float(labels.min(where=known, initial=0))
    return LabelRange(part, lowest, float(labels.max(where=known, initial=0)), int(marked.sum()), int(missing.sum()))


def validate_labels(objective: Objective, predictions: Predictions, labels: LabelRange) -> None:
    """Check the range of the labels, and that the loss leaves out unknown ones. **Raises** DataError."""
    kind = predictions.kind
    highest = predictions.scores.shape[1] - 1 if kind == "classes" else 1
    if kind != "numbers" and (labels.lowest < 0 or labels.highest > highest):
        wanted = f"the model has the classes 0 to {highest}" if kind == "classes" else "yes-or-no labels are 0 or 1"
        raise DataError(
            f"The {labels.part} data has the label {labels.lowest if labels.lowest < 0 else labels.highest:g}, but "
            f"{wanted}; convert the labels, and mark unknown ones with {get_ignored(objective)}."
        )
    reads_marks = kind == "flags" and get_given(objective).options.get("ignore_index") is None
    if (labels.missing or (labels.ignored and reads_marks)) and not _is_opaque(objective):
        raise DataError(
            f"In the {labels.part} data, {labels.missing or labels.ignored} of the labels are "
            f"{'NaN' if labels.missing else get_ignored(objective)}, which this loss does not leave out; remove these "
            "examples, or write a loss that masks them."
        )


def _is_opaque(objective: Objective) -> bool:
    """Return whether the loss is the user's or the model's own, which may do anything with its arguments."""
    loss = objective.loss
    return objective.feeds_labels or (isinstance(loss, GivenLoss) and loss.answers is None)


def validate_outputs(objective: Objective, module: nn.Module, batch: Batch, outputs: Any) -> Predictions | None:
    """Check the shape of a module's outputs, and whether they are logits or probabilities. Return their meaning.

    **Raises** UsageError.
    """
    if module.training and _is_opaque(objective):
        return None  # metrics read only the outputs of evaluation mode, and those of training may differ
    predictions = read_predictions(objective, outputs, batch.labels)
    if isinstance(outputs, Tensor) and isinstance(batch.labels, Tensor) and len(batch.labels) > 1:
        validate_pairing("loss", objective.loss, outputs, batch.labels)
        if objective.correct is not None:
            _validate_correct(objective.correct, outputs, batch.labels)
    _validate_divergence(objective, outputs)
    validate_signs(objective, batch.labels)
    if predictions is None or objective.answers in (None, "numbers"):
        return predictions
    scores = find_scores(select_compared(objective, outputs, batch.labels)[0])
    if not scores.numel() or not scores.isfinite().all():
        return predictions
    if objective.answers == "classes" and _is_opaque(objective) and scores is outputs and objective.select is None:
        _validate_padding(objective, outputs, require_tensor(batch.labels))
    is_bounded = bool(0 <= scores.min() <= scores.max() <= 1)
    if objective.answers in ("class_probabilities", "flag_probabilities"):
        if not is_bounded:
            raise UsageError(
                f"The loss takes probabilities, but the model returns values from {scores.min().item():.3g} to "
                f"{scores.max().item():.3g}; end the model with a sigmoid or softmax, or use a loss for logits."
            )
        is_several = predictions.kind == "flags" and predictions.is_mask and predictions.scores.shape[1] > 1
        if is_several and _find_activation(objective, module, batch, scores) == "softmax":
            raise UsageError(
                "The model ends in a softmax, but its channels are read as separate masks, the background too; use "
                "loss=Objective(loss, answers='class_probabilities')."
            )
    elif get_given(objective).function is functional.nll_loss:
        if predictions.scores.float().logsumexp(1).abs().max() > _ROUNDING:
            raise UsageError(
                "NLLLoss takes log-probabilities, but the model returns other values; end the model with "
                "LogSoftmax, or use CrossEntropyLoss for logits."
            )
    elif is_bounded and (activation := _find_activation(objective, module, batch, scores)):
        other = "class_probabilities" if predictions.kind == "classes" else "flag_probabilities"
        raise UsageError(
            f"The model ends in a {activation}, but its outputs are read as logits; remove the {activation}, or use a "
            f"loss for probabilities, such as nn.BCELoss() or Objective(loss, answers='{other}')."
        )
    return predictions


def _validate_divergence(objective: Objective, outputs: Any) -> None:
    """Check the input of torch's KL divergence, which falls without limit for logits."""
    is_divergence = get_given(objective).definition in (nn.KLDivLoss, functional.kl_div)
    if is_divergence and isinstance(outputs, Tensor) and outputs.max() > _ROUNDING:
        raise UsageError(
            "KLDivLoss takes log-probabilities, but the model returns positive values; end the model with LogSoftmax."
        )


def validate_signs(objective: Objective, labels: Labels) -> None:
    """Check the labels of torch's losses for 1 and -1, which accept 0 but do not learn it. **Raises** DataError."""
    if get_given(objective).definition in _SIGNED:
        labels = require_tensor(labels)
        for label in labels[labels.abs() != 1]:
            raise DataError(f"The data has the label {label:g}, but this loss takes 1 and -1; convert the labels.")


def validate_gradient(loss: Tensor) -> None:
    """Check that a loss is not a new tensor, which trains nothing. 0 may mean an empty batch. **Raises** UsageError."""
    if loss.requires_grad and loss.is_leaf and abs(loss) > _ROUNDING:
        raise UsageError(
            "The loss is a new tensor, so no gradient reaches the model; compute it with torch, without item(), "
            "numpy() or argmax()."
        )


def _validate_padding(objective: Objective, outputs: Tensor, labels: Tensor) -> None:
    """Check that the loss does not leave out exactly one class, as with ``ignore_index=0`` inside a function."""
    with torch.enable_grad():
        undecided = torch.zeros_like(outputs, requires_grad=True)  # a confident answer may have no gradient either
        loss = objective.loss(undecided.clone(), labels)
        gradient = torch.autograd.grad(loss, undecided, allow_unused=True)[0] if loss.requires_grad else None
    by_label = None if gradient is None else read_predictions(objective, gradient, labels)
    if by_label is None:
        return
    rows = by_label.flatten()
    is_used = rows.scores.ne(0).any(1)
    used, unused = (set(torch.unique(rows.labels[chosen]).tolist()) for chosen in (is_used, ~is_used))
    # In few labels, a loss that takes the hardest examples could leave out a class by chance.
    if used and len(unused) == 1 and used.isdisjoint(unused) and by_label.labels.dim() > 1:
        raise UsageError(
            f"The loss leaves out the label {unused.pop()}, but metrics would count it; mark such labels with -100, "
            "in the data or with the function 'select' of the Objective."
        )


def _find_activation(objective: Objective, module: nn.Module, batch: Batch, scores: Tensor) -> str | None:
    """Return the last operation if it gives probabilities. Values cannot tell: first logits may lie in [0, 1] too."""
    if not torch.is_grad_enabled():  # some models add the activation only in evaluation mode
        with torch.enable_grad():
            outputs = batch.feed(module, objective.feeds_labels)
            scores = find_scores(select_compared(objective, outputs, batch.labels)[0])
    node = scores.grad_fn
    while node is not None and _KEEPS_MEANING.search(node.name()):
        node = node.next_functions[0][0]
    names = ("softmax",) if objective.answers == "classes" else ("sigmoid", "hardsigmoid", "softmax")
    return next((name for name in names if node is not None and node.name().lower().startswith(name)), None)


def _validate_correct(correct: Measure, outputs: Tensor, labels: Tensor) -> None:
    """Check that the function returns neither a total, nor all N x N pairs of answers and labels."""
    count = len(labels)
    shape = correct(outputs, labels).shape
    if not shape:
        raise UsageError("The function correct returns one number for a whole batch; return one boolean per answer.")
    if shape[:2] == (count, count) and (labels.shape == (count, 1) or _may_broadcast(outputs, labels)):
        # With as many examples as answers in each, the shape may be right.
        fewer = correct(outputs[1:], labels[1:]).shape
        if fewer[:2] == (count - 1, count - 1):
            raise _build_pairing_error("function correct", outputs, labels)


def validate_pairing(name: str, function: Callable[..., Any], outputs: Tensor, labels: Tensor) -> None:
    """Check that a loss or metric does not broadcast (N, 1, ...) and (N, ...) to N x N pairs. **Raises** UsageError."""
    # Made-up outputs, because the real ones may all be equal: first probabilities, then logits.
    if _may_broadcast(outputs, labels) and any(
        _ignores_order(function, outputs[:_PAIRED], labels[:_PAIRED], lowest) for lowest in (0.1, -0.7)
    ):
        raise _build_pairing_error(name, outputs, labels)


def _may_broadcast(outputs: Tensor, labels: Tensor) -> bool:
    shorter, longer = sorted((outputs.shape, labels.shape), key=len)
    return len(labels) > 1 and longer == (*shorter[:1], 1, *shorter[1:])


def _build_pairing_error(name: str, outputs: Tensor, labels: Tensor) -> UsageError:
    return UsageError(
        f"The {name} compares every output with every label, because it broadcasts outputs {tuple(outputs.shape)} and "
        f"labels {tuple(labels.shape)}; give what it compares the same shape."
    )


def _ignores_order(function: Callable[..., Any], outputs: Tensor, labels: Tensor, lowest: float) -> bool:
    """Return whether the order of the labels matters to a function only if they have the shape of the outputs."""
    count = labels.numel()
    rising = torch.linspace(lowest, 0.8, count).to(outputs).view_as(outputs)
    flags = (torch.arange(count) >= count // 2).to(labels)

    def is_symmetric(shaped: Tensor) -> bool:
        values = (float(function(rising, each)) for each in (shaped, shaped.flip(0)))
        return math.isclose(*values, rel_tol=1e-5)

    try:
        return is_symmetric(flags.view_as(labels)) and not is_symmetric(flags.view_as(outputs))
    except (RuntimeError, ValueError, TypeError, LookupError, ArithmeticError, AssertionError):
        return False  # the function does not accept the made-up values


def has_unclear_flags(objective: Objective, predictions: Predictions, batch: Batch, outputs: Any) -> bool:
    """Return whether flags may be (N, T, K), (N, K, T) or (N, H, W). Those of an image's size are its mask."""
    if predictions.kind != "flags":
        return False
    selected, labels = select_compared(objective, outputs, batch.labels)
    sizes = predictions.labels.shape[2:]
    given = batch.inputs.values() if isinstance(batch.inputs, dict) else batch.inputs
    inputs = given if isinstance(batch.inputs, dict | tuple | list) else [given]
    is_mask = any(isinstance(each, Tensor) and sizes in (each.shape[2:], each.shape[1:-1]) for each in inputs)
    return max(find_scores(selected).dim(), labels.dim()) == 3 and 1 not in sizes and not is_mask
