"""A proposer edits the schema to learn what a report hides (STUDY-9, STUDY-17, RESULTS-15, RESULTS-17)."""

import json
from dataclasses import replace

import numpy as np
import pytest

from flobc import DataSource, get_task
from flobc.errors import DataError
from flobc.learning.data.column_encoding import GROUPED
from flobc.learning.data.task_uri import TaskUri
from flobc.studies.results.disclosure import release
from flobc.studies.results.measuring import describe_site, measure_site
from flobc.studies.rules.checks import Check
from flobc.studies.rules.differencing import describe_cohort
from flobc.studies.rules.disclosure import judge_check
from flobc.studies.rules.policy import DatasetPolicy, Rule
from flobc.studies.site.table_check import TableCheck
from tests.support.studies import Sites, build_description

DIED = {"name": "died", "classes": [0, 1], "event": 1}
WARD = {"name": "ward", "kind": "category", "values": [0, 1, 2, 3]}
STAGE = {"name": "stage", "kind": "category", "values": [1, 2, 3, 4, 5]}
STAGE_AS_NUMBER = {"name": "stage", "kind": "number", "mean": 2.5}
STAGE_AS_LABEL = {"name": "stage", "mean": 2.5}
AGE = {"name": "age", "kind": "number", "mean": 58, "scale": 6}
RECORD = {"name": "record", "kind": "number", "mean": 1400, "scale": 240}


def build_schema(label, *columns):
    return json.dumps({"format": "flobc-table-1", "label": label, "columns": columns}).encode()


class Hospital:
    """Two of its 120 patients have stage 5, so table 1 also hides the 26 with stage 4."""

    def __init__(self, folder, counts=(22, 40, 30, 26, 2)):
        stages = np.repeat([1, 2, 3, 4, 5], counts)
        ages = [97, *(50 + row % 17 for row in range(1, len(stages)))]
        rows = (f"{stage},{1000 + 7 * row},{row // 2 % 4},{row % 2},{ages[row]}" for row, stage in enumerate(stages))
        (folder / "a.csv").write_text("\n".join(["stage,record,ward,died,age", *rows]))
        self.folder = folder
        self.earlier = {}

    def receive(self, label, *columns):
        (self.folder / "s.json").write_bytes(build_schema(label, *columns))
        return TaskUri("a.csv", label["name"], schema="s.json", model="linear")

    def answer(self, *schema, split_by=""):
        options = replace(self.receive(*schema), split_by=split_by)
        findings = tuple(TableCheck(self.folder / "a.csv", self.folder / "s.json", options).list_findings(5))
        figures = describe_site(options, self.folder, 5)
        found = Check(findings=findings, patients=figures.flow.patients, trained=72, validated=24, figures=figures)
        check = judge_check(found, DatasetPolicy(path="a.csv"), self.earlier, trains=False)
        self.earlier[f"study-{len(self.earlier)}"] = describe_cohort(check)
        return check


@pytest.fixture
def site(tmp_path):
    return Hospital(tmp_path)


@pytest.mark.parametrize(
    ("label", "codes", "is_usual"),
    [
        (DIED | {"missing": [9]}, {"missing": [999, "refused"], "limits": {"<10": 7.1, "neg": 0}}, True),
        (DIED | {"classes": [2, 1], "missing": [0]}, {}, False),
        (DIED, {"missing": [1007]}, False),
        (DIED, {"limits": {"IV": 1}}, False),
        (DIED, {"limits": {">89": 0}}, False),
    ],
)
def test_unusual_codes_need_a_steward_once(label, codes, is_usual):
    study = Sites().propose(build_description()).proposed
    study = replace(study, proposal=replace(study.proposal, schema=build_schema(label, RECORD | codes)))
    assert (Rule().find_objection(study, "south", 1e-5, is_reviewed=False) is None) == is_usual
    assert Rule().find_objection(study, "south", 1e-5, is_reviewed=True) is None


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ((DIED, STAGE), (DIED, WARD, {"name": "stage", "kind": "time", "missing": [1, 2, 3, 5]})),
        ((DIED, STAGE), (STAGE_AS_LABEL, WARD)),
        ((DIED, STAGE_AS_NUMBER), ({"name": "stage", "classes": STAGE["values"]}, WARD)),
    ],
)
def test_an_outcome_does_not_open_a_hidden_cell(site, first, second):
    assert not site.answer(*first).doubts
    assert "study-0" in site.answer(*second).doubts[0].sentence


@pytest.mark.parametrize("values", [[1, 2, 3, 4, 5], [1, 2, 3]])
def test_a_counted_column_gets_no_mean_later(site, values):
    site.answer(DIED, STAGE | {"values": values})
    figures = site.answer(DIED, STAGE_AS_NUMBER).figures
    assert figures.columns[0].moments
    assert not release(figures, 5, build_schema(DIED, STAGE_AS_NUMBER)).columns[0].moments


@pytest.mark.parametrize(
    ("schema", "problem"),
    [((STAGE_AS_LABEL, STAGE), "listed twice"), ((DIED, RECORD | {"limits": {"10 07": 0}}), "no plain numbers")],
)
def test_a_schema_cannot_give_a_value_a_second_meaning(site, schema, problem):
    with pytest.raises(DataError, match=problem):
        site.answer(*schema)


def test_a_list_of_record_numbers_needs_a_steward(site):
    (doubt,) = site.answer(DIED, {"name": "record", "kind": "category", "values": list(range(1000, 1900))}).doubts
    assert "who is in the study" in doubt.sentence


