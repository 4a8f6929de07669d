"""Bring a model's outputs and their labels into one form, from which every metric is computed.

Theory of operation: a shape does not say what an output means. A column may be a number, a logit or a probability.
So outputs are read only if the loss defines their meaning, or an ``Objective`` declares it. Otherwise there are no
predictions, and no metric that needs them.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, Literal

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn import functional

from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.library_losses import get_given, get_ignored
from flobc.learning.frameworks.pytorch.nested_labels import Labels, NestedLabels, require_tensor, unwrap_labels
from flobc.learning.frameworks.pytorch.objectives import (
    IGNORED,
    Objective,
    align_classes,
    find_field,
    find_scores,
    has_same_layout,
    predicts_next_token,
)
from flobc.learning.task_api.task import Outcomes

Kind = Literal["classes", "flags", "numbers"]
DECLARE = "say what the model predicts with loss=Objective(loss, answers=...) (`flobc docs own-model losses`)"
_SMALLEST_PROBABILITY = 1e-300
"""Replaces a probability of 0, whose logarithm would look like the output of a model that diverged."""


@dataclass(frozen=True)
class Predictions:
    """The scores of a batch and their labels.

    Attributes:
        kind: What the model predicts: one of C ``classes``, K yes-or-no ``flags``, or K ``numbers``.
        scores: Logits of shape (N, C, ...) for classes and (N, K, ...) for flags; or numbers, (N, K, ...).
        labels: Class numbers of shape (N, ...); otherwise they have the shape of ``scores``.
    """

    kind: Kind
    scores: Tensor
    labels: Tensor

    @property
    def known(self) -> Tensor:
        """Whether each label is known. NaN marks an unknown one, and so does -100 unless labels are numbers."""
        return ~self.labels.isnan() if self.kind == "numbers" else ~self.labels.isnan() & (self.labels != IGNORED)

    @property
    def targets(self) -> Tensor:
        """The labels, with flags as whole numbers."""
        return (self.labels > 0.5).long() if self.kind == "flags" else self.labels

    @property
    def decisions(self) -> Tensor:
        """The model's answers, in the form of ``targets``."""
        if self.kind == "numbers":
            return self.scores
        return self.scores.argmax(1) if self.kind == "classes" else (self.scores > 0).long()

    @property
    def probabilities(self) -> Tensor:
        """The probability of each class or flag. In float32, confident answers would all be 1 and lose their order."""
        if self.kind == "numbers":
            return self.scores
        return self.scores.double().softmax(1) if self.kind == "classes" else self.scores.double().sigmoid()

    @property
    def is_mask(self) -> bool:
        """Whether each pixel or voxel has a class or flags."""
        return self.kind != "numbers" and self.scores.dim() > 3

    def flatten(self) -> Predictions:
        """Return one row for each example, token or pixel that has a known label."""
        scores = self.scores.movedim(1, -1).flatten(0, -2)
        labels = self.labels.flatten() if self.kind == "classes" else self.labels.movedim(1, -1).flatten(0, -2)
        rows = Predictions(self.kind, scores, labels)
        kept = rows.known if self.kind == "classes" else rows.known.any(1)
        return rows if kept.all() else Predictions(self.kind, scores[kept], labels[kept])

    def to_cpu(self) -> Predictions:
        """Return the predictions in main memory, with at least the precision of float32."""
        dtype = torch.promote_types(self.scores.dtype, torch.float32)
        return replace(self, scores=self.scores.to("cpu", dtype), labels=self.labels.cpu())


def has_background_channel(objective: Objective, predictions: Predictions) -> bool:
    """Return whether the first of several masks is the background: MONAI's loss says so, or the labels are one-hot."""
    if predictions.kind != "flags" or not predictions.is_mask or predictions.scores.shape[1] == 1:
        return False

    loss = get_given(objective).given
    loss_modules = loss.modules() if isinstance(loss, nn.Module) and objective.select is None else ()
    if any(not getattr(loss_module, "include_background", True) for loss_module in loss_modules):
        return True

    is_one_hot = predictions.targets.sum(1) == 1
    return bool(is_one_hot[predictions.known.all(1)].all())


def select_compared(objective: Objective, outputs: Any, labels: Labels) -> tuple[Any, Any]:
    """Return the outputs and labels that metrics compare."""
    if objective.select is None:
        return outputs, labels

    outputs, selected_labels = objective.select(outputs, unwrap_labels(labels))
    if isinstance(selected_labels, Tensor):
        return outputs, selected_labels if selected_labels.is_floating_point() or isinstance(
            labels, Tensor
        ) else selected_labels.long()
    has_entry_per_example = (
        isinstance(labels, NestedLabels) and labels.is_listed and isinstance(selected_labels, list | tuple)
    )
    return outputs, NestedLabels(selected_labels, len(labels), has_entry_per_example)


