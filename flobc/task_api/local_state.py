"""State that a trainer keeps between rounds and never publishes, such as a personal head or a Flower client's state.

**Theory of operation.** A task gets the state as bytes and returns the new one. The trainer reads the state when it
starts a training, and stores the new one just before it publishes the update. Both happen on its loop, never on a
worker. So the stored states do not depend on the speed of threads, also if trainings last longer than a round.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol, runtime_checkable

from flobc.task_api.task import Examples, TrainResult, TrainSettings, Vector


@runtime_checkable
class StatefulTask(Protocol):
    """Optional interface of a task whose trainers keep a state of their own."""

    def train_with_state(
        self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int, state: bytes
    ) -> tuple[TrainResult, bytes]:
        """Train like ``train``, and also return the new state. At first, ``state`` is empty."""


@runtime_checkable
class StateMeasuringTask(Protocol):
    """Optional interface of a stateful task whose test uses the trainers' states."""

    def measure_with_states(self, vector: Vector, examples: Examples, states: Sequence[bytes]) -> dict[str, float]:
        """Return the same as ``measure``. ``states`` has each trainer's state, by the trainer's number."""
