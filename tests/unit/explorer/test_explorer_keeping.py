"""A stored index: a later start resumes it, and rebuilds one that is unusable."""

import fcntl
import os
import sqlite3
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from flobc.errors import UsageError
from flobc.explorer import live_indexer
from flobc.explorer import sqlite_index as keeping
from flobc.explorer.sqlite_index import LOCK, NAME, PREFIX, Index, IndexFile
from flobc.protocol.blocks import compute_header_digest
from tests.support.explored import ExploredChain, Viewer
from tests.support.made_chain import MadeChain

BLOCKS = 5
WRONG = -7
"""A loss that no block has: it is gone from an index that was built again."""


@contextmanager
def following(simulation: ExploredChain, directory: Path) -> Iterator[Viewer]:
    """An explorer that has indexed the whole chain."""
    viewer = Viewer(simulation, directory=directory)
    try:
        viewer.wait_for(lambda: viewer.client.get("/readyz").status_code == 200, "readiness")
        yield viewer
    finally:
        viewer.close()


@pytest.fixture
def simulation() -> Iterator[ExploredChain]:
    made = ExploredChain()
    made.grow(BLOCKS)
    made.open()
    yield made
    made.shut()


@pytest.fixture
def kept(simulation: ExploredChain, tmp_path: Path) -> Path:
    """A directory with the index of the whole chain, of which one number is wrong."""
    with following(simulation, tmp_path / "index"):
        pass
    change(tmp_path / "index", f"UPDATE blocks SET loss = {WRONG} WHERE height = 2")
    return tmp_path / "index"


def change(directory: Path, sql: str) -> None:
    with closing(sqlite3.connect(directory / NAME)) as connection, connection:
        connection.execute(sql)


def read_loss(viewer: Viewer) -> int:
    row = viewer.explorer.queries.read_block(2)
    assert row is not None
    return int(row["loss"])


@pytest.mark.slow
def test_a_later_start_resumes_where_the_index_ends(simulation: ExploredChain, kept: Path) -> None:
    """It has its pages before any ledger answers, and its sums continue too."""
    simulation.shut()
    early = Viewer(simulation, directory=kept)
    assert '"/blocks/5"' in early.get("/").text
    early.close()

    simulation.open()
    simulation.grow(2)
    with following(simulation, kept) as viewer:
        viewer.wait_for_height(BLOCKS + 2)
        assert read_loss(viewer) == WRONG
        assert viewer.explorer.queries.list_broken() == []
        assert viewer.explorer.queries.read_totals().accepted == sum(
            len(block.accepted) for height in range(1, 8) if (block := simulation.blocks.get(height)) is not None
        )
        # The arrival times of blocks from while no explorer ran are unknown.
        assert compute_header_digest(simulation.chain.state.head.header).hex() in viewer.get("/blocks/7").text


