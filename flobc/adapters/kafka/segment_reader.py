"""Read a topic from the files of a broker, without the broker.

Kafka stores each partition in a folder ``TOPIC-PARTITION``. The folder has segments, which are files named after their
first offset. A segment is a sequence of record batches, in the same format that Kafka sends to consumers.
"""

import base64
import binascii
import struct
from bisect import bisect_right
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from operator import attrgetter
from pathlib import Path

from kafka.errors import CorruptRecordError  # type: ignore[import-untyped]
from kafka.record import MemoryRecords  # type: ignore[import-untyped]

from flobc.adapters.kafka.patches import empty_if_foreign, prepare_library, read_traces
from flobc.errors import DataError, TransientError
from flobc.ports.topics import Entry

_BATCH_START = struct.Struct(">qi")
_LAST_DELTA = struct.Struct(">i")
"""A batch begins with its first offset and the size of the rest. The distance to its last offset comes later."""
_LAST_DELTA_AT = 23
_READ_BYTES = 4 << 20
"""One ``read`` returns whole batches, until they have this size together."""
_START_OFFSETS_FILE = "log-start-offset-checkpoint"
"""Kafka's file with the first valid offset of each partition whose oldest records were deleted."""


@dataclass(frozen=True)
class _Batch:
    """A record batch: the offset after its last record, and its place in a segment."""

    end: int
    segment: Path
    position: int
    size_bytes: int


class StoredTopic:
    """Reads a topic from a broker's files. The broker need not be running.

    Implements the port ``flobc.ports.topics.Topic`` for reading. Records that the broker writes later are ignored.

    Args:
        directory: The broker's ``log.dirs``.
        name: The topic's name, with its prefix.

    Raises:
        TransientError: If the directory has no such topic.
        DataError: If the topic's files cannot be read.
    """

    def __init__(self, directory: Path, name: str) -> None:
        prepare_library()  # so that it reads the same records as a consumer
        self._name = name
        folders = {path.name.removeprefix(f"{name}-"): path for path in directory.glob(f"{name}-*")}
        has_consecutive_partitions = set(folders) == set(map(str, range(len(folders))))
        if not folders or not has_consecutive_partitions:
            raise TransientError(
                f"Kafka's files in {directory} have no topic {name}; start the system again.", delay_s=0
            )
        self._folders = [folders[str(number)] for number in range(len(folders))]

        try:
            self.topic_id = _read_topic_id(self._folders[0])
            first_valid_offsets = _read_starts(directory / _START_OFFSETS_FILE)
            self._batches = [list(_list_batches(folder)) for folder in self._folders]
            self._starts = {
                number: max(_find_first(folder), first_valid_offsets.get(folder.name, 0))
                for number, folder in enumerate(self._folders)
            }
        except (OSError, ValueError) as error:
            raise DataError(f"Kafka's files in {directory} cannot be read ({error}); restore them.") from error

        self._next_offsets: dict[int, int] = {}
        self.seek({})

    @property
    def is_receiving(self) -> bool:
        """False, because ``read`` returns all records that exist at once."""
        return False

    def read(self, timeout_s: float) -> list[Entry]:
        """Return the next records, in the order of their partitions; empty at the end.

        Raises:
            DataError: If a segment is damaged.
        """
        for partition in range(len(self._batches)):
            entries = self._read_partition(partition)
            if entries:
                return entries
        return []

    def _read_partition(self, partition: int) -> list[Entry]:
        """Return a partition's next records, in whole batches of about ``_READ_BYTES`` together, and advance."""
        batches = self._batches[partition]
        first_unread = bisect_right(batches, self._next_offsets[partition], key=attrgetter("end"))

        entries: list[Entry] = []
        size_bytes = 0
        for batch in batches[first_unread:]:
            # After a seek, the position may be in the middle of a batch.
            entries += [
                entry for entry in self._parse(partition, batch) if entry.offset >= self._next_offsets[partition]
            ]
            self._next_offsets[partition] = batch.end
            size_bytes += batch.size_bytes
            if size_bytes >= _READ_BYTES:
                break
        return entries

    def _parse(self, partition: int, batch: _Batch) -> Iterator[Entry]:
        """Read a batch from its segment, check its checksum, and yield its records."""
        try:
            with batch.segment.open("rb") as file:
                file.seek(batch.position)
                batch_records = MemoryRecords(file.read(batch.size_bytes)).next_batch()
            if batch_records is None or not batch_records.validate_crc():
                raise CorruptRecordError("a checksum is wrong")

            for record in empty_if_foreign(batch_records, self._name):
                yield Entry(partition, record.offset, record.value or b"", read_traces(record.headers))
        except (OSError, CorruptRecordError, ValueError, struct.error) as error:
            raise DataError(
                f"Kafka's file {batch.segment} is damaged at byte {batch.position} ({error}); restore it from a backup."
            ) from error

    def seek(self, positions: Mapping[int, int]) -> None:
        """Continue reading at these offsets, by partition. In all other partitions, start at the oldest record."""
        self._next_offsets = {**self._starts, **positions}

    def starts(self) -> dict[int, int]:
        """Return the offset of the oldest record, by partition."""
        return dict(self._starts)

    def ends(self) -> dict[int, int]:
        """Return the offset after the last record, by partition."""
        return {
            number: batches[-1].end if batches else self._starts[number] for number, batches in enumerate(self._batches)
        }

    def close(self, timeout_s: float) -> None:
        """Do nothing, because each read opens and closes its file."""


