"""Implements the port ``Tracer`` with OpenTelemetry's SDK.

Spans are sent to a collector, written to a file, or discarded.
"""

import json
import logging
import os
import random
import secrets
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from opentelemetry.context import Context
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import ReadableSpan, SpanLimits, TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter, SpanExportResult
from opentelemetry.sdk.trace.id_generator import RandomIdGenerator
from opentelemetry.trace import Link, NonRecordingSpan, SpanContext, Status, StatusCode, TraceFlags, set_span_in_context
from opentelemetry.trace import Span as OtelSpan

from flobc.errors import UsageError
from flobc.ports.telemetry import MAX_TRACES, Span, Tracer, get_span_id, get_trace_id

CLOSE_S = 2.0
"""How long writing or sending the last spans may delay the end of a service."""
_FLAGS_AT = 53
"""Where the flags begin in a ``traceparent``, which is 00-TRACE_ID-SPAN_ID-FLAGS."""


class SystemIdGenerator(RandomIdGenerator):
    """Draws ids from the operating system. The SDK uses Python's generator, which a training seeds and restores."""

    def generate_span_id(self) -> int:
        """Return 64 bits that are not all 0."""
        return secrets.randbits(64) or 1

    def generate_trace_id(self) -> int:
        """Return 128 bits that are not all 0."""
        return secrets.randbits(128) or 1


class SdkSpan(Span):
    """A span of the SDK."""

    def __init__(self, span: OtelSpan) -> None:
        self._span = span
        context = span.get_span_context()
        self.trace = (
            f"00-{context.trace_id:032x}-{context.span_id:016x}-{context.trace_flags:02x}" if context.is_valid else ""
        )

    def end(self, **attributes: str | int) -> None:
        """End the span."""
        if not self._span.is_recording():
            return

        if attributes:
            self._span.set_attributes(attributes)
        if "error" in attributes:
            self._span.set_status(Status(StatusCode.ERROR, str(attributes["error"])))
        self._span.end()


class SdkTracer(Tracer):
    """Starts spans of an OpenTelemetry provider.

    The provider decides which spans it records, and writes or sends them.
    """

    def __init__(self, provider: TracerProvider) -> None:
        self._provider = provider
        self._tracer = provider.get_tracer("flobc")

    def start(self, name: str, parent: str = "", links: Sequence[str] = (), **attributes: str | int) -> Span:
        """Start a span."""
        context = Context()  # ignore the library's own current span
        if parent:
            context = set_span_in_context(NonRecordingSpan(_build_context(parent)), context)
        span_links = [Link(_build_context(trace)) for trace in links[:MAX_TRACES] if trace]
        return SdkSpan(self._tracer.start_span(name, context, attributes=attributes, links=span_links))

    def close(self) -> None:
        """Write or send the remaining spans, within ``CLOSE_S``."""
        closing = threading.Thread(target=self._provider.shutdown, name="flobc-traces", daemon=True)
        closing.start()
        closing.join(CLOSE_S)


class IdTracer(Tracer):
    """Gives spans their ids for log lines and other services, but records nothing. It is much faster than the SDK."""

    def __init__(self) -> None:
        self._random = random.Random()  # a task may seed the global generator

    def start(self, name: str, parent: str = "", links: Sequence[str] = (), **attributes: str | int) -> Span:
        """Start a span. As with the SDK's default sampler, it is sampled unless its parent is not."""
        trace_id = get_trace_id(parent) if parent else f"{self._random.randrange(1, 1 << 128):032x}"
        span_id = f"{self._random.randrange(1, 1 << 64):016x}"
        flags = parent[_FLAGS_AT:] or "01"  # 01 means sampled

        span = Span()
        span.trace = f"00-{trace_id}-{span_id}-{flags}"
        return span

    def close(self) -> None:
        """Do nothing, because there are no spans to write."""


def _build_context(trace: str) -> SpanContext:
    return SpanContext(
        int(get_trace_id(trace), 16),
        int(get_span_id(trace), 16),
        is_remote=True,
        trace_flags=TraceFlags(int(trace[_FLAGS_AT:], 16)),
    )


MAX_FILE_BYTES = 64 * 1024 * 1024
"""A file that grows beyond this size is renamed to ``NAME.old``. An earlier ``NAME.old`` is overwritten."""

