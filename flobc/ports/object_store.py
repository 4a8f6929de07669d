"""Port: an object store, which keeps whole files by name, such as a folder or a bucket."""

import re
from contextlib import AbstractContextManager
from typing import IO, Protocol

PART_NAME = re.compile(r"(\d{8,19})-(\d{8,19})\.flobc\.zip")
"""The name of a file that is a part of a chain's archive, with the heights of its first and last block."""


class ObjectStore(Protocol):
    """Stores whole files by name. Several processes may use it at the same time.

    Every method raises TransientError if the store is unreachable, and UsageError if access is refused.
    """

    name: str
    """Where the store is, for messages."""

    def list_names(self) -> list[str]:
        """Return the names of all files, in ascending order; empty if the store does not exist yet."""

    def open(self, name: str) -> IO[bytes]:
        """Open a file for reading. The result can seek."""

    def writing(self, name: str) -> AbstractContextManager[IO[bytes]]:
        """Return a context manager that yields a file to write to.

        Args:
            name: The name under which the file appears when the ``with`` block succeeds, in place of an existing one.
                After an error or a crash, nothing appears.
        """
