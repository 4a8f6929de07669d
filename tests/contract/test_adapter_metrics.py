"""What adapters count of gRPC, Redis and Kafka, on real ones."""

import os
import uuid
from collections.abc import Iterator
from contextlib import closing

import grpc
import pytest
from kafka.admin import KafkaAdminClient

from flobc.adapters.grpc import is_serving
from flobc.adapters.grpc.generated import ledger_pb2
from flobc.adapters.grpc.ledger_server import LedgerServer
from flobc.adapters.grpc.stubs import LedgerStub
from flobc.adapters.kafka import KafkaSettings, KafkaTopic, ensure_topic
from flobc.adapters.prometheus import Metrics
from flobc.adapters.redis.client import RedisClient
from flobc.adapters.redis.settings import RedisSettings
from flobc.errors import LocalProtocolError, TransientError, UsageError
from flobc.ops.local.free_ports import find_free_port
from flobc.runtime.disk_usage import measure_redis
from flobc_ledger.recorder import RedisMonitor
from flobc_validator.scoring_pool import read_usage
from tests.support.brokers import kafka_address
from tests.support.scraping import add_up, scrape
from tests.support.served_chain import ServedChain
from tests.support.topics import append_all, keep_trying, read_entries
from tests.support.waiting import PATIENCE_S, wait_until

__all__ = ["kafka_address"]

BACKLOG = 700
"""More records than one read brings."""


def fail_for_now() -> int:
    raise TransientError("no record has arrived yet", 0.01)


@pytest.fixture
def metrics() -> Metrics:
    return Metrics()


@pytest.fixture
def address(metrics: Metrics) -> Iterator[str]:
    """A ledger's server with three blocks."""
    stores = ServedChain()
    stores.grow(3)
    server = LedgerServer(stores.genesis, stores.blocks, stores.states, stores.models, meter=metrics)
    yield server.start("127.0.0.1:0")
    server.stop(0)


def test_calls_are_counted_by_method_and_status(metrics: Metrics, address: str) -> None:
    with grpc.insecure_channel(address) as channel:
        stub = LedgerStub(channel)
        stub.GetHead(ledger_pb2.GetHeadRequest())
        assert list(stub.GetBlock(ledger_pb2.GetBlockRequest(height=2)))
        with pytest.raises(grpc.RpcError):
            list(stub.GetBlock(ledger_pb2.GetBlockRequest(height=99)))
        with pytest.raises(grpc.RpcError):
            list(stub.GetBlock(ledger_pb2.GetBlockRequest(height=0)))
    assert is_serving(address), "a health check is no call of the service"

    actual = scrape(metrics)
    ended = {labels: value for (name, labels), value in actual.items() if name == "flobc_grpc_requests_total"}
    assert ended == {
        (("code", "OK"), ("method", "Ledger/GetHead")): 1,
        (("code", "OK"), ("method", "Ledger/GetBlock")): 1,
        (("code", "NOT_FOUND"), ("method", "Ledger/GetBlock")): 1,
        (("code", "INVALID_ARGUMENT"), ("method", "Ledger/GetBlock")): 1,
    }
    assert add_up(actual, "flobc_grpc_request_seconds_count", method="Ledger/GetBlock") == 3
    assert add_up(actual, "flobc_grpc_requests_open") == 0


def test_a_follower_is_counted_while_it_is_connected(metrics: Metrics, address: str) -> None:
    with grpc.insecure_channel(address) as channel:
        call = LedgerStub(channel).Follow(ledger_pb2.FollowRequest(from_height=1))
        next(iter(call))
        assert scrape(metrics)["flobc_grpc_requests_open", (("method", "Ledger/Follow"),)] == 1
        call.cancel()
        wait_until(lambda: add_up(scrape(metrics), "flobc_grpc_requests_total", code="CANCELLED") == 1)
    assert add_up(scrape(metrics), "flobc_grpc_requests_open") == 0


@pytest.mark.integration
def test_redis_commands_are_timed_and_its_info_is_exported(redis_address: str, metrics: Metrics) -> None:
    client = RedisClient(RedisSettings.from_url(redis_address, f"test-{uuid.uuid4().hex}"), metrics)
    client.call("GET", client.key("head"))
    monitor = RedisMonitor(metrics)
    for _ in range(2):
        info = client.get_info()
        monitor.take(info)
    client.close()
    assert measure_redis(info).used_bytes > 100_000
    actual = scrape(metrics)
    assert actual["flobc_redis_command_seconds_count", (("command", "get"),)] == 1
    assert actual["flobc_redis_clients", ()] >= 1
    assert actual["flobc_redis_persistence_ok", ()] == actual["flobc_redis_up", ()] == 1
    assert actual["flobc_redis_errors_total", ()] == actual["flobc_redis_evicted_keys_total", ()] == 0


