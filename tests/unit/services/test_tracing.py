"""What services trace: an update's spans hang together in all of them, and no header changes what they do."""

import io
import json
import logging
import random
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flobc.adapters.opentelemetry.tracer import SystemIdGenerator
from flobc.errors import TransientError
from flobc.node.schedulers import WallScheduler
from flobc.node.topic_threads import Outbox
from flobc.ports.telemetry import get_current_trace, get_span_id, get_trace_id, spanning, within
from flobc.ports.topics import Entry
from flobc.protocol.messages import Fault, Seal, Timeout, UpdateHeader, Vote, encode_record
from flobc.runtime.service_logs import JsonFormatter
from flobc.runtime.tracing import MAX_KNOWN, KnownTraces
from flobc_ledger.tracing import LedgerTraces
from flobc_validator.tracing import TracedLog, ValidatorTraces
from tests.support.dialogue import Chain, build_batch, build_params, digest
from tests.support.services import TASK, ServiceSimulation
from tests.support.settings import make_settings
from tests.support.spans import TRACE, KeptSpans, find_orphans, is_connected, select_update
from tests.support.waiting import PATIENCE_S

ROUNDS = 3
QUORUM = 3


@pytest.fixture
def collector() -> KeptSpans:
    return KeptSpans()


@pytest.fixture
def simulation(tmp_path: Path, collector: KeptSpans) -> Iterator[ServiceSimulation]:
    params = build_params("bsp", round_timeout_ms=4_000)
    made = ServiceSimulation(
        make_settings(task=TASK, trainers=2, validators=4, params=params, chunk_size=4, seed=3), tmp_path
    )
    made.tracer = collector.tracer
    yield made
    made.stop()


@pytest.mark.slow
def test_an_update_has_one_trace_from_its_training_to_its_block(
    simulation: ServiceSimulation, collector: KeptSpans
) -> None:
    simulation.start()
    simulation.wait_for_height(ROUNDS)
    block = next(block for block in simulation.get_blocks() if block.accepted and block.height > 1)
    update = block.accepted[0].update.hex()
    simulation.stop()

    actual = select_update(collector.list_spans(), update)
    own = [span for span in actual if span.attributes.get("update") == update]
    assert len({span.trace_id for span in own}) == 1
    names = [span.name for span in own]
    assert (names.count("train"), names.count("publish")) == (1, 1)
    assert min(names.count(name) for name in ("receive", "score", "vote")) >= QUORUM
    assert is_connected(actual)

    records = [span for span in actual if span.name == "record" and span.attributes["height"] == block.height]
    assert len(records) == 1
    assert own[0].trace_id in records[0].links
    assert records[0].parent_id in {span.span_id for span in actual if span.name == "seal"}

    names_by_id = {span.span_id: span.name for span in actual}
    of_validators = [span for span in actual if span.name in ("receive", "score", "vote")]
    assert {names_by_id.get(span.parent_id, "") for span in of_validators} == {"publish"}
    assert find_orphans(actual) == []


class Acknowledging:
    """A topic that keeps what it is given."""

    def __init__(self, error: Exception | None = None) -> None:
        self.appended: list[tuple[bytes, tuple[str, ...]]] = []
        self.error = error

    def append(self, key: bytes, value: bytes, traces: tuple[str, ...] = ()) -> Future[None]:
        self.appended.append((value, tuple(traces)))
        answer: Future[None] = Future()
        if self.error is None:
            answer.set_result(None)
        else:
            answer.set_exception(self.error)
        return answer


CHAIN = Chain()
UPDATE = CHAIN.update(0)


def build_votes(*headers: UpdateHeader) -> bytes:
    votes = [Vote(header.update_id, 5, Fault.NONE, 0) for header in headers]
    return encode_record(build_batch(CHAIN.state, digest("v"), headers, votes))


def build_seal(height: int = 2) -> bytes:
    return encode_record(Seal(digest("chain"), digest("v"), height, digest("head")))


def test_a_vote_says_of_each_update_where_it_belongs(collector: KeptSpans) -> None:
    topic, traces = Acknowledging(), ValidatorTraces(collector.tracer)
    traces.on_begun(UPDATE.update_id, Entry(0, 0, b"", (TRACE,)))
    outbox = Outbox(topic)  # type: ignore[arg-type]  # all of a topic that is asked for
    log, record = TracedLog(outbox, traces, lambda: CHAIN.state), build_votes(UPDATE, CHAIN.update(1))
    log.append(b"", record).result(PATIENCE_S)
    timeout = encode_record(Timeout(digest("chain"), digest("v"), 1, 0))
    log.append(b"", timeout).result(PATIENCE_S)
    outbox.stop(PATIENCE_S)
    (value, (first, second)), other = topic.appended
    assert (value, other) == (record, (timeout, ())), "not a byte of a record is another one"
    assert get_trace_id(first) == get_trace_id(TRACE) != get_trace_id(second)
    spans = {span.span_id: span for span in collector.list_spans() if span.name == "vote"}
    assert spans[get_span_id(first)].parent_id == get_span_id(TRACE)
    assert spans[get_span_id(first)].attributes == {"update": UPDATE.update_id.hex(), "score": 5, "fault": "none"}


