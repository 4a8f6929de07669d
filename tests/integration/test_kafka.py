"""Kafka that dies, hangs, was never there or is not set up as it should be."""

import socket
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

import pytest
from kafka import KafkaProducer
from kafka.admin import ConfigResource, KafkaAdminClient
from kafka.consumer.fetcher import Fetcher
from kafka.errors import MessageSizeTooLargeError

from flobc.adapters.detached_processes import DetachedProcess, LocalServer, is_port_open
from flobc.adapters.kafka import (
    KafkaSettings,
    KafkaTopic,
    check_topic,
    ensure_topic,
    get_version,
    list_risks,
    read_newest,
)
from flobc.adapters.prometheus import Metrics
from flobc.errors import TransientError, UsageError
from flobc.ops.local.free_ports import find_free_port
from flobc.ops.local.kafka import start_kafka
from flobc.ports.topics import Entry
from tests.support.freezing import frozen
from tests.support.managed_servers import limit_client
from tests.support.programs import require_kafka
from tests.support.topics import PATIENCE_S, append_all, append_one, keep_trying, read_entries
from tests.support.waiting import NEVER_S, finish, wait_until


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalServer]:
    """A broker that these tests may kill; each leaves it running."""
    require_kafka()
    kafka = start_kafka(tmp_path_factory.mktemp("kafka"))
    yield kafka
    kafka.stop()
    assert kafka.pid is None


@pytest.fixture
def name() -> str:
    return f"topic-{uuid.uuid4().hex}"


def impatient(address: str, **changes: float) -> KafkaSettings:
    times = {"connect_timeout_s": 3.0, "request_timeout_s": 2.0, "delivery_timeout_s": 4.0, "append_timeout_s": 5.0}
    return KafkaSettings(address, **{**times, **changes})  # type: ignore[arg-type]


@contextmanager
def opened(settings: KafkaSettings, name: str, *, is_lossy: bool = False) -> Iterator[KafkaTopic]:
    topic = keep_trying(lambda: KafkaTopic(settings, name, is_lossy=is_lossy))
    try:
        yield topic
    finally:
        topic.close(1)


def start_again(kafka: LocalServer) -> None:
    again = start_kafka(kafka.log.parent)
    assert again.address == kafka.address


def get_pid(kafka: LocalServer) -> int:
    if kafka.container:
        pytest.skip("a broker in a container cannot be frozen from outside")
    assert kafka.pid is not None
    return kafka.pid


def expect_transient(action: Callable[[], object]) -> TransientError:
    with pytest.raises(TransientError) as raised:
        finish(action)
    return raised.value


@pytest.mark.slow
def test_acknowledged_records_survive_the_death_of_the_broker(broker: LocalServer, name: str) -> None:
    settings = KafkaSettings(broker.address)
    ensure_topic(settings, name, 1, None)
    with opened(settings, name) as topic:
        append_all(topic, [(b"key", b"%d" % number) for number in range(200)])
        broker.kill()
        assert broker.pid is None
        start_again(broker)
    with opened(settings, name) as again:
        assert [entry.value for entry in read_entries(again, 200)] == [b"%d" % number for number in range(200)]


@pytest.mark.slow
def test_an_outage_is_reported_in_time_and_then_overcome(broker: LocalServer, name: str) -> None:
    """Writer and reader continue with their handles, and no acknowledged record is lost or reordered."""
    settings = impatient(broker.address)
    ensure_topic(settings, name, 1, None)
    with opened(settings, name) as writer, opened(settings, name) as reader:
        append_one(writer, b"before")

        broker.kill()
        for number in range(2):
            failure = expect_transient(lambda number=number: append_one(writer, b"lost %d" % number))  # type: ignore[misc]
            assert broker.address in str(failure)
            assert failure.delay_s > 0
        assert [entry.value for entry in keep_reading_until_it_fails(reader)] in ([b"before"], [])

        start_again(broker)
        for number in range(20):
            keep_trying(lambda number=number: append_one(writer, b"after %d" % number))  # type: ignore[misc]

        reader.seek({})
        actual: list[bytes] = []
        while not actual or actual[-1] != b"after 19":
            actual += [entry.value for entry in keep_trying(lambda: reader.read(1))]
        # a record that failed may be there or not, but nothing that was tried once stands twice
        assert [value for value in actual if not value.startswith(b"lost")] == [
            b"before",
            *(b"after %d" % number for number in range(20)),
        ]


