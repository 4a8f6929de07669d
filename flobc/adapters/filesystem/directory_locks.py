"""Lock a directory, so that only one process writes to it."""

import fcntl
import os
from pathlib import Path
from typing import IO

from flobc.adapters.filesystem.atomic_files import open_regular
from flobc.errors import UsageError

_MAX_LOCK_BYTES = 32


def lock_directory(root: Path) -> IO[str]:
    """Lock the directory for this process until the returned file is closed.

    Raises:
        UsageError: If another process has locked it.
    """
    file = (root / "lock").open("a+")
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        file.seek(0)
        holder = file.read().strip() or "unknown"
        file.close()
        raise _build_in_use_error(root, holder) from error

    # The id is only for messages. The lock ends with the process, but the file stays.
    file.seek(0)
    file.truncate()
    file.write(str(os.getpid()))
    file.flush()
    return file


def find_holder(root: Path) -> int | None:
    """Return the id of the process that has locked the directory, or None if there is none. This keeps no lock."""
    try:
        with open_regular(root / "lock") as file:
            holder_pid = int(file.read(_MAX_LOCK_BYTES) or 0)
            os.kill(holder_pid, 0)  # signal 0 only checks that the process exists
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:  # the file is locked
        return holder_pid
    except OSError, ValueError, OverflowError:
        return None  # no lock file, or its process is gone
    return None  # the process exists, but does not hold the lock


def validate_unused(root: Path) -> None:
    """Check that no process uses the directory.

    Raises:
        UsageError: If a process has locked it.
    """
    holder = find_holder(root)
    if holder is not None:
        raise _build_in_use_error(root, str(holder))


def _build_in_use_error(root: Path, holder: str) -> UsageError:
    return UsageError(f"Another process ({holder}) is using {root}; wait for it, stop it, or choose another directory.")
