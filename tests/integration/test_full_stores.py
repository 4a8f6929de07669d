"""A full store stops only the work that needs it. The work resumes when there is space, and nothing is lost."""

import os
import re
import urllib.request
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace

import pytest
from kafka.admin import KafkaAdminClient  # type: ignore[import-untyped]

from flobc.adapters.kafka.connection import KafkaSettings, open_client
from flobc.chain.run_directory import load_genesis
from flobc.config.run_parameters import ResolvedSettings
from flobc.errors import FlobcError
from flobc.learning.tasks.registry import get_workload
from flobc.ops.doctor.kafka import check_kafka
from flobc.ops.doctor.redis import check_redis
from flobc.ops.local.system import create_system
from flobc.ops.sizing import ENTRY_BYTES, Deployment, compute_block_bytes, compute_log_bytes, compute_state_bytes
from flobc.ports.topics import get_topic_names
from tests.support.disks import SmallDisk
from tests.support.scraping import parse_samples
from tests.support.settings import resolve_keywords
from tests.support.system import (
    LEDGERS,
    MIN_ATTENDANCE_PPM,
    ROUND_TIMEOUT_S,
    TASK,
    TRAINERS,
    VALIDATORS,
    WholeSystem,
    running,
)

pytestmark = [pytest.mark.slow, pytest.mark.turn(1)]

MOVING_BLOCKS, MEASURED_BLOCKS = 3, 12
VOLUME, VOLUME_BYTES = "192m", 192 << 20
_SERVED = re.compile(r"serving metrics on (\S+?)\"")
TRAINER = "trainer-0"


class Volumes:
    """A system whose Kafka and Redis each have a small disk."""

    def __init__(self, system: WholeSystem, kafka: SmallDisk, redis: SmallDisk) -> None:
        self.system, self.kafka, self.redis = system, kafka, redis

    def read_log(self, name: str, start: int = 0) -> str:
        with self.system.get_process(name).log.open("rb") as file:
            file.seek(start)
            return file.read().decode()

    def get_length(self, name: str) -> int:
        return self.system.get_process(name).log.stat().st_size

    def read_days_left(self, store: str) -> float | None:
        """What the first ledger's metrics say."""
        address = _SERVED.findall(self.read_log("ledger-0"))[-1]
        with urllib.request.urlopen(f"http://{address}/metrics", timeout=10) as answer:
            return parse_samples(answer.read().decode()).get(("flobc_store_days_left", (("store", store),)))

    @contextmanager
    def same_services(self) -> Iterator[None]:
        """No service may end meanwhile."""
        before = {name: pid for name, pid in self.system.list_processes().items() if name != "kafka"}
        yield
        assert before.items() <= self.system.list_processes().items()


def build_settings() -> ResolvedSettings:
    settings = resolve_keywords(task=TASK)
    sync = replace(settings.params.sync, round_timeout_ms=1000 * ROUND_TIMEOUT_S, min_attendance_ppm=MIN_ATTENDANCE_PPM)
    params = replace(settings.params, sync=sync)
    return replace(settings, task=TASK, trainers=TRAINERS, validators=VALIDATORS, params=params)


@pytest.fixture(scope="module")
def volumes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Volumes]:
    if os.geteuid():
        pytest.skip("only root can mount a small disk")
    root = tmp_path_factory.mktemp("full") / "chain"
    create_system(root, build_settings(), get_workload(TASK), LEDGERS)
    disks = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("FLOBC_METRICS", "127.0.0.1:0")
        try:
            for folder in (root / "kafka" / "data", root / "redis"):
                folder.mkdir(parents=True)
                disks.append(SmallDisk(folder, VOLUME))
            system = WholeSystem(root)
            with running(system, system.restart):
                system.wait_for_blocks(MOVING_BLOCKS)
                yield Volumes(system, *disks)
        finally:
            for disk in disks:
                disk.drop()


