"""The record log as a file. Each record is stored as its length, its CRC-32 and its bytes.

After a crash, the file may end with an incomplete record (a *torn tail*). This tail is cut off when the file is opened
for appending.
"""

import os
import threading
import zlib
from collections.abc import Iterator
from io import FileIO
from pathlib import Path
from typing import IO

from flobc.adapters.filesystem.atomic_files import open_regular, read_regular, sync_directory, write_atomically
from flobc.errors import DataError, RemoteProtocolError
from flobc.ports.stores import require_record
from flobc.protocol.consensus.state_machine import MAX_RECORD_BYTES
from flobc.protocol.messages import UpdateHeader, decode_record, encode_record

_HEADER_BYTES = 8
_MAX_TAIL_BYTES = 16 * 1024 * 1024
"""Limit for the size of a torn tail. Without it, a malicious file could occupy its reader for hours."""
_MAX_HASHED_BYTES = 1 << 30
"""Limit for the bytes that are hashed to find complete records in a torn tail."""


def frame_record(record: bytes) -> bytes:
    """Return a record as it is stored in the file."""
    return len(record).to_bytes(4, "big") + zlib.crc32(record).to_bytes(4, "big") + record


class LogReader:
    """Iterates over the records of a log file.

    A crash or a write in progress may leave an incomplete record at the end of the file, which the reader skips.
    Iterating raises DataError if the file is damaged anywhere else.

    Args:
        file: The log, at its start. The caller must close it.
        size_bytes: How far to read. A writer may have appended more meanwhile.
        name: What messages call the file.

    Attributes:
        torn_bytes: The length of the skipped record, once the iteration has ended.
    """

    def __init__(self, file: IO[bytes], size_bytes: int, name: object) -> None:
        self._file = file
        self._size_bytes = size_bytes
        self._name = name
        self.torn_bytes = 0

    def __iter__(self) -> Iterator[bytes]:
        offset = 0
        while offset < self._size_bytes:
            head = self._file.read(min(_HEADER_BYTES, self._size_bytes - offset))
            length = int.from_bytes(head[:4], "big")
            # A malicious log may claim a record of 4 GiB, so read nothing that is longer than any tail.
            readable_bytes = 0 if length > _MAX_TAIL_BYTES else min(length, self._size_bytes - offset - len(head))
            record = self._file.read(readable_bytes)

            if not _is_whole(head, record):
                self._validate_tail(head + record, offset)
                return
            yield record
            offset += _HEADER_BYTES + length

    def _validate_tail(self, bytes_read: bytes, offset: int) -> None:
        """Check that the rest of the file is a single interrupted write, and set ``torn_bytes`` to its length.

        The rest begins at ``offset``. ``bytes_read`` holds those of its bytes that have already been read.
        """
        tail_bytes = self._size_bytes - offset
        if tail_bytes > _MAX_TAIL_BYTES:
            raise self._build_damage_error(offset, f"{tail_bytes} bytes follow, more than an interrupted write leaves")

        tail = bytes_read + self._file.read(tail_bytes - len(bytes_read))
        if _has_whole_record(tail):
            raise self._build_damage_error(offset, "complete records follow")
        self.torn_bytes = len(tail)

    def _build_damage_error(self, offset: int, finding: str) -> DataError:
        return DataError(
            f"The log {self._name} is damaged at byte {offset}, and {finding}; "
            "restore the file from a copy or start a new run in another directory."
        )


def _is_whole(head: bytes, record: bytes) -> bool:
    """Return whether a record is complete and undamaged.

    Return False for an empty record, because zeros left by a power failure look like one.
    """
    if len(head) < _HEADER_BYTES or not record:
        return False
    length = int.from_bytes(head[:4], "big")
    checksum = int.from_bytes(head[4:], "big")
    return len(record) == length and zlib.crc32(record) == checksum


