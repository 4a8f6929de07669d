"""A chain whose ledgers keep only its newest blocks: a node that starts late continues from a checkpoint."""

import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from flobc.adapters.memory_stores import MemoryBlocks, MemoryPayloads, MemorySeals
from flobc.errors import DataError, TransientError
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.encoding import encode
from flobc.protocol.roles.log_checkpoint import Checkpoint, resume
from flobc.runtime import log_start_position
from flobc_ledger import archiver, pruning
from tests.contract.test_block_store import build_chain
from tests.support.dialogue import build_joint_params
from tests.support.memory_stores import MemoryCheckpoints
from tests.support.services import TASK, ServiceSimulation
from tests.support.settings import make_settings
from tests.support.waiting import wait_until

KEPT = 8
ROUNDS = 3 * KEPT
FIRST = ROUNDS - 1 - KEPT
"""The oldest block after ``ROUNDS``. The newest checkpoint is that of the last block but one."""


@pytest.fixture
def simulation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ServiceSimulation]:
    """A paused chain. Without a minimum age, a running one would delete what a delayed thread still has to read."""
    monkeypatch.setattr(pruning, "MIN_AGE_S", 0.0)
    monkeypatch.setattr(archiver, "PAUSE_S", 0.01)
    monkeypatch.setattr(archiver, "POLL_S", 0.01)
    monkeypatch.setattr(log_start_position, "INTERVAL_MS", 0)
    params = build_joint_params("bsp", round_timeout_ms=4_000)
    made = ServiceSimulation(
        make_settings(task=TASK, trainers=3, validators=4, params=params, chunk_size=4, seed=3), tmp_path
    )
    made.keep_blocks = KEPT
    made.pause_at(0)
    yield made
    made.stop()


def get_start(simulation: ServiceSimulation) -> int:
    """The offset of the log's first record."""
    return simulation.broker.open("log").starts()[0]


def advance_archived(simulation: ServiceSimulation, height: int) -> None:
    """Advance to a height at which a part is due, and wait until the ledger may delete the blocks up to it."""
    simulation.advance_to(height)
    wait_until(lambda: simulation.archiver is not None and simulation.archiver.read_height() >= height, "the archive")


