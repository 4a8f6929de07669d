"""Tables whose results would mislead are divided properly, warned about, or refused."""

import csv
import json

import numpy as np
import pytest

from flobc.cli.main import main
from flobc.errors import DataError, UsageError
from flobc.learning.data.csv_tables import read_table
from flobc.learning.data.loaded_data import DataOptions
from flobc.learning.data.loader import load_own
from flobc.learning.data.task_uri import TaskUri, parse_data_name
from flobc.learning.task_api.task import DataSource, Examples
from flobc.learning.tasks import get_task

PERSON = np.repeat(np.arange(50), 6)
OUTCOME = np.random.default_rng(0).permutation(np.arange(50) < 10).astype(int)[PERSON]
NOISE = np.random.default_rng(1).normal(size=300).round(3)


def write(path, **columns):
    path.parent.mkdir(exist_ok=True)
    with path.open("w", newline="") as file:
        csv.writer(file).writerows([list(columns), *zip(*columns.values(), strict=True)])
    return path


def write_schema(table, options):
    path = table.with_suffix(".json")
    path.write_text(json.dumps(load_own(table, options).encoding))
    return path


def test_each_person_is_in_one_part_and_each_part_has_the_rare_class(tmp_path):
    table = write(tmp_path / "visits.csv", visitor=PERSON, height=PERSON / 7, later=NOISE, y=OUTCOME)
    actual = load_own(table, DataOptions("y", group_by="visitor", drop=("later",)))
    parts = (actual.splits.train, actual.splits.validation, actual.splits.test)
    assert [part.features.shape for part in parts] == [(180, 1), (60, 1), (60, 1)]
    heights = [set(part.features[:, 0].tolist()) for part in parts]
    assert [len(each) for each in heights] == [30, 10, 10]
    assert len(set.union(*heights)) == 50
    assert [int(part.labels.sum()) for part in parts] == [36, 12, 12]
    assert "not learnt from: visitor (named by --group-by), later (named by --drop)" in actual.notes
    assert actual.warnings == ()


@pytest.mark.parametrize(
    ("name", "cells", "labels", "is_id"),
    [
        ("PatientID", PERSON, NOISE, True),
        ("subject#", PERSON // 6, NOISE, True),
        ("device_id", [f"d{number}" for number in PERSON], NOISE, True),
        ("fallnummer", PERSON, OUTCOME, True),  # only the labels show it
        ("age", PERSON, (PERSON > 25).astype(int), False),
        ("age", PERSON, NOISE, False),
        ("lipid", PERSON, NOISE, False),
        ("type_id", PERSON % 4, NOISE, False),
        ("patient_id", np.arange(300) * 3, NOISE, True),
    ],
)
def test_an_id_groups_the_rows_and_is_no_feature(tmp_path, name, cells, labels, is_id):
    table = write(tmp_path / "visits.csv", **{name: cells}, x=NOISE[::-1], y=labels)
    actual = load_own(table, DataOptions("y", is_exact=True))
    assert (actual.encoding["columns"][0].get("why") == "an id") == is_id
    assert any(note.startswith(f"each {name} is in one part") for note in actual.notes) == is_id


@pytest.mark.parametrize("name", ["id", "patient_id"])
def test_parties_that_number_their_rows_alike_have_different_persons(tmp_path, name):
    for sign, party in ((1, "north"), (-1, "south")):
        write(tmp_path / f"{party}.csv", **{name: np.arange(300)}, x=sign * NOISE, y=NOISE[::-1])
    actual = load_own(tmp_path, DataOptions("y"))
    assert (actual.warnings, len(np.unique(np.concatenate(actual.persons)))) == ((), 600)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"group_by": "visitr"}, "no column 'visitr'.*did you mean 'visitor'"),
        ({"drop": ("x,z",)}, "no column 'z'.*--drop"),
        ({"drop": ("y",)}, "'y' of visits.csv is the label"),
        ({"group_by": "few"}, "'few' of visits.csv has 4 different values"),
        ({"group_by": "gap"}, "Line 4 of visits.csv has no value in column 'gap'"),
        ({"drop": ("visitor, x", "few", "gap")}, r"no column to learn y from.*'x' \(named by --drop\)"),
    ],
)
def test_invalid_columns_to_group_by_or_drop(tmp_path, options, message):
    gap = [1, 1, "", *PERSON[3:]]
    table = write(tmp_path / "visits.csv", visitor=PERSON, x=NOISE, few=PERSON % 4, gap=gap, y=OUTCOME)
    with pytest.raises(DataError, match=message):
        load_own(table, DataOptions("y", **options))


