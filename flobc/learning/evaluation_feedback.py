"""Results of evaluations that steer later trainings, as with a Flower strategy whose learning rate follows the loss.

**Theory of operation.** A run in one process has the data of all trainers. When a block is certified, the run lets the
task evaluate its model, and stores the results before any trainer gets this model. Each training then reads the results
of all earlier rounds. So worker processes and a resumed run get the same results, in the same order.

No service has the data of all trainers. So services store no results, and their trainings get none.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol, runtime_checkable

from flobc.errors import DataError
from flobc.learning.local_state import write_whole
from flobc.learning.task import Examples, TrainResult, TrainSettings, Vector


@runtime_checkable
class FeedbackTask(Protocol):
    """Optional interface of a stateful task whose training may depend on the evaluations of earlier rounds.

    ``feedback`` holds the results of the rounds 1, 2 and so on. A round without results has no bytes.
    """

    def get_feedback_receiver(self) -> str | None:
        """Return what uses the results, for messages to people, or None if the task needs no results."""

    def compute_feedback(self, vector: Vector, feedback: Sequence[bytes], states: Sequence[bytes]) -> bytes:
        """Evaluate the model of the round after those in ``feedback``, with each trainer's state. **Shapes**: (D,)."""

    def train_with_feedback(
        self,
        vector: Vector,
        examples: Examples,
        settings: TrainSettings,
        seed: int,
        state: bytes,
        *,
        feedback: Sequence[bytes],
    ) -> tuple[TrainResult, bytes]:
        """Train like ``train_with_state``, with the results of all rounds before ``settings.round``."""


@dataclass(frozen=True)
class FeedbackFiles:
    """The stored results of a run. ``directory`` is the one with the trainers' states."""

    directory: Path

    def has(self, height: int) -> bool:
        """Return whether the results for the model of this height are stored."""
        return self._get_path(height).exists()

    def read(self, height: int) -> list[bytes]:
        """Return the results for the models of the heights 1 to ``height``. **Raises** DataError."""
        try:
            return [self._get_path(each).read_bytes() if self.has(each) else b"" for each in range(1, height + 1)]
        except OSError as error:
            raise DataError(f"Cannot read an evaluation in {self.directory} ({error}); check the disk.") from error

    def write(self, height: int, results: bytes) -> None:
        """Store the results for the model of this height. **Raises** DataError."""
        try:
            write_whole(self._get_path(height), results)
        except OSError as error:
            raise DataError(f"Cannot store an evaluation in {self.directory} ({error}); free disk space.") from error

    def _get_path(self, height: int) -> Path:
        return self.directory / "evaluations" / f"round-{height}"


def describe_missing_feedback(task: object) -> str | None:
    """Return a warning if services would not give ``task`` the results that it uses."""
    receiver = task.get_feedback_receiver() if isinstance(task, FeedbackTask) else None
    if receiver is None:
        return None
    return (
        f"With separate services, {receiver} gets no results of evaluations, because no service has all trainers' "
        "data. Whatever it derives from them keeps its first value; only flobc run provides them."
    )
