"""Notice validation and test examples that are also training examples.

**Theory of operation.** Two examples are the same if they have one place: in memory, in a dataset, or in a graph.
Copies are found by their contents. But a table with few values repeats rows by nature. A new example then equals a
training example about as often as a training example equals another one, so only a clear excess counts.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Hashable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from flobc.errors import DataError
from flobc.learning.task_api.dataset_items import locate_item
from flobc.learning.task_api.dataset_seeds import restoring_defaults
from flobc.learning.task_api.graph_masks import MASKS, find_mask
from flobc.learning.task_api.lazy_array import LazyArray
from flobc.learning.task_api.task import DatasetExamples, Examples, Splits, list_arrays

_ROWS = 200_000
_ARRAY_BYTES = 1 << 28
_ITEMS = 2048
_ITEM_BYTES = 1 << 25
"""Contents are compared for at most this much of each part of arrays, or of a dataset: about a second of reading."""
_DEVIATIONS = 5
"""This many standard deviations, because repeated rows come in clusters, and an alarm must not come by chance."""
_EFFECTS = {"test": "the test metrics are too good", "validation": "validators reward a model that memorises them"}


@dataclass
class _Keys:
    """The ``places`` and ``contents`` of a part's examples, and the ``nodes`` in the masks of its graphs."""

    places: list[Hashable] = field(default_factory=list)
    contents: list[Hashable] = field(default_factory=list)
    nodes: list[Hashable] = field(default_factory=list)


def describe_overlap(splits: Splits) -> list[str]:
    """Return a sentence for the test and for the validation examples, if some of them are training examples."""
    trained = _read_keys(splits.train)
    sentences = []
    for name, effect in _EFFECTS.items():
        part = getattr(splits, name)
        keys = _read_keys(part)
        if count := _count_shared(trained.nodes, keys.nodes):
            sentences.append(
                f"At least {count:,} nodes of {MASKS[name]} are also in train_mask, so {effect}; separate the masks."
            )
        elif count := max(_count_shared(trained.places, keys.places), count_copies(trained.contents, keys.contents)):
            sentences.append(
                f"{'All' if count == len(part) else f'At least {count:,} of the'} {len(part):,} {name} examples are "
                f"also training examples, so {effect}; keep them out of the training data."
            )
    return sentences


def _count_shared(trained: Sequence[Hashable], held_out: Sequence[Hashable]) -> int:
    return sum(map(set(trained).__contains__, held_out))


def count_copies(trained: Sequence[Hashable], held_out: Sequence[Hashable]) -> int:
    """Return how many held-out examples equal a training example, or 0 if natural repeats explain them."""
    shared = _count_shared(trained, held_out)
    if not shared:
        return 0
    repeated = sum(count for count in Counter(trained).values() if count > 1)
    rate = (repeated + 1) / (len(trained) + 2)
    # The rate is an estimate too, and from pairs.
    variance = len(held_out) * rate * (1 - rate) * (1 + 2 * len(held_out) / len(trained))
    is_constant = len(held_out) > 1 and len(set(held_out)) == 1
    is_whole = not is_constant and (held_out == trained or (shared == len(held_out) and not repeated))
    return shared if is_whole or shared > 1 + len(held_out) * rate + _DEVIATIONS * math.sqrt(variance) else 0


def _read_keys(examples: Examples) -> _Keys:
    if isinstance(examples, DatasetExamples):
        return _read_dataset(examples)
    features = [_get_stored(array) for _, array in list_arrays(examples.features)]
    arrays = [*features, examples.labels]
    count = min(len(examples), _ROWS, _ARRAY_BYTES // max(1, sum(array[:1].nbytes for array in arrays)))
    contents: list[Hashable] = [hash(tuple(array[row].tobytes() for array in arrays)) for row in range(count)]
    if any(isinstance(array, LazyArray) for _, array in list_arrays(examples.features)):
        return _Keys([], contents)
    start = arrays[0].ctypes.data
    stride = arrays[0].strides[0]
    return _Keys([(start + row * stride, each) for row, each in enumerate(contents) if stride], contents)


def _get_stored(array: Any) -> Any:
    if not isinstance(array, LazyArray):
        return array
    if array.checksums.size:
        return array.checksums
    return np.array([hash((id(array.read), str(source))) for source in array.sources[:_ROWS]])


def _read_dataset(examples: DatasetExamples) -> _Keys:
    indices = examples.indices.tolist()
    located = [locate_item(examples.dataset, index) for index in indices]
    keys = _Keys([_name_place(*each) for each in located])
    left_bytes = _ITEM_BYTES
    # This party may lack some files, and training names any real fault.
    with restoring_defaults(), suppress(DataError):
        for row in np.argsort([index for _, index in located], kind="stable")[:_ITEMS]:  # the same end of each copy
            inputs, labels = examples.read(indices[row])
            pieces = tuple(iterate_bytes((inputs, labels)))
            content = hash(pieces)
            if (mask := find_mask(inputs, labels, examples.part)) is None:
                keys.contents.append(content)
            else:
                keys.places.clear()
                keys.nodes += [(content, node) for node in np.flatnonzero(mask).tolist()]
            if (left_bytes := left_bytes - sum(map(len, pieces))) < 0:
                break
    return keys


def _name_place(dataset: Any, index: int) -> Hashable:
    """Return an item's file if torchvision lists it, because datasets with other transforms may share it."""
    samples = getattr(dataset, "samples", None)
    is_listed = hasattr(dataset, "class_to_idx") and isinstance(samples, list) and len(samples) == len(dataset)
    return str(dataset.samples[index]) if is_listed else (id(dataset), index)


def iterate_bytes(value: Any) -> Iterator[bytes]:
    """Yield the contents of all arrays, numbers and texts in an example."""
    if hasattr(value, "node_stores"):  # the order of a graph's attributes means nothing
        value = dict(sorted(value.to_dict().items(), key=lambda item: str(item[0])))
    if isinstance(value, Mapping):
        value = [each for name, each in value.items() if name not in MASKS.values()]
    if isinstance(value, list | tuple):
        for each in value:
            yield from iterate_bytes(each)
        return
    with suppress(TypeError, ValueError, RuntimeError):  # numpy cannot read a sparse tensor, for example
        array = np.asarray(value.detach().cpu() if hasattr(value, "detach") else value)
        if array.dtype != object:
            yield array.tobytes()
