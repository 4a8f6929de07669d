"""Estimates, intervals and pooling agree with R (reference.R), and intervals cover the truth."""

import json
from pathlib import Path

import numpy as np
import pytest
import torch
from pytest import approx  # noqa: PT013
from scipy import special

from flobc.learning.frameworks.pytorch.reported_metrics import compute_concordance
from flobc.studies.results import estimators
from flobc.studies.results.figures import Estimate
from flobc.studies.results.performance import measure_outcomes, resample, summarise_resamples
from flobc.studies.results.pooling import LOG, LOGIT, compute_interval, fit_random_effects, pool
from tests.support.simulated_patients import KINDS, draw_outcomes

R = json.loads(Path(__file__).with_name("reference.json").read_text())
ROWS = np.arange(1, 121)
X = (2 * np.sin(1.7 * ROWS)).round(1)
OTHER = (X + np.cos(2.9 * ROWS)).round(1)
NUMBER = X + 2.5 * np.sin(0.37 * ROWS**2)
Y = NUMBER > 0.5
SURVIVAL = (np.ceil(5 * np.exp(-NUMBER / 2)), ROWS % 4 != 0)
SITES = [Estimate(value=v, error=e, degrees=99) for v, e in ((0.81, 0.03), (0.7, 0.02), (0.88, 0.04), (0.76, 0.025))]


def test_values_and_standard_errors_equal_those_of_r():
    """RESULTS-8, with tied scores and times."""
    auc = estimators.compute_auc(X, Y)
    concordance = estimators.compute_concordance(X, *SURVIVAL)
    found = {
        "auc": auc.estimate(ROWS),
        "auc_difference": (auc - estimators.compute_auc(OTHER, Y)).estimate(ROWS),
        "c_index": concordance.estimate(ROWS),
        "c_index_clustered": concordance.estimate((ROWS - 1) // 3),
        "logistic_slope": estimators.compute_logistic_slope(X, Y).estimate(ROWS),
        "linear_slope": estimators.compute_linear_slope(X, NUMBER).estimate(ROWS),
        "pooled": pool(SITES, [200, 600, 100, 300]),
    }
    assert {name: [each.value, each.error] for name, each in found.items()} == {n: approx(R[n], 1e-5) for n in found}
    # pROC's interval is symmetric and normal.
    assert compute_interval(found["auc"].model_copy(update={"degrees": 10**9})).ends == approx(R["auc_interval"], 1e-5)


def test_cox_regression_equals_that_of_r_but_for_the_correction_for_small_samples():
    slope = estimators.compute_cox_slope(X, *SURVIVAL).estimate(ROWS)
    assert slope.value == approx(R["cox_slope"][0], 1e-5)
    assert 1 < slope.error / R["cox_slope"][1] < 1.05
    assert estimators.compute_expected_events(X, *SURVIVAL)[:4] == approx(R["expected_events"])


def test_random_effects_equal_those_of_metafor():
    """RESULTS-10."""
    fit = fit_random_effects(SITES, LOGIT)
    assert [fit.mean.value, *fit.mean.ends, fit.tau, fit.i_squared, fit.p_value] == approx(R["random_effects"])
    assert fit.prediction.ends == approx(R["prediction"])


def test_sites_that_agree_by_chance_do_not_narrow_the_random_effects_interval():
    sites = [site.model_copy(update={"value": v}) for site, v in zip(SITES, (0.78, 0.77, 0.79, 0.78), strict=True)]
    assert fit_random_effects(sites, LOGIT).mean.ends == approx(R["agreeing"])


def test_the_c_index_equals_the_one_that_a_task_reports():
    """With censoring, and tied risks and times."""
    reported = compute_concordance(torch.tensor(X), torch.tensor(np.column_stack(SURVIVAL)))
    assert estimators.compute_concordance(X, *SURVIVAL).estimate(ROWS).value == approx(reported)


def test_a_perfect_model_gets_neither_an_interval_nor_a_slope():
    perfect = estimators.compute_auc(NUMBER, Y).estimate(ROWS)
    assert (perfect.value, compute_interval(perfect, LOGIT).ends) == (1, None)
    assert fit_random_effects([*SITES, perfect], LOGIT) is None
    assert estimators.compute_logistic_slope(NUMBER, Y).estimate(ROWS) is None
    assert estimators.compute_cox_slope(-ROWS, ROWS, ROWS > 0).estimate(ROWS) is None


@pytest.mark.parametrize("kind", KINDS)
def test_copies_of_a_patients_row_narrow_no_interval(kind):
    """RESULTS-8."""
    once, _, persons = draw_outcomes(kind, 300, 1, np.random.default_rng(0))
    rows = np.repeat(persons, 4)
    copied = type(once)(once.kind, once.predicted[rows], once.observed[rows])
    single, clustered, unaware = (
        np.array([metric.model.error for metric in measure_outcomes(*pair, 5).metrics.values()])
        for pair in ((once, persons), (copied, rows), (copied, np.arange(1200)))
    )
    assert clustered == approx(single, 0.05)
    assert unaware == approx(single / 2, 0.05)


def test_the_bootstrap_draws_whole_patients():
    """RESULTS-9."""
    persons = np.random.default_rng(0).permutation(np.repeat(np.arange(120), 1 + ROWS % 5))
    values = NUMBER[persons]
    found = summarise_resamples(resample(lambda rows: values[rows].mean(), persons, 1000), 120)
    assert found.error == approx(estimators.compute_mean(values).estimate(persons).error, 0.05)


def test_intervals_of_the_auc_cover_the_truth_at_unequal_sites_and_pooled():
    """RESULTS-10. bench/interval_coverage.py does this for every metric."""
    generator = np.random.default_rng(100)
    sizes = [100, 400, 200]
    distances = np.array([1.5, 0.6, 1.0])
    truths = special.ndtr(distances / np.sqrt(2))
    truths = np.append(truths, np.average(truths, weights=sizes))

    def draw(size, distance):
        is_event = generator.random(size) < 0.3
        return estimators.compute_auc(generator.normal(distance * is_event), is_event).estimate(np.arange(size))

    studies = [list(map(draw, sizes, distances, strict=True)) for _ in range(1000)]
    ends = np.array(
        [[compute_interval(each, LOGIT).ends for each in (*sites, pool(sites, sizes))] for sites in studies]
    )
    assert ((ends[..., 0] < truths) & (truths < ends[..., 1])).mean(0) == approx([0.95] * 4, abs=0.02)


def test_an_interval_that_overflows_has_no_ends():
    """RESULTS-2."""
    assert compute_interval(Estimate(value=1.0, error=1e6, degrees=9), LOG).ends is None
