"""The digest of a rule that a program gives as a function, for example in a notebook (CHAIN-32).

Such a function has no file. Its digest covers its bytecode, its arguments, and the variables and functions that it
reads. So it is the same after a restart of the notebook, as long as the cells and the version of Python are. As with a
file, installed libraries count only by name.
"""

import dis
import hashlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any

_DATA = (str, bytes, int, float, list, tuple, dict)


def find_function(rule: Callable[..., Any]) -> Any:
    """Return the function or class that defines a rule, which may be a ``functools.partial`` or another object."""
    while isinstance(rule, partial):
        rule = rule.func
    return rule if hasattr(rule, "__name__") else type(rule)


def compute_function_digest(rule: Callable[..., Any]) -> bytes:
    """Return the SHA-256 of what a rule's results depend on.

    Examples:
        >>> def scale_by(factor):
        ...     return lambda context: factor * context.vectors[0]
        >>> [compute_function_digest(scale_by(1)) == compute_function_digest(scale_by(other)) for other in (1, 2)]
        [True, False]
    """
    return _hash(rule, getattr(find_function(rule), "__module__", ""), ())


def _hash(value: Any, module: str, enclosing: tuple[int, ...]) -> bytes:
    """Hash a value with its parts. ``module`` is the rule's, and ``enclosing`` has the ids of the values around it."""
    if isinstance(value, bytes):
        data = value
    elif isinstance(value, str | int | float | complex | range | slice | None):
        data = repr(value).encode()
    elif id(value) in enclosing:  # it contains itself
        data = b""
    else:
        parts = [_hash(part, module, (*enclosing, id(value))) for part in _list_parts(value, module)]
        data = b"".join(sorted(parts) if isinstance(value, set | frozenset) else parts)

    return hashlib.sha256(type(value).__name__.encode() + b"\0" + data).digest()


def _list_parts(value: Any, module: str) -> Iterator[Any]:
    """Yield what a value consists of. Only the user's own functions and classes are taken apart."""
    is_own = getattr(value, "__module__", None) in (module, "__main__")

    if isinstance(value, list | tuple | set | frozenset):
        yield from value
    elif isinstance(value, dict):
        yield from value.items()
    elif isinstance(value, partial):
        yield from (value.func, value.args, sorted(value.keywords.items()))
    elif isinstance(value, MethodType):
        yield from (value.__func__, value.__self__)
    elif isinstance(value, CodeType):
        yield from (value.co_code, value.co_consts, value.co_names)
    elif is_own and isinstance(value, FunctionType):
        yield from _list_function_parts(value)
    elif is_own:
        yield from _list_own_object_parts(value)
    else:
        yield from _list_library_object_parts(value)


def _list_function_parts(function: FunctionType) -> Iterator[Any]:
    yield from (function.__code__, function.__defaults__, function.__kwdefaults__)

    for name in _list_globals(function.__code__):
        yield function.__globals__.get(name)

    for cell in function.__closure__ or ():
        with suppress(ValueError):  # the variable has no value yet
            yield cell.cell_contents


def _list_own_object_parts(value: Any) -> Iterator[Any]:
    """Yield the bases of a user's class, or the class of its instance, and then the attributes."""
    yield value.__bases__ if isinstance(value, type) else type(value)

    for name, attribute in getattr(value, "__dict__", {}).items():
        if not name.startswith("__") or callable(attribute):
            yield name, attribute


def _list_library_object_parts(value: Any) -> Iterator[Any]:
    """Yield the data of a library's object, or only the name of its function, class or module."""
    if hasattr(value, "tolist") and not isinstance(value, type | ModuleType):  # arrays and tensors
        yield repr(value.tolist())
    elif hasattr(value, "__name__"):
        yield value.__name__
    elif callable(getattr(value, "state_dict", None)):  # a torch module
        yield value.state_dict()
    else:  # such as parsed options. What is private to a library, such as a cache, changes by itself.
        for name, attribute in getattr(value, "__dict__", {}).items():
            if not name.startswith("_") and isinstance(attribute, (*_DATA, type(value))):
                yield name, attribute


def _list_globals(code: CodeType) -> Iterator[str]:
    yield from (each.argval for each in dis.get_instructions(code) if each.opname in ("LOAD_GLOBAL", "LOAD_NAME"))
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _list_globals(constant)
