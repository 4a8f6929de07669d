"""Check before the first round that a model's outputs and the labels are what the loss takes them for."""

import math
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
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
from flobc.learning.task_api.task import DatasetExamples, Splits

_KEEPS_MEANING = re.compile(r"View|Reshape|queeze|Select|Slice|Permute|Transpose|Clone|ToCopy|Clamp|Alias|Upsample")
"""After these operations of autograd, a probability is still a probability."""
_NUM_PAIRING_EXAMPLES = 4
"""This many examples show whether a function compares all pairs of them."""
_ROUNDING = 0.05
"""In bfloat16, probabilities add up to 1 only with this error."""
_SIGNED_LOSSES = (
    nn.SoftMarginLoss,
    nn.HingeEmbeddingLoss,
    nn.MarginRankingLoss,
    nn.CosineEmbeddingLoss,
    functional.soft_margin_loss,
    functional.hinge_embedding_loss,
    functional.margin_ranking_loss,
    functional.cosine_embedding_loss,
)
"""Torch's losses whose labels are 1 and -1."""


@dataclass(frozen=True)
class LabelRange:
    """A summary of the labels in a part of the data.

    Attributes:
        part: The part's name, for messages.
        lowest: The smallest known label, or 0 if none is negative.
        highest: The largest known label, or 0 if none is positive.
        ignored: How many labels have the loss's mark for an unknown class.
        missing: How many labels are NaN.
    """

    part: str
    lowest: float
    highest: float
    ignored: int
    missing: int


@dataclass(frozen=True)
class OutputMeaning:
    """What a trial step has shown about a model's outputs. The default says that nothing is known.

    Attributes:
        form: Predictions without rows, which have the model's kind and its number of classes or flags.
        has_masks: Whether each pixel or voxel has a class or flags.
        has_unclear_flags: Whether the flags have three dimensions, and it is unclear which of them holds the flags.
    """

    form: Predictions | None = None
    has_masks: bool = False
    has_unclear_flags: bool = False

    @property
    def is_known(self) -> bool:
        """Whether the outputs can be read as classes, flags or numbers."""
        return self.form is not None

    @property
    def has_clear_masks(self) -> bool:
        """Whether the outputs are certainly masks."""
        return self.has_masks and not self.has_unclear_flags


def compute_label_range(part: str, labels: npt.NDArray[Any], ignored: int) -> LabelRange:
    """Return the range of the labels that are neither ``ignored`` nor NaN. It always includes 0."""
    is_ignored = labels == ignored
    is_nan = np.isnan(labels)
    is_known = ~(is_ignored | is_nan)
    return LabelRange(
        part,
        lowest=float(labels.min(where=is_known, initial=0)),
        highest=float(labels.max(where=is_known, initial=0)),
        ignored=int(is_ignored.sum()),
        missing=int(is_nan.sum()),
    )


def list_label_ranges(objective: Objective, splits: Splits) -> list[LabelRange]:
    """Return the range of the labels in each part that is in memory. A dataset's are checked when they are read."""
    if objective.select is not None:  # only a part of such labels is compared with the outputs
        return []

    parts = {"training": splits.train, "validation": splits.validation, "test": splits.test}
    ranges = []
    for name, part in parts.items():
        if not isinstance(part, DatasetExamples) and part.labels.dtype.kind in "fiu":
            ranges.append(compute_label_range(name, part.labels, get_ignored(objective)))
    return ranges


def read_meaning(
    objective: Objective, module: nn.Module, batch: Batch, outputs: Any, label_ranges: Sequence[LabelRange]
) -> OutputMeaning:
    """Find out what the outputs of a trial step mean, and check them and the labels against the loss.

    Args:
        objective: The task's loss.
        module: The module of the trial step.
        batch: Its few examples.
        outputs: What the module has returned for them.
        label_ranges: The labels of the whole data set.

    Raises:
        UsageError: The outputs are not what the loss takes them for.
        DataError: A label is out of range.
    """
    predictions = validate_outputs(objective, module, batch, outputs)
    if predictions is None:
        return OutputMeaning()

    has_unclear_flags = _has_unclear_flags(objective, predictions, batch, outputs)
    for label_range in label_ranges:
        validate_labels(objective, predictions, label_range)

    empty_predictions = Predictions(predictions.kind, torch.empty(0, predictions.scores.shape[1]), torch.empty(0))
    return OutputMeaning(empty_predictions, has_masks=predictions.is_mask, has_unclear_flags=has_unclear_flags)


