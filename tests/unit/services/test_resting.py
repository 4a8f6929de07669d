"""Validators rest once the model has converged, and a change wakes them."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from flobc.analysis import convergence, problem_notices
from flobc.chain.reconfiguration import Changes, build_plan, send_approvals
from flobc.runtime import resting
from flobc.runtime.resting import AWAKE_FILE, RESTING_FILE
from tests.support.dialogue import build_joint_params
from tests.support.services import ENDLESS_MS, TASK, ServiceSimulation
from tests.support.settings import make_settings
from tests.support.waiting import wait_until

EARLIEST = 6
JUDGED = 3
VALIDATORS = 2


@pytest.fixture
def simulation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ServiceSimulation]:
    """A resting chain, whose model counts as converged from the first block on."""
    monkeypatch.setattr(resting, "RESTING_HEIGHT", EARLIEST)
    monkeypatch.setattr(convergence, "BLOCKS", JUDGED)
    monkeypatch.setattr(problem_notices, "has_converged", lambda _: True)
    params = build_joint_params("bsp", round_timeout_ms=ENDLESS_MS)
    made = ServiceSimulation(make_settings(task=TASK, trainers=3, validators=VALIDATORS, params=params), tmp_path)
    made.rests = True
    for index in range(VALIDATORS):
        (tmp_path / f"validator-{index}").mkdir()
    made.start()
    wait_for_rest(made, EARLIEST)
    yield made
    made.stop()


def list_files(simulation: ServiceSimulation, name: str) -> list[Path]:
    return [simulation.directory / f"validator-{index}" / name for index in range(VALIDATORS)]


def wait_for_rest(simulation: ServiceSimulation, least_height: int) -> int:
    """Wait until all validators rest at this height or later, and return the height."""
    simulation.wait_for_height(least_height)

    def rests() -> bool:
        texts = [path.read_text() if path.exists() else "" for path in list_files(simulation, RESTING_FILE)]
        return set(texts) == {f"{simulation.get_height(0)}\n"}

    wait_until(rests, "the rest")
    return simulation.get_height(0)


def test_a_chain_rests_at_the_earliest_height_and_wakes_for_another_ratio(simulation: ServiceSimulation) -> None:
    assert simulation.get_height(0) == EARLIEST

    simulation.stop_trainers(2)
    height = wait_for_rest(simulation, EARLIEST + JUDGED)
    assert len(simulation.get_blocks()[-1].accepted) <= 2

    simulation.start_trainer(2)
    wait_for_rest(simulation, height + JUDGED)


def test_a_plan_wakes_it(simulation: ServiceSimulation) -> None:
    state = simulation.validators[0][1].state
    params = build_joint_params("bsp", round_timeout_ms=ENDLESS_MS + 1)
    plan = build_plan(state, Changes(), params)
    send_approvals(simulation.open_topics().log, state, plan, simulation.prepared.validators)

    wait_for_rest(simulation, EARLIEST + JUDGED)
    assert simulation.validators[0][1].state.params == params


@pytest.mark.slow
def test_a_load_test_keeps_it_awake(simulation: ServiceSimulation) -> None:
    for path in list_files(simulation, AWAKE_FILE):
        path.touch()
    simulation.wait_for_height(EARLIEST + 3 * JUDGED)

    for path in list_files(simulation, AWAKE_FILE):
        path.unlink()
    wait_for_rest(simulation, EARLIEST + 3 * JUDGED)
