"""The default rules in small runs: against attackers that know them, and beside FedAvg if all members are honest."""

import statistics
from typing import Any

import numpy as np
import pytest
import torch
from torch import nn

import flobc
from examples.numpy_task import SoftmaxRegression, task

CHAIN = {"trainers": 6, "validators": 4, "rounds": 6, "partition": "dirichlet:0.5", "encryption": False, "workers": 1}


class OverlappingClouds(SoftmaxRegression):
    """No line separates the classes, so a step that is too long raises the loss."""

    default_settings = flobc.TrainSettings(learning_rate=0.05)

    def load(self, source: flobc.DataSource) -> flobc.Splits:
        labels = np.arange(1800) % 3
        points = np.array([[0, 3], [3, -2], [-3, -2]])[labels] + np.random.default_rng(7).normal(0, 2, (1800, 2))
        return flobc.split_three_ways(flobc.Examples(points.astype(np.float32), labels), validation=600, test=600)


def run(**options: Any) -> flobc.RunResult:
    return flobc.run(**{"task": OverlappingClouds(), **CHAIN, **options})


@pytest.mark.slow
def test_two_attackers_with_false_claims_do_not_hide_each_other() -> None:
    """AGG-W2, AGG-W10, JOINT-7: their long vectors cancel in the mean."""
    attack = "adaptive:direction=reverse,harm=2,cover=0,cancel=5,claim=30@0.34"
    assert run(attack=attack).test_accuracy > run(attack="absent@0.34").test_accuracy - 0.03
    assert run(attack=attack, preset="fedavg").test_accuracy < 0.5


def test_a_false_claim_that_a_validator_praises_does_not_stop_learning() -> None:
    """AGG-W2, JOINT-7."""

    def measure(attack: str) -> float:
        scenario = {
            "run": {"trainers": 6, "validators": 4, "rounds": 6},
            "attacks": {"trainers": [f"{attack}@0.17"], "validators": ["inflation@0.25"]},
        }
        return flobc.run(scenario=scenario, task=OverlappingClouds(), workers=1).test_accuracy

    assert measure("ipm:epsilon=0.4,claim=30") > measure("absent") - 0.03


@pytest.mark.slow
@pytest.mark.parametrize(("attackers", "limit", "is_usable"), [(0.34, "1%", True), (0.67, "0%", False)])
def test_a_block_states_the_model_with_its_running_statistics(attackers: float, limit: str, is_usable: bool) -> None:
    """AGG-16, JOINT-3: a third cannot falsify them. If a majority does, the next block shows the damage."""

    def build() -> nn.Module:
        return nn.Sequential(nn.Linear(2, 8), nn.BatchNorm1d(8), nn.ReLU(), nn.Linear(8, 3))

    normalising = flobc.TorchTask("normalising", build, task.load, flobc.TrainSettings(epochs=4))
    attack = f"false_statistics:shift=30@{attackers}"
    options = {"task": normalising, "validators": 1, "partition": "iid", "attack": attack, "max_regression": limit}
    shard = task.load(flobc.DataSource()).validation
    answers = run(rounds=2, **options).model(torch.from_numpy(shard.features)).argmax(1).numpy()
    accuracy = np.mean(answers == shard.labels)
    assert run(rounds=3, **options).blocks[-1].header.metric / 1e6 == pytest.approx(accuracy, abs=1e-4)
    assert (accuracy > 0.9) == is_usable


@pytest.mark.slow
def test_noise_buys_a_free_rider_no_contribution() -> None:
    rows = run(attack="free_rider:std=0.02@0.17").contribution
    (rider,) = (row["contribution"] for row in rows if row["attack"])
    assert rider < statistics.median(row["contribution"] for row in rows if not row["attack"])


def test_a_high_learning_rate_leaves_no_honest_trainer_out() -> None:
    """JOINT-6, JOINT-9: the backstop acts instead."""
    result = run(learning_rate=2.0, rounds=10)
    assert any(block.header.backstop for block in result.blocks)
    assert not any(block.rejected for block in result.blocks)
    assert "lost_weight" not in {notice["kind"] for notice in result.notices}


@pytest.mark.slow
def test_server_momentum_leaves_about_the_loss_of_fedavg() -> None:
    """JOINT-8, JOINT-9: without the backstop, it overshoots."""

    def measure(**rules: str) -> float:
        return run(learning_rate=0.5, batch_size=200, rounds=10, **rules).history[-1]["loss"]

    assert measure() < 1.03 * measure(preset="fedavg") < measure(max_regression="0%")
