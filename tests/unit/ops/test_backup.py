"""Which files a backup contains, and which files are refused. No server runs here."""

from __future__ import annotations

import io
import tarfile
from pathlib import Path

import pytest

from flobc.chain.local_system_directory import SystemPlan, save_plan
from flobc.errors import DataError, UsageError
from flobc.ops.local.backup import back_up, restore
from tests.support.small_chain import build_chain

KEPT = (
    "nodes/validator-0/key",
    "nodes/validator-0/seals/round",
    "nodes/trainer-0/spool/update",
    "kafka/data/log-start-offset-checkpoint",
    "kafka/data/flobc.chain.log-0/00000000000000000000.log",
    "redis/appendonlydir/appendonly.aof.1.incr.aof",
)
LEFT_OUT = (
    "nodes/validator-0/log",
    "nodes/validator-0/log.1",
    "nodes/explorer-0/index",
    "kafka/kafka.log",
    "redis/redis.log",
    "traces/validator-0.jsonl",
)


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory of a stopped system, as far as a backup reads it."""
    root = build_chain(tmp_path_factory.mktemp("backup") / "chain")
    save_plan(root, SystemPlan("127.0.0.1:1", "127.0.0.1:2", ("127.0.0.1:3",), ("127.0.0.1:4",), trainers=1))
    for name in (*KEPT, *LEFT_OUT):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(name)
    return root


@pytest.fixture(scope="module")
def backup(root: Path) -> bytes:
    file = io.BytesIO()
    back_up(root, file)
    return file.getvalue()


def test_everything_is_restored_that_a_start_does_not_write_again(root: Path, backup: bytes, tmp_path: Path) -> None:
    new = tmp_path / "other" / "chain"
    restore(io.BytesIO(backup), new, is_latest=True)
    assert [(new / name).read_text() for name in KEPT] == list(KEPT)
    assert not any((new / name).exists() for name in LEFT_OUT)
    for name in ("genesis", "settings.json", "system.json"):
        assert (new / name).read_bytes() == (root / name).read_bytes()


def test_invalid_a_backup_that_may_be_outdated_is_refused(backup: bytes, tmp_path: Path) -> None:
    """ROUND-15: its validators would seal other blocks of the same heights."""
    with pytest.raises(UsageError, match="must never seal these heights again"):
        restore(io.BytesIO(backup), tmp_path / "chain", is_latest=False)
    assert list(tmp_path.iterdir()) == []


def test_invalid_an_existing_directory_is_not_replaced(backup: bytes, tmp_path: Path) -> None:
    (tmp_path / "key").write_text("secret")
    with pytest.raises(UsageError, match="exists already"):
        restore(io.BytesIO(backup), tmp_path, is_latest=True)
    assert (tmp_path / "key").read_text() == "secret"


def test_invalid_an_incomplete_backup_leaves_nothing_behind(backup: bytes, tmp_path: Path) -> None:
    """ROUND-15: without its last seal, a validator could seal other blocks of the same heights."""
    with tarfile.open(fileobj=io.BytesIO(backup)) as source:
        borders = [member.offset for member in source][1:]
    assert len(borders) > len(KEPT)
    for length in (*borders, borders[-2] + 100):
        with pytest.raises(DataError, match="The backup is damaged"):
            restore(io.BytesIO(backup[:length]), tmp_path / "chain", is_latest=True)
        assert list(tmp_path.iterdir()) == []


def test_invalid_another_file_is_refused(tmp_path: Path) -> None:
    other = io.BytesIO()
    with tarfile.open(fileobj=other, mode="w|") as target:
        target.addfile(tarfile.TarInfo("genesis"))
    for data in (other.getvalue(), b"no tar file at all" * 100):
        with pytest.raises(DataError):
            restore(io.BytesIO(data), tmp_path / "chain", is_latest=True)


def test_invalid_a_file_outside_the_directory_is_refused(backup: bytes, tmp_path: Path) -> None:
    """A backup may come from an attacker."""
    forged = io.BytesIO()
    with tarfile.open(fileobj=io.BytesIO(backup)) as source, tarfile.open(fileobj=forged, mode="w|") as target:
        first = source.next()
        assert first is not None
        target.addfile(first, source.extractfile(first))
        target.addfile(tarfile.TarInfo("../../outside"))
    with pytest.raises(DataError, match="outside"):
        restore(io.BytesIO(forged.getvalue()), tmp_path / "deep" / "chain", is_latest=True)
    assert not (tmp_path / "outside").exists()


@pytest.mark.parametrize("kind", [tarfile.SYMTYPE, tarfile.LNKTYPE, tarfile.FIFOTYPE])
def test_invalid_only_files_and_folders_are_restored(backup: bytes, tmp_path: Path, kind: bytes) -> None:
    changed = io.BytesIO()
    with tarfile.open(fileobj=io.BytesIO(backup)) as source, tarfile.open(fileobj=changed, mode="w|") as target:
        first = source.next()
        assert first is not None
        target.addfile(first, source.extractfile(first))
        other = tarfile.TarInfo("other")
        other.type = kind
        target.addfile(other)
    with pytest.raises(DataError, match="'other' is neither a file nor a folder"):
        restore(io.BytesIO(changed.getvalue()), tmp_path / "restored", is_latest=True)
    assert not (tmp_path / "restored").exists()
