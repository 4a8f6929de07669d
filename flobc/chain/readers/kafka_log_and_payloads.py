"""Read stored records from a chain's topics in Kafka: the log up to an offset, and payloads of single updates."""

from collections.abc import Callable, Iterable, Iterator

from flobc.errors import RemoteProtocolError, TransientError
from flobc.node.payload_transfer import Assembler
from flobc.old_formats.layouts import get_class
from flobc.ports.stores import Payload
from flobc.ports.topics import Entry, ReadableTopic
from flobc.protocol.encoding import decode
from flobc.protocol.messages import (
    UpdateChunk,
    UpdateHeader,
    compute_update_id,
    find_kind,
    get_chunk_update,
)
from flobc.protocol.versions import PROTOCOL_VERSION

READ_S = 5.0
RETRY_S = 1.0


def read_topic(topic: ReadableTopic, first: int, end: int) -> Iterator[bytes]:
    """Yield a range of a log's records.

    Args:
        topic: The log, which has one partition.
        first: The offset of the first record.
        end: The offset after the last record.

    Raises:
        TransientError: Kafka stops sending records.
        DataError: The records are deleted or damaged.
    """
    topic.seek({0: first})
    position = first
    while position < end:
        for entry in _read(topic, f"offset {position} of {end}"):
            if entry.offset < end:
                yield entry.value
            position = entry.offset + 1


class TopicPayloads:
    """Reads payloads from the updates topic. Records that arrive after the first access are ignored.

    The first access reads the whole topic and builds an index of the offsets of each update's header. Reading a payload
    then starts there. Anyone may copy a header to another partition without its chunks, so the index has one offset per
    partition and needs about 300 bytes per update.

    One read returns hundreds of small updates, and the next blocks need just those. So the last batch of each partition
    stays in memory, and is searched before the topic.
    """

    def __init__(self, open_topic: Callable[[], ReadableTopic], version: int = PROTOCOL_VERSION) -> None:
        self._open_topic = open_topic
        self._version = version
        self._topic: ReadableTopic | None = None
        self._ends: dict[int, int] = {}
        self._places: dict[bytes, dict[int, int]] = {}
        self._batches: dict[int, list[Entry]] = {}

    def get(self, update: bytes) -> Payload | None:
        """Return a payload whose chunks match the header's root, or None.

        Raises:
            TransientError: Kafka stops sending records.
            DataError: The topic's records are damaged.
        """
        if self._topic is None:
            self._topic = self._open_topic()
            self._ends = dict(self._topic.ends())
            self._find_headers(self._topic)

        header_offsets = self._places.get(update)
        if header_offsets is None:
            return None

        payload = self._assemble(update, self._read_batches(header_offsets))
        return payload or self._assemble(update, self._read_from(self._topic, header_offsets))

    def close(self) -> None:
        """Close the connection."""
        if self._topic is not None:
            self._topic.close(0)

    def _find_headers(self, topic: ReadableTopic) -> None:
        topic.seek({})
        for entry in self._read_until_ends(topic, topic.starts()):
            record = self._read_part(entry.value) if find_kind(entry.value) is UpdateHeader else None
            if isinstance(record, UpdateHeader):
                self._places.setdefault(compute_update_id(record), {}).setdefault(entry.partition, entry.offset)

    def _read_batches(self, places: dict[int, int]) -> Iterator[Entry]:
        for partition, offset in places.items():
            batch = self._batches[partition]
            if batch[0].offset <= offset:
                yield from (entry for entry in batch if entry.offset >= offset)

    def _read_from(self, topic: ReadableTopic, places: dict[int, int]) -> Iterator[Entry]:
        starts = topic.starts()  # Kafka may have deleted the header in the meantime
        positions = self._ends | {number: offset for number, offset in places.items() if offset >= starts[number]}
        topic.seek(positions)
        return self._read_until_ends(topic, positions)

    def _read_until_ends(self, topic: ReadableTopic, positions: dict[int, int]) -> Iterator[Entry]:
        """Yield the records from ``positions`` to the end of each partition, and cache each partition's last batch."""
        unfinished_partitions = {partition for partition, end in self._ends.items() if positions[partition] < end}
        while unfinished_partitions:
            batches: dict[int, list[Entry]] = {}
            for entry in _read(topic, f"{len(unfinished_partitions)} partitions"):
                if entry.offset < self._ends[entry.partition]:
                    batches.setdefault(entry.partition, []).append(entry)
                if entry.offset + 1 >= self._ends[entry.partition]:
                    unfinished_partitions.discard(entry.partition)

            self._batches |= batches
            for batch in batches.values():
                yield from batch

    def _assemble(self, update: bytes, entries: Iterable[Entry]) -> Payload | None:
        """Return an update's payload from its header and chunks among these records, or None if it is incomplete."""
        assembler = Assembler(lambda header: compute_update_id(header) == update)
        for entry in entries:
            kind = find_kind(entry.value)
            is_part = kind is UpdateHeader or (kind is UpdateChunk and get_chunk_update(entry.value) == update)
            record = self._read_part(entry.value) if is_part else None
            if record is not None:
                payload = assembler.take(record)
                if payload is not None:
                    return payload
        return None

    def _read_part(self, data: bytes) -> UpdateHeader | UpdateChunk | None:
        """Decode the record of a header or a chunk. Return None if it is invalid, because anyone can write one."""
        kind: type[UpdateHeader | UpdateChunk] = UpdateHeader if find_kind(data) is UpdateHeader else UpdateChunk
        try:
            return decode(get_class(kind, self._version), data, start=1)  # after the byte with the record's type
        except RemoteProtocolError:
            return None


def _read(topic: ReadableTopic, where: str) -> list[Entry]:
    """Return the next batch of records, and wait for it as long as Kafka sends data. ``where`` is for the error."""
    while not (entries := topic.read(READ_S)):
        if not topic.is_receiving:
            raise TransientError(
                f"Kafka sent no records for {READ_S:.0f} s at {where}; run the same command again.", RETRY_S
            )
    return entries
