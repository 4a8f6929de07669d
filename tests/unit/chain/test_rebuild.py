"""A store that is written again holds the very same chain, whatever it is written from and whatever interrupts it."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from flobc.adapters.memory_stores import MemoryBlocks
from flobc.adapters.redis.stores import LedgerStores
from flobc.chain.best_model import find_best
from flobc.chain.export import export_chain
from flobc.chain.readers import ChainReader, open_chain
from flobc.chain.readers.kafka_log_and_payloads import read_topic
from flobc.chain.readers.remote_ledgers import KafkaLogReader, LedgerReader
from flobc.chain.rebuild_ledger import RebuildReport, open_rebuild_source, rebuild
from flobc.chain.run_directory import load_genesis
from flobc.errors import DataError, FlobcError, TransientError, UsageError, VerificationError
from flobc.protocol.blocks import Block, compute_header_digest
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import Genesis
from tests.support.memory_peers import MemoryLedgerPeer
from tests.support.memory_stores import LedgerModels, MemoryCheckpoints, MemoryModelIndex, MemoryStates, MemorySteps
from tests.support.memory_topics import MemoryBroker
from tests.support.small_chain import (
    ROUNDS,
    build_chain,
    change_block,
    change_score,
    copy_chain,
    get_stores,
    read_records,
)


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_chain(tmp_path_factory.mktemp("rebuild") / "run")


class Stop(Exception):
    """Ctrl-C."""


class Counting:
    """One of a ledger's stores that is interrupted right before or after its nth write."""

    def __init__(self, store: Any, simulation: Simulation) -> None:
        self._store, self._simulation = store, simulation

    def __getattr__(self, name: str) -> Any:
        actual = getattr(self._store, name)
        if name not in ("put", "append"):
            return actual

        def write(*arguments: Any) -> Any:
            self._simulation.interrupt()
            result = actual(*arguments)
            self._simulation.interrupt()
            return result

        return write


class Simulation:
    """Empty stores of a ledger."""

    def __init__(self, genesis: Genesis) -> None:
        self.genesis = genesis
        self.blocks = MemoryBlocks(build_initial_state(genesis).head_digest)
        self.states, self.models = MemoryStates(), LedgerModels()
        self.index = MemoryModelIndex()
        self.left: int | None = None

    @property
    def stores(self) -> LedgerStores:
        counting: Any = [Counting(store, self) for store in (self.blocks, self.states, self.models)]
        return LedgerStores(*counting, MemoryCheckpoints(), MemorySteps(), self.index)

    def interrupt(self) -> None:
        if self.left is not None:
            self.left -= 1
            if self.left < 0:
                raise Stop

    def rebuild(self, source: ChainReader) -> RebuildReport:
        return rebuild(source, self.stores)

    def get_blocks(self) -> list[Block]:
        return [block for height in range(1, self.blocks.height + 1) if (block := self.blocks.get(height)) is not None]

    def require_sound(self) -> None:
        """Whatever stands there has its state."""
        for block in self.get_blocks():
            assert self.states.get(block.header.state) is not None

    def require_same(self, root: Path) -> None:
        reader = open_chain(root)
        assert [encode(block) for block in self.get_blocks()] == [
            encode(reader.block(height)) for height in range(1, reader.height + 1)
        ]
        self.require_sound()
        for digest in (self.genesis.initial_model, self.get_blocks()[-1].header.model):
            assert self.models.get(digest) is not None


@pytest.fixture
def simulation(root: Path) -> Simulation:
    return Simulation(load_genesis(root))


