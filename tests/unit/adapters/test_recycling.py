"""Dropped files are overwritten, and no reader ever sees another file's bytes."""

import os
import threading
from pathlib import Path

import pytest

from flobc.adapters.filesystem.atomic_files import SLOTS, RecycledFiles

SIZE = 300_000


@pytest.fixture(autouse=True)
def _reuse_small_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flobc.adapters.filesystem.atomic_files.SMALLEST_REUSED_BYTES", 1)


def list_inodes(directory: Path) -> set[int]:
    return {path.stat().st_ino for path in directory.iterdir()}


def test_a_dropped_file_is_written_over(tmp_path: Path) -> None:
    files = RecycledFiles(tmp_path)
    files.write(tmp_path / "a", [b"long" * 1000])
    before = list_inodes(tmp_path)
    files.drop(tmp_path / "a")
    assert files.read(tmp_path / "a", SIZE) is None
    files.write(tmp_path / "b", [b"sh", b"ort"])
    assert files.read(tmp_path / "b", SIZE) == b"short"
    assert list_inodes(tmp_path) == before


def test_a_small_file_is_deleted_and_takes_no_large_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.undo()
    files = RecycledFiles(tmp_path)
    files.write(tmp_path / "large", [bytes(SIZE)])
    before = list_inodes(tmp_path)
    files.drop(tmp_path / "large")
    files.write(tmp_path / "small", [b"sm", memoryview(b"all")])
    assert files.read(tmp_path / "small", SIZE) == b"small"
    files.drop(tmp_path / "small")
    assert list_inodes(tmp_path) == before
    assert [path.stat().st_size for path in tmp_path.iterdir()] == [SIZE]


def test_a_file_with_a_reader_is_not_overwritten(tmp_path: Path) -> None:
    files, others = RecycledFiles(tmp_path), RecycledFiles(tmp_path)
    files.write(tmp_path / "a", [b"first"])
    file = others.open(tmp_path / "a")
    assert file is not None
    with file:
        files.drop(tmp_path / "a")
        files.write(tmp_path / "b", [b"other"])
        assert file.read() == b"first"
    assert files.read(tmp_path / "b", SIZE) == b"other"


def test_the_number_of_dropped_files_is_bounded(tmp_path: Path) -> None:
    files = RecycledFiles(tmp_path)
    for number in range(SLOTS + 5):
        files.write(tmp_path / str(number), [b"x"])
    for number in range(SLOTS + 5):
        files.drop(tmp_path / str(number))
    assert len(list(tmp_path.iterdir())) == SLOTS


def test_a_write_that_fails_leaves_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> int:
        raise OSError("no room")

    files = RecycledFiles(tmp_path)
    files.write(tmp_path / "a", [b"first"])
    files.drop(tmp_path / "a")
    monkeypatch.setattr(os, "writev", fail)
    with pytest.raises(OSError, match="no room"):
        files.write(tmp_path / "b", [b"other"])
    assert list(tmp_path.iterdir()) == []


def test_a_link_in_a_slot_is_not_followed(tmp_path: Path) -> None:
    victim = tmp_path / "victim"
    victim.write_bytes(b"precious")
    directory = tmp_path / "files"
    directory.mkdir()
    (directory / ".spare-0.part").symlink_to(victim)
    files = RecycledFiles(directory)
    with pytest.raises(OSError, match="symbolic link"):
        files.write(directory / "a", [b"bad"])
    files.write(directory / "a", [b"good"])
    assert (victim.read_bytes(), files.read(directory / "a", SIZE)) == (b"precious", b"good")


def test_readers_beside_writers_see_one_file_or_none(tmp_path: Path) -> None:
    names = [tmp_path / str(number) for number in range(8)]
    done = threading.Event()
    seen: set[bytes] = set()
    torn: list[str] = []

    def read() -> None:
        files = RecycledFiles(tmp_path)
        while not done.is_set():
            for number, path in enumerate(names):
                data = files.read(path, SIZE)
                if data is not None:
                    seen.add(data[:1])
                    if data != bytes([number]) * SIZE:
                        torn.append(f"{path.name}: {len(data)} bytes, {set(data)}")

    readers = [threading.Thread(target=read) for _ in range(2)]
    for reader in readers:
        reader.start()
    files = RecycledFiles(tmp_path)
    for turn in range(200):
        number = turn % len(names)
        files.write(names[number], [bytes([number]) * SIZE], fsync=False)
        files.drop(names[(turn - 3) % len(names)])
    done.set()
    for reader in readers:
        reader.join()
    assert torn == []
    assert len(seen) > 1


def test_a_partial_write_is_continued(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "writev", lambda descriptor, pieces: os.write(descriptor, b"".join(pieces)[:3]))
    RecycledFiles(tmp_path).write(tmp_path / "a", [b"", b"a", b"bcdefgh", b"i", b"jk", b""])
    assert (tmp_path / "a").read_bytes() == b"abcdefghijk"


def test_a_file_may_have_more_pieces_than_one_system_call_accepts(tmp_path: Path) -> None:
    pieces = [str(number).encode() for number in range(3000)]
    RecycledFiles(tmp_path).write(tmp_path / "a", pieces)
    assert (tmp_path / "a").read_bytes() == b"".join(pieces)


def test_a_link_in_place_of_the_temporary_file_is_removed_and_not_followed(tmp_path: Path) -> None:
    (tmp_path / f".a.{os.getpid()}.{threading.get_ident()}.part").symlink_to(tmp_path / "victim")
    RecycledFiles(tmp_path).write(tmp_path / "a", [b"new"])
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == {"a": b"new"}
