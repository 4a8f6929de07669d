"""Traces of the services. They follow each update from its training to the block that records it.

=========  ===========  ========  ===========  ==============================
span       recorded by  for each  parent span  linked traces
=========  ===========  ========  ===========  ==============================
train      trainer      update    none         none
publish    trainer      update    train        none
receive    validator    update    publish      none
score      validator    update    publish      none
vote       validator    update    publish      none
assess     validator    pass      none         accepted updates
aggregate  validator    block     none         accepted updates
ready      validator    block     aggregate    none
seal       validator    block     aggregate    none
record     ledger       block     a seal       votes for the accepted updates
=========  ===========  ========  ===========  ==============================

Other nodes learn a span's trace from headers of the records in Kafka. These headers affect only traces. A gRPC call is
a child of the span during which it is made.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future
from typing import TypeVar

from flobc.adapters.opentelemetry import open_tracer
from flobc.node.scorer import Scorer
from flobc.node.topic_threads import Outbox
from flobc.ports.telemetry import MAX_TRACES, NO_SPAN, Span, Tracer, get_trace_id, spanning
from flobc.ports.topics import Entry
from flobc.protocol.blocks import Block, Header, Reason
from flobc.protocol.consensus.state import ClosedRound, ScoringRound
from flobc.protocol.messages import (
    Losses,
    Ready,
    Record,
    RoundResult,
    Seal,
    Vote,
    VoteBatch,
    decode_record,
    read_record,
)
from flobc.protocol.roles.duties import Assess, BaseEvaluation, EvaluateBase, ScoreUpdate
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.settings import ServiceSettings

MAX_KNOWN = 4_096
"""A service remembers the traces of this many updates and blocks.

The limit bounds the service's memory if other nodes flood it.
"""
_VOTES = 1
_READY = 3
_SEAL = 4
"""First bytes of the records that are traced (WIRE-10)."""

S = TypeVar("S", bound=ServiceSettings)


def traced(program: str, run: Callable[[S, EventLoop], None]) -> Callable[[S, EventLoop], None]:
    """Return a function that sets ``loop.tracer``, calls ``run``, and then closes the tracer."""

    def run_traced(settings: S, loop: EventLoop) -> None:
        tracer = open_tracer(program, f"{socket.gethostname()}:{os.getpid()}", settings.traces_file)
        loop.tracer = tracer
        try:
            run(settings, loop)
        finally:
            tracer.close()

    return run_traced


def list_trace_ids(traces: Iterable[str]) -> list[str]:
    """Return the ids of traces, as they appear in the log."""
    return [get_trace_id(trace) for trace in traces]


class KnownTraces:
    """Stores one trace for each update or block. A key keeps its first trace. The oldest entries are evicted."""

    def __init__(self) -> None:
        self._traces: OrderedDict[bytes | int, str] = OrderedDict()

    def note(self, key: bytes | int, trace: str) -> None:
        """Remember the trace of a key, unless the trace is empty or the key already has one."""
        if trace and key not in self._traces:
            self._traces[key] = trace
            if len(self._traces) > MAX_KNOWN:
                self._traces.popitem(last=False)

    def get(self, key: bytes | int) -> str:
        """Return the trace of a key, or ""."""
        return self._traces.get(key, "")

    def list_accepted(self, block: Block | ClosedRound | ScoringRound) -> list[str]:
        """Return the known traces of the updates that a block accepted."""
        accepted = (item.update for item in block.body.decisions if item.reason is Reason.ACCEPTED)
        return [trace for trace in map(self.get, accepted) if trace][:MAX_TRACES]


class ValidatorTraces:
    """A validator's spans. ``TracedScorer`` and ``TracedLog`` use it too. The methods run on the loop."""

    def __init__(self, tracer: Tracer) -> None:
        self.tracer = tracer
        self.updates = KnownTraces()
        self.blocks = KnownTraces()
        self._receiving: OrderedDict[bytes, Span] = OrderedDict()

    def on_begun(self, update: bytes, entry: Entry) -> None:
        """Record that an update's signed header arrived."""
        self.updates.note(update, entry.traces[0] if entry.traces else "")
        span = self.tracer.start("receive", self.updates.get(update), update=update.hex())
        self.updates.note(update, span.trace)  # if the update came without a trace, this span starts one
        self._receiving[update] = span
        if len(self._receiving) > MAX_KNOWN:
            self._receiving.popitem(last=False)

    def on_received(self, update: bytes, size_bytes: int) -> None:
        """Record that an update's whole payload is stored."""
        self._receiving.pop(update, NO_SPAN).end(size_bytes=size_bytes)


