"""``load_model`` checks an export, and every way to give it rows has the results of the trained torch module."""

import csv
import io
import json
import os
import shutil
import subprocess
import sys
from datetime import datetime
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet
import pytest
from hypothesis import given
from hypothesis import strategies as st
from PIL import Image

from flobc import DataError, UsageError, VerificationError, load_model
from flobc.cli.main import main
from flobc.learning.data import table_blocks
from flobc.learning.data.cells import Cells
from flobc.learning.data.csv_blocks import read_csv_blocks
from flobc.learning.data.csv_output import format_rows
from flobc.learning.data.table_encoding import read_encoding
from flobc.learning.data.table_files import apply_schema
from flobc.learning.data.typed_tables import build_typed_table
from flobc.text.spreadsheets import keep_as_text
from tests.support.pretrained import write_stripes
from tests.support.ward_table import build_rows, compute_risks, write_rows

ROWS = build_rows(300, seed=1)


@pytest.fixture(scope="module")
def model(ward):
    return load_model(ward / "model")


@pytest.fixture(scope="module")
def risks(ward, tmp_path_factory):
    return compute_risks(ward / "model", write_rows(tmp_path_factory.mktemp("new") / "new.csv", ROWS))


@pytest.fixture
def small_blocks(monkeypatch):
    monkeypatch.setattr(table_blocks, "BLOCK_BYTES", 3000)


def assert_risks(predictions, risks):
    np.testing.assert_allclose(predictions.probabilities["yes"], risks, atol=1e-6)
    assert predictions.values.tolist() == ["yes" if risk > 0.5 else "no" for risk in risks]


def add_types(row):
    """Return a row as a database or a data frame has it."""
    return row | {
        "age": int(row["age"]),
        "crp": row["crp"] if "<" in row["crp"] else float(row["crp"]),
        "dose": float(row["dose"] or "nan"),
        "admitted": datetime.strptime(row["admitted"], "%d/%m/%Y").date(),
        "sex": row["sex"] or None,
        "ward": int(row["ward"]),
        "smoker": row["smoker"] == "true",
    }


def build_arrow(rows):
    return pa.Table.from_pylist([add_types(row) | {"crp": row["crp"]} for row in rows])


def test_the_model_names_its_chain_and_has_every_kind_of_column(ward, model):
    manifest = json.loads((ward / "model/flobc.json").read_text())
    assert (model.chain, model.height, model.digest) == (manifest["chain"], 4, manifest["model_digest"])
    assert model.classes == ("no", "yes")
    kinds = [column["kind"] for column in model.encoding["columns"]]
    assert kinds == ["number"] * 3 + ["date", "number"] + ["category"] * 3


@pytest.mark.parametrize(
    "convert",
    [
        list,
        iter,
        lambda rows: list(map(add_types, rows)),
        lambda rows: {name: np.array([add_types(row)[name] for row in rows]) for name in rows[0]},
        lambda rows: [{name.upper(): cell for name, cell in row.items()} for row in rows],
        lambda rows: [row | {"sex": row["sex"].replace("f", "w"), "note": "x", "died": "?!"} for row in rows],
        build_arrow,
        lambda rows: build_arrow(rows).combine_chunks().to_batches()[0],
    ],
)
def test_rows_in_memory(model, risks, convert):
    assert_risks(model.predict(convert(ROWS)), risks)


@pytest.mark.parametrize("convert", [dict, add_types])
def test_one_row_at_a_time(model, risks, convert):
    for row, risk in zip(ROWS, risks, strict=True):
        assert_risks(model.predict(convert(row)), [risk])


def test_a_typed_number_has_no_separator_of_thousands(model):
    """The schema gives this column a decimal comma."""
    row = add_types(ROWS[0]) | {"dose": 1.125}
    expected = model.predict(row | {"dose": "1,125"}).probabilities["yes"]
    for rows in (row, [row] * 20, pa.Table.from_pylist([row])):
        assert model.predict(rows).probabilities["yes"][0] == pytest.approx(expected[0], abs=1e-6)


@pytest.mark.parametrize(
    "changes",
    [
        [{"admitted": "04/03/2024"}, {"admitted": "04/25/2024"}],
        [{"dose": "1.250"}, {"dose": "2.5"}],
        [{"crp": "1.250"}, {"crp": "20,50"}],
    ],
    ids=str,
)
def test_few_rows_are_read_together_like_many(model, changes):
    rows = [ROWS[0] | change for change in changes]
    assert_risks(model.predict(rows), model.predict(rows * 10).probabilities["yes"][:2])


