"""Trainings that start within one step of the loop are one job, and give what each would give alone."""

from collections.abc import Sequence

import numpy as np
import pytest

from examples.numpy_task import SoftmaxRegression
from flobc.adapters.memory_stores import MemoryModels
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.capabilities import BatchedTask, has_capability
from flobc.learning.task_api.task import DataSource, Evaluation, Examples, TrainResult, TrainSettings, Vector
from flobc.node.batched_training import BatchedTraining
from flobc.node.local_update import TrainedUpdate, Training
from flobc.preparation.genesis_builder import prepare_chain
from tests.support.hand_scheduler import HandScheduler
from tests.support.learners import bind, build_training_engine
from tests.support.settings import make_settings

TASK = "examples.numpy_task:task"
SHARD = SoftmaxRegression().load(DataSource()).train
HOW, OTHERWISE = TrainSettings(learning_rate=0.5), TrainSettings(learning_rate=0.1)


class Together(SoftmaxRegression):
    """Notes how many models each pass is over."""

    def __init__(self) -> None:
        self.passes: list[int] = []

    def prefers_many(self, examples: Examples) -> bool:
        return True

    def train_many(
        self, vectors: Sequence[Vector], shards: Sequence[Examples], settings: TrainSettings, seeds: Sequence[int]
    ) -> list[TrainResult]:
        self.passes.append(len(vectors))
        return [self.train(v, shard, settings, seed) for v, shard, seed in zip(vectors, shards, seeds, strict=True)]

    def evaluate_many(self, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
        return [self.evaluate(vector, examples) for vector in vectors]


class Simulation:
    def __init__(self) -> None:
        self.task, self.scheduler = Together(), HandScheduler()
        assert has_capability(self.task, BatchedTask)
        prepared = prepare_chain(make_settings(task=TASK, chunk_size=4), as_workload(self.task))
        self.models = MemoryModels()
        self.model = prepared.genesis.initial_model
        self.models.put(self.model, prepared.initial_model)
        self.engine = build_training_engine(prepared.genesis, self.models)
        self.batching = BatchedTraining(self.engine, self.scheduler)
        self.results: dict[str, Vector | None] = {}

    def add(self, name: str, seed: int, start: Vector | None = None, how: TrainSettings = HOW) -> Training:
        training = Training(self.model, start, bind(self.task, SHARD[seed * 40 : seed * 40 + 50]), how, seed)

        def finish(base: Vector, trained: TrainedUpdate) -> Vector:
            return trained.vector - base

        self.batching.add(training, finish, lambda result: self.results.update({name: result}))
        return training

    def compute_alone(self, training: Training) -> Vector:
        base = self.engine.models.get(training.model)
        start = base if training.start is None else training.start
        return self.task.train(start, training.learner.examples, training.settings, training.seed).vector - base


@pytest.fixture
def simulation() -> Simulation:
    return Simulation()


def test_trainings_added_before_a_start_are_one_pass(simulation: Simulation) -> None:
    start = np.full(simulation.engine.coding.layout.size, 0.25, np.float32)
    added = {
        "one": simulation.add("one", 1),
        "two": simulation.add("two", 2, start),
        "three": simulation.add("three", 3),
    }
    assert simulation.task.passes == []
    simulation.batching.start()
    simulation.scheduler.run()
    assert simulation.task.passes == [3]
    for name, training in added.items():
        assert np.array_equal(simulation.results[name], simulation.compute_alone(training))  # type: ignore[arg-type]
    simulation.batching.start()
    simulation.scheduler.run()
    assert simulation.task.passes == [3], "nothing is trained twice"
    simulation.add("four", 4)
    simulation.batching.start()
    simulation.scheduler.run()
    assert simulation.task.passes == [3, 1]


def test_other_settings_or_models_get_their_own_pass(simulation: Simulation) -> None:
    simulation.add("one", 1)
    simulation.add("two", 2, how=OTHERWISE)
    simulation.add("three", 3)
    simulation.batching.start()
    simulation.scheduler.run()
    assert sorted(simulation.task.passes) == [1, 2]
    assert len(simulation.results) == 3


def test_all_results_are_none_if_the_model_is_gone(simulation: Simulation) -> None:
    simulation.model = b"\1" * 32
    simulation.add("one", 1)
    simulation.add("two", 2)
    simulation.batching.start()
    simulation.scheduler.run()
    assert simulation.results == {"one": None, "two": None}
    assert simulation.task.passes == []
