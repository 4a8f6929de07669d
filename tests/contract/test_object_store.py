"""Object stores: a folder and a bucket behave the same."""

import io
import os
from pathlib import Path

import pytest

from flobc.adapters import s3
from flobc.adapters.filesystem.object_store import FolderStore
from flobc.chain.archive import open_object_store
from flobc.errors import FlobcError, TransientError, UsageError
from flobc.ports.object_store import ObjectStore
from tests.support.s3_server import bucket, s3_address, serving_unreliably

__all__ = ["bucket", "s3_address"]


@pytest.fixture(params=["folder", "bucket", "prefix"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> ObjectStore:
    if request.param == "folder":
        return open_object_store(str(tmp_path / "new" / "archive"))
    address = request.getfixturevalue("bucket")
    return open_object_store(address if request.param == "bucket" else f"{address}/some/chain/")


def write(store: ObjectStore, name: str, data: bytes) -> None:
    with store.writing(name) as file:
        file.write(data)


def test_files_are_listed_and_read(store: ObjectStore) -> None:
    assert store.list_names() == []
    write(store, "b", b"second")
    write(store, "a", b"first")
    write(store, "b", b"changed")
    assert store.list_names() == ["a", "b"]
    with store.open("b") as file:
        assert file.read() == b"changed"


def test_a_file_can_be_read_from_anywhere(store: ObjectStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(s3, "BLOCK_BYTES", 100)
    data = bytes(range(256)) * 20
    write(store, "a", data)
    with store.open("a") as file:
        for start, whence, position in (
            (5000, io.SEEK_SET, 5000),
            (-7, io.SEEK_END, len(data) - 7),
            (0, io.SEEK_SET, 0),
        ):
            assert file.seek(start, whence) == position
            assert file.read(321) == data[position : position + 321]
        assert file.read() == data[321:]


def write_half(store: ObjectStore, name: str) -> None:
    with store.writing(name) as file:
        file.write(b"half")
        raise KeyError


def test_after_an_error_nothing_appears(store: ObjectStore) -> None:
    write(store, "a", b"old")
    for name in ("a", "b"):
        with pytest.raises(KeyError):
            write_half(store, name)
    assert store.list_names() == ["a"]
    with store.open("a") as file:
        assert file.read() == b"old"


def test_invalid_a_missing_file_is_refused(store: ObjectStore) -> None:
    write(store, "a", b"old")
    with pytest.raises(UsageError):
        store.open("b")


def test_invalid_a_missing_bucket_is_named(bucket: str) -> None:
    with pytest.raises(UsageError, match=r"Cannot read s3://no-such-bucket.*NoSuchBucket"):
        open_object_store("s3://no-such-bucket/chain").list_names()
    with pytest.raises(UsageError, match="names no bucket"):
        open_object_store("s3://")


def test_an_unreachable_store_may_come_back(bucket: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:9")
    monkeypatch.setattr(s3, "ATTEMPTS", 1)
    with pytest.raises(TransientError, match="No S3 store answers"):
        open_object_store(bucket).list_names()


def test_a_store_that_keeps_failing_is_not_blamed_on_the_credentials(bucket, s3_address, monkeypatch) -> None:
    monkeypatch.setattr(s3, "ATTEMPTS", 1)
    with serving_unreliably(s3_address, failures=1) as (address, _):
        monkeypatch.setenv("AWS_ENDPOINT_URL", address)
        with pytest.raises(TransientError, match=r"SlowDown.*try again later"):
            open_object_store(bucket).list_names()


def test_a_file_cannot_be_an_object_store(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(FlobcError, match="Cannot read in"):
        FolderStore(tmp_path / "file").list_names()


def test_what_a_killed_process_left_is_removed_later(tmp_path: Path) -> None:
    store = FolderStore(tmp_path)
    for name, time_s in ((".old.1.2.part", 0.0), (".new.1.2.part", None)):
        (tmp_path / name).write_bytes(b"half")
        if time_s is not None:
            os.utime(tmp_path / name, (time_s, time_s))
    write(store, "a", b"data")
    assert store.list_names() == [".new.1.2.part", "a"]


@pytest.mark.slow
def test_one_write_may_be_longer_than_several_pieces(store: ObjectStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(s3, "PIECE_BYTES", 100)
    monkeypatch.setattr("moto.s3.models.S3_UPLOAD_PART_MIN_SIZE", 100)
    data = bytes(range(256))
    write(store, "a", data)
    with store.open("a") as file:
        assert file.read() == data