@pytest.mark.parametrize("count", [1, 20])
@pytest.mark.parametrize(
    ("text", "number"), [("20,5", 20.5), ("1.020,5", 1020.5), ("20.125", 20.125), ("20,125", 20.125)]
)
def test_a_text_in_memory_may_have_a_decimal_comma(model, count, text, number):
    """The column's mean is about 25, which settles the last two."""
    expected = model.predict([ROWS[0] | {"crp": number}] * count).probabilities["yes"]
    assert_risks(model.predict([ROWS[0] | {"crp": text}] * count), expected)


@pytest.mark.usefixtures("small_blocks")
def test_no_row_is_taken_for_totals_at_the_edge_of_a_block(model, tmp_path):
    rows = [
        {"rating": "average" if index % 60 == 0 else "good"} | row | {"dose": ""} for index, row in enumerate(ROWS * 8)
    ]
    path = write_rows(tmp_path / "new.csv", rows[1:-10])
    assert len(model.predict(path)) == len(model.predict(io.BytesIO(path.read_bytes()))) == len(rows) - 11


@pytest.mark.parametrize("count", [1, 20])
def test_a_standardised_column_takes_three_decimals(count):
    column = {"name": "x", "kind": "number", "mean": 0, "scale": 1}
    label = {"name": "y", "classes": ["a", "b"]}
    schema = read_encoding({"format": "flobc-table-1", "label": label, "columns": [column]}, "")
    table = apply_schema(build_typed_table("rows", {"x": ["1.304"] * count}, schema), schema)
    assert table.columns["x"].numbers.tolist() == [1.304] * count


def test_another_file_in_a_folder_is_not_called_certified(ward, tmp_path):
    folder = shutil.copytree(ward / "model", tmp_path / "model")
    with pytest.raises(UsageError, match="does not certify"):
        load_model(shutil.copy(folder / "model.safetensors", folder / ".other.safetensors"))


def test_one_row_gets_the_warnings_of_a_table(ward, caplog):
    model = load_model(ward / "model")
    odd = ROWS[0] | {"sex": "F", "crp": 1e6}
    one = model.predict(odd)
    assert "has 'F' in column 'sex'" in caplog.text
    assert "outliers, cut at 10 standard deviations: 1 in crp" in caplog.text
    assert one.probabilities["yes"][0] == pytest.approx(model.predict([odd] * 20).probabilities["yes"][0], abs=1e-6)


def test_no_rows_give_no_predictions(model):
    assert len(model.predict([])) == len(model.predict(build_arrow(ROWS).slice(0, 0))) == 0


@pytest.mark.parametrize(
    ("inputs", "message"),
    [
        ({"age": 50}, "has no column 'crp'"),
        (ROWS[0] | {"age": "old"}, "has 'old' in column 'age', not a number"),
        ([*ROWS[:20], ROWS[0] | {"admitted": "soon"}], "Line 21 of the input has 'soon'"),
        (np.zeros((2, 8)), "finds its columns by name"),
        ({"age": [1, 2], "crp": [1]}, "differ in length"),
        (pa.table([[1], [2]], names=["age", "age"]), "Several columns are called 'age'"),
        ("absent.csv", "There is no file or folder"),
        (io.BytesIO(b""), "holds no examples"),
        (io.StringIO("age\n1\n"), "open it with the mode 'rb'"),
    ],
)
def test_invalid_inputs(model, inputs, message):
    with pytest.raises(UsageError, match=message):
        model.predict(inputs)


