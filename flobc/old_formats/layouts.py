"""Decode the data of any protocol version that this release reads (CHAIN-40).

Theory of operation: the canonical encoding depends only on a class's fields and their types. For an earlier version,
``get_class`` derives a subclass of today's class with the fields of that version. Its instances have today's methods,
and encode to their stored bytes. So all code that hashes a value or checks its signature works on them unchanged.
"""

import dataclasses
import functools
import operator
import types
import typing
from collections.abc import Iterator
from typing import Annotated, Any, Literal, cast

from flobc.old_formats.changes import CHANGES, Added, Change, Removed
from flobc.protocol.encoding import Codes, decode
from flobc.protocol.genesis import Genesis, decode_genesis, validate_genesis, validate_model_and_members
from flobc.protocol.parameter_fields import validate_parameters
from flobc.protocol.versions import PROTOCOL_VERSION, is_current_protocol, is_readable


def decode_stored[T](cls: type[T], data: bytes, version: int) -> T:
    """Decode bytes of a protocol version that this release reads.

    Raises:
        RemoteProtocolError: The bytes break a WIRE rule.
    """
    return decode(get_class(cls, version), data)


def decode_stored_genesis(data: bytes, source: str, release: str | None = None) -> Genesis:
    """Return a genesis for reading its chain. Whatever applies rules to a chain must use ``decode_genesis``.

    Args:
        data: The encoded genesis.
        source: Where the bytes were read, for messages.
        release: The release that the source names as its writer, if any.

    Raises:
        VersionError: This release cannot read the genesis's protocol version.
        RemoteProtocolError: The bytes are damaged.
    """
    version = int.from_bytes(data[:2], "big")
    return decode_stored(Genesis, data, version) if is_readable(version) else decode_genesis(data, source, release)


def validate_stored_genesis(genesis: Genesis) -> None:
    """Check a genesis for reading its chain. Of an earlier version's params, readers compute only with the noise.

    Raises:
        UsageError: The genesis is invalid.
    """
    if is_current_protocol(genesis.version):
        validate_genesis(genesis)
    else:
        validate_model_and_members(genesis)
        validate_parameters(genesis.params.privacy)


def get_class[T](cls: type[T], version: int) -> type[T]:
    """Return the dataclass that has the layout of ``cls`` in a protocol version that this release reads."""
    return cls if is_current_protocol(version) else cast("type[T]", _derive(cast("Any", cls), version))


def convert[T](value: T, version: int) -> T:
    """Return a flat record in the layout of a protocol version, without the fields that were added since."""
    cls: Any = get_class(type(value), version)
    return cast("T", cls(**{item.name: getattr(value, item.name) for item in dataclasses.fields(cls)}))


def has_field(value: Any, name: str) -> bool:
    """Return whether the protocol version of a decoded value stores this field."""
    return any(item.name == name for item in dataclasses.fields(value))


def list_later_fields(version: int) -> list[str]:
    """Return the fields that a protocol version lacks, each as ``Class.field``."""
    return [
        f"{name}.{change.name}"
        for later in range(PROTOCOL_VERSION, version, -1)
        for name, changes in CHANGES.get(later, {}).items()
        for change in changes
        if isinstance(change, Added)
    ]


def list_members(cls: type[Any], name: str, version: int) -> tuple[Any, ...]:
    """Return what each code of an enumerated field stands for in a protocol version."""
    hint = _list_fields(get_class(cls, version))[name]
    if typing.get_origin(hint) is Annotated:
        codes: Codes = typing.get_args(hint)[1]
        return codes.members
    return tuple(hint)


def _list_fields(cls: type[Any]) -> dict[str, Any]:
    hints = typing.get_type_hints(cls, include_extras=True)
    return {item.name: hints[item.name] for item in dataclasses.fields(cls)}


def _list_changes(name: str, version: int) -> Iterator[Change]:
    """Yield what the versions after this one have changed in a class, the newest version first."""
    for later in range(PROTOCOL_VERSION, version, -1):
        yield from CHANGES.get(later, {}).get(name, ())


@functools.cache
def _derive(today: type[Any], version: int) -> type[Any]:
    """Return a subclass with the fields of an earlier version, or the class itself if they are the same."""
    fields = _list_fields(today)
    values = {}
    for change in _list_changes(today.__name__, version):
        if isinstance(change, Added):
            del fields[change.name]
            values[change.name] = change.value
        elif isinstance(change, Removed):
            items = list(fields.items())
            items.insert(list(fields).index(change.after) + 1, (change.name, change.hint))
            fields = dict(items)
        else:
            fields[change.name] = change.hint

    fields = {name: _derive_hint(hint, version) for name, hint in fields.items()}
    if fields == _list_fields(today):
        return today

    # It keeps the name, because digests and signatures are tagged with it (WIRE-7). The stored class comes first, so
    # that its fields count, and not today's.
    stored = dataclasses.make_dataclass(today.__name__, fields.items(), frozen=True)
    return type(today.__name__, (stored, today), values)


def _derive_hint(hint: Any, version: int) -> Any:
    """Return a type in which each dataclass is that of an earlier version."""
    if isinstance(hint, type) and dataclasses.is_dataclass(hint):
        return _derive(hint, version)

    origin = typing.get_origin(hint)
    if origin in (None, Annotated, Literal):
        return hint
    arguments = tuple(_derive_hint(argument, version) for argument in typing.get_args(hint))
    return functools.reduce(operator.or_, arguments) if origin is types.UnionType else origin[arguments]
