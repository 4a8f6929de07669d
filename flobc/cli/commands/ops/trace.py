"""``flobc ops trace``: show the path of one update through all services."""

from __future__ import annotations

import json
from pathlib import Path

from flobc.cli.click_extensions import argument, command
from flobc.cli.output import Console, print_table
from flobc.cli.shared_options import system_option
from flobc.config.value_types import text
from flobc.ops.local.traces import WrittenSpan, arrange, find_update, read_spans, select_update

_TRACE_TITLES = ("service", "span", "began ms", "took ms", "what")
_SHOWN = ("height", "score", "fault", "batch", "size_bytes", "error")


@command(example="ops trace --dir chain 3f9ac2")
@argument("digits", text("hex digits", metavar="UPDATE"))
@system_option(required=True)
def trace(digits: str, root: Path, console: Console) -> None:
    """Show the path of one update through all services, with times.

    UPDATE is the update's id, or its first digits. The system must have been started with flobc up --traces.
    """
    spans = read_spans(root)
    update = find_update(spans, digits)
    arranged = list(arrange(select_update(spans, update)))
    start_ns = min(span.start_ns for _, span in arranged)
    if console.json:
        for depth, span in arranged:
            print(json.dumps(describe_span(depth, span, start_ns)))
        return
    print(f"update {update}")
    print_table(_TRACE_TITLES, (build_row(depth, span, start_ns) for depth, span in arranged))


def describe_span(depth: int, span: WrittenSpan, start_ns: int) -> dict[str, object]:
    """Return a span as JSON data; times are in milliseconds since the first span began."""
    return {
        "service": span.node,
        "name": span.name,
        "depth": depth,
        "start_ms": (span.start_ns - start_ns) / 1e6,
        "duration_ms": (span.end_ns - span.start_ns) / 1e6,
        "trace_id": span.trace_id,
        "span_id": span.span_id,
        "parent_id": span.parent_id,
        "links": sorted(span.links),
        "attributes": span.attributes,
    }


def build_row(depth: int, span: WrittenSpan, start_ns: int) -> tuple[str, ...]:
    """Return a span's table row."""
    what = ", ".join(f"{name} {span.attributes[name]}" for name in _SHOWN if name in span.attributes)
    began = (span.start_ns - start_ns) / 1e6
    took = (span.end_ns - span.start_ns) / 1e6
    return span.node, "  " * depth + span.name, f"{began:.1f}", f"{took:.1f}", what
