"""A ledger deletes only what it has archived, and archive and ledger are read as one chain."""

import shutil
import threading
from contextlib import closing
from pathlib import Path

import numpy as np
import pytest

from flobc.adapters.filesystem.object_store import FolderStore
from flobc.analysis.contribution_statement import read_statement
from flobc.chain.archive import archive_chain, list_parts
from flobc.chain.archived_chain import join_archive, open_archive
from flobc.chain.best_model import find_best
from flobc.chain.certified_models import read_model
from flobc.chain.readers import ChainReader
from flobc.chain.verification import verify_chain
from flobc.chain.verify_segments import verify_segments
from flobc.protocol import best_model
from flobc.protocol.blocks import Header
from flobc_ledger.pruning import Pruner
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
