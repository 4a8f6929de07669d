"""Several hospitals: each alone against together, a shared schema, own evaluations, and training that continues."""

import csv
import json
import re
import shutil
from contextlib import closing
from pathlib import Path

import numpy as np
import pytest
from sklearn.metrics import log_loss, mean_absolute_error, r2_score, roc_auc_score

from flobc import run
from flobc.chain.offchain_metadata import find_annotations, load_sites
from flobc.chain.readers import open_chain
from flobc.cli.main import main
from flobc.explorer.state import Explorer
from flobc.learning.data.loaded_data import DataOptions
from flobc.learning.data.loader import load_own
from flobc.model_export.loaded_model import load_model
from tests.support.pretrained import write_stripes
from tests.support.waiting import wait_until

pytestmark = pytest.mark.e2e

RUN = "run --data sites --label ill --validators 1 --workers 1 --model linear --steps 10"


@pytest.fixture(autouse=True)
def _sites(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, count in (("north", 300), ("south", 300), ("west", 100)):
        write_site(f"sites/{name}.csv", count, is_flipped=name == "west")


def write_site(name, count, is_flipped=False, shift=0.0, ward="a", words=("no", "yes")):
    first, second = np.random.default_rng(list(name.encode())).normal(size=(count, 2)).round(3).T
    labels = [words[int(each)] for each in (first + second > 0) ^ is_flipped]
    Path(name).parent.mkdir(exist_ok=True)
    with Path(name).open("w", newline="") as file:
        rows = zip(first + shift, second, [ward] * count, labels, strict=True)
        csv.writer(file).writerows([("first", "second", "ward", "ill"), *rows])


@pytest.fixture
def flobc(capsys):
    def call(line, status=0):
        capsys.readouterr()
        code = main([*line.split(), "--json"])
        shown = capsys.readouterr()
        assert code == status, shown.err
        return {} if status else json.loads(shown.out), shown.err

    return call


def by_site(rows, metric="accuracy"):
    return {row["site"].removesuffix(".csv"): row[metric] for row in rows}


@pytest.mark.slow
def test_a_site_that_is_better_alone_shows_in_the_summary_and_the_report(flobc):
    summary, _ = flobc(f"{RUN} --rounds 2 --dir run --compare-alone")
    assert by_site(summary["sites"])["west"] < 0.3
    assert min(by_site(summary["sites_alone"]).values()) > 0.85
    alone = summary["sites_alone"][2]
    flobc("chain report run --out report")
    assert (
        f"| west.csv alone |  |  |  | {alone['examples']} | {alone['loss']:.4f} |"
        in Path("report/report.md").read_text()
    )
    assert Path("report/sites.png").exists()


def test_a_site_with_flipped_labels_stands_out_wherever_the_run_is_shown(flobc, capsys):
    summary, shown = flobc(f"{RUN.replace(' --validators 1', '')} --rounds 6 --dir run")
    assert "use --preset exact" in shown
    height = summary["best_height"]
    assert f"Results of the model of height {height}: {Path('run/results.html').absolute()}" in shown

    tables = {
        each.stem: list(csv.DictReader(each.read_text("utf-8-sig").splitlines()))
        for each in Path("run/tables").iterdir()
    }
    flobc(f"model export run --height {height} --out best")
    card = [line.split(" | ") for line in Path("best/README.md").read_text().split("## Results")[1].splitlines()]
    exported = [float(cells[4]) for cells in card if cells[0].endswith(".csv")]
    assert [float(row["AUC"]) for row in tables["performance"][:3]] == pytest.approx(exported, abs=6e-4)
    assert [row["Included"] for row in tables["flow"]] == ["300", "300", "100", "700"]
    assert tables["alone"][2]["The model is"] == "worse"
    assert "the model does not fit" in tables["sites"][2]["Remarks"]
    assert "federated learning with FLoBC, in 6 rounds" in Path("run/results.html").read_text()

    notices = summary["notices"]
    messages = [notice["message"] for notice in notices]
    assert [notice["cause"] for notice in notices] == ["low_trust", "misfit"]
    assert messages[0].endswith("start a new run or study with --known-to-differ west.csv.")
    assert "warning: The model does not fit the data of west.csv" in shown
    assert flobc("status run")[0]["notices"] == notices
    table = flobc("verify run")[0]["site_table"]
    assert flobc("status run")[0]["site_table"] == table
    assert table["warnings"] == messages
    assert table["rows"] == [{name: row[name] for name in table["rows"][0]} for row in summary["sites"]]

    flobc("model export run --out model")
    assert all(message in Path("model/README.md").read_text() for message in messages)
    assert "With 3 sites that validate" in Path("model/README.md").read_text()

    assert main(["verify", "run"]) == 0
    assert re.search(
        r"west.csv +60 agreed .* 14.3% .* the model does not fit this site's data", capsys.readouterr().out
    )

    explorer = Explorer(open_chain(Path("run")), is_trusted=True, annotations=find_annotations(Path("run")))
    with closing(explorer):
        explorer.start()
        wait_until(lambda: explorer.index.height == 6, "the explorer's index")
        page = explorer.render_live()
    assert "Check the codes, units and labels of west.csv" in page
    assert f'<td class="n">{table["rows"][2]["validation_loss"]:.4f}</td>' in page


@pytest.mark.parametrize(("options", "validators"), [("", "3"), ("--validators 2", "2"), ("--partition iid", "4")])
def test_each_party_validates_unless_the_user_chooses_otherwise(flobc, options, validators):
    rows = flobc(f"run --data sites --label ill --show-settings {options}")[0]["settings"]
    assert {row["parameter"]: row["value"] for row in rows}["validators"] == validators


def test_a_block_and_its_export_are_evaluated_like_the_predictions(flobc):
    summary, _ = flobc(f"{RUN} --rounds 2 --dir run")
    flobc("model export run --out m.safetensors")

    evaluated = flobc("model evaluate run")[0]["sites"][1:]
    assert evaluated == [{name: row[name] for name in evaluated[0]} for row in summary["sites"]]
    assert flobc("model evaluate run --height 0")[0]["sites"][0]["accuracy"] == summary["accuracy_by_height"]["0"]

    rows = flobc("model evaluate m.safetensors --data sites")[0]["sites"]
    assert flobc("model evaluate run --data sites")[0]["sites"] == rows
    predictions = load_model(Path("m.safetensors")).predict(Path("sites/west.csv"))
    is_ill = np.array(predictions.inputs["ill"]) == "yes"
    assert by_site(rows, "examples") == {"all": 700, "north": 300, "south": 300, "west": 100}
    assert by_site(rows, "roc_auc")["west"] == pytest.approx(roc_auc_score(is_ill, predictions.probabilities["yes"]))
    assert by_site(rows, "loss")["west"] == pytest.approx(log_loss(is_ill, predictions.probabilities["yes"]), rel=1e-4)

    answer, printed = flobc("model evaluate m.safetensors --data sites")
    assert "sites trained this model" in printed
    assert by_site(answer["test_examples"][1:], "loss") == pytest.approx(by_site(evaluated, "loss"))

    write_site("sites/north.csv", 299)
    answer, _ = flobc("model evaluate run --data sites")
    assert by_site(answer["test_examples"][1:], "loss")["south"] == pytest.approx(by_site(evaluated, "loss")["south"])

    Path("run/parts.json").unlink()  # as for another user's model
    answer, printed = flobc("model evaluate run --data sites")
    assert "test_examples" not in answer
    assert "cannot tell" in answer["notes"][-1] + printed

    Path("new.csv").write_text("first,second\n1,2\n")
    assert "new.csv has no column 'ill'" in flobc("model evaluate m.safetensors --data new.csv", 2)[1]
    assert "needs --data" in flobc("model evaluate m.safetensors", 2)[1]


@pytest.mark.slow
def test_a_trainer_keeps_the_site_of_its_name_when_new_rows_change_the_order(flobc):
    flobc(f"{RUN} --rounds 1 --dir run")
    smallest = load_sites(Path("run"))[-1].name
    write_site(f"sites/{smallest}", 900)
    flobc("run --dir run --rounds 2")
    with closing(open_chain(Path("run"))) as reader:
        largest = max(reader.require_block(2).body.headers, key=lambda header: header.num_examples)
        assert reader.genesis.names[largest.trainer] == smallest


@pytest.mark.slow
def test_training_continues_with_new_rows_and_from_an_export(flobc):
    flobc(f"{RUN} --rounds 1 --dir run")
    write_site("sites/north.csv", 320)
    write_site("sites/east.csv", 200)
    summary, _ = flobc("run --dir run --rounds 3")
    assert by_site(summary["sites"])["east"] > 0.85
    flobc("model export run --out model")
    assert "| all | 184 |" in Path("model/README.md").read_text()
    continued, _ = flobc(
        "run --data sites --start-from model --accept-sites west.csv --rounds 1 --validators 1 --dir next"
    )
    assert continued["accuracy_by_height"]["0"] == summary["test_accuracy"]
    assert len(continued["trust"]) == 4
    flobc("model export next --out continued")
    assert "started from an earlier model" in Path("continued/README.md").read_text()
    assert "trained with model linear" in flobc("run --data sites --start-from model --model mlp --dir other", 2)[1]
    write_site("sites/east.csv", 200, words=("no", "maybe"))
    assert "east.csv has the ill 'maybe'" in flobc("run --data sites --start-from model --dir other", 2)[1]


@pytest.mark.parametrize("data", ["images", "arrays.npz"])
def test_images_and_arrays_keep_their_encoding_when_a_run_is_resumed(flobc, data):
    def write(count):
        values = np.random.default_rng(0).normal(size=(count * 3, 4))
        np.savez("arrays.npz", features=values, labels=(values[:, 0] > 0) * 7)
        for image in list(write_stripes(Path(f"images-{count}"), 12).glob("*/*.png")):
            if int(image.stem) >= count:
                image.unlink()
        Path("images").unlink(missing_ok=True)
        Path("images").symlink_to(f"images-{count}")

    options = {"task": f"data:{data}?model=linear", "trainers": 2, "validators": 1, "directory": "run"}
    write(8)
    before = run(rounds=1, **options).prepared.workload.row_task.get_encoding()
    write(12)
    resumed = run(rounds=2, **options)
    assert len(resumed.test_set) == 4 + 2  # a fifth of the first 24 examples, and of the 12 new ones
    assert resumed.prepared.workload.row_task.get_encoding() == before
    if data == "images":
        assert flobc("model evaluate run --data images")[0]["sites"][0]["examples"] == 36


def describe(flobc, name, **options):
    write_site(f"own/{name}.csv", 200, **options)
    flobc(f"data describe own/{name}.csv --label ill --statistics {name}.json")


def test_merged_statistics_give_the_encoding_of_the_pooled_training_rows(flobc):
    describe(flobc, "a")
    describe(flobc, "b", shift=10.0, ward="b", words=("no", "severe"))
    schema = flobc("data merge b.json a.json --out schema.json")[0]["schema"]
    tables = [load_own(Path(f"own/{name}.csv"), DataOptions("ill")).training for name in "ab"]
    pooled = np.array([float(cell) for table in tables for cell in table.columns["first"]])
    first, _, ward = schema["columns"]
    assert (first["mean"], first["scale"]) == pytest.approx((pooled.mean(), pooled.std()), rel=1e-5)
    assert ward == {"name": "ward", "kind": "category", "format": "codes", "values": ["a", "b"]}
    assert schema["label"]["classes"] == ["no", "severe", "yes"]
    flobc("run --data own --schema schema.json --rounds 1 --validators 1 --dir run")


def test_statistics_hide_rare_values(flobc):
    lines = Path("sites/north.csv").read_text().splitlines()
    Path("a.csv").write_text("\n".join([*(line.replace(",a,", ",unusual,") for line in lines[:5]), *lines[5:]]))
    assert "unusual" in str(flobc("data describe a.csv --label ill --statistics a.json")[0])
    assert "unusual" not in Path("a.json").read_text()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"ward": "3.5"}, "'ward' is a category in a.json, but a number in b.json"),
        ({"words": ("No", "Yes")}, "b.json has the class 'No', but a.json has 'no'"),
    ],
)
def test_invalid_statistics_that_disagree(flobc, options, message):
    describe(flobc, "a")
    describe(flobc, "b", **options)
    assert message in flobc("data merge a.json b.json --out schema.json", 2)[1]
    assert not Path("schema.json").exists()