def validate_batch_labels(objective: Objective, meaning: OutputMeaning, part: str, labels: Tensor) -> None:
    """Check the labels of a batch from a ``part`` of a dataset, if their meaning is known.

    Raises:
        DataError: As for :func:`validate_labels`.
    """
    if meaning.form is not None and objective.select is None:
        label_range = compute_label_range(part, labels.cpu().numpy(), get_ignored(objective))
        validate_labels(objective, meaning.form, label_range)


def validate_labels(objective: Objective, predictions: Predictions, labels: LabelRange) -> None:
    """Check that the labels fit what the model predicts.

    Raises:
        DataError: A label is out of range, or is marked as unknown although the loss does not leave it out.
    """
    kind = predictions.kind
    highest_allowed = predictions.scores.shape[1] - 1 if kind == "classes" else 1
    if kind != "numbers" and (labels.lowest < 0 or labels.highest > highest_allowed):
        wrong_label = labels.lowest if labels.lowest < 0 else labels.highest
        allowed_labels = (
            f"the model has the classes 0 to {highest_allowed}" if kind == "classes" else "yes-or-no labels are 0 or 1"
        )
        raise DataError(
            f"The {labels.part} data has the label {wrong_label:g}, but {allowed_labels}; convert the labels, "
            f"and mark unknown ones with {get_ignored(objective)}."
        )

    loss_counts_ignored_labels = kind == "flags" and get_given(objective).options.get("ignore_index") is None
    if (labels.missing or (labels.ignored and loss_counts_ignored_labels)) and not _has_unknown_loss(objective):
        mark = "NaN" if labels.missing else get_ignored(objective)
        raise DataError(
            f"In the {labels.part} data, {labels.missing or labels.ignored} of the labels are {mark}, which this loss "
            "does not leave out; remove these examples, or write a loss that masks them."
        )


def _has_unknown_loss(objective: Objective) -> bool:
    """Return whether the loss is the user's or the model's own, which may do anything with its arguments."""
    loss = objective.loss
    return objective.feeds_labels or (isinstance(loss, GivenLoss) and loss.answers is None)


def validate_outputs(objective: Objective, module: nn.Module, batch: Batch, outputs: Any) -> Predictions | None:
    """Check the ``outputs`` of a module for a batch. Return them as predictions, or None if their meaning is unknown.

    Raises:
        UsageError: Their shape does not fit the labels, or they are logits where the loss takes probabilities, or
            the reverse.
        DataError: The loss takes the labels 1 and -1, but the batch has others.
    """
    if module.training and _has_unknown_loss(objective):
        # Metrics read only the outputs of evaluation mode, and an unknown loss may get other outputs in training.
        return None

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
    # An unknown loss for classes may silently leave out a padding class. This can be tested only if it gets the scores
    # directly.
    if (
        objective.answers == "classes"
        and _has_unknown_loss(objective)
        and scores is outputs
        and objective.select is None
    ):
        _validate_padding(objective, outputs, require_tensor(batch.labels))

    find_activation = partial(_find_activation, objective, module, batch, scores)
    if objective.answers in ("class_probabilities", "flag_probabilities"):
        _validate_probabilities(scores, predictions, find_activation)
    elif get_given(objective).function is functional.nll_loss:
        _validate_log_probabilities(predictions)
    else:
        _validate_logits(scores, predictions, find_activation)
    return predictions


def _is_bounded(scores: Tensor) -> bool:
    return bool(0 <= scores.min() <= scores.max() <= 1)


def _validate_probabilities(
    scores: Tensor, predictions: Predictions, find_activation: Callable[[], str | None]
) -> None:
    if not _is_bounded(scores):
        raise UsageError(
            f"The loss takes probabilities, but the model returns values from {scores.min().item():.3g} to "
            f"{scores.max().item():.3g}; end the model with a sigmoid or softmax, or use a loss for logits."
        )

    has_several_masks = predictions.kind == "flags" and predictions.is_mask and predictions.scores.shape[1] > 1
    if has_several_masks and find_activation() == "softmax":
        raise UsageError(
            "The model ends in a softmax, but its channels are read as separate masks, the background too; use "
            "loss=Objective(loss, answers='class_probabilities')."
        )


