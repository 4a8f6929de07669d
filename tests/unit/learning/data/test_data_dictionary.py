"""The schema as a data dictionary: codes, limits of detection, the event and its time."""

import csv
import json
import shlex
from pathlib import Path

import numpy as np
import pytest
import torch

from flobc.cli.main import main
from flobc.errors import DataError, UsageError
from flobc.learning.data.column_encoding import Column, read_numbers
from flobc.learning.data.csv_tables import read_table
from flobc.learning.data.eligibility import select_eligible
from flobc.learning.data.export_conventions import suspect_missing_codes
from flobc.learning.data.loaded_data import DataOptions
from flobc.learning.data.loader import load_own
from flobc.learning.data.schema_files import read_schema
from flobc.learning.data.table_encoding import Label, TableEncoding, read_encoding
from flobc.learning.data.task_uri import TaskUri
from flobc.learning.tasks import get_task
from flobc.learning.tasks.survival import compute_cox_loss
from flobc.studies.results.measuring import describe_site
from flobc.studies.site.proposal_disclosure import Sample, describe_data
from flobc.studies.site.table_check import TableCheck

ROWS = 300
AGES = np.random.default_rng(0).integers(30, 86, ROWS).tolist()
SCHEMA = Path("schema.json")


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write(name="own.csv", **columns):
    """Write a table in which each column's cells repeat until it is full."""
    columns = {"age": AGES, "y": ["no", "no", "yes"]} | columns
    with Path(name).open("w", newline="") as file:
        rows = ([cells[row % len(cells)] for cells in columns.values()] for row in range(ROWS))
        csv.writer(file).writerows([list(columns), *rows])
    return Path(name).absolute()


def among_ages(cell, count=30):
    return [cell] * count + AGES[count:]


def guess(table, **options):
    return read_encoding(load_own(table, DataOptions("y", **options)).encoding, "The guess")


def flobc(command):
    assert main(shlex.split(command)) == 0


def propose(table, schema=None, **options):
    SCHEMA.write_bytes(describe_data(TaskUri("own", "y", **options), Sample(table, schema=schema), is_private=False))
    return read_schema(SCHEMA)


@pytest.mark.parametrize(
    ("cell", "number"),
    [
        ("<10", 5),
        ("≤ 0.5", 0.25),
        (">89", 89),
        ("<-2", -2),
        *((word, np.nan) for word in ("UNK", ".b", "#NULL!", "QNS")),
    ],
)
def test_a_spelling_with_one_meaning_is_read_whether_or_not_the_proposer_has_it(cell, number):
    """RESULTS-17."""
    table = write("other.csv", age=among_ages(cell, 120))
    for schema in (guess(table), propose(write())):
        assert schema.columns[0].kind == "number"
        np.testing.assert_equal(read_numbers(schema.columns[0], read_table(table)), among_ages(number, 120))


@pytest.mark.parametrize(
    "cells",
    [
        *(among_ages(cell) for cell in (999, "999.0", 99, -9, -1, 8888, "n.d.", "<LLOQ")),
        among_ages(999, 1),
        among_ages("71 H", 90),
        [f"{age} mg/l" for age in AGES],
        [f"drug {number}" for number in range(100)],
        ["1900-01-01", *(f"19{age}-03-14" for age in AGES[:20])],
    ],
    ids=lambda cells: str(cells[0]),
)
def test_a_doubtful_guess_stops_until_a_schema_confirms_it(cells, capsys):
    """RESULTS-18."""
    table = write(x=cells)
    with pytest.raises(DataError, match=r"column 'x'.*as guessed.*--schema"):
        guess(table)
    flobc("data describe own.csv --label y --out schema.json")
    assert "as guessed" in capsys.readouterr().err
    assert guess(table, schema=SCHEMA) == read_schema(SCHEMA)