def test_invalid_person_in_the_given_training_and_test_files(tmp_path):
    write(tmp_path / "train.csv", visitor=PERSON[:200], x=NOISE[:200], y=OUTCOME[:200])
    write(tmp_path / "test.csv", visitor=PERSON[200:], x=NOISE[200:], y=OUTCOME[200:])
    with pytest.raises(DataError, match=r"Line 200 of train\.csv has the visitor '33' in the train data, but the test"):
        load_own(tmp_path, DataOptions("y", group_by="visitor"))


def test_invalid_schema_that_learns_from_a_dropped_column(tmp_path):
    table = write(tmp_path / "visits.csv", visitor=PERSON, x=NOISE, y=OUTCOME)
    with pytest.raises(DataError, match="learn from the column 'x', which --drop forbids"):
        load_own(table, DataOptions(schema=write_schema(table, DataOptions("y")), drop=("x",)))


def test_invalid_table_of_free_text_names_its_column(tmp_path):
    table = write(tmp_path / "reviews.csv", review=[f"parcel {number} came" for number in range(300)], y=OUTCOME)
    with pytest.raises(DataError, match=r"does not use 'review' \(.*To learn from free text"):
        load_own(table, DataOptions("y"))


def test_the_name_of_a_task_keeps_every_dropped_column():
    name = TaskUri("t.csv", group_by="patient id", drop=("a&b", "weight, kg"))
    assert parse_data_name(str(name).removeprefix("data:")) == name


def test_a_split_gives_each_person_to_one_party(tmp_path):
    table = write(tmp_path / "visits.csv", visitor=PERSON, x=NOISE, y=OUTCOME)
    options = ["--label", "y", "--group-by", "visitor", "--parties", "2", "--out", str(tmp_path / "out")]
    assert main(["data", "split", str(table), *options]) == 0
    first, second = (read_table(tmp_path / "out" / f"party-{number}.csv").columns["visitor"] for number in (1, 2))
    assert (len(first), len(second)) == (150, 150)
    assert not set(first) & set(second)


def run(table, *options):
    small = ["--rounds", "1", "--trainers", "2", "--validators", "1", "--workers", "1", "--new"]
    return main(["run", str(table), "--label", "y", "--dir", str(table.parent / "run"), *small, *options])


def test_a_run_groups_by_the_id(tmp_path, capsys):
    table = write(tmp_path / "visits.csv", patient_id=PERSON, x=NOISE, z=NOISE, y=NOISE[::-1])
    assert run(table, "--drop", "z") == 0
    output = capsys.readouterr().err
    assert "each patient_id is in one part: 30 in training, 10 in validation, 10 in the test" in output
    assert "patient_id (an id), z (named by --drop)" in output


def load_rare(tmp_path, options=""):
    """Return a linear task for 20 % of the class ``died``, which is class 0. Its vector is two weights, two biases."""
    write(tmp_path / "rare.csv", x=NOISE, y=np.where(OUTCOME, "died", "well"))
    task = get_task(f"data:rare.csv?label=y&event=well&model=linear{options}")
    task.load(DataSource(tmp_path))
    return task


RISK_IS_X = np.array([1, 0, 0, 0], np.float32)