def _validate_log_probabilities(predictions: Predictions) -> None:
    if predictions.scores.float().logsumexp(1).abs().max() > _ROUNDING:
        raise UsageError(
            "NLLLoss takes log-probabilities, but the model returns other values; end the model with "
            "LogSoftmax, or use CrossEntropyLoss for logits."
        )


def _validate_logits(scores: Tensor, predictions: Predictions, find_activation: Callable[[], str | None]) -> None:
    activation = find_activation() if _is_bounded(scores) else None
    if activation:
        probability_answers = "class_probabilities" if predictions.kind == "classes" else "flag_probabilities"
        raise UsageError(
            f"The model ends in a {activation}, but its outputs are read as logits; remove the {activation}, or use a "
            f"loss for probabilities, such as nn.BCELoss() or Objective(loss, answers='{probability_answers}')."
        )


def _validate_divergence(objective: Objective, outputs: Any) -> None:
    """Check the input of torch's KL divergence, which falls without limit for logits."""
    is_divergence = get_given(objective).definition in (nn.KLDivLoss, functional.kl_div)
    if is_divergence and isinstance(outputs, Tensor) and outputs.max() > _ROUNDING:
        raise UsageError(
            "KLDivLoss takes log-probabilities, but the model returns positive values; end the model with LogSoftmax."
        )


def validate_signs(objective: Objective, labels: Labels) -> None:
    """Check the labels of torch's losses for 1 and -1, which accept 0 but do not learn it.

    Raises:
        DataError: The loss is one of these, and a label is neither 1 nor -1.
    """
    if get_given(objective).definition not in _SIGNED_LOSSES:
        return
    labels = require_tensor(labels)
    others = labels[labels.abs() != 1]
    if len(others):
        raise DataError(f"The data has the label {others[0]:g}, but this loss takes 1 and -1; convert the labels.")


def validate_gradient(loss: Tensor) -> None:
    """Check that a gradient can reach the model from its loss.

    Raises:
        UsageError: The loss is a new tensor. One that is 0 is accepted, because it may stand for an empty batch.
    """
    if loss.requires_grad and loss.is_leaf and abs(loss) > _ROUNDING:
        raise UsageError(
            "The loss is a new tensor, so no gradient reaches the model; compute it with torch, without item(), "
            "numpy() or argmax()."
        )


def _validate_padding(objective: Objective, outputs: Tensor, labels: Tensor) -> None:
    """Raise UsageError if the loss leaves out exactly one class, as with ``ignore_index=0`` inside a function.

    The test is which labels get no gradient when all logits are 0.
    """
    with torch.enable_grad():
        zero_logits = torch.zeros_like(outputs, requires_grad=True)  # real, confident logits may get no gradient
        loss = objective.loss(zero_logits.clone(), labels)
        gradient = torch.autograd.grad(loss, zero_logits, allow_unused=True)[0] if loss.requires_grad else None
    gradient_by_label = None if gradient is None else read_predictions(objective, gradient, labels)
    if gradient_by_label is None:
        return

    rows = gradient_by_label.flatten()
    has_gradient = rows.scores.ne(0).any(1)
    used_classes = set(torch.unique(rows.labels[has_gradient]).tolist())
    unused_classes = set(torch.unique(rows.labels[~has_gradient]).tolist())
    # Require several labels per example. Among few labels, a loss that takes only the hardest examples could leave out
    # a class by chance.
    if (
        used_classes
        and len(unused_classes) == 1
        and used_classes.isdisjoint(unused_classes)
        and gradient_by_label.labels.dim() > 1
    ):
        raise UsageError(
            f"The loss leaves out the label {unused_classes.pop()}, but metrics would count it; mark such labels "
            "with -100, in the data or with the function 'select' of the Objective."
        )


