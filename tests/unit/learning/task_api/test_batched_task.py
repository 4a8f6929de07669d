"""Several models at once: the results of one by one, whichever way a task computes them."""

import dataclasses
from collections.abc import Callable

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from torch import Tensor, nn

from examples.numpy_task import task as numpy_task
from flobc.errors import DataError, UsageError
from flobc.learning.frameworks.pytorch.objectives import Objective
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.frameworks.pytorch.trainer import ModelTrainer
from flobc.learning.frameworks.thread_limits import limit_threads
from flobc.learning.task_api.calls import evaluate_many
from flobc.learning.task_api.capabilities import BatchedTask, has_capability
from flobc.learning.task_api.task import (
    DataSource,
    Evaluation,
    Examples,
    Splits,
    Task,
    TrainResult,
    TrainSettings,
    Vector,
)
from flobc.learning.tasks.models import build_mlp, build_paper_cnn, build_small_cnn
from tests.support.learners import bind, train_many

PIXELS = 16
CLASSES = 3
CLOSE = {"rtol": 1e-3, "atol": 2e-5}


def unavailable(source: DataSource) -> Splits:
    raise AssertionError(f"this task has no data set in {source}")


def build_conv() -> nn.Module:
    return nn.Sequential(
        nn.Unflatten(1, (1, 4, 4)),
        nn.Conv2d(1, 6, 3, padding=1),
        nn.GroupNorm(2, 6),
        nn.ReLU(),
        nn.MaxPool2d(2),
        nn.Flatten(),
        nn.Linear(24, CLASSES),
    )


class Tied(nn.Module):
    """Uses one weight twice, and one that never moves."""

    def __init__(self) -> None:
        super().__init__()
        self.first = nn.Linear(PIXELS, PIXELS)
        self.second = nn.Linear(PIXELS, PIXELS)
        self.second.weight = self.first.weight
        self.scale = nn.Parameter(torch.full((PIXELS,), 0.5), requires_grad=False)
        self.out = nn.Linear(PIXELS, CLASSES)

    def forward(self, features: Tensor) -> Tensor:
        outputs: Tensor = self.out(torch.tanh(self.second(torch.tanh(self.first(features)))) * self.scale)
        return outputs


class Peeking(nn.Module):
    """Branches on a value, which a pass over several models cannot do."""

    def __init__(self) -> None:
        super().__init__()
        self.inner = nn.Linear(PIXELS, CLASSES)

    def forward(self, features: Tensor) -> Tensor:
        outputs: Tensor = self.inner(features)
        return outputs if outputs.sum().item() > 0 else outputs * 2


TOGETHER = {
    "mlp": lambda: build_mlp(PIXELS, (8,), CLASSES),
    "in place": lambda: nn.Sequential(nn.Linear(PIXELS, 8), nn.ReLU(inplace=True), nn.Linear(8, CLASSES), nn.Tanh()),
    "conv": build_conv,
    "tied": Tied,
    "softly": lambda: nn.Sequential(nn.Linear(PIXELS, 8), nn.LayerNorm(8), nn.GELU(), nn.Linear(8, CLASSES)),
}
ALONE = {
    "dropout": lambda: nn.Sequential(nn.Linear(PIXELS, 8), nn.Dropout(0.3), nn.Linear(8, CLASSES)),
    "batch_norm": lambda: nn.Sequential(nn.Linear(PIXELS, 8), nn.BatchNorm1d(8), nn.Linear(8, CLASSES)),
    "peeking": Peeking,
    "large": lambda: nn.Sequential(nn.Linear(PIXELS, 2_000), nn.LayerNorm(2_000), nn.Linear(2_000, CLASSES)),
    "huge perceptron": lambda: build_mlp(PIXELS, (14_000,), CLASSES),
}
TASKS = {name: TorchTask(name, build, unavailable) for name, build in (TOGETHER | ALONE).items()}


@pytest.fixture(autouse=True)
def _one_thread() -> None:
    limit_threads()


def build_shard(count: int, seed: int) -> Examples:
    rng = np.random.default_rng(seed)
    return Examples(rng.standard_normal((count, PIXELS)).astype(np.float32), rng.integers(0, CLASSES, count))