def test_two_classes_are_ranked_for_the_rarer_one(tmp_path):
    """The scores are so large that all probabilities of float32 would be 1."""
    task = load_rare(tmp_path)
    actual = task.measure(RISK_IS_X, Examples(np.array([[90.0], [80], [70], [60], [50]]), [0, 1, 0, 1, 1]))
    assert actual["roc_auc"] == pytest.approx(5 / 6)
    assert actual["average_precision"] == pytest.approx((1 + 2 / 3) / 2)
    assert "average_precision is that of 'died'; guessing gives 0.2000" in task.notes
    assert np.isnan(task.measure(RISK_IS_X, Examples(np.ones((2, 1)), [1, 1]))["average_precision"])


@pytest.mark.parametrize(("text", "weights"), [("balanced", (2.5, 0.625)), ("died=7", (7, 1))])
def test_class_weights_count_even_in_a_batch_of_one_class(tmp_path, text, weights):
    task = load_rare(tmp_path, f"&class_weight={text}")
    undecided = np.zeros(4, np.float32)
    for label, weight in enumerate(weights):
        examples = Examples(np.zeros((3, 1)), [label] * 3)
        losses = [each.loss for each in task.evaluate_many([undecided] * 2, examples)]
        assert [*losses, task.evaluate(undecided, examples).loss] == pytest.approx([weight * np.log(2)] * 3)
        assert next(task.iterate_gradients(undecided, examples))[0, 2 + label] == pytest.approx(-weight / 2)


def test_balanced_class_weights_follow_the_data_that_was_loaded_last(tmp_path):
    task = load_rare(tmp_path, "&class_weight=balanced")
    undecided = np.zeros(4, np.float32)
    died = Examples(np.zeros((3, 1)), [0] * 3)
    assert task.evaluate(undecided, died).loss == pytest.approx(2.5 * np.log(2))

    write(tmp_path / "rare.csv", x=NOISE + 1, y=np.resize(["died", "well"], len(NOISE)))
    labels = task.load(DataSource(tmp_path)).train.labels
    assert task.evaluate(undecided, died).loss == pytest.approx(np.log(2) / (2 * np.mean(labels == 0)))


@pytest.mark.parametrize(
    ("text", "message"), [("dead=2", "no class 'dead'"), ("died=0", "weights above 0"), ("3", "takes balanced")]
)
def test_invalid_class_weights(tmp_path, text, message):
    with pytest.raises(UsageError, match=message):
        load_rare(tmp_path, f"&class_weight={text}")


@pytest.mark.parametrize(
    ("found", "expected"),
    [(0, ["always answers 'well'"]), (2, ["finds only 2 of the 6 test examples of 'died'"]), (3, [])],
)
def test_a_model_that_misses_the_rare_class_gets_advice(tmp_path, found, expected):
    test = Examples(np.where(np.arange(30) < found, 1.0, -1.0)[:, None], [0] * 6 + [1] * 24)
    actual = load_rare(tmp_path).list_advice(RISK_IS_X, test)
    for advice, problem in zip(actual, expected, strict=True):
        assert problem in advice
        assert "--class-weight balanced" in advice


def test_the_advice_for_a_private_model_names_weights_that_privacy_allows(tmp_path):
    test = Examples(np.full((30, 1), -1.0), [0] * 6 + [1] * 24)
    (advice,) = load_rare(tmp_path).list_advice(RISK_IS_X, test, is_private=True)
    assert "Try --class-weight well=0.25, a larger --dp-epsilon or more --rounds" in advice
    assert advice.endswith("give it your own threshold with flobc model export --sensitivity.")


def test_a_private_run_on_a_table_finds_the_rarer_class_and_resumes_with_the_same_command(tmp_path, capsys):
    """Always answering the frequent class gives 0.75."""
    rng = np.random.default_rng(0)
    kinds = rng.choice(3, (12, 3_000), p=(0.5, 0.3, 0.2))
    risk = np.take_along_axis(2 * rng.normal(size=(12, 3)), kinds, 1).sum(0) + rng.logistic(size=3_000)
    columns = {f"c{place}": np.array(["a", "b", "c"])[kind] for place, kind in enumerate(kinds)}
    columns["y"] = risk > np.quantile(risk, 0.75)

    public = write(tmp_path / "public.csv", **{name: cells[:300] for name, cells in columns.items()})
    table = write(tmp_path / "own.csv", **{name: cells[300:] for name, cells in columns.items()})
    schema = str(tmp_path / "schema.json")
    assert main(["data", "describe", str(public), "--label=y", "--out", schema]) == 0

    command = ["run", "--data", str(table), "--label=y", "--schema", schema, "--dp-epsilon=8"]
    for _ in range(2):
        capsys.readouterr()
        assert main([*command, "--validators=1", "--workers=1", "--dir", str(tmp_path / "run"), "--json"]) == 0
        assert json.loads(capsys.readouterr().out)["test_accuracy"] > 0.8


