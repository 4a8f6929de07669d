"""A run's directory may be untrusted: anything but a regular file of a plausible size is refused in one sentence."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from flobc.adapters.filesystem import stores
from flobc.adapters.filesystem.atomic_files import open_regular, read_regular
from flobc.adapters.filesystem.record_log import FileLog
from flobc.adapters.filesystem.stores import FileModels, FilePayloads, decode_payload, get_payload_name, read_block
from flobc.errors import DataError
from tests.support.payloads import build_payload

UPDATE = b"\1" * 32


def read_payload(root: Path) -> object:
    return FilePayloads(root).get(UPDATE)


def read_model(root: Path) -> object:
    return FileModels(root).get(UPDATE)


def read_first_block(root: Path) -> object:
    return read_block(root, 1)


READERS: dict[str, Callable[[Path], object]] = {
    f"{UPDATE.hex()}.payload": read_payload,
    f"{UPDATE.hex()}.model": read_model,
    "00000001.block": read_first_block,
}


@pytest.mark.parametrize("name", READERS)
def test_a_pipe_does_not_block_its_reader(tmp_path: Path, name: str) -> None:
    os.mkfifo(tmp_path / name)
    with pytest.raises(DataError, match="not a regular file"):
        READERS[name](tmp_path)


@pytest.mark.parametrize("name", READERS)
def test_a_link_is_not_followed(tmp_path: Path, name: str) -> None:
    """A key file's bytes would pass for a model's."""
    secret = tmp_path / "secret"
    secret.write_bytes(bytes(84))
    (tmp_path / name).symlink_to(secret)
    with pytest.raises(DataError, match="is a link"):
        READERS[name](tmp_path)


@pytest.mark.parametrize("name", READERS)
def test_a_huge_file_is_not_read(tmp_path: Path, name: str) -> None:
    with (tmp_path / name).open("wb") as file:
        file.truncate(1 << 40)
    with pytest.raises(DataError, match="1099511627776 bytes"):
        READERS[name](tmp_path)


@pytest.mark.parametrize("large_bytes", [0, 1 << 24])
def test_a_payload_of_zeros_is_no_list_of_empty_chunks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, large_bytes: int
) -> None:
    """100 MB of zeros took three minutes and 2.8 GB of memory."""
    monkeypatch.setattr(stores, "_SMALL_BYTES", large_bytes)
    monkeypatch.setattr(stores, "_LARGE_BYTES", large_bytes)
    payloads, payload = FilePayloads(tmp_path), build_payload()
    payloads.put(payload.header.update_id, payload)
    path = tmp_path / get_payload_name(payload.header.update_id)
    with path.open("r+b") as file:
        file.truncate(path.stat().st_size + 4000)
    with pytest.raises(DataError, match="bytes instead of"):
        payloads.get(payload.header.update_id)


def test_a_large_payload_is_read_only_if_it_has_the_right_header(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another header could allow any number of chunks."""
    monkeypatch.setattr(stores, "_SMALL_BYTES", 0)
    monkeypatch.setattr(stores, "_LARGE_BYTES", 0)
    payloads = FilePayloads(tmp_path)
    payloads.put(UPDATE, build_payload())
    with pytest.raises(DataError, match="belongs to update"):
        payloads.get(UPDATE)
    with pytest.raises(DataError, match="belongs to update"):
        decode_payload((tmp_path / get_payload_name(UPDATE)).read_bytes(), UPDATE, "export")


def test_a_missing_file_and_a_folder_are_told_apart(tmp_path: Path) -> None:
    assert read_regular(tmp_path / "none", 10) is None
    with pytest.raises(FileNotFoundError):
        open_regular(tmp_path / "none")
    with pytest.raises(DataError, match="not a regular file"):
        open_regular(tmp_path)


def test_a_record_of_4_gib_is_not_read(tmp_path: Path) -> None:
    """Its length alone says that it is none; the file is sparse and takes no room."""
    with (tmp_path / "log").open("wb") as file:
        file.write(b"\xff" * 8)
        file.truncate(1 << 32)
    with pytest.raises(DataError, match="damaged at byte 0"):
        FileLog(tmp_path / "log")
