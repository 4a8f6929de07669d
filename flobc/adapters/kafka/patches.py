"""Fixes seven faults of the library kafka-python at run time. They do not affect the protocol.

- **Only one thread at a time compiles a decoder.** When the library receives the first answer of a type, it compiles a
  decoder for this type. Meanwhile it replaces an attribute that all threads share. If another thread reads the
  attribute at that moment, that thread keeps a broken decoder. After that, no consumer in this process receives
  records, not even a new consumer.
- **Only the first few headers of a record are read**, because they contain its traces. The library creates a tuple for
  every header, and a record may have half a million. It also fails permanently if a header's name is not text.
- **A compressed batch is not decompressed**, and counts as one empty record (WIRE-15). The library would decompress it
  without a limit, or fail permanently if it lacks the codec. Our writers never compress.
- **A transaction's marker counts as one empty record too.** The library would pass it in silence, and a reader would
  wait forever for a topic's last record. Our writers use no transactions.
- **A question for offsets follows a partition's new leader.** The library would ask the former one again without a
  pause, until its timeout.
- **No question creates a topic.** The library does not pass its option for this on. A broker with Kafka's defaults
  would create a deleted topic again, with a retention of seven days.
- **A refused login raises an error.** The library would try again until its timeout, and never name the cause.

The library also has no public way to read a topic's id, to count the pauses that a broker's quota imposes, or to close
a producer without waiting for its records.

Only this module uses private parts of the library. So ``pyproject.toml`` allows only ``TESTED_VERSIONS``. Before you
add a version, read its source against each fix, and run the tests of Kafka with it.
"""

import contextlib
import functools
import logging
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import kafka  # type: ignore[import-untyped]
from kafka import errors
from kafka.errors import CorruptRecordError  # type: ignore[import-untyped]
from kafka.protocol.schemas.fields.struct import StructField  # type: ignore[import-untyped]
from kafka.record.default_records import DefaultRecord, DefaultRecordBatch  # type: ignore[import-untyped]
from kafka.record.util import decode_varint  # type: ignore[import-untyped]

from flobc.ports.telemetry import MAX_TRACES, read_traceparent

logger = logging.getLogger(__name__)

LOGIN_REFUSED = (
    errors.SaslAuthenticationFailedError,
    errors.UnsupportedSaslMechanismError,
    errors.IllegalSaslStateError,
)


def raise_refusals(client: Any) -> None:
    """Patch a client so that, after a broker has refused its login, the next attempt to connect raises that error.

    The library intends to do this, but forgets each refusal at once. It also loses a broker's last message ("the
    password is wrong") if the message arrives together with the end of the connection.
    """
    manager = client._manager
    refusals_by_broker: dict[Any, BaseException] = {}
    original_get_connection = manager.get_connection
    original_build_transport = manager._build_transport

    def get_watched_connection(node: Any, *arguments: Any, **options: Any) -> Any:
        def remember_refused_login(error: BaseException) -> None:
            if isinstance(error, LOGIN_REFUSED):
                refusals_by_broker[node] = error

        if node in refusals_by_broker:  # ``node`` is the library's word for a broker
            raise refusals_by_broker.pop(node)
        connection = original_get_connection(node, *arguments, **options)
        connection.init_future.add_errback(remember_refused_login)
        return connection

    async def build_patched_transport(*arguments: Any, **options: Any) -> Any:
        transport = await original_build_transport(*arguments, **options)
        _deliver_last_message(transport)
        return transport

    manager.get_connection = get_watched_connection
    manager._build_transport = build_patched_transport


def _deliver_last_message(transport: Any) -> None:
    """Make a transport report the end of its connection only after the data that arrived with it."""
    original_receive = transport._sock_recv
    postponed_error: BaseException | None = None

    def receive_data_first() -> tuple[bytes, BaseException | None]:
        nonlocal postponed_error
        if postponed_error is not None:
            error = postponed_error
            postponed_error = None
            return b"", error

        data, error = original_receive()
        if data and error is not None:
            postponed_error = error
            return data, None
        return data, error

    transport._sock_recv = receive_data_first