def test_ordinary_numbers_are_hardly_ever_suspected():
    draw = np.random.default_rng(0)
    columns = [
        numbers.round()
        for size in (50, 300, 3000) * 20
        for numbers in (
            draw.normal(70, 14, size),
            draw.lognormal(4, 1.3, size),
            np.minimum(100, 101 - draw.gamma(2, 2, size)),
            draw.normal(3, 2, size),
            draw.uniform(3, 9, size),
        )
    ]
    assert sum(bool(suspect_missing_codes(numbers)) for numbers in columns) <= len(columns) / 100


@pytest.mark.parametrize(("count", "level"), [(20, "warning"), (2, "note")])
@pytest.mark.parametrize("options", [{}, {"drop": ("age",), "where": ("age>=18",)}])
def test_a_sites_check_finds_a_code_that_the_proposer_lacks(count, level, options):
    """RESULTS-18."""
    propose(write(x=AGES), **options)
    check = TableCheck(write("other.csv", x=AGES, age=among_ages(999, count)), SCHEMA, TaskUri("other", **options))
    assert [each.level for each in check.list_findings(5) if "'999' in column 'age'" in each.sentence] == [level]


def test_edits_reach_table_1_of_another_site():
    """RESULTS-17."""
    table = write(ward=list(range(12)), flag=[0, 1], race_concept_id=list(range(8500, 8515)))
    draft = guess(table).to_json()
    draft["columns"][0] |= {"missing": [0], "limits": {">89": 92}}
    draft["columns"][1]["kind"] = "category"
    draft["label"] |= {"event": "no", "missing": ["lost"]}
    Path("draft.json").write_text(json.dumps(draft))
    with pytest.raises(DataError, match="no values for the category 'ward'"):
        propose(table, Path("draft.json"))

    flobc("data describe own.csv --schema draft.json --out edited.json")
    propose(table, Path("edited.json"))

    other = {"age": ["0.0", "> 89", 40, 60], "ward": [11], "flag": ["0.0", ".a"], "race_concept_id": [8501]}
    write("other.csv", **other, y=["yes", "no", "no", "lost", "UNK"])
    description = describe_site(TaskUri("other.csv", schema=str(SCHEMA)), Path(), 5)
    counts = [{cell.name or cell.role: cell.count for cell in each.cells if cell.count} for each in description.columns]
    assert counts == [{"known": 135, "missing": 45}, {"11": 180}, {"0": 90, "missing": 90}, {"8501": 180}]
    assert description.columns[0].moments.mean == 64
    assert [(cell.name, cell.count) for cell in description.outcome.cells] == [("yes", 60), ("no", 120)]


def test_a_proposal_has_no_cell_of_a_single_person():
    """STUDY-14."""
    assert not propose(write(age=among_ages(">89", 1))).columns[0].limits
    table = write(age=among_ages("ask the daughter", 1))
    assert main(shlex.split("data describe own.csv --label y --out draft.json")) == 2
    Path("draft.json").write_text(json.dumps(guess(table, is_draft=True).to_json()))
    with pytest.raises(DataError, match=r"Fewer than 5 persons .* 'ask the daughter'"):
        propose(table, Path("draft.json"))
    assert main(shlex.split("data describe own.csv --label y --statistics own.json")) == 2


def test_a_column_that_was_edited_to_unused_keeps_no_exact_entries():
    """STUDY-14."""
    table = write(x=AGES, diagnosis=["kuru"] * 4 + ["flu"] * 296)
    draft = guess(table, is_exact=True).to_json()
    for column in draft["columns"][1:]:
        column["kind"] = "unused"
    SCHEMA.write_text(json.dumps(draft))
    assert propose(table, SCHEMA).columns[1:] == (Column("x", "unused"), Column("diagnosis", "unused", format="codes"))