def open_source(root: Path, kind: str, place: Path) -> ChainReader:
    genesis = load_genesis(root)
    if kind == "directory":
        return open_rebuild_source(root)
    if kind == "export":
        export_chain(open_chain(root), place / "chain.zip")
        return open_rebuild_source(place / "chain.zip")
    if kind == "log":
        topic = MemoryBroker().open("log")
        for record in (b"junk", *read_records(root)):
            topic.append(b"", record)
        end = topic.ends()[0]
        topic.append(b"", read_records(root)[0])
        return KafkaLogReader("log", genesis, lambda: read_topic(topic, 0, end), get_stores(root)[1].get)
    other = Simulation(genesis)
    other.rebuild(open_rebuild_source(root))
    peer = MemoryLedgerPeer(genesis, other.blocks, other.states, other.models)
    return LedgerReader(["peer"], None, genesis, peer)


KINDS = ("directory", "export", "log", "peer")


@pytest.mark.parametrize("kind", KINDS)
def test_every_source_leads_to_the_identical_head(
    root: Path, tmp_path: Path, simulation: Simulation, kind: str
) -> None:
    """CHAIN-10: what is stored follows from the log alone."""
    source = open_source(root, kind, tmp_path)
    seen: list[tuple[int, int]] = []
    report = rebuild(source, simulation.stores, lambda done, total: seen.append((done, total)))

    simulation.require_same(root)
    head = open_chain(root).block(ROUNDS)
    assert head is not None
    assert (report.height, report.written, report.found) == (ROUNDS, ROUNDS, 0)
    assert report.head == compute_header_digest(head.header)

    best = find_best(open_chain(root))
    assert simulation.index.get_best() == best
    assert simulation.models.has(best.block.header.model)  # CHAIN-35

    assert seen == sorted(seen)
    assert all(done <= total for done, total in seen)

    again = simulation.rebuild(open_rebuild_source(root))
    assert (again.head, again.written, again.found) == (report.head, 0, ROUNDS)


@pytest.mark.slow
def test_an_interrupted_rebuild_resumes_where_it_stopped(root: Path) -> None:
    interrupted = 0
    for writes in range(100):
        simulation = Simulation(load_genesis(root))
        simulation.left = writes
        try:
            simulation.rebuild(open_rebuild_source(root))
        except Stop:
            interrupted += 1
        else:
            break

        simulation.require_sound()
        before, simulation.left = simulation.blocks.height, None
        report = simulation.rebuild(open_rebuild_source(root))
        assert report.found == before
        simulation.require_same(root)
    assert interrupted > 2 * (2 * ROUNDS)


def test_a_store_that_lost_states_and_models_gets_them_back(root: Path, simulation: Simulation) -> None:
    simulation.rebuild(open_rebuild_source(root))
    simulation.states._states.clear()  # type: ignore[attr-defined]
    simulation.models.keep_only(frozenset())
    simulation.rebuild(open_rebuild_source(root))
    simulation.require_same(root)


def test_invalid_another_chain_and_another_block_are_refused(
    root: Path, tmp_path: Path, simulation: Simulation
) -> None:
    simulation.rebuild(open_rebuild_source(root))
    before = simulation.get_blocks()
    other = build_chain(tmp_path / "other", seed=6, rounds=1)
    with pytest.raises(UsageError, match="The store holds chain"):
        simulation.rebuild(open_rebuild_source(other))
    simulation.blocks._blocks[2] = change_score(before[1])
    with pytest.raises(UsageError, match="Block 2 in the store differs from block 2 in the source"):
        simulation.rebuild(open_rebuild_source(root))
    assert simulation.blocks.height == ROUNDS


class Liar(MemoryLedgerPeer):
    """A ledger that changes one thing of what it serves."""

    def __init__(self, simulation: Simulation, height: int, **changes: Any) -> None:
        super().__init__(simulation.genesis, simulation.blocks, simulation.states, simulation.models)
        self._height, self._changes, self._simulation = height, changes, simulation

    def get_block(self, height: int) -> Block | None:
        block = super().get_block(height)
        if block is None or height != self._height or "state" in self._changes:
            return block
        return self._changes["block"](block)  # type: ignore[no-any-return]

    def get_state(self, digest: bytes) -> bytes | None:
        block = self._simulation.blocks.get(self._height)
        if "state" in self._changes and block is not None and block.header.state == digest:
            return self._changes["state"]  # type: ignore[no-any-return]
        return super().get_state(digest)


