"""A table with rare events: the AUC in blocks, the sizes of the parts, and the predictions of held-out rows."""

import csv
import json
from pathlib import Path
from statistics import median
from typing import Any

import numpy as np
import pytest
from sklearn.metrics import roc_auc_score

from flobc import RunResult, UsageError, get_task, run
from flobc.cli.main import main
from flobc.learning.task_api.task import DataSource
from flobc.protocol.chain_metric import ACCURACY

ROWS = 600
SITES = ("east", "north", "south", "west")
SMALL: dict[str, Any] = {"trainers": 2, "validators": 1, "rounds": 2}


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """``event`` is rare, and ``elsewhere`` never occurs in the west. ``part`` is an input like any other."""
    rng = np.random.default_rng(0)
    inputs = rng.normal(size=(ROWS, 2)).round(4)
    risks = inputs[:, 0] + rng.normal(size=ROWS)
    sites = np.resize(SITES, ROWS)
    outcomes = {
        "event": np.where(risks > 1.3, "yes", "no"),
        "elsewhere": np.where((risks > 1) & (sites != "west"), "yes", "no"),
        "grade": np.array(["low", "middle", "high"])[np.digitize(risks, [-1, 1])],
        "amount": (100 + 10 * risks).round(3),
    }

    root = tmp_path_factory.mktemp("rare")
    for label, values in outcomes.items():
        with (root / f"{label}.csv").open("w", newline="") as file:
            csv.writer(file).writerows([("size", "part", "site", label), *zip(*inputs.T, sites, values, strict=True)])
    return root


def train(folder: Path, label: str, query: str = "", **options: Any) -> RunResult:
    return run(task=f"data:{label}.csv?label={label}{query}", data_dir=folder, **(SMALL | options))


def train_at_sites(folder: Path, label: str, **options: Any) -> RunResult:
    by_site = {"trainers": 4, "validators": 4, "partition": "groups", "validator_partition": "sites"}
    return train(folder, label, "&partition_by=site", **by_site, **options)


def test_blocks_certify_the_median_of_the_validators_aucs(folder: Path, tmp_path: Path) -> None:
    predictions = train_at_sites(folder, "event", directory=tmp_path, rounds=1).held_out_predictions
    labels, sites, parts = (np.array(list(predictions.inputs[name])) for name in ("event", "site", "source part"))
    aucs = [
        roc_auc_score(labels[rows] == "yes", predictions.probabilities["yes"][rows])
        for rows in ((sites == site) & (parts == "validation") for site in SITES)
    ]

    result = run(directory=tmp_path, rounds=2, patience=5, monitor="roc_auc")
    assert result.state.genesis.metric_name == "roc_auc"
    # The round closes when a quorum has reported, so the median is that of three validators or of all four.
    medians = [median(aucs), *(median(np.delete(aucs, index)) for index in range(4))]
    assert min(abs((result.blocks[1].header.metric or 0) / 1e6 - each) for each in medians) < 2e-6


def test_a_validator_without_events_is_named(
    folder: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture, capsys: pytest.CaptureFixture[str]
) -> None:
    train_at_sites(folder, "elsewhere", directory=tmp_path / "run")
    assert "validator-2 (west) has no 'yes'. The median roc_auc leaves such a validator out" in caplog.text

    named = "the median roc_auc leaves out validator-2 (west), whose data lacks a class"
    assert main(["status", str(tmp_path / "run")]) == 0
    shown = capsys.readouterr().out
    assert named in shown
    assert "(the validators' median)" in shown
    assert main(["model", "export", str(tmp_path / "run"), "--height", "1", "--out", str(tmp_path / "model")]) == 0
    assert named in (tmp_path / "model" / "README.md").read_text().replace("\\", "")  # a name is escaped


@pytest.mark.parametrize(
    ("label", "query", "options", "metric"),
    [
        ("event", "&metric=accuracy", {}, "accuracy"),
        ("event", "", {"patience": 3, "monitor": "accuracy"}, "accuracy"),
        ("grade", "", {}, "accuracy"),
        ("grade", "&metric=roc_auc", {}, "roc_auc"),
    ],
)
def test_the_metric_can_be_chosen(folder: Path, label: str, query: str, options: dict[str, Any], metric: str) -> None:
    result = train(folder, label, query, **options)
    assert result.state.genesis.metric_name == metric
    assert (result.blocks[1].header.metric or 0) / 1e6 == pytest.approx(result.history[0][metric], abs=0.12)


def test_a_resumed_run_keeps_its_accuracy(folder: Path, tmp_path: Path) -> None:
    train(folder, "event", directory=tmp_path, patience=3, monitor="accuracy")
    result = run(directory=tmp_path, rounds=3, monitor="loss")
    assert (result.state.genesis.metric, result.state.height) == (ACCURACY, 3)
    result.verify()


