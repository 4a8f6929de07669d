"""A run names a cause only if it has evidence for it."""

from dataclasses import replace

import pytest

import flobc
from examples.numpy_task import task
from flobc.cli.run_execution import list_warnings
from flobc.learning.task_api.small_shards import describe_small_shards

RUN = {"task": task, "trainers": 3, "validators": 1, "workers": 1}


def test_a_run_whose_updates_change_nothing_says_only_that():
    result = flobc.run(**RUN, rounds=2, learning_rate=1e-30)
    (warning,) = list_warnings(result)
    assert warning.startswith("The updates change nothing: from round 1 on")
    assert result.advice == [warning]
    assert "change nothing" not in " ".join(list_warnings(flobc.run(**RUN, rounds=2)))


def test_a_last_model_that_tests_better_than_the_validators_choice_is_known():
    result = flobc.run(**RUN, rounds=3)
    assert (result.best_height, result.better_tested) == (2, [3])
    worse_tests = result.tests | {3: replace(result.tests[3], loss=9.0)}
    assert replace(result, tests=worse_tests).better_tested == []


@pytest.mark.parametrize(
    ("kind", "size", "is_named"), [("variance", 3, True), ("variance", 4, False), ("train", 1, False)]
)
def test_only_a_tiny_shard_of_a_model_with_running_variances_is_named(kind, size, is_named):
    warning = describe_small_shards(["train", kind], {"shard 0": 100, "shard 1": size})
    assert (f"but shard 1 has {size} example" in (warning or "")) == is_named


@pytest.mark.slow
def test_a_shard_of_one_example_is_named_before_batchnorm_fails(caplog):
    from torch import nn  # noqa: PLC0415 - the other tests need no torch

    def build():
        return nn.Sequential(nn.Flatten(), nn.BatchNorm1d(64), nn.Linear(64, 10))

    normalised = flobc.TorchTask("normalised", build, flobc.get_task("digits").load)
    with pytest.raises(flobc.DataError):
        flobc.run(task=normalised, trainers=10, validators=1, partition="quantity:0.1", rounds=1, workers=1)
    assert "The model has BatchNorm, but training shard" in caplog.text
