"""Reads the spans that a local system's services wrote, and selects those of one update."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pydantic import TypeAdapter

from flobc.chain.local_system_directory import is_system_directory
from flobc.errors import DataError, UsageError

SUFFIXES = (".jsonl.old", ".jsonl")
_DIGITS = re.compile("[0-9a-fA-F]+")


@dataclass(frozen=True)
class WrittenSpan:
    """A span that a service wrote to a file. ``links`` are the ids of linked traces."""

    node: str
    name: str
    trace_id: str
    span_id: str
    parent_id: str
    start_ns: int
    end_ns: int
    attributes: dict[str, str | int]
    links: frozenset[str]


def get_traces_file(root: Path, node: str) -> Path:
    """Return the file to which a node of a local system writes its spans."""
    return root / "traces" / f"{node}.jsonl"


def read_spans(root: Path) -> list[WrittenSpan]:
    """Return all spans of a local system. **Raises** UsageError when there are none, DataError for damaged files."""
    folder = root / "traces"
    files = sorted(path for path in folder.glob("*") if path.name.endswith(SUFFIXES)) if folder.is_dir() else []
    if not files:
        if not is_system_directory(root):
            raise UsageError(
                f"There is no system in {root}, and only the services of a system write traces; start a new one with: "
                "flobc up --traces --dir DIR"
            )
        raise UsageError(
            f"The services in {root} write no traces; restart them with: flobc down --dir {root} && flobc up --traces "
            f"--dir {root}"
        )
    return [span for path in files for span in _read_file(path)]


def find_update(spans: Iterable[WrittenSpan], digits: str) -> str:
    """Return the update whose id begins with ``digits``. **Raises** UsageError if there is none, or more than one."""
    if not _DIGITS.fullmatch(digits):
        raise UsageError(
            f"An update's id consists of hex digits, not {digits!r}; flobc chain blocks --json shows the ids."
        )
    known = {str(span.attributes["update"]) for span in spans if "update" in span.attributes}
    matches = sorted(update for update in known if update.startswith(digits.lower()))
    if len(matches) == 1:
        return matches[0]
    if not matches:
        raise UsageError(f"No span belongs to an update {digits}; flobc chain blocks --json shows the ids.")
    raise UsageError(f"{len(matches)} updates begin with {digits}; give more digits, for example {matches[0][:16]}.")


def select_update(spans: Iterable[WrittenSpan], update: str) -> list[WrittenSpan]:
    """Return the spans of an update's traces and of all traces linked to them."""
    spans = list(spans)
    own = {span.trace_id for span in spans if span.attributes.get("update") == update}
    joined = own | {span.trace_id for span in spans if span.links & own}
    return [span for span in spans if span.trace_id in joined]


def arrange(spans: Iterable[WrittenSpan]) -> Iterator[tuple[int, WrittenSpan]]:
    """Yield each span with its depth in the tree.

    Parents come before their children, and siblings are sorted by start time.
    """
    ordered = sorted(spans, key=lambda span: span.start_ns)
    known = {span.span_id for span in ordered}
    children: dict[str, list[WrittenSpan]] = {}
    for span in ordered:
        children.setdefault(span.parent_id if span.parent_id in known else "", []).append(span)
    waiting = [(0, span) for span in reversed(children.get("", []))]
    while waiting:
        depth, span = waiting.pop()
        yield depth, span
        waiting += [(depth + 1, child) for child in reversed(children.get(span.span_id, []))]


def _read_file(path: Path) -> Iterator[WrittenSpan]:
    lines = path.read_text(encoding="utf-8").splitlines()
    for number, line in enumerate(lines, 1):
        try:
            yield _build_span(path.name.partition(".")[0], json.loads(line))
        except (ValueError, KeyError, TypeError) as error:
            if number == len(lines):  # still being written
                return
            raise DataError(f"Line {number} of {path} is not a span ({error}); move the file elsewhere.") from error


_SPAN = TypeAdapter(WrittenSpan)


def _build_span(node: str, data: dict[str, Any]) -> WrittenSpan:
    links = [link["trace_id"] for link in data["links"]]
    return _SPAN.validate_python({**data, "node": node, "links": links})
