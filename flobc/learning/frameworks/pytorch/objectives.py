"""Objectives: the loss that training minimises, and what the outputs of the model mean."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Literal, get_args

import torch
from torch import Tensor
from torch.nn import functional

from flobc.errors import UsageError

_SCORE_FIELDS = ("logits", "prediction_outputs", "predictions", "out")
"""In the outputs of transformers and torchvision models, the predictions have one of these names."""


def find_scores(outputs: Any) -> Tensor:
    """Return the tensor that is compared with the labels: the output, its ``logits``, or the first item of a tuple.

    Raises:
        UsageError: There is no such tensor.
    """
    if isinstance(outputs, Tensor):
        return outputs
    for name in _SCORE_FIELDS:
        field = find_field(outputs, name)
        if isinstance(field, Tensor):
            return field
    if isinstance(outputs, tuple | list) and outputs and isinstance(outputs[0], Tensor):
        return outputs[0]

    names = ", ".join(map(str, outputs)) if isinstance(outputs, Mapping) else type(outputs).__name__
    raise UsageError(
        "The model's output has no scores to compare with the labels. It should be a tensor, or have one of the fields "
        f"{', '.join(_SCORE_FIELDS)}. Found: {names}. Change the output, or give the task an Objective that "
        "reads it, with the function 'select' for metrics."
    )


def find_field(outputs: Any, name: str) -> Any:
    """Return the field ``name`` of the model's output, or None. The output may be a dictionary or an object."""
    return outputs.get(name) if isinstance(outputs, Mapping) else getattr(outputs, name, None)


_REGISTER_WIDTH = 16
"""Number of float32 values in the widest vector registers."""
IGNORED = -100
"""Places with this label are not scored. Torch's cross entropy and the collators of tokenizers use the same number."""

Answers = Literal["classes", "class_probabilities", "flags", "flag_probabilities", "numbers"]
Measure = Callable[[Any, Any], Tensor]


@dataclass(frozen=True)
class Objective:
    """Your own loss and the meaning of the model's outputs, for the argument ``loss`` of ``TorchTask``.

    Args:
        loss: Gets the model's output and the labels, and returns the mean loss of the batch.
        correct: Gets the same, and returns one boolean per answer. It defines the accuracy where ``answers`` cannot.
        evaluate_stack: Scores M models at once, which is faster. It gets their outputs, (M, C, B), and the labels,
            (B,). It returns the losses and the shares of correct answers, (M,) each.
        feeds_labels: Whether the model also gets the labels, as the keyword argument ``labels``.
        answers: What the model returns: ``classes`` (a logit for each class), ``flags`` (a logit for each yes-or-no
            label), ``class_probabilities``, ``flag_probabilities`` or ``numbers``. Metrics need this, unless the loss
            is a torch or MONAI loss that defines it.
        select: Gets the output and the labels, and returns the scores and labels that metrics compare. Metrics need it
            if the model returns several outputs, or if the labels hold several targets.

    Raises:
        UsageError: ``answers`` is none of these.

    Examples:
        >>> import torch
        >>> from flobc import Objective
        >>> absolute = Objective(
        ...     loss=lambda outputs, labels: (outputs[:, 0] - labels).abs().mean(),
        ...     answers="numbers",
        ... )
        >>> absolute.loss(torch.tensor([[1.0], [4.0]]), torch.tensor([1.0, 2.0])).item()
        1.0
    """

    loss: Measure
    correct: Measure | None = None
    evaluate_stack: Callable[[Tensor, Tensor], tuple[Tensor, Tensor]] | None = None
    feeds_labels: bool = False
    answers: Answers | None = None
    select: Callable[[Any, Any], tuple[Any, Any]] | None = None

    def __post_init__(self) -> None:
        if self.answers not in (None, *get_args(Answers)):
            raise UsageError(f"answers must be one of {', '.join(get_args(Answers))}, not {self.answers!r}.")


