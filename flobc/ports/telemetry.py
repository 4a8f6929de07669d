"""Ports: metrics, traces, and log entries for the stages of a round.

A span is identified by a ``traceparent``, as in W3C Trace Context. This text contains the trace id, the span id and a
flag that says whether the trace is recorded. It is sent in Kafka headers and gRPC metadata, and written to logs. An
empty string means "no trace".
"""

import contextlib
import logging
import re
from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from typing import Literal


class Meter:
    """Interface for recording metrics. This base class records nothing.

    Its methods may be called from any thread and never raise.
    """

    def add(self, name: str, amount: float = 1, **labels: str) -> None:
        """Add ``amount`` to a counter or a gauge."""

    def set(self, name: str, value: float, **labels: str) -> None:
        """Set a gauge to ``value``."""

    def clear(self, name: str) -> None:
        """Remove all series of a gauge that has labels."""

    def observe(self, name: str, value: float, **labels: str) -> None:
        """Add a value to a histogram."""


PeerFault = Literal["wrong", "slow", "behind", "missing", "unreachable"]
"""Why a client has left a ledger or validator for another one (CHAIN-58)."""
_PEER_FAULTS: dict[PeerFault, str] = {
    "wrong": "gave a wrong answer",
    "slow": "was too slow",
    "behind": "lacks blocks that another one has",
    "missing": "lacks data that another one has",
    "unreachable": "did not answer",
}


def describe_peer_fault(address: str, fault: PeerFault) -> str:
    """Return the sentence about a server that a client has left."""
    return f"The server at {address} {_PEER_FAULTS[fault]}, so the others are used instead."


class PeerReports:
    """Interface for reporting the faults of gRPC peers. This base class reports nothing.

    Its methods may be called from any thread and never raise.
    """

    def on_server_left(self, address: str, fault: PeerFault) -> None:
        """Note that a client has left the server at ``address`` for another one."""

    def on_overload(self, client: str) -> None:
        """Note that a server is overloaded, and that this ``client`` has the largest share of it (CHAIN-59)."""


NO_PEER_REPORTS = PeerReports()

MAX_TRACES = 128
"""Largest number of traces that one record may carry, or that one span may link to. Further ones are ignored."""
_FORM = re.compile(rb"(?!ff)[0-9a-f]{2}-(?!0{32})([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-([0-9a-f]{2})")
_current: ContextVar[str] = ContextVar("flobc_trace", default="")


class Span:
    """A running span: one piece of work in a trace. This base class records nothing."""

    trace = ""
    """The span's ``traceparent``, for child spans and links."""

    def end(self, **attributes: str | int) -> None:
        """End the span. An attribute ``error`` marks the span as failed. A second call has no effect."""


class Tracer:
    """Interface for starting spans. This base class records nothing.

    Its methods may be called from any thread and never raise.
    """

    def start(self, name: str, parent: str = "", links: Sequence[str] = (), **attributes: str | int) -> Span:
        """Start a span, which the caller must end.

        Args:
            name: The kind of work, such as ``train``.
            parent: The ``traceparent`` of the span's parent. If it is empty, the span starts a new trace.
            links: The ``traceparent`` values of other spans that led to this one.
            **attributes: What the span records, such as the update's id.
        """
        return NO_SPAN


SILENCE = Meter()
NO_SPAN = Span()
NO_TRACES = Tracer()


def read_traceparent(value: object) -> str:
    """Return the ``traceparent`` in a received header, or "" if it is invalid. An invalid header is never an error.

    The version is ignored, as the standard requires. Longer values of later versions are not accepted.
    """
    match = _FORM.fullmatch(value) if isinstance(value, bytes) else None
    if match is None:
        return ""

    trace_id, span_id, flags = (group.decode() for group in match.groups())
    return f"00-{trace_id}-{span_id}-{flags}"


def get_trace_id(trace: str) -> str:
    """Return the trace id, 32 hex digits that all spans of a trace share."""
    return trace[3:35]


def get_span_id(trace: str) -> str:
    """Return the span id, 16 hex digits."""
    return trace[36:52]


def get_current_trace() -> str:
    """Return the ``traceparent`` of the current work, or ""."""
    return _current.get()


@contextlib.contextmanager
def within(trace: str) -> Iterator[None]:
    """Assign the work inside the block, and all jobs that it submits, to ``trace``."""
    token = _current.set(trace)
    try:
        yield
    finally:
        _current.reset(token)


@contextlib.contextmanager
def spanning(span: Span) -> Iterator[Span]:
    """Run the block within ``span`` and end the span afterwards. An exception marks it as failed."""
    try:
        with within(span.trace):
            yield span
    except BaseException as error:
        span.end(error=type(error).__name__)
        raise
    span.end()


Stage = Literal["signed", "published", "received", "voted", "closed", "aggregated", "certified"]

logger = logging.getLogger(__name__)


def mark(stage: Stage, height: int) -> None:
    """Log that this node has passed a stage of the round that makes block ``height``."""
    if logger.isEnabledFor(logging.DEBUG):
        logger.debug(stage, extra={"height": height})
