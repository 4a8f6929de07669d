"""Several trainers in one process, and what a trainer signs after it lost its memory or its ledger lost its own."""

import contextlib
import logging
import threading
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import Future
from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest

from flobc import should_stop
from flobc.adapters.filesystem.record_log import FileLastHeader
from flobc.adapters.filesystem.stores import FilePayloads
from flobc.errors import RemoteProtocolError, UsageError
from flobc.node.batched_training import BatchedTraining
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.messages import Presence, Status, UpdateHeader, decode_record
from flobc.runtime.event_loop import UPDATE_PARTITIONS, EventLoop, Topics
from flobc_trainer.service import HostedTrainer
from flobc_trainer.update_spool import restore_last_headers
from tests.support.dialogue import build_joint_params
from tests.support.selection import slow_except
from tests.support.services import ENDLESS_MS, TASK, Service, ServiceSimulation, SilentUpdates
from tests.support.settings import make_settings
from tests.support.waiting import PATIENCE_S, wait_until

TRAINERS = (0, 1, 2)
OTHER_SEED = 77
SHORT_MS = 2_000


@pytest.fixture
def simulation(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[ServiceSimulation]:
    scheme, round_timeout_ms = getattr(request, "param", ("bsp", SHORT_MS))
    params = build_joint_params(
        scheme, round_timeout_ms=round_timeout_ms, max_updates_per_round=2, majority_ratio_ppm=1_000_000
    )
    made = ServiceSimulation(
        make_settings(task=TASK, trainers=3, validators=4, params=params, chunk_size=4, seed=3), tmp_path
    )
    for index in range(4):
        made.start_validator(index)
    made.start_ledger()
    yield made
    made.stop()


def list_headers(simulation: ServiceSimulation) -> list[UpdateHeader]:
    """Every update header of the updates topic."""
    topic = simulation.open_topics().updates
    topic.seek(dict.fromkeys(range(UPDATE_PARTITIONS), 0))
    actual = []
    for entry in topic.read(0.0):
        try:
            record = decode_record(entry.value)
        except RemoteProtocolError:
            continue
        if isinstance(record, UpdateHeader):
            actual.append(record)
    return actual


def require_no_conflict(simulation: ServiceSimulation) -> None:
    """ROUND-2: no trainer signed two headers of one identity, and no block has evidence."""
    signed: dict[tuple[bytes, int, int], UpdateHeader] = {}
    for header in list_headers(simulation):
        assert signed.setdefault((header.trainer, header.base_height, header.k), header) == header
    assert not any(block.body.evidence for block in simulation.get_blocks())


@pytest.mark.parametrize("batched", slow_except([False, True], True))
@pytest.mark.parametrize("simulation", [("bsp", ENDLESS_MS), ("bap", ENDLESS_MS)], indirect=True)
def test_three_trainers_of_one_process_make_a_chain(simulation: ServiceSimulation, batched: bool) -> None:
    simulation.start_trainers(TRAINERS, batched=batched)
    simulation.wait_for_height(2)
    keys = {identity.public_key for identity in simulation.prepared.trainers}
    assert {header.trainer for header in list_headers(simulation) if header.base_height == 0} == keys
    require_no_conflict(simulation)
    assert read_metrics(simulation)["flobc_ready"] == 1


@pytest.mark.parametrize("simulation", [("bsp", ENDLESS_MS)], indirect=True)
@pytest.mark.slow
def test_rounds_begin_no_sooner_than_the_minimum_interval(simulation: ServiceSimulation) -> None:
    simulation.min_interval_ms = 1000
    start_s = time.monotonic()
    simulation.start_trainers(TRAINERS)
    simulation.wait_for_height(3)
    assert time.monotonic() - start_s >= 2
    assert read_metrics(simulation)["flobc_min_interval_seconds"] == 1


@pytest.mark.parametrize("simulation", [("ssp", ENDLESS_MS)], indirect=True)
def test_a_block_stops_the_further_training_before_the_next_one_starts(
    simulation: ServiceSimulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ROUND-31: here a further training has no end of its own, so the chain would otherwise have only one block."""
    train = simulation.task.train
    shard = simulation.trainer_shards[0]
    events: list[tuple[int, str]] = []

    def train_until_stopped(vector, examples, settings, seed):
        if examples is shard:
            is_further = (settings.round, "start") in events
            events.append((settings.round, "start"))
            if is_further:
                wait_until(lambda: should_stop(1), "the stop")
            events.append((settings.round, "end"))
        return train(vector, examples, settings, seed)

    monkeypatch.setattr(simulation.task, "train", train_until_stopped)
    for index in TRAINERS:
        simulation.start_trainer(index)
    simulation.wait_for_height(3)

    names = [name for _, name in list(events)]
    assert len(names) > 6
    assert set(names[::2]) == {"start"}
    assert set(names[1::2]) == {"end"}
    require_no_conflict(simulation)


@pytest.mark.parametrize("simulation", [("ssp", ENDLESS_MS)], indirect=True)
def test_a_block_stops_the_further_training_also_while_the_next_round_must_wait(
    simulation: ServiceSimulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ROUND-31."""
    train = simulation.task.train
    events: list[str] = []

    def train_until_stopped(vector, examples, settings, seed):
        if examples is simulation.trainer_shards[0]:
            events.append("start")
            if len(events) > 1:
                wait_until(lambda: should_stop(1), "the stop")
                events.append("stopped")
        return train(vector, examples, settings, seed)

    monkeypatch.setattr(simulation.task, "train", train_until_stopped)
    simulation.min_interval_ms = ENDLESS_MS
    simulation.start_trainer(0)
    wait_until(lambda: len(events) == 2, "the further training")

    for index in TRAINERS[1:]:
        simulation.start_trainer(index)
    wait_until(lambda: "stopped" in events, "its stop")


def read_metrics(simulation: ServiceSimulation) -> dict[str, float]:
    """What the first process of trainers serves to Prometheus."""
    metrics = simulation.trainers[0].loop.metrics
    address = metrics.serve("127.0.0.1:0")
    with contextlib.closing(metrics), urllib.request.urlopen(f"http://{address}/metrics") as answer:
        lines = answer.read().decode().splitlines()
    return {name: float(value) for name, _, value in (line.rpartition(" ") for line in lines if line[0] != "#")}


def restart_trainers(simulation: ServiceSimulation, indices: tuple[int, ...], *, has_volume: bool) -> None:
    """Start the stopped trainers with another seed, so that what they train again differs, and let them begin."""
    if not has_volume:
        for index in indices:
            simulation.lose_volume(index)
    simulation.start_trainers(indices, seed=OTHER_SEED)
    wait_until(lambda: 0 in simulation.followers and simulation.followers[0].caught_up, "the trainers' start")
    steps: list[int] = []
    for _ in range(2):  # the second one is handled after a step
        simulation.trainers[0].loop.scheduler.post(lambda: steps.append(1))
    wait_until(lambda: len(steps) == 2, "a step of the trainers")


@pytest.mark.parametrize(
    "simulation", [("bsp", ENDLESS_MS), pytest.param(("bap", ENDLESS_MS), marks=pytest.mark.slow)], indirect=True
)
@pytest.mark.parametrize("has_volume", [True, False])
def test_restarted_trainers_continue_and_sign_nothing_twice(simulation: ServiceSimulation, has_volume: bool) -> None:
    """The round waits for a third trainer, so what the two signed last is still the head's when they are back."""
    two = TRAINERS[:2]
    simulation.start_trainers(two)
    keys = {simulation.prepared.trainers[index].public_key for index in two}
    # Not only their headers: a trainer that loses its volume cannot complete an upload, and no deadline would help.
    stored = simulation.validator_payloads[0]
    wait_until(lambda: {header.trainer for header in stored.list_headers()} == keys, "two whole updates")
    simulation.stop_trainers(0)
    restart_trainers(simulation, two, has_volume=has_volume)
    simulation.start_trainer(2)
    simulation.wait_for_height(2)
    require_no_conflict(simulation)


@pytest.mark.parametrize("simulation", [("bsp", ENDLESS_MS)], indirect=True)
@pytest.mark.parametrize("write", [(FilePayloads, "put"), (FileLastHeader, "save")], ids=["update", "header"])
def test_a_trainer_that_ends_while_it_stores_an_update_still_delivers_one_in_that_round(
    simulation: ServiceSimulation, write: tuple[type, str]
) -> None:
    """ROUND-2. The stored header must cover all that is sent, because a site charges its privacy budget by it."""
    with mock.patch.object(*write, side_effect=OSError) as failing:
        simulation.start_trainer(0)
        wait_until(lambda: failing.called, "the failed write")
        simulation.stop_trainers(0)
    assert list_headers(simulation) == []
    restart_trainers(simulation, (0,), has_volume=True)
    wait_until(lambda: bool(list_headers(simulation)), "an update")
    assert set(list_headers(simulation)) == {simulation.open_storage(0).signed.load()}
    simulation.start_trainers(TRAINERS[1:])
    simulation.wait_for_height(2)
    require_no_conflict(simulation)


@pytest.mark.slow
@pytest.mark.parametrize("has_volume", [True, False])
def test_a_wiped_ledger_makes_no_trainer_sign_an_old_base_again(
    simulation: ServiceSimulation, has_volume: bool
) -> None:
    """The trainers come back before the ledger does: they are shown height 0."""
    simulation.start_trainers(TRAINERS)
    simulation.wait_for_height(2)
    simulation.stop_trainers(0)
    simulation.stop_ledgers()
    simulation.wipe_ledger()
    height, before = simulation.get_height(0), list_headers(simulation)
    restart_trainers(simulation, TRAINERS, has_volume=has_volume)
    simulation.start_ledger()
    simulation.wait_for_height(height + 2)
    assert len(list_headers(simulation)) > len(before)
    require_no_conflict(simulation)


@pytest.mark.parametrize("simulation", [("bsp", ENDLESS_MS)], indirect=True)
@pytest.mark.parametrize("event", ["signal", "error", "divergence"])
def test_a_trainer_leaves_during_its_training(
    simulation: ServiceSimulation, monkeypatch: pytest.MonkeyPatch, event: str
) -> None:
    """SYNC-26: no deadline can pass, so only the leave closes the round."""
    released = threading.Event()
    train = simulation.task.train

    def train_badly(vector, examples, *rest):  # type: ignore[no-untyped-def]
        result = train(vector, examples, *rest)
        if examples is not simulation.trainer_shards[2]:
            return result
        if event == "error":
            raise ZeroDivisionError
        if event == "signal":
            wait_until(lambda: 2 in simulation.trainers, "the trainer's start")
            simulation.trainers[2].loop.stop()
            released.wait()
        return replace(result, vector=result.vector * float("nan"))

    monkeypatch.setattr(simulation.task, "train", train_badly)
    simulation.rounds = 1
    simulation.start_trainers((0, 1))
    simulation.start_trainer(2)
    try:
        wait_until(lambda: simulation.get_height(0) == 1, "a block without the trainer")
    finally:
        released.set()
    entry = simulation.validators[0][1].state.core.trainers[simulation.identities[2].public_key]
    assert entry.status is (Status.STOPPED if event == "signal" else Status.FAILED)
    with pytest.raises(ZeroDivisionError) if event == "error" else contextlib.nullcontext():
        simulation.stop_trainers(2)


def test_an_error_of_kafka_makes_no_trainer_sign_a_leave(
    simulation: ServiceSimulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SYNC-26: otherwise the broker could choose which trainers are due."""
    statuses = []

    def refuse_updates(_key: bytes, value: bytes, _traces: object = ()) -> Future[None]:
        record = decode_record(value)
        if not isinstance(record, Presence):
            raise UsageError("not authorised")
        statuses.append(record.status)
        answer: Future[None] = Future()
        answer.set_result(None)
        return answer

    updates = SilentUpdates()
    monkeypatch.setattr(updates, "append", refuse_updates)
    topics = Topics(simulation.open_topics().log, updates)  # type: ignore[arg-type]
    monkeypatch.setattr(simulation, "open_topics", lambda: topics)
    simulation.start_trainer(0)
    wait_until(lambda: 0 in simulation.trainers and simulation.trainers[0].loop.has_failed, "the trainer's failure")
    with pytest.raises(UsageError, match="not authorised"):
        simulation.stop_trainers(0)
    assert statuses == [Status.PRESENT]


@pytest.mark.slow
def test_trainers_end_although_kafka_never_answers(
    simulation: ServiceSimulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    updates = SilentUpdates()
    topics = Topics(simulation.open_topics().log, updates)  # type: ignore[arg-type]
    monkeypatch.setattr(simulation, "open_topics", lambda: topics)
    simulation.start_trainers(TRAINERS)
    assert updates.taken.wait(PATIENCE_S)
    simulation.stop_trainers(0)  # fails if they wait for the answer


@pytest.mark.slow
def test_trainers_can_be_stopped_while_they_wait_for_kafka(
    simulation: ServiceSimulation, caplog: pytest.LogCaptureFixture
) -> None:
    ended: list[bool] = []
    caplog.set_level(logging.WARNING)
    simulation.broker.set_away(True)

    def run(loop: EventLoop) -> None:
        signed = [simulation.open_storage(index).signed for index in TRAINERS]
        chain = get_chain_id(simulation.genesis)
        ended.append(not restore_last_headers(signed, chain, simulation.open_topics().updates, loop))

    service = Service(run)
    wait_until(lambda: "Kafka is not ready" in caplog.text, "waiting for Kafka")
    service.stop()
    assert ended == [True]
    simulation.broker.set_away(False)


@pytest.mark.slow
@pytest.mark.parametrize("simulation", [("bsp", ENDLESS_MS)], indirect=True)
def test_the_same_update_is_sent_again_while_the_chain_stalls(
    simulation: ServiceSimulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ROUND-2: the round waits for the other trainers, and Kafka would delete the update meanwhile."""
    monkeypatch.setattr("flobc_trainer.service.compute_updates_window_s", lambda _: 0.0)
    monkeypatch.setattr("flobc_trainer.service.SHORTEST_REPEAT_S", 0.05)
    simulation.start_trainer(0)
    wait_until(lambda: len(list_headers(simulation)) >= 3, "two repetitions")
    assert len(set(list_headers(simulation))) == 1


@pytest.mark.slow
@pytest.mark.parametrize("reason", ["abandoned", "too_stale"])
def test_a_trainer_counts_work_that_misses_its_round(
    simulation: ServiceSimulation, monkeypatch: pytest.MonkeyPatch, reason: str
) -> None:
    """SYNC-11: the first trainer's training, or else its upload, never ends."""
    late = simulation.identities[0].public_key
    if reason == "abandoned":
        monkeypatch.setattr(BatchedTraining, "start", lambda _: None)
    send = HostedTrainer._send
    monkeypatch.setattr(HostedTrainer, "_send", lambda self, *rest: self.key == late or send(self, *rest))
    simulation.start_trainers((0,), batched=True)
    simulation.start_trainers((1, 2))
    name = f'flobc_updates_late_total{{reason="{reason}"}}'
    wait_until(lambda: read_metrics(simulation).get(name), "a late update")
