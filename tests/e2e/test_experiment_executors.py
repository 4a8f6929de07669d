"""Trials on an executor give what they give without one."""

import json
import multiprocessing
import socket
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path

import pytest

from flobc.cli.main import main
from flobc.errors import UsageError
from flobc.research.experiments.callbacks import TrialObserver
from flobc.research.experiments.definition import load_experiment, read_experiment
from flobc.research.experiments.runner import RunOptions, run_experiment
from flobc.research.experiments.trial_execution import run_in_worker
from flobc.research.experiments.trials import Overrides, ResourceUsage, Trial, list_trials
from tests.e2e.test_experiments import read_trials, write
from tests.support.dying_task import EXIT_CODE
from tests.support.experiments import TINY

AXIS = "{name: trust, key: run.trust, values: [none, penalty]}"
WITHOUT_CHARTS = TINY[: TINY.index("    charts:")]


@pytest.mark.turn(2)
@pytest.mark.slow
def test_an_executor_gives_the_same_records(tmp_path: Path) -> None:
    """The task uses torch, whose random generator two threads would share."""
    file = write(tmp_path, WITHOUT_CHARTS.replace("examples.numpy_task:task", "digits:mlp"))
    assert main(["experiment", file, "--out", str(tmp_path / "here"), "--workers", "1"]) == 0
    with ThreadPoolExecutor(2) as executor:
        run_experiment(load_experiment(file), tmp_path / "there", executor=executor)
    assert len(read_trials(tmp_path / "there")) == 4
    assert read_trials(tmp_path / "there") == read_trials(tmp_path / "here")
    for line in (tmp_path / "there" / "runs.jsonl").read_text().splitlines():
        usage = json.loads(line)
        assert usage["host"] == socket.gethostname()
        assert usage["seconds"] > 0
        assert usage["memory_bytes"] > 0


@pytest.mark.slow
def test_a_crash_and_missing_data_fail_alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    worker_data = tmp_path / "data"
    monkeypatch.setenv("FLOBC_DATA_DIR", str(worker_data))
    points = (
        "{name: dies, simulation: {run: {task: 'tests.support.dying_task:dying'}}}, {name: good}, "
        "{name: no data, simulation: {run: {task: 'mnist:mlp'}}}"
    )
    file = write(tmp_path, WITHOUT_CHARTS.replace(AXIS, f"{{name: trust, points: [{points}]}}"))
    output = tmp_path / "out"
    with ProcessPoolExecutor(1, mp_context=multiprocessing.get_context("spawn")) as executor:
        run_experiment(load_experiment(file), output, RunOptions(Overrides(seeds=1)), executor=executor)
    failures = map(json.loads, (output / "failures.jsonl").read_text().splitlines())
    reasons = {failure["name"]: failure["reason"] for failure in failures}
    assert set(reasons) == {"one/dies/seed-1", "one/no data/seed-1"}
    assert f"exit code {EXIT_CODE}" in reasons["one/dies/seed-1"]
    assert str(worker_data) in reasons["one/no data/seed-1"]
    assert len(read_trials(output)) == 1


def test_each_trial_checks_the_version_because_workers_can_join_later() -> None:
    trial = list_trials("tiny.yaml", read_experiment("tiny.yaml", TINY).experiment, Overrides())[0]
    with pytest.raises(UsageError, match=r"but the experiment runs with 0\.0\.1; install"):
        run_in_worker("0.0.1", trial, None)


class Interrupting(TrialObserver):
    def on_result(self, trial: Trial, usage: ResourceUsage) -> None:
        raise KeyboardInterrupt


@pytest.mark.slow
def test_any_executor_is_interrupted_and_resumed(tmp_path: Path) -> None:
    experiment_file = read_experiment("tiny.yaml", WITHOUT_CHARTS)
    with ThreadPoolExecutor(1) as executor:
        with pytest.raises(KeyboardInterrupt):
            run_experiment(experiment_file, tmp_path, executor=executor, observer=Interrupting())
        assert len(read_trials(tmp_path)) == 1
        summary = run_experiment(experiment_file, tmp_path, RunOptions(Overrides(seeds=1)), executor=executor)
    assert (summary.trials, summary.missing) == (2, 0)
    assert summary.command == "flobc experiment experiment.yaml --seeds 1"
