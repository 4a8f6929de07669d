"""An attacker tries to find out which canaries a trainer's data contains. It must not learn more than epsilon allows.

This follows theorem 3.1 of Steinke, Nasr and Jagielski 2023, "Privacy auditing with one (1) training run".
"""

from math import log

import numpy as np
import pytest
from scipy.stats import beta
from torch import nn

from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.privacy.accountant import compute_noise
from flobc.learning.privacy.dp_sgd import Mechanism, train_privately
from flobc.learning.task_api.task import Examples, Splits

CANARIES, UPDATES, EPSILON, DELTA = 1_000, 10, 4.0, 1e-6
MAX_WRONG = 0.01
"""Probability with which the audit may claim too much."""


def build_task() -> TorchTask:
    def load(source):
        examples = build_examples(np.ones(CANARIES, bool))
        return Splits(examples, examples, examples)

    return TorchTask("canaries", lambda: nn.Linear(CANARIES, 1, bias=False), load, loss="mse")


def build_examples(included: np.ndarray) -> Examples:
    """Each canary has an input of its own, which is blank if the canary is not included."""
    return Examples(np.diag(included).astype(np.float32), np.full((len(included), 1), 100, np.float32))


def audit(noise: float) -> float:
    """Return the epsilon that the guesses of an attacker prove at least. It sees all updates."""
    task, rng = build_task(), np.random.default_rng(0)
    included = rng.random(CANARIES) < 0.5
    vector = start = np.zeros(CANARIES, np.float32)
    for update in range(UPDATES):
        vector = train_privately(
            task, vector, build_examples(included), 1.0, Mechanism(1.0, noise), update.to_bytes(32, "big")
        )

    order = np.argsort(vector - start)
    actual = []
    for guesses in (CANARIES // 10, CANARIES * 9 // 10):  # the attacker guesses only where it is most certain
        half = guesses // 2
        correct = int(included[order[-half:]].sum() + (~included[order[:half]]).sum())
        share = beta.ppf(MAX_WRONG / 2, correct, guesses - correct + 1)  # the least share that explains this
        actual.append(log(share / (1 - share)))
    return max(actual)


def test_canaries_prove_no_more_than_epsilon():
    """PRIV-12, PRIV-15. The audit finds something, so it would also find a leak."""
    assert 0.5 < audit(compute_noise(UPDATES, EPSILON, DELTA)) <= EPSILON


@pytest.mark.parametrize("noise", [1e-6, 0.3])
def test_canaries_reveal_missing_noise(noise):
    assert audit(noise) > EPSILON