def test_invalid_changed_weights_or_another_chain(ward, model, tmp_path):
    assert load_model(ward / "model", chain_id=model.chain).digest == model.digest
    with pytest.raises(VerificationError, match="not the expected"):
        load_model(ward / "model", chain_id="00" * 32)

    file = shutil.copytree(ward / "model", tmp_path / "model") / "model.safetensors"
    content = bytearray(file.read_bytes())
    content[len(content) // 2] ^= 1
    file.write_bytes(content)
    with pytest.raises(VerificationError, match="is not that of the chain's model"):
        load_model(tmp_path / "model")


def write_european(path):
    rows = [row | {name: row[name].replace(".", ",") for name in ("crp", "dose")} | {"Ort": "Köln"} for row in ROWS]
    rows[:150] = [row | {"Ort": "Bonn"} for row in rows[:150]]  # the first blocks do not show the encoding
    write_rows(path, rows, "cp1252", delimiter=";")
    path.write_bytes(b"Station 3\r\n\r\n" + path.read_bytes() + b";;;;;;;;;\r\n" * 3)


WRITERS = {
    "plain.csv": lambda path: write_rows(path, ROWS),
    "european.csv": write_european,
    "wide.csv": lambda path: write_rows(path, ROWS, "utf-16", delimiter="\t"),
    "old.csv": lambda path: write_rows(path, ROWS, lineterminator="\r"),
    "notes.csv": lambda path: write_rows(path, [row | {"note": 'a "b",\nc\n'} for row in ROWS]),
    "typed.parquet": lambda path: pyarrow.parquet.write_table(build_arrow(ROWS), path),
}


@pytest.mark.usefixtures("small_blocks")
@pytest.mark.parametrize("name", WRITERS)
def test_a_file_in_blocks(model, risks, tmp_path, name):
    WRITERS[name](tmp_path / name)
    assert len(list(model.stream(tmp_path / name))) > 4
    predictions = model.predict(tmp_path / name)
    assert_risks(predictions, risks)
    assert predictions.inputs.get("Ort", ["Köln"])[-1] == "Köln"
    if name.endswith(".csv"):
        assert_risks(model.predict(io.BytesIO((tmp_path / name).read_bytes())), risks)


@pytest.mark.usefixtures("small_blocks")
def test_a_folder_in_blocks_has_the_columns_that_all_files_share(model, risks, tmp_path):
    write_rows(tmp_path / "a.csv", [row | {"extra": "1"} for row in ROWS[:200]])
    write_rows(tmp_path / "b.csv", [{name.title(): cell for name, cell in row.items()} for row in ROWS[200:]])
    predictions = model.predict(tmp_path)
    assert_risks(predictions, risks)
    assert list(predictions.inputs) == ["file", *ROWS[0]]
    assert predictions.inputs["file"] == ["a.csv"] * 200 + ["b.csv"] * 100


@pytest.mark.usefixtures("small_blocks")
def test_later_rows_show_that_the_month_comes_first(ward, model, tmp_path):
    """The schema says that the day comes first, and the first blocks fit that too."""
    rows = sorted(ROWS, key=lambda row: row["admitted"])
    expected = compute_risks(ward / "model", write_rows(tmp_path / "day.csv", rows))
    swapped = [row | {"admitted": f"{add_types(row)['admitted']:%m/%d/%Y}"} for row in rows]
    file = write_rows(tmp_path / "month.csv", swapped)
    assert_risks(model.predict(file), expected)
    with pytest.raises(DataError, match="write the column 'admitted' in another form"):
        model.predict(io.BytesIO(file.read_bytes()))


@pytest.mark.usefixtures("small_blocks")
def test_messages_count_the_lines_and_changes_of_all_blocks(model, tmp_path, caplog):
    model.predict(write_rows(tmp_path / "new.csv", ROWS))
    assert f"{sum(not row['dose'] for row in ROWS)} in dose" in caplog.text

    rows = [row | {"note": "two\nlines"} for row in ROWS]
    rows[250]["age"] = "old"
    with pytest.raises(DataError, match=r"Line 502 of new\.csv has 'old'"):
        model.predict(write_rows(tmp_path / "new.csv", rows))


CELLS = st.text('a1,"\n -=;', max_size=5)


@given(st.lists(st.tuples(CELLS, CELLS), min_size=1, max_size=12), st.integers(8, 60))
def test_blocks_of_any_size_have_the_rows_of_the_file(rows, block_bytes):
    text = io.StringIO()
    numbered = [(str(index), *row) for index, row in enumerate([("x", "y"), *rows])]
    csv.writer(text, lineterminator="\n").writerows([("id", "a", "b"), *numbered])
    head = len("id,a,b\n0,x,y\n")
    blocks = read_csv_blocks(io.BytesIO(text.getvalue().encode()), Path("t.csv"), max(head, block_bytes))
    found = [row for table in blocks for row in zip(*table.columns.values(), strict=True)]
    assert found == [tuple(map(str.strip, row)) for row in numbered]


@given(st.lists(st.tuples(CELLS, st.sampled_from(["-1.5", "2", "-", "-1-2", ""])), min_size=1), st.booleans())
def test_written_rows_are_those_of_a_sheet(rows, is_sheet):
    text = str(format_rows(list(map(Cells.from_texts, zip(*rows, strict=True))), is_sheet=is_sheet), "utf-8")
    expected = [[keep_as_text(cell.strip()) if is_sheet else cell.strip() for cell in row] for row in rows]
    assert list(csv.reader(io.StringIO(text))) == expected


@pytest.mark.usefixtures("small_blocks")
def test_the_command_writes_one_table_or_object_for_all_blocks(ward, risks, tmp_path, capsys):
    file = write_rows(tmp_path / "new.csv", [row | {"note": "=1+1"} for row in ROWS])
    command = ["model", "predict", str(ward / "model"), str(file), "--quiet"]
    assert main(command) == 0
    printed = list(csv.DictReader(io.StringIO(capsys.readouterr().out)))
    assert [float(row["probability yes"]) for row in printed] == pytest.approx(risks, abs=2e-6)

    assert main([*command, "--json"]) == 0
    data = json.loads(capsys.readouterr().out)
    assert (data["label"], data["predictions"]) == ("died", [row["predicted died"] for row in printed])
    assert data["probabilities"]["yes"] == pytest.approx(risks, abs=1e-6)

    assert main([*command, "--out", str(tmp_path / "out.csv")]) == 0
    written = list(csv.DictReader((tmp_path / "out.csv").read_text("utf-8-sig").splitlines()))
    assert written == [row | {"note": "'=1+1"} for row in printed]

    write_rows(file, [*ROWS, ROWS[0] | {"age": "old"}])
    assert main([*command, "--out", str(tmp_path / "half.csv")]) == 2
    assert {path.name for path in tmp_path.iterdir()} == {"new.csv", "out.csv"}


def test_a_pipe_gets_each_answer_before_it_ends_and_needs_no_torch(ward, risks):
    program = "import sys; sys.modules['torch'] = None; from flobc.cli.main import main; sys.exit(main())"
    command = [sys.executable, "-c", program, "model", "predict", str(ward / "model"), "-", "--quiet"]
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment) as child:
        answers = csv.DictReader(child.stdout)
        print(",".join(ROWS[0]), file=child.stdin)
        for row, risk in zip(ROWS[:3], risks, strict=False):
            print(",".join(row.values()), file=child.stdin, flush=True)
            assert float(next(answers)["probability yes"]) == pytest.approx(risk, abs=2e-6)
        child.stdin.close()
        assert child.wait() == 0