def keep_reading_until_it_fails(reader: KafkaTopic) -> list[Entry]:
    actual: list[Entry] = []
    until_s = time.monotonic() + PATIENCE_S
    while time.monotonic() < until_s:
        try:
            actual += reader.read(0.5)
        except TransientError:
            return actual
    pytest.fail("reading from a dead broker never failed")


@pytest.mark.slow
def test_a_broker_that_hangs_is_reported_in_time(broker: LocalServer, name: str) -> None:
    settings = impatient(broker.address)
    ensure_topic(settings, name, 1, None)
    with opened(settings, name) as topic:
        append_one(topic, b"before")
        with frozen(get_pid(broker)):
            expect_transient(lambda: append_one(topic, b"lost"))
            expect_transient(topic.ends)
            expect_transient(lambda: ensure_topic(settings, name, 1, None))
        keep_trying(lambda: append_one(topic, b"after"))


@pytest.mark.slow
def test_what_waits_for_a_broker_is_bounded(broker: LocalServer, name: str) -> None:
    settings = impatient(broker.address, append_timeout_s=1.0, max_waiting_bytes=1_000_000)
    ensure_topic(settings, name, 1, None)
    with opened(settings, name) as topic:
        append_one(topic, b"before")
        with frozen(get_pid(broker)):
            futures = [topic.append(b"key", bytes([1]) * 300_000) for _ in range(3)]
            failure = expect_transient(lambda: topic.append(b"key", bytes([1]) * 300_000))
            assert "wait for acknowledgement" in str(failure)
            for future in futures:
                expect_transient(future.result)
        keep_trying(lambda: append_one(topic, b"after"))


@pytest.mark.slow
def test_closing_does_not_wait_for_a_broker_that_hangs(broker: LocalServer, name: str) -> None:
    settings = KafkaSettings(broker.address, delivery_timeout_s=NEVER_S)
    ensure_topic(settings, name, 1, None)
    topic = KafkaTopic(settings, name)
    append_one(topic, b"before")
    with frozen(get_pid(broker)):
        future = topic.append(b"key", b"lost")
        finish(topic.close, 0.5)
        expect_transient(lambda: future.result(1))


def test_a_dead_producer_is_replaced(kafka_address: str, name: str) -> None:
    """After a fatal error the library's producer fails every record that it is given."""
    settings = impatient(kafka_address)
    ensure_topic(settings, name, 1, None)
    with opened(settings, name) as topic:
        append_one(topic, b"before")
        dead = topic._writer._producer
        assert dead is not None
        dead._transaction_manager.transition_to_fatal_error(RuntimeError("fenced"))
        expect_transient(lambda: append_one(topic, b"lost"))
        keep_trying(lambda: append_one(topic, b"after"))
        assert topic._writer._producer is not dead
        assert not dead._sender.is_alive()


