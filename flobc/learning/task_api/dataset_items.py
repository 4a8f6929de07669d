"""Read the items of another library's dataset, and tell their inputs from their label. This imports no such library."""

import logging
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Protocol

from flobc.errors import DataError, describe_origin

logger = logging.getLogger(__name__)

_METADATA = re.compile(r"__.*|.*_(meta_dict|transforms)|foreground_(start|end)_coord")
"""WebDataset and MONAI's transforms add entries with these names."""


class MapDataset(Protocol):
    """A torch ``Dataset``, or anything else with numbered items. It also needs a length, which torch's type lacks."""

    def __getitem__(self, index: int, /) -> Any: ...


class Loader(Protocol):
    """A torch ``DataLoader``."""

    dataset: Any
    batch_sampler: Any


def is_dataset(candidate: Any) -> bool:
    """Return whether an object gives its items by their numbers. A tuple or an array more likely holds columns."""
    if isinstance(candidate, Mapping | tuple | str) or hasattr(candidate, "__array__"):
        return False
    return (
        hasattr(candidate, "__len__")
        and hasattr(candidate, "__getitem__")
        and not _inherits(candidate, "IterableDataset")
    )


def _inherits(value: object, class_name: str) -> bool:
    """Return whether an object is an instance of a class with this name, without importing the class's library."""
    return any(kind.__name__ == class_name for kind in type(value).__mro__)


def validate_complete(dataset: Any) -> None:
    """Check that a dataset, and each one inside it, does not wait for the loop to exchange its items.

    Raises:
        DataError: It is a MONAI ``SmartCacheDataset`` that shows only a part of its examples.
    """
    if _inherits(dataset, "SmartCacheDataset") and len(dataset) < len(dataset.data):
        raise DataError(
            f"The SmartCacheDataset shows only the {len(dataset)} cached of its {len(dataset.data)} examples, and "
            "trainers keep fixed shards; use a CacheDataset with the same cache_num, or a PersistentDataset."
        )
    if hasattr(type(dataset), "set_epoch"):
        logger.warning("FLoBC does not call set_epoch of %s; use random transforms instead.", type(dataset).__name__)

    if _inherits(dataset, "Subset"):
        validate_complete(dataset.dataset)
    elif _inherits(dataset, "ConcatDataset"):
        for part in dataset.datasets:
            validate_complete(part)


def list_sampled(loader: Any) -> Sequence[int]:
    """Return the indices that a ``DataLoader`` reads.

    Raises:
        DataError: Its sampler does more than choose a subset, shuffle or weight the examples.
    """
    sampler = loader.sampler if loader.batch_size else loader.batch_sampler
    sampler_name = type(sampler).__name__
    if sampler_name == "SubsetRandomSampler":
        return list(map(int, sampler.indices))
    if sampler_name == "WeightedRandomSampler" and sampler.replacement and len(sampler.weights) == len(loader.dataset):
        return range(len(loader.dataset))

    reads_each_item_once = sampler_name == "SequentialSampler" or (
        sampler_name == "RandomSampler" and not sampler.replacement
    )
    if not reads_each_item_once or len(sampler) != len(loader.dataset):
        raise DataError(
            f"FLoBC divides the examples and chooses the batches itself, so it cannot use the sampler {sampler_name}; "
            "give the DataLoader only a batch_size, or a WeightedRandomSampler with replacement and a weight for each "
            "example."
        )
    return range(len(loader.dataset))


def read_item(dataset: Any, index: int) -> Any:
    """Return one item of a dataset.

    Raises:
        DataError: The dataset fails to read it. The message names the example.
    """
    try:
        return dataset[index]
    except Exception as error:  # the user's own dataset may raise anything
        cause: BaseException = error
        while cause.__cause__ is not None:  # MONAI wraps the error in one that only names the transform
            cause = cause.__cause__
        raise DataError(
            f"Cannot read {describe_item(dataset, index)} ({describe_origin(cause)}); repair or remove it."
        ) from error


