"""What private updates give away, compared with another library and with the definition (PRIV-15)."""

import json
from math import exp
from pathlib import Path

import numpy as np
import pytest

from flobc.learning.privacy.accountant import compute_delta, compute_epsilon, compute_noise, count_updates

VECTORS = json.loads((Path(__file__).parents[3] / "vectors" / "privacy.json").read_text())
"""Computed by Google's dp-accounting; see make_privacy.py there."""


@pytest.mark.parametrize("row", VECTORS, ids=lambda row: f"{row['updates']}x{row['noise']:g}")
def test_epsilon_is_that_of_another_library(row):
    actual = compute_epsilon(row["updates"], row["noise"], row["delta"])
    assert actual == pytest.approx(row["epsilon"], rel=1e-4, abs=1e-4)


def test_noise_is_that_of_an_independent_accountant():
    """dp-accounting finds an epsilon of 6.3257 for 30 rounds with noise 4."""
    assert compute_noise(30, 6.3257, 1e-5) == pytest.approx(4, abs=1e-4)


@pytest.mark.parametrize(("epsilon", "loss"), [(0.5, 0.3), (1.0, 1.0), (8.0, 1.7), (0.0, 2.0), (300.0, 20.0)])
def test_delta_follows_from_the_definition(epsilon, loss):
    """Delta is the largest P(S) - exp(epsilon) * Q(S), here integrated over the densities of two normal variables."""
    x = np.linspace(-30, 60, 2_000_001)
    with np.errstate(over="ignore"):
        p, q = np.exp(-((x - loss) ** 2) / 2), np.exp(epsilon - x**2 / 2)
    expected = np.maximum(p - q, 0).sum() * (x[1] - x[0]) / np.sqrt(2 * np.pi)
    assert compute_delta(epsilon, loss) == pytest.approx(expected, rel=1e-4)


def test_tiny_losses_and_huge_losses_have_an_epsilon():
    assert compute_epsilon(0, 1.0, 1e-5) == 0.0
    assert compute_epsilon(1, 1e6, 1e-5) == 0.0
    assert 5e7 < compute_epsilon(10**6, 0.1, 1e-5) < 5.1e7


@pytest.mark.parametrize("epsilon", [0.1, 1.0, 8.0])
@pytest.mark.parametrize("updates", [1, 30, 365])
def test_noise_is_the_least_that_keeps_the_budget(updates, epsilon):
    noise = compute_noise(updates, epsilon, 1e-5)
    assert compute_epsilon(updates, noise * 1.000001, 1e-5) <= epsilon
    assert compute_epsilon(updates, noise * 0.999, 1e-5) > epsilon
    assert count_updates(noise * 1.000001, epsilon, 1e-5) == updates


def test_two_halves_of_the_chain_give_away_more_than_one():
    half, whole = compute_epsilon(15, 4.0, 1e-5), compute_epsilon(30, 4.0, 1e-5)
    assert half < whole < 2 * half
    assert exp(half) > 1
