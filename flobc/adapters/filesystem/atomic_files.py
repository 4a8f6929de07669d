"""Write files atomically: write a temporary file beside the target, flush it to disk, and rename it to the target.

Writing 2.4 MB to a new file takes several times as long as copying the bytes, because the system must first find and
clear memory for the file. A validator writes such a file for every update. ``RecycledFiles`` therefore keeps deleted
files and overwrites them.
"""

import contextlib
import errno
import fcntl
import functools
import io
import itertools
import os
import stat
import threading
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import IO

from flobc.errors import DataError, UsageError
from flobc.host.documents import require_size


def open_regular(path: Path) -> IO[bytes]:
    """Open a file for reading. Links and pipes are rejected, because another person's run may contain malicious ones.

    Raises:
        DataError: If ``path`` is not a regular file.
        FileNotFoundError: If it does not exist.
    """
    return os.fdopen(_open_descriptor(path), "rb")


def _open_unbuffered(path: Path | str) -> IO[bytes]:
    """Like ``open_regular``, but faster for a file that is read at once."""
    return io.FileIO(_open_descriptor(path))


def _open_descriptor(path: Path | str) -> int:
    """Open a regular file for reading and return its descriptor. Raise DataError for a link or another kind of file."""
    try:
        # Without O_NONBLOCK, opening a pipe would wait for a writer.
        descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError as error:
        if error.errno == errno.ELOOP:
            raise DataError(f"{path} is a link, not a file; replace it by the file itself.") from error
        raise

    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        raise DataError(f"{path} is not a regular file; restore it from a copy.")
    return descriptor


def read_regular(path: Path, limit_bytes: int) -> bytes | None:
    """Return a file's contents, or None if there is none.

    Raises:
        DataError: If it is not a regular file, or longer than ``limit_bytes``.
    """
    try:
        with _open_unbuffered(path) as file:
            return read_open(file, path, limit_bytes)
    except FileNotFoundError:
        return None


def measure_open(file: IO[bytes], path: Path | str, limit_bytes: int) -> int:
    """Return an open file's size in bytes. ``path`` is its name for the message.

    Raises:
        DataError: If it is longer than ``limit_bytes``.
    """
    size_bytes = os.fstat(file.fileno()).st_size
    require_size(str(path), size_bytes, limit_bytes)
    return size_bytes


def read_open(file: IO[bytes], path: Path, limit_bytes: int) -> bytes:
    """Return an open file's contents. ``path`` is its name for the message.

    Raises:
        DataError: If it is longer than ``limit_bytes``.
    """
    measure_open(file, path, limit_bytes)
    return file.read()


def open_new(temporary: Path) -> IO[bytes]:
    """Create a new file and open it for writing.

    Raises:
        FileExistsError: If the name exists. So a malicious link is never followed.
    """
    return temporary.open("xb")


def open_new_private(temporary: Path) -> IO[bytes]:
    """Like ``open_new``, for a file that only its owner may read."""
    return open(temporary, "xb", opener=functools.partial(os.open, mode=0o600))


def make_private(directory: Path) -> Path:
    """Create a directory that only its owner may enter, unless it exists, and return it."""
    directory.mkdir(0o700, parents=True, exist_ok=True)
    return directory


@contextlib.contextmanager
def replace_atomically(
    path: Path, *, fsync: bool = True, overwrite: bool = True, opener: Callable[[Path], IO[bytes]] = open_new
) -> Iterator[IO[bytes]]:
    """Context manager: open a temporary file, which replaces ``path`` if the ``with`` block succeeds.

    Readers see either the old file or the complete new file, even after a crash.

    Args:
        path: The file to create or replace. A missing directory is created.
        fsync: Whether to wait for the disk. Otherwise a power failure may leave a file of the right length with wrong
            contents, so readers must be able to detect that.
        overwrite: Whether to replace an existing file. If not, only the first of two processes gets the name.
        opener: The function that opens the temporary file for writing, given its path.

    Raises:
        UsageError: If the file exists at the end, and must not be replaced.
        OSError: If the file cannot be written. The temporary file is removed in any case.
    """
    temporary = path.with_name(_name_temporary(path.name))
    try:
        with _open_temporary(temporary, opener) as file:
            yield file
            file.flush()
            if fsync:
                os.fsync(file.fileno())
            if overwrite:
                os.replace(temporary, path)
            else:
                _rename_to_free_name(temporary, path)
        if fsync:
            sync_directory(path.parent)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise


def _rename_to_free_name(temporary: Path, path: Path) -> None:
    try:
        os.link(temporary, path)  # unlike a rename, this fails if the name is taken
    except OSError as error:
        if os.path.lexists(path):
            raise UsageError(f"Another process has written {path} meanwhile, so it is left as it is.") from error
        os.rename(temporary, path)  # the file system has no hard links
    else:
        temporary.unlink()


def _name_temporary(name: str) -> str:
    # Two threads may write the same file at once, so each has its own temporary file. The last one to finish wins.
    return f".{name}.{os.getpid()}.{threading.get_ident()}.part"


def _open_temporary(temporary: Path, opener: Callable[[Path], IO[bytes]]) -> IO[bytes]:
    """Open a temporary file, even if its directory is missing or a killed process has left a file of this name."""
    try:
        return opener(temporary)
    except FileNotFoundError, FileExistsError:
        temporary.parent.mkdir(parents=True, exist_ok=True)
        temporary.unlink(missing_ok=True)
        return opener(temporary)


def write_atomically(
    path: Path, pieces: Iterable[bytes | memoryview], *, fsync: bool = True, overwrite: bool = True
) -> None:
    """Write a file completely or not at all.

    Args:
        path: The file to create or replace. A missing directory is created.
        pieces: Its contents, in order.
        fsync: Whether to wait for the disk; see ``replace_atomically``.
        overwrite: Whether to replace an existing file.

    Raises:
        UsageError: If the file exists, and must not be replaced.
        OSError: If the file cannot be written.
    """
    with replace_atomically(path, fsync=fsync, overwrite=overwrite) as file:
        for piece in pieces:
            file.write(piece)


def remove_unfinished(directory: Path) -> None:
    """Remove the temporary files of killed processes. No other process may be writing to the directory."""
    for path in directory.glob(".*.part"):
        path.unlink(missing_ok=True)


