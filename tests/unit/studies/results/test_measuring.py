"""A site's statistics equal an independent computation, and what it releases shows no single patient."""

import csv
import json
import subprocess
import sys
from collections import defaultdict
from itertools import product
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from hypothesis import example, given
from hypothesis import strategies as st
from pytest import approx  # noqa: PT013
from sklearn import metrics
from torch import nn

from flobc import DataSource, Evaluation, Examples, Splits, TorchTask, get_task
from flobc.errors import DataError
from flobc.learning.data.csv_tables import read_table
from flobc.learning.data.disclosure import protect_encoding
from flobc.learning.data.loaded_data import DataOptions
from flobc.learning.data.loader import load_own
from flobc.learning.data.site_results import train_alone
from flobc.learning.data.table_encoding import read_encoding
from flobc.learning.data.task_uri import TaskUri
from flobc.protocol.chain_metric import ACCURACY
from flobc.studies.page.results_page import PAGE, write_page
from flobc.studies.results.cohort import describe_numbers
from flobc.studies.results.disclosure import release, suppress_cells
from flobc.studies.results.figures import Cell, Flow, SiteFigures, parse_figures
from flobc.studies.results.measuring import Alone, SiteData, describe_site, measure_script, measure_site, read_origin
from flobc.studies.results.results import Results, SiteResult
from flobc.studies.results.rounding import round_performance
from tests.support.simulated_patients import draw_figures


def draw_columns(count=500):
    generator = np.random.default_rng(0)
    age = generator.integers(10, 90, count)
    level = (age + generator.normal(50, 20, count)).round(1)
    return {"age": age.tolist(), "sex": generator.choice(["f", "m"], count).tolist(), "y": level.tolist()}


def write(folder, columns):
    with (folder / "a.csv").open("w", newline="") as file:
        csv.writer(file).writerows([columns, *zip(*columns.values(), strict=True)])


def load(folder, columns, **options):
    write(folder, columns)
    task = get_task(str(TaskUri("a.csv", "y", model="linear", **options)))
    splits = task.load(DataSource(folder))
    return task, splits, task.train(task.initial_vector(0), splits.train, task.default_settings, 0).vector


def apply_linear(vector, features):
    outputs = len(vector) // (features.shape[1] + 1)
    return features.astype(float) @ vector[:-outputs].reshape(outputs, -1).T + vector[-outputs:]


@pytest.mark.parametrize("rows", ["test", "all"])
@pytest.mark.parametrize("limits", [(), (110,), (90, 120)])
def test_metrics_equal_those_of_scikit_learn(tmp_path, limits, rows):
    """RESULTS-8."""
    columns = draw_columns()
    if limits:
        columns["y"] = np.digitize(columns["y"], limits).tolist()
    task, splits, vector = load(tmp_path, columns)
    parts = [splits.test] if rows == "test" else [splits.test, splits.train, splits.validation]
    features = np.concatenate([part.features for part in parts])
    labels = np.concatenate([part.labels for part in parts])

    def compute(model):
        scores = apply_linear(model, features)
        risks = np.exp(scores) / np.exp(scores).sum(1, keepdims=True)
        if not limits:
            scale = task.get_encoding()["label"]["scale"]
            return {
                "r2": metrics.r2_score(labels, scores),
                "mae": scale * metrics.mean_absolute_error(labels, scores),
                "mean_error": scale * (labels.mean() - scores.mean()),
                "slope": np.polyfit(scores[:, 0], labels, 1)[0],
            }
        if len(limits) == 1:
            return {
                "auc": metrics.roc_auc_score(labels, risks[:, 1]),
                "brier": metrics.brier_score_loss(labels, risks[:, 1]),
                "observed_expected": labels.sum() / risks[:, 1].sum(),
            }
        accuracy = metrics.accuracy_score(labels, risks.argmax(1))
        brier = sum(metrics.brier_score_loss(labels == each, risks[:, each]) for each in range(3))
        return {"accuracy": accuracy, "brier": brier, "observed_expected": accuracy / risks.max(1).mean()}

    alone = Alone(task.initial_vector(1), [task.default_settings])
    found = measure_site(task, splits, vector, rows=rows, min_patients=5, alone=alone).performance
    expected = compute(vector)
    assert {name: found.metrics[name].model.value for name in expected} == approx(expected, 1e-4)
    assert found.patients == len(labels) == sum(group.patients for group in found.groups)
    main, second, *_ = expected
    constant = [0, 0.5, np.unique(labels, return_counts=True)[1].max() / len(labels)][len(limits)]
    assert found.metrics[main].minus_constant.value == approx(expected[main] - constant, 1e-4)
    if len(limits) == 1:
        assert found.events == labels.sum() == round(sum(each.patients * each.observed.value for each in found.groups))
        assert found.metrics["brier"].minus_constant.value == approx(expected["brier"] - labels.var(), 1e-4)
    own = compute(train_alone(task, alone.first, splits.train, splits.validation, alone.rounds))
    difference = found.metrics[second].minus_alone
    assert difference is None if rows == "all" else difference.value == approx(expected[second] - own[second], 1e-3)


