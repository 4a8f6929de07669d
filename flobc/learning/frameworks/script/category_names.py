"""Finds the names that a model gives to the rows and columns of its weights. No output shows what a row stands for."""

import os
from argparse import Namespace
from collections.abc import Iterator, Mapping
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
"""A list may have the categories of each column. A longer one is probably data, and would be slow to search."""
_ENCODER_ATTRIBUTES = ("classes_", "categories_", "feature_names_in_")
"""Where scikit-learn's encoders and scalers keep the names that they were fitted to."""


def digest_category_names(module: nn.Module) -> dict[str, bytes]:
    """Return a digest of each list of names in the layers' hyperparameters and attributes, as ``ModelInfo.constants``.

    A list counts if a weight has a row or a column for each name, and perhaps one more row for unknown names. Others,
    such as the names of a site's series, may differ between sites.
    """
    matching_lengths = set()
    for weight in module.parameters():
        if weight.dim() > 1:
            num_rows, num_columns = weight.shape[:2]
            matching_lengths |= {num_rows, num_rows - 1, num_columns}

    digests = {}
    for path, layer in _list_layers_by_path(module).items():
        attributes = {name: value for name, value in vars(layer).items() if not name.startswith("_")}
        attributes["hparams"] = getattr(layer, "hparams", None)
        for place, categories in _find_names(path, attributes, _MAX_DEPTH):
            if len(categories) > 1 and len(categories) in matching_lengths:
                digests[NAMES + place] = digest_text(repr(categories))
    return digests


def _list_layers_by_path(module: nn.Module) -> dict[str, Any]:
    """Return the layers of a torch module by their paths, or those of a Keras model by their ``name_layers``."""
    if not isinstance(module, KerasModule):
        return dict(module.named_modules())

    names = name_layers(module.get_model())
    return {names[id(layer)]: layer for layer in list_layers(module.get_model())}


def _find_names(path: str, value: Any, depth: int) -> Iterator[tuple[str, list[str]]]:
    """Search ``value`` for lists of names, down to ``depth`` levels, and yield each with its path.

    A map between names and consecutive numbers counts as the list of its names, in the order of their numbers.
    """
    value = _convert_to_container(value)
    if isinstance(value, list | tuple) and all(isinstance(item, str) for item in value):
        if not any(map(os.path.exists, value)):  # paths are no categories, and each site has its own files
            yield path, [str(name) for name in value]
    elif isinstance(value, Mapping) and _is_numbering(list(value.values())):
        yield path, [str(name) for name in sorted(value, key=value.__getitem__)]
    elif isinstance(value, Mapping) and depth:
        for key, part in value.items():
            yield from _find_names(f"{path}.{key}".lstrip("."), part, depth - 1)
    elif isinstance(value, list | tuple) and depth and len(value) <= _MAX_COLUMNS:
        for index, part in enumerate(value):
            yield from _find_names(f"{path}.{index}", part, depth - 1)


def _convert_to_container(value: Any) -> Any:
    """Return a configuration or an encoder as a dict, and an array or a map from index to name as a list."""
    if isinstance(value, Namespace | SimpleNamespace):
        return vars(value)
    if is_dataclass(value):
        return {field.name: getattr(value, field.name, None) for field in fields(value)}
    if type(value).__module__.startswith("sklearn."):
        attributes = getattr(value, "__dict__", {})
        return {name: _convert_to_texts(attributes[name]) for name in _ENCODER_ATTRIBUTES if name in attributes}

    if _is_array_of_texts(value):
        return value.tolist()

    is_numbered = isinstance(value, Mapping) and _is_numbering(list(value))
    if is_numbered and all(isinstance(name, str) for name in value.values()):
        return [value[number] for number in sorted(value)]
    return value


def _convert_to_texts(categories: Any) -> Any:
    """Return an encoder's array of categories as texts, or a list of such arrays as lists of texts.

    Only in an encoder are numbers known to be names of categories. Elsewhere they may be a site's counts, which must
    not leave the site.
    """
    if isinstance(categories, list):
        return [_convert_to_texts(column) for column in categories]
    if getattr(categories, "ndim", 0) == 1:
        return [str(category) for category in categories]
    return categories


def _is_array_of_texts(value: Any) -> bool:
    """Return whether a value is a NumPy or pandas array that may hold texts, which pandas stores as objects."""
    kind = getattr(getattr(value, "dtype", None), "kind", None)
    return hasattr(value, "tolist") and kind in ("U", "O")


def _is_numbering(numbers: list[Any]) -> bool:
    """Return whether the values are the consecutive integers from 0 or from 1, in any order."""
    are_integers = all(isinstance(number, Integral) and not isinstance(number, bool) for number in numbers)
    if not numbers or not are_integers:
        return False

    first = min(numbers)
    return first in (0, 1) and sorted(numbers) == list(range(first, first + len(numbers)))
