"""Encoding an update changes nothing that the task has returned."""

from collections.abc import Callable
from dataclasses import replace

import numpy as np
import pytest

from flobc.errors import UsageError
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.task import DataSource, Examples, TrainResult, TrainSettings, Vector
from flobc.learning.tasks import get_task
from flobc.node.local_update import TrainedUpdate, Training, UpdateCoding, finish_training, train_updates
from flobc.preparation.genesis_builder import prepare_chain
from tests.support.learners import bind
from tests.support.settings import make_settings

SETTINGS = make_settings(task="synthetic:parameters=1000", chunk_size=300)
TRIVIAL = get_task(SETTINGS.task)
PREPARED = prepare_chain(SETTINGS, as_workload(TRIVIAL))
BASE = PREPARED.initial_model
TRAINING = Training(
    b"", None, bind(TRIVIAL, TRIVIAL.load(DataSource()).train), TrainSettings(), 0, encodes=True, ahead=True
)


class Halving:
    """A task that halves the model. It keeps what ``keep`` returns for its result."""

    name = "halving"
    default_settings = TRAINING.settings
    model_info = PREPARED.workload.model_info

    def __init__(self, keep: Callable[[TrainResult], object] = lambda _: None) -> None:
        self._keep = keep

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        result = TrainResult(vector / 2, len(examples), 0.0)
        self.kept = self._keep(result)
        return result


def train(task: object) -> TrainedUpdate:
    training = replace(TRAINING, learner=bind(task, TRAINING.learner.examples), continues=False)
    return train_updates(UpdateCoding(PREPARED.genesis), BASE, BASE, [training])[0]


@pytest.mark.parametrize(
    ("keep", "read"),
    [
        pytest.param(lambda result: result, lambda kept: kept.vector, id="the result"),
        pytest.param(lambda result: result.vector, np.asarray, id="the vector"),
        pytest.param(lambda result: result.vector[:], np.asarray, id="a view"),
        pytest.param(lambda result: result.vector.data, np.asarray, id="a buffer"),
    ],
)
def test_a_task_may_keep_what_it_has_trained(keep, read) -> None:
    """Methods such as MOON compare the next local model with the previous one."""
    task = Halving(keep)
    train(task)
    assert np.array_equal(read(task.kept), BASE / 2)


def test_a_task_may_return_a_view_of_its_own_weights() -> None:
    weights = BASE / 2

    class Viewing:
        name = "viewing"
        default_settings = TRAINING.settings
        model_info = PREPARED.workload.model_info

        def train(self, *_: object) -> TrainResult:
            return TrainResult(weights[:], 1, 0.0)

    train(Viewing())
    assert np.array_equal(weights, BASE / 2)


class Several:
    """A task whose ``train_many`` keeps the list that it returns."""

    default_settings = TRAINING.settings
    model_info = PREPARED.workload.model_info
    name, prefers_many, evaluate_many = "several", None, None

    def __init__(self, count: int) -> None:
        self.results = [TrainResult(BASE / 2, 1, 0.0) for _ in range(count)]

    def train(self, *_: object) -> TrainResult:
        raise NotImplementedError

    def train_many(self, *_: object) -> list[TrainResult]:
        return self.results


def test_a_task_may_keep_the_list_of_its_results() -> None:
    task = Several(1)
    train(task)
    assert np.array_equal(task.results[0].vector, BASE / 2)


@pytest.mark.parametrize("count", [0, 2])
def test_invalid_number_of_results_is_named(count: int) -> None:
    with pytest.raises(UsageError, match=f"several trained {count} models instead of 1"):
        train(Several(count))


def test_a_method_of_a_task_is_never_called_for_its_name_alone() -> None:
    class Named(Halving):
        def train_updates(self) -> None:
            pytest.fail("no capability declares this method")

    assert train(Named()).update is not None


def test_an_update_that_will_be_masked_is_not_rounded_before() -> None:
    """MASK-7."""
    genesis = PREPARED.genesis
    coding = UpdateCoding(replace(genesis, params=replace(genesis.params, secure_aggregation=True)))
    vector = np.random.default_rng(0).normal(size=len(BASE)).astype(np.float32)
    update = finish_training(coding, BASE, TRAINING, vector, BASE).update
    assert update is not None
    assert update.chunks == ((vector - BASE).tobytes(),)
    vector[-1] = np.nan
    assert finish_training(coding, BASE, TRAINING, vector, BASE).update is None
