"""A Redis server that is killed, wiped, down, stopped or set up wrongly, and the one that is started here."""

import os
import shlex
import signal
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from flobc.adapters.detached_processes import DetachedProcess, LocalServer, is_port_open
from flobc.adapters.redis.client import RedisClient, check_server
from flobc.adapters.redis.settings import RedisSettings
from flobc.adapters.redis.stored_keys import StoredKeys
from flobc.adapters.redis.stores import RedisBlocks, RedisModels
from flobc.errors import FlobcError, StoreFullError, TransientError, UsageError
from flobc.ops.doctor.redis import check_redis_settings
from flobc.ops.local.free_ports import find_free_port
from flobc.ops.local.redis import start_redis
from tests.contract.conftest import CHUNK_SIZE, GENESIS_HEAD, name_model
from tests.contract.test_block_store import build_chain
from tests.contract.test_model_store import build_model
from tests.support.freezing import frozen
from tests.support.programs import find_program, require_redis, serving
from tests.support.waiting import PATIENCE_S, finish, wait_until

pytestmark = pytest.mark.integration


@pytest.fixture
def server(tmp_path: Path) -> Iterator[LocalServer]:
    """A server of the test's own, to do harm to."""
    require_redis()
    started = start_redis(tmp_path / "redis")
    yield started
    if started.pid is not None:
        os.kill(started.pid, signal.SIGCONT)
    started.stop()


@pytest.fixture
def client(server: LocalServer) -> Iterator[RedisClient]:
    opened = RedisClient(RedisSettings.from_url(server.address, "chain"))
    yield opened
    opened.close()


def get_port(server: LocalServer) -> int:
    return int(server.address.rpartition(":")[2])


def is_written(client: RedisClient) -> bool:
    """Whether all that was acknowledged has left the server for its log on disk."""
    info = client.get_info()
    return info["aof_buffer_length"] == 0 and info["aof_pending_bio_fsync"] == 0


def rewrite_files(client: RedisClient) -> None:
    client.call("BGREWRITEAOF")
    wait_until(lambda: not any(client.get_info()[f"aof_rewrite_{state}"] for state in ("in_progress", "scheduled")))


@pytest.mark.parametrize("has_snapshot", ["no", "yes"])  # systems of release 3.0.0 and older have snapshots
def test_a_killed_server_s_files_give_what_it_would_answer(
    tmp_path: Path, server: LocalServer, client: RedisClient, has_snapshot: str
) -> None:
    numbers = [sign * (2**bits - less) for bits in (0, 7, 12, 15, 23, 31, 62) for less in (0, 1) for sign in (1, -1)]
    words = [*(b"%d" % number for number in numbers), b"", b"007", b"\xff" * 63, b"\r\n" * 32]
    hashes = {"small": dict(zip(words, reversed(words), strict=True)), "large": {b"1": b"x" * 300, b"2": b"y" * 20_000}}
    for name, fields in hashes.items():
        client.write_together([("HSET", name, field, value) for field, value in fields.items()])
    client.write_together([("SET", index, word) for index, word in enumerate(words)])

    blocks, model = build_chain(4), build_model(1, 5 * CHUNK_SIZE)
    store = RedisBlocks(client, GENESIS_HEAD)
    for block in blocks[:2]:
        store.append(block)
    RedisModels(client, CHUNK_SIZE).put(name_model(model), model)
    client.call("CONFIG", "SET", "aof-use-rdb-preamble", has_snapshot)
    rewrite_files(client)
    store.drop(1)
    for block in blocks[2:]:
        store.append(block)
    wait_until(lambda: is_written(client))
    server.kill()

    stored = StoredKeys(tmp_path / "redis", "chain")
    for name, fields in hashes.items():
        assert {field: stored.call("HGET", name, field) for field in stored.call("HKEYS", name)} == fields
    assert stored.call("MGET", *range(len(words))) == words
    store = RedisBlocks(stored, GENESIS_HEAD)
    assert (store.first, store.height) == (2, 4)
    assert [store.get(height) for height in range(1, 5)] == [None, *blocks[1:]]
    assert RedisModels(stored, CHUNK_SIZE).get(name_model(model)) is not None
    with pytest.raises(UsageError, match="are only read"):
        store.drop(2)

    # The last transaction has the entry of block 4 and the head. Wherever a crash cuts it, it has no effect.
    newest = max((tmp_path / "redis").rglob("appendonly*.aof"), key=lambda path: path.stat().st_mtime_ns)
    data = newest.read_bytes()
    for size_bytes in range(data.upper().rindex(b"MULTI"), len(data), 7):
        newest.write_bytes(data[:size_bytes])
        store = RedisBlocks(StoredKeys(tmp_path / "redis", "chain"), GENESIS_HEAD)
        assert (store.height, store.get(4)) == (3, None)


