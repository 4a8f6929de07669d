"""Whole files or none, and only where they should go."""

import os
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.adapters.filesystem.stores import FilePayloads
from flobc.errors import DataError


def get_temporary(path: Path) -> Path:
    return path.with_name(f".{path.name}.{os.getpid()}.{threading.get_ident()}.part")


def test_a_link_with_the_temporary_name_is_not_followed(tmp_path: Path) -> None:
    """In a folder that others may write to, the temporary name can be guessed."""
    path, victim = tmp_path / "out", tmp_path / "victim"
    victim.write_bytes(b"mine")
    get_temporary(path).symlink_to(victim)
    write_atomically(path, [b"new"])
    assert (path.read_bytes(), victim.read_bytes()) == (b"new", b"mine")
    assert not path.is_symlink()


def test_a_temporary_file_left_by_a_crash_does_not_block_a_write(tmp_path: Path) -> None:
    path = tmp_path / "out"
    get_temporary(path).write_bytes(b"half")
    write_atomically(path, [b"wh", b"ole"])
    assert path.read_bytes() == b"whole"
    assert list(tmp_path.iterdir()) == [path]


def test_a_failure_leaves_the_old_file_and_no_temporary_one(tmp_path: Path) -> None:
    path = tmp_path / "out"
    path.write_bytes(b"old")

    def pieces() -> Iterator[bytes]:
        yield b"new"
        raise ValueError("halfway")

    with pytest.raises(ValueError, match="halfway"):
        write_atomically(path, pieces())
    assert path.read_bytes() == b"old"
    assert list(tmp_path.iterdir()) == [path]


def test_a_payload_that_a_power_cut_has_damaged_is_left_out_where_none_are_flushed(tmp_path: Path) -> None:
    (tmp_path / f"{'ab' * 32}.payload").write_bytes(bytes(100))
    with pytest.raises(DataError):
        FilePayloads(tmp_path).list_headers()
    assert FilePayloads(tmp_path, fsync=False).list_headers() == []
    assert list(tmp_path.iterdir()) == []