LIES: dict[str, tuple[dict[str, Any], type[FlobcError], str]] = {
    "too few seals": (
        {"block": lambda block: replace(block, certificate=block.certificate[:2])},
        VerificationError,
        "CHAIN-6",
    ),
    "another header": (
        {"block": lambda block: replace(block, header=replace(block.header, model=bytes(32)))},
        VerificationError,
        "CHAIN-6",
    ),
    "another body": ({"block": change_score}, VerificationError, "height 2"),
    "no block": ({"block": lambda _: None}, VerificationError, "CHAIN-8"),
    "another state": ({"state": b"\x01"}, VerificationError, "CHAIN-8"),
    "no state": ({"state": None}, DataError, "no state of block 2"),
}


@pytest.mark.parametrize("lie", LIES)
def test_invalid_what_a_ledger_says_is_checked_before_it_is_written(
    root: Path, simulation: Simulation, lie: str
) -> None:
    """CHAIN-6, CHAIN-8: nothing from the lie on is written."""
    changes, kind, sentence = LIES[lie]
    honest = Simulation(simulation.genesis)
    honest.rebuild(open_rebuild_source(root))
    with pytest.raises(kind, match=sentence):
        simulation.rebuild(LedgerReader(["liar"], None, simulation.genesis, Liar(honest, 2, **changes)))
    assert simulation.blocks.height < 2


def test_invalid_the_newest_model_is_required_and_can_be_supplied_later(root: Path, simulation: Simulation) -> None:
    records = read_records(root)
    with pytest.raises(DataError, match=f"The source does not have the model .* of the newest block {ROUNDS}"):
        simulation.rebuild(KafkaLogReader("log", simulation.genesis, lambda: iter(records), lambda _: None))
    assert simulation.blocks.height == ROUNDS - 1
    simulation.rebuild(KafkaLogReader("log", simulation.genesis, lambda: iter(records), get_stores(root)[1].get))
    simulation.require_same(root)


def test_invalid_another_model_is_not_written(root: Path, simulation: Simulation) -> None:
    other = get_stores(root)[1].get(simulation.genesis.initial_model)
    assert other is not None
    with pytest.raises(DataError, match="has another digest"):
        simulation.rebuild(
            KafkaLogReader("log", simulation.genesis, lambda: iter(read_records(root)), lambda _: 2 * other)
        )
    assert simulation.blocks.height == 0


def test_invalid_a_log_that_ends_before_the_blocks_is_no_whole_chain(
    root: Path, tmp_path: Path, simulation: Simulation
) -> None:
    damaged = copy_chain(root, tmp_path / "copy")
    (damaged / "log").write_bytes((damaged / "log").read_bytes()[:-200])
    with pytest.raises(DataError, match=f"The log is incomplete: it ends at block {ROUNDS - 1}"):
        simulation.rebuild(open_rebuild_source(damaged))
    simulation.require_sound()


def test_invalid_a_block_that_is_not_what_the_log_leads_to(root: Path, tmp_path: Path, simulation: Simulation) -> None:
    """CHAIN-10"""
    damaged = copy_chain(root, tmp_path / "copy")
    change_block(damaged, 2, change_score)
    with pytest.raises(VerificationError, match="CHAIN-10"):
        simulation.rebuild(open_rebuild_source(damaged))


class Silent:
    """A topic that stops giving records before its end."""

    is_receiving = False

    def seek(self, positions: dict[int, int]) -> None:
        del positions

    def read(self, timeout_s: float) -> list[Any]:
        del timeout_s
        return []


def test_invalid_a_log_that_falls_silent_is_not_waited_for_without_end() -> None:
    records: Iterator[bytes] = read_topic(Silent(), 0, 5)  # type: ignore[arg-type]
    with pytest.raises(TransientError, match="at offset 0 of 5"):
        next(records)
