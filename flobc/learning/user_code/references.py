"""Find the global and enclosed values that a user's functions refer to, without running them."""

from __future__ import annotations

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
    """The ``values`` other than code, each with its name, and all ``names`` of variables and attributes in the code."""

    values: list[tuple[str, Any]] = field(default_factory=list)
    names: set[str] = field(default_factory=set)


def find_references(*roots: Any) -> References:
    """Follow functions and classes through the user's code. Installed libraries are not searched."""
    found = References()
    waiting = [("", root) for root in roots]
    seen: dict[int, Any] = {}
    while waiting:
        name, value = waiting.pop()
        if id(value) in seen:
            continue
        seen[id(value)] = value
        if inspect.isfunction(value):
            waiting += list_enclosed(value)
            if _is_own(value.__module__):
                names = sorted(set(_list_names(value.__code__)))
                found.names.update(names)
                waiting += _list_globals(value, names)
        elif inspect.ismethod(value):
            waiting += [(name, value.__func__), (name, value.__self__)]
        elif isinstance(value, partial):
            waiting += [(name, each) for each in (value.func, *value.args, *value.keywords.values())]
        elif hasattr(type(value), "cache_info") or isinstance(value, staticmethod | classmethod):
            waiting.append((name, value.__wrapped__))
        elif inspect.isclass(value):
            members = (item for kind in value.__mro__ if _is_own(kind.__module__) for item in vars(kind).items())
            waiting += [(key, member) for key, member in members if callable(member) or not key.startswith("__")]
        elif not inspect.ismodule(value):
            found.values.append((name, value))
            if _is_own(type(value).__module__):
                waiting += [(name, type(value)), *getattr(value, "__dict__", {}).items()]
    return found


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
    package = (module or "").partition(".")[0]
    file = getattr(sys.modules.get(package), "__file__", None) or ""
    return package == "__main__" or not (package in ("flobc", *sys.stdlib_module_names) or "-packages" in file)
