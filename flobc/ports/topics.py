"""Port: a topic. Many nodes append records to it, and all nodes read the records of a partition in the same order."""

from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from flobc.errors import LocalProtocolError
from flobc.ports.stores import require_record
from flobc.protocol.genesis import Genesis, get_chain_id

LOG_KEY = b""
"""The key of the log's records. It is empty, because the log has only one partition to select."""
FRAME_BYTES = 8
"""What Kafka adds to a record at least. It counts too, because empty records cost time as well."""


@dataclass(frozen=True)
class Entry:
    """One record of a topic. Offsets grow within a partition and may have gaps.

    ``traces`` are the ``traceparent`` values that the sender attached (``flobc.ports.telemetry``). They are not signed,
    so nothing may depend on them (WIRE-15).
    """

    partition: int
    offset: int
    value: bytes
    traces: tuple[str, ...] = ()


class ReadableTopic(Protocol):
    """What readers need of a ``Topic``. The files of a stopped broker offer only this."""

    @property
    def topic_id(self) -> bytes:
        """An id that changes if the topic is deleted and created again with the same name; empty if unknown."""

    @property
    def is_receiving(self) -> bool:
        """Whether records were on their way when the last ``read`` returned none, as on a slow link."""

    def read(self, timeout_s: float) -> list[Entry]:
        """Return the next records. A reader never skips records silently.

        Args:
            timeout_s: How long to wait if there is none yet.

        Returns:
            The records, in order within each partition; empty if none arrives before the timeout.

        Raises:
            TransientError: While the topic is unreachable.
            LogLostError: If the topic, or the records after the current position, have been deleted.
        """

    def seek(self, positions: Mapping[int, int]) -> None:
        """Continue reading at these offsets, by partition. In all other partitions, start at the oldest record."""

    def ends(self) -> dict[int, int]:
        """Return the offset after the last record, by partition.

        Raises:
            TransientError: While the topic is unreachable.
        """

    def starts(self) -> dict[int, int]:
        """Return the offset of the oldest available record, by partition.

        Raises:
            TransientError: While the topic is unreachable.
        """

    def close(self, timeout_s: float) -> None:
        """Wait up to ``timeout_s`` until all appended records are acknowledged, then close all connections."""


class Topic(ReadableTopic, Protocol):
    """One or more partitions, each an ordered log.

    Any thread may call ``append``. Only the thread that reads the topic may call the other methods.
    """

    def find_partition(self, key: bytes) -> int:
        """Return the partition that belongs to ``key``."""

    def append(self, key: bytes, value: bytes, traces: Sequence[str] = ()) -> Future[None]:
        """Append a record. The call blocks while too many bytes wait for acknowledgement (backpressure).

        Args:
            key: Selects the partition. Records with the same key keep their order, up to the first one that fails. The
                updates topic may also hold copies of them.
            value: The encoded record.
            traces: The ``traceparent`` values that readers get with it.

        Returns:
            A future that completes once a crash of the sender or of one broker can no longer lose the record. If this
            takes too long, it fails with TransientError, and the record may or may not be in the topic.

        Raises:
            TransientError: If backpressure lasts too long.
            LocalProtocolError: If the record is empty (WIRE-10) or too large for the topic.
        """

    def require_unchanged(self) -> None:
        """Check that this is still the topic that was opened.

        Raises:
            LogLostError: If it was deleted, even if a new one has its name.
            TransientError: While the topic is unreachable.
        """

    def forget(self, positions: Mapping[int, int]) -> None:
        """Delete old records. Any thread may call this.

        Args:
            positions: The offset of the first record that stays, by partition.

        Raises:
            TransientError: If the topic is unreachable.
            UsageError: If this node may not delete records.
        """


def require_entry(key: bytes, value: bytes, max_record_bytes: int) -> None:
    """Check that a record may be appended to a topic.

    Args:
        key: The record's key, which counts towards its size.
        value: The encoded record.
        max_record_bytes: The topic's limit.

    Raises:
        LocalProtocolError: If the record is empty (WIRE-10) or too large (WIRE-11).
    """
    require_record(value)
    size_bytes = len(key) + len(value)
    if size_bytes > max_record_bytes:
        raise LocalProtocolError("WIRE-11", f"at most {max_record_bytes} bytes of key and value", f"{size_bytes} bytes")


def is_same_topic(known: bytes, actual: bytes) -> bool:
    """Return whether this is still the topic that a node has read before, so that its saved offsets are valid.

    ``known`` is the topic id that the node saved. ``actual`` is the id of the topic that has this name now. If one of
    the ids is empty, the topic is assumed to be the same.
    """
    return not known or not actual or known == actual


class TopicNames(NamedTuple):
    """The names of a chain's two topics."""

    log: str
    updates: str


def get_topic_names(genesis: Genesis) -> TopicNames:
    """Return the names of the chain's two topics: the log and the updates."""
    chain = get_chain_id(genesis).hex()[:16]
    return TopicNames(log=f"flobc.{chain}.log", updates=f"flobc.{chain}.updates")
