"""A run names a cause only if it has evidence for it."""

from dataclasses import replace

import pytest

import flobc
from examples.numpy_task import task
from flobc.adapters.filesystem.key_files import create_key_file
from flobc.cli.run_execution import list_warnings
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.small_shards import describe_small_shards
from flobc.preparation.genesis_builder import prepare_chain
from flobc.runtime.settings import TrainerSettings, ValidatorSettings
from flobc_trainer import task_setup
from flobc_validator import scoring_worker
from tests.support.settings import make_settings

RUN = {"task": task, "trainers": 3, "validators": 1, "workers": 1}


def test_a_run_whose_updates_change_nothing_says_only_that():
    result = flobc.run(**RUN, rounds=2, learning_rate=1e-30)
    (warning,) = list_warnings(result)
    assert warning.startswith("The updates change nothing: from round 1 on")
    assert result.advice == [warning]
    assert "change nothing" not in " ".join(list_warnings(flobc.run(**RUN, rounds=2)))


def test_updates_that_cannot_be_decoded_are_not_said_to_change_nothing():
    warnings = " ".join(list_warnings(flobc.run(**RUN, rounds=12, attack="nan@1")))
    assert "change nothing" not in warnings
    assert "could not decode" in warnings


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


@pytest.mark.slow
@pytest.mark.parametrize(("shards", "is_named"), [(2, False), (6, True)])
def test_a_trainer_and_a_validator_name_their_own_tiny_shard(shards, is_named, tmp_path, monkeypatch, caplog):
    from torch import nn  # noqa: PLC0415 - the other tests need no torch

    def load(source):
        examples = flobc.get_task("digits").load(source).train[:12]
        return flobc.Splits(examples, examples, examples)

    small = flobc.TorchTask("small", lambda: nn.Sequential(nn.Flatten(), nn.BatchNorm1d(64), nn.Linear(64, 10)), load)
    genesis = prepare_chain(make_settings(small, trainers=1, validators=1), as_workload(small)).genesis
    for service, limit in ((task_setup, "limit_threads"), (scoring_worker, "prepare_worker")):
        monkeypatch.setattr(service, "get_agreed_workload", lambda *_, **__: as_workload(small))
        monkeypatch.setattr(service, limit, lambda: None)  # it would limit this process's threads

    create_key_file(tmp_path / "key")
    given = {"genesis": tmp_path, "data": tmp_path, "kafka": "nowhere:1", "index": 1, "shards": shards}
    task_setup.load_task(genesis, TrainerSettings(**given, key="key", ledgers="nowhere:2"), 1)
    scoring_worker._load_worker(ValidatorSettings(**given, key=tmp_path / "key"), genesis)
    for part in ("training", "validation"):
        assert (f"BatchNorm, but {part} shard 1 has 2 examples" in caplog.text) == is_named
