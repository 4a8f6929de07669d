"""State that a trainer keeps between rounds and never publishes, such as a personal head or a Flower client's state.

**Theory of operation.** A task gets the state as bytes and returns the new one. Each training stores its result in a
file that is named after its round and its number within the round. A training reads the newest file of an *earlier*
training. So a training that is repeated after a crash starts from the same state and gives the same update. The files
also let the state reach worker processes and survive restarts.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol, runtime_checkable

from flobc.errors import DataError
from flobc.learning.task import Examples, TrainResult, TrainSettings, Vector

_NAME = re.compile(r"round-(\d+)-(\d+)\.state")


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


def write_whole(target: Path, contents: bytes) -> None:
    """Write a file atomically, into a folder that only its owner can read. **Raises** OSError."""
    target.parent.mkdir(0o700, parents=True, exist_ok=True)
    partial = target.with_suffix(f".{os.getpid()}.part")
    with partial.open("wb") as file:
        file.write(contents)
        file.flush()
        os.fsync(file.fileno())
    partial.replace(target)


@dataclass(frozen=True)
class StateSlot:
    """The place of one training's state: ``directory`` holds all trainers' states, and ``k`` counts within a round."""

    directory: Path
    trainer: int
    round: int
    k: int = 0

    @property
    def _folder(self) -> Path:
        return self.directory / f"trainer-{self.trainer}"

    def read(self) -> bytes:
        """Return the state that the last earlier training left, or no bytes. **Raises** DataError."""
        try:
            earlier = self._list_earlier()
            return earlier[-1][1].read_bytes() if earlier else b""
        except OSError as error:
            raise DataError(f"Cannot read a trainer's state in {self._folder} ({error}); check the disk.") from error

    def write(self, state: bytes) -> None:
        """Store this training's state, and delete the states that are no longer needed. **Raises** DataError."""
        target = self._folder / f"round-{self.round}-{self.k}.state"
        try:
            earlier = self._list_earlier()
            if not (state or earlier):
                return
            write_whole(target, state)
            # A repeated round starts from the last state of the round before.
            for path in [path for (number, _), path in earlier if number < self.round][:-1]:
                path.unlink(missing_ok=True)
        except OSError as error:
            raise DataError(f"Cannot store a trainer's state in {self._folder} ({error}); free disk space.") from error

    def _list_earlier(self) -> list[tuple[tuple[int, int], Path]]:
        matches = ((_NAME.fullmatch(path.name), path) for path in self._folder.glob("*.state"))
        stored = (((int(match[1]), int(match[2])), path) for match, path in matches if match)
        return sorted(item for item in stored if item[0] < (self.round, self.k))
