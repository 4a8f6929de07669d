"""Trials on a real Dask cluster and on other executors give what they give on this machine."""

import json
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import distributed
import pytest

from flobc.cli.main import main
from flobc.errors import UsageError
from flobc.experiments.callbacks import TrialObserver
from flobc.experiments.definition import read_experiment
from flobc.experiments.runner import RunOptions, run_experiment
from flobc.experiments.trial_execution import run_in_worker
from flobc.experiments.trials import Overrides, ResourceUsage, Trial, list_trials
from tests.e2e.test_experiments import read_trials, write
from tests.support.dying_task import EXIT_CODE
from tests.support.experiments import TINY

AXIS = "{name: trust, key: run.trust, values: [none, flobc_plus]}"
WITHOUT_CHARTS = TINY[: TINY.index("    charts:")]


@pytest.fixture(scope="module")
def worker_data(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("data-of-the-worker")


@pytest.fixture(scope="module")
def address(worker_data: Path) -> Iterator[str]:
    """A cluster with one daemonic worker process, which has two threads and a data directory of its own."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("FLOBC_DATA_DIR", str(worker_data))
        cluster = distributed.LocalCluster(n_workers=1, threads_per_worker=2, dashboard_address=":0")
    with cluster:
        yield cluster.scheduler_address


@pytest.mark.slow
def test_a_cluster_gives_the_same_records(address: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The task uses torch, whose random generator two threads would share."""
    file = write(tmp_path, WITHOUT_CHARTS.replace("examples.numpy_task:task", "digits"))
    assert main(["experiment", file, "--out", str(tmp_path / "here"), "--workers", "1"]) == 0
    assert main(["experiment", file, "--out", str(tmp_path / "there"), "--dask", address]) == 0
    assert "has 1 worker, for 2 trials at a time" in capsys.readouterr().err
    assert len(read_trials(tmp_path / "there")) == 4
    assert read_trials(tmp_path / "there") == read_trials(tmp_path / "here")
    for line in (tmp_path / "there" / "runs.jsonl").read_text().splitlines():
        usage = json.loads(line)
        assert usage["host"] == socket.gethostname()
        assert usage["seconds"] > 0
        assert usage["memory_bytes"] > 0


@pytest.mark.slow
def test_a_crash_and_missing_data_fail_alone(address: str, worker_data: Path, tmp_path: Path) -> None:
    points = (
        "{name: dies, simulation: {run: {task: 'tests.support.dying_task:dying'}}}, {name: good}, "
        "{name: no data, simulation: {run: {task: 'mnist:mlp'}}}"
    )
    file = write(tmp_path, WITHOUT_CHARTS.replace(AXIS, f"{{name: trust, points: [{points}]}}"))
    output = tmp_path / "out"
    assert main(["experiment", file, "--out", str(output), "--dask", address, "--seeds", "1"]) == 1
    failures = map(json.loads, (output / "failures.jsonl").read_text().splitlines())
    reasons = {failure["name"]: failure["reason"] for failure in failures}
    assert set(reasons) == {"one/dies/seed-1", "one/no data/seed-1"}
    assert f"exit code {EXIT_CODE}" in reasons["one/dies/seed-1"]
    assert str(worker_data) in reasons["one/no data/seed-1"]
    assert len(read_trials(output)) == 1


@pytest.mark.slow
def test_a_worker_with_another_version_is_refused(
    address: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with distributed.Client(address, set_as_default=False) as client:
        client.run(exec, "import flobc.version as v; v.real = v.__version__; v.__version__ = '0.0.1'")
        try:
            assert main(["experiment", write(tmp_path), "--out", str(tmp_path / "out"), "--dask", address]) == 2
        finally:
            client.run(exec, "import flobc.version as v; v.__version__ = v.real")
    assert "has FLoBC 0.0.1, but the experiment runs with" in capsys.readouterr().err
    assert not (tmp_path / "out").exists()


def test_each_trial_checks_the_version_because_workers_can_join_later() -> None:
    trial = list_trials("tiny.yaml", read_experiment("tiny.yaml", TINY).experiment, Overrides())[0]
    with pytest.raises(UsageError, match=r"but the experiment runs with 0\.0\.1; install"):
        run_in_worker("0.0.1", trial, None)


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["tcp://127.0.0.1:1"], "No Dask scheduler answered at tcp://127.0.0.1:1"),
        (["pigeon://loft:1"], "--dask must be an address"),
        (["tcp://host:port"], "--dask must be an address"),
        (["tcp://127.0.0.1:1", "--workers", "2"], "--workers has no effect with --dask"),
    ],
)
def test_invalid_cluster(
    arguments: list[str],
    words: str,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("flobc.experiments.dask_cluster.CONNECT_TIMEOUT_S", 1)
    assert main(["experiment", write(tmp_path), "--out", str(tmp_path / "out"), "--dask", *arguments]) == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert words in line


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
