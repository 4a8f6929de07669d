"""Find out whether a model is better than one that gives every example the same answer."""

import math
from contextlib import suppress
from dataclasses import replace
from typing import Any

import torch
from torch import Tensor

from flobc.learning.frameworks.pytorch.nested_labels import Labels, map_tensors
from flobc.learning.frameworks.pytorch.objectives import Objective
from flobc.learning.frameworks.pytorch.predictions import Kind, Predictions, read_predictions
from flobc.learning.frameworks.pytorch.reported_metrics import count_classes
from flobc.learning.frameworks.pytorch.single_examples import list_row_shapes
from flobc.learning.task_api.shuffled_labels import NO_SKILL, WHAT_TO_TRY

_STANDARD_ERRORS = 2
"""A model without skill is further ahead than this in about one of 40 test sets."""


class ConstantComparison:
    """Adds up, batch by batch, how a model and the best constant answer do. ``kind`` is what the model predicts."""

    def __init__(self, objective: Objective, *, has_unclear_flags: bool = False) -> None:
        self._has_unclear_flags = has_unclear_flags
        self._objective = objective
        self._sums = torch.zeros((), dtype=torch.float64)
        self._looks_like_probabilities = objective.answers == "flags" and not has_unclear_flags
        self._nan_answers = 0
        self.kind: Kind | None = None

    def update(self, outputs: Any, labels: Labels) -> None:
        """Add one batch."""
        predictions = None if self._has_unclear_flags else read_predictions(self._objective, outputs, labels)
        if predictions is not None:
            self._add_predictions(predictions.to_cpu().flatten())
        elif not self._objective.feeds_labels and list_row_shapes((outputs, labels), len(labels)):
            self._add_losses(outputs, labels)

    def _add_predictions(self, rows: Predictions) -> None:
        self.kind = rows.kind
        self._nan_answers += int(rows.scores.isnan().any(1).sum())
        self._looks_like_probabilities &= bool(((rows.scores >= 0) & (rows.scores <= 1)).all())
        self._sums = self._sums + (_sum_squares(rows) if rows.kind == "numbers" else count_classes(rows))

    def _add_losses(self, outputs: Any, labels: Labels) -> None:
        """Add the loss as it is, with the mean output for all examples, and with the first label for all."""
        pairs = [(outputs, labels), (map_tensors(outputs, _average), labels), (outputs, _repeat_first(labels))]
        # A loss may refuse these made-up batches, such as one without an event. Then nothing can be said.
        with suppress(RuntimeError, ValueError, LookupError, AttributeError, AssertionError, ZeroDivisionError):
            losses = torch.stack([self._objective.loss(*pair) for pair in pairs]).double().cpu()
            self._sums = self._sums + len(labels) * losses

    def count_found(self) -> list[int]:
        """Return how many examples of each class were answered correctly. ``kind`` must be ``classes``."""
        return [int(count) for count in self._sums[0, 0]]

    def describe(self) -> list[str]:
        """Return a warning if the model is not better than the constant answer by more than chance."""
        if self._nan_answers:
            return [
                f"The model returns NaN for {self._nan_answers} of the test set's labels; check the inputs for missing "
                "values, or lower --learning-rate."
            ]
        if not self._sums.dim():  # no batch could be compared
            return []

        if self.kind is None:
            evidence = _compare_losses(self._sums)
        elif self.kind == "numbers":
            evidence = _compare_numbers(self._sums)
        else:
            evidence = _compare_classes(self._sums)
        if not evidence:
            return []

        advice = WHAT_TO_TRY
        if self._looks_like_probabilities:
            advice = f"Its outputs are read as logits, but all lie between 0 and 1, as probabilities do. {advice}"
        return [f"{NO_SKILL}: {evidence}. {advice}"]


def _average(outputs: Tensor) -> Tensor:
    return outputs.mean(0, keepdim=True).expand_as(outputs).contiguous() if outputs.is_floating_point() else outputs


def _repeat_first(labels: Labels) -> Any:
    if isinstance(labels, Tensor):
        return labels[:1].expand_as(labels).contiguous() if labels.dim() else labels
    value = labels.value[:1] * len(labels) if labels.is_listed else map_tensors(labels.value, _repeat_first)
    return replace(labels, value=value)


def _sum_squares(rows: Predictions) -> Tensor:
    labels = rows.labels.double()
    terms = torch.stack([torch.ones_like(labels), labels, labels**2, (rows.scores - labels) ** 2])
    return terms.where(rows.known, 0).sum(1)  # (4, K)


def _compare_numbers(sums: Tensor) -> str:
    """Return why predicted numbers are no better than always answering the mean, or an empty text if they are.

    ``sums`` has the shape (4, K): for each target the number of labels, their sum, the sum of their squares, and the
    sum of squared errors.
    """
    counts, totals, squares, errors = sums
    error = float(errors.sum() / counts.sum())
    variance = float((squares - totals**2 / counts).nansum() / counts.sum())
    # By chance, predictions have a correlation of about 1 / sqrt(N) with the labels. R2 is at most its square.
    if variance <= 0 or error < variance * (1 - min(0.5, _STANDARD_ERRORS**2 / float(counts.max()))):
        return ""
    return f"its mean squared error is {error:.4g}, and always answering the mean gives {variance:.4g}"


def _compare_classes(counts: Tensor) -> str:
    """Return why predicted classes are no better than a constant answer, or an empty text if they are better.

    ``counts`` is the result of ``count_classes``. The test is whether Cohen's kappa is clearly above 0, the value of
    every constant answer. The accuracy would not do: a model that finds a rare class is useful even if its accuracy is
    below that of the constant answer. The variance of kappa without agreement is that of Fleiss, Cohen and Everitt
    1969.
    """
    num_correct, num_predicted, num_labelled = counts  # (K, C) each
    sizes = num_labelled.sum(1)
    if sizes.max() > 1 and num_labelled.amax(1).equal(sizes):
        return "all examples have the same label"

    predicted_share = num_predicted / sizes.clamp(min=1)[:, None]
    label_share = num_labelled / sizes.clamp(min=1)[:, None]
    chance_agreement = (predicted_share * label_share).sum(1)
    variance = float(
        sizes
        @ (
            chance_agreement
            + chance_agreement**2
            - (predicted_share * label_share * (predicted_share + label_share)).sum(1)
        )
    )
    lead = float(num_correct.sum() - sizes @ chance_agreement)
    if num_correct.sum() == sizes.sum() or lead > _STANDARD_ERRORS * math.sqrt(max(variance, 1e-6)):
        return ""

    accuracy = float(num_correct.sum() / sizes.sum())
    constant_accuracy = float(num_labelled.amax(1).sum() / sizes.sum())
    return f"its accuracy of {accuracy:.4f} can be chance, and the most frequent label gives {constant_accuracy:.4f}"


def _compare_losses(sums: Tensor) -> str:
    model_loss, constant_loss, relabelled_loss = sums.tolist()
    reads_labels = model_loss != relabelled_loss  # an autoencoder gives no answers that could be constant
    # The tolerance is needed because the mean of equal outputs is rounded.
    is_as_good = constant_loss <= model_loss or math.isclose(constant_loss, model_loss, rel_tol=1e-6)
    return "its mean output has no higher loss than its own outputs" if reads_labels and is_as_good else ""
