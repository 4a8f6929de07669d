"""Labels that are not one tensor, such as the targets of several tasks, or the boxes of each image.

FLoBC does not know what they mean. It only passes them to the user's loss, model, loop and metrics.
"""

import copy
import dataclasses
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from torch import Tensor

from flobc.errors import DataError


@dataclass(frozen=True)
class NestedLabels:
    """The labels of ``count`` examples as they were collated. If ``is_listed``, ``value`` has an item per example."""

    value: Any
    count: int
    is_listed: bool

    def __len__(self) -> int:
        return self.count


Labels = Tensor | NestedLabels


def unwrap_labels(labels: Labels) -> Any:
    """Return the labels in the form that the user's code expects."""
    return labels.value if isinstance(labels, NestedLabels) else labels


def require_tensor(labels: Labels) -> Tensor:
    """Return the labels for code that must know their meaning.

    Raises:
        DataError: They are nested.
    """
    if not isinstance(labels, Tensor):
        raise DataError(
            f"The labels of a batch are a {type(unwrap_labels(labels)).__name__}, but this loss or metric needs one "
            "tensor; give the task an Objective with a loss that reads them, and with a function 'select' for metrics "
            "(`flobc docs own-model several-targets`)."
        )
    return labels


def join_batches(batches: Sequence[tuple[Any, Labels]]) -> tuple[Any, Labels]:
    """Return the outputs and labels of several batches as those of one."""
    outputs, labels = zip(*batches, strict=True)
    if isinstance(labels[0], Tensor):
        return combine_tensors(outputs, torch.cat), torch.cat(labels)

    is_listed = all(batch_labels.is_listed for batch_labels in labels)
    are_outputs_listed = is_listed and all(
        isinstance(batch_outputs, list) and len(batch_outputs) == len(batch_labels)
        for batch_outputs, batch_labels in batches
    )
    values = _join([batch_labels.value for batch_labels in labels], is_listed=is_listed)
    return _join(outputs, is_listed=are_outputs_listed), NestedLabels(values, sum(map(len, labels)), is_listed)


def _join(values: Sequence[Any], *, is_listed: bool) -> Any:
    return [item for value in values for item in value] if is_listed else combine_tensors(values, torch.cat)


def combine_tensors(values: Sequence[Any], combine: Callable[[list[Tensor]], Tensor]) -> Any:
    """Return the structure that all values have, with the tensors at each place combined."""
    first = values[0]
    if isinstance(first, Tensor):
        return combine(list(map(torch.atleast_1d, values)))  # squeeze() also removes a batch of one
    if isinstance(first, dict):
        return type(first)({name: combine_tensors([value[name] for value in values], combine) for name in first})
    if all(isinstance(item, str) for item in first):  # such as the ids of the examples
        return _join(values, is_listed=True)
    return rebuild_sequence(first, [combine_tensors(each, combine) for each in zip(*values, strict=True)])


def rebuild_sequence(original: Any, items: list[Any]) -> Any:
    """Return the items as a list, tuple or named tuple of the same type as ``original``."""
    return type(original)(*items) if hasattr(original, "_fields") else type(original)(items)


def map_tensors(value: Any, change: Callable[[Tensor], Tensor]) -> Any:
    """Return the same structure with each tensor or array changed."""
    if isinstance(value, Tensor | np.ndarray):
        return change(torch.as_tensor(value))
    if isinstance(value, Mapping):
        return {name: map_tensors(each, change) for name, each in value.items()}
    if isinstance(value, list | tuple):
        return rebuild_sequence(value, [map_tensors(each, change) for each in value])
    return value.apply(change) if hasattr(value, "apply") else value  # the graphs of PyTorch Geometric


def move_tensors(value: Any, device: torch.device) -> Any:
    """Return the same structure on ``device``. An object with its own ``to`` decides which of its parts move."""
    if callable(getattr(value, "to", None)):  # such as a ``PackedSequence``, whose batch sizes must stay on the CPU
        moved = value.to(device)
        return value if moved is None else moved  # a ``to`` that works in place may return nothing

    if isinstance(value, Mapping):
        return {name: move_tensors(part, device) for name, part in value.items()}
    if isinstance(value, list | tuple):
        return rebuild_sequence(value, [move_tensors(part, device) for part in value])

    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        moved = copy.copy(value)
        for field in dataclasses.fields(value):
            part = move_tensors(getattr(value, field.name), device)
            object.__setattr__(moved, field.name, part)  # the dataclass may be frozen
        return moved

    if hasattr(value, "apply"):  # a graph of PyTorch Geometric
        return value.apply(lambda tensor: tensor.to(device))
    return value


def list_tensors(value: Any) -> list[Tensor]:
    """Return the tensors in a structure."""
    tensors = []

    def add(tensor: Tensor) -> Tensor:
        tensors.append(tensor)
        return tensor

    map_tensors(value, add)
    return tensors