def test_an_unreachable_redis_counts_as_an_error(metrics: Metrics) -> None:
    client = RedisClient(RedisSettings("chain", port=find_free_port("127.0.0.1")), metrics)
    with pytest.raises(TransientError):
        client.get_info()
    assert scrape(metrics)["flobc_redis_errors_total", ()] == 1


def test_evicted_keys_are_counted_from_the_first_reading(metrics: Metrics) -> None:
    """What was dropped before this ledger began is no news, and a Redis that was restarted counts from 0."""
    monitor = RedisMonitor(metrics)
    for count in (100, 103, 2, 4):
        monitor.take({"evicted_keys": count})
    assert scrape(metrics)["flobc_redis_evicted_keys_total", ()] == 3 + 2


def test_a_redis_that_cannot_write_says_so(metrics: Metrics) -> None:
    RedisMonitor(metrics).take({"aof_last_write_status": "err", "rdb_last_bgsave_status": "ok"})
    assert scrape(metrics)["flobc_redis_persistence_ok", ()] == 0


def test_what_a_process_uses_is_read_until_it_is_gone() -> None:
    cpu_s, resident_bytes = read_usage(os.getpid())
    assert cpu_s > 0
    assert resident_bytes > 1_000_000
    assert read_usage(2**30) == (0.0, 0)


@pytest.mark.integration
def test_a_topics_records_bytes_and_lag_are_counted(kafka_address: str, metrics: Metrics) -> None:
    settings, name = KafkaSettings(kafka_address), f"topic-{uuid.uuid4().hex}"
    keep_trying(lambda: ensure_topic(settings, name, 2, retention_s=None))
    topic = keep_trying(lambda: KafkaTopic(settings, name, meter=metrics, label="log"))

    try:
        for number in range(5):
            topic.append(b"key", b"value %d" % number).result(30)
        with pytest.raises(LocalProtocolError):
            topic.append(b"key", b"")
        assert len(read_entries(topic, 5)) == 5

        actual = scrape(metrics)
        assert actual["flobc_kafka_lag_records", (("topic", "log"),)] == 0
        assert actual["flobc_kafka_received_records_total", (("topic", "log"),)] == 5
        assert actual["flobc_kafka_received_bytes_total", (("topic", "log"),)] == 35
        assert actual["flobc_kafka_sent_bytes_total", (("topic", "log"),)] == 50
        assert actual["flobc_kafka_publish_seconds_count", (("topic", "log"),)] == 5

        append_all(topic, [(b"key", b"more")] * BACKLOG)
        topic.seek({0: 0, 1: 0})
        seen = keep_trying(lambda: len(topic.read(1.0)) or fail_for_now())
        actual = scrape(metrics)
        assert actual["flobc_kafka_lag_records", (("topic", "log"),)] == 5 + BACKLOG - seen > 0
        assert actual["flobc_kafka_lag_seconds", (("topic", "log"),)] > 0

        read_entries(topic, 5 + BACKLOG - seen)
        assert scrape(metrics)["flobc_kafka_lag_seconds", (("topic", "log"),)] == 0
    finally:
        topic.close(1)


@pytest.mark.integration
def test_a_record_that_kafka_refuses_counts_as_an_error_and_not_as_sent(kafka_address: str, metrics: Metrics) -> None:
    name = f"topic-{uuid.uuid4().hex}"
    options = {"num_partitions": 1, "replication_factor": 1, "configs": {"max.message.bytes": "1000"}}
    with closing(KafkaAdminClient(bootstrap_servers=kafka_address)) as admin:
        admin.create_topics({name: options})
    with keep_trying(lambda: KafkaTopic(KafkaSettings(kafka_address), name, meter=metrics, label="log")) as topic:
        assert isinstance(topic.append(b"key", bytes(5_000)).exception(PATIENCE_S), UsageError)
        wait_until(lambda: add_up(scrape(metrics), "flobc_kafka_publish_errors_total", topic="log") == 1, "the count")
    assert add_up(scrape(metrics), "flobc_kafka_sent_bytes_total") == 0
