"""A user's own training loop, in a function or in a subclass, is the one that trains."""

import copy
import math
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy

from flobc import run
from flobc.errors import UsageError
from flobc.learning.data.partitioning import split_three_ways
from flobc.learning.frameworks.pytorch.personalized_task import PersonalizedTask
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.frameworks.thread_limits import limit_threads
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.privacy.dp_sgd import require_gradients
from flobc.learning.task_api.calls import describe_lost_capabilities, evaluate_many, judge_many, measure
from flobc.learning.task_api.task import Evaluation, Examples, TrainResult, TrainSettings
from flobc.preparation.resolve import resolve
from tests.support.learners import bind, train_many
from tests.support.selection import slow_except

SETTINGS = TrainSettings(learning_rate=0.01, batch_size=16, epochs=2)


@pytest.fixture(autouse=True)
def _one_thread():
    limit_threads()


def load(source):
    rng = np.random.default_rng(source.seed)
    labels = np.arange(300) % 3
    rows = 2 * np.eye(6)[labels] + 0.5 * rng.standard_normal((300, 6))
    return split_three_ways(Examples(rows.astype(np.float32), labels), validation=60, test=60)


def build():
    return nn.Sequential(nn.Linear(6, 16), nn.ReLU(), nn.Dropout(0.2), nn.Linear(16, 3))


def accumulate(model, batches, settings):
    """Use an optimizer and a schedule of torch, and take one step for every two batches."""
    optimizer = torch.optim.NAdam(model.parameters(), lr=settings.learning_rate)
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.05, total_steps=len(batches) // 2)
    for number, (inputs, labels) in enumerate(batches, start=1):
        loss = cross_entropy(model(inputs + 0.1 * torch.randn(inputs.shape)), labels)
        loss.backward()
        if number % 2 == 0:
            optimizer.step()
            optimizer.zero_grad()
            schedule.step()


@pytest.mark.parametrize("other_workers", slow_except([1, 2], 1))
def test_a_custom_training_loop_learns_and_is_reproducible(other_workers):
    task = TorchTask("own", build, load, SETTINGS, train_model=accumulate)
    heads = []
    for workers in (1, other_workers):
        result = run(task=task, trainers=3, rounds=3, workers=workers, task_noise="seeded")
        assert result.test_accuracy > 0.9
        assert all(row["accepted"] == 3 for row in result.history)
        heads.append(result.history[-1]["loss"])
        assert result.verify().complete
    assert heads[0] == heads[1]


def test_other_threads_and_earlier_calls_do_not_disturb_the_loop():
    task = TorchTask("own", build, load, train_model=accumulate)
    examples = build_examples()

    def train(seed):
        return task.train(task.initial_vector(0), examples, SETTINGS, seed).vector.tobytes()

    alone = [train(seed) for seed in range(4)]
    assert len(set(alone)) == 4
    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(train, range(4))) == alone


def build_examples():
    return Examples(np.random.default_rng(0).standard_normal((40, 6)).astype(np.float32), np.arange(40) % 3)


@pytest.mark.parametrize("dtype", [torch.float32, torch.float64, torch.bfloat16])
def test_the_loop_equals_plain_torch_for_every_dtype(dtype):
    def descend(model, batches, settings):
        for inputs, labels in batches:
            cross_entropy(model(inputs), labels).backward()
        with torch.no_grad():
            for parameter in model.parameters():
                parameter.sub_(settings.learning_rate * parameter.grad)

    model = nn.Linear(6, 3).to(dtype)
    task = TorchTask("plain", lambda: model, load, train_model=descend)
    examples = build_examples()
    start = task.initial_vector(0)
    settings = TrainSettings(learning_rate=0.5, batch_size=40, epochs=1)

    first = task.train(start, examples, settings, 0)
    assert math.isnan(first.loss)
    assert first.vector.tobytes() == task.train(start, examples, settings, 0).vector.tobytes()  # no gradient is left

    cross_entropy(model(torch.from_numpy(examples.features).to(dtype)), torch.from_numpy(examples.labels)).backward()
    wanted = [(each - 0.5 * each.grad).detach().float().flatten() for each in model.parameters()]
    np.testing.assert_allclose(first.vector, torch.cat(wanted).numpy(), atol=0.01 if dtype == torch.bfloat16 else 1e-6)


