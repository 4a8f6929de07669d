"""Read and write values in the layouts of earlier protocol versions (CHAIN-40).

**Theory of operation.** A *layout* lists the fields of a class with their types, which is all that the canonical
encoding depends on. ``make version`` stores the layouts of each release in ``releases.py``. Where a stored layout
differs from today's class, ``get_class`` derives a subclass with the stored fields. Its instances encode to their old
bytes, so digests and signatures hold. They have today's methods, and the default of each field that was added since.
"""

from __future__ import annotations

import dataclasses
import enum
import functools
import typing
from collections.abc import Iterator, Mapping
from typing import Any, Literal, TypeVar, cast

from flobc.protocol.encoding import I32, I64, U8, U16, U32, U64, U128, Digest, Signature
from flobc.protocol.versions import is_current

T = TypeVar("T")

_SIMPLE: dict[str, Any] = {
    "U8": U8,
    "U16": U16,
    "U32": U32,
    "U64": U64,
    "U128": U128,
    "I32": I32,
    "I64": I64,
    "int": int,
    "bool": bool,
    "bytes32": Digest,
    "bytes64": Signature,
    "bytes": bytes,
    "str": str,
}


def describe_layouts(*roots: type[Any]) -> dict[str, tuple[str, ...]]:
    """Return the layouts of these dataclasses, and of all classes in their fields, by name.

    A field is its name, and its type in prefix notation. A member of an enumeration is its name and its number.

    >>> from flobc.protocol.blocks import InclusionProof
    >>> describe_layouts(InclusionProof)
    {'InclusionProof': ('index U32', 'path tuple bytes32')}
    """
    return {cls.__name__: _describe_class(cls) for root in roots for cls in _list_classes(root)}


def get_class(cls: type[T], version: int) -> type[T]:
    """Return the class that has the layout of ``cls`` in a protocol version, which must be readable."""
    return cls if is_current(version) else cast("type[T]", _derive(cls.__name__, cast("Any", cls), version))


def _list_fields(cls: type[Any]) -> dict[str, Any]:
    hints = typing.get_type_hints(cls, include_extras=True)
    return {item.name: hints[item.name] for item in dataclasses.fields(cls)}


def _list_classes(hint: Any) -> Iterator[type[Any]]:
    """Yield the dataclasses and enumerations in a type, also those within others."""
    inner = typing.get_args(hint)
    if isinstance(hint, type) and dataclasses.is_dataclass(hint):
        inner = tuple(_list_fields(hint).values())
        yield hint
    elif isinstance(hint, enum.EnumType):
        yield hint
    for each in inner:
        yield from _list_classes(each)


def _describe_class(cls: type[Any]) -> tuple[str, ...]:
    if issubclass(cls, enum.IntEnum):
        return tuple(f"{member.name} {member.value}" for member in cls)
    return tuple(f"{name} {_describe_type(hint)}" for name, hint in _list_fields(cls).items())


def _describe_type(hint: Any) -> str:
    origin = typing.get_origin(hint)
    arguments = typing.get_args(hint)
    if name := next((name for name, simple in _SIMPLE.items() if simple == hint), None):
        return name
    if origin is Literal:
        return f"choice {'|'.join(arguments)}"
    if origin is None:
        return str(hint.__name__)
    kind = "optional" if type(None) in arguments else "tuple" if origin is tuple else "dict"
    return " ".join((kind, *(_describe_type(each) for each in arguments if each not in (type(None), ...))))


@functools.cache
def _derive(name: str, today: type[Any] | None, version: int) -> type[Any]:
    """Return the class ``name`` of an earlier version. ``today`` is None if this version no longer has it."""
    from flobc.protocol.releases import LAYOUTS  # noqa: PLC0415 - no running node needs them

    if today is not None and issubclass(today, enum.IntEnum):  # a member keeps its number in all versions
        return today
    known = {cls.__name__: cls for cls in _list_classes(today)}
    fields = {next(words): _read_type(words, known, version) for words in _split(LAYOUTS[version][name])}
    if today is not None and list(fields.items()) == list(_list_fields(today).items()):
        return today
    stored = dataclasses.make_dataclass(name, fields.items(), frozen=True)
    if today is None:
        return stored
    # Other defaults are attributes of the class already.
    factories = {item.name: item.default_factory for item in dataclasses.fields(today) if item.name not in fields}
    return type(name, (stored, today), {key: make() for key, make in factories.items() if callable(make)})


def _split(layout: tuple[str, ...]) -> list[Iterator[str]]:
    return [iter(field.split()) for field in layout]


def _read_type(words: Iterator[str], known: Mapping[str, Any], version: int) -> Any:
    word = next(words)
    if word in _SIMPLE:
        return _SIMPLE[word]
    if word == "choice":
        return cast("Any", Literal)[tuple(next(words).split("|"))]
    if word not in ("optional", "tuple", "dict"):
        return _derive(word, known.get(word), version)
    item = _read_type(words, known, version)
    if word == "dict":
        return cast("Any", dict)[item, _read_type(words, known, version)]
    return item | None if word == "optional" else cast("Any", tuple)[item, ...]