def _compute_cross_entropy(outputs: Any, labels: Tensor) -> Tensor:
    scores, labels = align_classes(outputs, labels)
    if labels.dim() == 1 or labels.is_floating_point():
        return functional.cross_entropy(scores, labels)
    # If all labels of a batch are ignored, its loss is 0. Torch's own mean would be NaN.
    total = functional.cross_entropy(scores.float(), labels, reduction="sum", ignore_index=IGNORED)
    return total / (labels != IGNORED).sum().clamp(min=1)


def compute_stack_losses(loss: Measure, outputs: Any, labels: Tensor) -> Tensor:
    """Return the loss of each of M models on its own batch, (M,). Outputs and labels have the shape (M, B, ...)."""
    has_row_per_label = isinstance(outputs, Tensor) and outputs.dim() == 3 and outputs.shape[:2] == labels.shape
    if loss is _compute_cross_entropy and has_row_per_label and not labels.is_floating_point():
        # Under vmap, torch computes cross entropy in Python, which takes as long as a small model.
        example_losses = functional.cross_entropy(outputs.flatten(0, 1), labels.flatten(), reduction="none")
        return example_losses.view_as(labels).sum(1) / (labels != IGNORED).sum(1)
    losses: Tensor = torch.vmap(loss)(outputs, labels)
    return losses


def align_classes(outputs: Any, labels: Tensor) -> tuple[Tensor, Tensor]:
    """Return scores with the classes in dimension 1, as torch's losses expect, and the matching labels.

    Models of sequences have the classes last: (N, T, C) for labels (N, T).

    Raises:
        UsageError: The shapes do not fit, or leave open which dimension holds the classes.
    """
    scores = find_scores(outputs)
    if labels.is_floating_point():  # a probability for each class
        if labels.dim() == scores.dim() - 1:
            raise UsageError(
                "Cross entropy needs class numbers, but the labels are real numbers; give whole ones "
                "(labels.astype(int)), or use loss='mse'."
            )
        _require_fit(labels.shape == scores.shape, scores, labels)
        return scores, labels

    if labels.dim() == 2 and labels.shape[1] == 1 and scores.dim() == 2:
        labels = labels[:, 0]
    _require_fit(scores.dim() == labels.dim() + 1, scores, labels)
    if scores.dim() == 2:
        return scores, labels

    classes_may_be_second = scores.shape[2:] == labels.shape[1:]
    classes_may_be_last = scores.shape[:-1] == labels.shape
    if classes_may_be_second and classes_may_be_last and scores is outputs:
        raise UsageError(
            f"It is unclear which dimension of the model's output holds the classes: for outputs {tuple(scores.shape)} "
            f"and labels {tuple(labels.shape)}, it may be the second or the last. If it is the last, return a "
            "dictionary with 'logits'; otherwise give the task an Objective."
        )
    _require_fit(classes_may_be_second or classes_may_be_last, scores, labels)
    return (scores.movedim(-1, 1) if classes_may_be_last else scores), labels


def _require_fit(fits: bool, scores: Tensor, labels: Tensor) -> None:
    if not fits:
        raise UsageError(
            f"The model's output {tuple(scores.shape)} does not fit the labels {tuple(labels.shape)}: cross entropy "
            "needs one score per class for each label. Change what the model returns. For several yes-or-no labels per "
            "example, use loss='binary_cross_entropy'; for numbers, use loss='mse'."
        )


