"""A ledger deletes only what it has archived, and archive and ledger are read as one chain."""

import shutil
import threading
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest

from flobc.adapters.filesystem.object_store import FolderStore
from flobc.analysis.contribution_statement import read_statement
from flobc.chain.archive import archive_chain, get_part_name, list_parts
from flobc.chain.archived_chain import ArchiveParts, join_archive, open_archive
from flobc.chain.best_model import find_best, list_best
from flobc.chain.certified_models import read_model
from flobc.chain.readers import ChainReader
from flobc.chain.reconfiguration import Changes, build_plan, send_approvals
from flobc.chain.verification import verify_chain
from flobc.chain.verify_segments import Segment, verify_segments
from flobc.errors import DataError, VerificationError
from flobc.ops.load_test.block_verifier import BlockVerifier
from flobc.protocol import best_model
from flobc.protocol.blocks import Header
from flobc_ledger.pruning import Pruner
from tests.releases.checks import changed
from tests.support.services import ServiceSimulation
from tests.support.waiting import wait_until
from tests.unit.services.test_archived_history import SimulationReader
from tests.unit.services.test_pruning import (
    KEPT,
    ROUNDS,
    advance_archived,
    advance_until_pruned,
    get_start,
    require_continuous,
    simulation,
)

__all__ = ["simulation"]
BEST = 2