def test_a_record_that_is_not_taken_says_so_in_its_span(collector: KeptSpans) -> None:
    topic = Acknowledging(TransientError("away", 1.0))
    outbox = Outbox(topic)  # type: ignore[arg-type]
    answer = TracedLog(outbox, ValidatorTraces(collector.tracer), lambda: CHAIN.state).append(b"", build_seal())
    assert isinstance(answer.exception(10), TransientError)
    outbox.stop(PATIENCE_S)
    (span,) = collector.list_spans()
    assert (span.name, span.attributes) == ("seal", {"height": 2, "error": "TransientError"})


def test_an_update_without_a_header_has_a_trace_of_the_validators_own(collector: KeptSpans) -> None:
    traces = ValidatorTraces(collector.tracer)
    traces.on_begun(digest("a"), Entry(0, 0, b""))
    traces.on_received(digest("a"), 7)
    (span,) = collector.list_spans()
    assert (span.parent_id, span.trace_id) == ("", get_trace_id(traces.updates.get(digest("a"))))


noise = st.builds(
    Entry,
    st.just(0),
    st.just(0),
    st.one_of(
        st.binary(max_size=200),
        st.binary(max_size=60).map(lambda rest: b"\x01" + rest),
        st.binary(max_size=60).map(lambda rest: b"\x04" + rest),
        st.sampled_from([build_votes(), build_votes(UPDATE), build_seal(), Chain().vote(0, UPDATE)]),
    ),
    st.lists(st.sampled_from(["", TRACE]), min_size=1, max_size=5).map(tuple),
)


@given(st.lists(noise, max_size=5))
def test_a_ledger_takes_any_record_and_any_header(entries: list[Entry]) -> None:
    LedgerTraces(KeptSpans().tracer).take(CHAIN.state, entries)


def test_the_first_trace_of_a_key_counts_and_a_flood_takes_no_room() -> None:
    known: KnownTraces = KnownTraces()
    known.note(0, "")
    known.note(0, TRACE)
    known.note(0, TRACE.replace("a", "c"))
    assert known.get(0) == TRACE
    for number in range(1, MAX_KNOWN + 1):
        known.note(number, TRACE)
    assert known.get(0) == ""
    assert known.get(1) == TRACE
    assert len(known._traces) == MAX_KNOWN


def test_updates_that_never_become_whole_take_no_room(collector: KeptSpans) -> None:
    traces = ValidatorTraces(collector.tracer)
    for number in range(MAX_KNOWN + 5):
        traces.on_begun(number.to_bytes(32, "big"), Entry(0, 0, b"", (TRACE,)))
    assert len(traces._receiving) == MAX_KNOWN


def test_a_span_says_what_was_raised_and_what_is_done_inside_belongs_to_it(collector: KeptSpans) -> None:
    def fail(trace: str) -> None:
        assert get_current_trace() == trace
        raise TransientError("away", 1.0)

    with pytest.raises(TransientError), spanning(collector.tracer.start("record")) as span:
        fail(span.trace)
    assert collector.list_spans()[0].attributes == {"error": "TransientError"}
    assert get_current_trace() == ""


def test_work_on_a_worker_belongs_where_it_was_submitted() -> None:
    actual: list[str] = []
    with ThreadPoolExecutor(1) as executor:
        scheduler = WallScheduler(executor)
        with within(TRACE):
            scheduler.submit("work", get_current_trace, 0, actual.append)
        scheduler.submit("work", get_current_trace, 0, actual.append)
        assert scheduler.run_until(lambda: len(actual) == 2)
    assert actual == [TRACE, ""]


def read_log(**extra: object) -> dict[str, object]:
    stream = io.StringIO()
    handler = logging.StreamHandler(stream)
    handler.setFormatter(JsonFormatter())
    logger = logging.Logger("test")
    logger.addHandler(handler)
    logger.info("said", extra=extra)
    actual: dict[str, object] = json.loads(stream.getvalue())
    return actual


def test_log_lines_name_the_trace_that_they_belong_to() -> None:
    assert "trace_id" not in read_log(trace="")
    named = read_log(trace=TRACE, linked_trace_ids=["c" * 32])
    assert (named["trace_id"], named["span_id"], named["linked_trace_ids"]) == ("a" * 32, "b" * 16, ["c" * 32])
    with within(TRACE):
        assert read_log()["trace_id"] == "a" * 32


def test_ids_do_not_repeat_when_a_training_restores_pythons_generator() -> None:
    state, ids = random.getstate(), SystemIdGenerator()
    first = {ids.generate_span_id(), ids.generate_trace_id()}
    random.setstate(state)
    assert first.isdisjoint({ids.generate_span_id(), ids.generate_trace_id()})
