"""What FLoBC checks and counts inside a script's process."""

import math
from importlib import import_module
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, Subset, SubsetRandomSampler, TensorDataset

from flobc import UsageError, common_classes
from flobc.learning.frameworks.script.batches import count_examples, count_validation
from flobc.learning.frameworks.script.example_digests import digest_examples
from flobc.learning.frameworks.script.label_maps import read_classes
from flobc.learning.frameworks.script.optimizers import Stages
from flobc.learning.frameworks.script.ranks import Ranks
from flobc.learning.frameworks.script.weights import Weights


@pytest.mark.parametrize("first", [0, False, math.inf, math.nan])
def test_a_buffer_that_is_not_exchanged_must_keep_its_value(first, tmp_path):
    model = nn.Sequential(nn.Linear(2, 2), nn.BatchNorm1d(2))
    model.register_buffer("mark", torch.tensor(first))
    weights = Weights(model, Ranks())
    weights.store(tmp_path / "vector", is_trained=False)
    model(torch.randn(4, 2))
    weights.store(tmp_path / "vector", is_trained=True)

    model.mark = torch.ones_like(model.mark)
    with pytest.raises(UsageError, match="changes the buffer mark"):
        weights.store(tmp_path / "vector", is_trained=True)


@pytest.mark.slow
def test_a_loader_of_ready_batches_is_not_counted_by_its_length():
    loader = torch.utils.data.DataLoader([torch.zeros(8, 2)] * 3, batch_size=None)
    with pytest.raises(UsageError, match="training=NUMBER"):
        count_examples(loader, "training")
    assert count_validation(loader, seen=24) == 24
    assert count_validation(torch.utils.data.DataLoader(range(30), batch_size=8, drop_last=True), seen=24) == 30


@pytest.mark.slow
def test_keras_counts_examples_and_neither_inputs_nor_batches(monkeypatch):
    monkeypatch.setenv("KERAS_BACKEND", "torch")
    keras = pytest.importorskip("keras")
    join = import_module("flobc.learning.frameworks.script.keras_loop").join
    rows = np.ones((10, 1), np.float32)

    class Batches(keras.utils.PyDataset):
        def __len__(self):
            return 3

        def __getitem__(self, index):
            return ((rows[4 * index : 4 * index + 4],) * 2,) * 2

    inputs = [keras.Input([1]), keras.Input([1])]
    model = keras.Model(inputs, [keras.layers.Dense(1)(each) for each in inputs])
    model.compile("sgd", ["mse", "mse"])
    for validation in (([rows, rows], [rows, rows]), Batches()):
        callback = join(exchange := Mock(), model, training=[rows[:7], rows[:7]], validation=validation)
        callback.set_model(model)
        callback.set_params({"epochs": 1, "steps": None})
        callback.on_train_begin()
        [loop] = exchange.begin.call_args.args
        assert (loop.examples, loop.evaluate()[1:]) == (7, (10, 10))
    with pytest.raises(UsageError, match="training=NUMBER"):
        join(exchange, model, training=Batches(), validation=Batches())


@pytest.mark.parametrize(
    ("steps", "counted"), [("aabbcc", "aabbcc"), ("bbabba", "aa"), ("abababa", "abaaa"), ("babcbc", "acc")]
)
def test_steps_of_a_later_stage_count_but_not_those_of_an_optimizer_that_takes_turns(steps, counted):
    optimizers = {name: Mock() for name in "abc"}
    stages = Stages(optimizers["a"])
    assert "".join(name for name in steps if stages.note_step(optimizers[name])) == counted


def test_examples_have_the_same_digests_in_any_container():
    inputs = torch.randn(6, 3)
    labels = torch.arange(6)
    dataset = TensorDataset(inputs, labels)
    expected = digest_examples(inputs)[2:4]
    assert len(set(expected)) == 2
    for data in (
        [{"labels": labels[2:4], "pixels": inputs[2:4]}],
        (inputs[2:4].numpy(), labels[2:4].numpy()),
        DataLoader(Subset(dataset, [2, 3]), shuffle=True),
        DataLoader(dataset, sampler=SubsetRandomSampler([3, 2])),
    ):
        assert digest_examples(data) == expected


def test_a_random_transform_is_not_taken_for_another_split():
    class Noisy(TensorDataset):
        def __getitem__(self, index):
            return np.random.default_rng().random(3)

    first, again, other = (digest_examples(Subset(Noisy(torch.ones(3)), rows)) for rows in ([0, 1], [0, 1], [0, 2]))
    assert first == again != other


def test_folders_get_the_common_numbers_and_an_unknown_class_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr("__main__.__file__", str(tmp_path / "train.py"), raising=False)
    (tmp_path / "train.common.json").write_text('{"classes": {"pets": ["cat", "dog", "eel"]}}')
    train, held_out = (SimpleNamespace(class_to_idx={name: 0}, samples=[("file", 0)]) for name in ("eel", "dog"))
    with pytest.raises(UsageError, match="the class 'dog'"):
        read_classes(Subset(train, [0]), held_out)

    common_classes("pets", train, held_out)
    assert (train.samples, held_out.targets) == ([("file", 2)], [1])
    assert read_classes(train, held_out) == {"cat": 0, "dog": 1, "eel": 2}
    with pytest.raises(UsageError, match="'fox' is not among the pets"):
        common_classes("pets", np.array(["cat", "fox"]))
