"""Ledgers follow a failover of Redis by its Sentinels, and write again what the new master has missed."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, closing, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest
import redis

from flobc.adapters.detached_processes import DetachedProcess
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.redis.client import RedisClient, check_server
from flobc.adapters.redis.settings import RedisSettings
from flobc.adapters.redis.stores import build_stores, get_prefix
from flobc.chain.model_history import ModelHistory
from flobc.chain.run_directory import load_genesis
from flobc.errors import TransientError, UsageError
from flobc.ops.doctor.redis import check_redis
from flobc.ops.local.free_ports import find_free_port
from flobc.ops.polling import wait_until
from flobc.protocol.blocks import Block
from flobc.runtime.settings import find_redis
from flobc_ledger.recorder import RETRY_MS, Recorder
from tests.support.external_system import external_system
from tests.support.freezing import frozen
from tests.support.programs import find_program, serving
from tests.support.proxy import Proxy
from tests.support.system import TASK
from tests.unit.services.test_recorder import HELD, SHORT, STATES, hand_loop

pytestmark = pytest.mark.slow
HOST = "127.0.0.1"
PASSWORD = "of-the-sentinels"
PATIENCE_S = 90


@dataclass(frozen=True)
class Replicated:
    """A master, a replica that copies it through ``link``, and three Sentinels at ``url``, with their process ids."""

    url: str
    master: DetachedProcess
    link: Proxy
    replica: Any
    master_port: int
    sentinels: tuple[int, ...]

    def connect(self, url: str = "", password: str | None = PASSWORD) -> closing[RedisClient]:
        settings = RedisSettings.from_url(url or self.url, "test")
        return closing(RedisClient(replace(settings, sentinel_password=password, timeout_s=1.0)))


@pytest.fixture
def servers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Replicated]:
    program = find_program("redis-server")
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
        sentinels = []
        for port in sentinel_ports:
            watch = f"sentinel monitor flobc {HOST} {master_port} 2"
            # For the length of failover-timeout, Sentinels let the replica use the link instead of the master's port.
            times = ("sentinel down-after-milliseconds flobc 2000", "sentinel failover-timeout flobc 60000")
            sentinels.append(start(port, f"requirepass {PASSWORD}", watch, *times, options=("--sentinel",)).pid)
        for port in sentinel_ports:
            sentinel = stack.enter_context(redis.Redis(HOST, port, password=PASSWORD))
            wait_until(lambda sentinel=sentinel: knows_all(sentinel), "the Sentinels to meet", PATIENCE_S)
        addresses = ",".join(f"{HOST}:{port}" for port in (find_free_port(), *sentinel_ports))  # the first one is down
        yield Replicated(f"redis+sentinel://{addresses}/flobc", master, link, replica, master_port, tuple(sentinels))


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


def fail_over(servers: Replicated, *others: int) -> AbstractContextManager[None]:
    """Freeze the master, and these processes too, until the replica has replaced it. Then wake them.

    Sentinels take about ten seconds to notice that the old master is back. Here they wait until the result's
    block ends.
    """
    assert servers.master.pid is not None
    settings = replace(RedisSettings.from_url(servers.url, "test"), sentinel_password=PASSWORD)
    sentinels = redis.Sentinel(settings.sentinels[1:], sentinel_kwargs={"password": PASSWORD}).sentinels

    def is_replaced() -> bool:
        return all(each.sentinel_master("flobc")["port"] != servers.master_port for each in sentinels)

    with ExitStack() as stack, frozen(*others), frozen(servers.master.pid):
        for sentinel in sentinels:
            stack.enter_context(sentinel)
        wait_until(is_replaced, "the failover", PATIENCE_S)
        held = ExitStack()
        held.enter_context(frozen(*servers.sentinels))
        return held


def wait_for_demotion(old_master: Any) -> None:
    def is_demoted() -> bool:
        with suppress(redis.RedisError):  # the Sentinels end its connections
            return bool(old_master.info()["role"] == "slave")
        return False

    wait_until(is_demoted, "the old master to become a replica", PATIENCE_S)


@pytest.mark.soak
def test_no_block_is_missing_after_a_frozen_master_has_lost_acknowledged_writes(
    servers: Replicated, kafka_address: str, tmp_path: Path
) -> None:
    options = ("--task", TASK, "--trainers", "1", "--validators", "1")
    with (
        external_system(tmp_path / "chain", options, kafka_address, servers.url) as system,
        redis.Redis(HOST, servers.master_port) as old_master,
        system.moving(),
    ):
        system.start("ledger", "validator", "trainer")
        services = system.list_service_ids()
        system.wait_for_height(2)
        head = f"{get_prefix(load_genesis(system.root))}:head"

        def read_height(server: Any) -> int:
            return int(server.get(head).split()[0])

        with fail_over(servers, services["ledger-0"]):  # frozen too, or its timeout could end its connection
            kept = read_height(servers.replica)
            wait_until(lambda: read_height(old_master) >= kept + 3, "blocks at the old master", PATIENCE_S)
            assert read_height(servers.replica) == kept
        wait_for_demotion(old_master)
        wait_until(lambda: read_height(servers.replica) >= kept + 6, "blocks at the new master", PATIENCE_S)
        assert "the store has lost blocks" in system.get_process("ledger-0").log.read_text()
        with closing(RedisClient(find_redis(servers.url, head.removesuffix(":head")))) as client:
            stores = build_stores(client, load_genesis(system.root))
            blocks = [stores.blocks.get(height) for height in range(1, stores.blocks.height + 1)]
            assert all(block and stores.states.get(block.header.state) for block in blocks)
        assert system.list_service_ids() == services
        assert system.check().complete


@pytest.mark.soak
def test_a_block_is_whole_although_its_first_writes_went_to_a_replaced_master(servers: Replicated) -> None:
    """The old master acknowledges the block's step and state. The head must not move on the new one without them.

    ``tests/contract/test_redis_server.py`` has the short form.
    """
    first, second = SHORT.blocks[:2]
    with (
        hand_loop() as loop,
        servers.connect() as client,
        redis.Redis(HOST, servers.master_port) as old_master,
        ExitStack() as waking,
    ):
        stores = build_stores(client, SHORT.genesis)
        recorded: list[int] = []
        recorder = Recorder(stores, ModelHistory(SHORT.genesis, stores, HELD), loop, recorded.append)

        def record(block: Block) -> None:
            recorder.add(block, STATES[block.header.state])
            wait_until(lambda: loop.scheduler.advance(RETRY_MS) or block.height in recorded, "a block", PATIENCE_S)

        record(first)
        wait_until(lambda: servers.replica.get("test:head") == old_master.get("test:head"), "a copy", PATIENCE_S)
        waking.enter_context(fail_over(servers))
        append = stores.blocks.append

        def append_after_demotion(block: Block) -> bool:
            del stores.blocks.append
            state = f"test:state:{block.header.state.hex()}"
            assert (old_master.exists(state), servers.replica.exists(state)) == (1, 0)
            waking.close()
            wait_for_demotion(old_master)
            return append(block)

        stores.blocks.append = append_after_demotion
        record(second)
        assert stores.blocks.get(2) == second
        assert stores.states.get(second.header.state) is not None
        assert stores.steps.get(second.header.model_step) is not None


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
