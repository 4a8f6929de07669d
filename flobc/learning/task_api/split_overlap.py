"""Notice validation and test examples that are also training examples.

Theory of operation: two examples are the same if they have one place: in memory, in a dataset, or in a graph.
Copies are found by their contents. But a table with few values repeats rows by nature. A new example then equals a
training example about as often as a training example equals another one, so only a clear excess counts.
"""

import hashlib
import math
from collections import Counter
from collections.abc import Hashable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from flobc.errors import DataError
from flobc.learning.task_api.copies import number_array_copies
from flobc.learning.task_api.dataset_items import locate_item
from flobc.learning.task_api.dataset_seeds import restoring_defaults
from flobc.learning.task_api.graph_masks import MASKS, find_mask
from flobc.learning.task_api.lazy_array import LazyArray
from flobc.learning.task_api.task import DatasetExamples, Examples, Indices, Splits, list_arrays

_MAX_ROWS = 200_000
_MAX_ARRAY_BYTES = 1 << 28
_MAX_ITEMS = 2048
_MAX_ITEM_BYTES = 1 << 25
"""Contents are compared for at most this much of each part of arrays, or of a dataset: about a second of reading."""
_DIGESTED_ITEMS = 64
_DEVIATIONS = 5
"""This many standard deviations, because repeated rows come in clusters, and an alarm must not come by chance."""
_EFFECTS = {"test": "the test metrics are too good", "validation": "validators reward a model that memorises them"}


@dataclass
class _Keys:
    """What identifies the examples of a part.

    Attributes:
        places: Where each example is: in memory, in a file, or in a dataset.
        contents: A hash of each example's inputs and label.
        rows: The number of the example that each of these hashes belongs to.
        nodes: For graphs with masks, instead of the others: the graph's hash and the number of each node.
    """

    places: list[Hashable] = field(default_factory=list)
    contents: list[Hashable] = field(default_factory=list)
    rows: list[int] = field(default_factory=list)
    nodes: list[Hashable] = field(default_factory=list)


def describe_overlap(splits: Splits) -> list[str]:
    """Return a sentence for the test and for the validation examples, if some of them are training examples."""
    training_keys = _read_keys(splits.train)
    sentences = []
    for name, effect in _EFFECTS.items():
        part = getattr(splits, name)
        keys = _read_keys(part)

        num_shared_nodes = _count_shared(training_keys.nodes, keys.nodes)
        if num_shared_nodes:
            sentences.append(
                f"At least {num_shared_nodes:,} nodes of {MASKS[name]} are also in train_mask, so {effect}; "
                "separate the masks."
            )
            continue

        num_shared_examples = max(
            _count_shared(training_keys.places, keys.places), count_copies(training_keys.contents, keys.contents)
        )
        if num_shared_examples:
            share = "All" if num_shared_examples == len(part) else f"At least {num_shared_examples:,} of the"
            sentences.append(
                f"{share} {len(part):,} {name} examples are also training examples, so {effect}; keep them out of the "
                "training data."
            )
    return sentences


def find_untrained(splits: Splits) -> Indices:
    """Return the test examples that are no training examples. If some are, but not all can be found, return none."""
    trained = _read_keys(splits.train)
    tested = _read_keys(splits.test)
    all_rows = np.arange(len(splits.test))
    if _count_shared(trained.nodes, tested.nodes):
        return all_rows[:0]

    places = set(trained.places)
    shared_rows = [row for row, place in enumerate(tested.places) if place in places]
    is_complete = (len(trained.contents), len(tested.contents)) == (len(splits.train), len(splits.test))
    if count_copies(trained.contents, tested.contents) or (is_complete and _are_copies(splits, trained, tested)):
        contents = set(trained.contents)
        shared_rows += [row for row, content in zip(tested.rows, tested.contents, strict=True) if content in contents]
    return all_rows[:0] if shared_rows and not is_complete else np.setdiff1d(all_rows, np.array(shared_rows, np.int64))


def _are_copies(splits: Splits, trained: _Keys, tested: _Keys) -> bool:
    """Return whether equal examples are copies although training examples repeat too, as after oversampling."""
    if not _count_shared(trained.contents, tested.contents):
        return False

    parts = [_read_arrays(part) for part in (splits.train, splits.test)]
    if not all(parts) or [array.shape[1:] for array in parts[0]] != [array.shape[1:] for array in parts[1]]:
        return False
    copies = number_array_copies([np.concatenate(arrays) for arrays in zip(*parts, strict=True)])
    return len(np.unique(copies)) < len(copies)


def _read_arrays(examples: Examples) -> list[Any]:
    """Return the inputs and the labels of a part that was small enough to compare; nothing if they are no arrays."""
    try:
        features = examples.read_features() if isinstance(examples, DatasetExamples) else examples.features
        return [*(_get_stored(array) for _, array in list_arrays(features)), examples.labels]
    except DataError, TypeError, ValueError, RuntimeError:  # graphs, or examples of different sizes
        return []


