"""Read YAML files as trees of nodes. Each node knows its line number, so that error messages can name the line."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

from flobc.adapters.filesystem.atomic_files import read_regular
from flobc.did_you_mean import suggest
from flobc.errors import DataError, UsageError

_MAX_BYTES = 1 << 20
_WIDTH = 120

Node = yaml.Node


def is_plain(node: Node) -> bool:
    """Return whether a node is a scalar."""
    return isinstance(node, yaml.ScalarNode)


def is_list(node: Node) -> bool:
    """Return whether a node is a list."""
    return isinstance(node, yaml.SequenceNode)


@dataclass(frozen=True)
class SourceFile:
    """A YAML file: its name and the line of each key. ``what`` names the kind of file in error messages."""

    name: str
    lines: dict[str, int] = field(default_factory=dict)
    what: str = "scenario"

    def note(self, path: str, node: Node) -> None:
        """Remember the line of the value at ``path``."""
        self.lines[path] = node.start_mark.line + 1

    def build_error(self, path: str, sentence: str) -> UsageError:
        """Return an error that names file, line and key.

        If the key is missing, the error names the line of its section.
        """
        near = path
        while near and near not in self.lines:
            near = near.rpartition(".")[0]
        return UsageError(f"{self.name}:{self.lines.get(near, 1)}: {path or f'the {self.what}'} {sentence}")

    def require(self, holds: object, path: str, sentence: str) -> None:
        """Check a condition. **Raises** the UsageError of ``build_error`` if it is false."""
        if not holds:
            raise self.build_error(path, sentence)

    def read_map(self, path: str, node: Node, known: tuple[str, ...]) -> Iterator[tuple[str, Node]]:
        """Yield each key of a map with its value, and record its line.

        **Raises** UsageError for unknown or duplicate keys.
        """
        if not isinstance(node, yaml.MappingNode):
            raise self.build_error(path, f"must be a map of keys, which are {', '.join(known)}.")
        seen: set[str] = set()
        for name, value in node.value:
            key = str(name.value) if isinstance(name, yaml.ScalarNode) else "?"
            key_path = f"{path}.{key}" if path else key
            self.note(key_path, name)
            if key not in known:
                of = f"{path} has" if path else f"{'An' if self.what[0] in 'aeiou' else 'A'} {self.what} has"
                sentence = f"is not a known key{suggest(key, known)} {of} {', '.join(known)}."
                raise self.build_error(key_path, sentence)
            if key in seen:
                raise self.build_error(key_path, "is given twice; leave one of them out.")
            seen.add(key)
            yield key, value

    def read_list(self, path: str, node: Node, of: str) -> Iterator[tuple[str, Node]]:
        """Yield each item of a list with its path. **Raises** UsageError if the node is not a list."""
        if not isinstance(node, yaml.SequenceNode):
            raise self.build_error(path, f"must be a list of {of}.")
        for index, item in enumerate(node.value):
            key_path = f"{path}.{index}"
            self.note(key_path, item)
            yield key_path, item

    def read_text(self, path: str, node: Node, expected: str) -> str:
        """Return a scalar as text. **Raises** UsageError for a map, a list or an empty value."""
        if not isinstance(node, yaml.ScalarNode):
            actual = "a list" if isinstance(node, yaml.SequenceNode) else "a map"
            raise self.build_error(path, f"must be {expected}, not {actual}.")
        if not node.value:
            raise self.build_error(path, f"must be {expected}, but nothing is given.")
        return str(node.value)


def load_text(path: Path, what: str = "scenario", page: str = "docs/simulation.md") -> str:
    """Return the text of a file. **Raises** DataError if it cannot be read.

    Error messages contain ``what``, the kind of file, and ``page``, the documentation page with an example.
    """
    if path.is_dir():
        raise DataError(f"{path} is a directory, not a {what}; name the file in it.")
    try:
        data = read_regular(path, _MAX_BYTES)
    except OSError as error:
        raise DataError(f"Cannot read the {what} {path}: {error.strerror}; check the path.") from error
    if data is None:
        raise DataError(f"There is no {what} {path}; {page} shows one.")
    try:
        return data.decode()
    except UnicodeDecodeError as error:
        raise DataError(f"The {what} {path} is not UTF-8 text ({error}); save it as UTF-8.") from error


def parse_document(
    name: str, text: str, what: str = "scenario", page: str = "docs/simulation.md"
) -> tuple[SourceFile, Node]:
    """Parse the YAML ``text`` of the file ``name``. Return the file, and the root node of the text.

    **Raises** UsageError that names the line.
    """
    try:
        root = yaml.compose(text, yaml.SafeLoader)
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        line = 1 if mark is None else mark.line + 1
        problem = getattr(error, "problem", None) or " ".join(str(error).split())
        raise UsageError(f"{name}:{line}: the {what} is not valid YAML: {problem}; fix it there.") from error
    except RecursionError as error:
        raise UsageError(f"{name}:1: the {what} is nested too deeply; use fewer levels.") from error
    if root is None:
        raise UsageError(f"{name}:1: the {what} is empty; {page} shows one.")
    return SourceFile(name, what=what), root


def require_tree(source: SourceFile, path: str, node: Node) -> Node:
    """Return ``node`` if it is a map, and record its lines. **Raises** UsageError for other nodes or duplicate keys."""
    if not isinstance(node, yaml.MappingNode):
        raise source.build_error(path, "must be a map of keys.")
    names = tuple(str(name.value) for name, _ in node.value)
    for name, value in source.read_map(path, node, names):
        if isinstance(value, yaml.MappingNode):
            require_tree(source, f"{path}.{name}", value)
    return node


def list_items(node: Node) -> list[tuple[Node, Node]]:
    """Return the keys and values of a map as nodes; an empty list for any other node."""
    return list(node.value) if isinstance(node, yaml.MappingNode) else []


def merge(base: Node, over: Node) -> Node:
    """Return ``base``, changed by ``over``. Two maps are merged key by key. Any other value in ``base`` is replaced."""
    if not isinstance(base, yaml.MappingNode) or not isinstance(over, yaml.MappingNode):
        return over
    merged = {name.value: (name, value) for name, value in base.value}
    for name, value in over.value:
        before = merged.get(name.value)
        merged[name.value] = (name, value if before is None else merge(before[1], value))
    return yaml.MappingNode(base.tag, list(merged.values()), base.start_mark, base.end_mark, flow_style=False)


def build_node(data: Any) -> Node:
    """Return JSON-like data (maps, lists, scalars) as a node."""
    node: Node = yaml.compose(json.dumps(data), yaml.SafeLoader)  # type: ignore[assignment]  # JSON is YAML, never empty
    return node


def nest(path: str, node: Node) -> Node:
    """Return nested maps that contain only ``node``, at a path such as ``run.sync``."""
    for name in reversed(path.split(".")):
        key = yaml.ScalarNode("tag:yaml.org,2002:str", name, node.start_mark, node.end_mark)
        node = yaml.MappingNode("tag:yaml.org,2002:map", [(key, node)], node.start_mark, node.end_mark)
    return node


def write_node(node: Node) -> str:
    """Return a node as the text of a file."""
    return str(yaml.serialize(node, Dumper=yaml.SafeDumper, allow_unicode=True, width=_WIDTH))
