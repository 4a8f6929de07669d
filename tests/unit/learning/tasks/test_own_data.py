"""Own tables, images and arrays are read well by default, or refused in one sentence that says where."""

import csv
import json

import numpy as np
import pyarrow as pa
import pytest
from PIL import Image
from pyarrow import parquet
from sklearn import datasets

from flobc.errors import DataError, UsageError
from flobc.learning.data.column_encoding import parse_hours, recognise
from flobc.learning.data.csv_tables import Table, read_table
from flobc.learning.data.date_forms import parse_dates
from flobc.learning.data.loaded_data import DataOptions
from flobc.learning.data.loader import count_groups, load_own
from flobc.learning.data.number_forms import parse_numbers
from flobc.learning.data.parquet_and_arrow import read_any_table
from flobc.learning.data.partitioning import parse_scheme
from flobc.learning.data.party_files import MANIFEST_NAME
from flobc.learning.data.table_splitting import split_table
from flobc.learning.frameworks.thread_limits import limit_threads
from flobc.learning.task_api.calls import measure
from flobc.learning.task_api.task import DataSource
from flobc.learning.tasks import get_task
from flobc.preparation.data_shards import build_shards
from tests.support.settings import make_settings


@pytest.fixture(autouse=True)
def one_thread():
    """Several threads would wait for each other on a busy machine."""
    limit_threads()


def write(path, header, rows):
    with path.open("w", newline="") as file:
        csv.writer(file).writerows([header, *rows])
    return path


def build_column(cells):
    return Table("own.csv", {"x": cells}, ["own.csv"] * len(cells), list(range(2, len(cells) + 2)))


NUMBERS = [f"{number * 1.5}" for number in range(1, 41)]


@pytest.mark.parametrize(
    ("cells", "kind", "why"),
    [
        (NUMBERS, "number", ""),
        (["", "NA", *NUMBERS], "number", ""),
        (["1,200", "12 %", "$5", "1e9"] * 5, "number", ""),
        (["true", "false"] * 10, "category", ""),
        (["1", "2", "unknown"] * 10, "category", ""),
        (["2024-01-05", "2023-11-30 10:30"] * 10, "date", ""),
        ([f"{hour}:30:00.5" for hour in range(20)] + ["2 days, 1:00:00", "-1 days +23:00:00", ""], "number", ""),
        (["31.12.2023", "1.2.2024"] * 10, "date", ""),
        (["31.12.2023", "1.2.2024", "-", "none"] * 10, "date", ""),
        (["12/31/2023", "2/1/2024"] * 10, "date", ""),
        ([f"Person {number}" for number in range(20)], "unused", "different in nearly every row"),
        ([str(number) for number in range(7, 27)], "unused", "numbers the rows"),
        (["same"] * 20, "unused", "the same in every row"),
        ([""] * 20, "unused", "empty"),
    ],
)
def test_columns_are_recognised(cells, kind, why):
    column = recognise(build_column(cells), "x")
    assert column.kind == kind
    assert column.why.startswith(why)
    assert bool(why) == bool(column.why)


def test_cells_become_numbers():
    assert parse_numbers(["1,234.5", "12 %", "$5", "-3e2"]).tolist() == [1234.5, 12, 5, -300]
    assert parse_numbers(["3,14", "1.234,5", "7"], decimal=",").tolist() == [3.14, 1234.5, 7]
    assert np.isnan(parse_numbers(["", "inf", "1e99", "1_000", "x"])).all()
    assert parse_dates(["02.01.1970", "x"], "%d.%m.%Y")[0] == 1
    assert parse_hours(["08:30", "1 day, 0:00:36", "-1 days +23:00:00", "-0:30"]).tolist() == [8.5, 24.01, -1, -0.5]
    assert np.isnan(parse_hours(["", "8", "8:75", "16:9"])).all()