def test_the_exported_file_is_that_of_the_task_and_needs_no_data(flobc):
    flobc(f"{RUN} --rounds 1 --dir run")
    flobc("model export run --out folder")
    assert "earlier model" not in Path("folder/README.md").read_text()
    shutil.rmtree("sites")
    flobc("model export run --out file.safetensors")
    assert Path("file.safetensors").read_bytes() == Path("folder/model.safetensors").read_bytes()
    from_file, from_folder = (json.loads(Path(name).read_text()) for name in ("file.json", "folder/flobc.json"))
    assert from_file | {"files": None, "absent_tensors": []} == from_folder | {"files": None}


def test_unchanged_files_are_compared_with_each_other_and_changed_ones_with_the_first_data():
    write_site("sites/east.csv", 100, shift=1000.0)
    first = load_own(Path("sites"), DataOptions("ill"))
    known = DataOptions("ill", encoding=first.encoding)
    assert len(first.warnings) > 0
    assert load_own(Path("sites"), known).warnings == first.warnings
    write_site("sites/east.csv", 100, shift=9000.0)
    assert any("the model's first data" in warning for warning in load_own(Path("sites"), known).warnings)


def write_columns(name, **columns):
    Path(name).parent.mkdir(exist_ok=True)
    with Path(name).open("w", newline="") as file:
        csv.writer(file).writerows([list(columns), *zip(*columns.values(), strict=True)])