def _has_whole_record(tail: bytes) -> bool:
    """Return whether the bytes at the end of a log contain a complete record. Also True if the search takes too long.

    Such a tail must not be cut off, because that could lose records. The search tries every offset, because the length
    field of the tail's first record may be damaged too.
    """
    hashed_bytes = 0
    for start in range(1, len(tail) - _HEADER_BYTES):
        length = int.from_bytes(tail[start : start + 4], "big")
        stop = start + _HEADER_BYTES + length
        if 0 < length <= MAX_RECORD_BYTES and stop <= len(tail):
            hashed_bytes += length
            if hashed_bytes > _MAX_HASHED_BYTES:
                return True
            if _is_whole(tail[start : start + _HEADER_BYTES], tail[start + _HEADER_BYTES : stop]):
                return True
    return False


def _write_whole(file: FileIO, frame: bytes) -> None:
    """Write a complete frame or nothing, also on a full disk. A partial one would make later records unreadable."""
    previous_size = os.fstat(file.fileno()).st_size
    unwritten_bytes = memoryview(frame)
    try:
        while unwritten_bytes:
            unwritten_bytes = unwritten_bytes[file.write(unwritten_bytes) :]
    except OSError:
        file.truncate(previous_size)
        raise


class FileLog:
    """A record log in a file. An incomplete record at the end of the file is cut off.

    ``append`` gives a record to the operating system, and ``sync`` flushes all records to disk.

    Raises:
        DataError: If the file is damaged anywhere but at its end.
    """

    def __init__(self, path: Path) -> None:
        self._records: list[bytes] = []
        torn_bytes = 0
        if path.exists():
            with open_regular(path) as file:
                reader = LogReader(file, path.stat().st_size, path)
                self._records.extend(reader)
                torn_bytes = reader.torn_bytes

        path.parent.mkdir(parents=True, exist_ok=True)
        self._file = path.open("ab", buffering=0)
        sync_directory(path.parent)
        if torn_bytes:
            self._file.truncate(path.stat().st_size - torn_bytes)

    def append(self, record: bytes) -> int:
        """Append a record. A killed process does not lose it."""
        require_record(record)
        _write_whole(self._file, frame_record(record))
        self._records.append(record)
        return len(self._records) - 1

    def sync(self) -> None:
        """Flush all records to disk, so that a power failure does not lose them either."""
        os.fsync(self._file.fileno())

    def read(self, start: int = 0) -> Iterator[bytes]:
        """Yield the records from ``start`` on."""
        yield from self._records[start:]

    def __len__(self) -> int:
        return len(self._records)

    def close(self) -> None:
        """Close the file."""
        self._file.close()


class FileLastHeader:
    """Stores the newest update header that a trainer signed. Each chain and trainer has its own file. Thread-safe."""

    def __init__(self, directory: Path, chain: bytes, trainer: bytes) -> None:
        self.trainer = trainer
        self._chain = chain
        self._path = directory / f"{chain.hex()[:16]}-{trainer.hex()[:16]}.header"
        self._lock = threading.Lock()

    def save(self, header: UpdateHeader) -> None:
        """Store ``header`` durably, unless a newer one is stored."""
        with self._lock:
            stored_header = self.load()
            if stored_header is None or (stored_header.base_height, stored_header.k) < (header.base_height, header.k):
                write_atomically(self._path, [encode_record(header)])

    def load(self) -> UpdateHeader | None:
        """Return the stored header, or None.

        Raises:
            DataError: If the file is damaged, or belongs to another trainer or chain.
        """
        data = read_regular(self._path, MAX_RECORD_BYTES)
        if data is None:
            return None

        try:
            header = decode_record(data)
        except RemoteProtocolError as error:
            raise DataError(
                f"The file {self._path} is damaged ({error}). Remove it while the updates topic is reachable; the "
                "trainer then reads its last update from the topic."
            ) from error

        if not isinstance(header, UpdateHeader) or (header.chain, header.trainer) != (self._chain, self.trainer):
            raise DataError(f"The file {self._path} has no header of this trainer on this chain; restore it.")
        return header