def report_throttling(client: Any, on_throttle: Callable[[float], None]) -> None:
    """Call ``on_throttle`` with the seconds by which a broker's answer pauses a connection of this client further."""
    manager = client._manager
    get_connection = manager.get_connection

    def get_watched_connection(*arguments: Any, **options: Any) -> Any:
        connection = get_connection(*arguments, **options)
        if "_maybe_throttle" not in vars(connection):  # only a patched connection has its own attribute
            _watch_throttling(connection, on_throttle)
        return connection

    manager.get_connection = get_watched_connection


def _watch_throttling(connection: Any, on_throttle: Callable[[float], None]) -> None:
    """Patch a connection to call ``on_throttle`` with the seconds by which each answer extends its pause."""
    original_throttle = connection._maybe_throttle
    until_s = 0.0

    def throttle_and_report(response: Any) -> None:
        nonlocal until_s
        original_throttle(response)

        now_s = time.monotonic()
        # The answers to concurrent requests all name the same pause, so count only the time beyond the known pause.
        added_s = now_s + getattr(response, "throttle_time_ms", 0) / 1000 - max(until_s, now_s)
        if added_s > 0:
            until_s = max(until_s, now_s) + added_s
            on_throttle(added_s)

    connection._maybe_throttle = throttle_and_report


def forbid_topic_creation(client: Any) -> None:
    """Make a client's requests for metadata create no topic."""
    client.cluster.config["allow_auto_create_topics"] = False


def follow_new_leaders(consumer: Any) -> None:
    """Make a consumer fetch metadata before it repeats a request for offsets."""
    fetcher = consumer._fetcher
    send = fetcher._send_list_offsets_requests

    async def send_or_refresh(timestamps: Any) -> Any:
        offsets, failed_partitions = await send(timestamps)
        if failed_partitions:
            raise errors.StaleMetadata
        return offsets, failed_partitions

    fetcher._send_list_offsets_requests = send_or_refresh


def empty_foreign_batches(consumer: Any) -> None:
    """Make a consumer read each batch as ``empty_if_foreign`` returns it."""
    fetcher = consumer._fetcher
    parse = fetcher.PartitionRecords

    def parse_own(offset: int, partition: Any, records: Any, *arguments: Any, **options: Any) -> Any:
        return parse(offset, partition, _OwnBatches(records, partition.topic), *arguments, **options)

    fetcher.PartitionRecords = parse_own


def empty_if_foreign(batch: Any, topic: str) -> Any:
    """Return a batch, or one empty record in place of a compressed batch or a transaction's marker (WIRE-15)."""
    if batch.compression_type:
        _warn_of_compression(topic)
    return _EmptiedBatch(batch) if batch.compression_type or batch.is_control_batch else batch


class _OwnBatches:
    def __init__(self, records: Any, topic: str) -> None:
        self._records = records
        self._topic = topic

    def next_batch(self) -> Any:
        batch = self._records.next_batch()
        return None if batch is None else empty_if_foreign(batch, self._topic)


class _EmptiedBatch:
    """A batch with one empty record at its last offset, so that a reader's position passes it."""

    is_control_batch = False

    def __init__(self, batch: Any) -> None:
        self._batch = batch

    def __getattr__(self, name: str) -> Any:
        return getattr(self._batch, name)

    def __iter__(self) -> Iterator[Any]:
        yield DefaultRecord(0, self.last_offset, self.max_timestamp, self.timestamp_type, None, None, [])


@functools.cache  # once for each topic, because an attacker could flood the log
def _warn_of_compression(topic: str) -> None:
    logger.warning("Compressed records in %s are ignored; no node writes such records.", topic)


HEADER = "traceparent"


def write_traces(traces: Sequence[str]) -> list[tuple[str, bytes]]:
    """Return the headers for a record's traces.

    Empty traces are written too, because a reader identifies a trace by its position.
    """
    return [(HEADER, trace.encode()) for trace in traces[:MAX_TRACES]] if any(traces) else []


def read_traces(headers: Sequence[tuple[str, bytes | None]]) -> tuple[str, ...]:
    """Return the traces in a record's headers, with "" instead of each invalid trace."""
    if not headers:
        return ()
    values = [value for name, value in headers if name == HEADER]
    return tuple(map(read_traceparent, values[:MAX_TRACES]))