@pytest.mark.parametrize(
    ("criterion", "rows"),
    [("x>=18", [2, 3]), ("x<10", [1]), ("x>3", [2, 3]), ("x>90", [2]), ("x<=90", [1, 3]), ("x!=40", [1, 2])],
)
def test_criteria_read_cells_by_the_dictionary(criterion, rows):
    """RESULTS-1."""
    table = read_table(write(x=[999, "<10", ">90", 40, "UNK"])).select(range(5))
    schema = TableEncoding(Label("y"), (Column("x", "unused", missing=("999",)),))
    assert select_eligible(table, [criterion], schema)[1] == rows


def test_a_code_in_a_dropped_column_is_not_eligible():
    table = write(x=among_ages(999))
    with pytest.raises(DataError, match="'999' in column 'x'"):
        guess(table, drop=("x",), where=("x>=18",))
    flobc("data describe own.csv --label y --drop x --where x>=18 --out schema.json")
    assert len(load_own(table, DataOptions(schema=SCHEMA, where=("x>=18",))).rows.eligible) == 270


@pytest.mark.parametrize(
    "classes",
    [("survived", "died"), ("Unchecked", "Checked"), ("Survivor", "Non-survivor"), ("no cancer", "cancer"), ("0", "1")],
)
def test_the_event_is_the_last_class(classes):
    """RESULTS-19."""
    table = write(y=[*classes * 5, "UNK"])
    assert guess(table).label.classes == classes
    assert guess(table, event=classes[0]).label.classes == classes[::-1]


@pytest.mark.parametrize(
    ("columns", "options", "message"),
    [
        ({"y": [1, 2]}, {}, "does not show which class is the event"),
        ({"CNSR": [0, 1]}, {"label": "CNSR"}, "does not show which class is the event"),
        ({"y": [0, 1, 9]}, {}, "does '9' mean a missing value"),
        ({}, {"event": "died"}, "has no class 'died'"),
        ({}, {"label": "age"}, "has no classes"),
        ({}, {"time": "y"}, "--time needs"),
        ({}, {"time": "day"}, "no column 'day'"),
        ({}, {"split_by": "days"}, "is the label"),
        ({"days": among_ages(-12, 1)}, {}, "Line 2 .* negative time"),
        ({"days": ["2020-01-01", "2020-02-01"]}, {}, "has dates"),
    ],
)
def test_invalid_survival(columns, options, message):
    """RESULTS-19."""
    with pytest.raises(DataError, match=message):
        load_own(write(**{"days": AGES, **columns}), DataOptions(**{"label": "y", "time": "days", **options}))


def test_invalid_survival_with_differential_privacy():
    with pytest.raises(UsageError, match="Cox's loss compares"):
        get_task("data:own.csv?label=y&time=days").require_gradients()


@pytest.mark.parametrize(
    "entry",
    [
        {"kind": "flag"},
        {"missing": "999"},
        {"limits": {"<5": "low"}},
        {"limits": {"87": 5000}},
        {"codes": []},
        {"scale": 0},
        {"kind": "time"},
    ],
)
def test_invalid_entry(entry):
    schema = TableEncoding(Label("y", ("a", "b")), (Column("x", "number"),)).to_json()
    schema["columns"][0] |= entry
    with pytest.raises(DataError, match=next(iter(entry))):
        read_encoding(schema, "schema.json")


def test_a_schema_of_the_first_release_keeps_its_text_and_meaning():
    stored = {
        "format": "flobc-table-1",
        "label": {"name": "y", "classes": ["died", "survived", "unknown"]},
        "columns": [
            {"name": "age", "kind": "number", "scale": 999.0},
            {"name": "x", "kind": "category", "values": ["", "1"]},
        ],
    }
    table = write(age=[999], x=["UNK", "1.0", "NA"], y=stored["label"]["classes"])
    loaded = load_own(table, DataOptions(encoding=stored))
    assert loaded.encoding == stored
    rows = np.column_stack([loaded.splits.train.labels, loaded.splits.train.features])
    assert np.unique(rows, axis=0).tolist() == [[0, 1, 0, 0], [1, 1, 0, 0], [2, 1, 1, 0]]


