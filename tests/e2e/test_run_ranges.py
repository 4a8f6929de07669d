"""Numbers as people's data have them: the chain's model holds whatever training reaches (AGG-1, AGG-5)."""

import numpy as np
import pytest
from sklearn.datasets import load_diabetes
from torch import nn

from flobc import run
from flobc.learning.data.partitioning import split_three_ways
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.task_api.task import DataSource, Examples, Splits, TrainSettings
from tests.support.plain_averaging import average_plainly


def load_wards(mean: float, deviation: float) -> Splits:
    """Two classes by one raw column; the other column says nothing and is a hundred thousand times as small."""
    generator = np.random.default_rng(3)
    labels = generator.integers(0, 2, 1500)
    column = mean + deviation * (0.6 * generator.normal(size=1500) + np.where(labels, 0.8, -0.8))
    noise = deviation / 1e5 * generator.normal(size=1500)
    return split_three_ways(Examples(np.stack([column, noise], 1).astype(np.float32), labels), 300, 300)


def build_normalised() -> nn.Module:
    return nn.Sequential(nn.BatchNorm1d(2), nn.Linear(2, 16), nn.ReLU(), nn.Linear(16, 2))


@pytest.mark.slow
@pytest.mark.parametrize(("mean", "deviation"), [(0, 10), (9_000, 80), (3e6, 2e5)])
def test_raw_columns_are_learnt_as_scaled_ones(mean: float, deviation: float) -> None:
    """Plain federated averaging reaches 0.90 on all of them."""
    settings = TrainSettings(learning_rate=0.1, epochs=3)
    task = TorchTask("wards", build_normalised, lambda source: load_wards(mean, deviation), settings)
    assert run(task=task, trainers=3, validators=4, rounds=8, workers=1).test_accuracy > 0.87


@pytest.mark.slow
def test_regression_on_targets_as_they_are() -> None:
    """Targets from 25 to 346, and weights of hundreds: as plain federated averaging."""

    def load(source: DataSource) -> Splits:
        features, targets = load_diabetes(return_X_y=True)
        return split_three_ways(Examples(features.astype(np.float32), targets.astype(np.float32)), 88, 88)

    settings = TrainSettings(learning_rate=0.1, epochs=20)
    task = TorchTask("diabetes", lambda: nn.Linear(10, 1), load, settings, loss="mse")
    # plain averaging has no server optimiser either
    result = run(task=task, server_optimizer="none", trainers=3, validators=4, rounds=20, workers=1)
    plain = average_plainly(task, result.prepared.settings)
    assert result.tests[max(result.tests)].loss == pytest.approx(plain.loss, rel=0.03)


def test_updates_are_scored_although_the_loss_is_huge() -> None:
    """Squared errors of 10^11: updates still get scores, and the model learns."""

    def load(source: DataSource) -> Splits:
        generator = np.random.default_rng(1)
        rows = generator.normal(size=(600, 3))
        prices = 350_000 + rows @ [60_000, -40_000, 20_000] + generator.normal(0, 5_000, 600)
        return split_three_ways(Examples(rows.astype(np.float32), prices.astype(np.float32)), 120, 120)

    task = TorchTask("prices", lambda: nn.Linear(3, 1), load, TrainSettings(learning_rate=0.05, epochs=2), loss="mse")
    result = run(task=task, trainers=3, validators=4, rounds=4, workers=1)
    assert result.tests[4].loss < 1e9 < 1e11 < result.tests[0].loss
    assert max(decision.score for decision in result.blocks[0].body.decisions) > 100_000