def test_a_run_ends_with_the_advice(tmp_path, capsys):
    assert run(write(tmp_path / "rare.csv", x=NOISE, y=OUTCOME), "--steps", "50", "--class-weight", "1=0.5") == 0
    assert "warning: The model always answers '0' on the test set. Try other weights" in capsys.readouterr().err


def write_party(path, seed, **changes):
    """Write a table of patients. ``changes`` has a function for each column that this party writes differently."""
    rng = np.random.default_rng(seed)
    columns = {
        "weight": rng.normal(75 + 4 * seed, 15, 100).round(1),
        "income": rng.lognormal(10, 1, 100).round(),
        "smokes": rng.integers(0, 2, 100),
        "sex": rng.choice(["female", "male"], 100),
        "y": np.where(np.arange(100) < 10, "yes", "no"),
    }
    return write(path, **{name: map(changes.get(name, str), cells) for name, cells in columns.items()})


OTHER_WAYS = [
    {"weight": lambda kilograms: kilograms * 2.2},
    {"weight": lambda kilograms: ""},
    {"income": lambda amount: amount / 1000},
    {"smokes": lambda flag: flag + 1},
    {"sex": lambda sex: sex[0]},
    {"sex": lambda sex: sex.replace("female", "Female")},
    {"sex": lambda sex: ""},
]


@pytest.mark.slow
@pytest.mark.parametrize("parties", [1, 3])
@pytest.mark.parametrize("changes", [{}, *OTHER_WAYS, {"y": lambda answer: int(answer == "yes")}])
def test_a_file_with_other_codes_or_units_is_named_with_its_column(tmp_path, changes, parties):
    for number in range(parties):
        write_party(tmp_path / f"party-{number}.csv", number)
    write_party(tmp_path / "west.csv", 3, **changes)
    actual = load_own(tmp_path, DataOptions("y")).warnings
    for warning, name in zip(actual, changes, strict=True):
        assert warning.removeprefix("Only ").startswith("west.csv has")
        assert f"column {name!r}" in warning


@pytest.mark.parametrize("changes", [{}, *OTHER_WAYS])
def test_a_file_with_other_codes_or_units_than_the_schema_is_named_with_its_column(tmp_path, changes):
    schema = write_schema(write_party(tmp_path / "north.csv", 0), DataOptions("y"))
    actual = load_own(write_party(tmp_path / "west.csv", 1, **changes), DataOptions(schema=schema)).warnings
    for warning, name in zip(actual, changes, strict=True):
        assert warning.startswith("west.csv has")
        assert f"column {name!r}" in warning


def test_values_that_describe_each_party_get_no_warning(tmp_path):
    for party in ("north", "south", "west"):
        write(tmp_path / f"{party}.csv", city=[party] * 300, ward=[party + "ab"[n % 2] for n in PERSON], y=OUTCOME)
    assert load_own(tmp_path, DataOptions("y")).warnings == ()


@pytest.mark.parametrize(
    ("names", "change", "message"),
    [
        (("train", "valid", "test"), "{}.".format, r"Line 12 of test\.csv has the y 'no\.', but train\.csv has 'no'"),
        (("north", "south", "west"), str.title, r"Line 12 of west\.csv has the y 'No', but north\.csv has 'no'"),
        (("train", "valid", "test"), len, r"Line 2 of test\.csv has the y '3', but the training data has only 'no'"),
    ],
)
def test_invalid_classes_that_differ_between_files(tmp_path, names, change, message):
    for number, (name, spell) in enumerate(zip(names, (str, str, change), strict=True)):
        write_party(tmp_path / f"{name}.csv", number, y=spell)
    with pytest.raises(DataError, match=message):
        load_own(tmp_path, DataOptions("y"))


