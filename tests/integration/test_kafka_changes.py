"""A topic that changes under its readers, writers whose clocks are wrong, and records that Kafka does not take."""

import threading
import time
import uuid
from collections.abc import Iterator

import pytest
from kafka import KafkaProducer, TopicPartition
from kafka.admin import ConfigResource, KafkaAdminClient

from flobc.adapters.kafka import KafkaSettings, KafkaTopic, ensure_topic
from flobc.errors import DataError, FlobcError, TransientError
from tests.support.topics import PATIENCE_S, append_all, append_one, keep_trying, read_entries

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000
DAY_S = 86_400.0


@pytest.fixture
def name() -> str:
    return f"topic-{uuid.uuid4().hex}"


@pytest.fixture
def settings(kafka_address: str) -> KafkaSettings:
    return KafkaSettings(kafka_address, request_timeout_s=5.0)


@pytest.fixture
def admin(kafka_address: str) -> Iterator[KafkaAdminClient]:
    client = KafkaAdminClient(bootstrap_servers=kafka_address)
    yield client
    client.close()


def recreate_topic(admin: KafkaAdminClient, settings: KafkaSettings, name: str, count: int) -> None:
    """Delete a topic and make another one of its name, with records."""
    admin.delete_topics([name])
    keep_trying(lambda: ensure_topic(settings, name, 1, None))
    topic = KafkaTopic(settings, name)
    append_all(topic, [(b"key", b"new %d" % number) for number in range(count)])
    topic.close(5)


def write_with_wrong_clock(settings: KafkaSettings, name: str, hours: int) -> None:
    writer = KafkaProducer(bootstrap_servers=settings.address)
    try:
        writer.send(name, b"record", timestamp_ms=int(time.time() * 1000) + hours * HOUR_MS).get(PATIENCE_S)
    finally:
        writer.close()


@pytest.mark.parametrize("hours", [-48, 2, 48])
def test_a_writers_clock_does_not_matter(settings: KafkaSettings, name: str, hours: int) -> None:
    """By its own clock Kafka would refuse the one from ahead, and drop at once the one from behind."""
    ensure_topic(settings, name, 1, DAY_S)
    write_with_wrong_clock(settings, name, hours)
    topic = KafkaTopic(settings, name, is_lossy=True)
    assert [entry.value for entry in read_entries(topic, 1)] == [b"record"]
    assert abs(time.time() * 1000 - topic._newest_ms) < HOUR_MS
    topic.close(1)


def test_a_lossy_topic_drops_whole_segments_in_time(
    settings: KafkaSettings, admin: KafkaAdminClient, name: str
) -> None:
    """Kafka begins a segment after a week by default, and drops none that is written to."""
    ensure_topic(settings, name, 1, 600)
    actual = admin.describe_configs([ConfigResource("topic", name)], config_filter="all")["topic"][name]
    assert (actual["retention.ms"]["value"], actual["segment.ms"]["value"]) == ("600000", "600000")


def test_a_reader_skips_what_kafka_deleted(settings: KafkaSettings, admin: KafkaAdminClient, name: str) -> None:
    ensure_topic(settings, name, 1, DAY_S)
    topic = KafkaTopic(settings, name, is_lossy=True)
    append_all(topic, [(b"key", b"%d" % number) for number in range(5)])
    admin.delete_records({TopicPartition(name, 0): 3})
    assert topic.starts() == {0: 3}
    topic.seek({0: 1})
    assert [entry.value for entry in read_entries(topic, 2)] == [b"3", b"4"]
    topic.close(1)


@pytest.mark.parametrize("is_reading", [False, True])
def test_a_recreated_topic_is_detected(
    settings: KafkaSettings, admin: KafkaAdminClient, name: str, monkeypatch: pytest.MonkeyPatch, *, is_reading: bool
) -> None:
    """Its offsets are another log's: reading on would skip its first records."""
    monkeypatch.setattr("flobc.adapters.kafka.topic._PAUSE_S", 60.0 if is_reading else 0.0)
    ensure_topic(settings, name, 1, None)
    complete, lossy = KafkaTopic(settings, name), KafkaTopic(settings, name, is_lossy=True)
    append_all(complete, [(b"key", b"old %d" % number) for number in range(3)])
    assert len(read_entries(complete, 3)) == len(read_entries(lossy, 3)) == 3
    actual: list[bytes] = []
    failures: list[FlobcError] = []

    def read_complete() -> None:
        try:
            while not failures:
                assert keep_trying(lambda: complete.read(0.5)) == []
        except FlobcError as error:
            failures.append(error)

    def read_lossy() -> None:
        while len(actual) < 8:
            actual.extend(entry.value for entry in keep_trying(lambda: lossy.read(0.5)))

    threads = [threading.Thread(target=target, daemon=True) for target in (read_complete, read_lossy)]
    if is_reading:
        for thread in threads:
            thread.start()
    recreate_topic(admin, settings, name, 8)
    for thread in threads:
        if not is_reading:
            thread.start()
        thread.join(PATIENCE_S)
    assert actual == [b"new %d" % number for number in range(8)]
    assert isinstance(failures[0], DataError)
    assert "was deleted since this node opened it" in str(failures[0])
    complete.close(1)
    lossy.close(1)


def test_a_process_whose_next_consumer_gets_nothing_either_ends(
    kafka_address: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Within four of Kafka's time limits, however long each question for the topic's end takes."""
    settings = KafkaSettings(kafka_address, request_timeout_s=1.0)
    ensure_topic(settings, name, 1, None)
    topic = KafkaTopic(settings, name)
    append_one(topic, b"record")
    consumer = type(topic._consumer)
    waited_s: list[float] = []  # not the wall time: a busy machine can only make this sum smaller

    def wait(duration_s: float) -> None:
        waited_s.append(duration_s)
        time.sleep(duration_s)

    monkeypatch.setattr(consumer, "poll", lambda _, timeout_ms: wait(timeout_ms / 1000) or {})
    ask = consumer.end_offsets
    monkeypatch.setattr(consumer, "end_offsets", lambda *arguments: wait(0.9) or ask(*arguments))

    def keep_reading() -> None:
        while True:
            topic.read(0.2)

    with pytest.raises(FlobcError, match="restart the process") as caught:
        keep_reading()
    assert not isinstance(caught.value, TransientError)
    assert sum(waited_s) < 12
    topic.close(1)
