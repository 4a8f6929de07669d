"""Ledgers follow a failover of Redis by its Sentinels, and write again what the new master has missed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest
import redis

from flobc.adapters.detached_processes import DetachedProcess
from flobc.adapters.grpc import LedgerClient
from flobc.adapters.redis.client import RedisClient, check_server
from flobc.adapters.redis.settings import RedisSettings
from flobc.errors import TransientError, UsageError
from flobc.ops.doctor import check_redis
from flobc.ops.local.free_ports import find_free_port
from flobc.ops.polling import wait_until
from tests.support.external_system import external_system
from tests.support.freezing import frozen
from tests.support.programs import find_program, serving
from tests.support.proxy import Proxy
from tests.support.system import TASK

pytestmark = pytest.mark.slow
HOST = "127.0.0.1"
PASSWORD = "of-the-sentinels"
PATIENCE_S = 90


@dataclass(frozen=True)
class Replicated:
    """A master, a replica that copies it through ``link``, and three Sentinels at ``url``."""

    url: str
    master: DetachedProcess
    link: Proxy
    replica: Any

    def connect(self, url: str = "", password: str | None = PASSWORD) -> closing[RedisClient]:
        settings = RedisSettings.from_url(url or self.url, "test")
        return closing(RedisClient(replace(settings, sentinel_password=password, timeout_s=1.0)))


@pytest.fixture
def servers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Replicated]:
    program = find_program("redis-server", "valkey-server")
    master_port, replica_port, *sentinel_ports = (find_free_port() for _ in range(5))
    (tmp_path / "password").write_text(PASSWORD)
    monkeypatch.setenv("FLOBC_REDIS_SENTINEL_PASSWORD_FILE", str(tmp_path / "password"))
    with ExitStack() as stack:

        def start(port: int, *lines: str, options: tuple[str, ...] = ()) -> DetachedProcess:
            folder = tmp_path / str(port)
            folder.mkdir()
            (folder / "conf").write_text("\n".join([f"bind {HOST}", f"port {port}", f"dir {folder}", *lines, ""]))
            return stack.enter_context(serving(folder, port, program, folder / "conf", *options))

        link = stack.enter_context(closing(Proxy(f"{HOST}:{master_port}", framed=False)))
        master = start(master_port, "appendonly yes", "repl-diskless-sync-delay 0")
        start(replica_port, "appendonly yes", f"replicaof {HOST} {link.port}")
        replica = stack.enter_context(redis.Redis(HOST, replica_port))
        wait_until(lambda: replica.info()["master_link_status"] == "up", "replication", PATIENCE_S)
        for port in sentinel_ports:
            watch = f"sentinel monitor flobc {HOST} {master_port} 2"
            # For the length of failover-timeout, Sentinels let the replica use the link instead of the master's port.
            times = ("sentinel down-after-milliseconds flobc 2000", "sentinel failover-timeout flobc 60000")
            start(port, f"requirepass {PASSWORD}", watch, *times, options=("--sentinel",))
        for port in sentinel_ports:
            sentinel = stack.enter_context(redis.Redis(HOST, port, password=PASSWORD))
            wait_until(lambda sentinel=sentinel: knows_all(sentinel), "the Sentinels to meet", PATIENCE_S)
        addresses = ",".join(f"{HOST}:{port}" for port in (find_free_port(), *sentinel_ports))  # the first one is down
        yield Replicated(f"redis+sentinel://{addresses}/flobc", master, link, replica)


def knows_all(sentinel: Any) -> bool:
    master = sentinel.sentinel_master("flobc")
    return bool((master["num-slaves"], master["num-other-sentinels"]) == (1, 2))


def test_a_chain_continues_on_a_replica_that_lacks_its_newest_blocks(
    servers: Replicated, kafka_address: str, tmp_path: Path
) -> None:
    options = ("--task", TASK, "--trainers", "1", "--validators", "1")
    with external_system(tmp_path / "chain", options, kafka_address, servers.url) as system, system.moving():
        system.start("ledger", "validator", "trainer")
        services = system.list_service_ids()
        system.wait_for_height(2)
        servers.link.cut()
        system.wait_for_blocks(3)
        height = system.read_height()
        servers.master.kill()
        took_s = system.wait_for_height(height + 3)
        print(f"Redis failover: 3 new blocks after {took_s:.1f} s")
        assert servers.replica.info()["role"] == "master"
        assert "the store has lost blocks" in system.get_process("ledger-0").log.read_text()
        with closing(LedgerClient(system.plan.ledgers)) as ledger:
            assert all(ledger.get_block(each) is not None for each in range(1, height + 1))
        assert system.list_service_ids() == services
        assert system.check().complete
        assert "problem" not in {result.level for result in check_redis(servers.url, None)}


def test_a_client_says_what_is_wrong_and_leaves_a_master_that_hangs(servers: Replicated) -> None:
    with servers.connect(f"{servers.url}-2") as client, pytest.raises(UsageError, match="no master of this name, only"):
        check_server(client)
    for password in (None, "wrong"):
        with servers.connect(password=password) as client, pytest.raises(UsageError, match="refuse the login"):
            check_server(client)
    nowhere = f"redis+sentinel://{HOST}:{find_free_port()}/flobc"
    with servers.connect(nowhere) as client, pytest.raises(TransientError, match="no Sentinel answers"):
        check_server(client)
    assert servers.master.pid is not None
    with servers.connect() as client:
        check_server(client)

        def is_written() -> bool:
            with suppress(TransientError):
                return bool(client.call("SET", "after", "the failover"))
            return False

        with frozen(servers.master.pid):
            wait_until(is_written, "a write", PATIENCE_S)
        assert servers.replica.get("after") == b"the failover"
