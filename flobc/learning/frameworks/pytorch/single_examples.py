"""Give a loss several examples, even if the model gets them one by one.

A loss that compares examples, such as Cox's or a contrastive one, is 0 or undefined for a single example. The inputs
may be too large or too different for one batch, so their outputs are joined instead.
"""

import itertools
import math
from collections.abc import Iterable, Iterator
from typing import Any

import torch
from torch import Tensor

from flobc.learning.frameworks.pytorch.batches import EVALUATION_BATCH
from flobc.learning.frameworks.pytorch.nested_labels import Labels, NestedLabels, combine_tensors, join_batches
from flobc.learning.frameworks.pytorch.objectives import Measure

Answered = tuple[Any, Labels]
"""A model's outputs for a batch, and the labels."""
_ROUNDING = 1e-3
"""Losses add small constants inside logarithms, so that of a single example is not exactly 0."""
_MAX_JOINED_NUMBERS = 1 << 22
"""Joined outputs and labels take at most 16 MiB in float32. Those of whole scans would fill the memory."""


def join_single_examples(batches: Iterable[Answered], loss: Measure, training_batch: int) -> Iterator[Answered]:
    """Yield outputs and labels batch by batch, with consecutive single examples joined into larger batches.

    A joined batch has up to ``training_batch`` examples. If that is 1, the loss may be written for one example.
    Examples are then joined only if the loss of each is 0 or undefined whatever the model answers. A short last batch
    with such a loss, for example one without an event, is joined to the batch before it.
    """
    target_size = training_batch if training_batch > 1 else EVALUATION_BATCH
    for shapes, similar_batches in itertools.groupby(batches, lambda batch: list_row_shapes(batch, len(batch[1]))):
        joined_size = 1
        if shapes is not None:
            numbers_per_row = sum(map(math.prod, shapes))
            joined_size = min(target_size, _MAX_JOINED_NUMBERS // max(1, numbers_per_row))

        if joined_size > 1:
            yield from _join_rest(_join_rows(similar_batches, loss, training_batch, joined_size), loss)
        else:
            yield from similar_batches


def _join_rows(batches: Iterable[Answered], loss: Measure, training_batch: int, size: int) -> Iterator[Answered]:
    for count, run in itertools.groupby(batches, lambda batch: len(batch[1])):
        while rows := list(itertools.islice(run, size if count == 1 else 1)):
            if len(rows) > 1 and (training_batch > 1 or all(_ignores_outputs(loss, *row) for row in rows)):
                yield join_batches(rows)
            else:
                yield from rows


def _join_rest(batches: Iterator[Answered], loss: Measure) -> Iterator[Answered]:
    """Join each shorter batch to the one before it, if the loss of the shorter batch ignores the model's outputs."""
    previous_batch = next(batches)
    for batch in batches:
        if len(batch[1]) < len(previous_batch[1]) and _ignores_outputs(loss, *batch):
            previous_batch = join_batches([previous_batch, batch])
        else:
            yield previous_batch
            previous_batch = batch
    yield previous_batch


def list_row_shapes(value: Any, count: int) -> list[torch.Size] | None:
    """Return the shape of one row of each tensor in a nested structure of outputs or labels.

    Return None if a tensor does not have ``count`` rows, or if the structure holds something that cannot be joined.
    """
    if isinstance(value, NestedLabels):
        return [] if value.is_listed else list_row_shapes(value.value, count)
    if isinstance(value, Tensor):
        rows = len(value) if value.dim() else 1
        return [value.shape[1:]] if rows == count else None
    if not isinstance(value, dict | tuple | list):
        return None
    if not isinstance(value, dict) and all(isinstance(part, str) for part in value):
        return []

    parts = list(value.values() if isinstance(value, dict) else value)
    if any(isinstance(part, Tensor) and not part.dim() for part in parts[1:]):  # a penalty of the whole batch
        return None

    shapes = []
    for part in parts:
        part_shapes = list_row_shapes(part, count)
        if part_shapes is None:
            return None
        shapes += part_shapes
    return shapes


def _ignores_outputs(loss: Measure, outputs: Any, labels: Labels) -> bool:
    """Return whether the loss of a batch is 0 or undefined, whatever the model answers."""
    actual_loss = loss(outputs, labels)
    if abs(actual_loss) > _ROUNDING:
        return False

    # The loss may also be 0 because the answer is right, so try other outputs. This change keeps probabilities between
    # 0 and 1.
    changed_outputs = combine_tensors(
        [outputs], lambda tensors: (tensors[0] + 0.9) / 2 if tensors[0].is_floating_point() else tensors[0]
    )
    return torch.allclose(actual_loss, loss(changed_outputs, labels), rtol=0, atol=_ROUNDING, equal_nan=True)