def advance_until_pruned(simulation: ServiceSimulation) -> None:
    advance_archived(simulation, ROUNDS - KEPT // 2)
    simulation.advance_to(ROUNDS)
    wait_until(lambda: get_start(simulation) > 0 and simulation.blocks.first >= FIRST, "the deletion of old blocks")


def require_continuous(simulation: ServiceSimulation) -> None:
    """What the ledger has follows from its oldest checkpoint and the rest of the log, without a gap; stops it first."""
    simulation.stop_ledgers()
    oldest = simulation.checkpoints.get(simulation.checkpoints.list_heights()[0])
    assert isinstance(oldest, Checkpoint)
    topic = simulation.broker.open("log")
    topic.seek({0: oldest.offset})
    records = [entry.value for entry in topic.read(0.0)]
    certified = [step.committed for step in fold_log(resume(simulation.genesis, oldest), records) if step.committed]
    assert [block.height for block in certified] == list(range(oldest.height, oldest.height + len(certified)))
    assert simulation.blocks.first <= oldest.height <= simulation.blocks.height  # it may have stopped while it deleted
    for block in certified[: simulation.blocks.height - oldest.height + 1]:
        stored = simulation.blocks.get(block.height)
        assert stored is not None
        assert encode(stored) == encode(block)
        assert simulation.states.get(block.header.state) is not None


def test_old_blocks_states_and_records_are_deleted(simulation: ServiceSimulation) -> None:
    simulation.start()
    advance_until_pruned(simulation)
    assert (simulation.blocks.first, simulation.blocks.height) == (FIRST, ROUNDS)
    assert len(simulation.states._states) == ROUNDS - FIRST + 1
    assert simulation.blocks.get(1) is None
    require_continuous(simulation)


@pytest.mark.slow
def test_a_validator_that_lost_its_disk_continues_from_a_checkpoint(simulation: ServiceSimulation) -> None:
    """CHAIN-20: it is needed for the quorum, so the chain continues only if it works."""
    simulation.start()
    advance_until_pruned(simulation)
    simulation.pause_at(ROUNDS + 1)  # so that a round is under way
    simulation.stop_validator(3)
    (simulation.directory / "snapshot-3").unlink()
    simulation.snapshots.pop(3)
    simulation.validator_seals[3], simulation.validator_payloads[3] = MemorySeals(), MemoryPayloads()
    simulation.start_validator(3)
    simulation.stop_validator(2)
    simulation.advance_to(ROUNDS + 2 * KEPT)
    require_continuous(simulation)


@pytest.mark.slow
def test_a_ledger_that_lost_store_and_archive_begins_at_a_checkpoint(simulation: ServiceSimulation) -> None:
    simulation.start()
    advance_until_pruned(simulation)
    simulation.stop_ledgers()
    for first in list(simulation.trainers):
        simulation.stop_trainers(first)
    simulation.wipe_ledger()
    shutil.rmtree(simulation.archive.name)
    simulation.start_ledger()
    wait_until(lambda: simulation.blocks.height == ROUNDS, "blocks in the new store")
    wait_until(lambda: bool(simulation.checkpoints.list_heights()), "a checkpoint for readers")
    assert simulation.blocks.first > 1
    for index in range(3):
        simulation.start_trainer(index)
    simulation.advance_to(ROUNDS + KEPT)
    require_continuous(simulation)


@pytest.mark.slow
def test_a_ledger_that_was_stopped_leaves_no_gap(simulation: ServiceSimulation) -> None:
    """It continues from its own checkpoint, and the log still has what follows, because nobody else deletes it."""
    simulation.start()
    advance_until_pruned(simulation)
    simulation.stop_ledgers()
    simulation.pause_at(ROUNDS + 1)
    wait_until(lambda: simulation.get_height(0) > ROUNDS, "a block that the ledger misses")
    simulation.start_ledger()
    simulation.advance_to(ROUNDS + 2)
    assert simulation.blocks.first >= FIRST
    require_continuous(simulation)


@pytest.mark.slow
def test_a_validator_does_not_act_on_a_wrong_offset(
    simulation: ServiceSimulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """CHAIN-20: the one thing in a checkpoint that nothing proves."""
    simulation.start()
    advance_until_pruned(simulation)
    simulation.stop_validator(3)
    (simulation.directory / "snapshot-3").unlink()
    simulation.snapshots.pop(3)
    honest = simulation.ask

    def lie() -> Checkpoint | None:
        actual = honest()
        assert actual is not None
        topic = simulation.broker.open("log")
        topic.seek({0: actual.offset})
        steps = fold_log(resume(simulation.genesis, actual), (entry.value for entry in topic.read(0.0)))
        refused = next(number for number, step in enumerate(steps) if step.broken is None)
        return Checkpoint(
            actual.block, actual.parent, actual.certificate, actual.core, actual.offset + refused + 1, actual.log_id
        )

    monkeypatch.setattr(simulation, "ask", lie)
    with pytest.raises(DataError, match="The log does not continue at offset"):
        simulation.start_validator(3)


@pytest.mark.slow
def test_without_a_checkpoint_a_late_node_waits(simulation: ServiceSimulation) -> None:
    simulation.start()
    advance_until_pruned(simulation)
    simulation.stop_validator(3)
    (simulation.directory / "snapshot-3").unlink()
    simulation.snapshots.clear()
    with pytest.raises(TransientError, match="no validator gives a checkpoint"):
        simulation.start_validator(3)


@pytest.mark.slow
def test_the_log_stays_whole_while_no_validator_can_start_without_it(
    simulation: ServiceSimulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After an upgrade, validators may not understand what the earlier release saved."""
    monkeypatch.setattr(simulation, "ask", lambda: None)
    simulation.start()
    advance_archived(simulation, KEPT)
    simulation.advance_to(ROUNDS)
    wait_until(lambda: simulation.blocks.first > 1, "the deletion of old blocks")
    assert get_start(simulation) == 0


@pytest.mark.slow
def test_a_ledger_that_keeps_all_blocks_deletes_none_after_a_gap(
    simulation: ServiceSimulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its store may be the only copy."""
    simulation.start()
    advance_until_pruned(simulation)
    simulation.stop_ledgers()
    blocks = MemoryBlocks(build_initial_state(simulation.genesis).head_digest)
    stores = replace(simulation.stores, blocks=blocks, checkpoints=MemoryCheckpoints())
    monkeypatch.setattr(MemoryBlocks, "height", property(lambda _: 1))
    with pytest.raises(DataError, match="no longer has the records after this ledger's newest block, 1"):
        pruning.Pruner(simulation.genesis, stores, simulation.open_topics().log, simulation.ask).find_start()


@pytest.mark.slow
def test_a_checkpoint_beyond_the_end_of_the_log_is_not_used(simulation: ServiceSimulation) -> None:
    """A validator that continued from it would act on a state that no other node has."""
    simulation.start()
    simulation.advance_to(KEPT)
    checkpoint = simulation.ask()
    assert checkpoint is not None
    log = simulation.broker.open("log")
    beyond = replace(checkpoint, offset=log.ends()[0] + 10_000)
    start = log_start_position.find_start(simulation.genesis, log, beyond, simulation.ask)
    assert start.offset <= log.ends()[0]


@pytest.mark.parametrize(("validators_offset", "start"), [(0, 0), (1, 1)])
def test_the_log_keeps_the_records_after_the_validators_checkpoint(
    simulation: ServiceSimulation, validators_offset: int, start: int
) -> None:
    """Their checkpoint may be older than the ledger's oldest, and they could not restart without these records."""
    log, state = simulation.open_topics().log, build_initial_state(simulation.genesis)
    checkpoints = []
    for offset, block in enumerate(build_chain(3)):
        log.append(b"", b"record")
        checkpoints.append(Checkpoint(block, state.head.header, (), state.core, offset))
    whole_archive = Mock(read_height=lambda: len(checkpoints))
    pruner = pruning.Pruner(
        simulation.genesis, simulation.stores, log, lambda: checkpoints[validators_offset], 1, whole_archive
    )
    for checkpoint in checkpoints:
        pruner.take(checkpoint)
    assert get_start(simulation) == start
