"""Describe the layout of a class: its fields with their types, which is all that its encoding depends on."""

import dataclasses
import enum
import typing
from collections.abc import Iterator
from typing import Any, Literal

from flobc.protocol.encoding import I32, I64, U8, U16, U32, U64, U128, Digest, Signature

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
    for name, simple in _SIMPLE.items():
        if simple == hint:
            return name

    origin = typing.get_origin(hint)
    arguments = typing.get_args(hint)
    if origin is Literal:
        return f"choice {'|'.join(arguments)}"
    if origin is None:
        return str(hint.__name__)

    if type(None) in arguments:
        kind = "optional"
    elif origin is tuple:
        kind = "tuple"
    else:
        kind = "dict"
    inner = [_describe_type(argument) for argument in arguments if argument not in (type(None), ...)]
    return " ".join([kind, *inner])
