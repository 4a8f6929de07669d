"""A model that an export would not reproduce is named before the first round. A frozen base exists once."""

import random
from functools import partial
from pathlib import Path

import numpy as np
import pytest
import torch
from torch import nn

from flobc import Examples, Splits, TorchTask, TrainSettings, run
from flobc.errors import UsageError
from flobc.learning.task_api.model_spec import build_model_spec
from flobc.learning.user_code.task_code import find_task_code

ROWS = Examples(np.random.default_rng(0).normal(size=(16, 8)), np.arange(16) % 2)


class Scaled(nn.Linear):
    """Like a new adapter, it hides its constant until it is trained."""

    def __init__(self, add_scale):
        super().__init__(8, 2)
        nn.init.zeros_(self.weight)
        add_scale(self)

    def forward(self, inputs):
        return super().forward(inputs * torch.as_tensor(self.scale).float())


def build_task(build):
    return TorchTask("own", build, lambda _: Splits(ROWS, ROWS, ROWS))


@pytest.mark.parametrize(
    ("add_scale", "is_lost"),
    [
        (lambda layer: setattr(layer, "scale", torch.rand(8)), True),
        (lambda layer: setattr(layer, "scale", np.random.default_rng().random(8)), True),
        (lambda layer: setattr(layer, "scale", random.sample(range(8), 8)), True),
        (lambda layer: layer.register_buffer("scale", torch.rand(8), persistent=False), True),
        (lambda layer: layer.register_buffer("scale", torch.rand(8)), False),
        (lambda layer: vars(layer).update(scale=torch.arange(8), unused=torch.rand(8)), False),
    ],
)
def test_a_random_constant_outside_the_state_dict_is_named(add_scale, is_lost, caplog):
    task = build_task(lambda: Scaled(add_scale))
    task.rehearse_export(build_model_spec(task.model_info(), 64), None)
    assert ("other values in scale." in caplog.text) == ("incomplete" in caplog.text) == is_lost


@pytest.mark.slow
def test_invalid_constant_that_each_import_draws_anew(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("flobc.preparation.genesis_builder.find_task_code", find_task_code)  # undoes conftest.py
    Path("drawn_at_import.py").write_text(
        "import numpy as np\n"
        "from tests.unit.learning.frameworks.test_export_rehearsal import Scaled, build_task\n"
        "SCALE = 10 ** np.random.default_rng().uniform(0, 30)\n"
        "task = build_task(lambda: Scaled(lambda layer: setattr(layer, 'scale', SCALE)))\n"
    )
    with pytest.raises(UsageError, match=r"in a new process, its outputs differ .* other values in scale"):
        run(task="drawn_at_import.py", trainers=2, validators=1, rounds=1, directory="run")
    assert not Path("run/genesis").exists()


def test_the_users_own_layers_keep_their_weights():
    layer = nn.Linear(8, 2)
    before = layer.weight.tolist()
    task = build_task(lambda: nn.Sequential(layer))
    task.rehearse_export(build_model_spec(task.model_info(), 64), None)
    assert layer.weight.tolist() == before


def build_tuned(kind):
    module = nn.Sequential(nn.Linear(8, 8).requires_grad_(False), nn.Linear(8, 2))
    if kind == "closure":
        module[0].register_forward_hook(lambda _layer, _inputs, outputs: outputs * module[1].weight[0])
    if kind == "moving":
        module[0].register_forward_hook(lambda layer, _inputs, outputs: outputs + layer.bias.add_(layer.training))
    return module


@pytest.mark.parametrize("kind", ["plain", "closure", "moving"])
def test_sharing_a_base_changes_no_result(kind, monkeypatch):
    def train():
        builds = []
        task = build_task(lambda: builds.append(kind) or build_tuned(kind))
        vector = task.train(task.initial_vector(0), ROWS, TrainSettings(steps=3), 1).vector
        count = len(builds)
        task.restore_model(vector, build_model_spec(task.model_info(), 64))[0].weight.zero_()  # as merging would
        tensors = build_model_spec(task.model_info(), 64).tensors
        return (tensors, vector.tolist(), task.evaluate(vector, ROWS)), count

    expected, _ = train()
    monkeypatch.setattr("flobc.learning.frameworks.pytorch.model_factory._LARGE_BASE", 1)
    monkeypatch.setattr("flobc.learning.frameworks.pytorch.model_factory.free_modules", lambda: None)  # it takes long
    found, builds = train()
    assert found == expected
    assert (builds == 1) == (kind == "plain")


@pytest.mark.parametrize("has_data", [True, False])
def test_a_rehearsal_that_fails_warns_unless_data_is_missing(has_data, tmp_path, caplog):
    task = TorchTask(
        "own", lambda: nn.Linear(3, 2), lambda _: Splits(ROWS, ROWS, ROWS) if has_data else np.load(tmp_path / "absent")
    )
    with caplog.at_level("INFO", "flobc"):
        task.rehearse_export(build_model_spec(task.model_info(), 64), None)
    levels = [each.levelname for each in caplog.records if "cannot be rehearsed" in each.message]
    assert levels == ["WARNING" if has_data else "INFO"]


def test_invalid_base_of_8_bits():
    with pytest.raises(UsageError, match="load_in_8bit"):
        build_task(lambda: type("Linear8bitLt", (nn.Linear,), {})(8, 2)).model_info()


def test_a_constant_outside_the_state_dict_has_a_digest():
    """CHAIN-19"""

    def describe(scale):
        add_scale = partial(nn.Module.register_buffer, name="scale", tensor=torch.full([8], scale), persistent=False)
        return build_model_spec(build_task(lambda: Scaled(add_scale)).model_info(), 64)

    assert describe(2.0) == describe(2.0000002) != describe(2.01)
