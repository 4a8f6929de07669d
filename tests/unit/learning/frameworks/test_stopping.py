"""Each training loop can be stopped after any step (ROUND-31), and a trainer uses the cores that it is granted."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from torch import nn

from flobc import Examples, Splits, TorchTask, TrainSettings, UsageError
from flobc.learning.frameworks import thread_limits
from flobc.learning.frameworks.thread_limits import count_training_threads
from flobc.learning.privacy.dp_sgd import Mechanism, train_privately
from flobc.learning.task_api.stopping import StopSignal, stoppable_by

FEATURES = np.random.default_rng(0).standard_normal((64, 4), dtype=np.float32)
SHARD = Examples(FEATURES, (FEATURES[:, 0] > 0).astype(np.int64))
SETTINGS = TrainSettings(batch_size=8, steps=6)


def take_step(module, inputs, labels):
    module.zero_grad()
    nn.functional.cross_entropy(module(inputs), labels).backward()
    with torch.no_grad():
        for parameter in module.parameters():
            parameter.sub_(0.1 * parameter.grad)


def iterate(module, batches, _settings):
    for batch in batches:
        take_step(module, *batch)


def call_next(module, batches, _settings):
    remaining = iter(batches)
    for _ in range(len(batches)):
        take_step(module, *next(remaining))


def average_the_third_batch(module, batches, _settings):
    sizes = [len(labels) for number, (_, labels) in enumerate(batches) if number == 2]
    with torch.no_grad():
        module.bias.add_(sum(sizes) / len(sizes))


def build_task(loop=None):
    return TorchTask("tiny", lambda: nn.Linear(4, 2), lambda _: Splits(SHARD, SHARD, SHARD), SETTINGS, train_model=loop)


@pytest.mark.parametrize(
    ("loop", "models", "momentum"),
    [(None, 1, 0), (iterate, 1, 0), (None, 8, 0), (None, 8, 0.9)],
    ids=["plain", "own loop", "stack of perceptrons", "stack"],
)
def test_a_stopped_training_gives_the_model_of_a_shorter_one(loop, models, momentum):
    task = build_task(loop)

    def train(steps):
        settings = replace(SETTINGS, steps=steps, momentum=momentum)
        return task.train_many([task.initial_vector(0)] * models, [SHARD] * models, settings, range(models))

    with stoppable_by([StopSignal(max_steps=2)]):
        stopped = train(6)
    for actual, expected, whole in zip(stopped, train(2), train(6), strict=True):
        assert (actual.steps, whole.steps) == (2, 6)
        np.testing.assert_array_equal(actual.vector, expected.vector)


@pytest.mark.parametrize("loop", [call_next, average_the_third_batch])
def test_a_loop_that_misses_its_batches_after_a_stop_has_no_progress(loop, caplog):
    task = build_task(loop)
    with stoppable_by([StopSignal(max_steps=2)]):
        result = task.train(task.initial_vector(0), SHARD, SETTINGS, 0)
    np.testing.assert_array_equal(result.vector, task.initial_vector(0))
    assert "its progress during the pause is lost" in caplog.text


def test_trainings_in_one_pass_continue_while_one_of_them_is_of_use():
    task = build_task()
    stopped = StopSignal()
    stopped.set()
    with stoppable_by([stopped, StopSignal()]):
        assert task.train(task.initial_vector(0), SHARD, SETTINGS, 0).steps == 6


def test_a_stopped_private_training_reveals_nothing():
    """PRIV-12."""
    task = build_task()
    vector = task.initial_vector(0)
    with stoppable_by([StopSignal(max_steps=1)]):
        np.testing.assert_array_equal(train_privately(task, vector, SHARD, 1.0, Mechanism(1, 1), b"secret"), vector)


@pytest.mark.parametrize(("variable", "trainers", "threads"), [("", 1, 8), ("", 3, 2), ("", 9, 1), ("3,1", 4, 3)])
def test_trainers_share_the_cores_unless_the_operator_names_the_threads(variable, trainers, threads, monkeypatch):
    monkeypatch.setattr(thread_limits, "available_cores", lambda: 8)
    monkeypatch.setenv("OMP_NUM_THREADS", variable)
    assert count_training_threads(trainers) == threads


@pytest.mark.parametrize("variable", ["0", "all"])
def test_invalid_number_of_threads(variable, monkeypatch):
    monkeypatch.setenv("OMP_NUM_THREADS", variable)
    with pytest.raises(UsageError, match="OMP_NUM_THREADS must be a number of threads"):
        count_training_threads(1)