def truncate(path: Path) -> None:
    path.write_bytes(path.read_bytes()[: path.stat().st_size // 2])


@pytest.mark.slow
@pytest.mark.parametrize(
    "damage",
    [
        lambda path: path.write_bytes(b""),
        truncate,
        lambda path: path.write_bytes(bytes(range(256)) * 100),
        lambda path: change(path.parent, "UPDATE mark SET format = format + 1"),
        lambda path: change(path.parent, "UPDATE mark SET release = 'older'"),
        lambda path: change(path.parent, "UPDATE mark SET chain = zeroblob(32)"),
        lambda path: change(path.parent, "DROP TABLE mark"),
        lambda path: change(path.parent, "DELETE FROM blocks WHERE height = 3"),
        lambda path: change(path.parent, "UPDATE blocks SET defect = 'it lied' WHERE height = 3"),
        lambda path: change(path.parent, "UPDATE blocks SET digest = zeroblob(32) WHERE height = 5"),
        lambda path: change(path.parent, "INSERT INTO blocks (height, digest) VALUES (6, zeroblob(32))"),
    ],
    ids=["empty", "truncated", "garbage", "format", "release", "chain", "no mark", "gap", "defect", "head", "beyond"],
)
def test_an_unusable_index_is_rebuilt(
    damage: Callable[[Path], object], simulation: ExploredChain, kept: Path, caplog: pytest.LogCaptureFixture
) -> None:
    damage(kept / NAME)
    with following(simulation, kept) as viewer:
        assert viewer.explorer.index.height == BLOCKS
        assert read_loss(viewer) != WRONG
        assert viewer.explorer.queries.list_broken() == []
        assert viewer.explorer.queries.read_totals().accepted == sum(
            len(block.accepted)
            for height in range(1, BLOCKS + 1)
            if (block := simulation.blocks.get(height)) is not None
        )
    assert "rebuilding the index" in caplog.text

    # The rebuilt index is usable.
    with following(simulation, kept):
        assert caplog.text.count("rebuilding the index") == 1


def test_a_directory_that_cannot_be_used_is_one_sentence(tmp_path: Path) -> None:
    genesis = MadeChain().genesis
    (tmp_path / "file").write_text("")
    with pytest.raises(UsageError, match="correct FLOBC_DATA"):
        Index(genesis, tmp_path / "file")
    first = Index(genesis, tmp_path / "index")
    with pytest.raises(UsageError, match="its own FLOBC_DATA"):
        Index(genesis, tmp_path / "index")
    first.close()
    Index(genesis, tmp_path / "index").close()


def make_abandoned(folder: Path, name: str) -> Path:
    """What a killed explorer leaves behind, an hour ago."""
    place = folder / f"{PREFIX}{name}"
    place.mkdir()
    for file in (place / NAME, place / LOCK):
        file.touch()
        os.utime(file, (time.time() - 3600,) * 2)
    return place


def test_the_next_explorer_deletes_a_killed_one_s_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    running, young, abandoned = (make_abandoned(tmp_path, name) for name in ("running", "young", "abandoned"))
    os.utime(young / LOCK)
    other = tmp_path / f"{PREFIX}other"
    other.mkdir()
    with (running / LOCK).open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        index = IndexFile(None, b"chain")
    assert sorted(tmp_path.iterdir()) == sorted((running, young, other, index.path.parent))
    index.close()
    assert not index.path.parent.exists()
    assert not abandoned.exists()


def test_a_running_explorer_keeps_its_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(keeping, "MIN_ABANDONED_AGE_S", -1)
    first = IndexFile(None, b"chain")
    second = IndexFile(None, b"chain")
    assert first.path.parent.is_dir()
    first.close()
    second.close()
    assert not list(tmp_path.iterdir())


def test_pruned_blocks_leave_the_index(
    simulation: ExploredChain, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(live_indexer, "FORGET_EVERY", 1)
    with following(simulation, tmp_path) as viewer:
        first = simulation.prune()
        simulation.grow()
        actual = viewer.explorer.index.select
        wanted = list(range(first, BLOCKS + 2))
        viewer.wait_for(
            lambda: [row["height"] for row in actual("SELECT height FROM blocks ORDER BY height")] == wanted,
            "the deletion",
        )
        for page in ("/", "/blocks", f"/blocks/{first}", "/trainers", "/validators"):
            viewer.get(page)
        viewer.get(f"/blocks/{first - 1}", 404)
    with following(simulation, tmp_path) as viewer:
        assert viewer.explorer.index.generation == 0, "it resumed the index"


def test_an_index_whose_next_block_was_deleted_begins_again(simulation: ExploredChain, kept: Path) -> None:
    simulation.grow(BLOCKS)
    first = simulation.prune()
    with following(simulation, kept) as viewer:
        heights = [row["height"] for row in viewer.explorer.index.select("SELECT height FROM blocks ORDER BY height")]
        assert heights == list(range(first, 2 * BLOCKS + 1))
        assert not viewer.explorer.index.select("SELECT * FROM blocks WHERE defect IS NOT NULL")
