"""A chain whose ledgers keep only its newest blocks: whoever starts late or anew continues from a checkpoint."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from flobc.adapters.memory import MemoryBlocks, MemoryCheckpoints, MemoryPayloads, MemorySeals
from flobc.adapters.redis.stores import LedgerStores
from flobc.config.settings import RunSettings
from flobc.errors import DataError, TransientError
from flobc.protocol.consensus.machine import fold_log
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.encoding import encode
from flobc.protocol.roles.checkpoint import Checkpoint, resume
from flobc.service import history, starting
from tests.support.dialogue import build_joint_params
from tests.support.services import TASK, ServiceWorld, wait_until

KEPT = 8
ROUNDS = 3 * KEPT


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ServiceWorld]:
    monkeypatch.setattr(history, "MIN_AGE_S", 0.0)
    monkeypatch.setattr(starting, "INTERVAL_MS", 0)
    params = build_joint_params("bsp", period_ms=4_000)
    made = ServiceWorld(RunSettings(task=TASK, trainers=3, validators=4, params=params, chunk_size=4, seed=3), tmp_path)
    made.keep_blocks = KEPT
    yield made
    made.stop()


def get_start(world: ServiceWorld) -> int:
    """The offset of the log's first record."""
    return world.broker.open("log").starts()[0]


def wait_for_pruning(world: ServiceWorld) -> None:
    world.wait_for_height(ROUNDS)
    wait_until(lambda: get_start(world) > 0 and world.blocks.first > ROUNDS - 2 * KEPT, "the deletion of old blocks")


def require_continuous(world: ServiceWorld) -> None:
    """What the ledger has follows from its oldest checkpoint and the rest of the log, without a gap; stops it first."""
    world.stop_ledgers()
    oldest = world.checkpoints.get(world.checkpoints.list_heights()[0])
    assert isinstance(oldest, Checkpoint)
    topic = world.broker.open("log")
    topic.seek({0: oldest.offset})
    records = [entry.value for entry in topic.read(0.0)]
    certified = [step.committed for step in fold_log(resume(world.genesis, oldest), records) if step.committed]
    assert [block.height for block in certified] == list(range(oldest.height, oldest.height + len(certified)))
    assert world.blocks.first <= oldest.height <= world.blocks.height  # it may have stopped while it deleted
    for block in certified[: world.blocks.height - oldest.height + 1]:
        stored = world.blocks.get(block.height)
        assert stored is not None
        assert encode(stored) == encode(block)
        assert world.states.get(block.header.state) is not None


def test_old_blocks_states_and_records_are_deleted(world: ServiceWorld) -> None:
    world.start()
    wait_for_pruning(world)
    held = world.blocks.height - world.blocks.first + 1
    assert held <= 2 * KEPT + 2
    assert len(world.states._states) <= held + KEPT
    assert world.blocks.get(1) is None
    require_continuous(world)


def test_a_validator_that_lost_its_disk_continues_from_a_checkpoint(world: ServiceWorld) -> None:
    """CHAIN-20: it is needed for the quorum, so the chain goes on only if it works."""
    world.start()
    wait_for_pruning(world)
    world.stop_validator(3)
    (world.directory / "snapshot-3").unlink()
    world.snapshots.pop(3)
    world.validator_seals[3], world.validator_payloads[3] = MemorySeals(), MemoryPayloads()
    world.start_validator(3)
    world.stop_validator(2)
    height = world.blocks.height
    world.wait_for_height(height + 2 * KEPT)
    require_continuous(world)


def test_a_ledger_that_lost_its_store_begins_at_a_checkpoint(world: ServiceWorld) -> None:
    world.start()
    wait_for_pruning(world)
    world.stop_ledgers()
    for first in list(world.trainers):
        world.stop_trainers(first)
    world.wipe_ledger()
    world.start_ledger()
    wait_until(lambda: world.blocks.height > ROUNDS, "blocks in the new store")
    wait_until(lambda: bool(world.checkpoints.list_heights()), "a checkpoint for readers")
    assert world.blocks.first > 1
    for index in range(3):
        world.start_trainer(index)
    world.wait_for_height(world.blocks.height + KEPT)
    require_continuous(world)


def test_a_ledger_that_was_stopped_leaves_no_gap(world: ServiceWorld) -> None:
    """It continues from its own checkpoint, and the log still has what follows, because nobody else deletes it."""
    world.start()
    wait_for_pruning(world)
    world.stop_ledgers()
    first, height = world.blocks.first, world.blocks.height
    world.start_ledger()
    world.wait_for_height(height + 2)
    assert world.blocks.first >= first
    require_continuous(world)


def test_nobody_acts_on_a_wrong_offset(world: ServiceWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    """CHAIN-20: the one thing in a checkpoint that nothing proves."""
    world.start()
    wait_for_pruning(world)
    world.stop_validator(3)
    (world.directory / "snapshot-3").unlink()
    world.snapshots.pop(3)
    honest = world.ask

    def lie() -> Checkpoint | None:
        found = honest()
        assert found is not None
        topic = world.broker.open("log")
        topic.seek({0: found.offset})
        steps = fold_log(resume(world.genesis, found), (entry.value for entry in topic.read(0.0)))
        refused = next(number for number, step in enumerate(steps) if step.broken is None)
        return Checkpoint(
            found.block, found.parent, found.certificate, found.core, found.offset + refused + 1, found.log_id
        )

    monkeypatch.setattr(world, "ask", lie)
    with pytest.raises(DataError, match="The log does not continue at offset"):
        world.start_validator(3)


def test_without_a_checkpoint_a_late_node_waits(world: ServiceWorld) -> None:
    world.start()
    wait_for_pruning(world)
    world.stop_validator(3)
    (world.directory / "snapshot-3").unlink()
    world.snapshots.clear()
    with pytest.raises(TransientError, match="no validator gives a checkpoint"):
        world.start_validator(3)


def test_the_log_stays_whole_while_no_validator_can_start_without_it(
    world: ServiceWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After an upgrade, validators may not understand what the earlier release saved."""
    monkeypatch.setattr(world, "ask", lambda: None)
    world.start()
    world.wait_for_height(ROUNDS)
    wait_until(lambda: world.blocks.first > 1, "the deletion of old blocks")
    assert get_start(world) == 0


def test_a_ledger_that_keeps_all_blocks_deletes_none_after_a_gap(
    world: ServiceWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its store may be the only copy."""
    world.start()
    wait_for_pruning(world)
    world.stop_ledgers()
    blocks = MemoryBlocks(build_initial_state(world.genesis).head_digest)
    stores = LedgerStores(blocks, world.states, world.models, MemoryCheckpoints())
    monkeypatch.setattr(MemoryBlocks, "height", property(lambda _: 1))
    with pytest.raises(DataError, match="no longer has the records after this ledger's newest block, 1"):
        history.History(world.genesis, stores, world.open_topics().log, world.ask).find_start()


def test_a_log_that_lost_its_newest_records_is_told(world: ServiceWorld) -> None:
    """A validator that went on would act on a state that nobody else has."""
    world.start()
    world.wait_for_height(KEPT)
    checkpoint = world.ask()
    assert checkpoint is not None
    log = world.broker.open("log")
    beyond = replace(checkpoint, offset=log.ends()[0] + 10_000)
    with pytest.raises(DataError, match="Kafka has lost its newest records"):
        starting.find_start(world.genesis, log, beyond, world.ask)
