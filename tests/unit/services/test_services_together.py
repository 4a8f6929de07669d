"""Whole chains of services, threads and all, without a server: only the log and the updates topic join them."""

import dataclasses
import logging
from collections.abc import Iterator
from pathlib import Path

import pytest

from flobc import TrainSettings
from flobc.adapters.memory_stores import MemoryLog, MemorySeals
from flobc.errors import FlobcError
from flobc.node.chain_followers import SharedLog
from flobc.protocol.blocks import Block
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.encoding import encode
from flobc.protocol.messages import (
    Join,
    Seal,
    UpdateChunk,
    UpdateHeader,
    compute_update_id,
    decode_record,
    encode_record,
    read_record,
    sign,
)
from flobc.runtime.flood_monitor import DISHONEST_LIMIT_BYTES
from flobc_trainer import service as trainer
from tests.support.dialogue import build_joint_params, identity
from tests.support.payloads import build_payload
from tests.support.scraping import add_up, scrape
from tests.support.selection import slow_except
from tests.support.services import TASK, ServiceSimulation
from tests.support.settings import make_settings
from tests.support.waiting import wait_until

ROUNDS = 3


@pytest.fixture
def simulation(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[ServiceSimulation]:
    scheme = getattr(request, "param", "bsp")
    params = build_joint_params(scheme, round_timeout_ms=4_000)
    settings = make_settings(task=TASK, trainers=3, validators=4, params=params, chunk_size=4, seed=3)
    made = ServiceSimulation(settings, tmp_path)
    yield made
    made.stop()


def require_one_chain(simulation: ServiceSimulation, height: int) -> None:
    """Check that all running nodes and the ledger's store agree with the log."""
    # The chain keeps growing, so the nodes are read first: the log that is read afterwards has all their blocks.
    blocks = simulation.get_blocks()
    actual = [service.state.head for _, service in simulation.validators.values()]
    trainer_heads = [light.state.head.header for light in simulation.followers.values()]

    log = MemoryLog()
    for record in simulation.read_log():
        log.append(record)
    heads: dict[int, Block] = {}
    follower = SharedLog(log, build_initial_state(simulation.genesis))
    follower.subscribe(on_commit=lambda state: heads.update({state.height: state.head}))
    follower.catch_up()

    assert len(blocks) >= height
    for block in blocks:
        assert encode(block) == encode(heads[block.height])
        assert simulation.states.get(block.header.state) is not None
    for head in actual:
        assert head.height == 0 or encode(head) == encode(heads[head.height])
    for header in trainer_heads:
        assert header == heads[header.height].header
    assert any(decision.weight for block in blocks for decision in block.accepted), "no update was used"


@pytest.mark.parametrize("simulation", slow_except(["bsp", "ssp", "bap"], "bsp", "bap"), indirect=True)
def test_services_make_one_chain(simulation: ServiceSimulation) -> None:
    simulation.start()
    simulation.wait_for_height(ROUNDS)
    require_one_chain(simulation, ROUNDS)


@pytest.mark.slow
@pytest.mark.parametrize("simulation", ["bsp", "bap"], indirect=True)
def test_the_chain_ends_as_planned_and_continues_with_another_plan(
    simulation: ServiceSimulation, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    simulation.rounds = 2
    simulation.start()
    simulation.wait_for_height(2)
    wait_until(lambda: caplog.text.count("has the 2 planned blocks") == 4 + 3, "the end of all work")
    for index in range(3):
        simulation.stop_trainers(index)
    topic = simulation.open_topics().updates
    headers = [record for entry in topic.read(0) if isinstance(record := read_record(entry.value), UpdateHeader)]
    assert max(header.base_height for header in headers) < 2
    assert simulation.blocks.height == 2
    simulation.rounds = 3
    for index in range(4):
        simulation.stop_validator(index)
        simulation.start_validator(index)
    for index in range(3):
        simulation.start_trainer(index)
    simulation.wait_for_height(3)


def test_the_chain_stops_early_also_after_restarts_and_continues_with_more_patience(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    params = build_joint_params("bsp", round_timeout_ms=4_000)
    without_progress = TrainSettings(learning_rate=1e-9)
    settings = make_settings(task=TASK, trainers=2, validators=1, params=params, training=without_progress)
    simulation = ServiceSimulation(settings, tmp_path)

    def restart(patience: int, end: int, num_ends: int) -> None:
        simulation.patience = patience
        simulation.start_validator(0)
        simulation.start_trainers((0, 1))
        ended = f"finished with block {end}: the validators' loss has not improved"
        wait_until(lambda: caplog.text.count(ended) == num_ends, "the end of all work")
        simulation.stop_trainers(0)
        simulation.stop_validator(0)
        assert simulation.blocks.height == end

    try:
        simulation.start_ledger()
        restart(patience=2, end=3, num_ends=2)
        restart(patience=2, end=3, num_ends=4)
        restart(patience=3, end=4, num_ends=2)
    finally:
        simulation.stop()


def test_a_validator_that_comes_back_catches_up(simulation: ServiceSimulation) -> None:
    """Three of four make a quorum: the chain continues without one, and one that is back is as good as before."""
    simulation.start()
    simulation.wait_for_height(1)
    simulation.stop_validator(3)
    simulation.wait_for_height(2)
    simulation.start_validator(3)
    simulation.stop_validator(2)
    simulation.wait_for_height(4)
    require_one_chain(simulation, 4)


@pytest.mark.slow
def test_services_survive_an_outage_of_the_broker(
    simulation: ServiceSimulation, caplog: pytest.LogCaptureFixture
) -> None:
    simulation.start()
    simulation.wait_for_height(1)
    simulation.broker.set_away(True)
    wait_until(lambda: caplog.text.count("it is away") >= 3 * len(simulation.validators), "retries of all validators")
    height = simulation.get_height(0)
    simulation.broker.set_away(False)
    simulation.wait_for_height(height + 2)
    require_one_chain(simulation, height + 2)


def test_what_strangers_write_changes_nothing(simulation: ServiceSimulation) -> None:
    """Junk on both topics, chunks of unknown updates, a forged update and a request that breaks the rules."""
    topics = simulation.open_topics()
    stranger = identity("stranger")
    forged = build_payload(trainer=9)
    chain = build_initial_state(simulation.genesis).chain
    join = sign(Join(chain, stranger.public_key, "joiner", None), stranger)
    unsigned = dataclasses.replace(join, signature=bytes(64))
    junk = [
        b"\xff junk",
        encode_record(forged.header),
        encode_record(UpdateChunk(bytes(32), 0, (), b"chunk")),
        encode_record(join),
        encode_record(unsigned),
    ]

    for record in junk:
        topics.updates.append(b"a", record)
        topics.log.append(b"", record)
    simulation.start()
    simulation.wait_for_height(2)

    require_one_chain(simulation, 2)
    for _, service in simulation.validators.values():
        assert stranger.public_key not in service.state.core.trainers
        assert compute_update_id(forged.header) not in service._receiver._begun
    log = simulation.read_log()
    assert log.count(encode_record(unsigned)) == 1, "a request that cannot succeed is not brought into the log"
    assert log.count(encode_record(join)) == 1

    # A flood of either topic is reported, although these few records were not.
    metrics = [service.loop.metrics for service in (simulation.validators[0][0], simulation.others[0])]
    assert [add_up(scrape(item), "flobc_flood") for item in metrics] == [0, 0]
    for topic in (topics.log, topics.updates):
        topic.append(b"", bytes(DISHONEST_LIMIT_BYTES))
    wait_until(lambda: [add_up(scrape(item), "flobc_flood") for item in metrics] == [2, 1], "the floods' reports")


def test_updates_that_the_broker_dropped_are_sent_again(
    simulation: ServiceSimulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SYNC-30: the round needs these updates, also if Kafka was meant to keep them."""
    monkeypatch.setattr(trainer, "compute_updates_window_s", lambda _: 0.2)
    monkeypatch.setattr(trainer, "SHORTEST_REPEAT_S", 0.1)
    simulation.keeps_updates = True
    simulation.start_ledger()
    for index in range(3):
        simulation.start_trainer(index)
    topic = simulation.open_topics().updates
    wait_until(lambda: sum(topic.ends().values()) >= 2 * 3, "the trainers' updates")
    for number, end in topic.ends().items():
        simulation.broker.forget("updates", number, end)
    for index in range(4):
        simulation.start_validator(index)
    simulation.wait_for_height(1)


@pytest.mark.slow
def test_the_chain_continues_on_a_log_that_was_made_anew(simulation: ServiceSimulation) -> None:
    """CHAIN-22: the offsets of the validators' snapshots are another log's, so they read the new one from its start."""
    simulation.start()
    simulation.wait_for_height(1)
    wait_until((simulation.directory / "snapshot-3").exists, "the validator's snapshot")
    simulation.stop_ledgers()
    for index in range(4):
        simulation.stop_validator(index)
    height = simulation.blocks.height
    simulation.broker.delete("log")
    for index in range(4):
        simulation.start_validator(index)
    simulation.start_ledger()
    simulation.wait_for_height(height + 3)


class FullDisk(MemorySeals):
    """Seals that cannot be kept."""

    def save(self, seal: Seal) -> None:
        raise FlobcError("the disk is full")


@pytest.mark.slow
def test_a_failing_store_ends_the_service_that_has_it(simulation: ServiceSimulation) -> None:
    """ROUND-15: what could not be kept is not published, and three of four continue."""
    simulation.validator_seals[3] = FullDisk()
    simulation.start()
    thread, _ = simulation.validators.pop(3)
    wait_until(lambda: "the disk is full" in str(thread.error), "the validator's end")
    simulation.wait_for_height(2)
    require_one_chain(simulation, 2)
    sealed = [record for record in map(decode_record, simulation.read_log()) if isinstance(record, Seal)]
    key = simulation.prepared.validators[3].public_key
    assert sealed
    assert all(seal.validator != key for seal in sealed)


@pytest.mark.slow
@pytest.mark.parametrize("keep_payloads", [True, False])
def test_a_validator_that_comes_back_drops_what_was_settled_before(
    simulation: ServiceSimulation, keep_payloads: bool
) -> None:
    """ROUND-3: an update on too old a base is never voted on; unless all are kept, each restart would leave some."""
    simulation.keep_payloads = keep_payloads
    settled = build_payload(trainer=9)
    update = compute_update_id(settled.header)
    simulation.start()
    simulation.wait_for_height(2)
    simulation.stop_validator(3)
    simulation.validator_payloads[3].put(update, settled)
    simulation.start_validator(3)
    height = simulation.blocks.height
    simulation.wait_for_height(height + 2)
    wait_until(lambda: simulation.validators[3][1]._has_checked_payloads, "the check of its stored payloads")
    assert (simulation.validator_payloads[3].get(update) is not None) == keep_payloads
