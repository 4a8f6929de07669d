"""Trainers get the newest model from ledgers over gRPC: by steps or as a whole, and never a wrong one."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from flobc.adapters.grpc import BlobClient, BlobServer, Timeouts
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.grpc.ledger_server import MAX_OLDER_MODELS, LedgerServer
from flobc.adapters.memory_stores import MemoryPayloads
from flobc.chain.model_history import ModelHistory
from flobc.errors import DataError
from flobc.node.model_download import ModelUpdater
from flobc_trainer.update_spool import SavedModelFiles
from tests.support.dialogue import digest
from tests.support.memory_stores import MemoryStates
from tests.support.selection import slow_except
from tests.support.stepped_chain import SIZE, SteppedChain, build_ledger_stores
from tests.support.waiting import PATIENCE_S, wait_until

PATIENCE = Timeouts(call_s=PATIENCE_S, stream_s=PATIENCE_S, retry_s=0.3)
Serve = Callable[..., str]


@pytest.fixture
def serve() -> Iterator[Serve]:
    with ExitStack() as stack:

        def start(chain: SteppedChain, models: Any = None, steps: Any = None, blocks: Any = None) -> str:
            parts = (blocks or chain, MemoryStates(), models or chain.vectors)
            server = LedgerServer(chain.genesis, *parts, steps=chain.steps if steps is None else steps)
            stack.callback(server.stop, 0)
            return server.start("127.0.0.1:0")

        yield start


def update(chain: SteppedChain, addresses: list[str], folder: Path) -> list[tuple[str, int]]:
    """Start a trainer, let it get the newest model, and stop it. Return what it fetched."""
    client = LedgerClient(addresses, timeouts=PATIENCE)
    fetched: list[tuple[str, int]] = []
    updater = ModelUpdater(chain.genesis, client, SavedModelFiles(folder), on_fetch=lambda *what: fetched.append(what))
    head = chain.headers[-1]
    np.testing.assert_array_equal(updater.get(head), chain.vectors[head.model])
    updater.save()
    client.close()
    return fetched


@pytest.mark.parametrize(
    ("codec", "missed", "steps"),
    slow_except(
        [
            ("sparse", 1, 1),
            ("sparse", 30, 30),
            ("sparse", 36, 36),
            ("sparse", 37, 0),
            ("sparse", 5_000, 0),
            ("float32", 1, 1),
            ("sign", 3, 3),
            ("int16", 50, 0),
        ],
        ("sparse", 1, 1),
        ("sparse", 36, 36),
        ("sparse", 37, 0),
        ("sign", 3, 3),
    ),
)
def test_a_trainer_that_was_offline_catches_up_by_the_cheaper_way(
    serve: Serve, tmp_path: Path, codec: str, missed: int, steps: int
) -> None:
    """AGG-53. The ledger itself has only its snapshots and steps."""
    chain = SteppedChain(codec)
    stores = build_ledger_stores(chain.genesis)
    history = ModelHistory(chain.genesis, stores, chain)
    assert history.has_first()
    address = serve(chain, history, stores.steps)
    assert update(chain, [address], tmp_path) == [("model", 4 * SIZE)]
    for _ in range(missed):
        history.add(header := chain.grow())
        history.take_snapshot_if_due(header)
    fetched = update(chain, [address], tmp_path)
    assert fetched == ([("step", chain.coding.size_bytes)] * steps or [("model", 4 * SIZE)])
    assert sum(size for _, size in fetched) == min(4 * SIZE, missed * chain.coding.size_bytes)
    assert chain.sent.count("model") == 1


def test_blocks_without_a_step_cost_nothing(serve: Serve, tmp_path: Path) -> None:
    chain = SteppedChain("int16")
    address = serve(chain)
    update(chain, [address], tmp_path)
    for is_empty in (True, False, True, True):
        chain.grow(is_empty=is_empty)
    assert [form for form, _ in update(chain, [address], tmp_path)] == ["step"]


def test_a_gap_of_more_than_one_page_of_headers_is_closed_by_its_steps(
    serve: Serve, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    page = 20
    monkeypatch.setattr("flobc.node.model_download.MAX_PAGE", page)
    chain = SteppedChain()
    address = serve(chain)
    update(chain, [address], tmp_path)
    for number in range(page + 10):
        chain.grow(is_empty=0 < number < page + 5)
    assert [form for form, _ in update(chain, [address], tmp_path)] == ["step"] * 6


def begin_behind(chain: SteppedChain, serve: Serve, folder: Path) -> None:
    update(chain, [serve(chain)], folder)
    chain.grow()
    chain.grow()


@pytest.mark.parametrize("lie", ["another step", "a longer one"])
def test_a_ledger_that_serves_a_wrong_step_is_caught(
    serve: Serve, tmp_path: Path, caplog: pytest.LogCaptureFixture, lie: str
) -> None:
    """AGG-50, AGG-53."""
    chain = SteppedChain()
    begin_behind(chain, serve, tmp_path)
    steps = list(chain.steps.values())
    wrong = steps[::-1] if lie == "another step" else [step + b"\0" for step in steps]
    liar = serve(chain, steps=dict(zip(chain.steps, wrong, strict=True)))
    assert [form for form, _ in update(chain, [liar, serve(chain)], tmp_path)] == ["step", "step"]
    assert f"The answer of {liar} for step" in caplog.text


@pytest.mark.parametrize("fault", ["wrong steps", "no steps", "other headers", "a damaged file"])
def test_the_whole_model_replaces_steps_that_do_not_work(serve: Serve, tmp_path: Path, fault: str) -> None:
    chain = SteppedChain()
    begin_behind(chain, serve, tmp_path)
    steps = {"wrong steps": dict.fromkeys(chain.steps, bytes(chain.coding.size_bytes)), "no steps": {}}.get(fault)
    other = SteppedChain()
    other.headers = [replace(header, model_step=chain.headers[-1].model_step) for header in chain.headers]
    if fault == "a damaged file":
        (tmp_path / "model").write_bytes(bytes(4 * SIZE))
    address = serve(chain, steps=steps, blocks=other if fault == "other headers" else None)
    assert update(chain, [address], tmp_path) == [("model", 4 * SIZE)]


def test_a_ledger_computes_only_a_few_older_models_at_once(serve: Serve) -> None:
    chain = SteppedChain()
    for _ in range(3 * MAX_OLDER_MODELS):
        chain.grow()
    *older, newest = (header.model for header in chain.headers)
    asked, release = [], threading.Event()

    class SlowModels:
        def get(self, name: bytes):
            asked.append(name)
            assert name == newest or release.wait(PATIENCE_S)
            return chain.vectors[name]

    with closing(LedgerClient([serve(chain, SlowModels())])) as client, ThreadPoolExecutor(len(older)) as executor:
        models = executor.map(client.get_model, older)
        wait_until(lambda: len(asked) >= MAX_OLDER_MODELS, "the first requests")
        assert client.get_model(newest) is not None
        waiting = len(asked) - 1
        release.set()
        assert all(model is not None for model in models)
    assert waiting == MAX_OLDER_MODELS


def test_validators_serve_steps_of_several_pieces() -> None:
    chain = SteppedChain("float32", 300_000)
    name = chain.grow().model_step
    server = BlobServer(chain.genesis, MemoryPayloads(), chain.vectors, steps=chain.steps)
    client = BlobClient([server.start("127.0.0.1:0")], timeouts=PATIENCE)
    try:
        assert client.get_step(name, 1_200_000) == chain.steps[name]
        assert client.get_step(digest("another"), 1_200_000) is None
        with pytest.raises(DataError, match="the chain's steps have 4"):
            client.get_step(name, 4)
    finally:
        client.close()
        server.stop(0)