def _find_activation(objective: Objective, module: nn.Module, batch: Batch, scores: Tensor) -> str | None:
    """Return the name of the softmax or sigmoid in which the model ends, or None if it ends in neither.

    The name is read from the autograd graph. The values cannot tell, because the logits of an untrained model may also
    lie between 0 and 1.
    """
    # Scores from an evaluation have no graph, so the model runs again with gradients. It stays in evaluation mode,
    # because some models add the activation only there.
    if not torch.is_grad_enabled():
        with torch.enable_grad():
            outputs = batch.feed(module, objective.feeds_labels)
            scores = find_scores(select_compared(objective, outputs, batch.labels)[0])

    node = scores.grad_fn
    while node is not None and _KEEPS_MEANING.search(node.name()):
        node = node.next_functions[0][0]
    if node is None:
        return None

    activation_names = ("softmax",) if objective.answers == "classes" else ("sigmoid", "hardsigmoid", "softmax")
    return next((name for name in activation_names if node.name().lower().startswith(name)), None)


def _validate_correct(correct: Measure, outputs: Tensor, labels: Tensor) -> None:
    """Check that an objective's function ``correct`` returns neither a total nor all N x N pairs of examples."""
    num_examples = len(labels)
    shape = correct(outputs, labels).shape
    if not shape:
        raise UsageError("The function correct returns one number for a whole batch; return one boolean per answer.")

    if shape[:2] == (num_examples, num_examples) and (
        labels.shape == (num_examples, 1) or _may_broadcast(outputs, labels)
    ):
        # The shape (N, N) is right if each example happens to have N answers. A batch with one example less tells the
        # two cases apart.
        smaller_batch_shape = correct(outputs[1:], labels[1:]).shape
        if smaller_batch_shape[:2] == (num_examples - 1, num_examples - 1):
            raise _build_pairing_error("function correct", outputs, labels)


def validate_pairing(name: str, function: Callable[..., Any], outputs: Tensor, labels: Tensor) -> None:
    """Check that a loss or metric, called ``name`` in the message, compares each output only with its own label.

    Raises:
        UsageError: It broadcasts (N, 1, ...) and (N, ...) to N x N pairs.
    """
    if not _may_broadcast(outputs, labels):
        return
    # Test with made-up outputs, because the real ones may all be equal. Those that begin at 0.1 are valid
    # probabilities; those that begin at -0.7 are logits.
    for lowest in (0.1, -0.7):
        if _ignores_order(function, outputs[:_NUM_PAIRING_EXAMPLES], labels[:_NUM_PAIRING_EXAMPLES], lowest):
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
    """Return whether a function compares every output with every label, judging by made-up values.

    Such a function gives the same result for reversed labels. This counts only if reversing does change the result once
    the labels have the shape of the outputs, so that nothing is broadcast. The made-up outputs rise from ``lowest``.
    """
    num_labels = labels.numel()
    rising_outputs = torch.linspace(lowest, 0.8, num_labels).to(outputs).view_as(outputs)
    binary_labels = (torch.arange(num_labels) >= num_labels // 2).to(labels)

    def is_symmetric(trial_labels: Tensor) -> bool:
        forward = float(function(rising_outputs, trial_labels))
        backward = float(function(rising_outputs, trial_labels.flip(0)))
        return math.isclose(forward, backward, rel_tol=1e-5)

    try:
        return is_symmetric(binary_labels.view_as(labels)) and not is_symmetric(binary_labels.view_as(outputs))
    except RuntimeError, ValueError, TypeError, LookupError, ArithmeticError, AssertionError:
        return False  # the function does not accept the made-up values


def _has_unclear_flags(objective: Objective, predictions: Predictions, batch: Batch, outputs: Any) -> bool:
    """Return whether yes-or-no labels have three dimensions, and it is unclear which of them holds the flags.

    They may be (N, T, K), (N, K, T) or (N, H, W). Labels of the same size as an input image are taken for its mask, and
    so are clear.
    """
    if predictions.kind != "flags":
        return False

    if isinstance(batch.inputs, dict):
        inputs = list(batch.inputs.values())
    elif isinstance(batch.inputs, tuple | list):
        inputs = list(batch.inputs)
    else:
        inputs = [batch.inputs]
    label_sizes = predictions.labels.shape[2:]
    is_mask = any(
        isinstance(argument, Tensor) and label_sizes in (argument.shape[2:], argument.shape[1:-1])
        for argument in inputs
    )

    selected_outputs, labels = select_compared(objective, outputs, batch.labels)
    return max(find_scores(selected_outputs).dim(), labels.dim()) == 3 and 1 not in label_sizes and not is_mask
