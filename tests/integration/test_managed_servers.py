"""A chain on a Kafka with a topic policy and OAUTHBEARER, and on a Redis with a replica instead of an AOF.

These tests need a broker of their own. CI runs their short forms: ``test_kafka.py``, ``test_redis_server.py``,
``test_topic_settings.py`` and ``test_kafka_tokens.py``.
"""

import shutil
import threading
import uuid
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest
from kafka.admin import ConfigResource

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.adapters.kafka import KafkaSettings, KafkaTopic, ensure_topic, get_version
from flobc.chain.run_directory import load_genesis
from flobc.errors import TransientError, UsageError
from flobc.ops.doctor.kafka import check_kafka
from flobc.ops.doctor.local_system import check_health_issues
from flobc.ops.doctor.redis import check_redis
from flobc.ports.topics import get_topic_names
from flobc.runtime.settings import find_kafka
from tests.support.certificates import build_authority
from tests.support.external_system import external_system
from tests.support.managed_servers import ManagedServers, limit_client, managed_servers
from tests.support.running_sites import ROOT, find_free_ports, require_programs, running_sites
from tests.support.system import TASK
from tests.support.topics import append_one, keep_trying, read_entries
from tests.support.waiting import start, wait_until

pytestmark = pytest.mark.soak
LIFETIME_S = 8


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ManagedServers]:
    folder = tmp_path_factory.mktemp("managed")
    with (
        managed_servers(folder, ca=build_authority(folder / "tls"), token_lifetime_s=LIFETIME_S) as running,
        pytest.MonkeyPatch.context() as patch,
    ):
        for name, value in running.environment.items():
            patch.setenv(name, value)
        yield running


@pytest.fixture
def settings(servers: ManagedServers) -> KafkaSettings:
    return find_kafka(servers.kafka, "test")


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


def test_a_chain_outlives_its_tokens_and_their_server_s_outage(servers: ManagedServers, tmp_path: Path) -> None:
    options = ("--task", TASK, "--trainers", "1", "--validators", "1")
    with external_system(tmp_path / "chain", options, servers.kafka, servers.redis) as system, system.moving():
        system.start("ledger", "validator", "trainer")
        services = system.list_service_ids()
        logs = [system.get_process(service).log for service in services]
        system.wait_for_height(2)

        servers.tokens.is_down = True
        wait_until(lambda: all('HTTP 503); trying again."' in log.read_text() for log in logs), "expired tokens")
        servers.tokens.is_down = False
        system.wait_for_blocks(3)

        genesis = load_genesis(system.root)
        findings = [*check_kafka(servers.kafka, genesis), *check_redis(servers.redis, genesis)]
        assert [each for each in findings if each.level != "ok" and "socket buffers" not in each.check] == []
        assert sum(each.check.startswith("certificate") for each in findings) == 3

        limit_client(servers.operator, "validator-0", consumer_byte_rate=1_000)
        wait_until(lambda: list(check_health_issues(system.root)), "a report of throttling")
        (finding,) = check_health_issues(system.root)
        assert (finding.check, finding.message[:15]) == ("validator-0", "Kafka throttles")
        assert system.list_service_ids() == services

    assert not any(secret in log.read_text() for log in logs for secret in (servers.client_secret, "eyJ"))
    log = servers.topic_prefix + get_topic_names(genesis).log
    with servers.open_admin() as admin:
        configs = admin.describe_configs([ConfigResource("topic", log)], config_filter="all")["topic"][log]
    assert configs["segment.bytes"]["value"] == str(64 << 20)


