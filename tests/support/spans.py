"""Spans in memory, and whether they hang together."""

import json
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from pydantic import TypeAdapter

from flobc.adapters.opentelemetry import SdkTracer
from flobc.adapters.opentelemetry.tracer import SystemIdGenerator, describe_span

TRACE = f"00-{'a' * 32}-{'b' * 16}-01"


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


_SPAN = TypeAdapter(WrittenSpan)


def _build_span(node: str, data: dict[str, Any]) -> WrittenSpan:
    links = [link["trace_id"] for link in data["links"]]
    return _SPAN.validate_python({**data, "node": node, "links": links})


def read_spans(root: Path) -> list[WrittenSpan]:
    """Return the spans that the services of a local system have written, without a last line that is incomplete."""
    files = (root / "traces").glob("*.jsonl")
    return [_build_span(path.stem, json.loads(line)) for path in files for line in path.read_text().split("\n")[:-1]]


def select_update(spans: Iterable[WrittenSpan], update: str) -> list[WrittenSpan]:
    """Return the spans of an update's traces and of all traces linked to them."""
    spans = list(spans)
    own = {span.trace_id for span in spans if span.attributes.get("update") == update}
    joined = own | {span.trace_id for span in spans if span.links & own}
    return [span for span in spans if span.trace_id in joined]


class KeptSpans:
    """A tracer, and what was ended by it so far."""

    def __init__(self) -> None:
        self._kept = InMemorySpanExporter()
        provider = TracerProvider(shutdown_on_exit=False, id_generator=SystemIdGenerator())
        provider.add_span_processor(SimpleSpanProcessor(self._kept))
        self.tracer = SdkTracer(provider)

    def list_spans(self) -> list[WrittenSpan]:
        return [_build_span("memory", describe_span(span)) for span in self._kept.get_finished_spans()]


def is_connected(spans: Iterable[WrittenSpan]) -> bool:
    """Whether every span can be reached from every other one by parents and by links to traces."""
    spans = list(spans)
    groups = [{span.span_id, span.parent_id, *span.links} - {""} | {span.trace_id} for span in spans]
    reached = groups.pop(0)
    while touching := [group for group in groups if group & reached]:
        reached = reached.union(*touching)
        groups = [group for group in groups if group not in touching]
    return not groups


def find_orphans(spans: Iterable[WrittenSpan]) -> list[WrittenSpan]:
    """Spans whose parent is none of them."""
    spans = list(spans)
    known = {span.span_id for span in spans}
    return [span for span in spans if span.parent_id and span.parent_id not in known]
