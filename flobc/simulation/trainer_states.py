"""The states that the trainers of one process keep for themselves (:mod:`flobc.learning.local_state`)."""

from __future__ import annotations

import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

from flobc.learning.evaluation_feedback import FeedbackFiles, FeedbackTask
from flobc.learning.local_state import StatefulTask, StateMeasuringTask, StateSlot
from flobc.learning.task import Examples, Task, Vector


class TrainerStates:
    """The ``directory`` of the states, which is None if the task has none. A run in memory gets a temporary one."""

    def __init__(self, task: Task, directory: Path | None, trainers: int) -> None:
        self._task = task
        self._trainers = trainers
        self._temporary = None
        self.directory = None
        if isinstance(task, StatefulTask):
            if directory is None:
                self._temporary = tempfile.TemporaryDirectory(prefix="flobc-states-")
                directory = Path(self._temporary.name)
            self.directory = directory

    def choose_test(self, height: int) -> Callable[[Vector, Examples], dict[str, float]] | None:
        """Return a test that uses the states after the round ``height``, or None if the ordinary test applies."""
        if self.directory is None or not isinstance(self._task, StateMeasuringTask):
            return None
        states = self._read(self.directory, height)
        return partial(self._task.measure_with_states, states=states) if any(states) else None

    def store_feedback(self, height: int, load_model: Callable[[], Vector]) -> None:
        """Evaluate the model of ``height`` if later trainings need the results, and if they are not stored yet."""
        task = self._task
        if not height or self.directory is None or not isinstance(task, FeedbackTask):
            return
        files = FeedbackFiles(self.directory)
        if task.get_feedback_receiver() and not files.has(height):
            states = self._read(self.directory, height)
            files.write(height, task.compute_feedback(load_model(), files.read(height - 1), states))

    def _read(self, directory: Path, height: int) -> list[bytes]:
        return [StateSlot(directory, trainer, height + 1).read() for trainer in range(self._trainers)]

    def close(self) -> None:
        """Delete the temporary directory."""
        if self._temporary is not None:
            self._temporary.cleanup()
