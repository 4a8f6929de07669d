"""Patients with predictions of a known quality."""

import json

import numpy as np
from scipy import special

from flobc import Outcomes
from flobc.learning.data.column_encoding import Column
from flobc.learning.data.table_encoding import Label, TableEncoding
from flobc.studies.results.cohort import describe_classes, describe_numbers
from flobc.studies.results.disclosure import release
from flobc.studies.results.figures import Flow, SiteFigures
from flobc.studies.results.performance import estimate_expected_events, measure_outcomes
from flobc.studies.results.results import Results, SiteResult
from flobc.studies.results.summary import PerformanceSummary

KINDS = ("binary", "classes", "number", "survival")
SITES = ((200, 1.2), (600, 0.8), (100, 1.5), (300, 1.0), (150, 0.6))
"""The patients of each site, and how strongly its outcome follows the score. AUCs lie from 0.66 to 0.82."""


def draw_outcomes(kind, patients, strength, generator, rows=1):
    """Return the outcomes with a model's predictions, those with a worse model's, and the patient of each row."""
    persons = np.repeat(np.arange(patients), rows)

    def share(draw, *shape):  # most rows of a patient have the same value, which keeps the distribution of one row
        is_shared = generator.random(len(persons)) < 0.8
        return np.where(is_shared, draw(size=(*shape, patients))[..., persons], draw(size=(*shape, len(persons)))).T

    shape = (3,) if kind == "classes" else ()
    score = share(generator.normal, *shape)
    scores = [score, 0.8 * score + 0.6 * share(generator.normal, *shape)]

    if kind == "binary":
        observed = (strength * score - 1 + share(generator.logistic) > 0).astype(int)
        scores = [np.stack([0 * each, each - 1], 1) for each in scores]
    elif kind == "classes":
        observed = (strength * score + [1, 0, 0] + share(generator.gumbel, 3)).argmax(1)
    elif kind == "number":
        observed = strength * score + share(generator.normal)
    else:
        times = share(generator.exponential) / np.exp(strength * score)
        ends = share(generator.exponential)
        observed = np.stack([np.minimum(times, ends).round(2), times < ends], 1)

    model, alone = (Outcomes("classes" if kind == "binary" else kind, each, observed) for each in scores)
    return model, alone, persons


def draw_performance(kind, patients, strength, generator, rows=1):
    model, alone, persons = draw_outcomes(kind, patients, strength, generator, rows)
    return measure_outcomes(model, persons, 5, alone)


def draw_figures(kind, patients, strength=1.0, seed=0, others=(50, 50)):
    """Return a site's exact statistics. ``others`` are its training patients without and with the event."""
    generator = np.random.default_rng(seed)
    measured = draw_performance(kind, patients, strength, generator)
    total = patients + sum(others)
    age = describe_numbers("age", generator.normal(60, 12, total), 5)
    outcome = None
    if measured.events is not None:
        labels = np.where(
            np.arange(total) < measured.events + others[1], measured.event_class, not measured.event_class
        )
        outcome = describe_classes("ill", ["no", "yes", "maybe"][: labels.max() + 1], labels, np.arange(total))
    flow = Flow(patients=total, train=sum(others), validation=0, test=patients)
    return SiteFigures(rows="test", min_patients=5, flow=flow, outcome=outcome, columns=(age,), performance=measured)


def release_outcomes(outcomes, inputs=None):
    """Return what an external site releases. ``inputs`` are the numbers of categories, as (patients, columns)."""
    persons = np.arange(len(outcomes.observed))
    is_number = outcomes.kind == "number"
    found = measure_outcomes(outcomes, persons, 5)
    codes = {} if inputs is None else {f"x{place}": each for place, each in enumerate(inputs.T)}
    columns = tuple(Column(name, "category", values=tuple("abcdef"[: each.max() + 1])) for name, each in codes.items())
    label = Label("y", () if is_number else ("no", "yes", "maybe")[: outcomes.predicted.shape[1]])

    if is_number:
        outcome = describe_numbers("y", outcomes.observed, 5)
    else:
        outcome = describe_classes("y", label.classes, outcomes.observed, persons)

    figures = SiteFigures(
        rows="all",
        min_patients=5,
        flow=Flow(patients=len(persons), train=0, validation=0, test=len(persons)),
        outcome=outcome,
        columns=tuple(describe_classes(each.name, each.values, codes[each.name], persons) for each in columns),
        expected_events=estimate_expected_events(outcomes, persons),
        **{"withheld" if isinstance(found, str) else "performance": found},
    )
    return release(figures, 5, json.dumps(TableEncoding(label, columns).to_json()).encode() if columns else b"")


def release_risks(logits, is_event, inputs=None):
    return release_outcomes(Outcomes("classes", np.column_stack([0 * logits, logits]), is_event.astype(int)), inputs)


def simulate_validation(sizes, logit, ratio, generator):
    """Return the summary of sites of these sizes. The logits lie around ``logit``, and the true O/E is ``ratio``."""
    sites = []
    for number, size in enumerate(sizes):
        logits = generator.normal(logit, 1.2, size)
        figures = release_risks(logits, generator.random(size) < ratio * special.expit(logits))
        sites.append(SiteResult(f"site-{number}", figures, is_external=True))
    return PerformanceSummary(Results("risk", "", "validation", tuple(sites)))
