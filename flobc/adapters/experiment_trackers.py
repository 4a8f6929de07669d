"""Send the metrics of a run to TensorBoard, MLflow or Weights & Biases.

The libraries are not FLoBC dependencies. Each is imported when a run asks for it, and reads its usual environment
variables, such as ``MLFLOW_TRACKING_URI`` and ``WANDB_MODE``.
"""

import importlib
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Protocol

from flobc.errors import UsageError
from flobc.text.formatting import build_table

Facts = Mapping[str, Any]


class Tracker(Protocol):
    """One run in an experiment tracker."""

    def start(self, name: str, facts: Facts) -> None:
        """Begin the run with its parameters."""

    def log(self, height: int, values: Mapping[str, float]) -> None:
        """Record the metrics of a round."""

    def end(self, facts: Facts) -> None:
        """End the run with its result."""


class TensorBoard:
    """Writes event files into ``directory``, or into ``runs/`` in the working directory."""

    def __init__(self, library: Any, directory: Path | None) -> None:
        self._library = library
        self._directory = directory

    def start(self, name: str, facts: Facts) -> None:
        """Create the event file and write the parameters as a table."""
        self._writer = self._library.SummaryWriter(self._directory)
        self._write("parameters", facts)

    def log(self, height: int, values: Mapping[str, float]) -> None:
        """Record the metrics of a round."""
        for name, value in values.items():
            self._writer.add_scalar(name, value, height)

    def end(self, facts: Facts) -> None:
        """Write the result and close the file."""
        self._write("result", facts)
        self._writer.close()

    def _write(self, title: str, facts: Facts) -> None:
        rows = [(name, str(value)) for name, value in facts.items()]
        self._writer.add_text(title, "\n".join(build_table(("name", "value"), rows)))


class MLflow:
    """Records the active MLflow run of this process, or a new one."""

    def __init__(self, library: Any, directory: Path | None) -> None:
        self._library = library

    def start(self, name: str, facts: Facts) -> None:
        """Record the parameters."""
        self._has_started_run = self._library.active_run() is None
        if self._has_started_run:
            self._library.start_run(run_name=name)
        self._library.log_params(dict(facts))

    def log(self, height: int, values: Mapping[str, float]) -> None:
        """Record the metrics of a round."""
        self._library.log_metrics(dict(values), step=height)

    def end(self, facts: Facts) -> None:
        """Record the result as tags."""
        self._library.set_tags(dict(facts))
        if self._has_started_run:
            self._library.end_run()


class WeightsAndBiases:
    """Records the active W&B run of this process, or a new one."""

    def __init__(self, library: Any, directory: Path | None) -> None:
        self._library = library

    def start(self, name: str, facts: Facts) -> None:
        """Record the parameters."""
        self._has_started_run = self._library.run is None
        self._run = self._library.init(name=name) if self._has_started_run else self._library.run
        self._run.config.update(dict(facts), allow_val_change=True)

    def log(self, height: int, values: Mapping[str, float]) -> None:
        """Record the metrics of a round."""
        self._run.log({"height": height, **values})

    def end(self, facts: Facts) -> None:
        """Record the result in the run's summary."""
        self._run.summary.update(dict(facts))
        if self._has_started_run:
            self._run.finish()


_TRACKERS: Mapping[str, tuple[str, Callable[[Any, Path | None], Tracker]]] = {
    "tensorboard": ("torch.utils.tensorboard", TensorBoard),
    "mlflow": ("mlflow", MLflow),
    "wandb": ("wandb", WeightsAndBiases),
}


def open_tracker(name: str, directory: Path | None) -> Tracker:
    """Return the tracker ``name``. ``directory`` is the run's directory, if it has one.

    Raises:
        UsageError: If the tracker's package is not installed.
    """
    module, tracker_class = _TRACKERS[name]
    tracker_directory = None if directory is None else directory / name
    try:
        return tracker_class(importlib.import_module(module), tracker_directory)
    except ImportError as error:
        raise UsageError(f"Tracking with {name} needs the package {name}: pip install {name}") from error
