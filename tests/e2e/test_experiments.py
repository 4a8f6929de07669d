"""``flobc experiment`` from the command line: a stored trial is not computed again, and nothing is hidden."""

import csv
import io
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from flobc.cli.main import main
from flobc.research.experiments.callbacks import TrialObserver
from flobc.research.experiments.definition import read_experiment
from flobc.research.experiments.runner import RunOptions, run_experiment
from flobc.research.experiments.trials import Overrides, ResourceUsage, Trial
from tests.support.dying_task import EXIT_CODE
from tests.support.experiments import TINY

ROOT = Path(__file__).resolve().parents[2]


def write(folder: Path, text: str = TINY) -> str:
    path = folder / "tiny.yaml"
    path.write_text(text)
    return str(path)


def experiment(*arguments: str) -> int:
    return main(["experiment", *arguments, "--quiet", "--workers", "1"])


def read_trials(output: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in (output / "trials").iterdir()}


@pytest.mark.slow
def test_an_experiment_from_file_to_page(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    output = tmp_path / "out"
    assert experiment(write(tmp_path), "--out", str(output), "--json") == 0
    actual = json.loads(capsys.readouterr().out)
    assert (actual["trials"], actual["missing"], actual["failed"]) == (4, 0, [])
    assert [claim["outcome"] for claim in actual["claims"]] == ["met"]

    page = (output / "report.md").read_text()
    for words in ("# Tiny", "| It learns. |", "**met**", "| penalty |", "one-4.png", "seeds 1 to 2", "FLoBC"):
        assert words in page
    assert {path.name for path in output.glob("*.png")} == {f"one-{number}.png" for number in range(1, 5)}
    assert all((output / f"one-{number}.svg").read_bytes().startswith(b"<?xml") for number in range(1, 5))

    rows = list(csv.DictReader(io.StringIO((output / "report.csv").read_text("utf-8-sig"))))
    trials = list(csv.DictReader(io.StringIO((output / "trials.csv").read_text("utf-8-sig"))))
    assert [row["point"] for row in rows] == ["none", "penalty"]
    for row in rows:
        values = [float(trial["final_accuracy"]) for trial in trials if trial["point"] == row["point"]]
        assert float(row["final_accuracy"]) == pytest.approx(sum(values) / len(values))
    assert len({trial["head"] for trial in trials}) == 4

    # The scenario in a trial's file repeats the trial.
    record = json.loads(next(iter(read_trials(output).values())))
    (tmp_path / "trial.yaml").write_text(record["scenario"])
    assert main(["run", "--scenario", str(tmp_path / "trial.yaml"), "--quiet", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["head"] == record["head"]


@pytest.mark.turn(2)
@pytest.mark.slow
def test_an_experiment_that_was_killed_resumes_and_ends_with_the_same_bytes(tmp_path: Path) -> None:
    """SIGKILL leaves whole trials only; the next run computes the others."""
    text = TINY.replace("seeds: 2", "seeds: 4")
    file, output = write(tmp_path, text), tmp_path / "killed"
    program = [sys.executable, "-m", "flobc.cli.main", "experiment", file, "--out", str(output), "--workers", "1"]

    process = subprocess.Popen(program, cwd=ROOT, stderr=subprocess.PIPE, start_new_session=True)
    assert process.stderr is not None
    for line in process.stderr:
        if line.startswith(b"2/8"):
            break
    os.killpg(process.pid, signal.SIGKILL)
    process.wait()
    process.stderr.close()
    before = read_trials(output)
    assert 2 <= len(before) < 8

    assert experiment(file, "--out", str(output)) == 0
    assert experiment(file, "--out", str(tmp_path / "whole")) == 0

    after = read_trials(output)
    assert len(after) == 8
    assert before.items() <= after.items()
    assert after == read_trials(tmp_path / "whole")
    for name in ("report.csv", "trials.csv", "report.json", "one-1.png", "one-1.svg"):
        assert (output / name).read_bytes() == (tmp_path / "whole" / name).read_bytes()


class Interrupting(TrialObserver):
    """Interrupts when the first trial is stored."""

    def on_start(self, trials: int, missing: int) -> None:
        self.missing = missing

    def on_result(self, trial: Trial, usage: ResourceUsage) -> None:
        raise KeyboardInterrupt


@pytest.mark.slow
def test_an_interrupted_experiment_keeps_whole_trials_and_ends_its_workers(tmp_path: Path) -> None:
    experiment_file, options = read_experiment("tiny.yaml", TINY), RunOptions(Overrides(), workers=2)
    with pytest.raises(KeyboardInterrupt):
        run_experiment(experiment_file, tmp_path / "out", options, observer=Interrupting())
    kept = read_trials(tmp_path / "out")
    assert len(kept) == 1
    assert json.loads(next(iter(kept.values())))["status"] == "finished"

    observer = Interrupting()
    with pytest.raises(KeyboardInterrupt):
        run_experiment(experiment_file, tmp_path / "out", options, observer=observer)
    assert observer.missing == 3


@pytest.mark.slow
@pytest.mark.parametrize(("task", "why"), [("dying", f"code {EXIT_CODE}"), ("failing", "this task fails")])
def test_a_failed_trial_is_reported_and_retried(
    task: str, why: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """One point of two fails: the other is stored, the page names the failure, and the exit code is 1."""
    axis = f"{{name: bad, simulation: {{run: {{task: 'tests.support.dying_task:{task}'}}}}}}"
    old = "{name: trust, key: run.trust, values: [none, penalty]}"
    text = TINY.replace(old, f"{{name: trust, points: [{{name: good}}, {axis}]}}").replace("seeds: 2", "seeds: 1")
    output = tmp_path / "out"

    for _ in range(2):
        assert experiment(write(tmp_path, text), "--out", str(output), "--json") == 1
        actual = json.loads(capsys.readouterr().out)
        assert (actual["trials"], actual["missing"], actual["failed"]) == (2, 1, ["one/bad/seed-1"])

    page = (output / "report.md").read_text()
    assert "1 of 2 trials are missing" in page
    assert "## Trials that failed" in page
    assert why in page
    assert actual["claims"][0]["outcome"] == "open"
    assert len(read_trials(output)) == 1


@pytest.mark.slow
def test_only_some_trials(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    output = tmp_path / "out"
    assert experiment(write(tmp_path), "--out", str(output), "--only", "one/none/seed-1", "--json") == 0
    assert json.loads(capsys.readouterr().out)["missing"] == 3
    assert experiment(write(tmp_path), "--out", str(output), "--only", "none/two") == 2
    assert "No trial matches --only none/two" in capsys.readouterr().err


def test_each_only_counts(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def list_names(*words: str) -> list[str]:
        assert experiment(write(tmp_path), "--list", *words) == 0
        return capsys.readouterr().out.splitlines()

    first, *others, last = list_names()
    assert others
    assert list_names("--only", last, "--only", first) == [first, last]
    assert experiment(write(tmp_path), "--list", "--only", "unknown", "--only", first) == 2
    assert "No trial matches --only unknown" in capsys.readouterr().err


def test_a_directory_of_something_else_is_left_alone(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "out").mkdir()
    (tmp_path / "out" / "thesis.txt").write_text("mine")
    assert experiment(write(tmp_path), "--out", str(tmp_path / "out")) == 2
    assert "holds no experiment" in capsys.readouterr().err
    assert [path.name for path in (tmp_path / "out").iterdir()] == ["thesis.txt"]


@pytest.mark.slow
def test_the_page_about_a_run_and_about_its_export(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Both say what the chain says; only a run's directory knows the attackers and a simulation's times."""
    simulation = tmp_path / "simulation.yaml"
    simulation.write_text(
        'run: {task: "examples.numpy_task:task", trainers: 4, validators: 4, rounds: 3, sync: bsp}\n'
        "attacks: {trainers: [nan@0.25]}\n"
    )
    chain, export = tmp_path / "chain", tmp_path / "chain.zip"
    assert main(["run", "--scenario", str(simulation), "--dir", str(chain), "--quiet"]) == 0
    assert main(["chain", "export", str(chain), "--out", str(export), "--quiet"]) == 0
    capsys.readouterr()
    results = json.loads((chain / "results.json").read_text())

    pages = []
    for path, output in ((chain, chain / "report"), (export, tmp_path / "chain-report")):
        assert main(["chain", "report", str(path), "--json", "--quiet"]) == 0
        printed = json.loads(capsys.readouterr().out)
        assert printed["report"] == str(output / "report.md")
        assert (printed["height"], printed["head"]) == (3, results["head"])
        summary = json.loads((output / "report.json").read_text())
        pages.append((summary, (output / "report.md").read_text()))
        assert (output / "accuracy.png").is_file()

    summary, page = pages[0]
    for row, simulated in zip(summary["blocks"], results["rounds"], strict=True):
        for name in ("height", "closing", "accepted", "rejected", "payload_bytes", "log_bytes"):
            assert row[name] == simulated[name]
        assert row["test_accuracy"] == pytest.approx(simulated["test_accuracy"])
        assert row["virtual_ms"] == simulated["virtual_ms"]
    for row, simulated in zip(summary["trainers"], results["trainers"], strict=True):
        assert row["key"] == simulated["key"]
        assert row["trust"][-1] == pytest.approx(simulated["trust_share"])
        assert row["mean_weight"] == pytest.approx(simulated["mean_weight"])

    assert "| trainer-3 (" in page  # with its attack
    reasons = {reason: count for row in results["rounds"] for reason, count in row["rejected"].items()}
    assert reasons
    for reason in reasons:
        total = sum(row["rejected"].get(reason, 0) for row in results["rounds"])
        assert f"| {reason.replace('_', ' ')} | {total} |" in page

    other, exported = pages[1]
    assert {row["key"] for row in other["trainers"]} == {row["key"] for row in summary["trainers"]}
    assert all(row["virtual_ms"] is None for row in other["blocks"])
    assert "| trainer-3 |" in exported
    assert "trainer-3 (" not in exported


def test_a_report_on_nothing(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["chain", "report", str(tmp_path), "--quiet"]) == 2
    assert "flobc: " in capsys.readouterr().err
