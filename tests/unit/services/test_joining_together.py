"""Many trainers start at once: all of them take part soon, and strangers cannot fill the log."""

from collections.abc import Callable, Iterator
from concurrent.futures import Future
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from flobc.chain.invitations import build_join, create_invitation, find_join
from flobc.node.topic_threads import LONGEST_PAUSE_S, SHORTEST_PAUSE_S, Outbox, compute_updates_pause_s
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.messages import Join, Presence, Signed, Status, encode_record, read_record, sign
from tests.support.dialogue import OPERATOR, build_params, identity
from tests.support.services import ENDLESS_MS, TASK, ServiceSimulation
from tests.support.settings import make_settings
from tests.support.waiting import wait_until

Build = Callable[..., ServiceSimulation]


@pytest.fixture
def build(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Build]:
    """Builds a chain on which no round ends by a timer, and no request is repeated without a block."""
    monkeypatch.setattr("flobc_trainer.service.REJOIN_MS", ENDLESS_MS)
    made: list[ServiceSimulation] = []

    def start(trainers: int, validators: int, **admission: Any) -> ServiceSimulation:
        params = build_params("bsp", round_timeout_ms=ENDLESS_MS, **admission)
        params = replace(params, admission=replace(params.admission, operator=OPERATOR.public_key))
        settings = make_settings(task=TASK, trainers=trainers, validators=validators, params=params, seed=3)
        made.append(ServiceSimulation(settings, tmp_path))
        return made[0]

    yield start
    made[0].stop()


def start_newcomers(simulation: ServiceSimulation, count: int, per_process: int) -> None:
    path = simulation.directory / "invitation"
    create_invitation(path, build_initial_state(simulation.genesis), OPERATOR, count, 100)
    first = len(simulation.identities)
    for index in range(first, first + count):
        simulation.identities.append(identity(f"newcomer {index}"))
        simulation.trainer_shards.append(simulation.shards.trainers[index % first])
        simulation.joins[index] = find_join(simulation.genesis, simulation.identities[index], "joiner", path)
    for index in range(first, first + count, per_process):
        simulation.start_trainers(range(index, index + per_process))


def wait_for_members(simulation: ServiceSimulation, count: int) -> None:
    service = simulation.validators[0][1]
    wait_until(lambda: len(service.state.core.trainers) == count, f"{count} members")


def start_validators(simulation: ServiceSimulation) -> None:
    for index in range(len(simulation.genesis.validators)):
        simulation.start_validator(index)
    simulation.start_ledger()


@pytest.mark.slow
def test_75_newcomers_join_in_one_round_and_take_part_in_the_next(build: Build) -> None:
    """CHAIN-9: each asks once. The first round stays open until the founders start."""
    simulation = build(25, 2, mode="invite", payloads="encrypted")
    simulation.pause_at(2)
    start_validators(simulation)
    start_newcomers(simulation, 75, per_process=25)
    wait_for_members(simulation, 100)
    simulation.start_trainers(range(25))
    simulation.wait_for_height(2)
    assert [len(block.accepted) for block in simulation.get_blocks()] == [25, 100]


def test_newcomers_that_a_block_has_no_room_for_ask_again_with_the_next(build: Build) -> None:
    """CHAIN-9."""
    simulation = build(2, 1, mode="invite", max_joins_per_block=3)
    simulation.pause_at(1)
    start_validators(simulation)
    start_newcomers(simulation, 5, per_process=5)
    wait_for_members(simulation, 5)
    simulation.start_trainers(range(2))
    simulation.wait_for_height(1)
    simulation.stop_trainers(0)  # so that the second round waits for no more than the newcomers
    simulation.pause_at(2)
    wait_for_members(simulation, 7)


@pytest.mark.parametrize(("mode", "admitted"), [("open", 3), ("invite", 0)])
def test_a_flood_of_joins_writes_no_more_than_a_round_can_admit(build: Build, mode: str, admitted: int) -> None:
    """CHAIN-9: 40 strangers, each with three different requests. A founder's leave marks the end of the flood."""
    simulation = build(2, 1, mode=mode, max_joins_per_block=3)
    founder = simulation.identities[0]
    records: list[Signed] = [
        sign(
            replace(build_join(simulation.genesis, stranger, "joiner", None), countersignature=bytes([number]) * 64),
            stranger,
        )
        for stranger in map(identity, range(100, 140))
        for number in range(3)
    ]
    chain = build_initial_state(simulation.genesis).chain
    records.append(sign(Presence(chain, founder.public_key, 0, 1, Status.STOPPED), founder))
    updates = simulation.open_topics().updates
    for record in records:
        updates.append(b"one partition", encode_record(record))  # type: ignore[arg-type]
    start_validators(simulation)

    def list_logged(kind: type[Signed]) -> list[bytes]:
        return [record.sender for record in map(read_record, simulation.read_log()) if isinstance(record, kind)]

    wait_until(lambda: bool(list_logged(Presence)), "the leave")
    assert len(list_logged(Join)) == len(set(list_logged(Join))) == admitted


def test_the_pause_between_reads_shrinks_with_the_missing_updates() -> None:
    pauses = [compute_updates_pause_s(missing) for missing in (10_000, 100, 50, 10, 0, -5)]
    assert LONGEST_PAUSE_S == pauses[0] > pauses[1] > pauses[2] > pauses[3]
    assert pauses[3:] == [SHORTEST_PAUSE_S] * 3


def test_the_leaves_of_a_process_are_relayed_together(build: Build, monkeypatch: pytest.MonkeyPatch) -> None:
    """SYNC-26: the log acknowledges nothing, so no leave can have waited for another one."""
    simulation = build(5, 1)
    relayed: set[bytes] = set()

    def hold(_: object, key: bytes, value: bytes, traces: object = ()) -> Future[None]:
        if isinstance(record := read_record(value), Presence):
            relayed.add(record.trainer)
        return Future()

    monkeypatch.setattr(Outbox, "append", hold)
    simulation.start_validator(0)
    chain = build_initial_state(simulation.genesis).chain
    updates = simulation.open_topics().updates
    for trainer in simulation.identities:
        leave = sign(Presence(chain, trainer.public_key, 0, 1, Status.STOPPED), trainer)
        updates.append(trainer.public_key, encode_record(leave))
    wait_until(lambda: len(relayed) == 5, "five leaves")
