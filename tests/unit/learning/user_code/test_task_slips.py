"""Ordinary slips in a user's task give the right model, or one sentence."""

from dataclasses import replace

import numpy as np
import pytest
from torch import nn

from flobc import (
    DataSource,
    Evaluation,
    Examples,
    ModelInfo,
    PersonalizedTask,
    TensorInfo,
    TorchTask,
    TrainResult,
    TrainSettings,
    run,
    split_three_ways,
)
from flobc.errors import UsageError
from flobc.learning.learners.port import DataPlan, TrainJob
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.privacy.dp_sgd import sum_clipped
from flobc.learning.task_api import calls


def load(source):
    return split_three_ways(Examples(np.eye(2, dtype=np.float32)[np.arange(40) % 2], np.arange(40) % 2), 8, 8)


class Mean:
    name = "mean"
    default_settings = TrainSettings(learning_rate=0.5)
    load = staticmethod(load)

    def model_info(self):
        return ModelInfo((TensorInfo("mean", (2,), "float32", "train"),))

    def initial_vector(self, seed):
        return np.full(2, 8, np.float32)

    def train(self, vector, examples, settings, seed):
        return TrainResult(vector / 2, len(examples), 1.0)

    def evaluate(self, vector, examples):
        return Evaluation(float(vector @ vector), np.nan, len(examples))


def build(**methods):
    return type("Slip", (Mean,), {name: staticmethod(method) for name, method in methods.items()})()


def halve_in_place(vector, examples, settings, seed):
    vector /= 2
    return TrainResult(vector, len(examples), 1.0)


@pytest.mark.parametrize("train", [halve_in_place, lambda vector, *_: TrainResult(vector.astype(float) / 2, 1, 1.0)])
def test_a_training_in_place_or_in_float64_gives_the_same_model(train):
    result = run(task=build(train=train), trainers=2, validators=1, rounds=2, preset="fedavg")
    assert result.vector.tolist() == pytest.approx([2, 2], abs=1e-3)


@pytest.mark.parametrize(
    ("task", "message"),
    [
        (Mean, r"is a class; give an object of it, such as Mean\(\)"),
        (build(train=lambda vector, *_: vector), "train must return TrainResult, but gave ndarray"),
        (build(train=lambda vector, *_: TrainResult(vector[:1], 1, 1.0)), r"2 numbers, but gave the shape \(1,\)"),
        (build(evaluate=lambda *_: (1.0, 0.5)), "evaluate must return Evaluation, but gave tuple"),
        (build(measure=lambda *_: {"own": 1.0}), "with 'loss' among them"),
        (build(measure=lambda *_: {"loss": 1.0, "own": "high"}), "must return numbers by name"),
        (build(load=lambda _: ()), "load must return Splits, but gave tuple"),
        (build(initial_vector=lambda _: np.full(2, np.nan)), "numbers that are not finite"),
    ],
)
def test_a_wrong_result_gets_one_sentence(task, message):
    with pytest.raises(UsageError, match=message):
        run(task=task, trainers=2, validators=1, rounds=1)


def test_gradients_of_another_width_are_refused():
    task = build(iterate_gradients=lambda *_: [np.ones((4, 3), np.float32)])
    with pytest.raises(UsageError, match="a row of 2 numbers for each example"):
        sum_clipped(task, np.zeros(2, np.float32), load(None).train, clip=1.0)


class Wrapper:
    def __init__(self, task):
        self.task = task

    def __getattr__(self, name):
        return getattr(self.task, name)


class OwnLoss(Wrapper):
    def train(self, *arguments):
        return replace(self.task.train(*arguments), loss=-1.0)


def build_torch_task(kind=TorchTask, **options):
    return kind("linear", lambda: nn.Sequential(nn.Linear(2, 2), nn.Linear(2, 2)), load, **options)


def build_with_attribute():
    task = build_torch_task()
    task.train = OwnLoss(build_torch_task()).train
    return task


@pytest.mark.parametrize(
    "build_task",
    [lambda: OwnLoss(build_torch_task()), build_with_attribute, lambda: Wrapper(build_with_attribute().train.__self__)],
)
def test_a_train_of_a_wrapper_or_an_attribute_is_called(build_task):
    workload = as_workload(build_task())
    trainer = workload.open(DataPlan(DataSource())).get_trainer(0)
    job = TrainJob(workload.initial_vector(0), TrainSettings(), seed=0)

    assert [each.loss for each in workload.train([trainer] * 2, [job] * 2)] == [-1, -1]
    assert "training several models in one pass" in calls.describe_lost_capabilities(workload.task)[0]
    with pytest.raises(UsageError, match="cannot train with differential privacy"):
        workload.require_gradients()


def test_a_plain_wrapper_loses_nothing():
    task = Wrapper(build_torch_task())
    assert calls.has_train_many(task)
    assert not calls.describe_lost_capabilities(task)


def test_a_train_that_trainers_would_skip_is_named():
    class Own(PersonalizedTask):
        def train(self, *arguments):
            return super().train(*arguments)

    warnings = calls.describe_lost_capabilities(build_torch_task(Own, local_layers=["1"]))
    assert "for its trainers, replace train_with_state too" in warnings[0]