@pytest.mark.parametrize(
    ("cells", "message"),
    [
        ([*NUMBERS, "12O"], r"Line 42 of own.csv has '12O' in column 'x'.*correct it"),
        (["01/02/2024", "03/04/2024"] * 10, "day and month cannot be told apart"),
    ],
)
def test_invalid_cells_are_named(cells, message):
    with pytest.raises(DataError, match=message):
        recognise(build_column(cells), "x")


@pytest.mark.parametrize(
    ("rows", "label", "message"),
    [
        ([[1, "a"]] * 20, "y", "Every y in own.csv is 'a'"),
        ([[number, f"name {number}"] for number in range(20)], "y", "20 different texts in 20 rows"),
        ([[1, ""]] * 20, "y", "'y' of own.csv is empty"),
        ([[1, "a"], [2, "b"]], "y", "2 examples are too few"),
        ([[1, "a"], [2, "b"]], "z", "no column 'z'"),
        ([[7, "a"], [7, "b"]] * 10, "y", "no column to learn y from"),
        ([[1, "a"], [2]], "y", "Line 3 of .*own.csv has 1 values"),
    ],
)
def test_invalid_tables(tmp_path, rows, label, message):
    write(tmp_path / "own.csv", ["x", "y"], rows)
    with pytest.raises(DataError, match=message):
        load_own(tmp_path / "own.csv", DataOptions(label))


def write_known(path, name):
    """Write a data set of scikit-learn as a person might have it: with names, categories, dates and missing cells."""
    actual = getattr(datasets, f"load_{name}")(**({"scaled": False} if name == "diabetes" else {}))
    rng = np.random.default_rng(0)
    high = np.median(actual.data[:, 0])
    rows = [
        [
            number,
            f"Person {number}",
            "high" if features[0] > high else "low",
            f"20{number % 20 + 10}-05-{number % 28 + 1:02d}",
            *("" if rng.random() < 0.02 else value for value in features[1:]),
            target if name == "diabetes" else actual.target_names[target],
        ]
        for number, (features, target) in enumerate(zip(actual.data, actual.target, strict=True))
    ]
    return write(path, ["id", "name", "first", "since", *actual.feature_names[1:], "target"], rows)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "minimum"), [("wine", 0.9), ("breast_cancer", 0.93), ("iris", 0.85), ("diabetes", 0.25)]
)
def test_common_tables_are_learnt_with_the_defaults(tmp_path, name, minimum):
    """Central training with the default settings."""
    write_known(tmp_path / "own.csv", name)
    task = get_task("data:own.csv?label=target")
    splits = task.load(DataSource(tmp_path))
    vector = task.initial_vector(0)
    for seed in range(15):
        vector = task.train(vector, splits.train, task.default_settings, seed).vector
    assert measure(task, vector, splits.test)["r2" if name == "diabetes" else "accuracy"] >= minimum
    assert "not learnt from: id (numbers the rows), name (different" in " ".join(task.notes)


def test_the_encoding_sees_only_training_data(tmp_path):
    rows = [[number * 1.5, f"c{number % 3}", number % 2] for number in range(100)]
    before = load_own(write(tmp_path / "own.csv", ["x", "c", "y"], rows), DataOptions("y"))

    seen = {round(float(value), 3) for value in before.splits.train.features[:, 0]}
    scale = before.encoding["columns"][0]
    changed = 0
    for row in rows:
        if round((row[0] - scale["mean"]) / scale["scale"], 3) not in seen:
            row[0], row[1], changed = 1e6 + 0.5, "new", changed + 1
    assert changed == 40

    after = load_own(write(tmp_path / "own.csv", ["x", "c", "y"], rows), DataOptions("y"))
    assert after.encoding == before.encoding


def test_cells_stay_text_and_rows_know_their_lines(tmp_path):
    """No type is guessed, since the encoding's digest depends on the text. Empty lines and quoted breaks count."""
    path = tmp_path / "own.csv"
    path.write_bytes(b'\xef\xbb\xbfcode;note\r\n007;NA\r\n\r\n1,50;"a\r\n\r\n""b"""\r\n;\r\n1e3; true')
    table = read_table(path)
    assert table.columns == {"code": ["007", "1,50", "", "1e3"], "note": ["NA", 'a\r\n\r\n"b"', "", "true"]}
    assert table.lines.tolist() == [2, 4, 7, 8]
    path.write_bytes(path.read_bytes() + b"\n\nalone\n")
    with pytest.raises(DataError, match=r"Line 10 of .* has 1 values, but there are 2 columns"):
        read_table(path)


