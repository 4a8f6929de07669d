"""One update's trace through every process of a whole system, and what strangers' headers do to it: nothing."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from kafka import KafkaProducer

from flobc.adapters.kafka.connection import KafkaSettings, open_client
from flobc.chain.readers import open_chain
from flobc.chain.run_directory import load_genesis
from flobc.ports.topics import get_topic_names
from flobc.protocol.blocks import Block
from flobc.protocol.quorum import get_quorum
from tests.support.spans import TRACE, WrittenSpan, find_orphans, is_connected, read_spans, select_update
from tests.support.system import LEDGERS, OPTIONS, VALIDATORS, WholeSystem, whole_system
from tests.support.topics import read_whole

pytestmark = pytest.mark.slow

BLOCKS = 4
QUORUM = get_quorum(VALIDATORS)
SIZES = (0, 1, 54, 55, 56, 1_000, 65_536, 900_000)
COPIES = 5


@pytest.fixture(scope="module")
def system(tmp_path_factory: pytest.TempPathFactory, kafka_address: str) -> Iterator[WholeSystem]:
    with whole_system(
        tmp_path_factory.mktemp("traced") / "chain", (*OPTIONS, "--traces"), kafka=kafka_address
    ) as running:
        yield running


@pytest.fixture(scope="module", autouse=True)
def first_height(system: WholeSystem) -> int:
    """The first block whose round begins after all services are ready. One that still catches up writes no spans."""
    return system.read_height() + 2


def read_trace_ids(system: WholeSystem, name: str) -> set[str]:
    """Every trace that a service's log speaks of."""
    actual: set[str] = set()
    for line in system.get_process(name).log.read_text(errors="replace").splitlines():
        try:
            entry = json.loads(line)
        except json.JSONDecodeError:
            continue
        actual.update((entry.get("trace_id", ""), *entry.get("linked_trace_ids", ())))
    return actual - {""}


def find_block(root: Path, first_height: int) -> Block:
    """A block in the middle that accepted something: every service has long finished with it."""
    reader = open_chain(root)
    try:
        blocks = [reader.block(height) for height in range(first_height, reader.height)]
    finally:
        reader.close()  # type: ignore[attr-defined]
    return next(block for block in blocks if block is not None and block.accepted)


def list_nodes(spans: list[WrittenSpan], name: str) -> set[str]:
    return {span.node for span in spans if span.name == name}


def test_headers_of_every_size_change_nothing(system: WholeSystem) -> None:
    """WIRE-15: any client may write them: beside garbage, beside good records again, by the thousand."""
    system.wait_for_blocks(1)
    with system.open_topics() as (log, _):
        good = [entry for entry in read_whole(log) if entry.value[0] in (1, 3, 4)][:COPIES]
    assert any(entry.traces for entry in good), "validators say where their records belong"

    producer = open_client(KafkaProducer, KafkaSettings(system.plan.kafka), max_request_size=2_000_000)
    for topic in get_topic_names(load_genesis(system.root)):
        for size in SIZES:
            for header in (b"\xff" * size, (TRACE.encode() * (1 + size // 55))[:size]):
                for value in (b"garbage", *(entry.value for entry in good)):
                    producer.send(topic, value=value, key=b"x", headers=[("traceparent", header)])
        producer.send(topic, value=good[0].value, headers=[("traceparent", TRACE.encode())] * 5_000)
        producer.send(topic, value=b"\x10", headers=[("traceparent", b""), ("", b"x"), ("tracestate", b"y" * 9_000)])
    producer.flush(60)
    producer.close(10)

    system.wait_for_blocks(BLOCKS)
    report = system.check()
    assert report.complete


def test_one_updates_spans_are_one_trace_from_its_trainer_to_the_ledgers(
    system: WholeSystem, first_height: int
) -> None:
    system.wait_for_blocks(BLOCKS)
    block = find_block(system.root, first_height)
    system.down()  # what was not written yet is written now
    spans = read_spans(system.root)
    update = block.accepted[0].update.hex()
    actual = select_update(spans, update)
    (trace,) = {span.trace_id for span in actual if span.attributes.get("update") == update}

    (trainer,) = list_nodes([span for span in actual if span.attributes.get("update") == update], "train")
    for name in ("receive", "score", "vote", "aggregate", "ready", "seal"):
        assert len(list_nodes(actual, name)) >= QUORUM, name
    records = [span for span in actual if span.name == "record"]
    assert {span.node for span in records} == {f"ledger-{index}" for index in range(LEDGERS)}
    assert all(span.attributes["height"] == block.height and trace in span.links for span in records)
    assert is_connected(actual)
    assert find_orphans(actual) == []
    assert {span.node.partition("-")[0] for span in actual if "/" in span.name} >= {"validator"}, "gRPC is in it"

    assert trace in read_trace_ids(system, trainer)
    logging_validators = [name for name in system.list_names("validator") if trace in read_trace_ids(system, name)]
    assert len(logging_validators) >= QUORUM
    assert all(trace in read_trace_ids(system, name) for name in system.list_names("ledger"))
