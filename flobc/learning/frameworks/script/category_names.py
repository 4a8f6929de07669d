"""Finds the names that a model gives to the rows and columns of its weights. No output shows what a row stands for."""

from __future__ import annotations

import os
from argparse import Namespace
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import fields, is_dataclass
from numbers import Integral
from types import SimpleNamespace
from typing import Any

from torch import nn

from flobc.learning.frameworks.script.keras_models import KerasModule, list_layers, name_layers
from flobc.learning.task_api.model_constants import NAMES, digest_text

_MAX_DEPTH = 4
"""pytorch-forecasting keeps categories two levels below ``hparams``. The limit also ends cycles."""
_MAX_COLUMNS = 1000
"""A list may have the categories of each column. A longer one is rather data, and would be slow to search."""
_ENCODER_ATTRIBUTES = ("classes_", "categories_", "feature_names_in_")
"""Where scikit-learn's encoders and scalers keep the names that they were fitted to."""


def digest_category_names(module: nn.Module) -> dict[str, bytes]:
    """Return a digest of each list of names in the layers' hyperparameters and attributes, as ``ModelInfo.constants``.

    A list counts if a weight has a row or a column for each name, and perhaps one more row for unknown names. Others,
    such as the names of a site's series, may differ between sites.
    """
    shapes = [weight.shape for weight in module.parameters() if weight.dim() > 1]
    sizes = {size for rows, columns, *_ in shapes for size in (rows, rows - 1, columns)}

    layers = dict(module.named_modules())
    if isinstance(module, KerasModule):
        names = name_layers(module.get_model())
        layers = {names[id(layer)]: layer for layer in list_layers(module.get_model())}

    digests = {}
    for path, layer in layers.items():
        attributes = {name: value for name, value in vars(layer).items() if not name.startswith("_")}
        attributes["hparams"] = getattr(layer, "hparams", None)
        for place, categories in _find_names(path, attributes, _MAX_DEPTH):
            if len(categories) > 1 and len(categories) in sizes:
                digests[NAMES + place] = digest_text(repr(categories))
    return digests


def _find_names(path: str, value: Any, depth: int) -> Iterator[tuple[str, list[str]]]:
    """Yield each list of names, and each map between names and consecutive numbers, with its path and in its order."""
    value = _convert_to_container(value)
    if isinstance(value, list | tuple) and _are_names(value):
        if not any(isinstance(each, str) and os.path.exists(each) for each in value):  # each site has its own files
            yield path, [str(each) for each in value]
    elif isinstance(value, Mapping) and _is_numbering(list(value.values())):
        yield path, [str(name) for name in sorted(value, key=value.__getitem__)]
    elif isinstance(value, Mapping) and depth:
        for key, part in value.items():
            yield from _find_names(f"{path}.{key}".lstrip("."), part, depth - 1)
    elif isinstance(value, list | tuple) and depth and len(value) <= _MAX_COLUMNS:
        for index, part in enumerate(value):
            yield from _find_names(f"{path}.{index}", part, depth - 1)


def _convert_to_container(value: Any) -> Any:
    """Return a configuration or an encoder as a dict, and an array or a numbering of names as a list."""
    if isinstance(value, Namespace | SimpleNamespace):
        return vars(value)
    if is_dataclass(value):
        return {field.name: getattr(value, field.name, None) for field in fields(value)}
    if type(value).__module__.startswith("sklearn."):
        return {name: part for name, part in getattr(value, "__dict__", {}).items() if name in _ENCODER_ATTRIBUTES}

    kind = getattr(getattr(value, "dtype", None), "kind", None)
    is_list_of_codes = kind in ("i", "u") and getattr(value, "ndim", 0) == 1  # a table of numbers is rather data
    if hasattr(value, "tolist") and (kind in ("U", "O") or is_list_of_codes):
        return value.tolist()  # of numpy or pandas

    is_numbered = isinstance(value, Mapping) and _is_numbering(list(value))
    if is_numbered and _are_names(list(value.values())):
        return [value[number] for number in sorted(value)]
    return value


def _are_names(values: Sequence[Any]) -> bool:
    """Return whether all values are texts or codes, such as a shop's number. Unlike counts, codes never repeat."""
    if not all(isinstance(each, str) or _is_integer(each) for each in values):
        return False
    codes = [each for each in values if not isinstance(each, str)]
    return len(set(codes)) == len(codes)


def _is_integer(value: Any) -> bool:
    return isinstance(value, Integral) and not isinstance(value, bool)


def _is_numbering(numbers: list[Any]) -> bool:
    if not numbers or not all(map(_is_integer, numbers)):
        return False
    first = min(numbers)
    return first in (0, 1) and sorted(numbers) == list(range(first, first + len(numbers)))