def test_a_long_table_keeps_its_rows(tmp_path):
    path = tmp_path / "long.csv"
    path.write_text("x,label\n" + "".join(f"{row} ,{row % 7}\n" for row in range(10_000)))
    table = read_table(path)
    assert table.columns == {"x": [str(row) for row in range(10_000)], "label": [str(row % 7) for row in range(10_000)]}
    assert table.locate(9_999) == "Line 10001 of long.csv"


def test_parties_with_one_schema_have_the_same_model_and_others_do_not(tmp_path):
    """The genesis holds the digest of the encoding, as that of a frozen tensor."""
    write(
        tmp_path / "north.csv",
        ["x", "c", "y"],
        [[number, "ab"[number % 2], number % 2] for number in range(0, 90, 2)] * 2,
    )
    write(
        tmp_path / "south.csv",
        ["c", "more", "x", "y"],
        [["ba"[number % 2], 1, number / 7, number % 2] for number in range(60)],
    )
    schema = load_own(tmp_path / "south.csv", DataOptions("y")).encoding
    (tmp_path / "schema.json").write_text(json.dumps(schema))

    source = DataSource(tmp_path)
    infos = {}
    for name in ("south.csv?label=y", "south.csv?schema=schema.json", "south.csv?label=y&schema=schema.json"):
        task = get_task(f"data:{name}")
        task.load(source)
        infos[name] = task.model_info()
    assert len(set(infos.values())) == 1

    write(tmp_path / "south.csv", ["c", "x", "y"], [["ba"[number % 2], number * 9, number % 2] for number in range(60)])
    own, shared = get_task("data:south.csv?label=y"), get_task("data:south.csv?schema=schema.json")
    for task in (own, shared):
        task.load(source)
    assert shared.model_info() in infos.values()
    assert own.model_info() not in infos.values()


def test_each_trainer_gets_whole_groups(tmp_path):
    rows = [[number * 1.5, f"ward {number % 5}", number % 2] for number in range(200)]
    write(tmp_path / "own.csv", ["x", "ward", "y"], rows)
    settings = make_settings(trainers=2, partition="groups", data_directory=tmp_path)
    task = get_task("data:own.csv?label=y&partition_by=ward")
    shards = build_shards(settings, task)
    assert sorted(len(shard) for shard in shards.trainers) == [48, 72]
    assert "trainer 0 ward 0, ward 2, ward 4; trainer 1 ward 1, ward 3" in shards.describe()[-1]
    with pytest.raises(UsageError, match=r"only 5 groups .* use --trainers 5 or fewer"):
        build_shards(make_settings(trainers=6, partition="groups", data_directory=tmp_path), task)
    with pytest.raises(UsageError, match="no groups"):
        build_shards(make_settings(trainers=2, partition="groups"), get_task("synthetic"))


def test_a_split_table_is_one_file_per_party(tmp_path):
    table = write(
        tmp_path / "own.csv",
        ["x", "c", "y"],
        [[n, "a,b" if n % 3 else 'say "c"', ["no", "yes"][n % 2]] for n in range(90)],
    )
    manifest = split_table(table, DataOptions("y"), tmp_path / "parties", 3, parse_scheme("quantity:1"), 0)
    assert json.loads((tmp_path / "parties" / MANIFEST_NAME).read_text())["parties"][0]["file"] == "party-1.csv"
    parts = [read_table(tmp_path / "parties" / party.file).columns for party in manifest.parties]
    rows = [row for part in parts for row in zip(*part.values(), strict=True)]
    assert sorted(rows) == sorted(zip(*read_table(table).columns.values(), strict=True))
    task = get_task("data:parties?label=y")
    shards = build_shards(make_settings(trainers=3, partition="groups", data_directory=tmp_path), task)
    assert len(parts[2]["y"]) < 5  # too few to be named
    assert sorted(shards.trainers.groups) == [["other-1"], ["party-1.csv"], ["party-2.csv"]]


