"""An attacker knows the model and our code, and keeps the tables that give the very report of a site (RESULTS-15)."""

from itertools import product

import numpy as np
import pytest
from scipy import special

from flobc import Outcomes
from flobc.studies.results import disclosure, performance
from flobc.studies.results.rounding import count_decimals
from flobc.studies.rules.standing_consent import MAX_MEASURED_MODELS
from tests.support.simulated_patients import release_outcomes, release_risks

EFFECTS = np.array([[0, 0.9, 2.3], [0, 0.53, 0], [0, -0.71, 0], [0, 0.31, 0]])
"""The public model: the logit of each value of each of four inputs."""


def predict(inputs):
    return EFFECTS[np.arange(inputs.shape[1]), inputs].sum(1) - 1.5


def report(table):
    """The last column of a table is the outcome."""
    return release_risks(predict(table[:, :-1]), table[:, -1], table[:, :-1])


def draw_table(inputs, patients, severe, seed):
    """The first ``severe`` patients have the third value of the first input."""
    generator = np.random.default_rng(seed)
    table = generator.integers(2, size=(patients, inputs + 1))
    table[:severe, 0] = 2
    table[:, -1] = generator.random(patients) < special.expit(predict(table[:, :-1]))
    return table


def list_severe_cases(table):
    """Return the numbers of severe patients, and of their events, that fit the report.

    The attacker is told all else about each patient, and that the severe ones are among eight or more.
    """
    released = report(table)
    suspects = [np.flatnonzero((table[:, 0] > 0) & (table[:, -1] == outcome))[:4] for outcome in (0, 1)]
    fitting = set()
    for without, events in product(range(5), repeat=2):
        if 0 < without + events < 5:
            other = np.minimum(table, 1)
            other[[*suspects[0][:without], *suspects[1][:events]], 0] = 2
            if report(other) == released:
                fitting.add((without + events, events))
    return fitting


@pytest.mark.parametrize(("inputs", "patients"), list(product([1, 2, 3, 4], [60, 400])))
def test_every_value_of_a_hidden_cell_fits(inputs, patients):
    found = list_severe_cases(draw_table(inputs, patients, severe=inputs, seed=inputs))
    assert found == {(count, events) for count in range(1, 5) for events in range(count + 1)}


def test_rounding_alone_would_not_stop_this_attacker(monkeypatch):
    monkeypatch.setattr(disclosure, "_is_solvable", lambda *_: False)
    monkeypatch.setattr(performance, "_judge_predictions", lambda *_: "")
    table = draw_table(1, 200, severe=1, seed=0)
    assert list_severe_cases(table) == {(1, table[0, -1])}


def test_no_few_events_of_a_frequent_value_follow_from_the_metrics():
    """Of 30 exposed and 170 other patients, 40 have the event. Without table 1, as in a study with code."""
    is_exposed = np.arange(200) < 30
    reports = [release_risks(is_exposed - 2.0, np.roll(np.arange(200) < 40, 30 - events)) for events in range(1, 6)]
    assert reports[0] == reports[1] == reports[2] == reports[3]
    assert reports[4].performance


@pytest.mark.parametrize("inputs", [1, 2, 3, 4])
def test_a_site_with_enough_patients_behind_each_number_releases_its_metrics(inputs):
    assert len(report(draw_table(inputs, 1000, severe=200, seed=0)).performance.metrics) == 4


@pytest.mark.parametrize("inputs", [1, 2, 3])
def test_the_numeric_outcome_of_a_patient_with_unique_inputs_can_be_that_of_any_other(inputs):
    table = draw_table(inputs, 100, severe=1, seed=0)
    predicted = predict(table[:, :-1])
    observed = predicted + np.random.default_rng(0).normal(size=100)
    reports = {release_outcomes(Outcomes("number", predicted, np.roll(observed, shift))) for shift in range(20)}
    assert len(reports) == 1


def draw_three_classes(probabilities, rare):
    """A weak model, whose predictions are all different."""
    logits = np.log(probabilities) + np.random.default_rng(0).normal(0, 0.05, (100, 3))
    return Outcomes("classes", logits, np.repeat([0, 1, 2], [60, 40 - rare, rare]))


def test_a_constant_answer_does_not_count_a_hidden_class():
    reports = [release_outcomes(draw_three_classes([0.3, 0.6, 0.1], rare)) for rare in range(1, 6)]
    assert len(set(reports[:4])) == 1
    assert reports[4].performance


@pytest.mark.parametrize("rare", [4, 5])
def test_neither_the_brier_score_nor_the_site_alone_counts_a_hidden_class(rare):
    outcomes = draw_three_classes([0.49, 0.49, 0.02], rare)
    assert ("brier" in release_outcomes(outcomes).performance.metrics) == (rare == 5)
    measured = performance.measure_outcomes(outcomes, np.arange(100), 5, draw_three_classes([0.3, 0.6, 0.1], rare))
    assert bool(measured.metrics["accuracy"].minus_alone) == (rare == 5)


def compute_uncertainty(models, generator):
    """Return the posterior SD of one outcome, whose prior SD is 1, for an attacker who knows all inputs."""
    cells = np.append(0, 1 + np.arange(119) % 15)
    observed = generator.normal(size=120)
    precision = np.eye(120)
    for predicted in generator.normal(size=(models, 16))[:, cells]:
        released = release_outcomes(Outcomes("number", predicted, observed)).performance
        order = np.lexsort((np.random.default_rng(0).permutation(120), predicted))
        equations = [((predicted - predicted.mean()) / (120 * predicted.var()), released.metrics["slope"].model)]
        for rows, group in zip(np.split(order, 6), released.groups, strict=True):
            equations.append((np.bincount(rows, minlength=120) / len(rows), group.observed))
        for factors, estimate in equations:
            precision += np.outer(factors, factors) * 12 * 100 ** count_decimals(estimate.error)
    return np.sqrt(np.linalg.inv(precision)[0, 0])


def test_rounding_protects_a_patient_from_the_models_of_standing_consent_but_not_from_many():
    """STUDY-9."""
    generator = np.random.default_rng(0)
    assert np.mean([compute_uncertainty(MAX_MEASURED_MODELS, generator) for _ in range(10)]) > 0.6
    assert compute_uncertainty(32, generator) < 0.2
