"""``from flobc import run``, as a data scientist calls it."""

import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import torch
from sklearn.datasets import load_diabetes
from torch import nn

from flobc import run
from flobc.errors import UsageError
from flobc.learning.data.partitioning import split_three_ways
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.task_api.task import DataSource, Examples, Splits, TrainSettings
from flobc.protocol.blocks import FACTOR_ONE

ATTACKED = {"task": "digits:softmax", "trainers": 5, "rounds": 3, "attack": "sign_flip:factor=3@0.2"}


def load_sick(source: DataSource) -> Splits:
    features, targets = load_diabetes(return_X_y=True)
    examples = Examples(10 * features.astype(np.float32), (targets / 100).astype(np.float32))
    return split_three_ways(examples, 88, 88)


REGRESSION = TorchTask("sick", lambda: nn.Linear(10, 1), load_sick, TrainSettings(learning_rate=0.1), loss="mse")


@pytest.mark.slow
def test_an_attacked_run_in_memory() -> None:
    rows: list[dict[str, object]] = []
    result = run(**ATTACKED, callbacks=rows.append)  # type: ignore[arg-type]
    assert rows == result.history
    assert [row["height"] for row in rows] == [1, 2, 3]
    assert rows[-1]["accuracy"] == result.test_accuracy > 0.7  # type: ignore[operator]
    assert {row["trainer"] for row in result.updates if row["attack"] == "sign_flip"} == {4}
    assert min(result.trust, key=lambda trainer: result.trust[trainer]) == 4

    weights = [row["weight"] for row in result.updates if row["height"] == 2]
    clips = [item.clip / FACTOR_ONE for item in result.blocks[1].body.decisions]  # the attacker's update is shortened
    assert np.divide(weights, clips).sum() == pytest.approx(1, abs=1e-5)
    assert [row["trust"] for row in result.updates if row["height"] == 3 and row["trainer"] == 4] == [result.trust[4]]

    report = result.verify()
    assert (report.complete, report.recomputed) == (True, (1, 2, 3))


def test_the_model_predicts(tmp_path: Path) -> None:
    result = run(task=REGRESSION, trainers=3, rounds=4, directory=tmp_path / "run")
    test = REGRESSION.load(DataSource()).test
    with torch.no_grad():
        predicted = result.model(torch.from_numpy(test.features))[:, 0].numpy()
    assert np.mean((predicted - test.labels) ** 2) == pytest.approx(result.tests[4].loss, rel=1e-5)
    assert list(result.tests[4].metrics) == ["r2"]
    assert result.test_accuracy is None
    assert "test r2 0." in repr(result)
    assert result.verify().complete


def test_a_run_ends_when_it_no_longer_improves(tmp_path: Path) -> None:
    """The learning rate is so low that rounding hides each improvement of the accuracy."""
    options = {"task": "digits:softmax", "trainers": 3, "learning_rate": 1e-9, "monitor": "accuracy", "patience": 2}
    result = run(**options, rounds=9, directory=tmp_path / "run")  # type: ignore[arg-type]
    assert result.state.height == 3  # the first block holds the median of the untrained model
    again = run(**options, rounds=9, directory=tmp_path / "run")  # type: ignore[arg-type]
    assert again.state.height == 3
    assert [row["accuracy"] for row in again.history] == [row["accuracy"] for row in result.history]


def test_a_callback_ends_the_run() -> None:
    result = run(task="digits:softmax", trainers=3, rounds=9, callbacks=lambda row: row["height"] == 2)
    assert result.state.height < 9
    assert result.verify().complete


def test_a_preset_sets_task_and_numbers(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("FLOBC_DATA_DIR", str(tmp_path))
    with pytest.raises(UsageError, match=f"no mnist in {tmp_path}"):
        run(preset="paper")


@pytest.mark.parametrize(
    ("names", "sentence"),
    [
        ({"learningrate": 0.1}, "did you mean 'learning_rate'"),
        ({"attacks": ["nan"]}, "did you mean 'attack'"),
        ({"majority_ratio": 60}, "did you mean 60%"),
        ({"sync": "bps"}, "did you mean 'bsp'"),
        ({"trainers": 2.5}, "a whole number"),
    ],
)
def test_invalid_names_and_values(names: dict[str, object], sentence: str) -> None:
    with pytest.raises(UsageError, match=sentence):
        run(**names)  # type: ignore[arg-type]


@pytest.mark.slow
def test_a_task_without_torch_does_not_load_it() -> None:
    """Torch takes two seconds and 500 MB."""
    program = (
        "import sys, flobc; chain = flobc.run(task='synthetic:parameters=100', rounds=1); "
        "print(len(chain.history), 'torch' in sys.modules)"
    )
    actual = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert actual.stdout.split() == ["1", "False"]