def test_sites_run_a_study_with_an_endpoint_and_with_a_file(
    servers: ManagedServers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require_programs()
    for variable in servers.environment:
        monkeypatch.delenv(variable)
    token = tmp_path / "token"
    shared = {"FLOBC_KAFKA_SASL_MECHANISM": "OAUTHBEARER", "FLOBC_KAFKA_TOPIC_PREFIX": servers.topic_prefix}
    grant = {
        f"FLOBC_KAFKA_{each}": servers.environment[f"FLOBC_KAFKA_{each}"] for each in ("TOKEN_URL", "USER", "PASSWORD")
    }
    logins = {"north": grant, "south": {"FLOBC_KAFKA_TOKEN_FILE": str(token)}}
    port = find_free_ports(2 * len(logins))
    ending = threading.Event()

    def renew() -> None:
        while not ending.is_set():
            write_atomically(token, [servers.tokens.sign_token("south", 3 * LIFETIME_S).encode()])
            ending.wait(1)

    with running_sites(tmp_path) as sites, ExitStack() as stack:
        stack.callback(ending.set)
        start(renew)
        for number, site in enumerate(logins):
            (tmp_path / "data" / site).mkdir(parents=True)
            (tmp_path / "data" / site / "rows.txt").write_text(site)
            sites.run(f"flobc site init {site} --dataset patients=data/{site} --address 127.0.0.1:{port + 2 * number}")
        made = sites.ask(
            f"flobc federation new trial */*.card --kafka sasl_ssl://{servers.kafka} --kafka-ca {servers.ca}"
        )
        for site, login in logins.items():
            sites.start(site, f"flobc site run {site} --federation trial.json --id {made['id']}", shared | login)
        (tmp_path / "code").mkdir()
        shutil.copy(ROOT / "examples" / "numpy_task.py", tmp_path / "code" / "task.py")
        terms = "--dataset patients --rounds 3 --round-timeout 1h --purpose 'Try tokens' --dir north"
        digest = sites.ask(f"flobc study propose tokens code/task.py {terms}")["digest"]
        for site in logins:
            sites.wait_for(site, "tokens")
            sites.run(f"flobc study approve tokens --digest {digest} --dir {site}")
        sites.run("flobc study export tokens --out tokens --wait --dir south")
        assert sites.ask("flobc verify tokens/chain.flobc.zip")["height"] == 3
        assert [sites.read(site).problems for site in logins] == [(), ()]


def test_a_connection_logs_in_again_with_a_renewed_file(
    servers: ManagedServers, settings: KafkaSettings, name: str, tmp_path: Path
) -> None:
    ensure_topic(settings, name, 1, None)
    path = tmp_path / "token"
    path.write_text(servers.tokens.sign_token(lifetime_s=2 * LIFETIME_S))
    first = tmp_path / "first"
    first.write_text(path.read_text())
    with KafkaTopic(replace(settings, token_source=path), name) as topic:
        append_one(topic, b"before")
        path.write_text(servers.tokens.sign_token(lifetime_s=3600))

        def has_expired() -> bool:
            try:
                get_version(replace(settings, token_source=first))
            except UsageError:
                return True
            except TransientError:  # it has expired in the middle of a connection
                pass
            return False

        wait_until(has_expired, "the end of the first token")
        append_one(topic, b"after")
        assert [entry.value for entry in read_entries(topic, 2)] == [b"before", b"after"]


def test_invalid_expiry_is_one_sentence(servers: ManagedServers, settings: KafkaSettings, tmp_path: Path) -> None:
    signed = servers.tokens.sign_token(lifetime_s=-60)
    (tmp_path / "token").write_text(signed)
    with pytest.raises(UsageError, match=r"refuses it \(.*invalid_token.*\); correct the token") as caught:
        get_version(replace(settings, token_source=tmp_path / "token"))
    assert signed not in str(caught.value)


def test_invalid_prefix_has_the_policy_s_reason(settings: KafkaSettings, name: str) -> None:
    """A broker gives one reason for each request, so the message has those of all requests that were tried."""
    reasons = "Topic names must begin with team-a; segment.bytes must be at least 52428800"
    with pytest.raises(UsageError, match=rf"\({reasons}\); correct FLOBC_KAFKA_TOPIC_PREFIX"):
        ensure_topic(replace(settings, topic_prefix=""), name, 1, None)


def test_without_a_ca_the_system_s_cas_count(
    servers: ManagedServers, settings: KafkaSettings, monkeypatch: pytest.MonkeyPatch
) -> None:
    public = replace(settings, tls_ca_file=None, connect_timeout_s=4)
    with pytest.raises(UsageError, match="not trusted"):
        get_version(public)
    monkeypatch.setenv("SSL_CERT_FILE", str(servers.ca))
    assert keep_trying(lambda: get_version(public))


def test_a_reader_waits_out_a_quota_that_pauses_it_for_longer_than_its_timeouts(
    servers: ManagedServers, name: str
) -> None:
    pauses_s: list[float] = []
    settings = KafkaSettings(servers.operator, name, request_timeout_s=2, topic_prefix=servers.topic_prefix)
    ensure_topic(replace(settings, request_timeout_s=10), name, 1, None)
    limit_client(servers.operator, name, consumer_byte_rate=100_000)
    with KafkaTopic(replace(settings, request_timeout_s=10), name) as writer:
        for _ in range(3):
            append_one(writer, bytes(900_000))
    count = 0
    with KafkaTopic(replace(settings, on_throttle=pauses_s.append), name) as reader:

        def has_read_all() -> bool:
            nonlocal count
            count += len(reader.read(0.5))
            return count == 3

        wait_until(has_read_all, "all records")
    assert max(pauses_s) > 2 * settings.request_timeout_s
