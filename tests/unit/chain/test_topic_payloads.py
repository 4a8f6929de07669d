"""Updates are found again on the topic on which they came, whatever else is written to it."""

import random
from collections.abc import Mapping

import pytest

from flobc.chain.readers.kafka_log_and_payloads import TopicPayloads
from flobc.errors import TransientError
from flobc.node.payload_transfer import build_records
from flobc.ports.stores import Payload
from flobc.ports.topics import Entry, Topic
from flobc.protocol.messages import compute_update_id
from tests.support.memory_topics import MemoryBroker
from tests.support.payloads import build_payload

PARTITIONS = 3


def open_topic(broker: MemoryBroker) -> Topic:
    return broker.open("updates", PARTITIONS)


class BatchedTopic:
    """The topic for a reader that gets at most ``size`` records at a time, as from Kafka. It counts them."""

    is_receiving = False

    def __init__(self, broker: MemoryBroker, size: int) -> None:
        self._topic, self._size = open_topic(broker), size
        self._fetched: list[Entry] = []
        self.starts, self.ends, self.close = self._topic.starts, self._topic.ends, self._topic.close
        self.records_read = 0

    def seek(self, positions: Mapping[int, int]) -> None:
        self._fetched = []
        self._topic.seek(positions)

    def read(self, timeout_s: float) -> list[Entry]:
        fetched = self._fetched or self._topic.read(timeout_s)
        batch, self._fetched = fetched[: self._size], fetched[self._size :]
        self.records_read += len(batch)
        return batch


@pytest.fixture(params=[1, 4, 1000])
def batch_size(request: pytest.FixtureRequest) -> int:
    return int(request.param)


def send(topic: Topic, *payloads: Payload) -> None:
    """Send several at a time: the records of one trainer in order, those of different ones mixed."""
    queues = [(payload.header.trainer, list(build_records(payload))) for payload in payloads]
    rng = random.Random(1)
    while queues:
        trainer, records = rng.choice(queues)
        topic.append(trainer, records.pop(0))
        queues = [queue for queue in queues if queue[1]]


def test_each_payload_is_found_in_any_order_and_again(batch_size: int) -> None:
    broker = MemoryBroker()
    sent = [build_payload(trainer, k=k, chunks=(b"a" * 9, bytes([trainer]))) for trainer in range(5) for k in range(3)]
    send(open_topic(broker), *sent)
    actual = TopicPayloads(lambda: BatchedTopic(broker, batch_size))
    for payload in [*reversed(sent), *sent]:
        assert actual.get(compute_update_id(payload.header)) == payload


def test_what_is_half_there_or_was_never_sent_is_not_found(batch_size: int) -> None:
    broker = MemoryBroker()
    topic = open_topic(broker)
    whole, half, unsent = build_payload(0), build_payload(1), build_payload(2)
    send(topic, whole)
    for record in list(build_records(half))[:-1]:
        topic.append(half.header.trainer, record)
    actual = TopicPayloads(lambda: BatchedTopic(broker, batch_size))
    assert actual.get(compute_update_id(half.header)) is None
    assert actual.get(compute_update_id(unsent.header)) is None
    assert actual.get(compute_update_id(whole.header)) == whole


def test_garbage_and_repeated_parts_are_skipped(batch_size: int) -> None:
    broker = MemoryBroker()
    topic = open_topic(broker)
    payload = build_payload(0)
    header, *chunks = build_records(payload)
    for record in (header, b"garbage", chunks[0], header, chunks[0], b"\x00", chunks[1]):
        topic.append(payload.header.trainer, record)
    actual = TopicPayloads(lambda: BatchedTopic(broker, batch_size))
    assert actual.get(compute_update_id(payload.header)) == payload


@pytest.mark.parametrize("stranger", range(2 * PARTITIONS))
def test_a_header_copied_to_another_partition_hides_no_payload(stranger: int, batch_size: int) -> None:
    broker = MemoryBroker()
    topic = open_topic(broker)
    payload = build_payload(0)
    header, *chunks = build_records(payload)
    topic.append(bytes([stranger]), header)
    for record in (header, *chunks):
        topic.append(payload.header.trainer, record)
    actual = TopicPayloads(lambda: BatchedTopic(broker, batch_size))
    assert actual.get(compute_update_id(payload.header)) == payload


def test_what_comes_later_is_not_waited_for(batch_size: int) -> None:
    broker = MemoryBroker()
    topic = open_topic(broker)
    first, later = build_payload(0), build_payload(1)
    send(topic, first)
    actual = TopicPayloads(lambda: BatchedTopic(broker, batch_size))
    assert actual.get(compute_update_id(first.header)) == first
    send(topic, later)
    assert actual.get(compute_update_id(later.header)) is None
    assert actual.get(compute_update_id(first.header)) == first


def test_small_updates_in_the_order_of_their_rounds_are_not_read_again_and_again() -> None:
    broker = MemoryBroker()
    sent = [build_payload(trainer, height) for height in range(60) for trainer in range(5)]
    for payload in sent:
        send(open_topic(broker), payload)
    topic = BatchedTopic(broker, 50)
    actual = TopicPayloads(lambda: topic)
    assert [actual.get(compute_update_id(payload.header)) for payload in sent] == sent
    # Once for the index, once for the payloads, and a few more where a batch ends within an update.
    assert topic.records_read < 2.2 * sum(topic.ends().values())


def test_what_kafka_deletes_in_the_meantime_is_not_found() -> None:
    broker = MemoryBroker()
    topic = open_topic(broker)
    first, second = build_payload(0), build_payload(0, 1)
    send(topic, first, second)
    actual = TopicPayloads(lambda: BatchedTopic(broker, 1))
    assert actual.get(compute_update_id(second.header)) == second
    topic.forget(topic.ends())
    assert actual.get(compute_update_id(first.header)) is None


def test_an_empty_topic_holds_nothing() -> None:
    assert TopicPayloads(lambda: open_topic(MemoryBroker())).get(bytes(32)) is None


def test_invalid_an_unreachable_topic_is_not_a_missing_payload() -> None:
    broker = MemoryBroker()
    send(open_topic(broker), build_payload(0))
    broker.set_away(True)
    with pytest.raises(TransientError):
        TopicPayloads(lambda: open_topic(broker)).get(bytes(32))
