"""What every ``ChainReader`` promises, on the same chain in each kind of storage."""

import itertools
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

import pytest

from flobc.adapters.filesystem.object_store import FolderStore
from flobc.adapters.filesystem.stores import get_block_path
from flobc.adapters.grpc.ledger_server import LedgerServer
from flobc.adapters.memory_stores import MemoryBlocks
from flobc.chain.archive import archive_chain, list_parts
from flobc.chain.export import export_chain
from flobc.chain.readers import ChainReader, base, open_chain
from flobc.chain.readers.in_process import StoresReader
from flobc.chain.readers.remote_ledgers import LedgerReader, watch_ledgers
from flobc.chain.rebuild_ledger import read_recorded
from flobc.chain.run_directory import load_genesis, open_file_stores
from flobc.chain.verification import verify_chain
from flobc.errors import DataError, TransientError
from flobc.protocol.blocks import Block, compute_header_digest
from flobc.protocol.consensus.state import build_initial_state, compute_state_digest
from flobc.protocol.encoding import encode
from tests.support.memory_stores import MemoryStates
from tests.support.served_chain import ServedChain, drop_body
from tests.support.small_chain import ROUNDS, build_chain, copy_chain, get_stores, load_block, read_records
from tests.support.stopped_system import build_stopped_system

TIMEOUT_S = 30.0
UNKNOWN = bytes(32)
KINDS = ("directory", "export", "archive part", "stopped system", "stores", "ledger")


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_chain(tmp_path_factory.mktemp("readers") / "run")


@pytest.fixture(scope="module")
def blocks(root: Path) -> list[Block]:
    return [load_block(root, height) for height in range(1, ROUNDS + 1)]


@pytest.fixture(autouse=True)
def quick_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(base, "POLL_S", 0.01)


@dataclass
class Growing:
    """A chain without its last block, and a function that stores this block."""

    open: Callable[[], ChainReader]
    grow: Callable[[], object]


def serve(root: Path, stack: ExitStack) -> Growing:
    genesis = load_genesis(root)
    stored = MemoryBlocks(build_initial_state(genesis).head_digest)
    states = MemoryStates()
    recorded = list(read_recorded(open_chain(root)))
    for item in recorded:
        states.put(item.block.header.state, item.state)
    for item in recorded[:-1]:
        stored.append(item.block)
    server = LedgerServer(genesis, stored, states, get_stores(root)[1])
    address = server.start("127.0.0.1:0")
    stack.callback(server.stop, 0)
    return Growing(lambda: LedgerReader([address]), lambda: stored.append(recorded[-1].block))


def open_kind(kind: str, root: Path, folder: Path, stack: ExitStack) -> ChainReader:
    if kind == "export":
        export_chain(open_chain(root), folder / "chain.zip")
        return open_chain(folder / "chain.zip")
    if kind == "archive part":
        archive_chain(open_chain(root), FolderStore(folder), payloads=True)
        return list_parts(FolderStore(folder))[0].open()
    if kind == "stopped system":
        return open_chain(build_stopped_system(root, folder / "system"))
    if kind == "stores":
        genesis = load_genesis(root)
        return StoresReader(genesis, stack.enter_context(open_file_stores(copy_chain(root, folder / "run"), genesis)))
    if kind == "ledger":
        ledger = serve(root, stack)
        ledger.grow()
        return ledger.open()
    return open_chain(root)


@pytest.fixture(params=KINDS)
def reader(request: pytest.FixtureRequest, root: Path, tmp_path: Path) -> Iterator[ChainReader]:
    with ExitStack() as stack:
        yield stack.enter_context(closing(open_kind(request.param, root, tmp_path, stack)))


@pytest.fixture(params=["directory", "ledger"])
def growing(request: pytest.FixtureRequest, root: Path, tmp_path: Path) -> Iterator[Growing]:
    if request.param == "ledger":
        with ExitStack() as stack:
            yield serve(root, stack)
        return
    copy = copy_chain(root, tmp_path / "run")
    path = get_block_path(copy / "blocks", ROUNDS)
    hidden = path.rename(tmp_path / "block")
    yield Growing(lambda: open_chain(copy), lambda: hidden.rename(path))


def test_the_snapshot_has_the_chain(reader: ChainReader, root: Path, blocks: list[Block]) -> None:
    assert (reader.genesis, reader.first, reader.height) == (load_genesis(root), 1, ROUNDS)
    assert [reader.block(block.height) for block in blocks] == blocks
    assert all(map(reader.has_block, blocks))
    assert not reader.has_block(drop_body(blocks[0]))
    assert reader.model(blocks[-1].header.model) is not None
    assert verify_chain(reader, full=False).head == compute_header_digest(blocks[-1].header)


