"""Results of evaluations that steer later trainings, as with a Flower strategy whose learning rate follows the loss.

**Theory of operation.** A run in one process has the data of all trainers. When a block is certified, the run lets the
task evaluate its model, and stores the results before any trainer gets this model. Each training then gets the results
of all earlier rounds. So worker processes and a resumed run get the same results, in the same order.

No service has the data of all trainers. So services store no results, and their trainings get none.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol, runtime_checkable

from flobc.task_api.task import Examples, TrainResult, TrainSettings, Vector


@runtime_checkable
class FeedbackTask(Protocol):
    """Optional interface of a stateful task whose training may depend on the evaluations of earlier rounds.

    ``feedback`` holds the results of the rounds 1, 2 and so on. A round without results has no bytes.
    """

    def get_feedback_receiver(self) -> str | None:
        """Return what uses the results, for messages to people, or None if the task needs no results."""

    def compute_feedback(self, vector: Vector, feedback: Sequence[bytes], states: Sequence[bytes]) -> bytes:
        """Evaluate the model of the round after those in ``feedback``, with each trainer's state. **Shapes**: (D,)."""

    def train_with_state(
        self,
        vector: Vector,
        examples: Examples,
        settings: TrainSettings,
        seed: int,
        state: bytes,
        *,
        feedback: Sequence[bytes] = (),
    ) -> tuple[TrainResult, bytes]:
        """Train like any stateful task, with the results of all rounds before ``settings.round``."""


def describe_missing_feedback(task: object) -> str | None:
    """Return a warning if services would not give ``task`` the results that it uses."""
    receiver = task.get_feedback_receiver() if isinstance(task, FeedbackTask) else None
    if receiver is None:
        return None
    return (
        f"With separate services, {receiver} gets no results of evaluations, because no service has all trainers' "
        "data. Whatever it derives from them keeps its first value; only flobc run provides them."
    )
