"""``track`` makes one chain one run of an experiment tracker, with what the history and the blocks say."""

import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from examples.numpy_task import SoftmaxRegression
from flobc import DataSource, Examples, RunResult, Splits, TrainResult, TrainSettings, Vector, run
from flobc.errors import UsageError
from flobc.protocol.genesis import get_chain_id
from flobc.report.tracking import TrackerError
from flobc.research.simulation.engine import ChainStoppedError
from tests.support.recording_mlflow import RecordingMLflow

SITES = ("north", "St. Mary's")


class TwoSites(SoftmaxRegression):
    """States the site's size as its training loss, so that a test knows whose loss a tracker has got."""

    def load(self, source: DataSource) -> Splits:
        splits = super().load(source)
        parts = (splits.train, splits.validation, splits.test)
        train, validation, test = (np.where(np.arange(len(part)) % 4, *SITES) for part in parts)
        return Splits(*parts, groups=train, validation_groups=validation, test_groups=test)

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        result = super().train(vector, examples, settings, seed)
        return TrainResult(result.vector, result.examples, float(len(examples)), result.steps)


@pytest.fixture
def mlflow(monkeypatch: pytest.MonkeyPatch) -> RecordingMLflow:
    library = RecordingMLflow()
    monkeypatch.setitem(sys.modules, "mlflow", library)  # type: ignore[arg-type]
    return library


def run_small(**options: Any) -> RunResult:
    return run(**{"task": "examples.numpy_task:task", "trainers": 2, "validators": 1, "rounds": 2, **options})


@pytest.mark.parametrize("has_own", [False, True])
def test_a_tracker_gets_the_history_and_where_the_chain_is(has_own: bool, mlflow: RecordingMLflow) -> None:
    if has_own:
        mlflow.start_run()
    result = run_small(learning_rate=0.05, track="mlflow")

    tracked = mlflow.get_only_run()
    for name in result.history[0].keys() - {"height"}:
        assert tracked.metrics[name] == [(row["height"], row[name]) for row in result.history]
    assert tracked.metrics["trust/trainer-1"][-1] == (2, result.trust[1])
    assert tracked.params.items() >= {("trainers", "2"), ("learning_rate", "0.05")}
    assert tracked.tags == {"chain": get_chain_id(result.state.genesis).hex(), "head": result.state.head_digest.hex()}
    assert tracked.status == ("RUNNING" if has_own else "FINISHED")


def test_a_tracker_gets_losses_the_rate_and_each_sites_metrics_by_name(mlflow: RecordingMLflow) -> None:
    options = {"partition": "groups", "validator_partition": "sites", "schedule": "linear", "learning_rate": 0.5}
    result = run(task=TwoSites(), trainers=2, rounds=2, track="mlflow", **options)

    metrics = mlflow.get_only_run().metrics
    assert metrics["train/learning_rate"] == [(1, 0.5), (2, 0.25)]
    assert metrics["validation/loss"] == [(block.height - 1, (block.header.loss or 0) / 1e6) for block in result.blocks]
    for row in result.sites:
        site = row["site"].replace("'", "_")
        assert metrics[f"sites/{site}/train_loss"] == [(1, row["size"]), (2, row["size"])]
        assert metrics[f"sites/{site}/accuracy"][-1] == (2, row["accuracy"])
        assert metrics[f"sites/{site}/validation_loss"][-1] == (2, row["validation_loss"])
        assert metrics[f"sites/{site}/validation_accuracy"][-1] == (2, row["validation_metric"])

    sizes = [row["size"] for row in result.sites]
    assert metrics["train/loss"][0] == (1, pytest.approx(np.average(sizes, weights=sizes), rel=1e-3))


def test_a_resumed_run_stays_one_run_and_a_summary_does_not_touch_it(mlflow: RecordingMLflow, tmp_path: Path) -> None:
    run_small(directory=tmp_path, track="mlflow")
    run_small(directory=tmp_path, rounds=5, learning_rate=0.125)
    run(directory=tmp_path)

    tracked = mlflow.get_only_run()
    assert (tracked.list_steps("loss"), tracked.starts, tracked.status) == ([1, 2, 3, 4, 5], 2, "FINISHED")
    assert [rate for _, rate in tracked.metrics["train/learning_rate"]] == [0.5, 0.5, 0.5, 0.125, 0.125]
    assert (tracked.params["rounds"], tracked.tags["rounds"]) == ("2", "5")


@pytest.mark.parametrize("earlier", [(), "mlflow"])
def test_a_tracker_that_lacks_the_run_gets_all_rounds(earlier: Any, mlflow: RecordingMLflow, tmp_path: Path) -> None:
    run_small(directory=tmp_path, **({"track": earlier} if earlier else {}))
    mlflow.runs.clear()
    result = run_small(directory=tmp_path, rounds=3, track="mlflow")
    assert mlflow.get_only_run().metrics["loss"] == [(row["height"], row["loss"]) for row in result.history]


def test_two_runs_with_one_chain_id_are_two_runs(mlflow: RecordingMLflow, capsys: pytest.CaptureFixture[str]) -> None:
    run_small(track="mlflow")
    run_small(track="mlflow")
    assert [tracked.list_steps("loss") for tracked in mlflow.runs.values()] == [[1, 2], [1, 2]]
    assert not capsys.readouterr().out  # it is for --json


@pytest.mark.parametrize(("error", "status"), [(ZeroDivisionError, "FAILED"), (KeyboardInterrupt, "KILLED")])
def test_a_crash_ends_the_run_as_failed_until_it_is_resumed(
    error: type[BaseException], status: str, mlflow: RecordingMLflow, tmp_path: Path
) -> None:
    def crash(row: dict[str, Any]) -> None:
        if row["height"] == 2:
            raise error

    with pytest.raises(error):
        run_small(directory=tmp_path, rounds=3, track="mlflow", callbacks=crash)
    assert mlflow.get_only_run().status == status

    run(directory=tmp_path)
    assert (mlflow.get_only_run().status, mlflow.get_only_run().list_steps("loss")) == ("FINISHED", [1, 2, 3])


def test_a_chain_that_stops_ends_the_run_as_failed(mlflow: RecordingMLflow) -> None:
    class Diverging(SoftmaxRegression):
        def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
            return TrainResult(vector * np.float32("nan"), len(examples), 1.0, 1)

    with pytest.raises(ChainStoppedError):
        run_small(task=Diverging(), track="mlflow")
    assert mlflow.get_only_run().status == "FAILED"


def test_the_training_outlasts_a_tracker_that_fails(
    mlflow: RecordingMLflow, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def stop_server(row: dict[str, Any]) -> None:
        mlflow.is_down = row["height"] > 1

    assert run_small(directory=tmp_path, rounds=3, track="mlflow", callbacks=stop_server).state.height == 3
    assert "Resuming the run sends the missing rounds" in caplog.text

    with pytest.raises(TrackerError, match=r"Tracking with mlflow has failed \(.*refused\)"):
        run(directory=tmp_path)
    mlflow.is_down = False
    run(directory=tmp_path)
    assert (mlflow.get_only_run().status, mlflow.get_only_run().list_steps("loss")) == ("FINISHED", [1, 2, 3])


def test_invalid_tracker_that_is_not_installed(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setitem(sys.modules, "wandb", None)
    with pytest.raises(UsageError, match="pip install wandb"):
        run(task="synthetic:examples=200", track="wandb", directory=tmp_path / "run")
    assert not (tmp_path / "run").exists()
