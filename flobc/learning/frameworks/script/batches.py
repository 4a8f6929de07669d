"""Counts the examples in what a script gives to its library, and moves its batches."""

from collections.abc import Mapping
from numbers import Integral
from typing import Any

import torch
from torch.utils.data import SubsetRandomSampler

from flobc.errors import UsageError


def count_examples(data: Any, argument: str) -> int:
    """Return the number of examples of a loader, a dataset or arrays.

    Args:
        data: What the script has given to ``federate``. A number stands for itself.
        argument: The name of that argument, ``training`` or ``validation``, for the error.

    Raises:
        UsageError: The data has no length, or its length may be that of its batches.

    Examples:
        >>> count_examples(([[0.1], [0.2], [0.3]], [0, 1, 1]), "training")
        3
    """
    if isinstance(data, Integral) and int(data) > 0:
        return int(data)
    if isinstance(data, tuple | Mapping) and data:  # inputs and labels
        parts = data.values() if isinstance(data, Mapping) else data
        return count_examples(next(iter(parts)), argument)
    if isinstance(data, list) and data and all(hasattr(each, "batch_sampler") for each in data):
        return sum(count_examples(each, argument) for each in data)

    suggested_value = "NUMBER" if argument == "training" else "DATA with a length"
    if hasattr(data, "batch_sampler"):
        if data.batch_sampler is None:
            raise UsageError(
                f"With batch_size=None, an item may be a batch or an example; "
                f"give flobc.federate {argument}={suggested_value}."
            )
        data = data.sampler if isinstance(data.sampler, SubsetRandomSampler | list | range) else data.dataset

    try:
        return len(data)
    except TypeError:
        raise UsageError(
            f"FLoBC cannot count the {argument} examples; give flobc.federate {argument}={suggested_value}."
        ) from None


def count_validation(loader: Any, seen: int) -> int:
    """Return the number of a loader's examples, or of those that were ``seen`` if only iterating can count them."""
    try:
        return count_examples(loader, "validation")
    except UsageError:
        return seen


def count_batch(batch: Any) -> int:
    """Return the number of examples in a batch: the length of its first array, or 0 if it has none."""
    if hasattr(batch, "num_graphs"):
        return int(batch.num_graphs)
    if isinstance(batch, Mapping | tuple | list):
        parts = batch.values() if isinstance(batch, Mapping) else batch
        return next((count for count in map(count_batch, parts) if count), 0)
    return len(batch) if getattr(batch, "ndim", 0) else 0


def move_batch(batch: Any, device: torch.device) -> Any:
    """Return a batch with all its tensors on ``device``. Tuples become lists."""
    if isinstance(batch, Mapping):
        return {name: move_batch(value, device) for name, value in batch.items()}
    if isinstance(batch, tuple | list) and not hasattr(batch, "to"):  # a ``PackedSequence`` is a tuple too
        return [move_batch(value, device) for value in batch]
    return batch.to(device) if hasattr(batch, "to") else batch