def test_flow_and_table_one_count_patients(tmp_path):
    """RESULTS-1, RESULTS-3."""
    columns = draw_columns(200)
    columns["y"][:20] = [""] * 20
    repeated = {name: cells * 2 for name, cells in (columns | {"patient": list(range(200))}).items()}
    write(tmp_path, repeated)
    age = np.array(columns["age"])
    kept = (age >= 18) & (np.arange(200) >= 20)
    found = describe_site(TaskUri("a.csv", "y", group_by="patient", where=("age>=18",)), tmp_path, 5)
    flow = found.flow
    assert (flow.ineligible, flow.without_outcome) == ((age < 18).sum(), (age[:20] >= 18).sum())
    assert flow.patients == kept.sum() == flow.train + flow.validation + flow.test
    assert (flow.has_repeated_rows, flow.has_shared_patients) == (True, False)
    moments = found.columns[0].moments
    assert (moments.mean, moments.deviation) == (age[kept].mean().round(), age[kept].std(ddof=1).round())
    assert found.columns[1].cells[0] == Cell(name="f", count=int((np.array(columns["sex"])[kept] == "f").sum()))
    ungrouped = describe_site(TaskUri("a.csv", "y"), tmp_path, 5).flow
    assert (ungrouped.patients, ungrouped.has_shared_patients) == (180, False)  # the id is recognised


@pytest.mark.slow
def test_describing_imports_no_large_library(tmp_path):
    write(tmp_path, draw_columns())
    code = (
        "import sys; from flobc.studies.results.measuring import *;"
        "describe_site(TaskUri('a.csv', 'y'), Path(sys.argv[1]), 5);"
        "assert not {'torch', 'scipy', 'sklearn'} & set(sys.modules)"
    )
    subprocess.run([sys.executable, "-c", code, tmp_path], check=True)


def test_a_wide_table_fits_into_a_report(tmp_path):
    """RESULTS-2."""
    values = [f"{'𝄞' * 70}\n{row % 10}" for row in range(100)]
    write(tmp_path, {f"{'𝄞' * 70}{column}": values for column in range(110)} | {"y": ["a", "b"] * 50})
    found = describe_site(TaskUri("a.csv", "y"), tmp_path, 5)
    assert (len(found.columns), found.omitted_columns) == (100, 10)
    assert parse_figures(found.model_dump_json(include=set(SiteFigures.model_fields)).encode()).columns == found.columns


def build_code_task(labels, outputs=1, **options):
    features = np.random.default_rng(0).normal(size=(300, 2)).astype(np.float32)
    examples = Examples(features, labels(features + np.random.default_rng(1).normal(size=(300, 2))).astype(np.float32))
    splits = Splits(examples[:100], examples[100:200], examples[200:])
    task = TorchTask("own", lambda: nn.Linear(2, outputs), lambda _: splits, **options)
    return task, task.load(DataSource()), np.append(np.eye(2)[:outputs], [0] * outputs).astype(np.float32)


def cox(risks, labels):
    at_risk = torch.where(labels[:, 0] >= labels[:, :1], risks[:, 0], -torch.inf)
    return ((at_risk.logsumexp(1) - risks[:, 0]) * labels[:, 1]).mean()


