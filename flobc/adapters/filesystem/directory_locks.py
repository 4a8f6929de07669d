"""Lock a directory, so that only one process writes to it.

A command takes the lock before it reads the directory to decide what to do, and keeps it until its last write. The
lock is ``flock`` on the file ``lock``, which also works between the machines of a network file system. The system
releases it when its process ends, so the file that a crash leaves is no obstacle.
"""

import fcntl
import os
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Self

from flobc.adapters.filesystem.atomic_files import open_regular
from flobc.errors import DataError, UsageError

_NAME = "lock"
_MAX_LOCK_BYTES = 32


class DirectoryLock:
    """The lock of a directory. ``close``, or the end of a ``with`` block, releases it and leaves no trace of it."""

    def __init__(self, directory: int, file: int, created_folders: list[Path]) -> None:
        self._directory = directory
        self._file = file
        self._created_folders = created_folders
        _held_locks.add(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Release the lock. Remove the folders that were created for it, unless something was written there."""
        if self not in _held_locks:
            return

        with suppress(OSError):  # by the descriptor, because the owner may have renamed the directory
            os.unlink(_NAME, dir_fd=self._directory)
        with suppress(OSError):
            for folder in self._created_folders:
                folder.rmdir()
        self.forget()

    def forget(self) -> None:
        """Close this process's descriptors, and change no file."""
        _held_locks.discard(self)
        os.close(self._file)
        os.close(self._directory)


_held_locks: set[DirectoryLock] = set()


def _forget_locks() -> None:
    for lock in list(_held_locks):
        lock.forget()


# A fork shares its parent's locks, so a worker that outlives a killed owner would keep the directory locked.
os.register_at_fork(after_in_child=_forget_locks)


def lock_directory(root: Path) -> DirectoryLock:
    """Create the directory if it is missing, and lock it for this process.

    Raises:
        UsageError: If another process, or another call in this one, has locked it. Nothing is changed then.
        DataError: If it cannot be created or written.
    """
    try:
        while (lock := _try_lock(root)) is None:
            continue
    except OSError as error:
        reason = "a file is in the way" if isinstance(error, FileExistsError | NotADirectoryError) else error.strerror
        raise DataError(f"Cannot write in {root} ({reason}); choose another directory.") from error
    return lock


def _try_lock(root: Path) -> DirectoryLock | None:
    """Return the lock, or None if its last owner has deleted its file just now."""
    missing_folders = [folder for folder in (root, *root.parents) if not folder.exists()]
    root.mkdir(parents=True, exist_ok=True)

    with ExitStack() as cleanup:
        directory = os.open(root, os.O_RDONLY | os.O_DIRECTORY)
        cleanup.callback(os.close, directory)
        file = os.open(_NAME, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK, 0o666, dir_fd=directory)
        cleanup.callback(os.close, file)

        holder = os.pread(file, _MAX_LOCK_BYTES, 0)
        if holder and not holder.isdigit():
            raise UsageError(f"The file {root / _NAME} is not FLoBC's lock; move it, or choose another directory.")
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise UsageError(
                f"Another process ({holder.decode() or 'unknown'}) is using {root}; wait for it, stop it, or choose "
                "another directory."
            ) from error

        try:
            if not os.path.samestat(os.fstat(file), (root / _NAME).lstat()):
                return None
        except FileNotFoundError:
            return None
        cleanup.pop_all()

    with suppress(OSError):  # the id is only for messages, and a system on a full disk must be able to stop
        os.ftruncate(file, 0)
        os.pwrite(file, b"%d" % os.getpid(), 0)
    return DirectoryLock(directory, file, missing_folders)


def list_contents(root: Path) -> list[Path]:
    """Return what a directory holds, without its lock and without the temporary files of a killed owner."""
    paths = root.iterdir() if root.is_dir() else ()
    return [path for path in paths if path.name != _NAME and not path.match(".*.part")]


def find_holder(root: Path) -> int | None:
    """Return the id of the process that has locked the directory, or None if there is none. This keeps no lock."""
    try:
        with open_regular(root / _NAME) as file:
            holder_pid = int(file.read(_MAX_LOCK_BYTES))
            os.kill(holder_pid, 0)  # signal 0 only checks that the process exists
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:  # the file is locked
        return holder_pid
    except OSError, ValueError, OverflowError:
        return None  # no lock file, or its process is gone
    return None  # the process exists, but does not hold the lock