def test_merged_statistics_have_the_codes_of_all_parties():
    write("a.csv", days=AGES, nodes=[0, 1, 2], y=["died", "survived"])
    write("b.csv", days=AGES, nodes=list(range(15)), y=["died", "survived"], age=among_ages(999))
    for name in "ab":
        flobc(f"data describe {name}.csv --label y --time days --statistics {name}.json")
    flobc("data merge a.json b.json --out schema.json")
    schema = read_schema(SCHEMA)
    age, _, nodes = schema.columns
    assert schema.describe_outcome() == "y, with the event 'died' at the time days"
    assert (age.missing, age.mean, nodes.mean) == (("999",), pytest.approx(59, abs=2), pytest.approx(4, abs=0.3))


def test_the_survival_loss_has_the_gradient_of_breslows_likelihood():
    draw = np.random.default_rng(0)
    labels = torch.tensor(np.column_stack([draw.integers(0, 6, 40), draw.random(40) < 0.6])).double()
    risks = torch.tensor(draw.normal(0, 0.1, (40, 1)) - labels[:, :1].numpy(), requires_grad=True)
    terms = [risks[labels[:, 0] >= time].exp().sum().log() - risks[row, 0] for row, (time, _) in enumerate(labels)]
    expected = torch.autograd.grad((torch.stack(terms) * labels[:, 1]).mean(), risks)
    torch.testing.assert_close(torch.autograd.grad(compute_cox_loss(risks, labels), risks), expected)
    assert 0 < compute_cox_loss(risks, labels) < labels[:, 1].mean() < compute_cox_loss(-risks, labels)
    assert compute_cox_loss(risks, labels * 0) == 0


def test_survival_needs_no_code_from_the_run_to_the_prediction(capsys):
    """RESULTS-19."""
    days = np.random.default_rng(1).exponential(np.exp(10 - np.array(AGES) / 12)).round()
    write(days=["", *days[1:]], y=["died", "died", "survived"], site="ab")
    flobc("run --data own.csv --label y --time days --partition-by site --rounds 4 --workers 1 --dir run")
    page = Path("run/results.html").read_text()
    for text in ("The C-index was", "censored", "The event was “died”", "predictors were “age” (number).", "a Cox"):
        assert text in page

    flobc("model export run --out model")
    assert "relative hazard that y is died" in Path("model/README.md").read_text()

    capsys.readouterr()
    flobc("model evaluate model --data own.csv --json")
    (result,) = json.loads(capsys.readouterr().out)["sites"]
    assert result["examples"] == ROWS - 1
    assert result["concordance_index"] > 0.75

    Path("new.csv").write_text("age\n40\nUNK\n>89\n")
    flobc("model predict model new.csv --json")
    young, unknown, old = map(float, json.loads(capsys.readouterr().out)["predictions"])
    assert 0 < young < unknown < old


@pytest.mark.parametrize(
    ("cells", "question"),
    [
        ([*range(30, 90), *[991, 993] * 5], "'991' or '993' mean a missing value"),
        ([f"{number} {number + 100}" for number in range(1, 70)], "looks like numbers"),
        ([f"{number + 50}/{number}" for number in range(50, 120)], "looks like numbers"),
        ([f"3-Jan-{year}" for year in range(30, 99)], "looks like numbers or dates"),
    ],
)
def test_a_forms_own_codes_and_notations_are_not_misread_in_silence(tmp_path, cells, question):
    """RESULTS-18."""
    rows = (f"{cell},{row % 3},{row % 2}" for row, cell in enumerate(cells))
    (tmp_path / "a.csv").write_text("\n".join(["x,ward,y", *rows]))
    with pytest.raises(DataError, match=question):
        load_own(tmp_path / "a.csv", DataOptions("y"))
