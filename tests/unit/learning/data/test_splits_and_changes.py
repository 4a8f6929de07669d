"""Tables can be split by time, and whatever loading changes in the data is counted."""

import numpy as np
import pytest
from PIL import Image

from flobc.cli.main import main
from flobc.errors import DataError
from flobc.learning.data.loaded_data import DataOptions
from flobc.learning.data.loader import load_own

STEPS = np.arange(200)
DAYS = np.datetime64("2024-01-01") + STEPS // 2
MONTHS = np.datetime64("2020-01") + STEPS // 10
NOISE, OTHER = np.random.default_rng(0).normal(size=(2, 200))
SHUFFLED = np.random.default_rng(1).permutation(200)
DRIFT = np.sin(STEPS / 9)


def write(folder, order=STEPS, name="table.csv", **columns):
    columns = {"x": OTHER, "y": NOISE} | columns
    rows = [",".join(str(cells[row]) for cells in columns.values()) for row in order]
    (folder / name).write_text("\n".join([",".join(columns), *rows]))
    return folder / name


def list_steps(data):
    label = data.encoding["label"]
    parts = (data.splits.train, data.splits.validation, data.splits.test)
    return [sorted((part.labels * label["scale"] + label["mean"]).round().tolist()) for part in parts]


@pytest.mark.parametrize(
    "times",
    [
        DAYS,
        [f"{day:%d.%m.%Y}" for day in DAYS.tolist()],
        STEPS,
        MONTHS,
        [f"{month:%m.%Y}" for month in MONTHS.tolist()],
        1 + STEPS * 0.0123,
    ],
)
def test_the_newest_rows_are_tested_and_the_encoding_remembers_it(tmp_path, times):
    path = write(tmp_path, SHUFFLED, when=times, y=STEPS)
    data = load_own(path, DataOptions("y", split_by="when"))
    assert list_steps(data) == [list(range(120)), list(range(120, 160)), list(range(160, 200))]
    assert list_steps(load_own(path, DataOptions(encoding=data.encoding))) == list_steps(data)


@pytest.mark.parametrize("options", [{"split_by": "batch"}, {"split_by": "date", "group_by": "batch"}])
def test_rows_of_one_time_or_person_stay_together(tmp_path, options):
    data = load_own(write(tmp_path, batch=STEPS // 90, date=DAYS, y=STEPS), DataOptions("y", is_exact=True, **options))
    assert [part[0] for part in list_steps(data)] == [0, 90, 180]


def test_a_given_test_set_is_kept(tmp_path):
    write(tmp_path, STEPS[:100], "train.csv", date=DAYS, y=STEPS)
    write(tmp_path, STEPS[100:], "test.csv", date=DAYS, y=STEPS)
    assert [part[0] for part in list_steps(load_own(tmp_path, DataOptions("y", split_by="date")))] == [0, 80, 100]


@pytest.mark.parametrize(
    ("columns", "message"),
    [
        ({"data": DAYS}, "no column 'date'"),
        ({"date": ["", *DAYS[1:]]}, "has no time"),
        ({"date": ["a", "b"] * 100}, "needs numbers, or dates"),
        ({"date": STEPS % 2}, "at least 3 different times"),
    ],
)
def test_invalid_times(tmp_path, columns, message):
    with pytest.raises(DataError, match=message):
        load_own(write(tmp_path, **columns), DataOptions("y", split_by="date"))


@pytest.mark.parametrize(
    ("order", "columns", "warns"),
    [
        (STEPS[::-1], {"seen": DAYS}, True),
        (STEPS, {"week": STEPS % 50}, True),
        (STEPS, {"y": DRIFT}, True),
        (SHUFFLED, {"seen": DAYS, "y": STEPS > 150}, True),  # the older rows lack a class
        (SHUFFLED, {"seen": DAYS}, False),
        (SHUFFLED, {"birth_date": DAYS, "year_built": STEPS, "y": STEPS}, False),
        (STEPS, {"y": np.sort(NOISE)}, False),
    ],
)
def test_a_table_that_looks_ordered_in_time_gets_a_warning(tmp_path, order, columns, warns):
    assert ("--split-by" in " ".join(load_own(write(tmp_path, order, **columns), DataOptions("y")).warnings)) == warns


@pytest.mark.parametrize(
    ("columns", "site", "split_by"),
    [
        ({"y": DRIFT}, "", "seen"),
        ({"y": STEPS // 10 % 2}, "", "seen"),
        ({}, "", ""),
        ({"y": DRIFT, "site": STEPS % 2}, "site", "seen"),
        ({"y": DRIFT, "site": STEPS // 120}, "site", ""),  # the second site would have no training rows
    ],
)
def test_a_table_whose_labels_follow_its_dates_is_divided_by_them(tmp_path, columns, site, split_by):
    data = load_own(write(tmp_path, SHUFFLED, seen=DAYS, **columns), DataOptions("y", partition_by=site))
    assert data.rows.split_by == data.encoding.get("split_by", "") == split_by


def test_a_run_prints_its_periods(tmp_path, capsys):
    options = ["--label=y", "--split-by=date", "--rounds=1", "--workers=1", "--dir", str(tmp_path / "run")]
    assert main(["run", "--data", str(write(tmp_path, date=DAYS)), *options]) == 0
    output = capsys.readouterr().err
    assert "test 40 rows, 2024-03-21 to 2024-04-09" in output
    assert "split at random" not in output


def test_changed_cells_are_counted(tmp_path):
    path = write(tmp_path, date=DAYS, x=["", "NA", *OTHER[3:], 1e6], city=["a", "b"] * 98 + ["c"] * 4)
    assert load_own(path, DataOptions("y", split_by="date")).notes[1:-1] == (
        "missing values, replaced by the mean: 2 in x",
        "outliers, cut at 10 standard deviations: 1 in x",
        "rare or new categories, ignored: 4 in city",
    )


def test_changed_images_are_counted(tmp_path):
    for number, (mode, size) in enumerate([("L", (8, 8))] * 7 + [("L", (8, 20)), ("I;16", (9, 9)), ("L", (9, 9))]):
        folder = tmp_path / "ab"[number % 2]
        folder.mkdir(exist_ok=True)
        Image.new(mode, size).save(folder / f"{number}.png")
    expected = "changed images: 2 scaled down to 8x8 pixels, 1 cut or stretched to fit, 1 reduced to 8 bits"
    assert load_own(tmp_path, DataOptions()).notes[-1] == expected