def test_r2_and_mae_are_those_of_the_measured_examples(flobc):
    rng = np.random.default_rng(0)
    for name, deviation in (("train", 10), ("test", 3)):
        write_columns(f"noise/{name}.csv", x=rng.normal(size=100), y=rng.normal(50, deviation, 100))
    summary, _ = flobc("run --data noise --label y --rounds 1 --steps 3 --trainers 2 --validators 1 --dir run")
    flobc("model export run --out model")
    predictions = load_model(Path("model")).predict(Path("noise"))
    rows = flobc("model evaluate model --data noise")[0]["sites"]
    for site in ("train", "test"):
        chosen = np.array(predictions.inputs["file"]) == f"{site}.csv"
        pair = [np.array(cells, float)[chosen] for cells in (predictions.inputs["y"], predictions.values)]
        assert by_site(rows, "r2")[site] == pytest.approx(r2_score(*pair), abs=1e-4)
        assert by_site(rows, "mae")[site] == pytest.approx(mean_absolute_error(*pair), abs=1e-4)
    assert summary["test_r2"] == pytest.approx(by_site(rows, "r2")["test"], abs=1e-5)
    assert summary.get("test_accuracy") is None
    assert f"| {summary['test_r2']:.4f} | {summary['test_mae']:.4f} |" in Path("model/README.md").read_text()


