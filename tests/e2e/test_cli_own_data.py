"""From a table to predictions without code, and from an empty folder to a task with a test that passes."""

import csv
import json
import os
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from flobc.chain.run_directory import load_genesis, load_settings
from flobc.cli.main import main
from flobc.config.shard_assignment import ShardAssignment
from flobc.learning.tasks import get_task
from flobc.preparation.data_shards import build_shards
from tests.support.learners import load_training_shards


@pytest.fixture
def table(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Patients of three hospitals, whose outcome follows from their age and their treatment."""
    monkeypatch.chdir(tmp_path)
    rng = np.random.default_rng(0)
    with (tmp_path / "patients.csv").open("w", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["id", "age", "treatment", "hospital", "outcome"])
        for number in range(300):
            age, treatment = rng.integers(20, 90), ("old", "new")[rng.integers(2)]
            ill = age > (45 if treatment == "old" else 70)
            writer.writerow([number, age, treatment, ("north", "south", "west")[number % 3], "ill" if ill else "well"])
    return tmp_path / "patients.csv"


def test_a_table_becomes_predictions(table: Path, capsys: pytest.CaptureFixture[str]) -> None:
    command = ["run", "--data", "patients.csv", "--label", "outcome", "--partition-by", "hospital", "--dir", "run"]
    command += ["--event", "well"]
    assert main([*command, "--rounds", "3", "--json"]) == 0
    output = capsys.readouterr()
    assert "trainer 0 north; trainer 1 south; trainer 2 west" in output.err
    assert "not learnt from: id (numbers the rows), hospital" in output.err
    assert json.loads(output.out)["accepted"] > 0

    assert main([*command, "--rounds", "5", "--seed", "11", "--json"]) == 2  # another value than the run has
    assert main([*command, "--rounds", "8", "--quiet", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["test_accuracy"] > 0.85
    check_services(table.parent / "run")

    assert main(["model", "export", "run", "--out", "outcome.safetensors", "--quiet"]) == 0
    assert json.loads(Path("outcome.json").read_text())["encoding"]["label"]["classes"] == ["ill", "well"]

    Path("new.csv").write_text("treatment,age\nold,88\nnew,21\n")
    capsys.readouterr()
    assert main(["model", "predict", "outcome.safetensors", "new.csv"]) == 0
    lines = list(csv.DictReader(capsys.readouterr().out.splitlines()))
    assert [line["predicted outcome"] for line in lines] == ["ill", "well"]
    assert list(lines[0])[-2:] == ["probability ill", "probability well"]
    assert float(lines[0]["probability ill"]) > 0.5 > float(lines[1]["probability ill"])
    assert float(lines[1]["probability ill"]) + float(lines[1]["probability well"]) == pytest.approx(1, abs=1e-5)

    Path("new.csv").write_text("treatment,age\nOLD,88\n")
    assert main(["model", "predict", "outcome.safetensors", "new.csv"]) == 0
    assert "warning: new.csv has 'OLD' in column 'treatment', where the training" in capsys.readouterr().err

    table.write_text(table.read_text().replace("new", "newer"))
    Path("run/encoding.json").rename("encoding.json")
    assert main([*command, "--rounds", "9"]) == 2
    assert "is encoded differently here than on the chain" in capsys.readouterr().err

    Path("encoding.json").rename("run/encoding.json")
    assert main([*command, "--rounds", "9"]) == 0
    assert "has 'newer' in column 'treatment'" in capsys.readouterr().err


def check_services(root: Path) -> None:
    """Check that a trainer in a process of its own gets the same shard and the same model."""
    genesis = load_genesis(root)
    settings = load_settings(root, genesis.params)
    expected = build_shards(settings, get_task(settings.task)).trainers[1].digest()
    place = ShardAssignment(1, settings.trainers, settings.partition, settings.seed, settings.data_directory)
    assert load_training_shards(get_task(genesis.task), place, 1)[0].digest() == expected


@pytest.mark.slow
def test_a_new_project_trains_and_its_test_passes(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["init", str(tmp_path / "heart")]) == 0

    root = Path(__file__).resolve().parents[2]
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"]
    environment = {**os.environ, "PYTHONPATH": str(root)}
    actual = subprocess.run(
        command, cwd=tmp_path / "heart", env=environment, capture_output=True, text=True, check=False
    )
    assert "1 passed" in actual.stdout, actual.stdout + actual.stderr
    assert get_task(str(tmp_path / "heart" / "task.py")).name == "heart"

    assert main(["init", str(tmp_path / "heart")]) == 2
    assert "never overwritten" in capsys.readouterr().err


def test_a_new_project_never_asks_a_package_index_for_flobc(tmp_path: Path) -> None:
    assert main(["init", str(tmp_path / "heart")]) == 0
    assert "flobc" not in (tmp_path / "heart" / "requirements.txt").read_text()
    assert "needs FLoBC's extra `torch`" in (tmp_path / "heart" / "README.md").read_text()