_HEADER_NAME = HEADER.encode()
_MAX_TRACE_BYTES = 256
"""Longest valid ``traceparent``. A longer value counts as an empty one."""


def limit_headers() -> None:
    """Make the library read records with the function ``read_record``."""
    DefaultRecordBatch._read_msg = read_record


def read_record(batch: Any) -> Any:
    """Return the record at the batch's current position, and advance to the next.

    Raises:
        CorruptRecordError: If the record's fields do not fit its length.
    """
    buffer = memoryview(batch._buffer)
    length, start = decode_varint(buffer, batch._pos)
    end = start + length

    _, position = decode_varint(buffer, start)  # attributes
    time_delta_ms, position = decode_varint(buffer, position)
    offset_delta, position = decode_varint(buffer, position)
    key, position = _read_bytes(buffer, position)
    value, position = _read_bytes(buffer, position)
    if not start <= position <= end <= len(buffer):
        raise CorruptRecordError(f"A record of {length} bytes does not end where its batch says.")
    batch._pos = end  # past all headers, also those that are not read

    has_brokers_time = batch.timestamp_type == batch.LOG_APPEND_TIME
    time_ms = batch.max_timestamp if has_brokers_time else batch.first_timestamp + time_delta_ms
    offset = batch.base_offset + offset_delta
    return DefaultRecord(
        length, offset, time_ms, batch.timestamp_type, key, value, _read_traces(buffer[:end], position)
    )


def _read_bytes(buffer: memoryview, position: int) -> tuple[bytes | None, int]:
    """Read a length and that many bytes. Return the bytes (None for a negative length) and the next position."""
    size, position = decode_varint(buffer, position)
    return (None, position) if size < 0 else (bytes(buffer[position : position + size]), position + size)


def _read_traces(record: memoryview, position: int) -> list[tuple[str, bytes]]:
    """Return the traces among a record's first headers. The search ends at the first unreadable header."""
    traces: list[tuple[str, bytes]] = []
    try:
        num_headers, position = decode_varint(record, position)
        for _ in range(min(num_headers, MAX_TRACES)):
            # A header is a name and a value, each after its size. A negative size means that it is absent.
            size, position = decode_varint(record, position)
            name = record[position : position + max(size, 0)]
            position += max(size, 0)

            size, position = decode_varint(record, position)
            value = record[position : position + max(size, 0)]
            position += max(size, 0)

            if name == _HEADER_NAME:
                traces.append((HEADER, bytes(value) if size <= _MAX_TRACE_BYTES else b""))
    except ValueError, IndexError:
        pass
    return traces


TESTED_VERSIONS = ("3.0.12", "3.0.13")
TASK_LOGGER = "kafka.net.selector"
"""The logger on which the library reports that one of its tasks died. Its other loggers are not useful."""

_compiling = threading.RLock()


@functools.cache
def prepare_library(version: str = kafka.__version__) -> None:
    """Apply the fixes that concern the whole process, and warn of an untested version. Further calls do nothing."""
    if version not in TESTED_VERSIONS:
        logger.warning(
            "FLoBC was not tested with kafka-python %s; if Kafka fails, run: pip install kafka-python==%s",
            version,
            TESTED_VERSIONS[-1],
        )

    limit_headers()
    StructField.compiled_decode_from = _build_locked(StructField.compiled_decode_from)


def _build_locked(compile_codec: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(compile_codec)
    def compile_locked(*arguments: Any, **options: Any) -> Any:
        with _compiling:
            return compile_codec(*arguments, **options)

    return compile_locked


def get_topic_id(consumer: Any, topic: str) -> bytes:
    """Return the topic's id, or empty bytes if it is unknown. A topic that is created again has a new id."""
    identifier = consumer._cluster.topic_id(topic)
    return b"" if identifier is None else bytes(identifier.bytes)


def close_producer_at_once(producer: Any, timeout_s: float) -> None:
    """Stop a producer and its thread without waiting for its records.

    The producer's own ``close`` would wait for them. If they are not acknowledged, it would raise an error and leave
    its thread running.
    """
    producer._sender.force_close()
    producer._sender.join(timeout_s)
    with contextlib.suppress(errors.KafkaError):
        producer.close(0)