def test_images_of_any_size_and_mode(tmp_path):
    rng = np.random.default_rng(0)
    for number, mode in enumerate(["L", "RGB", "P", "RGBA", "LA", "1", "I;16"] * 4):
        folder = tmp_path / "images" / ("dark", "light")[number % 2]
        folder.mkdir(parents=True, exist_ok=True)
        values = rng.integers(0, 60, (20 + number, 30)) + 190 * (number % 2)
        picture = Image.fromarray(values.astype(np.uint8))
        picture = Image.fromarray((values * 257).astype(np.uint16)) if mode == "I;16" else picture.convert(mode)
        picture.save(folder / f"{number}.png")
    (tmp_path / "images" / "dark" / "notes.txt").write_text("no image")

    task = get_task("data:images")
    splits = task.load(DataSource(tmp_path))
    assert splits.train.features.shape == (18, 3, 24, 24)
    for examples in (splits.train, splits.test):
        assert np.array_equal(examples.features.mean(axis=(1, 2, 3)) > 0, examples.labels == 1)
    assert task.get_encoding()["classes"] == ["dark", "light"]
    assert get_task("data:images?size=16&model=linear").load(DataSource(tmp_path)).test.features.shape[2:] == (16, 16)

    (tmp_path / "images" / "dark" / "broken.png").write_bytes(b"no image")
    with pytest.raises(DataError, match=r"Cannot read the image .*broken\.png"):
        get_task("data:images").load(DataSource(tmp_path))


def test_images_keep_their_given_parts(tmp_path):
    for part, count in (("train", 10), ("test", 3)):
        for name in ("a", "b"):
            (tmp_path / "images" / part / name).mkdir(parents=True)
            for number in range(count):
                Image.new("L", (8, 8), number).save(tmp_path / "images" / part / name / f"{number}.png")
    splits = get_task("data:images").load(DataSource(tmp_path))
    assert [len(part) for part in (splits.train, splits.validation, splits.test)] == [16, 4, 6]


def test_arrays_are_standardised(tmp_path):
    rng = np.random.default_rng(0)
    np.savez(tmp_path / "own.npz", features=rng.normal([5, 500], [1, 100], (100, 2)), labels=np.arange(100) % 2)
    splits = load_own(tmp_path / "own.npz", DataOptions(is_exact=True)).splits
    assert np.allclose(splits.train.features.mean(0), 0, atol=1e-4)
    assert np.allclose(splits.train.features.std(0), 1, atol=1e-4)


def test_the_means_of_arrays_show_no_single_value(tmp_path):
    """STUDY-14."""
    features = np.column_stack([np.arange(100) % 5 * 100.0, np.where(np.arange(100) < 4, 7131.0, 0)])
    np.savez(tmp_path / "own.npz", features=features, labels=np.arange(100) % 2)
    encoding = load_own(tmp_path / "own.npz", DataOptions()).encoding
    assert (encoding["mean"][0] % 10, encoding["scale"][0] % 10) == (0, 0)
    assert (encoding["mean"][1], encoding["scale"][1]) == (0, 1)


def test_invalid_schemas_of_data_that_is_no_table(tmp_path):
    """PRIV-12: a private training needs a schema so that no example affects how others are encoded."""
    np.savez(tmp_path / "arrays.npz", features=np.ones((20, 3), np.float32), labels=np.arange(20) % 2)
    for label in ("cat", "dog"):
        (tmp_path / "pictures" / label).mkdir(parents=True)
        Image.new("L", (8, 8)).save(tmp_path / "pictures" / label / "one.png")
    for name in ("arrays.npz", "pictures"):
        with pytest.raises(DataError, match=f"{name} is not a table"):
            load_own(tmp_path / name, DataOptions(schema=tmp_path / "any.json"))


