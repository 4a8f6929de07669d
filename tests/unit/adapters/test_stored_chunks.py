"""The chunks of a large payload stay in its file until they are read."""

from pathlib import Path

import pytest

from flobc.adapters.filesystem import stores
from flobc.adapters.filesystem.stores import FilePayloads, get_payload_name
from flobc.errors import DataError
from flobc.protocol.messages import compute_update_id
from tests.support.payloads import build_payload


@pytest.fixture(autouse=True)
def every_payload_is_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stores, "_SMALL_BYTES", 0)
    monkeypatch.setattr(stores, "_LARGE_BYTES", 0)


def test_chunks_can_be_read_after_the_payload_was_deleted(tmp_path: Path) -> None:
    payloads = FilePayloads(tmp_path)
    first, second = build_payload(0, chunks=(b"one", b"two")), build_payload(1, chunks=(b"other",))
    update = compute_update_id(first.header)
    payloads.put(update, first)
    actual = payloads.get(update)
    payloads.drop([update])
    payloads.put(compute_update_id(second.header), second)  # it would use the deleted file again
    assert actual is not None
    assert actual.header == first.header
    assert list(actual.chunks) == [b"one", b"two"]
    assert actual.chunks[1:] == [b"two"]
    assert actual.chunks[-1] == b"two"


def test_a_truncated_file_is_rejected_before_any_chunk_is_read(tmp_path: Path) -> None:
    payloads, payload = FilePayloads(tmp_path), build_payload(chunks=(b"one", b"two"))
    update = compute_update_id(payload.header)
    payloads.put(update, payload)
    path = tmp_path / get_payload_name(update)
    path.write_bytes(path.read_bytes()[:-1])
    with pytest.raises(DataError, match="bytes instead of"):
        payloads.get(update)


def test_a_payload_of_medium_size_is_read_completely(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.undo()
    payloads, payload = FilePayloads(tmp_path), build_payload(chunks=(b"a" * 400_000, b"b" * 300_000))
    payloads.put(payload.header.update_id, payload)
    actual = payloads.get(payload.header.update_id)
    assert actual is not None
    assert actual.chunks == payload.chunks
