"""Convert YAML nodes to frozen dataclasses. The metadata of each field contains the function that reads its value."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from flobc.config.value_types import MAX_CHARACTERS, ValueType
from flobc.config.yaml_loader import Node, SourceFile
from flobc.errors import UsageError

T = TypeVar("T")
Read = Callable[[SourceFile, str, Node], Any]
_READ = "read"


def plain(kind: ValueType) -> Read:
    """Return a function that reads a scalar of this kind."""
    return lambda source, path, node: read_plain(source, path, node, kind)


def key(kind: ValueType, default: Any = dataclasses.MISSING) -> Any:
    """Return a field for a scalar. If the field has no default, files must contain its key."""
    return dataclasses.field(default=default, metadata={_READ: plain(kind)})


def keys(kind: ValueType) -> Any:
    """Return a field for a list of scalars."""
    return listed(plain(kind), "values")


def section(cls: type[Any]) -> Any:
    """Return a field for a nested map."""
    return custom(lambda source, path, node: read_record(source, path, node, cls), cls)


def sections(cls: type[Any]) -> Any:
    """Return a field for a list of maps."""
    return listed(lambda source, path, node: read_record(source, path, node, cls), "maps")


def listed(read: Read, of: str) -> Any:
    """Return a field for a list.

    The function ``read`` converts each item. ``of``: what error messages call the items.
    """
    return custom(
        lambda source, path, node: tuple(read(source, *item) for item in source.read_list(path, node, of)), ()
    )


def custom(read: Read, default: Any) -> Any:
    """Return a field whose value is converted by the function ``read``.

    If ``default`` is a function, it is called to create the default.
    """
    given: dict[str, Any] = {"default_factory" if callable(default) else "default": default}
    return dataclasses.field(**given, metadata={_READ: read})


def read_plain(source: SourceFile, path: str, node: Node, kind: ValueType) -> Any:
    """Return the value of a scalar. **Raises** UsageError that names line and key."""
    given = source.read_text(path, node, kind.expected)
    if len(given) > MAX_CHARACTERS:
        raise source.build_error(path, f"must be {kind.expected}, not {given[:MAX_CHARACTERS]}...")
    try:
        return kind.read("", given)
    except UsageError as error:
        sentence = str(error).lstrip()
        if not sentence.startswith("must be "):
            sentence = f"cannot be {given!r}: {sentence}"
        raise source.build_error(path, sentence) from error


def list_reads(cls: type[Any]) -> dict[str, Read]:
    """Return the function that reads each field of a dataclass, by the field's name."""
    return {item.name: item.metadata[_READ] for item in dataclasses.fields(cls) if _READ in item.metadata}


def read_values(source: SourceFile, path: str, node: Node, reads: Mapping[str, Read]) -> dict[str, Any]:
    """Return the values of a map by name. **Raises** UsageError for a wrong, duplicate or unknown key."""
    # ``from`` is a Python keyword and cannot name a field, so the key ``from`` belongs to the field ``from_``
    names = {name.rstrip("_"): name for name in reads}
    return {
        names[name]: reads[names[name]](source, f"{path}.{name}" if path else name, value)
        for name, value in source.read_map(path, node, tuple(names))
    }


def read_record(source: SourceFile, path: str, node: Node, cls: type[T], reads: Mapping[str, Read] | None = None) -> T:
    """Convert a map to the dataclass ``cls``.

    ``reads`` has a reader for each field (default: the readers in the fields' metadata).

    **Raises** UsageError for a wrong, duplicate, missing or unknown key.
    """
    values = read_values(source, path, node, reads or list_reads(cls))
    for item in dataclasses.fields(cls):  # type: ignore[arg-type]
        is_needed = item.default is dataclasses.MISSING and item.default_factory is dataclasses.MISSING
        if is_needed and item.name not in values:
            raise source.build_error(path, f"lacks the key {item.name.rstrip('_')}; add it.")
    return cls(**values)