class TracedScorer:
    """A ``Scorer`` that records a span for each scoring and aggregation."""

    def __init__(self, scorer: Scorer, traces: ValidatorTraces) -> None:
        self._scorer = scorer
        self._traces = traces
        self.max_jobs = scorer.max_jobs
        self.batch_size = scorer.batch_size

    def evaluate(self, duty: EvaluateBase) -> BaseEvaluation:
        """Call the scorer without a span, because an evaluation belongs to no update."""
        return self._scorer.evaluate(duty)

    def score(self, duties: Sequence[ScoreUpdate], elapsed_ms: int) -> list[Vote | None]:
        """Call the scorer. Each update gets a span that lasts as long as the whole batch."""
        traces = self._traces
        with contextlib.ExitStack() as spans:
            for duty in duties:
                parent = traces.updates.get(duty.update)
                span = traces.tracer.start("score", parent, update=duty.update.hex(), batch=len(duties))
                spans.enter_context(spanning(span))
            return self._scorer.score(duties, elapsed_ms)

    def assess(self, duty: Assess) -> Losses:
        """Call the scorer within a span."""
        scoring = duty.scoring
        traces = self._traces
        links = traces.updates.list_accepted(scoring)
        with spanning(traces.tracer.start("assess", links=links, height=scoring.height, number=scoring.number)):
            return self._scorer.assess(duty)

    def aggregate(self, closed: ClosedRound, parent: Header) -> RoundResult:
        """Call the scorer within a span."""
        traces = self._traces
        links = self._traces.updates.list_accepted(closed)
        with spanning(traces.tracer.start("aggregate", links=links, height=closed.height)) as span:
            traces.blocks.note(closed.height, span.trace)
            return self._scorer.aggregate(closed, parent)


class TracedLog:
    """Appends records to the log, with the trace of each vote, ready and seal."""

    def __init__(self, outbox: Outbox, traces: ValidatorTraces) -> None:
        self._outbox = outbox
        self._traces = traces

    def append(self, key: bytes, value: bytes) -> Future[None]:
        """Append a record. The record's spans end when Kafka acknowledges the record."""
        if value[0] not in (_VOTES, _READY, _SEAL):
            return self._outbox.append(key, value)
        spans = list(self._start(decode_record(value)))
        answer = self._outbox.append(key, value, [span.trace for span in spans])
        answer.add_done_callback(lambda done: _end(spans, done))
        return answer

    def _start(self, message: Record) -> Iterator[Span]:
        tracer = self._traces.tracer
        traces = self._traces
        if isinstance(message, VoteBatch):
            for vote in message.votes[:MAX_TRACES]:
                parent = traces.updates.get(vote.update)
                fault = vote.fault.name.lower()
                yield tracer.start("vote", parent, update=vote.update.hex(), score=vote.score, fault=fault)
        elif isinstance(message, Ready | Seal):
            name = "ready" if isinstance(message, Ready) else "seal"
            yield tracer.start(name, traces.blocks.get(message.height), height=message.height)


class LedgerTraces:
    """A ledger's spans, and the traces that it reads from the log. The methods run on the loop."""

    def __init__(self, tracer: Tracer) -> None:
        self._tracer = tracer
        self.updates = KnownTraces()
        self._seals = KnownTraces()

    def take(self, entries: Iterable[Entry]) -> None:
        """Remember the traces of records from the log.

        The records may be invalid, because the chain validates them later.
        """
        for entry in entries:
            if not entry.traces or entry.value[:1] not in (bytes([_VOTES]), bytes([_SEAL])):
                continue
            message = read_record(entry.value)
            if isinstance(message, VoteBatch):
                for vote, trace in zip(message.votes, entry.traces, strict=False):
                    self.updates.note(vote.update, trace)
            elif isinstance(message, Seal):
                self._seals.note(message.height, entry.traces[0])

    def start_record(self, block: Block) -> Span:
        """Start the span of a block that will be recorded."""
        return self._tracer.start(
            "record", self._seals.get(block.height), self.updates.list_accepted(block), height=block.height
        )


def _end(spans: Sequence[Span], answer: Future[None]) -> None:
    error = answer.exception()
    for span in spans:
        if error is None:
            span.end()
        else:
            span.end(error=type(error).__name__)
