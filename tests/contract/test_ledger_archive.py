"""A ledger serves the parts of its archive, and no other file."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from flobc.adapters.filesystem.object_store import FolderStore
from flobc.adapters.grpc import Timeouts
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.grpc.ledger_server import LedgerServer
from flobc.adapters.grpc.streaming import ARCHIVE_RANGE_BYTES
from flobc.errors import FlobcError
from flobc.ports.object_store import ObjectStore
from tests.support.served_chain import ServedChain

PART = "00000001-00000003.flobc.zip"


@pytest.fixture
def archive(tmp_path: Path) -> Iterator[ObjectStore]:
    """The archive in ``tmp_path``, as a client reads it from two ledgers, of which only the second has it."""
    chain = ServedChain()
    servers = [
        LedgerServer(chain.genesis, chain.blocks, chain.states, chain.models, archive=store)
        for store in (None, FolderStore(tmp_path))
    ]
    addresses = [server.start("127.0.0.1:0") for server in servers]
    with closing(LedgerClient(addresses, None, Timeouts(retry_s=0.1))) as client:
        yield client.get_archive()
    for server in servers:
        server.stop(0)


def test_a_part_is_listed_and_read_from_anywhere(archive: ObjectStore, tmp_path: Path) -> None:
    assert archive.list_names() == []

    data = bytes(range(251)) * (ARCHIVE_RANGE_BYTES // 100)
    (tmp_path / PART).write_bytes(data)
    assert archive.list_names() == [PART]
    with archive.open(PART) as file:
        file.seek(ARCHIVE_RANGE_BYTES - 5)
        assert file.read() == data[ARCHIVE_RANGE_BYTES - 5 :]


@pytest.mark.parametrize("name", ["notes.txt", f"old/{PART}", "00000003-00000009.flobc.zip"])
def test_invalid_other_files_are_not_served(archive: ObjectStore, tmp_path: Path, name: str) -> None:
    (tmp_path / "old").mkdir()
    for other in ("notes.txt", f"old/{PART}"):
        (tmp_path / other).write_text("private")

    assert archive.list_names() == []
    with pytest.raises(FlobcError):
        archive.open(name)
