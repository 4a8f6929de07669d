"""A site's requests and public files in its directory. The folders' rights say who proposes and who decides."""

import fcntl
import os
import shutil
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import read_regular, write_atomically
from flobc.errors import DataError
from flobc.ports.sites import Queue

PUBLIC = "public"
REQUESTS = "requests"
_MAX_REQUEST_BYTES = 1 << 20
_RUNNING = "running"


@contextmanager
def mark_running(root: Path) -> Iterator[None]:
    """Context manager: lock the file ``public/running``, so that ``has_ended`` reports the site as running.

    The system releases the lock even if the site is killed. A new file is locked and then renamed over the old one. So
    a command that is just testing the old file's lock cannot keep the site from starting.

    Raises:
        OSError: If the file cannot be created or locked.
    """
    path = root / PUBLIC / f".{_RUNNING}"
    path.parent.mkdir(exist_ok=True)
    with path.open("wb") as file:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        path.replace(path.with_name(_RUNNING))
        yield


class SiteFiles:
    """Implements the ports ``Inbox`` and ``SiteClient`` on one machine.

    Its methods raise DataError if this user may not read or write a file.
    """

    def __init__(self, root: Path) -> None:
        self._root = root

    def read_all(self, queue: Queue) -> Mapping[str, bytes]:
        """Return a queue's requests by name.

        A request that cannot be read is returned as empty bytes. Hidden files are skipped, because they are still being
        written.
        """
        requests = {}
        for path in sorted((self._root / REQUESTS / queue).glob("[!.]*")):
            if path.is_dir() and not path.is_symlink():
                continue
            try:
                request = read_regular(path, _MAX_REQUEST_BYTES)
            except DataError, OSError:
                request = b""
            if request is not None:
                requests[path.name] = request
        return requests

    def find_owner(self, queue: Queue, name: str) -> str | None:
        """Return the account that owns a request's file."""
        path = self._root / REQUESTS / queue / name
        try:
            return path.owner()
        except KeyError:  # the user id has no name, as is common in a container
            return f"user {path.stat().st_uid}"
        except FileNotFoundError:
            return None

    def get_user(self) -> str:
        """Return the user who acts through ``sudo``, if any. A request's file already names the account."""
        return os.environ.get("SUDO_USER", "")

    def remove(self, queue: Queue, name: str) -> None:
        """Delete a request's file."""
        path = self._root / REQUESTS / queue / name
        with _translating_errors(path, "remove"):
            path.unlink(missing_ok=True)

    retract = remove

    def submit(self, queue: Queue, name: str, request: bytes | memoryview) -> None:
        """Write a request into its queue's folder."""
        path = self._root / REQUESTS / queue / name
        with _translating_errors(path, "write"):
            write_atomically(path, [request])

    def read(self, name: str) -> bytes | None:
        """Return a file that the site has published, or None."""
        path = self._root / PUBLIC / name
        with _translating_errors(path, "read"):
            return path.read_bytes() if path.exists() else None

    def has_ended(self) -> bool:
        """Return whether the site's process has ended."""
        try:
            with (self._root / PUBLIC / _RUNNING).open("rb") as file:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except OSError:  # the site holds the lock, or this user cannot test it
            return False
        return True

    def copy(self, name: str, out: Path) -> None:
        """Copy what the site has published under this name to ``out``."""
        path = self._root / PUBLIC / name
        with _translating_errors(path, "copy"):
            shutil.copyfile(path, out)


@contextmanager
def _translating_errors(path: Path, verb: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise DataError(f"Cannot {verb} {path}: {error.strerror}; ask the site's operator for the right.") from error