def test_parquet_and_saved_data_sets_are_tables(tmp_path):
    """A data set of Hugging Face names its classes in the metadata, and its files in state.json."""
    features = {"y": {"names": ["no", "yes"], "_type": "ClassLabel"}, "x": {"dtype": "float64", "_type": "Value"}}
    table = pa.table({"x": [None, *(number * 1.5 for number in range(59))], "y": [0, 1] * 30})
    table = table.replace_schema_metadata({"huggingface": json.dumps({"info": {"features": features}})})
    parquet.write_table(table, tmp_path / "own.parquet")

    for part in ("train", "test"):
        (tmp_path / "saved" / part).mkdir(parents=True)
        with pa.ipc.new_stream(str(tmp_path / "saved" / part / "data.arrow"), table.schema) as file:
            file.write_table(table)
        state = {"_data_files": [{"filename": "data.arrow"}]}
        (tmp_path / "saved" / part / "state.json").write_text(json.dumps(state))
    (tmp_path / "saved" / "dataset_dict.json").write_text(json.dumps({"splits": ["train", "test"]}))

    for name, sizes in (("own.parquet", [36, 12, 12]), ("saved", [48, 12, 60])):
        actual = load_own(tmp_path / name, DataOptions("y"))
        assert actual.encoding["label"]["classes"] == ["no", "yes"]
        assert [len(part) for part in (actual.splits.train, actual.splits.validation, actual.splits.test)] == sizes


def test_values_without_a_text_become_columns_of_numbers(tmp_path):
    """Embeddings, structures and durations, as pandas and polars write them into Parquet files."""
    columns = {
        "vector": [[1.0, 2.0], None, [3.0, 4.0]],
        "place": [{"city": "Oslo", "at": [5, 6]}, {"city": "Rome", "at": [7, 8]}, None],
        "stay": pa.array([90_000_000_000_001, None, 0], pa.duration("ns")),
        "since": pa.array([86_400_000_000_001, None, 0], pa.timestamp("ns")),
        "tags": [["a"], ["b"], ["c"]],
        "uneven": [[1], [1, 2], []],
    }
    parquet.write_table(pa.table(columns), tmp_path / "own.parquet")

    assert read_any_table(tmp_path / "own.parquet").columns == {
        "vector.0": ["1.0", "", "3.0"],
        "vector.1": ["2.0", "", "4.0"],
        "place.city": ["Oslo", "Rome", ""],
        "place.at.0": ["5", "7", ""],
        "place.at.1": ["6", "8", ""],
        "stay": ["1 day, 1:00:00", "", "0:00:00"],
        "since": ["1970-01-02T00:00:00", "", "1970-01-01T00:00:00"],
        "tags": ["['a']", "['b']", "['c']"],
        "uneven": ["[1]", "[1, 2]", "[]"],
    }


@pytest.mark.parametrize("ending", ["csv", "tsv", "parquet"])
def test_tables_of_every_kind_can_be_split_and_named_by_party(tmp_path, ending):
    (tmp_path / "wards").mkdir()
    for step, ward in ((1.5, "north"), (1.7, "south")):
        rows = [[number * step, ["no", "yes"][number % 2]] for number in range(60)]
        _write_table(tmp_path / "wards" / f"{ward}.{ending}", ["x", "y"], rows)
    actual = load_own(tmp_path / "wards", DataOptions("y"))
    assert sorted(set(actual.splits.groups)) == [f"north.{ending}", f"south.{ending}"]
    manifest = split_table(
        tmp_path / "wards" / f"north.{ending}", DataOptions("y"), tmp_path / "out", 2, parse_scheme("iid"), 0
    )
    assert [party.examples for party in manifest.parties] == [30, 30]


