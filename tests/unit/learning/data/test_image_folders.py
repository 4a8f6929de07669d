"""Folders of images as people arrange them: parts, sites, other formats, and files that are left out."""

import io
import json
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from PIL import Image

from flobc.cli.main import main
from flobc.errors import DataError
from flobc.learning.data.image_decoding import open_picture
from flobc.learning.data.loaded_data import DataOptions
from flobc.learning.data.loader import load_own


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write(folders, ending="png", count=5):
    for folder in folders.split():
        Path("images", folder).mkdir(parents=True, exist_ok=True)
        for number in range(count):
            Image.new("L", (8, 8), number).save(f"images/{folder}/{number}.{ending}", "PNG")


def load(**options):
    return load_own(Path("images"), DataOptions(**options))


@pytest.mark.parametrize(("train", "test"), [("Training", "Testing"), ("seg_train", "seg_test"), ("TRAIN", "test set")])
def test_usual_names_of_parts_are_no_classes(train, test):
    write("first/a first/b second/a second/b")
    Path("images/first").rename(f"images/{train}")
    Path("images/second").rename(f"images/{test}")
    data = load()
    assert (data.encoding["classes"], len(data.splits.test), data.warnings) == (["a", "b"], 10, ())


def test_trains_are_a_class_and_so_are_small_and_capital_letters():
    write("train bus a A")
    Path("images/metadata.csv").write_text("file_name,label\n")
    data = load()
    assert (data.encoding["classes"], data.warnings) == (["A", "a", "bus", "train"], ())


@pytest.mark.parametrize(
    ("folders", "partition_by", "message"),
    [
        (
            "train/benign train/ill test/Benign test/ill",
            "",
            r"train/benign/0.png has the class 'benign', but .*'Benign'",
        ),
        ("north/not_ill north/ill south/Not-ill", "folder", r"north/not_ill/0.png .* but .*south/Not-ill"),
        ("train/a train/b test/a test/c", "", r"test/c/0.png has the class 'c', but the training data has only a, b"),
        ("train test", "", "nor images of at least two classes .* 10 of the files are left out"),
        ("a b", "hospital", "no column 'hospital'; .* --partition-by folder"),
        ("a b", "folder", "The site images/a has no folder of images for each class"),
    ],
)
def test_invalid_classes_or_sites(folders, partition_by, message):
    write(folders)
    with pytest.raises(DataError, match=message):
        load(partition_by=partition_by)


def test_files_that_are_left_out_are_counted():
    write("train/a train/b test train/a/.ipynb_checkpoints")
    write("train/c", "jfif")
    write("train/d", "dcm", count=3)
    Path("images/train/a/README.txt").write_text("about")
    data = load()
    assert data.encoding["classes"] == ["a", "b", "c"]
    assert "15 examples" in data.notes[0]
    unlabelled, unknown = data.warnings
    assert unlabelled.startswith("5 of the files are left out, such as images/test/0.png")
    assert unknown.startswith("3 of the files are left out, such as images/train/d/0.dcm")


def test_sites_get_a_warning_without_the_option_and_results_with_it(capsys):
    write("north/ill north/well south/ill south/well", count=10)
    (warning,) = load().warnings
    assert "tell north, south apart" in warning
    assert "--partition-by folder" in warning

    command = "run images --partition-by folder --model linear --rounds 1 --validators 1 --dir run --json"
    assert main(command.split()) == 0
    output = capsys.readouterr()
    summary = json.loads(output.out)
    assert "--partition-by folder" not in output.err
    assert len(summary["trust"]) == 2
    assert [(row["site"], row["examples"]) for row in summary["sites"]] == [("north", 4), ("south", 4)]

    assert main(["model", "evaluate", "run", "--data", "images", "--partition-by", "folder", "--json"]) == 0
    evaluated = json.loads(capsys.readouterr().out)
    assert [row["examples"] for row in evaluated["sites"]] == [40, 20, 20]
    assert [row["examples"] for row in evaluated["test_examples"]] == [8, 4, 4]


@pytest.mark.parametrize(("dtype", "white"), [(np.float32, 1), (np.float32, 255), (np.uint16, 65_535)])
def test_grey_values_are_scaled_to_eight_bits(dtype, white):
    Image.fromarray((np.array([[0, 0.2, 1]]) * white).astype(dtype)).save("scan.tif")
    assert np.asarray(open_picture(Path("scan.tif"), "scan")).tolist() == [[0, 51, 255]]


@pytest.mark.parametrize(("dtype", "value"), [(np.float32, -1000), (np.int32, -1000), (np.float32, np.nan)])
def test_invalid_range_of_grey_values(dtype, value):
    Image.fromarray(np.array([[value, 400]], dtype)).save("scan.tif")
    with pytest.raises(DataError, match=f"The image scan has values from {value} to"):
        open_picture(Path("scan.tif"), "scan")


def test_parquet_files_of_the_hub_hold_images_even_without_their_description():
    file = io.BytesIO()
    Image.new("L", (8, 8)).save(file, "PNG")
    Path("images").mkdir()
    for part, count in (("train", 10), ("test", 3)):
        table = pa.table({"image": [{"bytes": file.getvalue(), "path": None}] * 2 * count, "label": [0, 1] * count})
        pq.write_table(table, f"images/{part}-00000-of-00001.parquet")
    splits = load().splits
    assert (splits.train.features.shape, len(splits.test)) == ((16, 1, 8, 8), 6)
