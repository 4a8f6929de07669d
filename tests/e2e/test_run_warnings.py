"""A run shows no warnings about functions of torch that only FLoBC calls."""

import subprocess
import sys

import pytest

PROGRAM = """
import numpy as np
from torch import nn
from flobc import run
from flobc.learning.task_api.task import Examples, Splits
from flobc.learning.frameworks.pytorch.task import TorchTask

def build_model():
    return nn.Sequential(nn.TransformerEncoderLayer(8, 2, 16, 0.0, batch_first=True), nn.Flatten(), nn.Linear(24, 2))

examples = Examples(np.random.default_rng(0).standard_normal((60, 3, 8), np.float32), np.arange(60) % 2)
test = Examples(-examples.features, examples.labels)
task = TorchTask("attention", build_model, lambda source: Splits(examples, examples, test))
run(task=task, trainers=2, validators=1, rounds=1)
assert task.prefers_many(examples)
"""


@pytest.mark.slow
def test_models_with_attention_are_trained_together_without_a_warning() -> None:
    """This needs a process of its own, because pytest replaces the filters of warnings."""
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
