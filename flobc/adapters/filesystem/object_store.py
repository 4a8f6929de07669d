"""An object store in a folder, for example on a mounted volume."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

from flobc.adapters.filesystem.atomic_files import open_regular, replace_atomically
from flobc.errors import DataError, UsageError

MAX_UNFINISHED_S = 86_400.0
"""Temporary files that were not written to for a day belong to a process that was killed."""


class FolderStore:
    """Stores files in a folder. The first write creates the folder.

    Every method raises UsageError if the folder cannot be read or written.
    """

    def __init__(self, root: Path) -> None:
        self.name = str(root)
        self._root = root

    def list_names(self) -> list[str]:
        """Return the names of all files, in ascending order."""
        with self._translating_errors("read"):
            return sorted(path.name for path in self._root.iterdir()) if self._root.exists() else []

    def open(self, name: str) -> IO[bytes]:
        """Open a file for reading.

        Raises:
            DataError: If it is missing, or not a regular file.
        """
        with self._translating_errors("read"):
            return open_regular(self._root / name)

    @contextmanager
    def writing(self, name: str) -> Iterator[IO[bytes]]:
        """Context manager: yield a file that appears as ``name`` at the end."""
        with self._translating_errors("write"):
            self._remove_unfinished()
            with replace_atomically(self._root / name) as file:
                yield file

    def _remove_unfinished(self) -> None:
        for path in self._root.glob(".*.part"):
            if path.stat().st_mtime < time.time() - MAX_UNFINISHED_S:
                path.unlink(missing_ok=True)

    @contextmanager
    def _translating_errors(self, verb: str) -> Iterator[None]:
        try:
            yield
        except FileNotFoundError as error:
            raise DataError(f"There is no {error.filename}; it was deleted or renamed just now.") from error
        except OSError as error:
            reason = error.strerror or error
            raise UsageError(
                f"Cannot {verb} in {self.name} ({reason}); check its permissions and free space."
            ) from error
