"""Decide when one pass over a stack of models is faster than one pass for each (`flobc docs own-model`).

``vmap_training`` makes these passes. It is slow to import, so the decision is made without it.
"""

from dataclasses import dataclass, field

from flobc.learning.task_api.task import ModelInfo, TrainSettings

_LARGEST_STACKED = 32_768
"""With more parameters, a step of eight models at once does not fit into the cache."""
_LARGEST_PERCEPTRON = 262_144
"""Plain SGD stores no gradients for a perceptron. Four models of this size fill a pass of the simulator."""
_FEWEST_PERCEPTRONS = 3
"""Two larger perceptrons are slower in one pass than one by one."""


@dataclass
class StackTrials:
    """What a task has found out by trying stacks of its model.

    Attributes:
        trains: Whether a stack trains correctly and faster, by the shape of one example.
        is_perceptron: Whether all weights serve only in linear layers.
        evaluates: False once a stack has failed on examples that single models could score.
    """

    trains: dict[tuple[int, ...], bool] = field(default_factory=dict)
    is_perceptron: bool = False
    evaluates: bool = True


def is_plain_sgd(settings: TrainSettings) -> bool:
    """Return whether a step only subtracts a multiple of the loss's gradient."""
    return settings.optimizer == "sgd" and not (settings.momentum or settings.weight_decay or settings.proximal_mu)


def allows_stack(settings: TrainSettings) -> bool:
    """Return whether a stack can train with these settings. Clipping would use one norm for all its models."""
    return not settings.clip_norm and settings.autocast == "none" and not settings.micro_batch_size


def is_small(info: ModelInfo) -> bool:
    """Return whether a stack of this model is faster with any optimizer."""
    return info.total_size <= _LARGEST_STACKED


def may_gain(info: ModelInfo, *, with_plain_sgd: bool) -> bool:
    """Return whether the model's tensors allow a faster stack. A model with only matrices may be a perceptron."""
    tensors = [tensor for tensor, _, _ in info.layout]
    if any(tensor.dtype != "float32" for tensor in tensors):  # a stack is float32
        return False
    if with_plain_sgd and all(len(tensor.shape) <= 2 for tensor in tensors):
        return info.total_size <= _LARGEST_PERCEPTRON
    return is_small(info)


def is_worth_stacking(info: ModelInfo, models: int, *, is_linear_sgd: bool) -> bool:
    """Return whether this many models train faster in a stack. ``is_linear_sgd``: a perceptron with plain SGD."""
    return is_small(info) or (is_linear_sgd and models >= _FEWEST_PERCEPTRONS)
