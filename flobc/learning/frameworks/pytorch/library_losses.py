"""Recognise torch and MONAI losses, whose definitions say what a model's outputs and labels mean."""

import inspect
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from torch import Tensor, nn
from torch.nn import functional

from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.model_factory import NO_KERAS
from flobc.learning.frameworks.pytorch.nested_labels import (
    Labels,
    NestedLabels,
    join_batches,
    list_tensors,
    require_tensor,
    unwrap_labels,
)
from flobc.learning.frameworks.pytorch.objectives import (
    IGNORED,
    OBJECTIVES,
    Answers,
    Measure,
    Objective,
    count_answers,
    find_scores,
    fit_numbers,
    has_same_layout,
    predicts_next_token,
)

_ROUNDING = 1e-4
"""A long sum of float32 numbers is exact to about this share."""
_TORCH_LOSSES: tuple[tuple[type[nn.Module], Measure, Answers], ...] = (
    (nn.CrossEntropyLoss, functional.cross_entropy, "classes"),
    (nn.NLLLoss, functional.nll_loss, "classes"),
    (nn.BCEWithLogitsLoss, functional.binary_cross_entropy_with_logits, "flags"),
    (nn.MultiLabelSoftMarginLoss, functional.multilabel_soft_margin_loss, "flags"),
    (nn.BCELoss, functional.binary_cross_entropy, "flag_probabilities"),
    (nn.MSELoss, functional.mse_loss, "numbers"),
    (nn.L1Loss, functional.l1_loss, "numbers"),
    (nn.SmoothL1Loss, functional.smooth_l1_loss, "numbers"),
    (nn.HuberLoss, functional.huber_loss, "numbers"),
)
_OVERLAP_LOSSES = ("DiceLoss", "GeneralizedDiceLoss", "TverskyLoss")
"""Without an activation, these MONAI losses take probabilities."""
_LABEL_POSITIONS: dict[object, int | None] = {
    nn.GaussianNLLLoss: 1,
    nn.MarginRankingLoss: 2,
    nn.CosineEmbeddingLoss: 2,
    nn.TripletMarginLoss: None,
    nn.TripletMarginWithDistanceLoss: None,
    functional.gaussian_nll_loss: 1,
    functional.margin_ranking_loss: 2,
    functional.cosine_embedding_loss: 2,
    functional.triplet_margin_loss: None,
    functional.triplet_margin_with_distance_loss: None,
}
"""Where torch's losses of three arguments take the labels, if at all. The model returns the others as a tuple."""


@dataclass(frozen=True, eq=False)
class GivenLoss:
    """A loss object or function, and what its library says about it.

    Attributes:
        given: The user's loss.
        answers: What it takes the outputs for, or None if the loss is not known.
        function: Its equivalent in ``torch.nn.functional``, if any.
        is_sum: Whether an unknown loss was seen to add up its examples.
    """

    given: Measure
    answers: Answers | None = None
    function: Measure | None = None
    is_sum: bool = False

    @property
    def options(self) -> Mapping[str, Any]:
        """The loss's ``weight``, ``ignore_index``, ``reduction`` and ``log_input``, as far as it has them."""
        if isinstance(self.given, partial):
            return self.given.keywords
        names = ("weight", "ignore_index", "reduction", "log_input")
        return {name: getattr(self.given, name) for name in names if hasattr(self.given, name)}

    @property
    def definition(self) -> object:
        """The loss's function or class."""
        plain = self.given.func if isinstance(self.given, partial) else self.given
        return plain if inspect.isroutine(plain) else type(plain)

    def _list_arguments(self, outputs: Any, labels: Labels) -> list[Any]:
        """Return the positional arguments for the user's loss, in the order and the shapes that it expects."""
        if self.function is not None and self.answers == "classes":
            return [find_scores(outputs), require_tensor(labels)]
        if self.function is not None:
            labels = require_tensor(labels)
            outputs = fit_numbers(outputs, labels)  # torch would compare (N, 1) with (N,) as N x N pairs
            return [outputs, labels if labels.is_floating_point() else labels.to(outputs.dtype)]

        if self.definition not in _LABEL_POSITIONS or not isinstance(outputs, tuple | list):
            return [outputs, unwrap_labels(labels)]

        label_position = _LABEL_POSITIONS[self.definition]
        if label_position is None:
            return list(outputs)
        labels = require_tensor(labels)
        reshaped_labels = labels.reshape_as(outputs[0]) if has_same_layout(outputs[0], labels) else labels
        return [*outputs[:label_position], reshaped_labels, *outputs[label_position:]]

    def __call__(self, outputs: Any, labels: Labels) -> Tensor:
        """Return the loss of a batch as one number.

        Raises:
            UsageError: The loss returns no tensor.
        """
        if isinstance(self.given, nn.Module):  # class weights are buffers
            self.given.to(list_tensors(unwrap_labels(labels))[0].device)

        loss: object = self.given(*self._list_arguments(outputs, labels))
        if not isinstance(loss, Tensor):
            raise UsageError(f"The loss should return a tensor, not a {type(loss).__name__}; compute it with torch.")
        return loss.mean() if loss.dim() else loss


def build_objective(loss: str | Measure | Objective) -> Objective:
    """Return the objective for the argument ``loss`` of a task.

    Raises:
        UsageError: It is an unknown name, a class, a Keras loss, or a module with parameters to train.
    """
    if isinstance(loss, str) and loss in OBJECTIVES:
        return OBJECTIVES[loss]

    loss_function = _require_loss(loss.loss if isinstance(loss, Objective) else loss)
    objective = loss if isinstance(loss, Objective) else Objective(loss_function)
    recognised_loss = _recognise(loss_function)

    if recognised_loss.definition in (nn.PoissonNLLLoss, functional.poisson_nll_loss) and objective.select is None:
        select = _select_rates if recognised_loss.options.get("log_input", True) else None
        objective = replace(objective, answers="numbers", select=select)

    answers = objective.answers
    if answers is None and objective.select is None:  # what ``select`` returns may mean something else
        answers = recognised_loss.answers
    return replace(objective, loss=recognised_loss, answers=answers)