@pytest.mark.parametrize(
    ("labels", "outputs", "loss", "metric", "kind", "name"),
    [
        (lambda x: np.stack([np.exp(-x[:, 0]), x[:, 1] > 0], 1), 1, cox, "concordance_index", "survival", "c_index"),
        (lambda x: x[:, 0] > 0, 1, "binary_cross_entropy", "f1", "binary", "own"),
        (lambda x: x, 2, "mse", "r2", "other", "own"),
    ],
)
def test_a_task_with_code_gets_its_metric_with_an_interval(labels, outputs, loss, metric, kind, name):
    """RESULTS-9."""
    task, splits, vector = build_code_task(labels, outputs, loss=loss, metrics=[metric])
    exact = measure_site(task, splits, vector, rows="test", min_patients=5)
    found = exact.performance
    assert release(exact, 5, b"").performance.metrics[name].model.value == round(found.metrics[name].model.value, 2)
    assert found.kind == kind
    assert found.metrics[name].model.value == approx(task.measure(vector, splits.test)[metric], 1e-5)
    assert 0.01 < found.metrics[name].model.error < 0.1
    assert next(iter(found.metrics.values())).minus_constant.value > 0.1
    assert measure_site(task, splits, vector * np.nan, rows="test", min_patients=5).withheld == "undefined"


@pytest.mark.parametrize("rows", ["test", "all"])
def test_values_planted_in_one_row_change_no_byte(tmp_path, rows):
    """RESULTS-5, RESULTS-6."""
    task, _, vector = load(tmp_path, draw_columns())
    schema = json.dumps(task.get_encoding()).encode()
    (tmp_path / "schema.json").write_bytes(schema)
    row = task.read_rows().parts[2][0]
    released = []
    for word, number in (("Fabry", 987654), ("Wilson", 5555555)):
        columns = draw_columns() | {word: [word] * 500}
        columns["sex"][row] = word
        columns["age"][row] = number
        columns["y"][row] = number
        task, splits, _ = load(tmp_path, columns, schema="schema.json")
        released.append(release(measure_site(task, splits, vector, rows=rows, min_patients=5), 5, schema))
    assert released[0] == released[1]
    assert released[0].performance.is_winsorised
    assert released[0].columns[0].moments.is_winsorised


def test_only_names_of_the_schema_leave(tmp_path):
    """RESULTS-5, also if the job knew more names."""
    columns = draw_columns() | {"y": ["ill", "well"] * 250}
    encoding = load(tmp_path, columns)[0].get_encoding()
    write(tmp_path, columns | {"sex": ["f", "secret"] * 250, "secret": columns["age"]})
    exact = describe_site(TaskUri("a.csv", "y"), tmp_path, 5)
    released = release(exact, 5, json.dumps(encoding).encode())
    assert "secret" not in released.model_dump_json()
    assert Cell(role="other", count=250) in released.columns[1].cells
    unnamed = release(exact, 5, b"")
    assert (unnamed.columns, [cell.name for cell in unnamed.outcome.cells]) == ((), ["class 0", "class 1"])
    with pytest.raises(DataError, match="not of 10"):
        release(exact, 10, b"")
    table = read_table(tmp_path / "a.csv")
    known = read_encoding(encoding, "schema")
    assert protect_encoding(known, table, 5)[0].columns[1].values == ("f",)
    with pytest.raises(DataError, match=r"Fewer than 7 persons .* 'well'"):
        protect_encoding(known, table.select(range(0, 500, 2)), 7)


def test_the_accuracy_of_a_constant_model_gives_no_rare_class_away(tmp_path):
    """RESULTS-7."""
    write(tmp_path, draw_columns() | {"y": ["a", "b", "c", "c"] * 125})  # a study's schema comes from another site
    (tmp_path / "schema.json").write_text(json.dumps(load_own(tmp_path / "a.csv", DataOptions("y")).encoding))
    task, splits, vector = load(tmp_path, draw_columns() | {"y": ["a"] * 497 + ["b", "c", "c"]}, schema="schema.json")
    vector[-3] += 100  # the bias of the frequent class
    exact = measure_site(task, splits, vector, rows="all", min_patients=5)
    assert exact.withheld == "few_events"
    assert release(exact, 5, b"").performance is None