def train_alone(
    task: Task, vectors: list[Vector], shards: list[Examples], training: TrainSettings, seeds: list[int]
) -> list[TrainResult]:
    trainings = zip(vectors, shards, seeds, strict=True)
    return [task.train(vector, shard, training, seed) for vector, shard, seed in trainings]


def require_alike(found: list[TrainResult], wanted: list[TrainResult]) -> None:
    assert len(found) == len(wanted)
    for one, other in zip(found, wanted, strict=True):
        assert one.vector.dtype == np.float32
        np.testing.assert_allclose(one.vector, other.vector, **CLOSE)  # type: ignore[arg-type]
        assert one.examples == other.examples
        assert one.loss == pytest.approx(other.loss, rel=1e-4)


def draw_vectors(task: Task, count: int) -> list[Vector]:
    return [task.initial_vector(seed) for seed in range(count)]


@pytest.mark.parametrize("name", TASKS)
def test_a_task_says_which_models_it_prefers_many_of(name: str) -> None:
    """Not those with state beside the weights, with randomness, with branches on values, or large ones."""
    assert has_capability(TASKS[name], BatchedTask)
    assert bind(TASKS[name], build_shard(8, 0)).prefers_batches == (name in TOGETHER)


@pytest.mark.slow
@pytest.mark.parametrize("name", TASKS)
def test_many_at_once_are_trained_as_one_by_one(name: str) -> None:
    task = TASKS[name]
    counts = [20, 33, 7, 33]
    shards = [build_shard(count, seed) for seed, count in enumerate(counts)]
    vectors = draw_vectors(task, len(counts))
    training = TrainSettings(
        learning_rate=0.05, momentum=0.5, batch_size=8, epochs=2, proximal_mu=0.1, weight_decay=0.01
    )

    before = [vector.copy() for vector in vectors]
    actual = train_many(task, vectors, shards, training, [4, 3, 2, 1])
    require_alike(actual, train_alone(task, vectors, shards, training, [4, 3, 2, 1]))
    assert all(np.array_equal(one, other) for one, other in zip(vectors, before, strict=True))

    again = train_many(task, vectors, shards, training, [4, 3, 2, 1])
    assert [result.vector.tobytes() for result in again] == [result.vector.tobytes() for result in actual]


class Wide(nn.Module):
    """A perceptron that is too large for a stack of gradients. ``middle`` computes with its second layer."""

    def __init__(self, middle: Callable[[nn.Linear, Tensor], Tensor]) -> None:
        super().__init__()
        self.first = nn.Linear(PIXELS, 200)
        self.second = nn.Linear(200, 200, bias=False)
        self.out = nn.Linear(200, CLASSES)
        self.middle = middle

    def forward(self, features: Tensor) -> Tensor:
        outputs: Tensor = self.out(self.middle(self.second, self.first(features).tanh_()))
        return outputs