def test_a_killed_server_comes_back_with_its_head(tmp_path: Path, server: LocalServer, client: RedisClient) -> None:
    blocks, model = build_chain(3), build_model(1, 5 * CHUNK_SIZE)
    for block in blocks[:2]:
        RedisBlocks(client, GENESIS_HEAD).append(block)
    RedisModels(client, CHUNK_SIZE).put(name_model(model), model)
    wait_until(lambda: is_written(client))

    server.kill()
    assert server.pid is None
    again = start_redis(tmp_path / "redis", get_port(server))
    assert again.address == server.address

    store = RedisBlocks(client, GENESIS_HEAD)
    assert store.height == 2
    assert [store.get(height) for height in (1, 2)] == blocks[:2]
    assert store.append(blocks[2])
    assert RedisModels(client, CHUNK_SIZE).get(name_model(model)) is not None


def test_a_wiped_server_is_an_empty_store(client: RedisClient) -> None:
    """The same open store starts again from the genesis; nothing of the old chain is remembered."""
    blocks, model = build_chain(2), build_model(1)
    store, models = RedisBlocks(client, GENESIS_HEAD), RedisModels(client, CHUNK_SIZE)
    for block in blocks:
        store.append(block)
    models.put(name_model(model), model)
    client.call("FLUSHALL")
    assert store.height == 0
    assert store.get(1) is None
    assert models.get(name_model(model)) is None
    assert [store.append(block) for block in (blocks[1], *blocks)] == [False, True, True]
    assert store.get(2) == blocks[1]


def test_an_unreachable_server_is_a_transient_error(tmp_path: Path, server: LocalServer, client: RedisClient) -> None:
    blocks, store = build_chain(2), RedisBlocks(client, GENESIS_HEAD)
    assert store.append(blocks[0])
    wait_until(lambda: is_written(client))
    server.kill()
    for use in (lambda: store.append(blocks[1]), lambda: store.get(1), lambda: store.height):
        with pytest.raises(TransientError, match=server.address) as caught:
            finish(use)
        assert caught.value.delay_s > 0
    start_redis(tmp_path / "redis", get_port(server))
    assert store.append(blocks[1])
    assert store.height == 2


def test_a_server_that_hangs_is_given_up_in_time(server: LocalServer, client: RedisClient) -> None:
    store = RedisBlocks(client, GENESIS_HEAD)
    assert store.height == 0
    assert server.pid is not None
    with frozen(server.pid):
        impatient = RedisClient(
            replace(RedisSettings.from_url(server.address, "chain"), connect_timeout_s=0.2, timeout_s=0.2)
        )
        with closing(impatient), pytest.raises(TransientError, match=server.address):
            finish(lambda: RedisBlocks(impatient, GENESIS_HEAD).append(build_chain(1)[0]))
    assert store.append(build_chain(1)[0])


def test_a_full_server_is_a_transient_error(server: LocalServer, client: RedisClient) -> None:
    """Without eviction a write fails whole, and what was there stays."""
    store, models = RedisBlocks(client, GENESIS_HEAD), RedisModels(client, CHUNK_SIZE)
    assert store.append(build_chain(1)[0])
    old, model = build_model(0), build_model(1)
    models.put(name_model(old), old)

    client.call("CONFIG", "SET", "maxmemory", "1")
    writes = (
        lambda: models.put(name_model(model), model),
        lambda: client.call("SET", client.key("any"), b"value"),
        lambda: client.prepare("return redis.call('SET', KEYS[1], ARGV[1])")([client.key("any")], [b"value"]),
    )
    for write in writes:
        with pytest.raises(StoreFullError, match="room"):
            write()

    assert models.get(name_model(model)) is None
    assert store.get(1) is not None
    assert models.get(name_model(old)) is not None

    models.keep_only(frozenset())  # makes room, so it must work where there is none
    assert models.get(name_model(old)) is None

    client.call("CONFIG", "SET", "maxmemory", "0")
    models.put(name_model(model), model)
    assert models.get(name_model(model)) is not None


@pytest.mark.parametrize(("setting", "wrong"), [("appendonly", "no"), ("maxmemory-policy", "allkeys-lru")])
def test_a_server_with_wrong_settings_is_refused_with_the_fix(
    server: LocalServer, client: RedisClient, setting: str, wrong: str
) -> None:
    check_server(client)
    client.call("CONFIG", "SET", setting, wrong)
    with pytest.raises(UsageError, match=f"{setting} {wrong}") as caught:
        check_server(client)
    program, *command = shlex.split(str(caught.value).partition("fix it with: ")[2])
    assert [program, *command[:4]] == ["redis-cli", "-h", "127.0.0.1", "-p", str(get_port(server))]
    client.call(*command[4:])
    check_server(client)
    wait_until(lambda: client.get_info()["aof_rewrite_in_progress"] == 0)  # before that it does not end when asked to