def test_the_owner_chooses_the_parts_and_gets_their_predictions(
    folder: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    root, out = str(tmp_path / "run"), tmp_path / "held-out.csv"
    command = ["run", "--data", str(folder / "event.csv"), "--label", "event", "--dir", root, "--validators", "1"]
    assert main([*command, "--rounds", "1", "--split-by", "validation=10%,test=0.29", "--json"]) == 0
    assert main([*command, "--rounds", "2", "--split-by", "test=29%, validation=0.1", "--json"]) == 0
    capsys.readouterr()
    assert main(["model", "evaluate", root, "--predictions", str(out), "--json"]) == 0
    (results,) = json.loads(capsys.readouterr().out)["sites"]

    with out.open(encoding="utf-8-sig") as file:
        rows = list(csv.DictReader(file))
    tested = [row for row in rows if row["source part"] == "test"]
    assert (len(rows) - len(tested), len(tested)) == (60, 174)
    lines = (folder / "event.csv").read_text().splitlines()
    assert all(lines[int(row["line"]) - 1] == ",".join(list(row.values())[3:7]) for row in rows)

    auc = roc_auc_score([row["event"] == "yes" for row in tested], [float(row["probability yes"]) for row in tested])
    assert auc == pytest.approx(results["roc_auc"])
    assert np.mean([row["event"] == row["predicted event"] for row in tested]) == pytest.approx(results["accuracy"])


def test_a_run_that_overfits_few_rows_names_its_best_model(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    inputs = rng.normal(size=(150, 30)).round(3)
    table = np.column_stack([inputs, inputs[:, 0] + rng.normal(size=150) > 0.5])
    header = ",".join([*(f"x{number}" for number in range(30)), "event"])
    np.savetxt(tmp_path / "event.csv", table, "%g", ",", header=header, comments="")

    result = train(tmp_path, "event", rounds=15, preset="fedavg", learning_rate=0.2, steps=10)
    assert any(f"at height {result.best_height} " in text and "fit their data worse" in text for text in result.advice)


def test_held_out_numbers_are_in_the_labels_unit(folder: Path) -> None:
    result = train(folder, "amount")
    predictions = result.held_out_predictions
    errors = np.abs(predictions.values - np.array(list(predictions.inputs["amount"]), float))
    is_tested = np.array(predictions.inputs["source part"]) == "test"
    assert errors[is_tested].mean() == pytest.approx(result.history[-1]["mae"], rel=1e-4)


def test_a_split_by_time_has_the_chosen_sizes(folder: Path) -> None:
    task = get_task("data:event.csv?label=event&split_by=part&validation_share=0.1&test_share=0.3")
    splits = task.load(DataSource(folder))
    assert (len(splits.train), len(splits.validation), len(splits.test)) == (360, 60, 180)


@pytest.mark.parametrize(
    ("label", "query", "sentence"),
    [
        ("event", "&test_share=30", "The test share must be between 0 and 1, such as 0.3 or 30%, not '30'"),
        ("event", "&validation_share=0", "The validation share must be between"),
        ("event", "&test_share=0.8", "20 % for validation and 80 % for the test leave nothing to train on"),
        ("event", "&test_share=0.001", "0.1 % of 600 examples is less than one; raise that share in --split-by"),
        ("event", "&metric=auc", "metric must be roc_auc or accuracy"),
        ("amount", "&metric=roc_auc", "needs a label with classes"),
    ],
)
def test_invalid_choices(folder: Path, label: str, query: str, sentence: str) -> None:
    with pytest.raises(UsageError, match=sentence):
        train(folder, label, query)


@pytest.mark.parametrize(
    ("sizes", "sentence"), [("test=0.01%", "is less than one; raise that share"), ("train=70%", "the rest trains")]
)
def test_invalid_sizes_are_not_blamed_on_the_data(tmp_path, capsys, sizes, sentence):
    table = tmp_path / "own.csv"
    table.write_text("x,y\n" + "".join(f"{row * 37 % 101 / 7},{row % 2}\n" for row in range(100)))
    assert main(["run", "--data", str(table), "--label", "y", "--split-by", sizes, "--dir", str(tmp_path / "run")]) == 2
    assert sentence in capsys.readouterr().err


def test_invalid_share_of_a_part_that_has_its_own_file(folder: Path, tmp_path: Path) -> None:
    header, *lines = (folder / "event.csv").read_text().splitlines(keepends=True)
    (tmp_path / "train.csv").write_text("".join([header, *lines[:400]]))
    (tmp_path / "test.csv").write_text("".join([header, *lines[400:]]))
    with pytest.raises(UsageError, match="leave out the test share"):
        get_task("data:.?label=event&test_share=0.3").load(DataSource(tmp_path))


def test_invalid_predictions_of_data_without_rows() -> None:
    with pytest.raises(UsageError, match="Only the held-out rows of a table"):
        _ = run(task="examples.numpy_task:task", **SMALL).held_out_predictions