def sync_directory(path: Path) -> None:
    """Flush the directory's entries to disk."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


_PIECES_PER_WRITE = 512
"""Linux and macOS accept at most 1024 pieces in one system call."""
SLOTS = 16
"""Number of deleted files that a directory keeps, so that new files can reuse their space."""
SMALLEST_REUSED_BYTES = 1 << 18
"""Smaller files are not reused. Their memory costs less than the renaming, which makes ext4 write them to disk."""


class RecycledFiles:
    """Writes, reads and deletes the files of a directory. Several processes may use the same directory.

    Deleted files are reused: ``drop`` only renames a file, and the next ``write`` overwrites the renamed file. A
    process that reads a file locks it, and locked files are never overwritten. So a reader never sees the contents of
    another file.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._slots = [os.path.join(directory, f".spare-{number}.part") for number in range(SLOTS)]
        self._turn = itertools.count(os.getpid())
        self._last_reused = 0

    def write(self, path: Path | str, pieces: Iterable[bytes | memoryview], *, fsync: bool = True) -> None:
        """Write a file as ``write_atomically`` does, but in the space of a deleted one if it is large.

        Raises:
            OSError: If the file cannot be written.
        """
        pieces = list(pieces)
        if sum(map(len, pieces)) < SMALLEST_REUSED_BYTES:
            if fsync or not _write_quickly(os.fspath(path), pieces):
                write_atomically(Path(path), [b"".join(pieces)], fsync=fsync)
            return

        with replace_atomically(Path(path), fsync=fsync, opener=self._open_reused) as file:
            size_bytes = _write_together(file.fileno(), pieces)
            os.ftruncate(file.fileno(), size_bytes)  # the reused file may have been longer

    def open(self, path: Path | str) -> IO[bytes] | None:
        """Open a file and lock it, so that its contents do not change until it is closed. Return None if there is none.

        Raises:
            DataError: If it is not a regular file.
        """
        while True:
            try:
                file = _open_unbuffered(path)
            except FileNotFoundError:
                return None

            # Before the lock is taken, another process may delete the file and reuse it for other contents. In that
            # case ``path`` no longer names this file, so open the path again.
            fcntl.flock(file, fcntl.LOCK_SH)
            if _is_at(file, path):
                return file
            file.close()

    def read(self, path: Path, limit_bytes: int) -> bytes | None:
        """Return a file's contents, or None if there is none.

        Raises:
            DataError: If it is not a regular file, or longer than ``limit_bytes``.
        """
        file = self.open(path)
        if file is None:
            return None
        with file:
            return read_open(file, path, limit_bytes)

    def flush(self, paths: Iterable[Path | str]) -> None:
        """Flush files and their directory to disk. Missing files are skipped.

        Raises:
            OSError: If a file cannot be written to disk.
        """
        for path in paths:
            file = self.open(path)
            if file is not None:
                with file:
                    os.fsync(file.fileno())

        with contextlib.suppress(FileNotFoundError):  # no file was written yet
            sync_directory(self._directory)

    def drop(self, path: Path | str) -> None:
        """Delete a file, if it exists. A large file is only renamed to a spare file, which a later ``write`` reuses."""
        with contextlib.suppress(FileNotFoundError):
            if os.lstat(path).st_size < SMALLEST_REUSED_BYTES:
                os.unlink(path)
            else:
                os.replace(path, self._slots[next(self._turn) % SLOTS])

    def _open_reused(self, temporary: Path) -> IO[bytes]:
        """Open a temporary file for writing. Reuse a deleted file that no process reads, or else create a new file."""
        # A slot is a name for a deleted file. ``drop`` fills the slots in turn, so the slot after the one that was
        # reused last is the most likely to have a file.
        first_slot = self._last_reused + 1
        for slot in range(first_slot, first_slot + SLOTS):
            try:
                os.rename(self._slots[slot % SLOTS], temporary)
            except FileNotFoundError:
                continue
            self._last_reused = slot

            file = _open_unless_locked(temporary)
            if file is not None:
                return file
            temporary.unlink()  # a reader still has it open

        return open_new(temporary)


def _open_unless_locked(path: Path) -> IO[bytes] | None:
    """Open a file for overwriting and lock it. Return None if a reader has locked it."""
    descriptor = os.open(path, os.O_WRONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
    with contextlib.ExitStack() as stack:
        file = stack.enter_context(os.fdopen(descriptor, "wb"))
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return None
        stack.pop_all()  # leave the file open for the caller
        return file


def _write_quickly(path: str, pieces: list[bytes | memoryview]) -> bool:
    """Try to write a small file atomically with plain system calls and without fsync. Return whether that worked.

    For a small file, creating ``Path`` and file objects takes longer than writing the bytes. After a failure, the
    caller must use ``write_atomically``, which removes the temporary file and reports the cause.
    """
    directory, name = os.path.split(path)
    temporary = os.path.join(directory, _name_temporary(name))

    try:
        descriptor = os.open(temporary, os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_CLOEXEC, 0o666)
        try:
            _write_together(descriptor, pieces.copy())
        finally:
            os.close(descriptor)
        os.replace(temporary, path)
    except OSError:
        return False
    return True


def _write_together(descriptor: int, pieces: list[bytes | memoryview]) -> int:
    """Write ``pieces`` with few system calls, and return their size in bytes. The list is empty afterwards."""
    size_bytes = sum(map(len, pieces))
    while pieces:
        written_bytes = os.writev(descriptor, pieces[:_PIECES_PER_WRITE])

        # The call may have written only a part, and have stopped in the middle of a piece.
        while pieces and len(pieces[0]) <= written_bytes:
            written_bytes -= len(pieces.pop(0))
        if written_bytes:
            pieces[0] = memoryview(pieces[0])[written_bytes:]
    return size_bytes


def _is_at(file: IO[bytes], path: Path | str) -> bool:
    """Return whether ``path`` still names the open ``file``."""
    try:
        return os.path.samestat(os.fstat(file.fileno()), os.lstat(path))
    except FileNotFoundError:
        return False