def export_run(data):
    assert main(f"run --data {data} --trainers 2 --validators 1 --rounds 1 --dir run --quiet".split()) == 0
    assert main(["model", "export", "run", "--out", "model", "--quiet"]) == 0
    return load_model("model")


def test_images_in_memory_are_predicted_like_their_files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_stripes(tmp_path / "images", 20)
    model = export_run("images --model linear")
    file = tmp_path / "images/down/0.png"
    expected = model.predict(file).probabilities["down"][0]

    image = Image.open(file)
    turned = image.transpose(Image.Transpose.ROTATE_90)
    assert model.predict(turned).probabilities["down"][0] != pytest.approx(expected, abs=1e-4)
    turned.getexif()[0x0112] = 6  # the camera was held upright
    inputs = [str(file), file.read_bytes(), image, np.asarray(image), turned]
    assert model.predict(inputs).probabilities["down"] == pytest.approx([expected] * 5, abs=1e-6)
    assert model.predict(io.BytesIO(file.read_bytes())).probabilities["down"] == pytest.approx([expected], abs=1e-6)
    with pytest.raises(DataError, match="Input number 1 is no image"):
        model.predict(np.zeros((8, 8)))


def test_arrays_are_standardised_and_get_their_unit_back(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    features = np.random.default_rng(0).normal(100, 10, (400, 2)).astype(np.float32)
    np.savez("rows.npz", features=features, labels=3 * features[:, 0] + 0.5)
    model = export_run("rows.npz --model linear --steps 100")
    assert model.predict([[90, 100], [110, 100]]).values == pytest.approx([270, 330], abs=10)
    with pytest.raises(DataError, match=r"numbers of shape \('N', 2\)"):
        model.predict(np.zeros((1, 3)))
