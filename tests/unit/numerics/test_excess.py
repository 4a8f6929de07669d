"""The filter against backdoors, on vectors of many blocks."""

from dataclasses import replace

import numpy as np
import pytest

from flobc.numerics.aggregation.excess import compute_excess
from flobc.numerics.flat_vectors import Layout, tabulate
from flobc.numerics.shares import RuleSpec, are_shares_possible
from tests.support import aggregation_reference as reference
from tests.support.updates import aggregate, get_selected, measure_norms

RULE = RuleSpec("excess_filter", byzantine=2)


def draw():
    """Seven updates. The first 20 coordinates belong to a feature that honest data hardly has."""
    updates = np.random.default_rng(0).normal(size=(7, 2_500)).astype(np.float32)
    updates[:, :20] /= 10
    return updates


def test_the_excess_is_exact_over_blocks_and_ignores_running_statistics():
    """AGG-37"""
    updates = draw()
    layout = Layout(2_100, 2_300, 2_500)
    norms = measure_norms(updates, layout)
    rows = tabulate(updates, [1] * 7, [65536] * 7, layout)
    assert compute_excess(rows, norms, 2) == reference.excesses(updates[:, :2_100].tolist(), norms, 2)


@pytest.mark.parametrize("boost", [0.01, 1, 100])
def test_two_attackers_that_agree_are_left_out_at_any_length(boost):
    """AGG-37: no number of theirs is larger than an honest update's largest."""
    updates = draw()
    updates[[1, 4], :20] = 3
    updates[[1, 4]] *= boost
    result = aggregate(RULE, updates)
    assert get_selected(result) == (0, 2, 3, 5, 6)
    assert result.model == pytest.approx(updates[[0, 2, 3, 5, 6]].mean(axis=0), abs=1e-4)


def test_invalid_shares_that_leave_out_another_number():
    """AGG-33"""
    updates = draw()
    given = {"weights": [1_000] * 7, "discounts": [65536] * 7}
    shares = aggregate(RULE, updates, **given).shares
    norms = measure_norms(updates, Layout.uniform(2_500))
    assert are_shares_possible(RULE, shares, norms=norms, **given)
    assert not are_shares_possible(replace(RULE, byzantine=1), shares, norms=norms, **given)
