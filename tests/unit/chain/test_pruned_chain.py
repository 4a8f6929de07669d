"""A chain without its beginning: what is left is exported, verified, reported and rebuilt from its checkpoint on."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from flobc.adapters.memory_stores import MemoryBlocks
from flobc.chain.export import export_chain
from flobc.chain.readers import open_chain
from flobc.chain.readers.directory import DirectoryReader
from flobc.chain.rebuild_ledger import rebuild
from flobc.chain.verification import verify_chain
from flobc.errors import VerificationError
from flobc.protocol.blocks import Block
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.roles.log_checkpoint import CheckpointKeeper
from flobc.report.chain_report import read_summary
from tests.support.stepped_chain import build_ledger_stores
from tests.unit.chain.test_rebuild import build_chain

ROUNDS = 6


class PrunedReader(DirectoryReader):
    """A run of which only the newest blocks and records are left."""

    def __init__(self, root: Path, height: int) -> None:
        super().__init__(root)
        keeper = CheckpointKeeper()
        for offset, step in enumerate(fold_log(build_initial_state(self.genesis), super().records()), 1):
            keeper.take(step, offset)
            if keeper.newest is not None and keeper.newest.height == height:
                self.checkpoint = keeper.newest

    def records(self) -> Iterator[bytes]:
        assert self.checkpoint is not None
        for offset, record in enumerate(super().records()):
            if offset >= self.checkpoint.offset:
                yield record

    def block(self, height: int) -> Block | None:
        return super().block(height) if height >= self.first else None


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_chain(tmp_path_factory.mktemp("pruned") / "run", rounds=ROUNDS)


@pytest.mark.parametrize("first", [1, 3, ROUNDS - 1])
def test_the_rest_of_a_chain_is_exported_and_verified_alone(root: Path, tmp_path: Path, first: int) -> None:
    """CHAIN-20."""
    whole = verify_chain(open_chain(root), full=True)
    out = tmp_path / "rest.zip"
    export_chain(PrunedReader(root, first), out, readable=True)
    reader = open_chain(out)
    report = verify_chain(reader, full=first == 1)  # the model before the checkpoint was deleted
    assert (report.first, report.height, report.head) == (first, whole.height, whole.head)
    assert report.blocks_checked == ROUNDS - first + 1
    assert report.complete
    assert any("were deleted" in warning for warning in report.warnings) == (first > 1)
    assert [row.height for row in read_summary(reader, out).blocks] == list(range(first, ROUNDS + 1))


def test_a_store_is_rebuilt_from_the_rest_of_a_chain(root: Path) -> None:
    reader = PrunedReader(root, 3)
    blocks = MemoryBlocks(build_initial_state(reader.genesis).head_digest)
    report = rebuild(reader, replace(build_ledger_stores(reader.genesis), blocks=blocks))
    assert (report.written, report.found, report.height) == (ROUNDS - 2, 0, ROUNDS)
    assert (blocks.first, blocks.height) == (3, ROUNDS)


def test_invalid_a_forged_checkpoint_is_found(root: Path, tmp_path: Path) -> None:
    """CHAIN-20: a ledger that deletes the beginning cannot put another state in its place."""
    reader = PrunedReader(root, 3)
    assert reader.checkpoint is not None
    core = replace(reader.checkpoint.core, joins=reader.checkpoint.core.joins + 1)
    reader.checkpoint = replace(reader.checkpoint, core=core)
    with pytest.raises(VerificationError, match="CHAIN-20"):
        verify_chain(reader, full=False)


def test_invalid_records_missing_after_the_checkpoint_are_found(root: Path) -> None:
    reader = PrunedReader(root, 3)
    assert reader.checkpoint is not None
    reader.checkpoint = replace(reader.checkpoint, offset=reader.checkpoint.offset + 8)
    report_or_error: object
    try:
        report_or_error = verify_chain(reader, full=False).unlogged
    except VerificationError as error:
        report_or_error = error
    assert report_or_error != (), "the missing records are not reported"
