"""What ledgers delete is in the archive, and archive and live rest are one chain."""

from pathlib import Path

import pytest

from flobc.adapters.filesystem.object_store import FolderStore
from flobc.chain.archive import archive_chain, list_parts
from flobc.chain.readers.remote_ledgers import LedgerReader, RemoteReader
from flobc.chain.verify_segments import Segment, verify_segments
from flobc.errors import TransientError
from flobc.node.retention import PRUNING_STEPS
from flobc.ports.stores import Payload
from flobc.protocol.best_model import BestModel
from flobc.protocol.roles.log_checkpoint import Checkpoint
from flobc_ledger.pruning import get_readers_checkpoint
from tests.support.memory_peers import MemoryLedgerPeer
from tests.support.memory_topics import MemoryTopic
from tests.support.services import ServiceSimulation
from tests.support.waiting import wait_until
from tests.unit.services.test_pruning import advance_archived, advance_until_pruned, simulation

__all__ = ["simulation"]
KEPT, ARCHIVED = 48, 30


class PrunedPeer(MemoryLedgerPeer):
    """A ledger that has deleted its oldest blocks."""

    def __init__(self, simulation: ServiceSimulation) -> None:
        super().__init__(simulation.genesis, simulation.blocks, simulation.states, simulation.open_models())
        self._simulation = simulation

    def get_checkpoint(self) -> Checkpoint | None:  # type: ignore[override]
        simulation = self._simulation
        return get_readers_checkpoint(simulation.stores)

    def get_best(self) -> BestModel | None:  # type: ignore[override]
        return self._simulation.index.get_best()


class SimulationReader(RemoteReader):
    """Reads the log from memory instead of Kafka, and everything else from a ledger's stores."""

    def __init__(self, simulation: ServiceSimulation) -> None:
        LedgerReader.__init__(self, ("memory",), genesis=simulation.genesis, ledger=PrunedPeer(simulation))
        self._simulation, self._log_id = simulation, None

    def _open_log(self) -> MemoryTopic:  # type: ignore[override]
        return self._simulation.broker.open("log")

    def payload(self, update: bytes) -> Payload | None:
        return self._simulation.validator_payloads[0].get(update)

    def close(self) -> None:
        LedgerReader.close(self)


def prune_and_stop(simulation: ServiceSimulation) -> None:
    """Advance until the ledger first deletes blocks. Then stop all services, so that nothing is added or deleted."""
    advance_archived(simulation, KEPT)
    simulation.advance_to(KEPT + KEPT // PRUNING_STEPS + 1)
    wait_until(lambda: simulation.blocks.first > 1, "the deletion of old blocks")
    simulation.stop()


@pytest.mark.slow
def test_nothing_is_lost_between_archive_and_ledgers(simulation: ServiceSimulation, tmp_path: Path) -> None:
    simulation.keep_blocks = KEPT
    store = FolderStore(tmp_path / "archive")
    simulation.start()
    simulation.advance_to(ARCHIVED)
    simulation.pause_at(KEPT)  # the chain grows while it is archived, but nothing is deleted yet
    first = archive_chain(SimulationReader(simulation), store)
    assert first.height >= ARCHIVED
    prune_and_stop(simulation)
    live = SimulationReader(simulation)
    assert 1 < live.first <= first.height + 1
    segments = [*list_parts(store), Segment(live.first, live.height, lambda: live)]
    report = verify_segments(segments, full=False)
    assert (report.first, report.blocks_checked, report.unlogged) == (1, report.height, ())
    assert not any("deleted" in warning for warning in report.warnings)

    second = archive_chain(SimulationReader(simulation), store)
    assert (second.lost, second.blocks) == (range(0), second.height - first.height)
    assert verify_segments(list_parts(store), full=False).blocks_checked == second.height


@pytest.mark.slow
def test_blocks_before_the_readers_checkpoint_are_not_lost(simulation: ServiceSimulation, tmp_path: Path) -> None:
    """Readers start a little after the oldest block, but the archive knows where it has to continue."""
    simulation.keep_blocks = KEPT
    store = FolderStore(tmp_path / "archive")
    simulation.start()
    prune_and_stop(simulation)
    late = SimulationReader(simulation)
    late.height = late.first
    archive_chain(late, store)
    later = SimulationReader(simulation)
    checkpoint = simulation.checkpoints.get(simulation.checkpoints.list_heights()[-1])
    assert checkpoint is not None
    assert checkpoint.height > late.height
    later.checkpoint = checkpoint
    report = archive_chain(later, store)
    assert (report.lost, report.height) == (range(0), simulation.blocks.height)
    assert verify_segments(list_parts(store), full=False).first == late.height


@pytest.mark.slow
def test_records_that_are_deleted_while_they_are_read_can_be_read_later(simulation: ServiceSimulation) -> None:
    simulation.start()
    advance_until_pruned(simulation)
    with pytest.raises(TransientError, match="just deleted"):
        list(SimulationReader(simulation).records_from(0))