@pytest.mark.parametrize(
    ("middle", "is_stacked"),
    [
        pytest.param(lambda layer, rows: rows + layer(input=rows).view(-1).view_as(rows), True, id="residual"),
        pytest.param(lambda layer, rows: layer(rows - rows.mean(0)), True, id="examples affect each other"),
        pytest.param(lambda layer, rows: layer(rows) * layer.weight.detach().max(), True, id="reads a weight"),
        pytest.param(lambda layer, rows: layer(layer(rows)), False, id="twice"),
        pytest.param(lambda layer, rows: layer(rows) @ layer.weight, False, id="another use"),
        pytest.param(lambda layer, rows: layer(rows[:, None])[:, 0], False, id="sequence"),
        pytest.param(lambda layer, rows: layer(layer(rows) if len(rows) < 8 else rows), False, id="twice at times"),
    ],
)
def test_a_larger_perceptron_takes_the_steps_of_plain_sgd(
    middle: Callable[[nn.Linear, Tensor], Tensor], is_stacked: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    counts = [20, 12, 18, 12, 10]
    task = TorchTask("wide", lambda: Wide(middle), unavailable)
    shards = [build_shard(count, seed) for seed, count in enumerate(counts)]
    vectors = draw_vectors(task, len(counts))
    training = TrainSettings(learning_rate=0.1, batch_size=8, epochs=2)

    wanted = train_alone(task, vectors, shards, training, counts)
    if is_stacked:
        monkeypatch.setattr(ModelTrainer, "train", None)
    require_alike(train_many(task, vectors, shards, training, counts), wanted)


@pytest.mark.parametrize("setting", ["momentum", "weight_decay", "proximal_mu", "clip_norm"])
@pytest.mark.parametrize("width", [8, 2_000])
def test_a_perceptron_obeys_each_addition_to_sgd(setting: str, width: int) -> None:
    task = TorchTask("perceptron", lambda: build_mlp(PIXELS, (width,), CLASSES), unavailable)
    shards = [build_shard(16, seed) for seed in range(3)]
    vectors = draw_vectors(task, 3)
    training = TrainSettings(batch_size=8, **{setting: 0.3})  # type: ignore[arg-type]
    require_alike(
        train_many(task, vectors, shards, training, [1, 2, 3]), train_alone(task, vectors, shards, training, [1, 2, 3])
    )


def test_a_perceptrons_hook_counts_although_it_changes_nothing_at_first() -> None:
    def build() -> nn.Module:
        module = nn.Sequential(nn.Linear(PIXELS, CLASSES))
        module[0].register_forward_hook(lambda _layer, _inputs, outputs: outputs.clamp(-4, 4))
        return module

    task = TorchTask("hooked", build, unavailable)
    shards = [build_shard(16, seed) for seed in range(2)]
    vectors = draw_vectors(task, 2)
    training = TrainSettings(learning_rate=2.0, batch_size=8, epochs=3)
    require_alike(
        train_many(task, vectors, shards, training, [1, 2]), train_alone(task, vectors, shards, training, [1, 2])
    )


@settings(max_examples=settings().max_examples // 6)
@given(
    counts=st.lists(st.integers(1, 40), min_size=1, max_size=6),
    batch_size=st.integers(1, 12),
    passes=st.sampled_from([(1, None), (3, None), (None, 1), (None, 9)]),
    optimizer=st.sampled_from(["sgd", "adam"]),
    name=st.sampled_from(sorted(TOGETHER)),
)
def test_shards_of_any_lengths(
    counts: list[int], batch_size: int, passes: tuple[int | None, int | None], optimizer: str, name: str
) -> None:
    """Shorter shards end earlier, last batches are shorter: no model sees another batch than it would alone."""
    task = TASKS[name]
    training = TrainSettings(
        optimizer=optimizer,  # type: ignore[arg-type]
        learning_rate=0.02 if optimizer == "sgd" else 0.0005,
        batch_size=batch_size,
        epochs=passes[0],
        steps=passes[1],
    )

    shards = [build_shard(count, seed) for seed, count in enumerate(counts)]
    vectors = draw_vectors(task, len(counts))
    seeds = list(range(len(counts)))
    actual = train_many(task, vectors, shards, training, seeds)
    wanted = train_alone(task, vectors, shards, training, seeds)

    for one, other in zip(actual, wanted, strict=True):
        # Adam turns a gradient that is nothing but rounding into a whole step, so a few values may differ by some.
        far = np.abs(one.vector - other.vector) > 2e-5
        assert far.mean() < (0.05 if optimizer == "adam" else 1e-9)
        assert one.loss == pytest.approx(other.loss, rel=1e-3)


@pytest.mark.parametrize("name", TASKS)
def test_many_at_once_are_scored_as_one_by_one(name: str) -> None:
    task, shard = TASKS[name], build_shard(300, 5)  # more than one batch of evaluation
    vectors = draw_vectors(task, 5)
    actual = evaluate_many(task, vectors, shard)
    for one, other in zip(actual, [task.evaluate(vector, shard) for vector in vectors], strict=True):
        assert one.loss == pytest.approx(other.loss, rel=1e-5)
        assert one.accuracy == pytest.approx(other.accuracy, abs=1e-9)
        assert one.examples == len(shard)
    assert evaluate_many(task, [], shard) == []
    assert task.train_many([], [], TrainSettings(), []) == []


def test_large_examples_are_scored_in_small_batches_by_many_models_too() -> None:
    lengths: list[int] = []

    class Pooling(nn.Linear):
        def forward(self, signals: Tensor) -> Tensor:
            lengths.append(len(signals))
            return super().forward(signals.mean(1, keepdim=True))

    shard = Examples(np.ones((10, 1 << 16), np.float32), np.zeros(10, np.int64))
    task = TorchTask("long", lambda: Pooling(1, 2), lambda _: Splits(shard, shard, shard), TrainSettings(batch_size=4))
    vectors = draw_vectors(task, 3)
    task.evaluate(vectors[0], shard)  # the first call also takes trial steps
    lengths.clear()
    evaluate_many(task, vectors, shard)
    assert lengths == [4, 4, 2]


def test_a_diverged_model_does_not_affect_the_others() -> None:
    task = TASKS["mlp"]
    shards = [build_shard(20, 0), build_shard(20, 1)]
    diverged = np.full_like(task.initial_vector(0), np.inf)
    finite = task.initial_vector(1)
    actual = train_many(task, [diverged, finite], shards, TrainSettings(), [0, 1])
    assert not np.isfinite(actual[0].vector).all()
    np.testing.assert_allclose(actual[1].vector, task.train(finite, shards[1], TrainSettings(), 1).vector, **CLOSE)  # type: ignore[arg-type]


def test_a_custom_loss() -> None:
    own = Objective(
        lambda outputs, labels: (outputs[:, 0] - labels).square().mean(), lambda outputs, labels: labels == 0
    )
    task = TorchTask("own", TOGETHER["mlp"], unavailable, loss=own)
    shards = [build_shard(9, 0), build_shard(12, 1)]
    vectors = draw_vectors(task, 2)
    assert bind(task, shards[0]).prefers_batches
    training = TrainSettings(learning_rate=0.01, batch_size=4)
    require_alike(
        train_many(task, vectors, shards, training, [0, 1]), train_alone(task, vectors, shards, training, [0, 1])
    )


def test_a_task_without_batching_is_called_once_per_model() -> None:
    splits = numpy_task.load(DataSource())
    shards = [splits.train[:50], splits.train[50:]]
    vectors = draw_vectors(numpy_task, 2)
    assert not has_capability(numpy_task, BatchedTask)
    assert not bind(numpy_task, splits.train).prefers_batches

    training = numpy_task.default_settings
    actual = train_many(numpy_task, vectors, shards, training, [1, 2])
    wanted = train_alone(numpy_task, vectors, shards, training, [1, 2])
    assert [result.vector.tobytes() for result in actual] == [result.vector.tobytes() for result in wanted]
    scored: list[Evaluation] = evaluate_many(numpy_task, vectors, splits.test)
    assert scored == [numpy_task.evaluate(vector, splits.test) for vector in vectors]


def test_shipped_networks_that_gain_nothing_are_left_alone() -> None:
    """One draws (dropout), both lay their channels out in a way that a pass over several cannot."""
    for build, shape in ((build_paper_cnn, (1, 28, 28)), (build_small_cnn, (1, 8, 8))):
        task = TorchTask("cnn", build, unavailable, input_shape=shape)
        examples = Examples(np.zeros((4, *shape), np.float32), np.zeros(4, np.int64))
        assert not bind(task, examples).prefers_batches


def test_invalid_examples_are_named() -> None:
    task = TASKS["mlp"]
    shard = build_shard(8, 0)
    task.prefers_many(shard)
    wrong = dataclasses.replace(shard, labels=shard.labels + 99)
    vectors = draw_vectors(task, 2)
    with pytest.raises(DataError, match="labels 99 to 101"):
        train_many(task, vectors, [shard, wrong], TrainSettings(), [0, 1])
    with pytest.raises(DataError, match="labels"):
        evaluate_many(task, vectors, wrong)
    assert bind(task, shard).prefers_batches, "one shard's wrong examples must not switch batching off"
    with pytest.raises(UsageError, match="float32 vector of"):
        train_many(task, [vectors[0], vectors[1][:-1]], [shard, shard], TrainSettings(), [0, 1])
