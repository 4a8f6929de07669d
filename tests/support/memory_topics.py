"""Topics in memory."""

import threading
import time
import uuid
import zlib
from collections.abc import Mapping, Sequence
from concurrent.futures import Future

from flobc.errors import DataError, LogLostError, TransientError, UsageError
from flobc.ports.telemetry import MAX_TRACES
from flobc.ports.topics import Entry, require_entry

_MAX_RECORD_BYTES = 1_048_576
_RETRY_DELAY_S = 0.1


class _Partition:
    """The records from offset ``start`` on. Earlier ones were deleted."""

    def __init__(self) -> None:
        self.start = 0
        self.values: list[tuple[bytes, tuple[str, ...]]] = []

    @property
    def end(self) -> int:
        return self.start + len(self.values)

    def forget(self, before: int) -> None:
        dropped = max(0, min(before, self.end) - self.start)
        del self.values[:dropped]
        self.start += dropped


class _Log:
    """The data that all handles of a topic share; the condition ``changed`` also guards it."""

    def __init__(self, partitions: int, changed: threading.Condition) -> None:
        self.partitions = [_Partition() for _ in range(partitions)]
        self.changed = changed
        self.is_away = False
        self.is_deleted = False
        self.interruptions = 0
        self.topic_id = uuid.uuid4().bytes


class MemoryBroker:
    """Topics by name. Thread-safe."""

    def __init__(self) -> None:
        self._logs: dict[str, _Log] = {}
        self._lock = threading.RLock()

    def open(self, name: str, partitions: int = 1) -> MemoryTopic:
        """Return a new handle for a topic, which is created if necessary.

        Raises:
            UsageError: If it exists with another number of partitions.
        """
        with self._lock:
            log = self._logs.setdefault(name, _Log(partitions, threading.Condition(self._lock)))
        if len(log.partitions) != partitions:
            raise UsageError(
                f"The topic {name} has {len(log.partitions)} partitions, expected {partitions}; "
                "use the number that is there."
            )
        return MemoryTopic(name, log)

    def forget(self, name: str, partition: int, before: int) -> None:
        """Delete a partition's records before an offset, as retention does."""
        with self._lock:
            self._logs[name].partitions[partition].forget(before)

    def replace(self, name: str, offset: int, value: bytes) -> None:
        """Put another record in the place of one, as a broker does that has lost it and filled its offset again."""
        with self._lock:
            partition = self._logs[name].partitions[0]
            partition.values[offset - partition.start] = (value, ())

    def delete(self, name: str) -> None:
        """Delete a topic. Opening the name again creates a new one."""
        with self._lock:
            log = self._logs.pop(name)
            log.is_deleted = True
            log.changed.notify_all()

    def interrupt_reads(self) -> None:
        """Let all waiting reads return, as if their timeouts had passed."""
        with self._lock:
            for log in self._logs.values():
                log.interruptions += 1
                log.changed.notify_all()

    def set_away(self, is_away: bool) -> None:
        """Make all topics unreachable, or reachable again with their contents."""
        with self._lock:
            for log in self._logs.values():
                log.is_away = is_away
                log.changed.notify_all()


class MemoryTopic:
    """``flobc.ports.topics.Topic`` in memory. A record is acknowledged when ``append`` returns."""

    def __init__(self, name: str, log: _Log, max_record_bytes: int = _MAX_RECORD_BYTES) -> None:
        self._name = name
        self._log = log
        self._max_record_bytes = max_record_bytes
        # None: start at the oldest record that exists at the first read
        self._positions: list[int | None] = [None] * len(log.partitions)
        self._is_closed = False

    @property
    def partitions(self) -> int:
        """The number of partitions."""
        return len(self._log.partitions)

    @property
    def topic_id(self) -> bytes:
        """An id that changes if the topic is deleted and created again with the same name."""
        return self._log.topic_id

    @property
    def is_receiving(self) -> bool:
        """False, because ``read`` returns all records that exist at once."""
        return False

    def find_partition(self, key: bytes) -> int:
        """Return the partition that belongs to ``key``."""
        return zlib.crc32(key) % self.partitions

    def append(self, key: bytes, value: bytes, traces: Sequence[str] = ()) -> Future[None]:
        """Append a record to the partition that belongs to ``key``."""
        require_entry(key, value, self._max_record_bytes)
        future: Future[None] = Future()
        with self._log.changed:
            self._require_reachable("append to")
            partition = self._log.partitions[self.find_partition(key)]
            partition.values.append((value, tuple(traces[:MAX_TRACES])))
            self._log.changed.notify_all()
        future.set_result(None)
        return future

    def read(self, timeout_s: float) -> list[Entry]:
        """Return the next records."""
        until_s = time.monotonic() + timeout_s
        with self._log.changed:
            interruptions = self._log.interruptions
            while self._log.interruptions == interruptions:
                self._require_reachable("read")
                actual = [entry for number in range(self.partitions) for entry in self._take(number)]
                if actual or not self._log.changed.wait(max(0.0, until_s - time.monotonic())):
                    return actual
        return []

    def seek(self, positions: Mapping[int, int]) -> None:
        """Continue reading at these offsets, or raise DataError for a partition that does not exist."""
        for number, offset in positions.items():
            if not 0 <= number < self.partitions or offset < 0:
                raise DataError(
                    f"Cannot read {self._name} from offset {offset} of partition {number}. The topic has "
                    f"{self.partitions} partitions, and offsets start at 0. Use positions that were taken "
                    "in this topic."
                )
        self._positions = [positions.get(number) for number in range(self.partitions)]

    def require_unchanged(self) -> None:
        """Raise LogLostError if the topic was deleted."""
        if self._log.is_deleted:
            raise LogLostError(f"The topic {self._name} was deleted since this node opened it.")

    def ends(self) -> dict[int, int]:
        """Return the offset after the last record, by partition."""
        with self._log.changed:
            self._require_reachable("read the end of")
            return {number: partition.end for number, partition in enumerate(self._log.partitions)}

    def starts(self) -> dict[int, int]:
        """Return the offset of the oldest available record, by partition."""
        with self._log.changed:
            self._require_reachable("read the beginning of")
            return {number: partition.start for number, partition in enumerate(self._log.partitions)}

    def forget(self, positions: Mapping[int, int]) -> None:
        """Delete all records before these offsets."""
        with self._log.changed:
            self._require_reachable("delete records of")
            for number, offset in positions.items():
                self._log.partitions[number].forget(offset)

    def close(self, timeout_s: float) -> None:
        """Close this handle."""
        self._is_closed = True

    def _take(self, number: int) -> list[Entry]:
        partition = self._log.partitions[number]
        position = self._positions[number]
        start = partition.start if position is None else position
        if not partition.start <= start <= partition.end:
            raise DataError(
                f"Cannot read {self._name}: partition {number} holds offsets {partition.start} to {partition.end}, not "
                f"{start}; start from a newer certified block."
            )
        values = partition.values[start - partition.start :]
        if values or position is not None:
            self._positions[number] = start + len(values)
        return [Entry(number, start + index, *value) for index, value in enumerate(values)]

    def _require_reachable(self, what: str) -> None:
        if self._is_closed or self._log.is_away:
            reason = "it is closed here" if self._is_closed else "it is away"
            raise TransientError(f"Cannot {what} {self._name}: {reason}; trying again.", _RETRY_DELAY_S)
