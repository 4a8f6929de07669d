"""Finds the numbers that a script's datasets give to their classes."""

from collections.abc import Iterator, Mapping
from itertools import chain
from typing import Any

from flobc.errors import UsageError


def read_classes(*data: Any) -> dict[str, int]:
    """Return the number of each class of these loaders or datasets.

    Raises:
        UsageError: They give one class two numbers, or two classes one number.
    """
    numbers: dict[str, int] = {}
    for class_map in chain.from_iterable(map(_find_maps, data)):
        dataset_numbers = {str(label): int(number) for label, number in class_map.items()}
        taken_numbers = set(numbers.values())
        for label, number in dataset_numbers.items():
            # A known label must keep its number, and a new label must not take another label's number.
            is_consistent = (numbers[label] == number) if label in numbers else (number not in taken_numbers)
            if not is_consistent:
                raise UsageError(
                    f"The script's datasets number their classes differently, first the class {label!r}; add "
                    'flobc.common_classes("classes", train_set, validation_set).'
                )
        numbers |= dataset_numbers
    return numbers


def _invert_id2label(config: Any) -> dict[Any, Any] | None:
    """Return the class numbers by label from a configuration's ``id2label``, or None if it is missing or the default.

    transformers leaves ``label2id`` at its default if a script gives only ``id2label``, and vice versa.
    """
    labels = getattr(config, "id2label", None)
    if not isinstance(labels, Mapping) or all(label == f"LABEL_{number}" for number, label in labels.items()):
        return None
    return {label: number for number, label in labels.items()}


def _find_maps(data: Any) -> Iterator[Mapping[Any, Any]]:
    """Yield the maps of torchvision, timm and Hugging Face, also from inside loaders and subsets."""
    for class_map in (getattr(data, "class_to_idx", None), _invert_id2label(data), getattr(data, "label2id", None)):
        if isinstance(class_map, Mapping):
            yield class_map
            return

    features = getattr(data, "features", None)
    if isinstance(features, Mapping):
        names = getattr(features.get("labels", features.get("label")), "names", ())
        yield {label: number for number, label in enumerate(names)}

    for inner_data in (getattr(data, "dataset", None), getattr(data, "reader", None), *getattr(data, "datasets", ())):
        if inner_data is not None:
            yield from _find_maps(inner_data)
