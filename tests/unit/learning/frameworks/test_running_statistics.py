"""With frozen statistics, trainers, validators and users compute the same function."""

import numpy as np
import pytest
import torch
from torch import nn

from flobc import Examples, Splits, TorchTask, TrainSettings, freeze_statistics

GENERATOR = np.random.default_rng(0)
EXAMPLES = Examples(GENERATOR.normal(5, 3, (16, 4)), GENERATOR.integers(0, 2, 16))
ONE_STEP = TrainSettings(batch_size=16)


def build_task(change):
    def build():
        return change(nn.Sequential(nn.BatchNorm1d(4), nn.Linear(4, 2)))

    return TorchTask("normalised", build, lambda _: Splits(EXAMPLES, EXAMPLES, EXAMPLES))


@pytest.mark.parametrize("is_frozen", [False, True])
def test_only_frozen_statistics_give_one_loss_in_training_scoring_and_use(is_frozen):
    """ROUND-6: validators use frozen statistics as they are."""
    task = build_task(freeze_statistics if is_frozen else lambda module: module)
    kinds = {tensor.name: tensor.kind for tensor in task.model_info().tensors}
    assert kinds["0.weight"] == "train"
    assert kinds["0.running_mean"] == ("frozen" if is_frozen else "buffer")
    first = task.initial_vector(0)
    in_use = pytest.approx(task.evaluate(first, EXAMPLES).loss)
    assert (task.train(first, EXAMPLES, ONE_STEP, seed=0).loss == in_use) == is_frozen
    assert (task.judge_many([first], EXAMPLES)[0].loss == in_use) == is_frozen


def test_the_gradients_of_single_examples_add_up_to_the_step():
    """PRIV-12: with frozen statistics, no example changes the gradient of another one."""
    task = build_task(freeze_statistics)
    task.require_gradients()
    first = task.initial_vector(0)
    mean = np.concatenate(list(task.iterate_gradients(first, EXAMPLES))).mean(0)
    trained = task.train(first, EXAMPLES, ONE_STEP, seed=0).vector
    np.testing.assert_allclose(first - trained, ONE_STEP.learning_rate * mean, atol=1e-5)


def test_statistics_that_change_although_they_are_not_tracked_are_still_sent():
    def build():
        layer = nn.InstanceNorm1d(2, track_running_stats=True)
        layer.track_running_stats = False
        return nn.Sequential(nn.Unflatten(1, (2, 2)), layer, nn.Flatten(), nn.Linear(4, 2))

    module = build()
    module(torch.ones(1, 4))
    assert module[1].running_mean.any()
    task = TorchTask("instances", build, lambda _: Splits(EXAMPLES, EXAMPLES, EXAMPLES))
    assert {tensor.name: tensor.kind for tensor in task.model_info().tensors}["1.running_mean"] == "buffer"