def test_blocks_take_the_space_that_the_sizing_page_says(volumes: Volumes) -> None:
    system, expected = volumes.system, Deployment(1, TRAINERS, VALIDATORS, 1)

    def measure() -> tuple[int, int, int]:
        with closing(open_client(KafkaAdminClient, KafkaSettings(system.plan.kafka))) as admin:
            (directory,) = admin.describe_log_dirs()[0]["log_dirs"]
        topics = {topic["name"]: topic["partitions"] for topic in directory["topics"]}
        (log,) = topics[get_topic_names(load_genesis(system.root)).log]
        with system.open_redis() as redis:
            # Not the server's total, which includes models and steps that come and go.
            keys = [key for kind in ("block", "body", "state") for key in redis.call("KEYS", f"*:{kind}:*")]
            data_bytes = sum(redis.call("MEMORY", "USAGE", key, "SAMPLES", 0) or 0 for key in keys)
            return system.read_height(), log["partition_size"], data_bytes

    first = measure()
    system.wait_for_blocks(MEASURED_BLOCKS)
    blocks, log_bytes, redis_bytes = (new - old for old, new in zip(first, measure(), strict=True))
    assert log_bytes / blocks == pytest.approx(compute_log_bytes(replace(expected, lists=1)), rel=0.3)
    entry_bytes = compute_block_bytes(expected) + compute_state_bytes(expected) + ENTRY_BYTES
    assert redis_bytes / blocks == pytest.approx(entry_bytes, rel=0.3)


def test_a_full_kafka_is_reported_before_it_stops_and_the_chain_waits_for_space(volumes: Volumes) -> None:
    system, length = volumes.system, volumes.get_length("ledger-0")
    with volumes.same_services():
        with system.paused(*system.list_names("trainer")):
            volumes.kafka.fill(leave_bytes=VOLUME_BYTES // 50)
            system.wait_until("the metric says so", lambda: volumes.read_days_left("kafka-1") == 0)
            sentence = "The store kafka-1 is full: "
            system.wait_until("the log says so", lambda: sentence in volumes.read_log("ledger-0", length))
            (actual,) = [item for item in check_kafka(system.plan.kafka, None, system.root) if "kafka-1" in item.check]
            assert actual.level == "problem"

        volumes.kafka.fill()
        system.advance_until("the broker stops", lambda: system.get_process("kafka").pid is None)
        height = system.read_height()
        with pytest.raises(FlobcError, match=r"the disk of .* is full; free some space"):
            system.restart()
        assert system.read_height() == height
        assert volumes.read_days_left("kafka-1") == 0

        volumes.kafka.make_room()
        system.restart()
        system.wait_for_blocks(MOVING_BLOCKS)
        system.wait_until("the metric is back", lambda: volumes.read_days_left("kafka-1") != 0)
    system.check()


def test_a_redis_without_memory_gets_no_blocks_until_it_has_more(volumes: Volumes) -> None:
    system, length = volumes.system, volumes.get_length("ledger-0")
    with system.open_redis() as redis, volumes.same_services():
        redis.call("CONFIG", "SET", "maxmemory", 1)
        sentence = "The store is full, although it keeps only one model."
        system.advance_until("a ledger says why", lambda: sentence in volumes.read_log("ledger-0", length))
        height = system.read_height()
        system.wait_until("the metric says so", lambda: volumes.read_days_left("redis") == 0)
        assert system.read_height() == height
        assert "problem" in [item.level for item in check_redis(system.plan.redis, None, system.root)]
        redis.call("CONFIG", "SET", "maxmemory", "1gb")
        system.wait_for_blocks(MOVING_BLOCKS)
    system.check()


def test_a_redis_with_a_full_disk_gets_no_blocks_until_there_is_room(volumes: Volumes) -> None:
    system, length = volumes.system, volumes.get_length("ledger-0")
    with volumes.same_services():
        volumes.redis.fill()
        system.advance_until("a ledger says why", lambda: "not recorded yet" in volumes.read_log("ledger-0", length))
        volumes.redis.make_room()
        system.wait_for_blocks(MOVING_BLOCKS)
    system.check()


def test_a_trainer_with_a_full_disk_says_so_and_sends_when_there_is_room(volumes: Volumes) -> None:
    """ROUND-2: what is not stored is not sent."""
    system, length = volumes.system, volumes.get_length(TRAINER)
    spool = system.root / "nodes" / TRAINER / "spool"
    with system.paused(TRAINER):
        disk = SmallDisk(spool, "2m")
    try:
        with volumes.same_services():

            def says_so() -> bool:
                for spare in spool.glob(".spare-*"):  # it would write over them
                    spare.unlink(missing_ok=True)
                disk.fill()
                return "Cannot store an update" in volumes.read_log(TRAINER, length)

            system.advance_until("it says that its disk is full", says_so)
            system.wait_for_blocks(MOVING_BLOCKS)
            length = volumes.get_length(TRAINER)
            disk.make_room()
            system.advance_until("it sends again", lambda: "published an update" in volumes.read_log(TRAINER, length))
    finally:
        with system.paused(TRAINER):
            disk.close()
    system.wait_for_blocks(MOVING_BLOCKS)
    system.check()
