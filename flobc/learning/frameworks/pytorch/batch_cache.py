"""Keep the last batches of a dataset's validation and test examples, which are the same in every read."""

import threading
from collections import OrderedDict
from collections.abc import Hashable, Sequence
from dataclasses import replace
from typing import Any

import torch
from torch import Tensor

from flobc.learning.frameworks.pytorch.batches import Batch
from flobc.learning.frameworks.pytorch.nested_labels import NestedLabels, map_tensors, unwrap_labels

_LIMIT_BYTES = 1 << 25
"""A twentieth of a process that has loaded torch, so that its memory hardly depends on the size of the data."""
_TENSOR_BYTES = 1024
"""About what a tensor and its entry take beside the numbers."""


class BatchCache:
    """An LRU cache for several threads. It stores copies, and only of tensors in plain containers."""

    def __init__(self, limit_bytes: int = _LIMIT_BYTES) -> None:
        self._limit_bytes = limit_bytes
        self._held_bytes = 0.0
        self._entries: OrderedDict[Hashable, tuple[list[Batch], float]] = OrderedDict()
        self._lock = threading.Lock()

    def get(self, key: Hashable) -> list[Batch] | None:
        """Return the stored batches, or None. Give a model only their :func:`copy_batch`."""
        with self._lock:
            if key not in self._entries:
                return None
            self._entries.move_to_end(key)
            return self._entries[key][0]

    def put(self, key: Hashable, batches: Sequence[Batch], count: int) -> None:
        """Store the batches under ``key``, unless ``count`` entries of this size would not fit into the cache.

        ``count`` is the number of entries in one pass over the data. If they do not all fit, each would be evicted
        before its next use.
        """
        size_bytes = _measure([(batch.inputs, unwrap_labels(batch.labels)) for batch in batches])
        with self._lock:
            if key in self._entries or size_bytes * count > self._limit_bytes:
                return

            self._entries[key] = (list(map(copy_batch, batches)), size_bytes)
            self._held_bytes += size_bytes
            while self._held_bytes > self._limit_bytes:
                _, (_, freed_bytes) = self._entries.popitem(last=False)
                self._held_bytes -= freed_bytes


def copy_batch(batch: Batch) -> Batch:
    """Return a copy of a batch that the cache accepts. A model or loss may change its arguments in place."""
    return Batch(_copy(batch.inputs), _copy(batch.labels))


def _copy(value: Any) -> Any:
    if isinstance(value, NestedLabels):
        return replace(value, value=_copy(value.value))
    return map_tensors(value, Tensor.clone)


def _measure(value: Any) -> float:
    """Return the size in bytes, or infinity if it is unknown."""
    if type(value) in (dict, list, tuple):
        return sum(map(_measure, value.values() if isinstance(value, dict) else value))
    if isinstance(value, Tensor) and value.layout == torch.strided:
        return value.nbytes + _TENSOR_BYTES
    return torch.inf
