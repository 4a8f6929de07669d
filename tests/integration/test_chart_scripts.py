"""What ``helm test`` runs, against a real Kafka and Redis."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from flobc.adapters.kafka import KafkaSettings
from flobc.adapters.kafka.connection import open_client
from flobc.learning.tasks.registry import get_workload
from flobc.ports.topics import get_topic_names
from flobc.preparation.genesis_builder import prepare_chain
from flobc.protocol.encoding import encode
from tests.support.redis_server import redis_address  # noqa: F401  a fixture
from tests.support.settings import make_settings

kafka_admin = pytest.importorskip("kafka.admin")

ROOT = Path(__file__).resolve().parents[2]


def try_servers(folder: Path, kafka: str, redis: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    settings = {"KAFKA": kafka, "REDIS": redis, "GENESIS": folder / "genesis", "DATA": folder, "VALIDATORS": ""}
    environment = os.environ | {f"FLOBC_{name}": str(value) for name, value in settings.items()}
    command = [sys.executable, "-m", "flobc.ops.k8s_jobs", "try-servers", *arguments]
    return subprocess.run(
        command, env=environment | {"PYTHONPATH": str(ROOT)}, capture_output=True, text=True, check=False, timeout=120
    )


def list_topics(address: str) -> set[str]:
    admin = open_client(kafka_admin.KafkaAdminClient, KafkaSettings(address, "test"))
    try:
        return set(admin.list_topics())
    finally:
        admin.close()


@pytest.fixture
def chain(tmp_path: Path) -> tuple[Path, str]:
    """A folder with a chain's genesis, and the name of its log."""
    genesis = prepare_chain(make_settings(task="synthetic"), get_workload("synthetic")).genesis
    (tmp_path / "genesis").write_bytes(encode(genesis))
    return tmp_path, get_topic_names(genesis).log


@pytest.mark.slow
def test_a_record_makes_a_round_trip_and_its_topic_is_deleted(
    chain: tuple[Path, str],
    kafka_address: str,
    redis_address: str,  # noqa: F811
) -> None:
    folder, _ = chain
    actual = try_servers(folder, kafka_address, redis_address, "--write")
    assert actual.returncode == 0, actual.stderr
    assert actual.stdout == f"Kafka at {kafka_address} answers\nRedis answers\n"
    assert not any(name.startswith("flobc.test.") for name in list_topics(kafka_address))


def test_a_refusal_by_redis_is_one_sentence(
    chain: tuple[Path, str],
    kafka_address: str,
    redis_address: str,  # noqa: F811
) -> None:
    folder, _ = chain
    refused = try_servers(folder, kafka_address, f"nobody:wrong@{redis_address}", "--write")
    assert refused.returncode == 2
    assert "refuses the user nobody" in refused.stderr
    assert "Traceback" not in refused.stderr
