"""Every kind of workload keeps the contract of the port. That of Flower apps is in their own tests."""

import math
from collections import Counter
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from examples import numpy_task
from flobc import Evaluation, Examples, ModelInfo, Splits, TensorInfo, run
from flobc.learning.learners.port import Learner, Learners, Trained, Workload
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.tasks.registry import get_workload
from flobc.research.simulation.worker_learners import WorkerLearner, Workers
from tests.support.learner_contract import LearnerContract

SCRIPT = Path(__file__).resolve().parents[2] / "examples" / "script" / "train.py"


class TestPlainTask(LearnerContract):
    def build_workload(self):
        return as_workload(numpy_task.task)


class TestTorchTask(LearnerContract):
    def build_workload(self):
        return get_workload("digits:softmax")


class Divided(type(numpy_task.task)):
    """Divides its data itself: each example holds all rows of a partition."""

    def load_partitions(self, source, partitions):
        def stack(examples):
            rows = np.arange(len(examples) // partitions * partitions).reshape(partitions, -1)
            return Examples(examples.features[rows], examples.labels[rows])

        splits = self.load(source)
        return Splits(stack(splits.train), stack(splits.validation), stack(splits.test))

    def train(self, vector, examples, settings, seed):
        return numpy_task.task.train(vector, self._flatten(examples), settings, seed)

    def evaluate(self, vector, examples):
        return numpy_task.task.evaluate(vector, self._flatten(examples))

    def _flatten(self, examples):
        return Examples(np.concatenate(examples.features), np.concatenate(examples.labels))


class TestPartitionedTask(LearnerContract):
    def build_workload(self):
        return as_workload(Divided())


def test_a_partitioned_task_keeps_its_examples_for_results_and_attacks():
    honest, flipped = (
        run(task=Divided(), trainers=2, validators=1, rounds=1, scoring="none", **attack)
        for attack in ({}, {"attack": "label_flip@1.0"})
    )
    assert [len(shard) for shard in honest.shards.trainers] == [1, 1]
    assert [row["examples"] for row in honest.trainers] == [None, None]
    assert honest.tests[1].loss < honest.tests[0].loss < flipped.tests[1].loss


@pytest.mark.slow
class TestScript(LearnerContract):
    def build_workload(self):
        return get_workload(f"script:{SCRIPT} --site {{index}} --sites {{count}}")


@pytest.mark.slow
class TestInWorkers(TestPlainTask):
    @pytest.fixture(scope="class")
    @classmethod
    def learners(cls):
        learners = cls().open(cls().build_workload())
        with closing(Workers(lambda: as_workload(numpy_task.task), 1)) as workers:
            validators = [WorkerLearner(learner, workers) for learner in learners.validators]
            yield replace(learners, validators=validators, test=WorkerLearner(learners.test, workers))


class Handle:
    """A model on an imaginary device. It is no array, and counts its way to the host."""

    def __init__(self, numbers, crossings):
        self.numbers = numbers
        self._crossings = crossings

    def __len__(self):
        return len(self.numbers)

    def __getitem__(self, part):
        return Handle(self.numbers[part], self._crossings)

    def __array__(self, dtype=None, copy=None):
        self._crossings["to the host"] += 1
        return self.numbers


class Mean(Learner):
    """Learns the point ``target``."""

    def __init__(self, workload, target):
        super().__init__(workload)
        self._target = np.float32(target)

    def _load(self, model):
        return (model if isinstance(model, Handle) else self.workload.place(model)).numbers

    def train(self, job):
        trained = (self._load(job.start) + self._target) / 2
        return Trained(Handle(trained, self.workload.crossings), examples=10, loss=math.nan)

    def evaluate(self, model):
        return Evaluation(float(np.mean((self._load(model) - self._target) ** 2)), math.nan, 10)


class OnDevice(Workload):
    """The smallest framework with handles."""

    name = "on a device"

    def __init__(self):
        self.crossings = Counter()

    def model_info(self):
        return ModelInfo((TensorInfo("mean", (8,), "float32", "train"),))

    def initial_vector(self, seed):
        return np.random.default_rng(seed).normal(size=8).astype(np.float32)

    def open(self, plan):
        learners = [Mean(self, 10 + index) for index in range(plan.partitions)]
        return Learners(learners, learners, Mean(self, 10.5))

    def place(self, vector):
        self.crossings["to the device"] += 1
        return Handle(np.array(vector), self.crossings)


class TestOnDevice(LearnerContract):
    def build_workload(self):
        return OnDevice()


@pytest.mark.parametrize(("trainers", "validators"), [(1, 1), (6, 4)])
def test_a_round_places_its_model_once_for_all_nodes(trainers, validators):
    crossings = []
    for rounds in (2, 3):
        workload = OnDevice()
        run(task=workload, trainers=trainers, validators=validators, rounds=rounds, workers=1, server_optimizer="none")
        crossings.append(workload.crossings)

    # Each trainer reads its trained model, and each validator its reference.
    assert crossings[1] - crossings[0] == {"to the device": 1, "to the host": trainers + validators}