def read_predictions(objective: Objective, outputs: Any, labels: Labels) -> Predictions | None:
    """Return the predictions for a batch, or None if the meaning of the outputs is not known.

    Raises:
        UsageError: The shapes of outputs and labels do not fit this meaning.
        DataError: The labels are not one tensor.
    """
    answers = objective.answers
    if answers is None:
        model_computes_loss = objective.feeds_labels and isinstance(labels, Tensor)
        return _read_model_output(outputs, require_tensor(labels)) if model_computes_loss else None

    outputs, selected_labels = select_compared(objective, outputs, labels)
    labels = require_tensor(selected_labels)
    if answers in ("classes", "class_probabilities"):
        scores, labels = _read_classes(objective, outputs, labels)
        return Predictions("classes", scores if answers == "classes" else _compute_logarithm(scores), labels)

    scores = find_scores(outputs)
    _require_fit(has_same_layout(scores, labels), scores, labels)
    if answers == "numbers":
        return _build_predictions("numbers", scores, labels)

    if answers == "flag_probabilities":
        # Turn probabilities into logits: log(p) - log(1 - p).
        scores = _compute_logarithm(scores) - _compute_logarithm(1 - scores.double())
    if get_ignored(objective) != IGNORED:
        labels = labels.masked_fill(labels == get_ignored(objective), IGNORED)
    return _build_predictions("flags", scores, labels)


def read_outcomes(objective: Objective, outputs: Any, labels: Labels, *, is_survival: bool) -> Outcomes | None:
    """Return the predictions for a batch as arrays, or None unless each example has exactly one known outcome."""
    if is_survival:
        outputs, selected_labels = select_compared(objective, outputs, labels)
        risks = find_scores(outputs).cpu().double().flatten().numpy()
        observed = require_tensor(selected_labels).cpu().double().numpy()
        return Outcomes("survival", risks, observed) if observed.shape == (len(risks), 2) else None

    predictions = read_predictions(objective, outputs, labels)
    if (
        predictions is None
        or predictions.scores.dim() != 2
        or predictions.labels.numel() != len(predictions.scores)
        or not predictions.known.all()
    ):
        return None

    scores = predictions.scores.cpu().double()
    targets = predictions.targets.cpu().flatten()
    if predictions.kind == "numbers":
        return Outcomes("number", scores.flatten().numpy(), targets.double().numpy())
    logits = scores if predictions.kind == "classes" else functional.pad(scores, (1, 0))  # "no" gets the logit 0
    return Outcomes("classes", logits.numpy(), targets.numpy())


def join_outcomes(batches: Sequence[Outcomes | None], examples: int) -> Outcomes | None:
    """Return the outcomes of all batches as one, or None unless they have one for each of this many examples."""
    parts = [part for part in batches if part is not None]
    if len(parts) < len(batches) or sum(len(part.observed) for part in parts) != examples:
        return None

    predicted = np.concatenate([part.predicted for part in parts])
    observed = np.concatenate([part.observed for part in parts])
    return Outcomes(parts[0].kind, predicted, observed)


def _compute_logarithm(probabilities: Tensor) -> Tensor:
    return probabilities.double().clamp(min=_SMALLEST_PROBABILITY).log()


def _build_predictions(kind: Kind, scores: Tensor, labels: Tensor) -> Predictions:
    """Give scores and labels the same shape, (N, K, ...)."""
    shape = tuple(scores.shape if scores.dim() > labels.dim() else labels.shape)
    if len(shape) == 3 and kind == "numbers":  # a forecast: each time and quantity is its own target
        shape = (shape[0], shape[1] * shape[2])
    elif len(shape) in (1, 3):  # a single target, or a mask without a dimension for channels
        shape = (shape[0], 1, *shape[1:])
    return Predictions(kind, scores.reshape(shape), labels.reshape(shape))


