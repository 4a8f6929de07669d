"""Transfers arrive over a link on which they need far longer than any timeout, also if the link is cut."""

import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from flobc.adapters.grpc import Timeouts
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.grpc.ledger_server import LedgerServer
from flobc.adapters.grpc.streaming import PIECE_BYTES
from flobc.adapters.kafka import KafkaSettings, KafkaTopic, ensure_topic
from flobc.chain.readers.kafka_log_and_payloads import READ_S, read_topic
from flobc.node.update_sender import UpdateSender, Upload
from flobc.protocol.consensus.state import compute_state_digest
from tests.support.external_system import external_system
from tests.support.hand_scheduler import HandScheduler
from tests.support.served_chain import ServedChain
from tests.support.slow_link import SlowLink, far_kafka
from tests.support.topics import keep_trying, read_whole

pytestmark = pytest.mark.slow
RECORD_BYTES = 260_000
"""About one chunk of an update."""


@pytest.fixture(scope="module")
def kafka(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, SlowLink]]:
    with far_kafka(tmp_path_factory.mktemp("kafka")) as running:
        yield running


@pytest.fixture
def link(kafka: tuple[str, SlowLink]) -> SlowLink:
    """The link to the broker, at full speed."""
    _, link = kafka
    link.upload_rate = link.download_rate = 1e9
    link.sent_bytes = link.received_bytes = 0
    link.cuts = []
    return link


@pytest.fixture
def name(kafka: tuple[str, SlowLink]) -> str:
    """The name of a new topic."""
    name = uuid.uuid4().hex
    keep_trying(lambda: ensure_topic(KafkaSettings(kafka[0]), name, 1, None))
    return name


@pytest.fixture
def closing() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def open_topic(address: str, name: str, timeout_s: float, closing: ExitStack) -> KafkaTopic:
    settings = KafkaSettings(address, request_timeout_s=timeout_s, delivery_timeout_s=1.5 * timeout_s)
    topic = keep_trying(lambda: KafkaTopic(settings, name, is_lossy=True))
    closing.callback(topic.close, 1)
    return topic


def build_records(count: int) -> list[bytes]:
    return [bytes([number]) * RECORD_BYTES for number in range(1, count + 1)]


@pytest.mark.parametrize(
    "case",
    [(24, 300_000, 6.0), (2, 100_000, 1.0), (24, 900_000, 6.0)],
    ids=["the update outlasts all timeouts", "even one record does", "many records are on their way"],
)
def test_a_slow_upload_arrives(case: tuple[int, int, float], link: SlowLink, name: str, closing: ExitStack) -> None:
    """WIRE-12: after a cut, copies may arrive in any order, but each record also arrives after the one before it."""
    count, link.upload_rate, timeout_s = case
    topic = open_topic(link.address, name, timeout_s, closing)
    records = build_records(count)
    total_bytes = count * RECORD_BYTES
    link.cuts = [total_bytes // 3, 2 * total_bytes // 3]

    upload_all(topic, Upload(b"trainer", records))

    assert not link.cuts
    if count > 2:
        assert link.sent_bytes < 1.8 * total_bytes, "it did not begin again"

    arrived_numbers = [records.index(entry.value) for entry in read_whole(topic)]
    later_numbers = iter(arrived_numbers)  # each ``in`` continues behind the last match
    assert all(number in later_numbers for number in range(count)), arrived_numbers


def test_a_writer_notices_failures_quickly_again_when_its_link_is_fast(
    link: SlowLink, name: str, closing: ExitStack
) -> None:
    topic = open_topic(link.address, name, 1.0, closing)
    link.upload_rate = 100_000
    upload_all(topic, Upload(b"trainer", build_records(1)))  # needs 2.6 s, so the timeouts grow fourfold
    link.upload_rate = 1e9
    for record in build_records(40):
        keep_trying(lambda record=record: topic.append(b"trainer", record).result())
    link.upload_rate = 10_000
    start_s = time.monotonic()
    assert topic.append(b"trainer", bytes(RECORD_BYTES)).exception() is not None
    assert time.monotonic() - start_s < 5.5, "with fourfold timeouts, a record fails after 6 s"


def test_a_slow_download_arrives(kafka: tuple[str, SlowLink], link: SlowLink, name: str, closing: ExitStack) -> None:
    """One answer of the usual size would need 6.5 s here, which is four times the timeout."""
    records = build_records(10)
    upload_all(open_topic(kafka[0], name, 10.0, closing), Upload(b"trainer", records))
    link.download_rate = 400_000
    topic = open_topic(link.address, name, 1.5, closing)
    assert list(read_topic(topic, 0, len(records))) == records
    wasted_s = (link.received_bytes - len(records) * RECORD_BYTES) / link.download_rate
    assert wasted_s < 2 * READ_S, "it adapts after the first read"


def test_a_large_state_arrives_over_grpc() -> None:
    """Unlike a model, a state cannot be continued in the middle. It needs a third more than the deadline here."""
    stores = ServedChain()
    state = bytes(6 * PIECE_BYTES)
    digest = compute_state_digest(state)
    stores.states.put(digest, state)
    server = LedgerServer(stores.genesis, stores.blocks, stores.states, stores.models)
    link = SlowLink(int(server.start("127.0.0.1:0").rpartition(":")[2]))
    link.download_rate = PIECE_BYTES
    client = LedgerClient((link.address,), None, Timeouts(stream_s=4.5))
    try:
        assert client.get_state(digest) == state
    finally:
        client.close()
        link.close()
        server.stop(0)


@pytest.mark.soak
def test_an_update_that_needs_ten_minutes_arrives_although_the_link_is_cut_twice(
    kafka: tuple[str, SlowLink], link: SlowLink, redis_address: str, tmp_path: Path
) -> None:
    """A real trainer with the default timeouts sends 11 million parameters over 280 kbit/s."""
    update_bytes = 22_000_000
    link.upload_rate = 35_000
    link.cuts = [update_bytes // 3, 2 * update_bytes // 3]
    link.outage_s = 45
    options = ("--task", "synthetic:parameters=11000000", "--codec", "int16", "--trainers", "1", "--validators", "1")

    with external_system(tmp_path, (*options, "--round-timeout", "30min"), kafka[0], redis_address) as system:
        system.start("ledger", "validator")
        system.start("trainer", kafka=link.address)
        started = system.list_service_ids()

        system.wait_until("the start of the upload", lambda: link.sent_bytes > 100_000, 600)
        log = system.get_process("ledger-0").log
        took_s = system.wait_until("block 1", lambda: "block 1 is certified" in log.read_text(), 1_500)
        print(f"slow link: block 1 after {took_s:.0f} s; {link.sent_bytes} bytes sent for {update_bytes}")

        assert took_s > 600
        assert not link.cuts
        assert link.sent_bytes < 1.2 * update_bytes, "it did not begin again"
        assert system.list_service_ids() == started
        system.wait_for_height(1)
        assert system.read_state().head.header.num_decisions == 1
        assert system.check().complete


def upload_all(topic: KafkaTopic, upload: Upload) -> None:
    """Send an upload again until it is done, as the trainer does."""
    scheduler, outcomes = HandScheduler(), list[bool]()
    sender = UpdateSender(topic, scheduler)
    sender.start()

    def done(is_sent: bool) -> None:
        outcomes.append(is_sent)
        if not is_sent:
            sender.send(upload, done)

    sender.send(upload, done)
    until_s = time.monotonic() + 120
    while not scheduler.run_until(lambda: True in outcomes):
        assert time.monotonic() < until_s, outcomes
    sender.stop(1)
