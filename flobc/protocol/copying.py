"""Create and copy frozen dataclasses without their slow ``__init__``.

The ``__init__`` of a frozen dataclass calls a function for each field. A node that reads a log creates more than a
hundred objects for each block, so this would be a large part of its time.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable, Iterable
from typing import Any, TypeVar

T = TypeVar("T")

_set = object.__setattr__
"""Also works for frozen objects. Assigning ``__dict__`` is faster than updating it."""


def build_creator(cls: type[T]) -> Callable[[Iterable[Any]], T]:
    """Return a function that creates an instance from one value for each field.

    **Raises** TypeError if the class needs its ``__init__``.
    """
    if hasattr(cls, "__post_init__") or not all(field.init for field in dataclasses.fields(cls)):  # type: ignore[arg-type]
        raise TypeError(f"{cls.__name__} needs its __init__")
    names = tuple(field.name for field in dataclasses.fields(cls))  # type: ignore[arg-type]

    def create(values: Iterable[Any]) -> T:
        made = object.__new__(cls)
        _set(made, "__dict__", dict(zip(names, values, strict=True)))
        return made

    return create


def replace(value: T, **changes: Any) -> T:
    """Return a copy of a dataclass with other values for some fields, like ``dataclasses.replace``.

    The class must not need its ``__init__``. **Raises** TypeError if there is no field with one of the names.
    """
    fields = value.__dict__ | changes
    cls: Any = type(value)
    names = _get_names(cls)
    if len(fields) > len(names):
        if not names.issuperset(changes):
            raise TypeError(f"{cls.__name__} has no field {', '.join(sorted(changes.keys() - names))}")
        for name in fields.keys() - names:  # cached properties, which may have other values in the copy
            del fields[name]
    made: T = object.__new__(cls)
    _set(made, "__dict__", fields)
    return made


@functools.cache
def _get_names(cls: Any) -> frozenset[str]:
    return frozenset(field.name for field in dataclasses.fields(cls))
