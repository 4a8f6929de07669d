"""Absent trainers, silent validators, and rounds in which all trainers attack."""

import itertools
import threading
from typing import Any

import pytest

from examples.numpy_task import SoftmaxRegression
from flobc.chain.round_observers import RoundReport
from flobc.errors import FlobcError
from flobc.learning.task_api.task import TrainResult
from flobc.protocol.blocks import Reason
from flobc.protocol.messages import Presence
from flobc.research.simulation.engine import SimulationEngine
from tests.support.embedded import RoundRecorder, Simulation, build_settings
from tests.support.forgers import ForgedRun, publish_nothing
from tests.support.selection import slow_except

DEAD = 3
ROUND_TIMEOUT_MS = 60_000
LIVENESS_ROUNDS = 2
TRAINED_MS = 10_000
"""More than honest trainers take for a round, and less than any deadline."""


class DeadTrainers(ForgedRun):
    """No trainer answers after it has missed a deadline."""

    def _announce(self, index: int, record: Presence) -> None:
        pass


def run_with_dead_trainer(scheme: str, rounds: int = 4) -> Simulation:
    simulation = Simulation(build_settings(scheme, params={"liveness_rounds": LIVENESS_ROUNDS}, rounds=rounds))
    simulation.run(rounds, DeadTrainers, forgers={DEAD: publish_nothing})
    assert simulation.get_decisions(DEAD) == []
    assert simulation.verify().height == rounds
    assert all(not block.rejected for block in simulation.blocks)
    return simulation


def test_bsp_waits_for_a_dead_trainer_until_one_deadline() -> None:
    """SYNC-3, SYNC-6, SYNC-25."""
    rounds = run_with_dead_trainer("bsp").recorder.rounds
    assert [item.block.closing for item in rounds] == ["deadline"] + ["complete"] * 3
    assert all(ROUND_TIMEOUT_MS <= item.duration_ms < ROUND_TIMEOUT_MS + TRAINED_MS for item in rounds[:1])
    assert all(item.duration_ms < TRAINED_MS for item in rounds[1:])


def test_ssp_extends_once_for_a_dead_trainer() -> None:
    """SYNC-7: one trainer of four is unfinished, so the extension is a quarter of the period."""
    rounds = run_with_dead_trainer("ssp").recorder.rounds
    assert [item.block.closing for item in rounds] == ["deadline"] + ["complete"] * 3
    extended_ms = ROUND_TIMEOUT_MS + ROUND_TIMEOUT_MS // 4
    assert all(extended_ms <= item.duration_ms < extended_ms + TRAINED_MS for item in rounds[:1])
    assert all(item.duration_ms < TRAINED_MS for item in rounds[1:])


def test_bap_does_not_wait_for_a_dead_trainer() -> None:
    """SYNC-4: a majority is there without it."""
    rounds = run_with_dead_trainer("bap").recorder.rounds
    assert [item.block.closing for item in rounds] == ["majority"] * 4
    assert all(item.duration_ms < TRAINED_MS for item in rounds)


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["bsp", "ssp", "bap"])
def test_a_trainer_that_dies_later_stalls_nothing(scheme: str) -> None:
    """SYNC: a trainer with an accepted update counts as active for ``liveness_rounds`` more blocks."""
    simulation = Simulation(build_settings(scheme, params={"liveness_rounds": LIVENESS_ROUNDS}, rounds=5))
    simulation.run(
        5, DeadTrainers, forgers={DEAD: lambda payload, run: [payload] if payload.header.base_height < 1 else ()}
    )
    assert simulation.verify().height == 5
    assert all(item.base_height == 0 for item in simulation.get_decisions(DEAD))
    assert simulation.recorder.rounds[-1].duration_ms < TRAINED_MS


@pytest.mark.parametrize("scheme", ["bsp", "ssp", "bap"])
def test_without_any_update_no_block_is_made_and_nothing_spins(scheme: str) -> None:
    """SYNC-8: when no trainer publishes, the log stays as short as a few timeouts."""
    simulation = Simulation(build_settings(scheme))
    with pytest.raises(FlobcError, match="stopped at height 0") as stop:
        simulation.run(3, ForgedRun, forgers=dict.fromkeys(range(4), publish_nothing))
    assert "has updates of 0 of its 4 trainers, but needs 3" in str(stop.value)
    assert len(simulation.stores.log) <= 3 * 4
    assert simulation.blocks == []


