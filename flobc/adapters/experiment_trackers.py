"""Send the metrics of a chain to TensorBoard, MLflow or Weights & Biases.

The libraries are not FLoBC dependencies. Each is imported when a chain asks for it, and reads its usual environment
variables, such as ``MLFLOW_TRACKING_URI`` and ``WANDB_MODE``.
"""

import importlib
import importlib.util
import logging
import re
import sys
from collections.abc import Callable, Mapping
from contextlib import redirect_stdout
from pathlib import Path
from typing import Any, Literal, Protocol

from flobc.errors import UsageError
from flobc.text.formatting import build_table

Facts = Mapping[str, Any]
Values = Mapping[str, float]
Status = Literal["finished", "stopped", "failed"]
"""How a training ended: as planned, by a signal, or by an error."""

logger = logging.getLogger(__name__)


class Tracker(Protocol):
    """One run in an experiment tracker."""

    def start(self, name: str, facts: Facts, earlier_run: str | None) -> str:
        """Begin the run with its parameters, and return its id. If possible, continue the run ``earlier_run``."""

    def log(self, height: int, values: Values, parent_values: Values) -> None:
        """Record the metrics of a round, and those that it has measured of the previous round's model."""

    def end(self, facts: Facts, status: Status) -> None:
        """End the run with its result. A run that the user's program has started stays open."""


class TensorBoard:
    """Writes event files into ``directory``, or into ``runs/`` in the working directory. A folder is one run."""

    def __init__(self, library: Any, directory: Path | None) -> None:
        self._library = library
        self._directory = directory

    def start(self, name: str, facts: Facts, earlier_run: str | None) -> str:
        """Create an event file and write the parameters as a table."""
        self._writer = self._library.SummaryWriter(self._directory)
        self._height = 0
        self._write("parameters", facts)
        return name

    def log(self, height: int, values: Values, parent_values: Values) -> None:
        """Record the metrics of a round."""
        for step, values_of_step in ((height - 1, parent_values), (height, values)):
            for name, value in values_of_step.items():
                self._writer.add_scalar(name, value, step)
        self._height = height
        self._writer.flush()  # the round counts as sent from now on

    def end(self, facts: Facts, status: Status) -> None:
        """Write the result and close the file. TensorBoard's runs have no status, so the result names it."""
        self._write("result", {**facts, "status": status})
        self._writer.close()

    def _write(self, title: str, facts: Facts) -> None:
        rows = [(name, str(value)) for name, value in facts.items()]
        self._writer.add_text(title, "\n".join(build_table(("name", "value"), rows)), self._height)


class MLflow:
    """Records the active MLflow run of this process, or else the chain's own."""

    _STATUSES: Mapping[Status, str] = {"finished": "FINISHED", "stopped": "KILLED", "failed": "FAILED"}
    _REFUSED_IN_NAMES = re.compile(r"[^\w./ -]|(?<=/)\.+(?=/)")

    def __init__(self, library: Any, directory: Path | None) -> None:
        self._library = library

    def start(self, name: str, facts: Facts, earlier_run: str | None) -> str:
        """Record the parameters. MLflow cannot change one, so a value that differs on resuming becomes a tag."""
        run = self._library.active_run()
        self._has_started_run = run is None
        if run is None and earlier_run is not None:
            run = self._resume(earlier_run)
        if run is None:
            run = self._library.start_run(run_name=name)

        recorded = run.data.params
        self._library.log_params({name: value for name, value in facts.items() if name not in recorded})
        changed = {name: value for name, value in facts.items() if recorded.get(name, str(value)) != str(value)}
        if changed:
            self._library.set_tags(changed)
        return str(run.info.run_id)

    def _resume(self, run_id: str) -> Any:
        """Make an earlier run the active one. Return None if the store lacks it, or it was deleted."""
        try:
            return self._library.start_run(run_id=run_id)
        except self._library.exceptions.MlflowException as error:
            # MLflow's refusals of a deleted run, and of one in another experiment, have no code of their own.
            if error.error_code != "RESOURCE_DOES_NOT_EXIST" and not error.message.startswith("Cannot start run"):
                raise
            logger.warning("MLflow gets a new run with all rounds, because it cannot continue the old one: %s", error)
            return None

    def log(self, height: int, values: Values, parent_values: Values) -> None:
        """Record the metrics of a round."""
        for step, values_of_step in ((height - 1, parent_values), (height, values)):
            if values_of_step:
                metrics = {self._REFUSED_IN_NAMES.sub("_", name): value for name, value in values_of_step.items()}
                self._library.log_metrics(metrics, step=step)

    def end(self, facts: Facts, status: Status) -> None:
        """Record the result as tags."""
        try:
            self._library.set_tags(dict(facts))
        finally:  # or the next start in this process would take the run for the user's own
            if self._has_started_run:
                with redirect_stdout(sys.stderr):  # MLflow prints the run's address, which would spoil --json
                    self._library.end_run(self._STATUSES[status])


class WeightsAndBiases:
    """Records the active W&B run of this process, or else the chain's own."""

    _EXIT_CODES: Mapping[Status, int] = {"finished": 0, "stopped": 255, "failed": 1}
    """W&B itself ends an interrupted program's run with 255."""

    def __init__(self, library: Any, directory: Path | None) -> None:
        self._library = library

    def start(self, name: str, facts: Facts, earlier_run: str | None) -> str:
        """Record the parameters."""
        self._has_started_run = self._library.run is None
        self._run = self._library.run or self._library.init(name=name, id=earlier_run, resume="allow")
        if self._has_started_run:
            # A step has one row, but two models are measured in it. So each kind of metric names its own axis.
            self._run.define_metric("validation/*", step_metric="validation/height")
        self._run.config.update(dict(facts), allow_val_change=True)
        return str(self._run.id)

    def log(self, height: int, values: Values, parent_values: Values) -> None:
        """Record the metrics of a round. In the user's own run, the step is the user's."""
        row = {"height": height, **values}
        if parent_values:
            row |= {"validation/height": height - 1, **parent_values}
        self._run.log(row, step=height if self._has_started_run else None, commit=True)

    def end(self, facts: Facts, status: Status) -> None:
        """Record the result in the run's summary."""
        self._run.summary.update(dict(facts))
        if self._has_started_run:
            self._run.finish(self._EXIT_CODES[status])


_TRACKERS: Mapping[str, tuple[str, Callable[[Any, Path | None], Tracker]]] = {
    "tensorboard": ("torch.utils.tensorboard", TensorBoard),
    "mlflow": ("mlflow", MLflow),
    "wandb": ("wandb", WeightsAndBiases),
}


def open_tracker(name: str, directory: Path | None) -> Tracker:
    """Return the tracker ``name``, which may keep files in ``directory``.

    Raises:
        UsageError: If the tracker's package is not installed.
    """
    module, tracker_class = _TRACKERS[name]
    try:
        return tracker_class(importlib.import_module(module), directory)
    except ImportError as error:
        raise _build_missing_error(name) from error


def require_installed(name: str) -> None:
    """Check that another process could open the tracker ``name``. An import would take seconds.

    Raises:
        UsageError: If the tracker's package is not installed.
    """
    if importlib.util.find_spec(name) is None:
        raise _build_missing_error(name)


def _build_missing_error(name: str) -> UsageError:
    return UsageError(f"Tracking with {name} needs the package {name}: pip install {name}")