def _require_loss(loss: str | Measure) -> Measure:
    if isinstance(loss, type):
        raise UsageError(f"The loss is the class {loss.__name__}; give an object of it: {loss.__name__}().")
    if not callable(loss):
        raise UsageError(
            f"The loss must be one of {', '.join(sorted(OBJECTIVES))}, a loss object, a function or an Objective, "
            f"not {loss!r}."
        )
    if isinstance(loss, nn.Module) and any(parameter.requires_grad for parameter in loss.parameters()):
        raise UsageError(
            f"The loss {type(loss).__name__} has parameters, but only the model's are trained; move them into the "
            "model, or freeze them with requires_grad_(False)."
        )
    return loss


def _select_rates(outputs: Any, labels: Tensor) -> tuple[Tensor, Tensor]:
    return find_scores(outputs).exp(), labels


def is_overlap(objective: Objective) -> bool:
    """Return whether the loss is or contains one of MONAI's that measure the overlap of masks."""
    given = get_given(objective)
    parts = given.given.modules() if given.answers and isinstance(given.given, nn.Module) else ()
    return any(type(part).__name__ in _OVERLAP_LOSSES for part in parts)


def _recognise(loss: Measure) -> GivenLoss:
    """Return the loss with what torch or MONAI defines about it. Raise UsageError for a Keras loss."""
    unwrapped_loss = loss.func if isinstance(loss, partial) else loss
    for loss_class, function, answers in _TORCH_LOSSES:
        # The class must match exactly, because a subclass may read its arguments in another way.
        if type(unwrapped_loss) is loss_class or unwrapped_loss is function:
            return GivenLoss(loss, answers, function)
    if isinstance(loss, nn.Module) and type(loss).__module__.startswith("monai.losses"):
        return GivenLoss(loss, _read_monai_options(loss))
    if any(
        str(getattr(definition, "__module__", "")).startswith("keras.")
        for definition in (unwrapped_loss, *type(unwrapped_loss).__mro__)
    ):
        raise UsageError(NO_KERAS)  # its losses take the labels first
    return GivenLoss(loss, None)


def _read_monai_options(loss: nn.Module) -> Answers | None:
    """Return what a MONAI loss takes the model's outputs for, judging by its options, or None if that is unclear."""

    def is_set(option: str) -> bool:
        return any(getattr(part, option, False) for part in loss.modules())  # DiceCELoss holds a DiceLoss

    if is_set("softmax") or is_set("use_softmax"):
        return "classes"
    if is_set("sigmoid") or type(loss).__name__ == "FocalLoss":
        return None if is_set("to_onehot_y") else "flags"
    if type(loss).__name__ in _OVERLAP_LOSSES and not is_set("other_act"):
        return "class_probabilities" if is_set("to_onehot_y") else "flag_probabilities"
    return None


def get_given(objective: Objective) -> GivenLoss:
    """Return the objective's loss with what its library says about it."""
    return objective.loss if isinstance(objective.loss, GivenLoss) else GivenLoss(objective.loss)


def get_ignored(objective: Objective) -> int:
    """Return the label that marks an unknown class."""
    ignored = get_given(objective).options.get("ignore_index")
    return ignored if isinstance(ignored, int) else IGNORED


def adds_up_examples(objective: Objective, outputs: Any, labels: Labels) -> bool:
    """Return whether the loss adds up the examples instead of averaging them.

    Only a loss that FLoBC does not recognise is tested. It counts as a sum if repeating the batch doubles its value.
    """
    given_loss = objective.loss
    if isinstance(given_loss, GivenLoss) and given_loss.answers is None:
        # A loss may refuse a made-up batch, and outputs may be objects that cannot be joined.
        with suppress(RuntimeError, ValueError, TypeError, LookupError, AttributeError, AssertionError):
            batch_loss = given_loss(outputs, labels)
            repeated_batch_loss = given_loss(*join_batches([(outputs, labels)] * 2))
            return bool(abs(repeated_batch_loss / batch_loss - 2) < _ROUNDING)
    return False


def weigh_batch(objective: Objective, outputs: Any, labels: Labels) -> tuple[float, float]:
    """Return a factor and a weight, with which the losses of batches combine into the mean loss of a data set.

    That mean is ``sum(factor * loss) / sum(weight)``, however the data set is divided into batches. For a loss that
    averages, both are the number by which it has divided.
    """
    given_loss = get_given(objective)
    options = given_loss.options
    if given_loss.is_sum or options.get("reduction") == "sum":
        return 1, len(labels)
    if options.get("reduction") == "none":
        return len(labels), len(labels)

    divisor: float
    if isinstance(labels, NestedLabels):
        divisor = len(labels)
    elif objective.feeds_labels and predicts_next_token(outputs, labels):
        divisor = count_answers(labels[:, 1:])
    elif labels.is_floating_point() or objective.answers == "numbers":
        divisor = len(labels)
    elif given_loss.answers == "classes" and given_loss.function is not None and options.get("weight") is not None:
        known_labels = labels[labels != get_ignored(objective)]
        # torch divides by the sum of the weights.
        divisor = float(options["weight"].to(labels.device)[known_labels].sum())
    else:
        divisor = count_answers(labels, get_ignored(objective))
    return divisor, divisor
