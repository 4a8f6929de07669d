"""The spans that a validator records. :mod:`flobc.runtime.tracing` lists the spans of all services."""

import contextlib
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from itertools import islice

from flobc.node.topic_threads import Outbox
from flobc.ports.scorer import Scorer
from flobc.ports.telemetry import MAX_TRACES, NO_SPAN, Span, Tracer, spanning
from flobc.ports.topics import Entry
from flobc.protocol.blocks import Header
from flobc.protocol.consensus.ballots import unpack_votes
from flobc.protocol.consensus.state import ChainState, ClosedRound
from flobc.protocol.messages import (
    Measurement,
    Ready,
    Record,
    RoundResult,
    Seal,
    UpdateHeader,
    Vote,
    VoteBatch,
    decode_record,
)
from flobc.protocol.roles.duty_types import Assess, BaseEvaluation, EvaluateBase, ScoreUpdate
from flobc.runtime.tracing import MAX_KNOWN, READY, SEAL, VOTES, KnownTraces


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

    def assess(self, duty: Assess) -> Measurement:
        """Call the scorer within a span."""
        scoring = duty.scoring
        traces = self._traces
        links = traces.updates.list_accepted(scoring)
        with spanning(traces.tracer.start("assess", links=links, height=scoring.height, number=scoring.number)):
            return self._scorer.assess(duty)

    def read_boxes(self, headers: Sequence[UpdateHeader]) -> list[bytes]:
        """Call the scorer without a span, because this takes no time."""
        return self._scorer.read_boxes(headers)

    def aggregate(self, closed: ClosedRound, parent: Header) -> RoundResult:
        """Call the scorer within a span."""
        traces = self._traces
        links = self._traces.updates.list_accepted(closed)
        with spanning(traces.tracer.start("aggregate", links=links, height=closed.height)) as span:
            traces.blocks.note(closed.height, span.trace)
            return self._scorer.aggregate(closed, parent)


class TracedLog:
    """Appends records to the log, with the trace of each listed update, ready and seal."""

    def __init__(self, outbox: Outbox, traces: ValidatorTraces, get_state: Callable[[], ChainState]) -> None:
        self._get_state = get_state
        self._outbox = outbox
        self._traces = traces

    def append(self, key: bytes, value: bytes) -> Future[None]:
        """Append a record. The record's spans end when Kafka acknowledges the record."""
        record_type = value[0]
        if record_type not in (VOTES, READY, SEAL):
            return self._outbox.append(key, value)

        message = decode_record(value)
        spans = list(self._start(message))
        # A batch of votes carries only the traces of the updates whose headers it lists. A trace for every vote would
        # take 70 times the bytes of the vote.
        spans_in_record = spans[: len(message.headers)] if isinstance(message, VoteBatch) else spans

        answer = self._outbox.append(key, value, [span.trace for span in spans_in_record])
        answer.add_done_callback(lambda done: _end(spans, done))
        return answer

    def _start(self, message: Record) -> Iterator[Span]:
        """Start and yield a record's spans: one for each vote of a batch, or one for a ready or a seal."""
        tracer = self._traces.tracer
        traces = self._traces
        if isinstance(message, VoteBatch):
            for update, vote in islice(unpack_votes(self._get_state().core.pending, message), MAX_TRACES):
                parent = traces.updates.get(update)
                fault = vote.fault.name.lower()
                yield tracer.start("vote", parent, update=update.hex(), score=vote.score, fault=fault)
        elif isinstance(message, Ready | Seal):
            name = "ready" if isinstance(message, Ready) else "seal"
            yield tracer.start(name, traces.blocks.get(message.height), height=message.height)


def _end(spans: Sequence[Span], answer: Future[None]) -> None:
    error = answer.exception()
    for span in spans:
        if error is None:
            span.end()
        else:
            span.end(error=type(error).__name__)