@pytest.mark.parametrize(
    ("classes", "count"), [(("not ill", "Not_Ill"), 1), (("A+", "A-", "A", "a"), 0), (("1-2", "12", "x"), 0)]
)
def test_two_spellings_of_a_class_in_one_file_get_a_warning(tmp_path, classes, count):
    table = write(tmp_path / "own.csv", x=NOISE, y=classes * (300 // len(classes)))
    actual = load_own(table, DataOptions("y")).warnings
    assert [warning[:38] for warning in actual] == ["Line 3 of own.csv has the y 'Not_Ill',"] * count


def test_each_site_gets_its_own_results(tmp_path, capsys):
    """South has its labels the other way round, and west has one class only."""
    write(tmp_path / "sites" / "north.csv", x=np.sign(NOISE), y=NOISE > 0)
    write(tmp_path / "sites" / "south.csv", x=np.sign(NOISE[:50]), y=NOISE[:50] < 0)
    write(tmp_path / "sites" / "west.csv", x=[1] * 50, y=[True] * 50)
    assert run(tmp_path / "sites", "--trainers", "1", "--steps", "60") == 0
    titles, *rows = (line.split() for line in capsys.readouterr().out.splitlines()[-6:-2])
    assert titles == ["site", "test", "examples", "loss", "accuracy", "roc_auc", "average_precision"]
    expected = [("north.csv", "1.0000", "1.0000"), ("south.csv", "0.0000", "0.0000"), ("west.csv", "1.0000", "-")]
    assert [(row[0], row[3], row[4]) for row in rows] == expected
    assert sum(int(row[1]) for row in rows) == 80


@pytest.mark.parametrize("source", ["schema", "encoding"])
def test_an_encoding_keeps_its_grouping(tmp_path, source):
    table = write(tmp_path / "visits.csv", visitor=PERSON, x=NOISE, y=OUTCOME)
    grouped = DataOptions("y", group_by="visitor")
    first = load_own(table, grouped)
    known = DataOptions(**{source: write_schema(table, grouped) if source == "schema" else first.encoding})
    again = load_own(table, known)
    assert (again.splits.test.digest(), again.notes, again.warnings) == (first.splits.test.digest(), first.notes, ())
    lacking = load_own(write(tmp_path / "other.csv", x=NOISE, y=OUTCOME), known)
    assert "--group-by 'visitor', but other.csv has no such column" in lacking.warnings[0]
    assert "--group-by" not in " ".join(lacking.notes)


def test_texts_among_the_numbers_of_a_label_are_named_with_their_line(tmp_path):
    def load(texts, numbers):
        return load_own(write(tmp_path / "stays.csv", x=NOISE, y=[*texts, *numbers]), DataOptions("y"))

    with pytest.raises(DataError, match=r"Line 3 of stays\.csv has the y '30\+', where nearly all"):
        load(["-", "30+"], PERSON[2:] % 30)
    with pytest.raises(DataError, match=r"Line 2 of stays\.csv has the y '30\+', so each number"):
        load(["30+"] * 60, PERSON[60:] % 30)
    with pytest.raises(DataError, match=r"Line 3 of stays\.csv has '>30' in column 'y'; does it count as 30"):
        load(["-", ">30"], PERSON[2:] % 30)
    assert load(["other"] * 10, PERSON[10:] % 5).warnings == ()


def test_endings_of_files_may_have_capitals(tmp_path):
    for sign, name in ((1, "north.csv"), (-1, "WEST.CSV")):
        write(tmp_path / name, x=sign * NOISE + sign * 9, y=OUTCOME)
    assert set(load_own(tmp_path, DataOptions("y")).splits.groups) == {"north.csv", "WEST.CSV"}