def test_a_consumer_that_receives_nothing_is_replaced(
    kafka_address: str, name: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Without a record lost or read twice."""
    settings = impatient(kafka_address, request_timeout_s=1.0)
    ensure_topic(settings, name, 1, None)
    with opened(settings, name) as topic:
        append_one(topic, b"first")
        assert [entry.value for entry in read_entries(topic, 1)] == [b"first"]
        append_one(topic, b"second")
        deaf = topic._consumer
        monkeypatch.setattr(deaf, "poll", lambda timeout_ms: time.sleep(timeout_ms / 1000) or {})
        assert [entry.value for entry in read_entries(topic, 1)] == [b"second"]
        assert topic._consumer is not deaf
        append_one(topic, b"third")
        assert [entry.value for entry in read_entries(topic, 1)] == [b"third"]
    assert "opening another consumer" in caplog.text


def test_a_consumer_at_the_end_is_kept(kafka_address: str, name: str) -> None:
    settings = impatient(kafka_address, request_timeout_s=0.6)
    ensure_topic(settings, name, 2, None)
    with opened(settings, name) as topic:
        append_one(topic, b"first")
        assert [entry.value for entry in read_entries(topic, 1)] == [b"first"]
        consumer, until_s = topic._consumer, time.monotonic() + 3
        while time.monotonic() < until_s:
            assert topic.read(0.2) == []
        assert topic._consumer is consumer


@pytest.mark.slow
def test_a_broker_that_hangs_keeps_no_client_from_connecting(kafka_address: str) -> None:
    """The library tries a random address first, so it would fail at least once here in 9 of 10 runs."""
    with socket.create_server(("127.0.0.1", 0)) as hanging:
        addresses = [f"127.0.0.1:{hanging.getsockname()[1]}", kafka_address]
        for order in (addresses, addresses, addresses, addresses[::-1]):
            assert get_version(KafkaSettings(",".join(order), connect_timeout_s=6))


@pytest.mark.slow
def test_an_unreachable_kafka_fails_in_time_and_leaves_no_threads(name: str) -> None:
    settings = impatient(f"127.0.0.1:{find_free_port()}", connect_timeout_s=0.5)
    before = set(threading.enumerate())
    for _ in range(3):
        assert settings.address in str(expect_transient(lambda: KafkaTopic(settings, name)))
        expect_transient(lambda: ensure_topic(settings, name, 1, None))
    assert set(threading.enumerate()) <= before


def test_an_unresolvable_host_fails_in_time(name: str) -> None:
    settings = impatient("nowhere.invalid:9092", connect_timeout_s=0.5)
    expect_transient(lambda: KafkaTopic(settings, name))


def test_a_missing_topic_is_a_transient_error(kafka_address: str, name: str) -> None:
    failure = expect_transient(lambda: KafkaTopic(KafkaSettings(kafka_address), name))
    assert name in str(failure)


def test_closing_leaves_no_threads(kafka_address: str, name: str) -> None:
    settings = KafkaSettings(kafka_address)
    before = set(threading.enumerate())
    ensure_topic(settings, name, 1, None)
    with opened(settings, name) as topic:
        append_one(topic, b"record")
        assert len(read_entries(topic, 1)) == 1
    assert set(threading.enumerate()) <= before


def test_a_topic_is_created_once_with_the_settings_that_it_needs(kafka_address: str, name: str) -> None:
    settings = KafkaSettings(kafka_address)
    for _ in range(2):
        ensure_topic(settings, name, 4, 86_400)
    admin = KafkaAdminClient(bootstrap_servers=kafka_address)
    actual = admin.describe_configs([ConfigResource("topic", name)], config_filter="all")["topic"][name]
    admin.close()
    expected = {"cleanup.policy": "delete", "retention.ms": "86400000", "retention.bytes": "-1"}
    expected["compression.type"] = "uncompressed"
    assert {key: actual[key]["value"] for key in expected} == expected
    ensure_topic(settings, name, 4, 3_600)  # kept for longer than asked: nothing is lost


def test_checking_a_topic_does_not_create_it(kafka_address: str, name: str) -> None:
    settings = KafkaSettings(kafka_address)
    assert not check_topic(settings, name, 1, None)
    assert not check_topic(settings, name, 1, None), "the check has created it"
    ensure_topic(settings, name, 1, None)
    assert check_topic(settings, name, 1, None)
    with pytest.raises(UsageError, match="has 1 partitions, expected 2"):
        check_topic(settings, name, 2, None)
    assert tuple(map(int, get_version(settings).split("."))) >= (3, 0)


def test_many_services_may_create_a_topic_at_once(kafka_address: str, name: str) -> None:
    failures: list[Exception] = []

    def ensure() -> None:
        try:
            ensure_topic(KafkaSettings(kafka_address), name, 2, None)
        except Exception as error:
            failures.append(error)

    threads = [threading.Thread(target=ensure) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert failures == []


@pytest.mark.parametrize(
    ("made_with", "complaint"),
    [
        (
            {"cleanup.policy": "compact"},
            r"cleanup.policy=compact, expected delete; .*--add-config cleanup.policy=delete",
        ),
        ({"retention.ms": "1000"}, r"retention.ms=1000, expected -1; .*--add-config retention.ms=-1"),
        ({"retention.bytes": "5000000"}, r"retention.bytes=5000000, expected -1;"),
        ({"max.message.bytes": "1000"}, r"max.message.bytes=1000, expected at least 1048576;"),
        ({"compression.type": "zstd"}, r"compression.type=zstd, expected uncompressed or producer;"),
        (
            {"retention.ms": "1000", "retention.bytes": "5000000"},
            r"ms=1000, expected -1, and retention.bytes=5000000, .*--add-config retention.ms=-1,retention.bytes=-1$",
        ),
    ],
)
def test_invalid_topic_settings_are_refused(
    kafka_address: str, name: str, made_with: dict[str, str], complaint: str
) -> None:
    admin = KafkaAdminClient(bootstrap_servers=kafka_address)
    wanted = {"retention.ms": "-1", **made_with}
    admin.create_topics({name: {"num_partitions": 1, "replication_factor": 1, "configs": wanted}})
    admin.close()
    with pytest.raises(UsageError, match=complaint):
        ensure_topic(KafkaSettings(kafka_address), name, 1, None)


def test_invalid_record_for_the_topic_is_not_retried(kafka_address: str, name: str) -> None:
    """A running service reports a topic whose limit was lowered, and still appends the records that fit."""
    admin = KafkaAdminClient(bootstrap_servers=kafka_address)
    options = {"num_partitions": 1, "replication_factor": 1, "configs": {"max.message.bytes": "1000"}}
    admin.create_topics({name: options})
    admin.close()
    with opened(KafkaSettings(kafka_address), name) as topic:
        with pytest.raises(UsageError, match=name):
            append_one(topic, bytes(5_000))
        keep_trying(lambda: append_one(topic, b"small"))
        assert [entry.value for entry in read_entries(topic, 1)] == [b"small"]


def test_invalid_compressed_record_reaches_no_reader(kafka_address: str, name: str) -> None:
    """A few kilobytes that decompress to more than the limit of a record would fill the memory of every reader."""
    settings = KafkaSettings(kafka_address)
    ensure_topic(settings, name, 1, None)
    compressing = KafkaProducer(bootstrap_servers=kafka_address, compression_type="gzip", max_request_size=1 << 24)
    try:
        compressing.send(name, bytes(1_000)).get(PATIENCE_S)
        with pytest.raises(MessageSizeTooLargeError):
            compressing.send(name, bytes(1 << 23)).get(PATIENCE_S)
    finally:
        compressing.close()
    with opened(settings, name) as topic:
        append_one(topic, b"next")
        assert [entry.value for entry in read_entries(topic, 2)] == [bytes(1_000), b"next"]


def make_with_defaults(address: str, name: str, partitions: int = 1) -> None:
    """Create a topic as a platform team does, with only the retention changed."""
    with closing(KafkaAdminClient(bootstrap_servers=address)) as admin:
        options = {"num_partitions": partitions, "replication_factor": 1, "configs": {"retention.ms": "-1"}}
        admin.create_topics({name: options}, wait_for_metadata=True)


def test_invalid_record_that_the_broker_leaves_compressed_is_read_as_empty(kafka_address: str, name: str) -> None:
    """WIRE-15. A managed broker may store batches as their writers have compressed them."""
    settings = KafkaSettings(kafka_address)
    make_with_defaults(kafka_address, name)
    ensure_topic(settings, name, 1, None)
    compressing = KafkaProducer(bootstrap_servers=kafka_address, compression_type="gzip", max_request_size=1 << 24)
    with closing(compressing):
        compressing.send(name, bytes(1 << 23)).get(PATIENCE_S)
    with opened(settings, name) as topic:
        append_one(topic, b"next")
        assert [(entry.offset, entry.value[:9]) for entry in read_entries(topic, 2)] == [(0, b""), (1, b"next")]


def test_invalid_transaction_at_the_end_of_a_topic_is_passed(kafka_address: str, name: str) -> None:
    """WIRE-15. A reader that did not count the marker would wait for it until it gives up."""
    settings = KafkaSettings(kafka_address)
    ensure_topic(settings, name, 1, None)
    with closing(KafkaProducer(bootstrap_servers=kafka_address, transactional_id=name)) as producer:
        producer.init_transactions()
        producer.begin_transaction()
        producer.send(name, b"foreign").get(PATIENCE_S)
        producer.commit_transaction()
    with opened(settings, name) as topic:
        assert [(entry.offset, entry.value) for entry in read_entries(topic, 2)] == [(0, b"foreign"), (1, b"")]
        assert topic.ends() == {0: 2}


def test_a_lossy_topic_that_returns_with_fewer_partitions_is_read(kafka_address, name, monkeypatch) -> None:
    monkeypatch.setattr("flobc.adapters.kafka.topic._PAUSE_S", 0)
    settings = KafkaSettings(kafka_address)
    make_with_defaults(kafka_address, name, 3)
    with opened(settings, name, is_lossy=True) as reader:
        with closing(KafkaAdminClient(bootstrap_servers=kafka_address)) as admin:
            admin.delete_topics([name])
        keep_trying(lambda: ensure_topic(settings, name, 1, 600))
        with opened(settings, name, is_lossy=True) as writer:
            append_one(writer, b"new")
        assert [entry.value for entry in read_entries(reader, 1)] == [b"new"]
        assert reader.ends() == {0: 1}


def test_a_question_for_offsets_fetches_metadata_before_it_is_repeated(kafka_address, name, monkeypatch) -> None:
    settings = KafkaSettings(kafka_address)
    ensure_topic(settings, name, 1, None)
    handle = Fetcher._handle_list_offsets_response
    with opened(settings, name) as topic:
        cluster = topic._consumer._cluster
        assert not cluster.metadata_request().allow_auto_topic_creation
        updates = []
        cluster.add_listener(updates.append)

        def answer_as_former_leader(fetcher, response):
            offsets, failed = handle(fetcher, response)
            return (offsets, failed) if updates else ({}, set(offsets))

        monkeypatch.setattr(Fetcher, "_handle_list_offsets_response", answer_as_former_leader)
        assert topic.ends() == {0: 0}


def test_a_topic_of_the_platform_team_is_used_and_its_risks_are_named(kafka_address: str, name: str) -> None:
    settings = KafkaSettings(kafka_address)
    make_with_defaults(kafka_address, name, 2)
    ensure_topic(settings, name, 8, 600, is_exact=False)
    (risk,) = list_risks(settings, name, 600)
    assert risk.startswith("has message.timestamp.type=CreateTime, so ")


def test_a_reader_follows_added_partitions_unless_it_reads_a_log(
    kafka_address: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flobc.adapters.kafka.topic._PAUSE_S", 0)
    settings = KafkaSettings(kafka_address)
    ensure_topic(settings, name, 1, 600)
    with (
        opened(settings, name, is_lossy=True) as reader,
        opened(settings, name) as log,
        closing(KafkaAdminClient(bootstrap_servers=kafka_address)) as admin,
    ):
        append_one(reader, b"before")
        assert [entry.value for entry in read_entries(reader, 1)] == [b"before"]
        admin.create_partitions({name: 2})
        with closing(KafkaProducer(bootstrap_servers=kafka_address)) as writer:
            writer.send(name, b"after", partition=1).get(PATIENCE_S)
        assert [(entry.partition, entry.value) for entry in read_entries(reader, 1)] == [(1, b"after")]
        assert [entry.value for entry in read_entries(log, 1)] == [b"before"]
        assert (log.read(1), log.partitions) == ([], 1)


def test_a_node_with_another_prefix_is_told_the_right_one(kafka_address: str, name: str) -> None:
    settings = KafkaSettings(kafka_address, topic_prefix="team-a.")
    ensure_topic(settings, name, 1, None)
    with opened(settings, name) as topic:
        append_one(topic, b"first")
        append_one(topic, b"second")
        topic.forget({0: 1})
    assert [value for _, value in read_newest(settings, name, 5)] == [b"second"]
    for other in (KafkaSettings(kafka_address), KafkaSettings(kafka_address, topic_prefix="team-b.")):
        for use in (partial(ensure_topic, other, name, 1, None), partial(KafkaTopic, other, name)):
            with pytest.raises(UsageError, match=r"would be alone; set FLOBC_KAFKA_TOPIC_PREFIX='team-a\.'"):
                use()
    make_with_defaults(kafka_address, name)
    assert list_risks(settings, name, None)[0].startswith(f"also exists as {name},")


def test_a_quota_is_counted_and_reported(kafka_address: str, name: str) -> None:
    pauses_s: list[float] = []
    settings = KafkaSettings(kafka_address, client_id=name, on_throttle=pauses_s.append)
    ensure_topic(settings, name, 1, None)
    limit_client(kafka_address, name, producer_byte_rate=50_000)
    metrics = Metrics()
    with KafkaTopic(settings, name, metrics, "log") as topic:
        wait_until(lambda: append_one(topic, bytes(200_000)) or pauses_s)
    assert metrics._registry.get_sample_value("flobc_kafka_throttled_seconds_total", {"topic": "log"}) == sum(pauses_s)


def test_invalid_number_of_partitions_is_refused(kafka_address: str, name: str) -> None:
    settings = KafkaSettings(kafka_address)
    ensure_topic(settings, name, 2, None)
    with pytest.raises(UsageError, match="has 2 partitions, expected 3"):
        ensure_topic(settings, name, 3, None)


def test_invalid_tls_file_is_refused(tmp_path: Path) -> None:
    settings = KafkaSettings("127.0.0.1:1", security_protocol="SSL", tls_ca_file=tmp_path / "ca.pem")
    with pytest.raises(UsageError, match="TLS files"):
        KafkaTopic(settings, "any")


def test_passwords_are_not_printed() -> None:
    settings = KafkaSettings("127.0.0.1:1", sasl_password="secret one")
    assert "secret" not in repr(settings)


@pytest.mark.slow
def test_a_broker_is_not_started_twice_on_one_directory_or_port(broker: LocalServer, tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="is already running"):
        start_kafka(broker.log.parent)
    port = int(broker.address.rpartition(":")[2])
    with pytest.raises(UsageError, match="choose another port"):
        start_kafka(tmp_path, port)
    assert is_port_open("127.0.0.1", port)


@pytest.mark.slow
def test_the_command_serves_at_the_printed_address_and_reports_the_brokers_end(tmp_path: Path) -> None:
    require_kafka()
    command = [sys.executable, "-m", "flobc.cli.main", "ops", "kafka", "--dir", str(tmp_path)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        kafka = DetachedProcess("Kafka", tmp_path / "pid", tmp_path / "kafka.log")
        try:
            assert process.stdout is not None
            assert get_version(KafkaSettings(finish(process.stdout.readline).strip()))
            kafka.stop(PATIENCE_S)
            assert "Kafka ended by itself" in finish(process.communicate)[1]
            assert process.returncode == 4
        finally:
            process.kill()
            kafka.stop(PATIENCE_S)