def test_files_named_by_parts_are_no_parties(tmp_path):
    """Hugging Face's hub stores a data set in such files."""
    names = {"train-00000-of-00002": 40, "train-00001-of-00002": 40, "test-00000-of-00001": 30}
    for name, count in names.items():
        write(tmp_path / f"{name}.csv", ["x", "y"], [[number * 1.5, number % 2] for number in range(count)])
    actual = load_own(tmp_path, DataOptions("y")).splits
    assert actual.groups is None
    assert [len(part) for part in (actual.train, actual.validation, actual.test)] == [64, 16, 30]


def _write_table(path, header, rows):
    if path.suffix == ".parquet":
        parquet.write_table(pa.table(dict(zip(header, zip(*rows, strict=True), strict=True))), path)
    else:
        write(path, header, rows)


@pytest.mark.parametrize("name", ["Unnamed: 0", "__index_level_0__"])
def test_row_numbers_of_pandas_are_not_learnt_even_if_some_occur_twice(name):
    """After ``concat([healthy, ill])``, they would tell the label."""
    cells = [str(number) for number in [*range(5, 30), *range(5, 40)]]
    table = Table("own.csv", {name: cells, "x": cells}, ["own.csv"] * len(cells), list(range(2, len(cells) + 2)))
    assert recognise(table, name).why == "numbers the rows"
    assert recognise(table, "x").kind == "number"


@pytest.mark.parametrize("options", ["labe=y", "size=3", "size=big"])
def test_invalid_options(options):
    with pytest.raises(UsageError, match=r"did you mean 'label'|at least 8 pixels"):
        get_task(f"data:own.csv?{options}")


@pytest.mark.parametrize(
    ("labels", "classes"),
    [
        (["10001234", "10001235"], ("10001234", "10001235")),
        (["1", "1.0", "2"], ("1", "2")),
        (["none", "some"], ("none", "some")),
    ],
)
def test_classes_keep_their_names(tmp_path, labels, classes):
    rows = [f"{number % 7},{labels[number % len(labels)]}" for number in range(120)]
    (tmp_path / "t.csv").write_text("\n".join(["x,y", *rows]))
    actual = load_own(tmp_path / "t.csv", DataOptions("y"))
    assert tuple(actual.encoding["label"]["classes"]) == classes


def test_a_dash_among_numbers_is_a_missing_target(tmp_path):
    rows = [f"{number % 7},{number * 0.5}" for number in range(120)]
    (tmp_path / "t.csv").write_text("\n".join(["x,y", "3,-", *rows]))
    actual = load_own(tmp_path / "t.csv", DataOptions("y"))
    assert "classes" not in actual.encoding["label"]
    assert "left out: 1 rows without y" in actual.notes


def test_targets_in_arrays_are_standardised(tmp_path):
    features = np.random.default_rng(1).normal(size=(200, 3))
    np.savez(tmp_path / "prices.npz", features=features, labels=200_000 + 50_000 * features[:, 0])
    train = load_own(tmp_path / "prices.npz", DataOptions(is_exact=True)).splits.train
    assert abs(float(train.labels.mean())) < 0.01
    assert abs(float(train.labels.std()) - 1) < 0.01


def test_rare_classes_are_measured_by_the_balanced_accuracy(tmp_path):
    write(tmp_path / "own.csv", ["x", "ill"], [[number * 1.5, "no" if number % 10 else "yes"] for number in range(200)])
    task = get_task("data:own.csv?label=ill")
    test = task.load(DataSource(tmp_path)).test
    assert "90.0% of the rows are 'no'" in task.notes[2]
    expected = ["loss", "accuracy", "balanced_accuracy", "roc_auc", "average_precision"]
    assert list(task.measure(task.initial_vector(0), test)) == expected


def test_only_groups_with_training_data_count(tmp_path):
    rows = [f"{number % 7},{number % 2},{'abc'[number % 3]}" for number in range(120)]
    (tmp_path / "t.csv").write_text("\n".join(["x,y,hospital", *rows, "3,,lost"]))
    assert count_groups(tmp_path / "t.csv", DataOptions("y", "hospital")) == 3