def test_a_loop_may_freeze_weights_for_one_training():
    def train_head(model, batches, settings):
        model[0].requires_grad_(settings.round != 1)
        optimizer = torch.optim.SGD([each for each in model.parameters() if each.requires_grad], settings.learning_rate)
        for inputs, labels in batches:
            optimizer.zero_grad()
            cross_entropy(model(inputs), labels).backward()
            optimizer.step()

    task = TorchTask("head", lambda: nn.Sequential(nn.Linear(6, 4), nn.Linear(4, 3)), load, train_model=train_head)
    start = task.initial_vector(0)
    for number, moves in ((1, False), (2, True)):
        actual = task.train(start, build_examples(), replace(SETTINGS, round=number), 0).vector
        assert (actual[:28] != start[:28]).any() == moves
        assert (actual[28:] != start[28:]).any()


def test_invalid_loop_that_trains_a_frozen_tensor():
    def build_frozen():
        model = nn.Sequential(nn.Linear(6, 4), nn.Linear(4, 3))
        model[0].requires_grad_(False)
        return model

    def thaw(model, batches, settings):
        with torch.no_grad():
            model[0].weight += 1

    task = TorchTask("thawed", build_frozen, load, train_model=thaw)
    with pytest.raises(UsageError, match=r"changes the tensor 0\.weight, .* requires_grad=True"):
        task.train(task.initial_vector(0), build_examples(), SETTINGS, 0)


def test_invalid_loop_that_trains_a_copy():
    def train_copy(model, batches, settings):
        accumulate(copy.deepcopy(model), batches, settings)

    task = TorchTask("copied", build, load, train_model=train_copy)
    with pytest.raises(UsageError, match=r"changed no weight.* not a copy"):
        task.train(task.initial_vector(0), build_examples(), SETTINGS, 0)


class Replaced(TorchTask):
    """Trains and scores with its own methods."""

    def train(self, vector, examples, settings, seed):
        return TrainResult(vector + 1, len(examples), 0.0)

    def evaluate(self, vector, examples):
        return Evaluation(float(vector[0]), 0.25, len(examples))


def test_a_subclass_is_told_what_it_loses_before_it_trains(caplog):
    class Measured(Replaced):
        def measure(self, vector, examples):
            return {"loss": 0.0}

    resolve({}, as_workload(Measured("measured", lambda: nn.Linear(6, 3), load)))
    training, scoring = (message for message in caplog.messages if message.startswith("The task measured replaces"))
    assert "(train_many)" in training
    assert "(evaluate_with_metric)" in scoring
    assert "(measure)" not in scoring


def test_a_task_that_replaces_nothing_of_its_own_loses_nothing():
    class Named(PersonalizedTask):
        pass

    assert describe_lost_capabilities(TorchTask("plain", lambda: nn.Linear(6, 3), load)) == []
    assert describe_lost_capabilities(Named("named", lambda: nn.Linear(6, 3), load, local_layers=("bias",))) == []


def test_methods_that_a_subclass_replaces_are_used():
    task = Replaced("replaced", lambda: nn.Linear(6, 3), load)
    examples = build_examples()
    vectors = [task.initial_vector(seed) for seed in range(2)]
    assert not bind(task, examples).prefers_batches
    results = train_many(task, vectors, [examples] * 2, SETTINGS, [0, 1])
    assert all((result.vector == vector + 1).all() for result, vector in zip(results, vectors, strict=True))
    wanted = [task.evaluate(vector, examples) for vector in vectors]
    assert evaluate_many(task, vectors, examples) == judge_many(task, vectors, examples) == wanted
    assert measure(task, vectors[0], examples)["accuracy"] == 0.25


@pytest.mark.parametrize("kind", [Replaced, TorchTask])
def test_invalid_privacy_with_a_custom_training_loop(kind):
    task = kind("own", lambda: nn.Linear(6, 3), load, train_model=None if kind is Replaced else accumulate)
    with pytest.raises(UsageError, match="its own training loop"):
        require_gradients(task)
