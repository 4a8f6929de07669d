"""A real Redis for tests: one server for all workers of a test run, and a key prefix of its own for each test."""

import fcntl
import json
import os
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from flobc.adapters.detached_processes import DetachedProcess
from flobc.adapters.redis.client import RedisClient, check_server
from flobc.adapters.redis.settings import RedisSettings
from flobc.ops.local.redis import start_redis
from tests.support.programs import require_redis


@contextmanager
def _locked_users(directory: Path) -> Iterator[dict[str, Any]]:
    """The number of workers that use the shared server, and its address. One worker at a time may change them."""
    directory.mkdir(exist_ok=True)
    with (directory / "users.json").open("a+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        users = json.loads(file.read() or '{"count": 0, "address": null}')
        yield users
        file.seek(0)
        file.truncate()
        json.dump(users, file)


@pytest.fixture(scope="session")
def redis_address(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Iterator[str]:
    """The address of a server that all workers share; the last one stops it."""
    base = tmp_path_factory.getbasetemp()
    directory = (base.parent if hasattr(request.config, "workerinput") else base) / "redis"

    with _locked_users(directory) as users:
        if users["count"] == 0:
            given = os.environ.get("FLOBC_TEST_REDIS")  # a server that is there already
            if not given:
                require_redis()
            users["address"] = given or start_redis(directory).address
        users["count"] += 1
        address = users["address"]

    yield address
    with _locked_users(directory) as users:
        users["count"] -= 1
        if users["count"] == 0:
            DetachedProcess("Redis", directory / "pid", directory / "redis.log").stop(10)


@pytest.fixture
def redis_client(redis_address: str) -> Iterator[RedisClient]:
    """A client whose keys are this test's alone, and gone after it."""
    client = RedisClient(RedisSettings.from_url(redis_address, f"test-{uuid.uuid4().hex}"))
    check_server(client)
    yield client
    if keys := list_keys(client):
        client.call("UNLINK", *keys)
    client.close()


def list_keys(client: RedisClient) -> list[str]:
    """Every key of the client's chain, in order."""
    return sorted(key.decode() for key in client.call("KEYS", f"{client.prefix}:*"))
