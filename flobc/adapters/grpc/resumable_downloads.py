"""Resumable downloads. Data that does not match the requested digest never leaves this module."""

import threading
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any

import grpc
import numpy as np

from flobc.adapters.grpc.generated import pieces_pb2
from flobc.adapters.grpc.streaming import MAX_OBJECT_BYTES, PIECE_BYTES, count_pieces
from flobc.errors import DataError, RemoteProtocolError
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.ports.ledger_client import OnPiece
from flobc.ports.stores import MAX_MODEL_BYTES, Payload
from flobc.protocol.encoding import decode
from flobc.protocol.genesis import MAX_CHUNKS
from flobc.protocol.merkle import compute_step_digest, payload_root
from flobc.protocol.messages import UpdateHeader, compute_update_id, verify_header

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector


Call = Callable[[int], Iterable[Any]]
"""A function that starts a stream at the given piece or chunk."""


def ignore_piece(_index: int, _piece: memoryview) -> None:
    """Do nothing with a piece that is not checked yet."""


class Download[T](ABC):
    """A partly downloaded value, which any server can continue.

    Attributes:
        received_bytes: How much of it has arrived.
    """

    received_bytes: int

    @abstractmethod
    def run(self, call: Call) -> T:
        """Request the missing parts once, and return the checked value. If ``call`` fails, the received ones are kept.

        Raises:
            DataError: If the answer is wrong.
            grpc.RpcError: If the stream fails.
        """


class Downloads[T]:
    """The downloads of one value, one for each server, so that a liar's parts spoil only its own. Thread-safe.

    Only the download of a server that has become unreachable passes to another server.
    """

    def __init__(self, create: Callable[[], Download[T]]) -> None:
        self._create = create
        self._lock = threading.Lock()
        self._by_address: dict[str, Download[T]] = {}
        self._inherited: set[str] = set()  # the servers whose download has parts of another server
        self._unreachable: set[str] = set()
        self._earlier_bytes: Counter[str] = Counter()  # what a server has sent, minus what its download has

    def count_bytes(self, address: str) -> int:
        """Return how many bytes a server has sent."""
        with self._lock:
            return self._count_held(address) + self._earlier_bytes[address]

    def run(self, address: str, call: Call) -> T:
        """Download the missing parts from one server, and return the checked value.

        Raises:
            DataError: If the server's answer is wrong.
            grpc.RpcError: If its stream fails, or brings nothing before its deadline.
        """
        while True:
            download = self._assign(address)
            bytes_before = download.received_bytes
            try:
                return download.run(call)
            except DataError:
                with self._lock:
                    self._replace(address, self._create())
                if address not in self._inherited:
                    raise
                self._inherited.remove(address)  # the wrong parts may be the other server's, so begin again
            except grpc.RpcError as error:
                self._record_failure(address, error.code())

                # A long download can outlast a stream's deadline, so it resumes as long as it makes progress.
                has_progressed = download.received_bytes != bytes_before
                if error.code() is not grpc.StatusCode.DEADLINE_EXCEEDED or not has_progressed:
                    raise

    def _record_failure(self, address: str, code: grpc.StatusCode) -> None:
        with self._lock:
            if code is grpc.StatusCode.UNAVAILABLE:
                self._unreachable.add(address)
            elif code is grpc.StatusCode.NOT_FOUND:
                # With this status, a ledger withdraws pieces that it could not check. They do not count as progress,
                # because a liar could otherwise keep a client retrying for ever.
                self._by_address[address] = self._create()

    def _assign(self, address: str) -> Download[T]:
        """Return a server's download. A new server inherits the largest download of an unreachable server, if any."""
        with self._lock:
            self._unreachable.discard(address)
            if address in self._by_address:
                return self._by_address[address]

            donor = max(self._unreachable, key=self._count_held, default=None)
            if donor is None or not self._count_held(donor):
                self._by_address[address] = self._create()
            else:
                self._replace(address, self._by_address[donor])
                self._replace(donor, self._create())
                self._inherited.add(address)
            return self._by_address[address]

    def _count_held(self, address: str) -> int:
        return self._by_address[address].received_bytes if address in self._by_address else 0

    def _replace(self, address: str, download: Download[T]) -> None:
        self._earlier_bytes[address] += self._count_held(address) - download.received_bytes
        self._by_address[address] = download


class PieceDownload[T](Download[T]):
    """A partly downloaded model or step. ``on_piece`` gets each piece, in memory that is not written again."""

    def __init__(self, digest: bytes, on_piece: OnPiece = ignore_piece) -> None:
        self.received_bytes = 0
        self._digest = digest
        self._on_piece = on_piece
        self._contents: Any = None
        self._data = memoryview(b"")
        self._next_piece = 0

    @abstractmethod
    def _read_size(self, contents: Any) -> int:
        """Return the size in bytes that a stream announces, or raise DataError if it cannot be the right one."""

    @abstractmethod
    def _check(self, contents: Any, data: memoryview) -> T:
        """Return the value that the pieces encode, or raise DataError if it has another digest."""

    def run(self, call: Call) -> T:
        """Request the missing pieces once, and return the checked value. A stream first announces its contents."""
        if not self._is_complete():
            for index, response in enumerate(call(self._next_piece)):
                if index == 0:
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
        self._on_piece(self._next_piece, room)
        self._next_piece += 1
        self.received_bytes += len(piece)


