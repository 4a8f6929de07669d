"""Metrics on the test set are those of scikit-learn, for every kind of answer."""

import math
from collections.abc import Callable
from typing import Any

import numpy as np
import pytest
import torch
from sklearn import metrics
from torch import nn
from torch.nn import functional

from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.objectives import Answers, Objective
from flobc.learning.frameworks.pytorch.reported_metrics import Metrics
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.task_api.calls import measure
from flobc.learning.task_api.task import Examples

ROWS = np.random.default_rng(4).standard_normal((300, 5)).astype(np.float32)
WEIGHTS = torch.from_numpy(np.random.default_rng(5).standard_normal((4, 5)).astype(np.float32))
SCORES = ROWS @ WEIGHTS.numpy().T


def build_fixed(outputs: int) -> Callable[[], nn.Module]:
    def build() -> nn.Module:
        layer = nn.Linear(5, outputs, bias=False)
        layer.weight.data = WEIGHTS[:outputs].clone()
        return layer

    return build


def measure_fixed(outputs: int, labels: Any, loss: str | Objective, wanted: Metrics = ()) -> dict[str, float]:
    task = TorchTask("fixed", build_fixed(outputs), lambda source: None, loss=loss, metrics=wanted)  # type: ignore[arg-type,return-value]
    return measure(task, task.initial_vector(0), Examples(ROWS, labels))


def test_classes() -> None:
    labels = np.arange(300) % 4
    actual = measure_fixed(4, labels, "cross_entropy", ["f1_macro", "roc_auc_ovr", "accuracy", "perplexity"])
    shares = torch.softmax(torch.from_numpy(SCORES), 1).numpy()
    predicted = SCORES.argmax(1)
    assert list(actual) == ["loss", "f1_macro", "roc_auc_ovr", "accuracy", "perplexity"]
    assert actual["f1_macro"] == pytest.approx(metrics.f1_score(labels, predicted, average="macro"))
    assert actual["roc_auc_ovr"] == pytest.approx(metrics.roc_auc_score(labels, shares, multi_class="ovr"), rel=1e-5)
    assert actual["accuracy"] == pytest.approx(metrics.accuracy_score(labels, predicted))
    assert actual["perplexity"] == pytest.approx(math.exp(metrics.log_loss(labels, shares)), rel=1e-4)


def test_two_classes_and_a_custom_scorer() -> None:
    labels = np.arange(300) % 2
    actual = measure_fixed(
        2, labels, "cross_entropy", {"auc": "roc_auc", "kappa": metrics.make_scorer(metrics.cohen_kappa_score)}
    )
    assert actual["auc"] == pytest.approx(metrics.roc_auc_score(labels, SCORES[:, 1] - SCORES[:, 0]), rel=1e-5)
    assert actual["kappa"] == pytest.approx(metrics.cohen_kappa_score(labels, SCORES[:, :2].argmax(1)))


@pytest.mark.parametrize("count", [1, 2, 4])
def test_flags(count: int) -> None:
    labels = (np.random.default_rng(6).random((300, count)) < 0.5).astype(np.float32)
    actual = measure_fixed(count, labels, "binary_cross_entropy", ["f1_macro", "roc_auc"])
    right, scores = (labels[:, 0], SCORES[:, 0]) if count == 1 else (labels, SCORES[:, :count])
    assert actual["f1_macro"] == pytest.approx(metrics.f1_score(right, scores > 0, average="macro"))
    assert actual["roc_auc"] == pytest.approx(metrics.roc_auc_score(right, scores), rel=1e-5)


class SeveralOutputs(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.body = build_fixed(4)()

    def forward(self, x: torch.Tensor) -> dict[str, torch.Tensor]:
        actual = self.body(x)
        return {"kind": actual[:, :3], "price": actual[:, 3]}


def test_a_model_with_several_outputs_selects_what_metrics_compare() -> None:
    labels = np.stack([np.arange(300) % 3, SCORES[:, 3]], 1).astype(np.float32)
    objective = Objective(
        loss=lambda outputs, labels: functional.mse_loss(outputs["price"], labels[:, 1]),
        answers="classes",
        select=lambda outputs, labels: (outputs["kind"], labels[:, 0].long()),
    )

    task = TorchTask("several", SeveralOutputs, lambda source: None, loss=objective, metrics="f1_macro")  # type: ignore[arg-type,return-value]
    actual = measure(task, task.initial_vector(0), Examples(ROWS, labels))
    expected = metrics.f1_score(labels[:, 0], SCORES[:, :3].argmax(1), average="macro")
    assert actual == pytest.approx({"loss": 0, "f1_macro": expected}, abs=1e-6)


@pytest.mark.parametrize("answers", ["classes", "numbers"])
def test_invalid_metric_of_several_targets(answers: Answers) -> None:
    """Two targets per example would be read as the probabilities of two classes."""
    objective = Objective(
        lambda outputs, labels: outputs.sum() * 0, lambda outputs, labels: labels > 0, answers=answers
    )
    with pytest.raises(UsageError, match=r"output \(4, 4\) with the labels \(4, 2\).*'select'"):
        measure_fixed(4, ROWS[:, :2], objective, "f1_macro")


def test_numbers_have_no_accuracy() -> None:
    labels = SCORES[:, 0] + np.random.default_rng(7).standard_normal(300).astype(np.float32)
    actual = measure_fixed(1, labels, "mse")
    assert actual == {
        "loss": pytest.approx(1, abs=0.2),
        "r2": pytest.approx(metrics.r2_score(labels, SCORES[:, 0]), rel=1e-4),
    }


def test_a_model_without_finite_output_has_no_score() -> None:
    task = TorchTask("fixed", build_fixed(1), lambda source: None, loss="mse")  # type: ignore[arg-type,return-value]
    vector = np.full(5, np.inf, np.float32)
    assert math.isnan(measure(task, vector, Examples(ROWS, ROWS[:, 0]))["r2"])


@pytest.mark.parametrize(
    ("name", "sentence"),
    [("f1_makro", "did you mean 'f1_macro'"), ("roc_auc", "roc_auc")],
)
def test_invalid_metric(name: str, sentence: str) -> None:
    with pytest.raises(UsageError, match=sentence):
        measure_fixed(4, np.arange(300) % 4, "cross_entropy", [name])
