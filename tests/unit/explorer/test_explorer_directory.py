"""An explorer of a forged run's directory shows each block at the height of its file, and marks it as broken."""

import json
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import httpx
import pytest

from flobc.adapters.filesystem.stores import get_block_path
from flobc.chain.readers import open_chain
from flobc.explorer import live_indexer
from flobc.explorer.server import WebServer
from flobc.explorer.sqlite_index import Index
from flobc.explorer.standings import describe_standing
from flobc.explorer.state import Explorer
from flobc.protocol.encoding import encode
from tests.support.explored import PATIENCE_S, ExploredChain

BLOCKS, FORGED = 4, 3


def build_directory(root: Path, forged_height: int) -> Path:
    """A run's directory; the block in one place says that it has another height."""
    simulation = ExploredChain()
    simulation.grow(BLOCKS)
    (root / "blocks").mkdir(parents=True)
    (root / "settings.json").write_text("{}")
    (root / "genesis").write_bytes(encode(simulation.chain.genesis))
    for block in simulation.chain.blocks:
        actual = block
        if block.height == FORGED:
            actual = replace(block, header=replace(block.header, height=forged_height))
        get_block_path(root / "blocks", block.height).write_bytes(encode(actual))
    return root


def wait_for(condition: Callable[[], bool]) -> None:
    until_s = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < until_s
        time.sleep(0.005)


@pytest.mark.slow
@pytest.mark.parametrize("height", [1, 2**64 - 1])
def test_a_misplaced_block_is_broken_and_indexing_continues(tmp_path: Path, height: int) -> None:
    """CHAIN-8."""
    explorer = Explorer(open_chain(build_directory(tmp_path / "run", height)), is_trusted=True)
    server = WebServer(explorer)
    try:
        with httpx.Client(base_url=server.start("127.0.0.1:0"), timeout=PATIENCE_S) as client:
            wait_for(lambda: explorer.index.height == BLOCKS or explorer.follower.condition.trouble is not None)
            assert explorer.follower.condition.trouble is None
            assert [row["height"] for row in explorer.queries.stream_blocks()] == list(range(1, BLOCKS + 1))
            sentence = f"CHAIN-8: the block at height {FORGED} claims to be block {height}"
            page = client.get(f"/blocks/{FORGED}").text
            assert sentence in page
            assert f"<h1>Block {FORGED}</h1>" in page
            update = next(row["id"] for row in explorer.queries.stream_updates() if row["height"] == FORGED)
            assert sentence in client.get(f"/updates/{update.hex()}").text
            assert "CHAIN-8" not in client.get("/blocks/2").text.partition("<h1>")[2]
    finally:
        server.stop()


def test_a_test_metric_is_shown_if_blocks_state_none(tmp_path: Path) -> None:
    root = build_directory(tmp_path / "run", FORGED)
    explorer = Explorer(open_chain(root), is_trusted=True)
    try:
        assert "<dt>Accuracy</dt>" in explorer.render_live()
        lines = [{"height": height, "loss": 1.0, "r2": height / 8} for height in range(BLOCKS + 1)]
        (root / "rounds.jsonl").write_text("\n".join(map(json.dumps, lines)))
        page = explorer.render("live.html", **explorer._describe_overview())
        assert "<dt>r2</dt><dd>0.5000 <small>model 4; test set, not certified</small></dd>" in page
        assert "r2 on the test set" in page
        assert "<dt>Accuracy</dt>" not in page
    finally:
        explorer.close()


def test_any_indexing_error_is_reported_and_retried(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live_indexer, "RETRY_S", 0.01)
    add = Index.add

    def fail(*_: object) -> None:
        raise OverflowError("too large")

    monkeypatch.setattr(Index, "add", fail)
    explorer = Explorer(open_chain(build_directory(tmp_path / "run", FORGED)), is_trusted=True)
    explorer.start()
    try:
        wait_for(lambda: explorer.follower.condition.trouble is not None)
        assert "too large" in str(explorer.follower.condition.trouble)
        monkeypatch.setattr(Index, "add", add)
        wait_for(lambda: explorer.index.height == BLOCKS)
        wait_for(lambda: explorer.follower.condition.trouble is None)
    finally:
        explorer.close()


def test_a_block_that_was_missing_once_is_asked_for_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A ledger may lag behind for one request."""
    source = open_chain(build_directory(tmp_path / "run", 1))
    explorer, read_block = Explorer(source, is_trusted=True), source.read_block
    answers = [None, read_block(1)]
    monkeypatch.setattr(source, "read_block", lambda _: answers.pop(0))
    assert explorer.read_block(1) is None
    assert explorer.read_block(1) is not None
    explorer.close()


def test_the_headline_is_that_of_the_newest_measured_model(tmp_path: Path) -> None:
    root = build_directory(tmp_path / "run", FORGED)
    explorer = Explorer(open_chain(root), is_trusted=True)
    blocks = [{"height": 4, "metric": 500_000}]
    try:
        for tested, expected in ((2, (0.5, 3, "validators' data")), (4, (0.75, 4, "test set, not certified"))):
            (root / "rounds.jsonl").write_text(json.dumps({"height": tested, "loss": 1.0, "accuracy": 0.75}))
            assert explorer._find_headline(blocks) == ("Accuracy", *expected)
    finally:
        explorer.close()


def test_a_standing_says_whether_updates_are_used() -> None:
    assert describe_standing(["low score", "left out"], 0) == "not contributing: 0 of 2 recent updates used"
    assert describe_standing(["accepted", "fault", "fault"], 0).startswith("rarely contributing: 1 of 3")
    assert describe_standing(["accepted"], 0).startswith("contributing")
    assert describe_standing(["accepted"], 0, has_small_share=True).startswith("contributing little")
    assert describe_standing([], 1) == "no update yet; on probation for 1 more update"