@pytest.mark.parametrize(
    ("columns", "withheld"),
    [
        ([STAGE_AS_NUMBER], "few_alike"),
        ([STAGE, RECORD | {"scale": 24_000}], "few_alike"),
        ([STAGE, RECORD | {"scale": 60}], ""),
    ],
)
def test_only_a_quantity_that_moves_the_predictions_protects_a_rare_value(site, columns, withheld):
    task = get_task(str(site.receive(DIED, WARD, *columns)))
    splits = task.load(DataSource(site.folder))
    vector = np.sin(np.arange(task.model_info().size, dtype=np.float32) ** 2)
    assert measure_site(task, splits, vector, rows="all", min_patients=5).withheld == withheld


@pytest.mark.parametrize("counts", [(2, 40, 30, 26, 22), (4, 4, 64, 26, 22)])
def test_the_sizes_of_the_parts_do_not_open_a_hidden_cell(tmp_path, counts):
    """Stage 5 is hidden to protect stage 1, and its patients are those of the test."""
    site = Hospital(tmp_path, counts)
    assert site.answer(DIED, STAGE, WARD, split_by="stage").figures.withheld_parts == ("stage",)
    assert site.answer(DIED, STAGE, WARD).figures.withheld_parts == ("stage",)
    assert site.answer({"name": "stage", "classes": STAGE["values"]}, WARD).doubts
    site.earlier.clear()
    site.answer(DIED, STAGE)
    assert "--split-by" in site.answer(DIED, WARD, split_by="stage").doubts[0].sentence


def test_a_split_needs_a_steward_only_if_its_parts_nearly_equal_earlier_ones(site):
    for split_by in ("", "record", "record"):
        check = site.answer(DIED, WARD, split_by=split_by)
        assert not check.doubts
        assert not check.figures.withheld_parts
    assert site.answer(DIED, WARD, split_by="stage").doubts


def test_an_input_that_its_scale_disables_needs_a_steward(site):
    (doubt,) = site.answer(DIED, STAGE, {"name": "ward", "kind": "number", "mean": 1.5, "scale": 1000}).doubts
    assert doubt.topic == "units"


def load(site, model, *schema):
    task = get_task(str(replace(site.receive(*schema), model=model)))
    return task, task.load(DataSource(site.folder))


@pytest.mark.parametrize(
    "schema",
    [
        (DIED, {"name": "age", "kind": "category", "values": list(range(40, 100))}),
        ({"name": "age", "classes": list(range(40, 100))}, WARD),
    ],
)
def test_counting_a_quantity_needs_a_steward_because_it_shows_the_maximum(site, schema):
    """RESULTS-6."""
    (doubt,) = site.answer(*schema).doubts
    assert "values of single patients" in doubt.sentence


@pytest.mark.parametrize("few", [1, 4])
@pytest.mark.parametrize(("effect", "withheld"), [(3, "few_alike"), (0.3, "")])
def test_weak_quantities_do_not_hide_how_many_have_a_strong_risk_factor(tmp_path, few, effect, withheld):
    task, splits = load(Hospital(tmp_path, (22, 40, 30, 28 - few, few)), "linear", DIED, STAGE, RECORD, AGE)
    weights = [[0] * 7, [0, 0, 0, 0, effect, 0.3, 0.1]]
    vector = np.append(weights, [0, -2]).astype(np.float32)
    assert measure_site(task, splits, vector, rows="all", min_patients=5).withheld == withheld


def find_withheld(site, *schema):
    task, splits = load(site, "linear", *schema)
    vector = np.sin(np.arange(task.model_info().size, dtype=np.float32) ** 2)
    return measure_site(task, splits, vector, rows="all", min_patients=5).withheld


@pytest.mark.parametrize(("last", "withheld"), [(2, "few_alike"), (16, "")])
def test_a_model_of_merged_values_does_not_count_a_hidden_cell(tmp_path, last, withheld):
    site = Hospital(tmp_path, (40, 40, 40, 80, last))
    assert find_withheld(site, DIED, STAGE | {"values": [4]}, {"name": "ward", "kind": "number"}) == withheld


@pytest.mark.parametrize(("last", "withheld"), [(7, "few_alike"), (24, "")])
def test_no_model_is_measured_on_the_numeric_outcome_of_a_rare_combination(tmp_path, last, withheld):
    site = Hospital(tmp_path, (24, 24, 24, 24, last))
    assert find_withheld(site, {"name": "record", "mean": 1400, "scale": 240}, STAGE, WARD) == withheld


@pytest.mark.parametrize(("mean", "topics"), [(5200, []), (52_000, ["units"])])
def test_a_narrow_subgroup_has_the_units_of_its_cohort(tmp_path, mean, topics):
    """STUDY-18."""
    options = Hospital(tmp_path, [240] * 5).receive(DIED, RECORD | {"mean": mean, "scale": 2400})
    check = TableCheck(tmp_path / "a.csv", tmp_path / "s.json", replace(options, where=("record<1250",)))
    assert [each.topic for each in check.list_findings(5)] == topics


@pytest.mark.parametrize(
    ("schema", "patients"),
    [
        ((DIED, {"name": "name", "kind": "unused", "why": GROUPED}), 100),
        ((DIED, {"name": "sample", "kind": "unused", "why": GROUPED}), 600),
        (({"name": "name", "mean": 50, "scale": 30},), 600),
    ],
)
def test_counting_each_visit_as_a_patient_needs_a_steward(site, schema, patients):
    rows = (f"{row // 6},{row},{row // 6 % 4},{row // 24 % 2}" for row in range(600))
    (site.folder / "a.csv").write_text("\n".join(["name,sample,ward,died", *rows]))
    check = site.answer(*schema, WARD)
    assert check.patients == patients
    assert ["as different patients" in each.sentence for each in check.doubts] == [True] * (patients > 100)