def _evaluate_class_stack(by_class: Tensor, labels: Tensor) -> tuple[Tensor, Tensor]:
    """Return cross entropy and share of correct answers of M models: (M,) each.

    ``by_class`` has the shape (M, C, B). Because the examples come last, torch processes a register full of examples at
    a time, not just the few classes of one example. This is four times as fast. With few classes, the result is
    bit-identical to the usual order, if the examples fill a register.
    """
    label_index = labels.expand(len(by_class), 1, -1)
    if len(labels) < _REGISTER_WIDTH:
        log_probabilities = functional.log_softmax(by_class.transpose(1, 2).contiguous(), 2).transpose(1, 2)
    else:
        log_probabilities = functional.log_softmax(by_class, 1)
    losses = log_probabilities.gather(1, label_index).squeeze(1).neg().sum(1) / len(labels)

    top_scores = by_class.amax(1, keepdim=True)
    is_correct = by_class.gather(1, label_index) == top_scores
    # Count the classes below the greatest score. Their sign is -1, and the greatest has sign 0. The sum of the signs
    # is exact, and takes a third of the time of counting booleans.
    sign_sums = (by_class - top_scores).sign_().flatten(1).sum(1)
    if by_class.shape[1] == 1 or (sign_sums != -(by_class.shape[1] - 1) * len(labels)).any():
        # Either several classes have the highest score, and the first one counts. Or a score is NaN.
        is_correct = by_class.argmax(1) == labels
    return losses, is_correct.view(is_correct.shape[0], -1).sum(1).double() / len(labels)


def _compute_mean_squared_error(outputs: Any, labels: Tensor) -> Tensor:
    answers = fit_numbers(outputs, labels)
    return functional.mse_loss(answers, labels.to(answers.dtype))


def _compute_binary_cross_entropy(outputs: Any, labels: Tensor) -> Tensor:
    answers = fit_numbers(outputs, labels)
    return functional.binary_cross_entropy_with_logits(answers, labels.to(answers.dtype))


def has_same_layout(scores: Tensor, labels: Tensor) -> bool:
    """Return whether reshaping pairs each score with its label. It does not if dimensions are in another order."""
    score_sizes = [size for size in scores.shape if size != 1]
    label_sizes = [size for size in labels.shape if size != 1]
    return scores.numel() == labels.numel() and (score_sizes == label_sizes or len(score_sizes) != len(label_sizes))


def fit_numbers(outputs: Any, labels: Tensor) -> Tensor:
    """Return the model's scores in the shape of the labels.

    Raises:
        UsageError: There is not one score for each label.
    """
    answers = find_scores(outputs)
    if not has_same_layout(answers, labels):
        raise UsageError(
            f"The model's output {tuple(answers.shape)} does not fit the labels {tuple(labels.shape)}: this loss needs "
            "one number per label. Change what the model returns, or the labels."
        )
    return answers.reshape(labels.shape)


def _read_own_loss(outputs: Any, labels: Tensor) -> Tensor:
    del labels
    loss = find_field(outputs, "loss")
    if not isinstance(loss, Tensor):
        raise UsageError(
            "The model returned no 'loss' for the labels it was given; use loss='cross_entropy' or an Objective."
        )
    return loss.mean()


def predicts_next_token(outputs: Any, labels: Tensor) -> bool:
    """Return whether this is the output of a transformers language model, which shifts the labels itself."""
    return "CausalLM" in type(outputs).__name__ and labels.dim() == 2


OBJECTIVES = {
    "cross_entropy": Objective(_compute_cross_entropy, evaluate_stack=_evaluate_class_stack, answers="classes"),
    "binary_cross_entropy": Objective(_compute_binary_cross_entropy, answers="flags"),
    "mse": Objective(_compute_mean_squared_error, answers="numbers"),
    "model": Objective(_read_own_loss, feeds_labels=True),
}
"""Objectives by the names that a task's ``loss`` accepts. ``model`` uses the loss that the model itself computes."""


def count_answers(labels: Tensor, ignored: int = IGNORED) -> int:
    """Return the number of class numbers that are not ``ignored``. Real numbers count once per example."""
    return len(labels) if labels.is_floating_point() else int((labels != ignored).sum())


def fits_stack(outputs: Tensor, labels: Tensor) -> bool:
    """Return whether each example has one row of outputs per model, and one whole number as its label."""
    return (
        isinstance(outputs, Tensor) and outputs.dim() == 3 and labels.dim() == 1 and not torch.is_floating_point(labels)
    )
