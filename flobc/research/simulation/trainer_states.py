"""The states that the trainers of one process keep for themselves."""

from __future__ import annotations

import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

from flobc.adapters.filesystem.local_states import FileLocalStates
from flobc.learning.task_api.calls import is_stateful
from flobc.learning.task_api.capabilities import FeedbackTask, RoundTestingTask, has_capability
from flobc.learning.task_api.task import Examples, Task, Vector


class TrainerStates:
    """The ``files`` with the states, or None if the task has none. A run in memory gets a temporary directory.

    ``feedback`` holds the results of the evaluations of the models 1, 2 and so on, if the task uses them.
    """

    def __init__(self, task: Task, directory: Path | None, trainers: int) -> None:
        self._task = task
        self._trainers = trainers
        self._temporary = None
        self.files = None
        self.feedback: list[bytes] = []

        if is_stateful(task):
            if directory is None:
                self._temporary = tempfile.TemporaryDirectory(prefix="flobc-states-")
                directory = Path(self._temporary.name)
            self.files = FileLocalStates(directory, flush=self._temporary is None)

    def choose_test(self, height: int) -> Callable[[Vector, Examples], dict[str, float]] | None:
        """Return the task's own test of the round ``height``, or None if the ordinary test applies."""
        if not has_capability(self._task, RoundTestingTask):
            return None
        states = [] if self.files is None else self._read(self.files, height)
        return partial(self._task.measure_round, height=height, states=states)

    def store_feedback(self, height: int, load_model: Callable[[], Vector]) -> None:
        """Extend ``feedback`` to the model of ``height``. Evaluate this model, unless its results are stored."""
        task = self._task
        if self.files is None or not has_capability(task, FeedbackTask) or not task.get_feedback_receiver():
            return

        for missing_height in range(len(self.feedback) + 1, height + 1):
            results = self.files.read_feedback(missing_height)
            if results is None and missing_height == height:
                results = task.compute_feedback(load_model(), tuple(self.feedback), self._read(self.files, height))
                self.files.write_feedback(height, results)
            self.feedback.append(results or b"")

    def _read(self, files: FileLocalStates, height: int) -> list[bytes]:
        return [files.read(trainer, height + 1) for trainer in range(self._trainers)]

    def close(self) -> None:
        """Delete the temporary directory."""
        if self._temporary is not None:
            self._temporary.cleanup()
