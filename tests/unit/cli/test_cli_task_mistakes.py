"""Whatever a person's own task raises becomes one sentence that names the line."""

import re

import pytest

from flobc.cli.main import main

TASK = """
import numpy as np
from flobc.learning.task_api.task import Evaluation, Examples, ModelInfo, Splits, TensorInfo, TrainResult, TrainSettings

class Task:
    name, default_settings = "own", TrainSettings()
    def model_info(self):
        return ModelInfo((TensorInfo("weights", (4,), "float32", "train"),))
    def initial_vector(self, seed):
        return np.zeros(4, np.float32)
    def load(self, source):
        examples = Examples(np.zeros((60, 4), np.float32), np.arange(60) % 2)
        return Splits(examples, examples, examples)
    def train(self, vector, examples, settings, seed):
        return TrainResult(vector + 1, len(examples), 1.0)
    def evaluate(self, vector, examples):
        return Evaluation(1.0, 0.5, len(examples))

def fail(*arguments):
    raise LookupError("no label")

task = Task()
"""


@pytest.mark.parametrize("method", ["model_info", "initial_vector", "load", "train", "evaluate"])
def test_invalid_tasks_are_reported_with_their_line(method, tmp_path, monkeypatch, capsys):
    module = f"own_{method}"
    (tmp_path / f"{module}.py").write_text(f"{TASK}task.{method} = fail\n")
    monkeypatch.chdir(tmp_path)
    given = ["run", "--quiet", "--task", f"{module}:task", "--rounds", "1", "--trainers", "1", "--validators", "1"]
    assert main([*given, "--dir", str(tmp_path / "run")]) == 2
    err = capsys.readouterr().err
    assert re.fullmatch(rf"flobc: The task's own code failed \(LookupError: no label, .*{module}.py:20\)\.\n", err)
