"""``track`` tells an experiment tracker what the history says, and where the chain is."""

import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from flobc import run
from flobc.errors import UsageError
from flobc.protocol.genesis import get_chain_id


class RecordingLibrary:
    """The functions of MLflow that FLoBC calls."""

    def __init__(self) -> None:
        self.active: Any = None
        self.parameters: dict[str, Any] = {}
        self.metrics: dict[int, dict[str, float]] = {}
        self.tags: dict[str, str] = {}

    def active_run(self) -> Any:
        return self.active

    def start_run(self, run_name: str) -> None:
        self.active = SimpleNamespace(name=run_name)

    def end_run(self) -> None:
        self.active = None

    def log_params(self, parameters: dict[str, Any]) -> None:
        self.parameters |= parameters

    def log_metrics(self, metrics: dict[str, float], step: int) -> None:
        self.metrics[step] = metrics

    def set_tags(self, tags: dict[str, str]) -> None:
        self.tags |= tags


@pytest.mark.parametrize("has_own", [False, True])
def test_mlflow(has_own: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    library = RecordingLibrary()
    library.active = "mine" if has_own else None
    monkeypatch.setitem(sys.modules, "mlflow", library)  # type: ignore[arg-type]
    result = run(task="synthetic:examples=200", trainers=2, rounds=2, learning_rate=0.05, track="mlflow")
    for row in result.history:
        assert library.metrics[row["height"]].items() >= {(name, row[name]) for name in row if name != "height"}
    assert library.metrics[2]["trust/trainer_1"] == result.trust[1]
    assert library.parameters.items() >= {("trainers", "2"), ("learning_rate", 0.05)}
    assert library.tags == {"chain": get_chain_id(result.state.genesis).hex(), "head": result.state.head_digest.hex()}
    assert library.active == ("mine" if has_own else None)


def test_invalid_tracker_that_is_not_installed(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setitem(sys.modules, "wandb", None)
    with pytest.raises(UsageError, match="pip install wandb"):
        run(task="synthetic:examples=200", track="wandb", directory=tmp_path / "run")
    assert not (tmp_path / "run").exists()
