"""Finds the numbers that a script's datasets give to their classes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from flobc.errors import UsageError


def read_classes(*data: Any) -> dict[str, int]:
    """Return the number of each class of these loaders or datasets. **Raises** UsageError if they disagree."""
    numbers: dict[str, int] = {}
    for found in (each for part in data for each in _find_maps(part)):
        own = {str(label): int(number) for label, number in found.items()}
        taken = set(numbers.values())
        for label, number in own.items():
            if numbers[label] != number if label in numbers else number in taken:
                raise UsageError(
                    f"The script's datasets number their classes differently, first the class {label!r}; add "
                    'flobc.common_classes("classes", train_set, validation_set).'
                )
        numbers |= own
    return numbers


def _find_maps(data: Any) -> Iterator[Mapping[Any, Any]]:
    """Yield the maps of torchvision, timm and Hugging Face, also from inside loaders and subsets."""
    for name in ("class_to_idx", "label2id"):
        if isinstance(found := getattr(data, name, None), Mapping):
            yield found
            return
    if isinstance(features := getattr(data, "features", None), Mapping):
        names = getattr(features.get("labels", features.get("label")), "names", ())
        yield {label: number for number, label in enumerate(names)}
    for inner in (getattr(data, "dataset", None), getattr(data, "reader", None), *getattr(data, "datasets", ())):
        if inner is not None:
            yield from _find_maps(inner)
