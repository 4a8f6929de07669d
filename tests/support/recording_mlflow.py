"""A stand-in for the functions of MLflow that FLoBC calls. It refuses what MLflow 3 refuses."""

import re
from collections import defaultdict
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any


class MlflowException(Exception):
    def __init__(self, message: str, error_code: str = "INTERNAL_ERROR") -> None:
        super().__init__(message)
        self.message = message
        self.error_code = error_code


@dataclass
class RecordedRun:
    run_id: str
    status: str = "RUNNING"
    starts: int = 0
    params: dict[str, str] = field(default_factory=dict)
    tags: dict[str, str] = field(default_factory=dict)
    metrics: dict[str, list[tuple[int, float]]] = field(default_factory=lambda: defaultdict(list))

    @property
    def info(self) -> RecordedRun:
        return self

    data = info

    def list_steps(self, metric: str) -> list[int]:
        return [step for step, _ in self.metrics[metric]]


class RecordingMLflow:
    exceptions = SimpleNamespace(MlflowException=MlflowException)

    def __init__(self) -> None:
        self.runs: dict[str, RecordedRun] = {}
        self.is_down = False
        self._active: Any = None
        self._num_created = 0

    def get_only_run(self) -> RecordedRun:
        (run,) = self.runs.values()
        return run

    def active_run(self) -> RecordedRun | None:
        active: RecordedRun | None = self._active
        return active

    def start_run(self, run_id: str | None = None, run_name: str | None = None) -> RecordedRun:
        self._require_server()
        if run_id is None:
            self._num_created += 1
            run_id = f"run{self._num_created}"
            self.runs[run_id] = RecordedRun(run_id)
        elif run_id not in self.runs:
            raise MlflowException(f"Run with id={run_id} not found", "RESOURCE_DOES_NOT_EXIST")

        self._active = self.runs[run_id]
        self._active.status = "RUNNING"
        self._active.starts += 1
        return self.runs[run_id]

    def end_run(self, status: str) -> None:
        run, self._active = self._active, None
        self._require_server()
        print(f"View run {run.run_id}")
        run.status = status

    def log_params(self, params: dict[str, Any]) -> None:
        for name, value in params.items():
            if self._active.params.setdefault(name, str(value)) != str(value):
                raise MlflowException("Changing param values is not allowed.")

    def log_metrics(self, metrics: dict[str, float], step: int) -> None:
        self._require_server()
        for name, value in metrics.items():
            if not re.fullmatch(r"[/\w.\- :]*", name):
                raise MlflowException(f"Invalid value {name!r} for parameter 'name'")
            self._active.metrics[name].append((step, float(value)))

    def set_tags(self, tags: dict[str, Any]) -> None:
        self._require_server()
        self._active.tags |= {name: str(value) for name, value in tags.items()}

    def _require_server(self) -> None:
        if self.is_down:
            raise MlflowException("API request failed with exception Connection refused")