def test_writes_that_belong_together_never_continue_on_another_connection(
    server: LocalServer, client: RedisClient
) -> None:
    """That one could lead to a new master, which lacks the first of them."""
    with closing(RedisClient(RedisSettings.from_url(server.address, "other"))) as sentinel:
        with client.on_one_connection():
            client.call("SET", "state", "1")
            sentinel.call("CLIENT", "KILL", "TYPE", "normal")
            for _ in range(2):
                with pytest.raises(TransientError):
                    client.call("SET", "head", "1")
        assert sentinel.call("GET", "head") is None
    with client.on_one_connection():
        assert client.call("SET", "head", "1")


def test_a_server_without_an_aof_is_durable_by_a_replica(
    server: LocalServer, client: RedisClient, tmp_path: Path
) -> None:
    """As ElastiCache, whose policy evicts only keys that expire."""
    client.call("CONFIG", "SET", "appendonly", "no")
    client.call("CONFIG", "SET", "maxmemory-policy", "volatile-lru")
    port = find_free_port()
    options = ("--port", port, "--bind", "127.0.0.1", "--dir", tmp_path, "--replicaof", "127.0.0.1", get_port(server))
    with serving(tmp_path, port, find_program("redis-server"), *options):
        wait_until(lambda: client.get_info()["connected_slaves"] == 1)
        (result,) = check_redis_settings(client)
        assert (result.level, result.message) == ("ok", "writable, durable by 1 replica, maxmemory-policy volatile-lru")
    wait_until(lambda: client.get_info()["connected_slaves"] == 0)
    check_server(client)  # a ledger must be able to start after a failover
    assert [result.level for result in check_redis_settings(client)] == ["warning"]


def test_a_replica_is_named_as_such(client: RedisClient) -> None:
    client.call("REPLICAOF", "127.0.0.1", "1")
    for use in (lambda: check_server(client), lambda: client.call("SET", "key", "value")):
        with pytest.raises(TransientError, match="read-only replica"):
            use()
    client.call("REPLICAOF", "NO", "ONE")
    check_server(client)


@pytest.mark.parametrize(
    ("options", "words"), [(["--cluster-enabled", "yes"], "cluster mode"), (["--sentinel"], "Sentinel")]
)
def test_invalid_kind_of_server(options: list[str], words: str, tmp_path: Path) -> None:
    program = find_program("redis-server")
    port = find_free_port("127.0.0.1")
    (tmp_path / "redis.conf").write_text(f"port {port}\nbind 127.0.0.1\ndir {tmp_path}\n")
    bus = ["--cluster-port", str(find_free_port("127.0.0.1"))] if "--cluster-enabled" in options else []
    process = DetachedProcess("Redis", tmp_path / "pid", tmp_path / "log")
    process.start([program, str(tmp_path / "redis.conf"), *options, *bus])
    try:
        process.wait_until(lambda: is_port_open("127.0.0.1", port), PATIENCE_S)
        with closing(RedisClient(RedisSettings("test", port=port))) as client, pytest.raises(UsageError, match=words):
            check_server(client)
    finally:
        process.stop(0)


def test_a_refused_login_names_no_password(server: LocalServer, client: RedisClient) -> None:
    client.call("CONFIG", "SET", "requirepass", "right")
    for password in ("", ":wrong@"):
        with pytest.raises(UsageError, match=f"{server.address} refuses the user default") as caught:
            check_server(RedisClient(RedisSettings.from_url(f"redis://{password}{server.address}", "chain")))
        assert "wrong@" not in str(caught.value)
    check_server(RedisClient(RedisSettings.from_url(f"redis://:right@{server.address}", "chain")))


def test_one_server_per_directory(tmp_path: Path, server: LocalServer) -> None:
    with pytest.raises(UsageError, match="is already running"):
        start_redis(tmp_path / "redis")


def test_a_port_in_use_is_reported_before_a_server_is_started(
    tmp_path: Path, server: LocalServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another server that answers there is not taken for ours."""
    monkeypatch.setattr("flobc.ops.local.redis._PORT_TIMEOUT_S", 0.0)
    with pytest.raises(FlobcError, match="another program uses this port; stop it or choose another port"):
        start_redis(tmp_path / "second", get_port(server))


def test_a_stopped_server_can_be_started_again(tmp_path: Path, server: LocalServer, client: RedisClient) -> None:
    store = RedisBlocks(client, GENESIS_HEAD)
    assert store.append(build_chain(1)[0])
    server.stop()
    assert server.pid is None
    start_redis(tmp_path / "redis", get_port(server))
    assert store.height == 1


def test_a_machine_without_redis_says_what_to_install(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(UsageError, match="sudo apt install redis-server") as caught:
        start_redis(tmp_path / "redis")
    assert "\n" not in str(caught.value)
    assert not (tmp_path / "redis").exists()