def test_no_mean_gives_a_small_count_away():
    """RESULTS-6."""

    def describe(*counts):
        return describe_numbers("x", np.repeat([0, 1, 2, np.nan], counts), 5).moments

    assert describe(98, 2, 0, 0) is describe(49, 2, 49, 0) is describe(6, 6, 0, 50) is None
    assert describe(66, 33, 0, 0).mean == 0.33
    assert len({describe(66 - missing, 33, 0, missing) for missing in range(1, 5)}) == 1


@pytest.mark.parametrize(("width", "threshold", "largest"), [(2, 5, 20), (3, 5, 17), (4, 3, 13)])
def test_a_reader_who_knows_the_total_and_the_rule_learns_no_small_count(width, threshold, largest):
    """RESULTS-4, for every table up to a total."""
    candidates = defaultdict(list)
    for counts in product(range(largest + 1), repeat=width):
        if threshold <= sum(counts) <= largest:
            candidates[sum(counts), suppress_cells([Cell(count=count) for count in counts], threshold)].append(counts)
    few = set(range(1, threshold))
    for (_, cells), tables in candidates.items():
        for cell, possible in zip(cells, map(set, zip(*tables, strict=True)), strict=True):
            assert possible == few if cell.is_few else len(possible) > 1 or not possible & few


@given(st.integers(0, 12), st.integers(0, 12), st.integers(0, 12))
@example(12, 3, 12)
def test_the_public_training_rows_give_no_other_part_away(train, validation, test):
    """RESULTS-4."""
    flow = Flow(patients=train + validation + test, train=train, validation=validation, test=test, ineligible=test)
    found = release(SiteFigures(rows="test", min_patients=5, flow=flow), 5, b"").flow
    assert (found.validation is None) == (found.test is None)
    assert not {found.patients, found.train, found.validation, found.test, found.ineligible} & {1, 2, 3, 4}


@given(st.integers(0, 9), st.integers(0, 9), st.sampled_from(["binary", "classes", "survival"]))
@example(9, 2, "binary")
@example(2, 9, "classes")
@example(9, 9, "survival")
def test_metrics_leave_only_if_the_other_rows_have_no_small_cell(without, events, kind):
    """RESULTS-7: table 1, or a report on all rows, would give it away."""
    exact = draw_figures(kind, 200, others=(without, events))
    found = release(exact, 5, b"").performance
    if not {without, events} & {1, 2, 3, 4}:
        assert found == round_performance(exact.performance)
        assert all(
            5 <= round(each.patients * each.observed.value) <= each.patients - 5 for each in exact.performance.groups
        )
    elif found is not None:
        assert (found.events, found.metrics["accuracy"].minus_constant) == (None, None)


def test_a_sample_has_its_own_patients_and_events(tmp_path):
    columns = draw_columns() | {"id": [row // 5 for row in range(500)], "y": [row // 250 for row in range(500)]}
    task, splits, vector = load(tmp_path, columns, group_by="id")
    rows = np.array([0, 1, 5, 10, 98, 99])
    assert SiteData(splits, *read_origin(task)).count_sample(task, vector, rows) == (4, (3, 1))


@pytest.mark.parametrize(
    ("trained", "validated", "value", "expected"),
    [
        (50, 13, 0.8765, "The accuracy was 0.880 (no interval) in 26 validation examples at 2 sites"),
        (50, 12, 0.8765, "withheld: too few patients"),
        (4, 13, 0.8765, "withheld: too few patients"),
        (50, 13, np.nan, "define no metric"),
    ],
)
def test_a_scripts_metric_leaves_rounded_and_only_for_enough_examples(trained, validated, value, expected, tmp_path):
    """RESULTS-20"""
    validator = SimpleNamespace(evaluate_with_metric=lambda *_: (Evaluation(1.0, value, validated), value))
    exact = measure_script(validator, np.zeros(1), metric=ACCURACY, trained=trained, min_patients=5)
    figures = parse_figures(release(exact, 5, b"").model_dump_json())
    write_page(Results("own", "", "training", (SiteResult("a", figures), SiteResult("b", figures))), tmp_path)
    page = (tmp_path / PAGE).read_text()
    assert expected in page
    assert ("also chose the model" in page) == bool(figures.performance)
    assert "bootstrap" not in page
    assert "test patients" not in page
