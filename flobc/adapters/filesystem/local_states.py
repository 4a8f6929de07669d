"""Files that are never published: the trainers' own states, and the evaluation results that steer trainings.

Each training stores its state in a file that is named after its round and its number within the round. A training reads
the newest file of an *earlier* training. So a training that is repeated after a crash starts from the same state and
gives the same update.
"""

from __future__ import annotations

import re
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.errors import DataError

_NAME = re.compile(r"round-(\d+)-(\d+)\.state")


class FileLocalStates:
    """A :class:`~flobc.ports.stores.LocalStateStore` in a directory.

    Without ``flush``, a power failure may damage it.
    """

    def __init__(self, directory: Path, *, flush: bool = True) -> None:
        self._directory = directory
        self._flush = flush

    def read(self, trainer: int, number: int, k: int = 0) -> bytes:
        """Return the state that the last earlier training left, or no bytes. **Raises** DataError."""
        folder = self._directory / f"trainer-{trainer}"
        try:
            earlier = _list_earlier(folder, number, k)
            return earlier[-1][1].read_bytes() if earlier else b""
        except OSError as error:
            raise DataError(f"Cannot read a trainer's state in {folder} ({error}); check the disk.") from error

    def write(self, trainer: int, number: int, k: int, state: bytes) -> None:
        """Store a training's state, and delete the states that are no longer needed. **Raises** DataError."""
        folder = self._directory / f"trainer-{trainer}"
        try:
            earlier = _list_earlier(folder, number, k)
            if not (state or earlier):
                return
            self._write(folder / f"round-{number}-{k}.state", state)
            # A repeated round starts from the last state of the round before.
            for path in [path for (before, _), path in earlier if before < number][:-1]:
                path.unlink(missing_ok=True)
        except OSError as error:
            raise DataError(f"Cannot store a trainer's state in {folder} ({error}); free disk space.") from error

    def read_feedback(self, height: int) -> bytes | None:
        """Return the results for the model of this height, or None if none are stored. **Raises** DataError."""
        path = self._get_feedback_path(height)
        try:
            return path.read_bytes() if path.exists() else None
        except OSError as error:
            raise DataError(f"Cannot read an evaluation in {self._directory} ({error}); check the disk.") from error

    def write_feedback(self, height: int, results: bytes) -> None:
        """Store the results for the model of this height. **Raises** DataError."""
        try:
            self._write(self._get_feedback_path(height), results)
        except OSError as error:
            raise DataError(f"Cannot store an evaluation in {self._directory} ({error}); free disk space.") from error

    def _get_feedback_path(self, height: int) -> Path:
        return self._directory / "evaluations" / f"round-{height}"

    def _write(self, path: Path, contents: bytes) -> None:
        path.parent.mkdir(0o700, parents=True, exist_ok=True)  # the files reveal something about the trainers' data
        write_atomically(path, [contents], flush=self._flush)


def _list_earlier(folder: Path, number: int, k: int) -> list[tuple[tuple[int, int], Path]]:
    matches = ((_NAME.fullmatch(path.name), path) for path in folder.glob("*.state"))
    stored = (((int(match[1]), int(match[2])), path) for match, path in matches if match)
    return sorted(item for item in stored if item[0] < (number, k))