def _list_segments(folder: Path) -> list[Path]:
    """Return the segments of a partition. Their names are offsets of 20 digits, so their order is that of the names."""
    return sorted(folder.glob("*.log"))


def _find_first(folder: Path) -> int:
    """Return the offset at which the oldest segment begins."""
    segments = _list_segments(folder)
    return int(segments[0].stem) if segments else 0


def _list_batches(folder: Path) -> Iterator[_Batch]:
    """Yield the batches of a partition. A crash may have cut off the last one; Kafka deletes it at the next start."""
    for segment in _list_segments(folder):
        size_bytes = segment.stat().st_size
        position = 0
        with segment.open("rb") as file:
            while position + _LAST_DELTA_AT + _LAST_DELTA.size <= size_bytes:
                file.seek(position)
                head = file.read(_LAST_DELTA_AT + _LAST_DELTA.size)
                first_offset, rest_bytes = _BATCH_START.unpack_from(head)
                batch_bytes = _BATCH_START.size + rest_bytes
                if rest_bytes <= 0 or position + batch_bytes > size_bytes:
                    break

                (last_delta,) = _LAST_DELTA.unpack_from(head, _LAST_DELTA_AT)
                yield _Batch(
                    end=first_offset + last_delta + 1, segment=segment, position=position, size_bytes=batch_bytes
                )
                position += batch_bytes


def _read_topic_id(folder: Path) -> bytes:
    """Return the topic's id, as a broker reports it, or empty bytes if it is unknown."""
    path = folder / "partition.metadata"
    lines = path.read_text().splitlines() if path.exists() else []
    for line in lines:
        name, _, value = line.partition(":")
        if name == "topic_id":
            try:
                return base64.urlsafe_b64decode(value.strip() + "==")
            except binascii.Error as error:
                raise ValueError(f"{path} has an invalid topic id") from error
    return b""


def _read_starts(path: Path) -> dict[str, int]:
    """Return the first valid offset of each partition, by the name of the partition's folder.

    Kafka's checkpoint file has two lines with a number each, and then a line ``TOPIC PARTITION OFFSET`` per partition.
    """
    lines = path.read_text().splitlines()[2:] if path.exists() else []
    parts = [line.rsplit(" ", 2) for line in lines if line.strip()]
    return {f"{topic}-{partition}": int(offset) for topic, partition, offset in parts}
