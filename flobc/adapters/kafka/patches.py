"""Changes the library kafka-python at run time, after checking that its version was tested with these changes.

Each process makes all changes once, before it opens its first client. They do not affect the protocol:

- **Only one thread at a time compiles a decoder.** When the library receives the first answer of a type, it compiles a
  decoder for this type. Meanwhile it replaces an attribute that all threads share. If another thread reads the
  attribute at that moment, that thread keeps a broken decoder. After that, no consumer in this process receives
  records, not even a new consumer.
- **Records are copied less often.** The library copies each value twice. It creates a tuple for every header, and a
  record may have half a million headers. It also fails permanently if a header's name is not text. With this change,
  each value is copied once. Only the first few headers are read, because they contain the record's traces.
- **Answers are read from the socket in large pieces.** This takes less CPU time.
"""

from __future__ import annotations

import functools
import socket
import threading
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import kafka  # type: ignore[import-untyped]
import numpy as np
from kafka import errors
from kafka.errors import CorruptRecordError  # type: ignore[import-untyped]
from kafka.net.transport import KafkaTCPTransport  # type: ignore[import-untyped]
from kafka.protocol import parser  # type: ignore[import-untyped]
from kafka.protocol.schemas.fields.struct import StructField  # type: ignore[import-untyped]
from kafka.record.default_records import ControlRecord, DefaultRecord, DefaultRecordBatch  # type: ignore[import-untyped]
from kafka.record.util import decode_varint  # type: ignore[import-untyped]

from flobc.errors import UsageError
from flobc.ports.telemetry import MAX_TRACES, read_traceparent

V = TypeVar("V", bytes, int)

PIECE_BYTES = 64 * 1024


class Frame:
    """The buffer for a broker's answer. It replaces the library's ``KafkaBytes`` and avoids its copies."""

    def __init__(self, size_bytes: int) -> None:
        self._bytes = np.empty(size_bytes, np.uint8).data
        self._at = 0

    def __len__(self) -> int:
        return len(self._bytes)

    def tell(self) -> int:
        """Return the current position."""
        return self._at

    def seek(self, at: int) -> None:
        """Set the current position."""
        self._at = at

    def write(self, data: bytes) -> None:
        """Write the next bytes."""
        self._bytes[self._at : self._at + len(data)] = data
        self._at += len(data)

    def read(self, size_bytes: int | None = None) -> bytes | memoryview:
        """Return the next bytes, or a view of all remaining ones."""
        rest = self._bytes[self._at :]
        if size_bytes is None:
            self._at = len(self)
            return rest
        data = bytes(rest[:size_bytes])
        self._at += len(data)
        return data

    def receive(self, connection: socket.socket) -> int:
        """Receive bytes from a connection, except for the frame's last byte. Return the number of received bytes."""
        size_bytes = connection.recv_into(self._bytes[self._at : -1])
        self._at += size_bytes
        return size_bytes


def read_in_large_pieces(transport: Any) -> None:
    """Make an unencrypted connection read up to 64 KiB at a time. Long answers are read directly into their buffer.

    This halves the work of receiving a round's payloads. Encrypted connections are not changed, because TLS returns at
    most one TLS record at a time.
    """
    if type(transport) is not KafkaTCPTransport:
        return

    def receive() -> tuple[bytes, BaseException | None]:
        """Replace the library's ``_sock_recv``: return the next bytes, or an error if the connection ended."""
        try:
            while _receive_frame(transport):
                pass
            # Only one piece: it tells the library the answer's size, so that the next call can fill the buffer.
            return _require_some(transport._sock.recv(PIECE_BYTES)), None
        except (BlockingIOError, InterruptedError):
            return b"", None
        except OSError as error:
            return b"", errors.KafkaConnectionError(error)

    transport._sock_recv = receive


def _receive_frame(transport: Any) -> bool:
    """Receive more of the current answer.

    Return False if no answer is expected, or if only its last bytes are missing.
    """
    current = getattr(transport._protocol, "parser", None)
    frame = current._rbuffer if current is not None and current._receiving else None
    if not isinstance(frame, Frame) or len(frame) - frame.tell() <= PIECE_BYTES:
        return False
    _require_some(frame.receive(transport._sock))
    return True


def _require_some(received: V) -> V:
    if not received:
        raise ConnectionError("socket disconnected")
    return received


LOGIN_REFUSED = (
    errors.SaslAuthenticationFailedError,
    errors.UnsupportedSaslMechanismError,
    errors.IllegalSaslStateError,
)


def raise_refusals(manager: Any) -> None:
    """Make the library raise an error if a broker refused the login. It does so at the next attempt to connect.

    The library intends to do this, but forgets each refusal at once. It also loses a broker's last message ("the
    password is wrong") if the message arrives together with the end of the connection.
    """
    refused: dict[Any, BaseException] = {}
    get_connection = manager.get_connection
    build_transport = manager._build_transport

    def get_and_listen(node: Any, *arguments: Any, **options: Any) -> Any:
        def note(error: BaseException) -> None:
            if isinstance(error, LOGIN_REFUSED):
                refused[node] = error

        if node in refused:
            raise refused.pop(node)
        connection = get_connection(node, *arguments, **options)
        connection.init_future.add_errback(note)
        return connection

    async def build_listening(*arguments: Any, **options: Any) -> Any:
        transport = await build_transport(*arguments, **options)
        read_in_large_pieces(transport)
        _hear_last_words(transport)
        return transport

    manager.get_connection = get_and_listen
    manager._build_transport = build_listening