def compute_part_digest(examples: Examples) -> str:
    """Return a digest that changes with a part's examples. Of a dataset, it covers all indices and a few items."""
    hasher = hashlib.sha256()
    if not isinstance(examples, DatasetExamples):
        for array in (*(array for _, array in list_arrays(examples.features)), examples.labels):
            stored = array.checksums if isinstance(array, LazyArray) else array
            for start in range(0, len(stored), _DIGESTED_ITEMS):  # in pieces, because the array may be a large file
                hasher.update(stored[start : start + _DIGESTED_ITEMS].tobytes())
        return hasher.hexdigest()

    indices = examples.indices.tolist()
    hasher.update(np.array([locate_item(examples.dataset, index)[1] for index in indices], np.int64).tobytes())
    with restoring_defaults(), suppress(DataError):  # training reports an example that cannot be read
        for index in indices[:: 1 + len(indices) // _DIGESTED_ITEMS]:
            for piece in iterate_bytes(examples.read(index)):
                hasher.update(piece)
    return hasher.hexdigest()


def _count_shared(trained: Sequence[Hashable], held_out: Sequence[Hashable]) -> int:
    known = set(trained)
    return sum(key in known for key in held_out)


def count_copies(trained: Sequence[Hashable], held_out: Sequence[Hashable]) -> int:
    """Return how many held-out examples equal a training example, or 0 if natural repeats explain them.

    Both arguments hold a hash for each example. The rate at which training examples repeat each other predicts how many
    matches occur by chance, and only a clear excess counts.
    """
    num_shared = _count_shared(trained, held_out)
    if not num_shared:
        return 0

    num_repeated = sum(count for count in Counter(trained).values() if count > 1)
    is_constant = len(held_out) > 1 and len(set(held_out)) == 1
    is_whole_copy = held_out == trained or (num_shared == len(held_out) and not num_repeated)
    if is_whole_copy and not is_constant:
        return num_shared

    repeat_rate = (num_repeated + 1) / (len(trained) + 2)
    # The last factor allows for the rate being an estimate too, made from pairs of training examples.
    variance = len(held_out) * repeat_rate * (1 - repeat_rate) * (1 + 2 * len(held_out) / len(trained))
    most_by_chance = 1 + len(held_out) * repeat_rate + _DEVIATIONS * math.sqrt(variance)
    return num_shared if num_shared > most_by_chance else 0


def _read_keys(examples: Examples) -> _Keys:
    """Return the places and the hashes by which examples are compared. Of a large part, only some are read."""
    if isinstance(examples, DatasetExamples):
        return _read_dataset(examples)

    features = [array for _, array in list_arrays(examples.features)]
    arrays = [*map(_get_stored, features), examples.labels]
    row_bytes = sum(array[:1].nbytes for array in arrays)
    num_rows = min(len(examples), _MAX_ROWS, _MAX_ARRAY_BYTES // max(1, row_bytes))
    contents: list[Hashable] = [hash(tuple(array[row].tobytes() for array in arrays)) for row in range(num_rows)]

    # Rows in files have no address, and all rows of a broadcast array have the same one.
    if any(isinstance(array, LazyArray) for array in features) or not arrays[0].strides[0]:
        return _Keys(contents=contents, rows=list(range(num_rows)))
    address = arrays[0].ctypes.data
    stride = arrays[0].strides[0]
    places: list[Hashable] = [(address + row * stride, content) for row, content in enumerate(contents)]
    return _Keys(places, contents, list(range(num_rows)))


def _get_stored(array: Any) -> Any:
    """Return an array whose rows stand for those of ``array``, without reading any file."""
    if not isinstance(array, LazyArray):
        return array
    if array.checksums.size:
        return array.checksums
    return np.array([hash((id(array.read), str(source))) for source in array.sources[:_MAX_ROWS]])


def _read_dataset(examples: DatasetExamples) -> _Keys:
    """Return the places of all examples of a dataset, and the hashes of as many as the limits allow to read."""
    indices = examples.indices.tolist()
    locations = [locate_item(examples.dataset, index) for index in indices]
    keys = _Keys(places=[_name_place(dataset, index) for dataset, index in locations])

    # Read in the order of the underlying dataset, so that two copies of a dataset give the same first examples.
    rows = np.argsort([index for _, index in locations], kind="stable")[:_MAX_ITEMS]
    remaining_bytes = _MAX_ITEM_BYTES
    # Stop at an example that cannot be read. This party may lack some files, and training reports any real fault.
    with restoring_defaults(), suppress(DataError):
        for row in rows:
            inputs, labels = examples.read(indices[row])
            pieces = tuple(iterate_bytes((inputs, labels)))
            content_hash = hash(pieces)

            mask = find_mask(inputs, labels, examples.part)
            if mask is None:
                keys.contents.append(content_hash)
                keys.rows.append(int(row))
            else:
                keys.places.clear()  # the parts may share a graph, if its masks separate them
                keys.nodes += [(content_hash, node) for node in np.flatnonzero(mask).tolist()]

            remaining_bytes -= sum(map(len, pieces))
            if remaining_bytes < 0:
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
