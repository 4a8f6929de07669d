"""Resumable downloads. Data that does not match the requested digest never leaves this module."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, Generic, TypeVar

import grpc
import numpy as np

from flobc.adapters.grpc.generated import pieces_pb2
from flobc.adapters.grpc.streaming import MAX_OBJECT_BYTES, PIECE_BYTES, count_pieces
from flobc.errors import DataError, RemoteProtocolError
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.ports.stores import MAX_MODEL_BYTES, Payload
from flobc.protocol.encoding import decode
from flobc.protocol.genesis import MAX_CHUNKS
from flobc.protocol.merkle import compute_step_digest, payload_root
from flobc.protocol.messages import UpdateHeader, compute_update_id, verify_header

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector

T = TypeVar("T")

_TOO_SLOW = (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED)
"""The codes of a stream that did not end in time, and of one that did not start in time."""

Call = Callable[[int], Iterable[Any]]
"""A function that starts a stream at the given piece or chunk."""


class PieceDownload(ABC, Generic[T]):
    """A partly downloaded model or step. It can be continued at the next piece, from any server."""

    def __init__(self, digest: bytes) -> None:
        self._digest = digest
        self._reset()

    @property
    def progress(self) -> int:
        """How many pieces have arrived."""
        return self._next_piece

    def run(self, call: Call) -> T:
        """Download the missing pieces and return the whole. If ``call`` fails, the received pieces are kept.

        Raises:
            DataError: If the server's answer is wrong.
            grpc.RpcError: If the stream fails.
        """
        is_resumed = self._next_piece > 0
        try:
            return self._run(call)
        except DataError:
            self._reset()
            if not is_resumed:
                raise
            # the wrong pieces may be those of an earlier server, so start again with this one alone
            return self._run(call)

    @abstractmethod
    def _read_size(self, contents: Any) -> int:
        """Return the size in bytes that a stream announces, or raise DataError if it cannot be the right one."""

    @abstractmethod
    def _check(self, contents: Any, data: memoryview) -> T:
        """Return the value that the pieces encode, or raise DataError if it has another digest."""

    def _reset(self) -> None:
        self._contents: Any = None
        self._data = memoryview(b"")
        self._next_piece = 0

    def _run(self, call: Call) -> T:
        """Request the missing pieces once, and return the checked value. A stream first announces its contents."""
        if not self._is_complete():
            for response in call(self._next_piece):
                if response.WhichOneof("part") == "contents":
                    self._begin(response.contents)
                else:
                    self._add_piece(response.piece)

        if not self._is_complete():
            raise DataError(f"the stream ends after piece {self._next_piece}")
        return self._check(self._contents, self._data)

    def _is_complete(self) -> bool:
        return self._contents is not None and self._next_piece >= count_pieces(len(self._data))

    def _begin(self, contents: Any) -> None:
        if self._contents is None:
            self._data = np.empty(self._read_size(contents), np.uint8).data
            self._contents = contents
        elif contents != self._contents:
            raise DataError("the contents changed between two calls")

    def _add_piece(self, piece: bytes) -> None:
        room = self._data[self._next_piece * PIECE_BYTES : (self._next_piece + 1) * PIECE_BYTES]
        if len(piece) != len(room) or not piece:
            raise DataError(f"piece {self._next_piece} has {len(piece)} bytes instead of {len(room)}")
        room[:] = piece
        self._next_piece += 1


class ModelDownload(PieceDownload["Vector"]):
    """A partly downloaded model, a vector of shape (D,)."""

    def _read_size(self, contents: pieces_pb2.ModelContents) -> int:
        num_chunks = -(-contents.size // contents.chunk_size) if contents.chunk_size else 0  # rounded up
        size_bytes = 4 * contents.size  # in float32
        if contents.digest != self._digest or not 1 <= num_chunks <= MAX_CHUNKS or size_bytes > MAX_MODEL_BYTES:
            raise DataError(f"a model of {contents.size} coordinates in {num_chunks} chunks is not the requested one")
        return size_bytes

    def _check(self, contents: pieces_pb2.ModelContents, data: memoryview) -> Vector:
        model = np.frombuffer(data, "<f4").astype(np.float32, copy=False)
        if compute_model_digest(model, contents.chunk_size) != self._digest:
            raise DataError("the pieces do not hash to the model's digest")
        return model


class StepDownload(PieceDownload[bytes]):
    """A partly downloaded step of a chain whose steps have ``size_bytes``."""

    def __init__(self, digest: bytes, size_bytes: int) -> None:
        super().__init__(digest)
        self._size_bytes = size_bytes

    def _read_size(self, contents: pieces_pb2.Contents) -> int:
        if contents.size_bytes != self._size_bytes:
            raise DataError(f"it has {contents.size_bytes} bytes, but the chain's steps have {self._size_bytes}")
        return self._size_bytes

    def _check(self, contents: pieces_pb2.Contents, data: memoryview) -> bytes:
        step = bytes(data)
        if compute_step_digest(step) != self._digest:
            raise DataError("the pieces do not hash to the step's digest")
        return step


class PayloadDownload:
    """A partly downloaded payload. It can be continued at the next chunk, from any server."""

    def __init__(self, update: bytes) -> None:
        self._update = update
        self._header: UpdateHeader | None = None
        self._chunks: list[bytes] = []
        self._size_bytes = 0

    @property
    def progress(self) -> int:
        """How many chunks have arrived."""
        return len(self._chunks)

    def run(self, call: Call) -> Payload:
        """Download the missing chunks and return the payload. If ``call`` fails, the received chunks are kept.

        Raises:
            DataError: If the server's answer is wrong.
            grpc.RpcError: If the stream fails.
        """
        is_resumed = bool(self._chunks)
        try:
            return self._run(call)
        except DataError:
            self._chunks = []
            self._size_bytes = 0
            if not is_resumed:
                raise
            # The wrong chunks may be those of an earlier server, so download all chunks from this one.
            return self._run(call)

    def _run(self, call: Call) -> Payload:
        """Request the missing chunks once, and return the payload after checking it against its signed header."""
        if self._header is None or len(self._chunks) < self._header.num_chunks:
            for response in call(len(self._chunks)):
                if response.WhichOneof("part") == "header":
                    self._header = self._check_header(response.header)
                else:
                    self._add_chunk(response.chunk)

        header = self._header
        chunks = tuple(self._chunks)
        if header is None or (len(chunks), self._size_bytes) != (header.num_chunks, header.size_bytes):
            raise DataError(f"the stream ends after {len(chunks)} chunks")
        if payload_root(chunks) != header.payload_root:
            raise DataError("the chunks do not hash to the root that the trainer signed")
        return Payload(header, chunks)

    def _check_header(self, data: bytes) -> UpdateHeader:
        header = decode_answer(UpdateHeader, data)
        if compute_update_id(header) != self._update or not verify_header(header):
            raise DataError("the header is not the one that the trainer signed for this update")
        if header.num_chunks > MAX_CHUNKS + 1 or header.size_bytes > MAX_MODEL_BYTES:
            raise DataError(f"a payload of {header.num_chunks} chunks and {header.size_bytes} bytes is too large")
        return header

    def _add_chunk(self, chunk: bytes) -> None:
        self._size_bytes += len(chunk)
        self._chunks.append(chunk)
        header = self._header
        if header is None or self._size_bytes > header.size_bytes or len(self._chunks) > header.num_chunks:
            raise DataError("there are more chunks than the header says")


def download_object(start: Callable[..., Iterable[Any]], timeout_s: float, max_bytes: int = MAX_OBJECT_BYTES) -> bytes:
    """Download an object whose stream cannot be resumed in the middle, such as a block or a state.

    A stream that reaches its deadline starts again with twice the time, as long as one of the last two attempts got
    further than all earlier ones. A single attempt without progress is tolerated, because data of the previous stream
    may still have occupied the link.

    Args:
        start: The function that opens the stream. It takes the keyword ``timeout``.
        timeout_s: The deadline of the first attempt.
        max_bytes: The largest size that the server may announce.

    Raises:
        DataError: If the object is too large, or not of the announced size.
        grpc.RpcError: If the stream fails, or makes no progress.
    """
    pieces_per_attempt: list[int] = []  # how many full pieces each attempt received

    def count(responses: Iterable[Any]) -> Iterator[Any]:
        for response in responses:
            if len(response.piece) == PIECE_BYTES:
                pieces_per_attempt[-1] += 1
            yield response

    while True:
        pieces_per_attempt.append(0)
        try:
            return read_pieces(count(start(timeout=timeout_s)), max_bytes)
        except grpc.RpcError as error:
            has_progress = max(pieces_per_attempt[-2:]) > max(pieces_per_attempt[:-2], default=0)
            if error.code() not in _TOO_SLOW or not has_progress:
                raise
        timeout_s *= 2


def read_pieces(responses: Iterable[Any], max_bytes: int = MAX_OBJECT_BYTES) -> bytes:
    """Return the joined pieces of a stream.

    Raises:
        DataError: If their size is above ``max_bytes``, or not as announced.
    """
    size_bytes = -1  # until the stream announces its size; any piece before that is then too much
    data = bytearray()
    for response in responses:
        if response.WhichOneof("part") == "contents":
            size_bytes = response.contents.size_bytes
            if size_bytes > max_bytes:
                raise DataError(f"{size_bytes} bytes are above the {max_bytes} that are accepted")
        else:
            data += response.piece
            if len(data) > size_bytes:
                raise DataError("the stream has more bytes than announced")

    if len(data) != size_bytes:
        raise DataError(f"the stream ends after {len(data)} bytes")
    return bytes(data)


def decode_answer(cls: type[T], data: bytes) -> T:
    """Decode bytes from a server.

    Raises:
        DataError: If they are not the canonical encoding of a ``cls``.
    """
    try:
        return decode(cls, data)
    except RemoteProtocolError as error:
        raise DataError(f"the bytes are not a {cls.__name__} ({error})") from error
