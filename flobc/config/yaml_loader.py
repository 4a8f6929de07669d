"""Parse YAML files into nodes, which know their line numbers, and turn nodes into the data that pydantic checks."""

import json
from dataclasses import dataclass, field
from typing import Any

import yaml

from flobc.config.value_types import MAX_CHARACTERS
from flobc.errors import UsageError

_WIDTH = 120
# With aliases, a short file can describe a tree that is far larger and deeper than its text.
_MAX_VALUES = 100_000
_MAX_DEPTH = 50

Node = yaml.Node


class Located:
    """A value of a file that remembers its node."""

    node: Node


class _Text(str, Located):
    pass


class _List(list[Any], Located):
    pass


class _Map(dict[str, Any], Located):
    pass


@dataclass(frozen=True)
class SourceFile:
    """A YAML file, as error messages need to know it.

    Attributes:
        name: The file's name or path.
        lines: The line of each key, counted from 1, by its path such as ``run.sync``. ``build_data`` fills it.
        what: The kind of file.
        page: The command that shows the documentation of this kind.
    """

    name: str
    lines: dict[str, int] = field(default_factory=dict)
    what: str = "scenario"
    page: str = "`flobc docs simulation`"

    def build_error(self, path: str, sentence: str) -> UsageError:
        """Return an error that names file, line and key.

        If the key is missing, the error names the line of its section.
        """
        section = path
        while section and section not in self.lines:
            section = section.rpartition(".")[0]

        subject = path or f"the {self.what}"
        return UsageError(f"{self.name}:{self.lines.get(section, 1)}: {subject} {sentence}")

    def require(self, holds: object, path: str, sentence: str) -> None:
        """Check a condition about a key.

        Args:
            holds: The condition.
            path: The key, such as ``run.sync``; empty for the whole file.
            sentence: What is wrong and what to do, written to follow the key.

        Raises:
            UsageError: If the condition is false. It names file and line.
        """
        if not holds:
            raise self.build_error(path, sentence)


def parse_document(
    name: str, text: str, what: str = "scenario", page: str = "`flobc docs simulation`"
) -> tuple[SourceFile, Node]:
    """Parse a YAML file into nodes.

    Args:
        name: The file's name, for messages.
        text: Its content.
        what: The kind of file, for messages.
        page: The command that shows the documentation of this kind.

    Returns:
        The file, for later messages, and its root node.

    Raises:
        UsageError: If the text is empty or not YAML. It names the line.
    """
    try:
        root = yaml.compose(text, yaml.SafeLoader)
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        line = 1 if mark is None else mark.line + 1
        problem = getattr(error, "problem", None) or " ".join(str(error).split())
        if (position := text.find("\u00a0")) >= 0:
            problem = f"{problem}, and line {text.count('\n', 0, position) + 1} has a no-break space"
        raise UsageError(f"{name}:{line}: the {what} is not valid YAML: {problem}; fix it there.") from error
    except RecursionError as error:
        raise UsageError(f"{name}:1: the {what} is nested too deeply; use fewer levels.") from error

    if root is None:
        raise UsageError(f"{name}:1: the {what} is empty; {page} shows one.")
    return SourceFile(name, what=what, page=page), root


def join_path(path: str, key: object) -> str:
    """Return the path of a key or an index below ``path``, such as ``run.sync``. The root's path is empty."""
    return f"{path}.{key}" if path else str(key)


def build_data(source: SourceFile, root: Node) -> Located:
    """Return a node as dicts, lists and texts, and record the line of each path in ``source``.

    Scalars stay text, because YAML's own types would turn ``7:3`` into 423 and ``no`` into False.

    Raises:
        UsageError: If a key is given twice, or the tree contains itself or is too large.
    """
    count = 0

    def convert(path: str, node: Node, parents: tuple[Node, ...]) -> Located:
        nonlocal count
        count += 1
        if count > _MAX_VALUES:
            raise source.build_error("", f"has more than {_MAX_VALUES} values; use fewer.")
        source.require(len(parents) < _MAX_DEPTH, "", "is nested too deeply; use fewer levels.")
        source.require(node not in parents, path, "contains itself; remove the alias.")

        data: _Text | _List | _Map
        if isinstance(node, yaml.MappingNode):
            data = _Map()
            for key_node, value_node in node.value:
                key = str(key_node.value)[:MAX_CHARACTERS] if isinstance(key_node, yaml.ScalarNode) else "?"
                key_path = join_path(path, key)
                source.lines[key_path] = key_node.start_mark.line + 1
                source.require(key not in data, key_path, "is given twice; leave one of them out.")
                data[key] = convert(key_path, value_node, (*parents, node))
        elif isinstance(node, yaml.SequenceNode):
            data = _List()
            for index, item in enumerate(node.value):
                item_path = join_path(path, index)
                source.lines[item_path] = item.start_mark.line + 1
                data.append(convert(item_path, item, (*parents, node)))
        else:
            data = _Text(node.value)

        data.node = node
        return data

    return convert("", root, ())


def merge(base: Node, over: Node) -> Node:
    """Return ``base``, changed by ``over``. Two maps are merged key by key. Any other value in ``base`` is replaced."""
    if not isinstance(base, yaml.MappingNode) or not isinstance(over, yaml.MappingNode):
        return over

    # The ``value`` of a map is a list of pairs of nodes, and the ``value`` of a key's node is its text.
    pairs_by_key = {key_node.value: (key_node, value_node) for key_node, value_node in base.value}
    for key_node, value_node in over.value:
        if key_node.value in pairs_by_key:
            _, base_value_node = pairs_by_key[key_node.value]
            pairs_by_key[key_node.value] = (key_node, merge(base_value_node, value_node))
        else:
            pairs_by_key[key_node.value] = (key_node, value_node)
    return yaml.MappingNode(base.tag, list(pairs_by_key.values()), base.start_mark, base.end_mark, flow_style=False)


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


def write_data(data: Any) -> str:
    """Return JSON-like data as the text of a file, with the keys in their order."""
    return yaml.safe_dump(data, sort_keys=False, allow_unicode=True, width=_WIDTH)


def write_node(node: Node) -> str:
    """Return a node as the text of a file."""
    return str(yaml.serialize(node, Dumper=yaml.SafeDumper, allow_unicode=True, width=_WIDTH))
