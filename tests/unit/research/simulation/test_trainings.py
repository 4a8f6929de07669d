"""Trainings from one model are computed in one pass, and each result arrives at its own time."""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

import numpy as np
import pytest

from examples.numpy_task import SoftmaxRegression, task
from flobc.chain.run_directory import build_memory_stores
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.task import DataSource, Examples, TrainResult, TrainSettings, Vector
from flobc.node.local_update import TrainedUpdate, Training
from flobc.node.schedulers import VirtualScheduler
from flobc.preparation.genesis_builder import prepare_chain
from flobc.research.simulation import trainers as trainings
from flobc.research.simulation.trainers import TrainingPool
from tests.support.embedded import build_settings
from tests.support.learners import bind, build_training_engine

SHARD = task.load(DataSource()).train[np.arange(20)]
SETTINGS = task.default_settings


class ManySoftmax(SoftmaxRegression):
    """Trains many one after the other, and notes how many it was given at once."""

    def __init__(self) -> None:
        self.passes: list[int] = []

    def prefers_many(self, examples: Examples) -> bool:
        return True

    def train_many(
        self, vectors: Sequence[Vector], shards: Sequence[Examples], settings: TrainSettings, seeds: Sequence[int]
    ) -> list[TrainResult]:
        self.passes.append(len(vectors))
        each = zip(vectors, shards, seeds, strict=True)
        return [self.train(vector, shard, settings, seed) for vector, shard, seed in each]

    def evaluate_many(self, vectors: Sequence[Vector], examples: Examples) -> list:
        return [self.evaluate(vector, examples) for vector in vectors]


@dataclass
class Simulation:
    task: ManySoftmax
    clock: VirtualScheduler
    pool: TrainingPool
    model: bytes
    arrivals: list[tuple[int, int]] = field(default_factory=list)

    def add(self, number: int, duration_ms: int, *, wanted: bool = True, shard: Examples = SHARD) -> None:
        training = Training(self.model, None, bind(self.task, shard), SETTINGS, seed=number)

        def done(result: tuple[int, Vector] | None) -> None:
            assert result is not None
            expected = self.task.train(self.start, shard, SETTINGS, number).vector
            np.testing.assert_array_equal(result[1], expected)
            self.arrivals.append((self.clock.now_ms, result[0]))

        def finish(base: Vector, trained: TrainedUpdate) -> tuple[int, Vector]:
            self.start = base
            return number, trained.vector

        self.pool.add(training, duration_ms, finish, done, lambda: wanted)


@pytest.fixture
def simulation():
    many = ManySoftmax()
    prepared = prepare_chain(build_settings(), as_workload(many))
    stores = build_memory_stores(prepared.genesis)
    stores.models.put(prepared.genesis.initial_model, prepared.initial_model)
    with ThreadPoolExecutor(2) as executor:
        clock = VirtualScheduler(executor)
        engine = build_training_engine(prepared.genesis, stores.models)
        yield Simulation(many, clock, TrainingPool(engine, clock), prepared.genesis.initial_model)


def run_all(simulation: Simulation) -> None:
    assert not simulation.clock.run_until(lambda: False)


def test_one_pass_for_all_that_wait_when_the_first_is_due(simulation: Simulation) -> None:
    for number, duration_ms in enumerate((300, 100, 200)):
        simulation.add(number, duration_ms)
    run_all(simulation)
    assert simulation.task.passes == [3]
    assert simulation.arrivals == [(100, 1), (200, 2), (300, 0)]


def test_a_training_that_begins_later_is_computed_later(simulation: Simulation) -> None:
    simulation.add(0, 100)
    simulation.clock.call_later(50, lambda: simulation.add(1, 100))
    simulation.clock.call_later(150, lambda: simulation.add(2, 10))
    run_all(simulation)
    assert simulation.task.passes == [2, 1]
    assert simulation.arrivals == [(100, 0), (150, 1), (160, 2)]


def test_a_training_that_is_due_before_those_that_wait_begins_them_all(simulation: Simulation) -> None:
    simulation.add(0, 500)
    simulation.clock.call_later(10, lambda: simulation.add(1, 20))
    run_all(simulation)
    assert simulation.task.passes == [2]
    assert simulation.arrivals == [(30, 1), (500, 0)]


def test_an_unwanted_training_is_not_computed(simulation: Simulation) -> None:
    simulation.add(0, 100, wanted=False)
    simulation.add(1, 200)
    run_all(simulation)
    assert simulation.task.passes == [1]
    assert simulation.arrivals == [(200, 1)]


def test_passes_and_blocks_are_bounded(simulation: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trainings, "MAX_PASS_MODELS", 4)
    monkeypatch.setattr(trainings, "MAX_BLOCK_FLOATS", 0)
    simulation.pool = TrainingPool(simulation.pool._engine, simulation.clock)
    for number in range(10):
        simulation.add(number, 100 + number)
    run_all(simulation)
    assert simulation.task.passes == [4, 4, 2]
    assert simulation.arrivals == [(100 + number, number) for number in range(10)]


def test_shards_of_equal_size_are_trained_together(simulation: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trainings, "MAX_PASS_MODELS", 2)
    seen: list[set[int]] = []
    train_many = simulation.task.train_many

    def note(vectors: Sequence[Vector], shards: Sequence[Examples], *rest: object) -> list[TrainResult]:
        seen.append({len(shard) for shard in shards})
        return train_many(vectors, shards, *rest)

    monkeypatch.setattr(simulation.task, "train_many", note)
    simulation.pool = TrainingPool(simulation.pool._engine, simulation.clock)
    for number, size in enumerate((20, 5, 20, 5)):
        simulation.add(number, 100 + number, shard=SHARD[np.arange(size)])
    run_all(simulation)
    assert sorted(map(sorted, seen)) == [[5], [20]]
    assert simulation.arrivals == [(100 + number, number) for number in range(4)]
