"""A task runs no library's loop by itself, and says what to write instead. ``test_scripts.py`` tests these loops."""

from dataclasses import replace
from importlib import import_module

import numpy as np
import pytest
import torch
from torch import nn

from flobc import Examples, Splits, TorchTask, TrainSettings, UsageError, run

pytestmark = pytest.mark.slow

ROWS = np.random.default_rng(0).standard_normal((24, 4), np.float32)
TABLE = Examples(ROWS, (ROWS[:, 0] > 0).astype(int))


def load(_source):
    return Splits(TABLE, TABLE, TABLE)


def test_invalid_keras_model_layer_or_loss(monkeypatch, tmp_path):
    monkeypatch.setenv("KERAS_BACKEND", "torch")
    monkeypatch.setenv("KERAS_HOME", str(tmp_path))
    keras = import_module("keras")
    for build, loss in (
        (lambda: keras.Sequential([keras.Input([4]), keras.layers.Dense(2)]), "mse"),
        (lambda: nn.Sequential(nn.Linear(4, 2), keras.layers.Dropout(0.5)), "mse"),
        (lambda: nn.Linear(4, 1), keras.losses.Poisson()),
        (lambda: nn.Linear(4, 1), keras.losses.poisson),
    ):
        with pytest.raises(UsageError, match=r"callbacks=\[flobc.federate"):
            TorchTask("old", build, load, loss=loss).model_info()


@pytest.mark.parametrize("package", ["lightning", "pytorch_lightning"])
def test_a_lightning_module_trains_only_with_train_model_and_without_batch_hooks(package):
    lightning = import_module(package)

    class Module(nn.Linear, lightning.LightningModule):
        def training_step(self, batch):
            return nn.functional.cross_entropy(self(batch[0]), batch[1])

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.3, momentum=0.5)

    def train_model(model, batches, _settings):
        lightning.Trainer(max_epochs=1, accelerator="cpu", barebones=True).fit(model, batches)

    settings = TrainSettings(batch_size=8)
    task = TorchTask("own", lambda: Module(4, 2), load, settings, train_model=train_model)
    plain = TorchTask("plain", lambda: nn.Linear(4, 2), load, replace(settings, learning_rate=0.3, momentum=0.5))
    options = {"rounds": 2, "trainers": 1, "validators": 1, "workers": 1, "preset": "fedavg", "codec": "float32"}
    np.testing.assert_allclose(run(task=task, **options).vector, run(task=plain, **options).vector, atol=1e-5)

    with pytest.raises(UsageError, match=r"LightningModule.*flobc.federate\(trainer\).*train_model"):
        run(task=replace(task, train_model=None), **options)
    Module.on_after_batch_transfer = lambda _, batch, __: batch
    with pytest.raises(UsageError, match=r"skip Module\.on_after_batch_transfer"):
        run(task=replace(task), **options)