@pytest.fixture(autouse=True)
def early_best(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let an early model stay the best, although the loss keeps falling."""

    def get_merit(header: Header, _metric: object) -> int:
        return -abs(header.height - 1 - BEST)

    monkeypatch.setattr(best_model, "get_merit", get_merit)


def open_whole(simulation: ServiceSimulation) -> ChainReader:
    return join_archive(SimulationReader(simulation), simulation.archive)


def restart_with_empty_store(simulation: ServiceSimulation) -> None:
    simulation.stop_ledgers()
    for first in list(simulation.trainers):
        simulation.stop_trainers(first)
    height = simulation.blocks.height
    simulation.wipe_ledger()
    simulation.start_ledger()
    wait_until(lambda: simulation.blocks.height == height, "blocks in the new store")


def test_the_best_model_and_its_statement_outlast_pruning_and_a_lost_store(simulation: ServiceSimulation) -> None:
    """CHAIN-35. Validators do not keep that model here, so only the archive has it."""
    simulation.start()
    advance_until_pruned(simulation)
    simulation.advance_to(ROUNDS + 2)  # two blocks that only the log has after the loss
    with closing(open_whole(simulation)) as chain:
        model = read_model(chain, BEST)
        statement = read_statement(chain)
    assert not statement.missing

    restart_with_empty_store(simulation)
    with closing(open_whole(simulation)) as chain:
        kept_best = simulation.index.get_best()
        assert kept_best is not None
        assert find_best(chain).height == kept_best.height == BEST
        assert np.array_equal(read_model(chain, BEST), model)
        assert read_statement(chain) == statement

        report = verify_chain(chain, full=False)
        assert (report.first, report.blocks_checked, report.unlogged, report.warnings) == (1, ROUNDS + 2, (), ())
    require_continuous(simulation)

    with closing(open_archive(simulation.archive)) as chain:
        assert np.array_equal(read_model(chain, find_best(chain).height), model)
        assert verify_chain(chain, full=False).unlogged == ()
    assert not verify_segments(list_parts(simulation.archive), full=False).files.foreign


@pytest.mark.slow
def test_validators_have_the_best_model_of_a_chain_without_an_archive(simulation: ServiceSimulation) -> None:
    simulation.keep_blocks = 0
    simulation.keeps_best = True
    simulation.start()
    simulation.advance_to(KEPT)
    model = read_model(SimulationReader(simulation), BEST)

    restart_with_empty_store(simulation)
    assert np.array_equal(read_model(SimulationReader(simulation), BEST), model)


@pytest.mark.slow
def test_nothing_is_deleted_while_the_archive_cannot_be_written(simulation: ServiceSimulation) -> None:
    obstacle = Path(simulation.archive.name)
    obstacle.write_text("a file instead of the folder")
    simulation.start()
    simulation.advance_to(2 * KEPT)
    wait_until(lambda: any(simulation.archive_issues), "the report")
    assert "no block is deleted, and the chain stops when Redis is full" in str(simulation.archive_issues[-1])

    archiver = simulation.open_archiver(threading.Event())
    pruner = Pruner(simulation.genesis, simulation.stores, simulation.open_topics().log, simulation.ask, KEPT, archiver)
    assert not pruner.make_room()
    assert (simulation.blocks.first, get_start(simulation)) == (1, 0)

    obstacle.unlink()
    assert pruner.make_room()
    assert simulation.blocks.first > 1
    wait_until(lambda: simulation.archive_issues[-1] is None, "the end of the report")
    assert not read_statement(open_whole(simulation)).missing


@pytest.mark.slow
def test_an_archive_that_has_lost_its_parts_allows_no_deletion(simulation: ServiceSimulation) -> None:
    simulation.start()
    advance_archived(simulation, KEPT)
    shutil.rmtree(simulation.archive.name)
    assert simulation.archiver is not None
    assert simulation.archiver.read_height() == 0


@pytest.mark.slow
def test_a_reader_finds_what_is_deleted_after_it_was_opened(simulation: ServiceSimulation, tmp_path: Path) -> None:
    simulation.start()
    advance_until_pruned(simulation)
    with closing(open_whole(simulation)) as chain:
        advance_archived(simulation, ROUNDS + KEPT)
        simulation.advance_to(ROUNDS + 2 * KEPT)
        wait_until(lambda: simulation.blocks.first > chain.height, "the deletion of all that the reader saw")

        assert find_best(chain).height == BEST
        report = verify_chain(chain, full=False)
        assert (report.blocks_checked, report.unlogged) == (ROUNDS, ())

    simulation.stop()
    copy = FolderStore(tmp_path / "copy")
    with closing(open_whole(simulation)) as chain:
        assert archive_chain(chain, copy).lost == range(0)
    assert verify_segments(list_parts(copy), full=False).blocks_checked == ROUNDS + 2 * KEPT


def list_part_files(simulation: ServiceSimulation) -> list[Path]:
    return sorted(Path(simulation.archive.name).glob("*.flobc.zip"))


@pytest.mark.slow
def test_a_lost_part_is_written_again_before_its_blocks_are_deleted(simulation: ServiceSimulation) -> None:
    simulation.keep_blocks = 0
    simulation.start()
    archiver = simulation.open_archiver(threading.Event())
    for height in (2, 5, 7):
        simulation.advance_to(height)
        archiver.catch_up(height)

    (Path(simulation.archive.name) / get_part_name(2, 5)).unlink()
    assert archiver.read_height() == 2
    archiver.catch_up()
    assert archiver.read_height() == verify_segments(list_parts(simulation.archive), full=False).blocks_checked == 7


@pytest.mark.slow
def test_invalid_archive_fails_the_verification_of_its_chain(simulation: ServiceSimulation) -> None:
    """CHAIN-8."""
    simulation.start()
    for height in range(KEPT // 2, ROUNDS - KEPT, KEPT // 2):
        advance_archived(simulation, height)
    advance_until_pruned(simulation)
    simulation.stop()

    def verify_whole():
        return verify_segments([Segment(1, ROUNDS, lambda: open_whole(simulation))], full=False)

    assert verify_whole().blocks_checked == ROUNDS
    parts = list_part_files(simulation)
    with changed(parts[0], lambda data: data[:100]), pytest.raises(DataError, match=parts[0].name):
        verify_whole()

    for lost_parts in (parts[1:2], parts[2:]):
        contents = {path: path.read_bytes() for path in lost_parts}
        for path in lost_parts:
            path.unlink()
        with pytest.raises(VerificationError, match=r"lacks blocks .* add the missing part"):
            verify_whole()
        with closing(open_whole(simulation)) as chain:
            assert chain.block(ROUNDS) is not None, "other commands still show the newest blocks"
        for path, data in contents.items():
            path.write_bytes(data)


@pytest.mark.slow
def test_the_best_model_of_former_validators_outlasts_pruning_and_a_lost_store(simulation: ServiceSimulation) -> None:
    """CHAIN-35. They leave before any part is due, so the archive never had that model as its best one."""
    simulation.keep_blocks = 2 * KEPT
    simulation.start()
    simulation.advance_to(BEST + 1)
    model = read_model(SimulationReader(simulation), BEST)

    state = simulation.validators[0][1].state
    plan = build_plan(state, Changes(remove_validators=[simulation.prepared.validators[3].public_key]), state.params)
    send_approvals(simulation.open_topics().log, state, plan, simulation.prepared.validators[:3])
    simulation.stop_validator(3)
    advance_archived(simulation, 5 * KEPT)
    assert np.array_equal(simulation.open_models().get(*simulation.index.list_former_best().values()), model)

    restart_with_empty_store(simulation)
    with closing(open_whole(simulation)) as chain:
        former, newest = list_best(chain)
        assert former.height == BEST < newest.height
        assert np.array_equal(read_model(chain, BEST), model)


@pytest.mark.slow
def test_a_load_test_verifies_blocks_that_were_deleted_during_its_measurement(simulation: ServiceSimulation) -> None:
    simulation.start()
    ledger = Mock(get_block=simulation.blocks.get)
    with closing(ArchiveParts(simulation.archive)) as archive:
        verifier = BlockVerifier(simulation.genesis, ledger, 0, lambda: 0, archive.find_block)
        with verifier, verifier.pausing():
            advance_until_pruned(simulation)
            assert simulation.blocks.get(1) is None
            verifier.catch_up(ROUNDS)
    assert verifier.decisions.height == ROUNDS