logger = logging.getLogger(__name__)


class SpanFile(SpanExporter):
    """Appends spans to a file. Processes must not share a file.

    It never raises, because a failure to write traces must not stop a service. Spans that cannot be written are
    reported in the log and dropped.
    """

    def __init__(self, path: Path, max_bytes: int = MAX_FILE_BYTES) -> None:
        self._path = path
        self._max_bytes = max_bytes

    def export(self, spans: Sequence[ReadableSpan]) -> SpanExportResult:
        """Write spans."""
        lines = "".join(json.dumps(describe_span(span)) + "\n" for span in spans)
        try:
            self._path.parent.mkdir(parents=True, exist_ok=True)
            if self._path.exists() and self._path.stat().st_size > self._max_bytes:
                self._path.replace(self._path.with_name(f"{self._path.name}.old"))
            with self._path.open("a", encoding="utf-8") as file:
                file.write(lines)
        except OSError as error:
            logger.warning("%d spans cannot be written to %s: %s", len(spans), self._path, error)
            return SpanExportResult.FAILURE
        return SpanExportResult.SUCCESS


def describe_span(span: ReadableSpan) -> dict[str, Any]:
    """Return a span as it is written to the file. Times are in nanoseconds since 1970."""
    context = span.get_span_context()
    parent = span.parent
    return {
        "name": span.name,
        "trace_id": f"{context.trace_id:032x}" if context else "",
        "span_id": f"{context.span_id:016x}" if context else "",
        "parent_id": f"{parent.span_id:016x}" if parent else "",
        "start_ns": span.start_time,
        "end_ns": span.end_time,
        "service": span.resource.attributes.get("service.name", ""),
        "node": span.resource.attributes.get("service.instance.id", ""),
        "attributes": dict(span.attributes or {}),
        "links": [
            {"trace_id": f"{link.context.trace_id:032x}", "span_id": f"{link.context.span_id:016x}"}
            for link in span.links
        ],
    }


FILE_DELAY_MS = 500
"""Spans are collected for this long, and then written together in the background."""
_ENDPOINTS = ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT")
_PROTOCOLS = ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL")


def open_tracer(service: str, node: str, file: Path | None = None) -> SdkTracer | IdTracer:
    """Return the tracer of a service.

    The library itself reads the standard variables, such as OTEL_TRACES_SAMPLER and OTEL_EXPORTER_OTLP_ENDPOINT. This
    function only checks whether they name a collector.

    Args:
        service: The default for OTEL_SERVICE_NAME.
        node: The default for ``service.instance.id`` in OTEL_RESOURCE_ATTRIBUTES.
        file: Where to write spans too, one JSON object in each line.

    Returns:
        An ``IdTracer`` if there is neither a file nor such a variable.

    Raises:
        UsageError: If an environment variable for tracing is wrong.
    """
    if file is None and not any(name.startswith("OTEL_") for name in os.environ):
        return IdTracer()

    default_resource = Resource({"service.name": service, "service.instance.id": node})
    try:
        provider = TracerProvider(
            id_generator=SystemIdGenerator(),
            resource=default_resource.merge(OTELResourceDetector().detect()),
            shutdown_on_exit=False,
            span_limits=SpanLimits(max_links=MAX_TRACES),
        )
    except ValueError as error:
        raise UsageError(
            f"OTEL_TRACES_SAMPLER or OTEL_TRACES_SAMPLER_ARG is wrong ({error}); correct or unset it."
        ) from error

    endpoint_variable = next((name for name in _ENDPOINTS if os.environ.get(name)), None)
    if endpoint_variable is not None:
        provider.add_span_processor(BatchSpanProcessor(_build_exporter(endpoint_variable)))
    if file is not None:
        provider.add_span_processor(BatchSpanProcessor(SpanFile(file), schedule_delay_millis=FILE_DELAY_MS))
    return SdkTracer(provider)


def _build_exporter(variable: str) -> SpanExporter:
    protocol = next((os.environ[name] for name in _PROTOCOLS if os.environ.get(name)), "grpc")
    if protocol != "grpc":
        raise UsageError(f"Spans are sent over gRPC only, not {protocol!r}; set {variable} to a collector's gRPC port.")
    from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter  # noqa: PLC0415 - an extra

    return OTLPSpanExporter()