class ModelDownload(PieceDownload["Vector"]):
    """A partly downloaded model, a vector of shape (D,) with at most ``max_bytes``."""

    def __init__(self, digest: bytes, max_bytes: int) -> None:
        super().__init__(digest)
        self._max_bytes = max_bytes

    def _read_size(self, contents: pieces_pb2.ModelContents) -> int:
        num_chunks = -(-contents.size // contents.chunk_size) if contents.chunk_size else 0  # rounded up
        size_bytes = 4 * contents.size  # in float32
        if contents.digest != self._digest or not 1 <= num_chunks <= MAX_CHUNKS or size_bytes > self._max_bytes:
            raise DataError(f"a model of {contents.size} coordinates in {num_chunks} chunks is not the requested one")
        return size_bytes

    def _check(self, contents: pieces_pb2.ModelContents, data: memoryview) -> Vector:
        model = np.frombuffer(data, "<f4").astype(np.float32, copy=False)
        if compute_model_digest(model, contents.chunk_size) != self._digest:
            raise DataError("the pieces do not hash to the model's digest")
        return model


class StepDownload(PieceDownload[bytes]):
    """A partly downloaded step of a chain whose steps have ``size_bytes``."""

    def __init__(self, digest: bytes, size_bytes: int, on_piece: OnPiece = ignore_piece) -> None:
        super().__init__(digest, on_piece)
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


class PayloadDownload(Download[Payload]):
    """A partly downloaded payload."""

    def __init__(self, update: bytes) -> None:
        self.received_bytes = 0
        self._update = update
        self._header: UpdateHeader | None = None
        self._chunks: list[bytes] = []

    def run(self, call: Call) -> Payload:
        """Request the missing chunks once, and return the payload after checking it against its signed header."""
        if not self._is_complete():
            for index, response in enumerate(call(len(self._chunks))):
                if index == 0:
                    self._header = self._check_header(response.header)
                else:
                    self._add_chunk(response.chunk)

        header = self._header
        chunks = tuple(self._chunks)
        if header is None or (len(chunks), self.received_bytes) != (header.num_chunks, header.size_bytes):
            raise DataError(f"the stream ends after {len(chunks)} chunks")
        if payload_root(chunks) != header.payload_root:
            raise DataError("the chunks do not hash to the root that the trainer signed")
        return Payload(header, chunks)

    def _is_complete(self) -> bool:
        return self._header is not None and len(self._chunks) >= self._header.num_chunks

    def _check_header(self, data: bytes) -> UpdateHeader:
        header = decode_answer(UpdateHeader, data)
        if compute_update_id(header) != self._update or not verify_header(header):
            raise DataError("the header is not the one that the trainer signed for this update")
        if header.num_chunks > MAX_CHUNKS + 1 or header.size_bytes > MAX_MODEL_BYTES:
            raise DataError(f"a payload of {header.num_chunks} chunks and {header.size_bytes} bytes is too large")
        return header

    def _add_chunk(self, chunk: bytes) -> None:
        self.received_bytes += len(chunk)
        self._chunks.append(chunk)
        header = self._header
        if header is None or self.received_bytes > header.size_bytes or len(self._chunks) > header.num_chunks:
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
            if error.code() is not grpc.StatusCode.DEADLINE_EXCEEDED or not has_progress:
                raise
        timeout_s *= 2


def read_pieces(responses: Iterable[Any], max_bytes: int = MAX_OBJECT_BYTES) -> bytes:
    """Return the joined pieces of a stream.

    Raises:
        DataError: If their size is above ``max_bytes``, or not as announced.
    """
    parts = iter(responses)
    first = next(parts, None)
    if first is None or first.WhichOneof("part") != "contents":
        raise DataError("the stream does not announce its size")
    size_bytes = first.contents.size_bytes
    if size_bytes > max_bytes:
        raise DataError(f"{size_bytes} bytes are above the {max_bytes} that are accepted")

    # Only whole pieces count, because a server could send tiny ones for ever.
    data = bytearray()
    for response in parts:
        if len(data) == size_bytes or len(response.piece) != min(PIECE_BYTES, size_bytes - len(data)):
            raise DataError("the stream has other pieces than announced")
        data += response.piece

    if len(data) != size_bytes:
        raise DataError(f"the stream ends after {len(data)} bytes")
    return bytes(data)


def decode_answer[T](cls: type[T], data: bytes) -> T:
    """Decode bytes from a server.

    Raises:
        DataError: If they are not the canonical encoding of a ``cls``.
    """
    try:
        return decode(cls, data)
    except RemoteProtocolError as error:
        raise DataError(f"the bytes are not a {cls.__name__} ({error})") from error
