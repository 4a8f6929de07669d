"""Rules and attacks beside their papers' formulas, and beside the stored results of ByzFL."""

import json
from pathlib import Path

import numpy as np
import pytest

from flobc.numerics.flat_vectors import Layout
from flobc.numerics.shares import RuleSpec, are_shares_possible
from flobc.research.attacks.registry import parse_attack
from tests.support.attacker_knowledge import build_context, build_knowledge
from tests.support.updates import aggregate, measure_norms

BYZFL = json.loads((Path(__file__).parents[3] / "vectors" / "byzfl.json").read_text())
UPDATES = np.array(BYZFL["updates"], np.float32)


def forge(text: str, honest: np.ndarray) -> np.ndarray:
    known = build_knowledge(vectors=np.stack(honest))
    return parse_attack(text).attack.poison_update(build_context(honest[0], np.random.default_rng(0), 7, known))


def rank_by_krum(updates: np.ndarray, bad: int) -> np.ndarray:
    squares = np.sort(((updates[:, None] - updates) ** 2).sum(axis=2), axis=1)[:, 1:]
    return updates[squares[:, : len(updates) - bad - 2].sum(axis=1).argsort()]


FORMULAS = {
    "median": lambda updates, _: np.median(updates, axis=0),
    "trimmed_mean": lambda updates, bad: np.sort(updates, axis=0)[bad:-bad].mean(axis=0),
    "krum": lambda updates, bad: rank_by_krum(updates, bad)[0],
    "multi_krum": lambda updates, bad: rank_by_krum(updates, bad)[:-bad].mean(axis=0),
}


@pytest.mark.parametrize("name", [*FORMULAS, "weighted_mean", "norm_clip", "geometric_median"])
def test_rules_equal_those_of_byzfl(name: str) -> None:
    """AGG-20 to AGG-29. The geometric median is compared with its limit."""
    actual = aggregate(RuleSpec(name, trim_ppm=300_000, byzantine=3), UPDATES).model
    assert actual == pytest.approx(BYZFL[name], abs=1e-3 if name == "geometric_median" else 1e-4)


@pytest.mark.parametrize("text", ["ipm:epsilon=2", "ipm:epsilon=1", "copycat", "alie:z=1.5"])
def test_attacks_equal_those_of_byzfl(text: str) -> None:
    assert forge(text, UPDATES[:7]) == pytest.approx(BYZFL[text], abs=1e-5)


@pytest.mark.parametrize(("count", "factor"), [(10, 1), (10, 5000), (260, 1)])
@pytest.mark.parametrize("name", FORMULAS)
def test_rules_follow_their_papers_however_long_the_bad_updates_are(name: str, count: int, factor: int) -> None:
    """AGG-21, AGG-22, AGG-24, AGG-31, AGG-33."""
    bad = 3 * count // 10
    updates = np.random.default_rng(count).normal(0.3, 1, (count, 20)).astype(np.float32)
    updates[:bad] *= factor
    rule = RuleSpec(name, trim_ppm=300_000, byzantine=bad)
    weights = [2**20 // count] * count
    result = aggregate(rule, updates, weights)
    assert result.model == pytest.approx(FORMULAS[name](updates, bad) * sum(weights) / 2**20, abs=1e-4)
    norms = measure_norms(updates, Layout.uniform(20))
    assert are_shares_possible(rule, result.shares, weights=weights, discounts=[2**16] * count, norms=norms)


def test_min_max_has_no_largest_gamma() -> None:
    honest = np.zeros((900, 1), np.float32)
    honest[0] = -1  # 30 deviations from the mean
    assert forge("min_max", honest) == pytest.approx([-1], abs=1e-4)


def test_the_noise_ramp_grows_with_the_trainers_number() -> None:
    noise = parse_attack("noise_ramp").attack.poison_update(
        build_context(np.zeros(9999, np.float32), np.random.default_rng(0), 3)
    )
    assert noise.std() == pytest.approx(3 * 0.0545, rel=0.03)
