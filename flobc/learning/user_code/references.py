"""Find the global and enclosed values that a user's functions refer to, without running them."""

import inspect
import sys
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from types import CodeType
from typing import Any


@dataclass
class References:
    """What some code refers to.

    Attributes:
        values: The values other than code, each with the name under which it was found.
        names: All names of variables and attributes in the code.
    """

    values: list[tuple[str, Any]] = field(default_factory=list)
    names: set[str] = field(default_factory=set)


def find_references(*roots: Any) -> References:
    """Follow functions and classes through the user's code. Installed libraries are not searched."""
    references = References()
    pending_values = [("", root) for root in roots]
    seen: dict[int, Any] = {}  # holds each value, so that no other one can get its id
    while pending_values:
        name, value = pending_values.pop()
        if id(value) not in seen:
            seen[id(value)] = value
            pending_values += _visit(name, value, references)
    return references


def _visit(name: str, value: Any, references: References) -> Iterator[tuple[str, Any]]:
    """Add a value, or the names in its code, to ``references``. Yield each value that it refers to, with its name."""
    if inspect.isfunction(value):
        yield from list_enclosed(value)
        if _is_own(value.__module__):
            names = sorted(set(_list_names(value.__code__)))
            references.names.update(names)
            yield from _list_globals(value, names)

    elif inspect.ismethod(value):
        yield name, value.__func__
        yield name, value.__self__
    elif isinstance(value, partial):
        yield from ((name, part) for part in (value.func, *value.args, *value.keywords.values()))
    elif hasattr(type(value), "cache_info") or isinstance(value, staticmethod | classmethod):
        yield name, value.__wrapped__
    elif inspect.isclass(value):
        yield from _list_class_attributes(value)

    elif not inspect.ismodule(value):
        references.values.append((name, value))
        if _is_own(type(value).__module__):
            yield name, type(value)
            yield from getattr(value, "__dict__", {}).items()


def _list_class_attributes(kind: type) -> Iterator[tuple[str, Any]]:
    """Yield the methods and constants that a class has from the user's code."""
    for base in kind.__mro__:
        if _is_own(base.__module__):
            for name, attribute in vars(base).items():
                if callable(attribute) or not name.startswith("__"):
                    yield name, attribute


def list_enclosed(function: Any) -> Iterator[tuple[str, Any]]:
    """Yield the variables of a function's closure, and the defaults of its arguments."""
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # not assigned yet
            yield name, cell.cell_contents
    yield from ((function.__name__, value) for value in function.__defaults__ or ())
    yield from (function.__kwdefaults__ or {}).items()


def _list_globals(function: Any, names: list[str]) -> Iterator[tuple[str, Any]]:
    for name in filter(function.__globals__.__contains__, names):
        value = function.__globals__[name]
        yield name, value
        if inspect.ismodule(value) and _is_own(value.__name__):
            yield from ((key, vars(value)[key]) for key in names if key in vars(value))


def _list_names(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _list_names(constant)


def _is_own(module: str | None) -> bool:
    """Return whether a module is the user's, and not part of FLoBC, of Python or of an installed library."""
    package = (module or "").partition(".")[0]
    if package == "__main__":
        return True
    if package == "flobc" or package in sys.stdlib_module_names:
        return False

    file = getattr(sys.modules.get(package), "__file__", None) or ""
    return "-packages" not in file
