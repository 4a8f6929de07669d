"""Every implementation of a port passes the port's suite; here are the implementations."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from numpy.typing import NDArray

from flobc.adapters.filesystem.record_log import FileLog
from flobc.adapters.filesystem.stores import FileBlocks, FileModels, FilePayloads, FileSeals
from flobc.adapters.memory_stores import MemoryBlocks, MemoryLog, MemoryModels, MemoryPayloads, MemorySeals
from flobc.adapters.redis.client import RedisClient
from flobc.adapters.redis.stores import (
    LedgerStores,
    RedisBlocks,
    RedisCheckpoints,
    RedisModelIndex,
    RedisModels,
    RedisStates,
    RedisSteps,
)
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.ports.stores import BlockStore, ModelStore, PayloadStore, RecordLog, SealStore, StateStore
from tests.support.memory_stores import MemoryCheckpoints, MemoryModelIndex, MemoryStates, MemorySteps
from tests.support.redis_server import redis_address, redis_client

GENESIS_HEAD = bytes(range(32))
"""What the first block of the suites names as its parent."""
CHUNK_SIZE = 1000
"""Coordinates per chunk of the suites' models."""

__all__ = ["redis_address", "redis_client"]  # fixtures of the whole folder


def name_model(model: NDArray[np.float32]) -> bytes:
    """The digest under which a model may be kept."""
    return compute_model_digest(model, CHUNK_SIZE)


@dataclass(frozen=True)
class LedgerAdapter:
    """Opens the stores that a ledger replica needs; opening again finds what was there, if it outlives the object."""

    models: Callable[[], ModelStore]
    blocks: Callable[[], BlockStore]
    states: Callable[[], StateStore]


@dataclass(frozen=True)
class Adapter(LedgerAdapter):
    """Opens each port's store."""

    log: Callable[[], RecordLog]
    payloads: Callable[[], PayloadStore]
    seals: Callable[[], SealStore]


def build_memory() -> Adapter:
    def hold(store: Any) -> Callable[[], Any]:
        return lambda: store

    return Adapter(
        models=hold(MemoryModels()),
        blocks=hold(MemoryBlocks(GENESIS_HEAD)),
        states=hold(MemoryStates()),
        log=hold(MemoryLog()),
        payloads=hold(MemoryPayloads()),
        seals=hold(MemorySeals()),
    )


def build_filesystem(root: Path) -> Adapter:
    return Adapter(
        models=lambda: FileModels(root / "models"),
        blocks=lambda: FileBlocks(root / "blocks", GENESIS_HEAD),
        states=build_memory().states,
        log=lambda: FileLog(root / "log"),
        payloads=lambda: FilePayloads(root / "payloads"),
        seals=lambda: FileSeals(root / "seals", lambda: None),
    )


def build_redis(client: RedisClient) -> LedgerAdapter:
    return LedgerAdapter(
        models=lambda: RedisModels(client, CHUNK_SIZE),
        blocks=lambda: RedisBlocks(client, GENESIS_HEAD),
        states=lambda: RedisStates(client),
    )


@pytest.fixture(params=["memory", "filesystem"])
def adapter(request: pytest.FixtureRequest, tmp_path: Path) -> Adapter:
    return build_memory() if request.param == "memory" else build_filesystem(tmp_path)


@pytest.fixture(params=["memory", "filesystem", pytest.param("redis", marks=pytest.mark.integration)])
def ledger_adapter(request: pytest.FixtureRequest, tmp_path: Path) -> LedgerAdapter:
    if request.param == "redis":
        return build_redis(request.getfixturevalue("redis_client"))
    return build_memory() if request.param == "memory" else build_filesystem(tmp_path)


@pytest.fixture(params=["memory", pytest.param("redis", marks=pytest.mark.integration)])
def ledger_stores(request: pytest.FixtureRequest) -> Callable[[], LedgerStores]:
    """Opens the stores of a ledger that can delete its oldest blocks."""
    if request.param == "redis":
        client: RedisClient = request.getfixturevalue("redis_client")
        opened = (
            RedisStates(client),
            RedisModels(client, CHUNK_SIZE),
            RedisCheckpoints(client),
            RedisSteps(client),
            RedisModelIndex(client),
        )
        return lambda: LedgerStores(RedisBlocks(client, GENESIS_HEAD), *opened)
    memory = LedgerStores(
        MemoryBlocks(GENESIS_HEAD),
        MemoryStates(),
        MemoryModels(),
        MemoryCheckpoints(),
        MemorySteps(),
        MemoryModelIndex(),
    )
    return lambda: memory
