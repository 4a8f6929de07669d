"""Data from people's own code: the loader of a task, and datasets of other libraries, which become arrays."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import numpy as np

from flobc.errors import DataError, FlobcError, describe_origin
from flobc.learning.data.party_files import warn_of_rounding
from flobc.learning.frameworks.pytorch.determinism import own_randomness
from flobc.learning.task_api.dataset_items import read_item, split_item
from flobc.learning.task_api.task import DatasetExamples, DataSource, Examples, Splits, list_arrays, stack_inputs


def collect_examples(dataset: Any, label: str = "label") -> Examples:
    """Read a stream or a small dataset into arrays, once. ``Splits`` takes a dataset without reading it.

    Args:
        dataset: A torch ``Dataset``, a Hugging Face dataset, a WebDataset or any iterable. Each item is a pair of input
            and label, or a dictionary. Texts and metadata are left out, such as WebDataset's
            ``__key__``. If one other name is left, it is the only input.
        label: The name of the label in a dictionary.

    Returns:
        All N items, with features and labels of shape (N, ...).

    Raises:
        DataError: The dataset is empty, an item is neither a pair nor a dictionary, or the items differ in shape.

    Examples:
        >>> from flobc import collect_examples
        >>> collect_examples([{"pixels": [0, 1], "digit": 7}, {"pixels": [1, 1], "digit": 2}], "digit").labels.tolist()
        [7, 2]
    """
    all_inputs = []
    labels: Any = []
    for item in _iterate(dataset):
        inputs, target = split_item(item, label)
        if isinstance(target, Mapping):
            raise DataError(
                f"Each label of the dataset is a dictionary with {', '.join(map(str, target))}; put all targets into "
                "one array, or give the dataset to Splits as it is (`flobc docs own-model several-targets`)."
            )
        labels.append(np.asarray(target))
        all_inputs.append(inputs)

    if not labels:
        raise DataError(f"The dataset ({type(dataset).__name__}) is empty; check where it reads its files.")
    return Examples(stack_inputs(all_inputs), labels)


def _iterate(dataset: Any) -> Iterable[Any]:
    if hasattr(dataset, "collate_fn"):
        raise DataError("A DataLoader returns batches, but single examples are needed; give its dataset instead.")
    if isinstance(dataset, Iterable):
        return dataset
    return (read_item(dataset, index) for index in range(len(dataset)))  # a torch Dataset may accept every index


def call_loader(name: str, loader: Callable[[DataSource], Splits], source: DataSource) -> Splits:
    """Return what the loader of the task ``name`` returns. Random numbers that it draws come from the data's seed.

    So every node of a chain divides the data in the same way, even if the loader forgets to pass a seed.

    Raises:
        DataError: The loader fails, or does not return ``Splits``.
    """
    try:
        with own_randomness(source.seed):
            splits = loader(source)
    except FlobcError:
        raise
    except Exception as error:  # the user's own loader may raise anything
        raise DataError(f"Loading the data of {name} failed ({describe_origin(error)}).") from error
    if not isinstance(splits, Splits):
        raise DataError(f"The loader of {name} should return Splits, not {type(splits).__name__}.")

    _warn_of_float64(name, splits)
    return splits


def _warn_of_float64(name: str, splits: Splits) -> None:
    """Warn of arrays that lose too much when they become float32."""
    for part in ("train", "validation", "test"):
        examples = getattr(splits, part)
        if isinstance(examples, DatasetExamples):
            continue
        for key, array in (*list_arrays(examples.features), ("labels", examples.labels)):
            if isinstance(array, np.ndarray) and array.dtype == np.float64:
                warn_of_rounding(f"the {part} {key or 'features'} of {name}", array)