def _read_classes(objective: Objective, outputs: Any, labels: Tensor) -> tuple[Tensor, Tensor]:
    """Return scores of shape (N, C, ...) and class numbers of shape (N, ...), with -100 for unknown ones."""
    scores = find_scores(outputs)
    if scores.dim() < 2 or scores.numel() == labels.numel() == len(labels) or _is_single_channel(scores, labels):
        raise UsageError(
            f"The model's output {tuple(scores.shape)} has one score per label, but classes need a score each; for "
            "yes-or-no labels use loss='binary_cross_entropy' or another loss with a sigmoid, and for numbers 'mse'."
        )

    # Labels of the same shape as the scores are class probabilities, or one-hot.
    if labels.shape == scores.shape:
        if not torch.allclose(labels.sum(1).float(), labels.new_ones((), dtype=torch.float32), atol=0.02):
            raise UsageError(
                f"The labels {tuple(labels.shape)} are not class probabilities, because they do not add up to 1 in "
                "the second dimension; for yes-or-no labels use loss='binary_cross_entropy', and for numbers 'mse'."
            )
        return scores, labels.argmax(1)

    # Otherwise they are class numbers, possibly with an extra dimension of size 1.
    if labels.dim() == scores.dim():
        _require_fit(labels.shape[1] == 1, scores, labels)
        labels = labels[:, 0]
    labels = labels.masked_fill(labels.isnan() | (labels == get_ignored(objective)), IGNORED)
    if labels.is_floating_point() and not labels.frac().any():
        labels = labels.long()

    if get_given(objective).answers is None or labels.is_floating_point():
        return align_classes(outputs, labels)
    _require_fit(scores.shape[2:] == labels.shape[1:], scores, labels)  # torch and MONAI have the classes second
    return scores, labels


def _is_single_channel(scores: Tensor, labels: Tensor) -> bool:
    return scores.numel() == labels.numel() and (scores.shape[1] == 1 or scores.dim() > labels.dim())


def _require_fit(fits: bool, scores: Tensor, labels: Tensor) -> None:
    if not fits:
        raise UsageError(
            f"Cannot compare the model's output {tuple(scores.shape)} with the labels {tuple(labels.shape)}; change "
            "one of them, or give the task an Objective whose function 'select' returns what to compare."
        )


def _read_model_output(outputs: Any, labels: Tensor) -> Predictions | None:
    """Return the predictions of a model that computes its own loss, or None if their meaning is unknown.

    The shapes of logits and labels may allow several meanings. Then the first is taken whose usual loss equals the loss
    that the model has returned.
    """
    scores = find_field(outputs, "logits")
    if not isinstance(scores, Tensor):
        return None

    candidates = []
    if has_same_layout(scores, labels):
        if 0 <= labels.min() <= labels.max() <= 1:
            candidates.append(_build_predictions("flags", scores, labels))
        candidates.append(_build_predictions("numbers", scores, labels))
    elif labels.is_floating_point():
        return None
    elif predicts_next_token(outputs, labels) and scores.dim() == 3:
        if hasattr(outputs, "past_key_values"):
            return _pair_with_next_token(scores, labels)
        # Models for speech with the CTC loss use the same class of output as the oldest language models.
        if scores.shape[:2] == labels.shape:
            candidates.append(_pair_with_next_token(scores, labels))
    elif scores.shape[:-1] == labels.shape:
        class_predictions = Predictions("classes", scores.movedim(-1, 1), labels)
        if labels.dim() == 1 or type(outputs).__module__.startswith("transformers."):
            return class_predictions
        candidates = [class_predictions, _pair_with_next_token(scores, labels)]

    model_loss = find_field(outputs, "loss")
    return next((candidate for candidate in candidates if _reproduces_loss(candidate, model_loss)), None)


def _pair_with_next_token(scores: Tensor, labels: Tensor) -> Predictions:
    """Pair the scores at each position with the next token."""
    return Predictions("classes", scores[:, -labels.shape[1] : -1].movedim(-1, 1), labels[:, 1:])


def _reproduces_loss(predictions: Predictions, loss: object) -> bool:
    """Return whether the usual loss for these predictions equals the model's own ``loss``."""
    rows = predictions.flatten()
    scores = rows.scores.float()
    if rows.kind != "classes":
        loss_function = functional.mse_loss if rows.kind == "numbers" else functional.binary_cross_entropy_with_logits
        usual_loss = loss_function(scores, rows.labels.float())
    elif ((rows.labels < 0) | (rows.labels >= scores.shape[1])).any():
        return False
    else:
        usual_loss = functional.cross_entropy(scores, rows.labels)

    if not isinstance(loss, Tensor):
        return False
    tolerance = max(1e-5, 4 * torch.finfo(rows.scores.dtype).eps)
    return torch.allclose(loss.float().mean(), usual_loss, rtol=tolerance, atol=1e-6, equal_nan=True)


def count_correct(objective: Objective, outputs: Any, labels: Labels) -> Tensor:
    """Return the numbers of correct answers and of all answers in a batch: (2,). Without an accuracy, both are 0."""
    if objective.correct is not None:
        is_correct = objective.correct(outputs, unwrap_labels(labels)).double()
        return torch.stack([is_correct.sum(), torch.ones_like(is_correct).sum()])

    predictions = None if objective.answers == "numbers" else read_predictions(objective, outputs, labels)
    if predictions is None or predictions.kind == "numbers":
        return torch.zeros(2, dtype=torch.float64)
    is_known = predictions.known
    is_correct = (predictions.decisions == predictions.targets) & is_known
    return torch.stack([is_correct.sum(), is_known.sum()]).double()