def locate_item(dataset: Any, index: int) -> tuple[Any, int]:
    """Return the dataset behind any ``Subset`` or ``ConcatDataset``, and an example's number in it."""
    if type(dataset).__name__ == "Subset":
        return locate_item(dataset.dataset, int(dataset.indices[index]))
    if type(dataset).__name__ == "ConcatDataset":
        for part in dataset.datasets:
            if index < len(part):
                return locate_item(part, index)
            index -= len(part)
    return dataset, index


def describe_item(dataset: Any, index: int) -> str:
    """Return an example's number as ``locate_item`` finds it, and its files if known."""
    dataset, index = locate_item(dataset, index)
    example = f"example {index} of {type(dataset).__name__}"
    files = " and ".join(_iterate_files(dataset, index))
    return f"{example}, from {files}" if files else example


def _iterate_files(dataset: Any, index: int) -> Iterator[str]:
    """Yield the paths in an example's entry of torchvision's list ``samples``, or of MONAI's ``data``."""
    entries = getattr(dataset, "samples", getattr(dataset, "data", None))
    if not isinstance(entries, list) or len(entries) != len(dataset):
        return

    entry = entries[index]
    if isinstance(entry, Mapping):
        values = list(entry.values())
    elif isinstance(entry, tuple):
        values = list(entry)
    else:
        values = [entry]

    for value in values:
        # Other texts may be private, and must not reach a log.
        if isinstance(value, os.PathLike) or (isinstance(value, str) and os.path.exists(value)):
            yield str(value)


def split_item(item: Any, label: str | int | None = None, inputs: Sequence[str | int] = ()) -> tuple[Any, Any]:
    """Separate the inputs of an item from its label.

    Args:
        item: An item of a dataset, or a collated batch: a tuple, a dictionary, or an object such as a graph.
        label: The label's name or place. The default is the second of a pair, ``labels`` or ``label`` of a dictionary,
            and ``y`` of a named tuple or another object.
        inputs: The names or places of the inputs. The default is all others, except texts and metadata.

    Returns:
        The inputs and the label. Several inputs are a dictionary or a tuple.

    Raises:
        DataError: The item lacks the label or an input.
    """
    if isinstance(item, Mapping):
        default_label = "labels" if "labels" in item else "label"
        return _split_entries(item, default_label if label is None else label, inputs)

    label_name = str(label or "y")
    if label_name in getattr(item, "_fields", ()):  # a named tuple
        return _split_entries(item._asdict(), label_name, inputs)

    is_tuple = isinstance(item, tuple | list)
    if is_tuple and isinstance(label, int):
        label_position = label + len(item) if label < 0 else label
        return _split_entries(dict(enumerate(item)), label_position, inputs)
    if is_tuple and len(item) == 2:
        return item[0], item[1]

    # An object such as a graph is itself the input, and has its label in an attribute.
    target = getattr(item, label_name, None)
    if target is not None:
        return item, target

    length = f" of {len(item)}" if is_tuple else ""
    raise DataError(
        f"Each item of the dataset should be a pair of input and label, or a dictionary, not a {type(item).__name__}"
        f"{length}; convert the items, or say where the label is with DatasetExamples(dataset, label=...)."
    )


def _split_entries(item: Mapping[Any, Any], label: str | int, inputs: Sequence[str | int]) -> tuple[Any, Any]:
    """Return the inputs and the label of an item whose entries have names or positions, as ``split_item`` does."""
    input_names = inputs or [name for name, value in item.items() if name != label and not _is_metadata(name, value)]
    if not input_names or any(name not in item for name in (label, *input_names)):
        required_inputs = f"the inputs {', '.join(map(repr, inputs))}" if inputs else "at least one input of numbers"
        raise DataError(
            f"The dataset's items need the label {label!r} and {required_inputs}, but have the names "
            f"{', '.join(map(str, item))}; name the label with label=... in DatasetExamples or collect_examples."
        )

    inputs_by_name = {name: item[name] for name in input_names}
    if len(inputs_by_name) == 1:
        return item[input_names[0]], item[label]
    if isinstance(label, int):  # the item was a tuple
        return tuple(inputs_by_name.values()), item[label]
    return inputs_by_name, item[label]


def _is_metadata(name: object, value: Any) -> bool:
    first = value[0] if isinstance(value, list | tuple) and value else value
    return isinstance(first, str | os.PathLike) or bool(_METADATA.fullmatch(str(name)))