def _hear_last_words(transport: Any) -> None:
    receive = transport._sock_recv
    ends: list[BaseException] = []

    def receive_words_first() -> tuple[bytes, BaseException | None]:
        if ends:
            return b"", ends.pop()
        data, end = receive()
        if data and end is not None:
            ends.append(end)
            end = None
        return data, end

    transport._sock_recv = receive_words_first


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


_NAME = HEADER.encode()
_LONGEST = 256
"""Longest valid ``traceparent``. A longer value counts as an empty one."""


def read_records_sparingly() -> None:
    """Make the library read records with the function ``read_record``, which copies less."""
    DefaultRecordBatch._read_msg = read_record
    DefaultRecordBatch.__init__ = _open_batch


_copy_batch = DefaultRecordBatch.__init__


def _open_batch(batch: Any, buffer: memoryview) -> None:
    """Replace the constructor of a batch, which copies all records although it reads only the batch's header."""
    _copy_batch(batch, buffer[: batch.HEADER_STRUCT.size])
    batch._buffer = buffer


def read_record(batch: Any) -> Any:
    """Return the record at the batch's current position and advance to the next. **Raises** CorruptRecordError."""
    buffer = memoryview(batch._buffer)
    length, start = decode_varint(buffer, batch._pos)
    end = start + length
    _, at = decode_varint(buffer, start)  # attributes
    later_ms, at = decode_varint(buffer, at)
    delta, at = decode_varint(buffer, at)
    key, at = _read_bytes(buffer, at)
    value, at = _read_bytes(buffer, at)
    if not start <= at <= end <= len(buffer):
        raise CorruptRecordError(f"A record of {length} bytes does not end where its batch says.")
    batch._pos = end
    by_broker = batch.timestamp_type == batch.LOG_APPEND_TIME
    time_ms = batch.max_timestamp if by_broker else batch.first_timestamp + later_ms
    kind = ControlRecord if batch.is_control_batch else DefaultRecord
    offset = batch.base_offset + delta
    return kind(length, offset, time_ms, batch.timestamp_type, key, value, _read_traces(buffer[:end], at))


def _read_bytes(buffer: memoryview, at: int) -> tuple[bytes | None, int]:
    """Read a length and that many bytes. Return the bytes (None for a negative length) and the next position."""
    size, at = decode_varint(buffer, at)
    return (None, at) if size < 0 else (bytes(buffer[at : at + size]), at + size)


def _read_traces(record: memoryview, at: int) -> list[tuple[str, bytes]]:
    """Return the traces among a record's first headers. The search ends at the first unreadable header."""
    traces: list[tuple[str, bytes]] = []
    try:
        count, at = decode_varint(record, at)
        for _ in range(min(count, MAX_TRACES)):
            size, at = decode_varint(record, at)
            name = record[at : at + max(size, 0)]
            at = at + max(size, 0)
            size, at = decode_varint(record, at)
            value = record[at : at + max(size, 0)]
            at = at + max(size, 0)
            if name == _NAME:
                traces.append((HEADER, bytes(value) if size <= _LONGEST else b""))
    except (ValueError, IndexError):
        pass
    return traces


TESTED_VERSIONS = ("3.0.8", "3.0.9", "3.0.10", "3.0.11", "3.0.12")
TASK_LOGGER = "kafka.net.selector"
"""The logger on which the library reports that one of its tasks died. Its other loggers are not useful."""

_compiling = threading.RLock()


@functools.cache
def prepare_library(version: str = kafka.__version__) -> None:
    """Apply all changes to the library. Further calls do nothing.

    **Raises** UsageError for a version that was not tested.
    """
    if version not in TESTED_VERSIONS:
        newest = TESTED_VERSIONS[-1]
        raise UsageError(
            f"kafka-python {version} is installed, but FLoBC was tested with {' and '.join(TESTED_VERSIONS)} only; "
            f"install it with: pip install kafka-python=={newest}"
        )
    read_records_sparingly()
    parser.KafkaBytes = Frame
    for name in ("compiled_decode_from", "compiled_encode_into"):
        setattr(StructField, name, _build_locked(getattr(StructField, name)))


def _build_locked(compile_codec: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(compile_codec)
    def compile_alone(*arguments: Any, **options: Any) -> Any:
        with _compiling:
            return compile_codec(*arguments, **options)

    return compile_alone


def get_topic_id(consumer: Any, topic: str) -> bytes:
    """Return the topic's id, or empty bytes if it is unknown. A topic that is created again has a new id."""
    identifier = consumer._cluster.topic_id(topic)
    return b"" if identifier is None else bytes(identifier.bytes)
