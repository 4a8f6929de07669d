"""Files that are never published: the trainers' own states, and the evaluation results that steer trainings.

Each training stores its state in a file that is named after its round and its number within the round. A training reads
the newest file of an *earlier* training. So a training that is repeated after a crash starts from the same state and
gives the same update.
"""

import re
from pathlib import Path
from typing import NamedTuple

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.errors import DataError

_NAME = re.compile(r"round-(\d+)-(\d+)\.state")


class _StateFile(NamedTuple):
    """The state that the ``k``-th training of round ``number`` left."""

    number: int
    k: int
    path: Path


class FileLocalStates:
    """Implements the port ``LocalStateStore`` in a directory. Every method raises DataError if the disk fails.

    Args:
        directory: The directory that gets a folder for each trainer, and one for the evaluations.
        fsync: Whether writes wait for the disk. Otherwise a power failure may damage the newest files.
    """

    def __init__(self, directory: Path, *, fsync: bool = True) -> None:
        self._directory = directory
        self._fsync = fsync

    def read(self, trainer: int, number: int, k: int = 0) -> bytes:
        """Return the state that the last earlier training left, or no bytes."""
        folder = self._directory / f"trainer-{trainer}"
        try:
            earlier_states = _list_earlier(folder, number, k)
            return earlier_states[-1].path.read_bytes() if earlier_states else b""
        except OSError as error:
            raise DataError(f"Cannot read a trainer's state in {folder} ({error}); check the disk.") from error

    def write(self, trainer: int, number: int, k: int, state: bytes) -> None:
        """Store the state that a trainer's ``k``-th training of round ``number`` left, and delete outdated states.

        An empty state is stored only if there is an earlier state, which it must replace.
        """
        folder = self._directory / f"trainer-{trainer}"
        try:
            earlier_states = _list_earlier(folder, number, k)
            if not (state or earlier_states):
                return
            self._write(folder / f"round-{number}-{k}.state", state)

            # A repeated round starts from the last state of the round before, so that one stays.
            earlier_round_paths = [state_file.path for state_file in earlier_states if state_file.number < number]
            for path in earlier_round_paths[:-1]:
                path.unlink(missing_ok=True)
        except OSError as error:
            raise DataError(f"Cannot store a trainer's state in {folder} ({error}); free disk space.") from error

    def read_feedback(self, height: int) -> bytes | None:
        """Return the results for the model of this height, or None if none are stored."""
        path = self._get_feedback_path(height)
        try:
            return path.read_bytes() if path.exists() else None
        except OSError as error:
            raise DataError(f"Cannot read an evaluation in {self._directory} ({error}); check the disk.") from error

    def write_feedback(self, height: int, results: bytes) -> None:
        """Store the results for the model of this height."""
        try:
            self._write(self._get_feedback_path(height), results)
        except OSError as error:
            raise DataError(f"Cannot store an evaluation in {self._directory} ({error}); free disk space.") from error

    def _get_feedback_path(self, height: int) -> Path:
        return self._directory / "evaluations" / f"round-{height}"

    def _write(self, path: Path, contents: bytes) -> None:
        path.parent.mkdir(0o700, parents=True, exist_ok=True)  # the files reveal something about the trainers' data
        write_atomically(path, [contents], fsync=self._fsync)


def _list_earlier(folder: Path, number: int, k: int) -> list[_StateFile]:
    """Return the state files of the trainings before the ``k``-th training of round ``number``, oldest first."""
    earlier_states = []
    for path in folder.glob("*.state"):
        match = _NAME.fullmatch(path.name)
        if match is None:
            continue
        state_file = _StateFile(int(match[1]), int(match[2]), path)
        if (state_file.number, state_file.k) < (number, k):
            earlier_states.append(state_file)
    return sorted(earlier_states)