@pytest.mark.parametrize(
    ("attack", "scoring", "reason"),
    [
        ("nan", "joint", Reason.FAULT),
        ("sign_flip:factor=3", "joint", Reason.BACKSTOP),
        ("sign_flip:factor=3", "alone", Reason.LOW_SCORE),
    ],
)
@pytest.mark.parametrize("scheme", ["bsp", "bap"])
def test_when_all_trainers_attack_the_chain_continues_with_its_model(
    scheme: str, attack: str, scoring: str, reason: Reason
) -> None:
    """ROUND-10, JOINT-9: decided but none accepted is a block with an unchanged model."""
    simulation = Simulation(build_settings(scheme, params={"scoring": scoring}, attacks=(attack,), rounds=2))
    state = simulation.run()
    assert simulation.verify().height == 2
    assert {item.reason for block in simulation.blocks for item in block.body.decisions} == {reason}
    assert {block.header.model for block in simulation.blocks} == {simulation.prepared.genesis.initial_model}

    lowest_trust = min(entry.trust for entry in state.core.trust.entries.values())
    if reason is Reason.BACKSTOP:  # joint scoring blames no trainer for what most of them do (JOINT-6)
        assert lowest_trust > 0
    else:  # TRUST-20, TRUST-21: two rejections take the trust from 1 over 0 to -0.5
        assert lowest_trust == (0 if reason is Reason.FAULT else -500_000)


@pytest.mark.parametrize("scheme", ["bsp", "ssp", "bap"])
@pytest.mark.parametrize(("validators", "silent"), slow_except([(4, {2}), (7, {0, 5})], (4, {2})))
def test_as_many_silent_validators_as_are_tolerated_stop_nothing(
    scheme: str, validators: int, silent: set[int]
) -> None:
    """CHAIN-5: n - quorum(n) validators may be missing."""
    simulation = Simulation(build_settings(scheme, validators=validators))
    simulation.run(3, ForgedRun, silent=frozenset(silent))
    assert simulation.verify().height == 3
    missing = {simulation.prepared.validators[index].public_key for index in silent}
    assert not missing & {seal.validator for block in simulation.blocks for seal in block.certificate}


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["bsp", "ssp", "bap"])
def test_one_silent_validator_too_many_stops_the_chain_and_says_so(scheme: str) -> None:
    """Safety before liveness: no block, no fork, a sentence; when the validator is back, the chain continues."""
    simulation = Simulation(build_settings(scheme))
    with pytest.raises(FlobcError) as stop:
        simulation.run(3, ForgedRun, silent=frozenset({1, 2}))
    assert str(stop.value) == (
        "The chain stopped at height 0: 2 of 4 validators voted in the open round, but 3 must; "
        "start the missing validators or trainers."
    )
    assert simulation.blocks == []
    simulation.run(3, ForgedRun, silent=frozenset({1}))
    assert simulation.verify().height == 3


class SealingStops(ForgedRun):
    """Validators vote but one too many goes silent once the round is closed."""

    def _step_validators(self) -> None:
        if self.state.closed is not None:
            self._nodes = self._nodes[-2:]
        super()._step_validators()


def test_validators_that_vanish_before_sealing_stop_the_chain_in_one_sentence() -> None:
    """ROUND-14: two readys of four lock nothing; the chain continues when all validators are back."""
    simulation = Simulation(build_settings("bsp"))
    with pytest.raises(FlobcError) as stop:
        simulation.run(3, SealingStops)
    assert str(stop.value) == (
        "The chain stopped at height 0: block 1 has 2 readys and 0 seals, but needs both from 3 of 4 validators; "
        "start the missing validators."
    )
    simulation.run(3, SimulationEngine)
    assert simulation.verify().height == 3


class OutlastingTask(SoftmaxRegression):
    """Its first training takes until ``released`` is set."""

    def __init__(self) -> None:
        self.released = threading.Event()
        self._trainings = itertools.count()

    def train(self, *arguments: Any) -> TrainResult:
        if next(self._trainings) == 0:
            assert self.released.wait(60)
        return super().train(*arguments)


class Releaser(RoundRecorder):
    """Releases the training with the fourth block."""

    def __init__(self, task: OutlastingTask) -> None:
        super().__init__()
        self._task = task

    def on_round(self, report: RoundReport) -> None:
        super().on_round(report)
        if report.block.height == 4:
            self._task.released.set()


@pytest.mark.slow
@pytest.mark.parametrize("max_staleness", [0, 1, 4])
def test_a_training_that_outlasts_its_base_model_does_not_stop_the_run(max_staleness: int) -> None:
    """SYNC-11: its base is no longer held when it is done; the update is late, and the run continues."""
    task = OutlastingTask()
    settings = build_settings(
        "bap", params={"max_staleness": max_staleness}, trainers=6, workers=3, rounds=8, clock="wall"
    )
    simulation = Simulation(settings, task)
    simulation.recorder = Releaser(task)
    simulation.run()
    assert simulation.verify().height == 8