def test_merged_statistics_keep_the_split_by_time(flobc):
    write_columns("a.csv", day=np.arange(100), x=np.arange(100) % 9, ill=[0, 1] * 50)
    for name, option in (("a", "--split-by day"), ("b", "--split-by day"), ("c", "")):
        flobc(f"data describe a.csv --label ill {option} --statistics {name}.json")
    assert flobc("data merge a.json b.json --out schema.json")[0]["schema"]["split_by"] == "day"
    assert "use the same --split-by" in flobc("data merge a.json c.json --out s.json", 2)[1]


def test_merged_statistics_keep_the_grouping_of_any_party(flobc):
    columns = {"who": np.arange(100) // 4, "ward": np.arange(100) % 7, "x": np.arange(100) % 9, "ill": [0, 1] * 50}
    for name, option in (("a", "--drop who"), ("b", "--group-by who"), ("c", "--group-by ward")):
        write_columns(f"{name}.csv", **columns)
        flobc(f"data describe {name}.csv --label ill {option} --statistics {name}.json")
    flobc("data merge a.json b.json --out schema.json")
    assert "each who is in one part" in load_own(Path("a.csv"), DataOptions(schema=Path("schema.json"))).notes[-1]
    assert "b.json is grouped by 'who', but c.json by 'ward'" in flobc("data merge b.json c.json --out s.json", 2)[1]


NUMBERS = np.random.default_rng(0).normal(5, 2, 200).round(2)


@pytest.mark.parametrize(
    ("column", "north", "south", "message"),
    [
        ("c", ["F", "M"] * 100, ["female", "male"] * 100, "Only south.json has 'female', 'male' in column 'c'"),
        ("c", NUMBERS, NUMBERS * 10, "in column 'c', but north.json has"),
        ("c", [0, 0, 1, 1] * 50, [1, 1, 2, 2] * 50, "Only south.json has '2' in column 'c'"),
        ("c", NUMBERS, [""] * 200, "south.json has no values in column 'c'"),
        ("y", NUMBERS, NUMBERS * 10, "in column 'y', but north.json has"),
        ("y", ["no", "yes"] * 100, [0, 1] * 100, "Only south.json has '0', '1' in column 'y'"),
        ("c", NUMBERS, NUMBERS + 1, ""),
        ("c", ["north"] * 200, ["south"] * 200, ""),
    ],
)
def test_merging_warns_of_other_codes_and_units(flobc, column, north, south, message):
    for name, cells in (("north", north), ("south", south)):
        write_columns(f"{name}.csv", **{"x": NUMBERS[::-1], "y": [0, 1] * 100, column: cells})
        flobc(f"data describe {name}.csv --label y --statistics {name}.json")
    merged, printed = flobc("data merge north.json south.json --out schema.json")
    assert [message in warning for warning in merged["warnings"]] == [True] * bool(message)
    assert message in " ".join(printed.split())


def test_a_site_with_one_class_writes_statistics_and_trains_with_the_schema(flobc):
    describe(flobc, "a")
    describe(flobc, "clinic", words=("no", "no"))
    assert "nothing to learn" in flobc("data describe own/clinic.csv --label ill --out own.json", 2)[1]
    assert "nothing to learn" in flobc("data merge clinic.json --out schema.json", 2)[1]
    merged, _ = flobc("data merge a.json clinic.json --out schema.json")
    assert (merged["schema"]["label"]["classes"], merged["warnings"]) == (["no", "yes"], [])
    shutil.copy("own/clinic.csv", ".")
    flobc("run --data clinic.csv --schema schema.json --rounds 1 --trainers 2 --validators 1 --dir run")


def test_data_that_a_folder_does_not_use_is_named(flobc):
    for name in ("east.dta", "old.csv.gz", "README.txt", "prepare.py", ".hidden.xlsx", "more/a.csv"):
        write_site(f"sites/{name}", 5)
    flobc("data describe sites --label ill --out sites/schema.json")
    commands = (f"{RUN} --rounds 1 --dir run", "data describe sites --label ill")
    printed = [flobc(line)[1] for line in commands]
    flobc("model export run --out m.safetensors")
    write_site("sites/UPPER.CSV", 50)
    results, from_evaluate = flobc("model evaluate m.safetensors --data sites")
    predicted, from_predict = flobc("model predict m.safetensors sites")
    assert results["sites"][0]["examples"] == len(predicted["predictions"]) == 750
    for text in (*printed, from_evaluate, from_predict):
        assert "sites: east.dta, more, old.csv.gz. To use" in " ".join(text.split())


def test_attacks_on_labels_fit_the_classes_of_the_data(flobc):
    write_columns("three.csv", x=NUMBERS, y=["a", "b", "c", "a"] * 50)
    line = "run --data three.csv --trainers 2 --validators 1 --rounds 1"
    flobc(f"{line} --label y --attack label_flip@0.5 --dir default")
    flobc(f"{line} --label y --attack label_flip:classes=3@0.5 --dir given")
    assert flobc("model evaluate default")[0] == flobc("model evaluate given")[0]
    assert "classes=3" in flobc(f"{line} --label y --attack label_flip:classes=10@0.5 --dir a", 2)[1]
    assert "from 0 to 2" in flobc(f"{line} --label y --attack backdoor:target=3@0.5 --dir b", 2)[1]
    assert "needs classes" in flobc(f"{line} --label x --attack label_flip@0.5 --dir c", 2)[1]


def test_a_site_with_a_comma_in_its_name_can_be_known_to_differ(flobc, capsys):
    Path("sites/west.csv").rename("sites/west,2.csv")
    command = f"{RUN} --rounds 1 --known-to-differ west,2.csv"
    rows = flobc(f"{command} --dir run")[0]["sites"]
    assert [row["site"] for row in rows if row["is_known_to_differ"]] == ["west,2.csv"]
    Path("sites/north.csv").rename("sites/2.csv")
    assert main([*command.split(), "--dir", "other"]) == 2
    assert "may or may not mean '2.csv'" in capsys.readouterr().err


@pytest.mark.parametrize("options", ["--validators 1 --class-weight yes=3", "--validators 7"])
def test_a_table_with_a_foreign_schema_is_recognised_by_the_validators_loss(flobc, options):
    flobc("data describe sites/west.csv --label ill --out sites/schema.json")
    flobc(f"run --data sites/north.csv --schema sites/schema.json --trainers 1 --rounds 1 --dir run {options}")
    flobc("model export run --out model")
    assert "north.csv trained this model" in flobc("model evaluate model --data sites")[1]

    Path("run/parts.json").unlink()  # as for another user's model
    answer, printed = flobc("model evaluate model --data sites")
    assert by_site(answer["test_examples"], "examples") == {"all": 60, "north": 60}
    assert answer["test_examples"][0]["roc_auc"] == flobc("model evaluate run")[0]["sites"][0]["roc_auc"]
    assert "south.csv may have trained" in printed, "it has the same size"
    assert "examples of west.csv trained" in answer["notes"][-1], "it only gave the schema"