def test_all_but_ledgers_have_the_log_and_payloads(reader: ChainReader, root: Path, blocks: list[Block]) -> None:
    records = list(reader.records())
    payload = reader.payload(blocks[-1].accepted[0].update)
    if isinstance(reader, LedgerReader):
        assert (records, payload) == ([], None)
        return
    assert payload is not None
    assert records == read_records(root)[: len(records)]
    assert verify_chain(reader, full=False).unlogged == ()
    assert list(reader.records_from(2)) == records[2:]


def test_what_is_not_stored_is_none(reader: ChainReader) -> None:
    assert [reader.block(0), reader.block(ROUNDS + 1), reader.read_block(ROUNDS + 1)] == [None] * 3
    assert [reader.payload(UNKNOWN), reader.model(UNKNOWN), reader.state(UNKNOWN)] == [None] * 3
    assert reader.read_headers(ROUNDS + 1, 5) == []


def test_an_unchanged_chain_is_read_as_its_snapshot(reader: ChainReader, blocks: list[Block]) -> None:
    assert (reader.read_first(), reader.read_height(), reader.read_tests()) == (1, ROUNDS, reader.tests())
    assert reader.read_headers(2, 1) == [drop_body(blocks[1])]
    assert reader.read_headers(1, 100) == list(map(drop_body, blocks))
    reader.reopen().close()
    assert reader.read_block(2) == reader.block(2) == blocks[1]


@pytest.mark.parametrize("bodies", [True, False])
def test_following_ends_when_the_reader_is_closed(reader: ChainReader, blocks: list[Block], bodies: bool) -> None:
    followed = reader.follow(2, bodies=bodies)
    expected = blocks[1:] if bodies else list(map(drop_body, blocks[1:]))
    assert [seen.block for seen in itertools.islice(followed, ROUNDS - 1)] == expected
    with ThreadPoolExecutor(1) as executor:
        rest = executor.submit(list, followed)
        reader.close()
        assert rest.result(TIMEOUT_S) == []


def test_each_block_comes_with_its_state(reader: ChainReader) -> None:
    for seen in itertools.islice(reader.follow(1, states=True), ROUNDS):
        assert compute_state_digest(encode(seen.core)) == seen.block.header.state


def test_a_new_block_is_followed_and_the_snapshot_stays(growing: Growing, blocks: list[Block]) -> None:
    with ThreadPoolExecutor(1) as executor, closing(growing.open()) as reader:
        followed = reader.follow(ROUNDS - 1, states=True)
        assert next(followed).block == blocks[-2]
        waiting = executor.submit(next, followed)
        growing.grow()
        seen = waiting.result(TIMEOUT_S)
        assert seen.block == blocks[-1]
        assert compute_state_digest(encode(seen.core)) == seen.block.header.state
        assert (reader.height, reader.read_height()) == (ROUNDS - 1, ROUNDS)
        with closing(reader.reopen()) as newer:
            assert newer.height == ROUNDS


def test_a_directory_that_another_chain_replaced_is_refused(root: Path, tmp_path: Path) -> None:
    reader = open_chain(copy_chain(root, tmp_path / "run"))
    shutil.rmtree(tmp_path / "run")
    build_chain(tmp_path / "run", seed=99, rounds=1)
    with pytest.raises(DataError, match=r"has chain \w+, not chain"):
        next(reader.follow(1))


def test_a_viewer_starts_although_no_ledger_answers(root: Path) -> None:
    with closing(watch_ledgers(["127.0.0.1:1"], None, load_genesis(root))) as reader, pytest.raises(TransientError):
        reader.read_block(1)


class Holed:
    """Blocks of which one has been lost, its header excepted: heads and pages still name it."""

    def __init__(self, stores: ServedChain, lost: int) -> None:
        self._stores, self._lost = stores, lost

    def __getattr__(self, name: str) -> object:
        return getattr(self._stores.blocks, name)

    def get(self, height: int) -> Block | None:
        return None if height == self._lost else self._stores.blocks.get(height)


def test_a_lost_block_is_named_instead_of_left_out() -> None:
    stores = ServedChain()
    stores.grow(4)
    server = LedgerServer(stores.genesis, Holed(stores, 3), stores.states, stores.models)  # type: ignore[arg-type]
    address = server.start("127.0.0.1:0")
    try:
        blocks = watch_ledgers([address]).follow_blocks(1)
        assert [block.height for block in itertools.islice(blocks, 2)] == [1, 2]
        with pytest.raises(DataError, match="Block 3 is missing"):
            next(blocks)
    finally:
        server.stop(0)
