"""Sites that withhold their metrics do not bias what the page says about the others (RESULTS-16)."""

import numpy as np
import pytest
from scipy import special

from flobc.studies.results.figures import parse_figures
from flobc.studies.results.pooling import EventCount, fit_observed_expected
from flobc.studies.results.results import Results, SiteResult
from flobc.studies.results.summary import PerformanceSummary
from flobc.studies.results.tables import build_tables
from tests.support.simulated_patients import release_risks, simulate_validation


def count_verdicts(studies):
    return sum("miscalibrated" in " ".join(each.list_cautions()) for each in studies)


@pytest.mark.slow
@pytest.mark.parametrize("logit", [-3.1, -1])
def test_a_correct_model_is_seldom_called_miscalibrated(logit):
    """Rare events make most sites withhold. With frequent ones, thirty slopes of small samples are pooled."""
    generator = np.random.default_rng(1)
    assert count_verdicts(simulate_validation([50] * 30, logit, 1, generator) for _ in range(10)) <= 1


@pytest.mark.slow
def test_too_high_risks_show_although_the_reporting_sites_have_more_events_than_expected():
    generator = np.random.default_rng(2)
    studies = [simulate_validation([50] * 30, -2.6, 0.64, generator) for _ in range(10)]
    assert count_verdicts(studies) == 10
    ratios = [each.strata[0].estimate_overall_ratio().value for each in studies]
    assert np.mean(ratios) == pytest.approx(0.64, abs=0.05)
    tables = build_tables(studies[0])
    pooled = dict(zip(tables["performance"].titles[1:], tables["performance"].rows[-1].cells, strict=True))
    assert pooled["O/E"] == pooled["Brier score"] == pooled["Calibration slope"] == "n/a" != pooled["AUC"]


def summarise(*figures):
    sites = tuple(SiteResult(f"s{number}", each, is_external=True) for number, each in enumerate(figures))
    return PerformanceSummary(Results("risk", "", "validation", sites))


def report(patients, events):
    logits = special.logit(0.02) + np.sin(np.arange(patients))
    return release_risks(logits, np.arange(patients) < events)


def test_without_expected_events_there_is_no_verdict_unless_the_other_sites_are_large():
    silent = report(50, 2).model_copy(update={"expected_events": None})
    small, large = (" ".join(summarise(silent, report(200, events)).list_cautions()) for events in (19, 20))
    assert "no verdict on calibration" in small
    assert "miscalibrated" not in small
    assert "miscalibrated" in large


def test_a_hidden_number_of_events_changes_no_byte():
    assert len({report(50, events).model_dump_json() for events in range(1, 5)}) == 1


def test_expected_events_do_not_count_the_patients_with_a_slightly_higher_risk():
    """RESULTS-14."""
    rows = np.arange(100)
    reports = [release_risks(-3.7 + 0.3 * np.sin(rows) + 0.4 * (rows < few), rows > 96) for few in range(1, 5)]
    assert len({each.expected_events for each in reports}) == 1
    assert reports[0].expected_events.value == 2.5


def test_expected_events_are_not_rounded_beyond_the_patients():
    released = release_risks(7 + np.sin(np.arange(146)), np.arange(146) >= 2)
    assert parse_figures(released.model_dump_json()).expected_events.value == 146


def test_sites_without_any_event_have_a_ratio():
    found = summarise(report(100, 0), report(150, 0)).strata[0].estimate_overall_ratio()
    expected = special.expit(special.logit(0.02) + np.sin(np.arange(250))).sum()
    assert (found.value, *found.ends) == pytest.approx((0, 0, 1.92 / expected), abs=0.01)  # half of chi-squared's limit


@pytest.mark.parametrize(
    ("events", "start"),
    [(7, "This result rests on only 7 events."), (194, "This result rests on only 6 patients without"), (30, "As far")],
)
def test_a_headline_begins_with_its_handful_of_events(events, start):
    """RESULTS-12."""
    assert summarise(report(200, events)).list_headlines()[0].startswith(start)


def test_the_ratio_of_all_sites_allows_for_the_other_test_of_calibration():
    """RESULTS-16. The events are 2.1 standard errors above the expected ones."""
    alone, adjusted = (fit_observed_expected([EventCount(10_000, 1000, 1063, 1063)], tests) for tests in (1, 2))
    assert adjusted.ends[0] < 1 < alone.ends[0]
