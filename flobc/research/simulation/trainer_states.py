"""The states that the trainers of one process keep for themselves."""

import tempfile
from collections.abc import Callable
from pathlib import Path

from flobc.adapters.filesystem.local_states import FileLocalStates
from flobc.learning.learners.port import Workload
from flobc.learning.task_api.task import Vector


class TrainerStates:
    """The local states that a stateful task keeps for each trainer between rounds.

    Attributes:
        files: The store of the states, or None if the task has none. A run in memory gets a temporary directory.
        feedback: The results of the evaluations of the models 1, 2 and so on, if the task uses them.
    """

    def __init__(self, workload: Workload, directory: Path | None, trainers: int) -> None:
        self._workload = workload
        self._num_trainers = trainers
        self._temporary_directory = None
        self.files = None
        self.feedback: list[bytes] = []

        if workload.keeps_state:
            if directory is None:
                self._temporary_directory = tempfile.TemporaryDirectory(prefix="flobc-states-")
                directory = Path(self._temporary_directory.name)
            self.files = FileLocalStates(directory, fsync=self._temporary_directory is None)

    def read(self, height: int) -> list[bytes]:
        """Return each trainer's state after the round ``height``, or nothing if trainers keep none."""
        files = self.files
        return [] if files is None else [files.read(trainer, height + 1) for trainer in range(self._num_trainers)]

    def store_feedback(self, height: int, load_model: Callable[[], Vector]) -> None:
        """Append the evaluation results of all models up to ``height`` to ``feedback``, if the task uses them.

        Stored results are read from the files. If the model of ``height`` has none, it is evaluated now and its results
        are stored. An earlier model without stored results gets empty bytes.
        """
        workload = self._workload
        if self.files is None or not workload.get_feedback_receiver():
            return

        for missing_height in range(len(self.feedback) + 1, height + 1):
            results = self.files.read_feedback(missing_height)
            if results is None and missing_height == height:
                results = workload.compute_feedback(load_model(), tuple(self.feedback), self.read(height))
                self.files.write_feedback(height, results)
            self.feedback.append(results or b"")

    def close(self) -> None:
        """Delete the temporary directory."""
        if self._temporary_directory is not None:
            self._temporary_directory.cleanup()
