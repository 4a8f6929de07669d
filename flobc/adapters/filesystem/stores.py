"""Payloads, models, steps, blocks and seals as files. Run directories and exports use the same names and formats."""

import fcntl
import os
import weakref
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, TYPE_CHECKING, ClassVar

from flobc.adapters.filesystem.atomic_files import RecycledFiles, measure_open, read_regular, write_atomically
from flobc.errors import DataError, RemoteProtocolError
from flobc.old_formats.layouts import decode_stored, get_class
from flobc.ports.stores import MAX_MODEL_BYTES, LazyChunks, LazyVector, Payload, require_sealing
from flobc.protocol.blocks import Block, compute_header_digest
from flobc.protocol.consensus.state_machine import MAX_RECORD_BYTES
from flobc.protocol.encoding import decode, encode
from flobc.protocol.messages import Seal, UpdateHeader, decode_record, encode_record, get_record_type
from flobc.protocol.versions import PROTOCOL_VERSION

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector

_MODEL_SUFFIX = ".model"
_HEADER_TYPE = bytes([get_record_type(UpdateHeader)])
_SMALL_BYTES = 1 << 19
"""A payload below this size is read at once and then cut into chunks. For larger ones, this copy takes too long."""
_LARGE_BYTES = 1 << 24
"""The chunks of a payload of at least this size are read only when they are needed."""

MAX_BLOCK_BYTES = 1 << 28
"""Longest file of a block. Its body holds update headers and votes, which should take about 64 KiB per round."""


def get_block_name(height: int) -> str:
    """Return the name of a block's file."""
    return f"{height:08d}.block"


def get_payload_name(update: bytes) -> str:
    """Return the name of a payload's file."""
    return f"{update.hex()}.payload"


def get_model_name(digest: bytes) -> str:
    """Return the name of a model's file."""
    return f"{digest.hex()}{_MODEL_SUFFIX}"


def encode_payload(payload: Payload) -> list[bytes]:
    """Return the parts of a payload's file: the header's record and the chunks, each preceded by its length."""
    pieces: list[bytes] = []
    for part in (encode(payload.header, _HEADER_TYPE), *payload.chunks):
        pieces += [len(part).to_bytes(4, "big"), part]
    return pieces


def decode_payload(data: bytes, update: bytes, name: object, version: int = PROTOCOL_VERSION) -> Payload:
    """Decode the file of an update's payload.

    Args:
        data: The file's contents, as ``encode_payload`` makes them.
        update: The id of the expected update. Only a large file is checked against it.
        name: What messages call the file.
        version: The protocol version of the update's chain.

    Raises:
        DataError: If the file is damaged.
    """
    chunks_start = 4 + int.from_bytes(data[:4], "big")  # the file begins with the header's length, in 4 bytes
    is_large = len(data) >= _LARGE_BYTES  # for a small file, computing the update's id would take too long
    header = _decode_header(data[4:chunks_start], name, update if is_large else None, version)

    places = _find_chunks(lambda offset: data[offset : offset + 4], chunks_start, len(data), header, name)
    return Payload(header, tuple(data[offset : offset + length] for length, offset in places))


def _decode_header(data: bytes, name: object, update: bytes | None, version: int) -> UpdateHeader:
    """Decode the update header at the start of a payload's file. It must be the header of ``update``, if given."""
    if not data.startswith(_HEADER_TYPE):
        raise DataError(f"The payload file {name} does not begin with an update header; fetch it again.")
    try:
        header = decode(get_class(UpdateHeader, version), data, start=len(_HEADER_TYPE))
    except RemoteProtocolError as error:
        raise DataError(f"The payload file {name} is damaged ({error}); fetch it again.") from error

    if update is not None and header.update_id != update:
        raise DataError(f"The payload file {name} belongs to update {header.update_id.hex()[:12]}; fetch it again.")
    return header


def _find_chunks(
    read_length: Callable[[int], bytes], start: int, end: int, header: UpdateHeader, name: object
) -> list[tuple[int, int]]:
    """Return the length and the offset of each chunk in a payload's file. Each chunk follows its 4-byte length.

    Args:
        read_length: The function that returns the 4 bytes at an offset of the file.
        start: The offset of the first chunk's length.
        end: The size of the file.
        header: The update's header, which gives the number of chunks and their total size.
        name: What messages call the file.

    Raises:
        DataError: If the chunks do not fit the file's size.
    """
    # Check the length first. A malicious file of zeros would otherwise fill the memory with millions of empty chunks.
    expected_bytes = start + 4 * header.num_chunks + header.size_bytes
    if end != expected_bytes:
        raise DataError(f"The payload file {name} has {end} bytes instead of {expected_bytes}; fetch it again.")

    places: list[tuple[int, int]] = []
    while start < end:
        length = int.from_bytes(read_length(start), "big")
        places.append((length, start + 4))
        start += 4 + length
    if start > end:
        raise DataError(f"The payload file {name} ends in the middle of a chunk; fetch it again.")
    return places


def decode_block(data: bytes, name: object, version: int = PROTOCOL_VERSION) -> Block:
    """Decode a block's file of this protocol version. ``name`` is what messages call it.

    Raises:
        DataError: If it is damaged.
    """
    try:
        return decode_stored(Block, data, version)
    except RemoteProtocolError as error:
        raise DataError(f"The block file {name} is damaged ({error}); replace it with an intact copy.") from error


def encode_model(model: Vector) -> memoryview:
    """Return the contents of a model's file: its coordinates as little-endian float32."""
    import numpy as np  # noqa: PLC0415 - as in decode_model

    return np.ascontiguousarray(model, "<f4").data.cast("B")  # this also reads a residual that lies on a device


def decode_model(data: bytes | memoryview, name: object) -> Vector:
    """Decode a model's file to a vector of shape (D,). ``name`` is what messages call the file.

    Raises:
        DataError: If it ends in the middle of a number.
    """
    _require_whole_numbers(len(data), name)
    import numpy as np  # noqa: PLC0415 - verifying a chain needs only a model's bytes

    return np.frombuffer(data, dtype="<f4").astype(np.float32)


def _require_whole_numbers(size_bytes: int, name: object) -> None:
    if size_bytes % 4:
        raise DataError(f"The model file {name} ends in the middle of a number; replace it with an intact copy.")


def _read_header(file: IO[bytes], name: object, update: bytes | None, version: int) -> UpdateHeader:
    """Read the header at the start of a payload's file; see ``_decode_header``."""
    length = int.from_bytes(file.read(4), "big")
    return _decode_header(file.read(min(length, MAX_RECORD_BYTES)), name, update, version)


class StoredChunks(LazyChunks):
    """The chunks of a large payload, which are read from its file one by one.

    The file stays open and locked, so its contents do not change, even if the payload is deleted.

    Args:
        file: The payload's file, at the start of its first chunk. The caller may close it.
        header: The update's header, which gives the number and size of the chunks.
        name: What messages call the file.

    Raises:
        DataError: If the file is damaged.
    """

    def __init__(self, file: IO[bytes], header: UpdateHeader, name: object) -> None:
        descriptor = file.fileno()
        end = os.fstat(descriptor).st_size
        self._places = _find_chunks(lambda offset: os.pread(descriptor, 4, offset), file.tell(), end, header, name)
        self._descriptor = os.dup(descriptor)
        weakref.finalize(self, os.close, self._descriptor)

    def __len__(self) -> int:
        return len(self._places)

    def load(self, index: int) -> bytes:
        """Return the chunk with this index."""
        length, offset = self._places[index]
        return os.pread(self._descriptor, length, offset)


class StoredVector(LazyVector):
    """A vector of ``size`` numbers in a ``file``, which stays open and locked as for ``StoredChunks``."""

    def __init__(self, file: IO[bytes], size: int) -> None:
        self.size = size
        self._descriptor = os.dup(file.fileno())
        weakref.finalize(self, os.close, self._descriptor)

    def read(self, start: int, count: int) -> bytes:
        """Return at most ``count`` bytes of the file, from byte ``start`` on."""
        return os.pread(self._descriptor, count, start)


class FilePayloads:
    """One file per update: the header's record and the chunks, each preceded by its length.

    With ``fsync=False``, a power failure may damage the newest files. Use ``fsync=False`` only if payloads can be
    fetched again, and are checked with ``is_genuine`` when they are read. ``version`` is the chain's protocol version.
    """

    def __init__(self, directory: Path, *, fsync: bool = True, version: int = PROTOCOL_VERSION) -> None:
        self._version = version
        self._directory = directory
        self._files = RecycledFiles(directory)
        self._fsync = fsync

    def _path(self, update: bytes) -> str:
        return f"{self._directory}/{get_payload_name(update)}"  # a Path takes as long as reading a small file

    def put(self, update: bytes, payload: Payload) -> None:
        """Store a payload."""
        self._files.write(self._path(update), encode_payload(payload), fsync=self._fsync)

    def get(self, update: bytes) -> Payload | None:
        """Return a payload, or None.

        Raises:
            DataError: If its file is damaged.
        """
        path = self._path(update)
        file = self._files.open(path)
        if file is None:
            return None

        with file:
            size_bytes = measure_open(file, path, MAX_MODEL_BYTES)
            if size_bytes < _SMALL_BYTES:
                return decode_payload(file.read(size_bytes), update, path, self._version)

            header = _read_header(file, path, update, self._version)
            chunks = StoredChunks(file, header, path)
            if size_bytes < _LARGE_BYTES:
                return Payload(header, tuple(chunks[:]))  # reads all chunks now
            return Payload(header, chunks)  # each chunk is read when it is needed

    def list_headers(self) -> list[UpdateHeader]:
        """Return the headers of all stored payloads. Updates with the oldest base come first.

        Without ``fsync``, a file with a damaged header is deleted. With it, such a file raises DataError.
        """
        headers = []
        for path in self._directory.glob("*.payload"):
            try:
                file = self._files.open(path)
                if file is None:
                    continue
                with file:
                    headers.append(_read_header(file, path, None, self._version))
            except DataError:
                if self._fsync:
                    raise
                path.unlink(missing_ok=True)  # damaged by a power failure, because it was not flushed
        return sorted(headers, key=lambda header: (header.base_height, header.trainer, header.k))

    def flush(self, updates: Collection[bytes]) -> None:
        """Wait until these payloads are on the disk, if stored."""
        self._files.flush(map(self._path, updates))

    def drop(self, updates: Collection[bytes]) -> None:
        """Delete these payloads, if stored."""
        for update in updates:
            self._files.drop(self._path(update))


class _DigestFiles:
    """One file per value, named by its digest. Files longer than ``limit_bytes`` are not read.

    With ``fsync=False``, a power failure may leave other contents in the newest files.
    """

    suffix: ClassVar[str]

    def __init__(self, directory: Path, limit_bytes: int = MAX_MODEL_BYTES, *, fsync: bool = True) -> None:
        self._directory = directory
        self._limit_bytes = limit_bytes
        self._fsync = fsync
        self._files = RecycledFiles(directory)

    def _path(self, digest: bytes) -> Path:
        return self._directory / f"{digest.hex()}{self.suffix}"

    def has(self, digest: bytes) -> bool:
        """Return whether a value is stored."""
        return self._path(digest).is_file()

    def flush(self, digests: Collection[bytes]) -> None:
        """Wait until these values are on the disk, if stored."""
        self._files.flush(map(self._path, digests))

    def keep_only(self, digests: frozenset[bytes]) -> None:
        """Delete all values except these."""
        for path in self._directory.glob(f"*{self.suffix}"):
            if bytes.fromhex(path.stem) not in digests:
                self._files.drop(path)


class FileModels(_DigestFiles):
    """One file per model: its float32 coordinates, little-endian."""

    suffix = _MODEL_SUFFIX

    def put(self, digest: bytes, model: Vector) -> None:
        """Store a model."""
        self._files.write(self._path(digest), [encode_model(model)], fsync=self._fsync)

    def get(self, digest: bytes) -> Vector | None:
        """Return a model of shape (D,), or None.

        Raises:
            DataError: If its file is truncated or too long.
        """
        import numpy as np  # noqa: PLC0415 - as in decode_model

        # Directly into the array, because a copy of a large model would double the memory.
        return self._read(digest, lambda file, size: np.fromfile(file, "<f4", size).astype(np.float32, copy=False))

    def open(self, digest: bytes) -> StoredVector | None:
        """Return a model that is read only piece by piece, or None. It fails like ``get``."""
        return self._read(digest, StoredVector)

    def _read[V](self, digest: bytes, read: Callable[[IO[bytes], int], V]) -> V | None:
        """Return what ``read`` makes of a model's open file and its number of coordinates, or None without a file."""
        path = self._path(digest)
        file = self._files.open(path)
        if file is None:
            return None

        with file:
            size_bytes = measure_open(file, path, self._limit_bytes)
            _require_whole_numbers(size_bytes, path)
            return read(file, size_bytes // 4)

    def put_pieces(self, digest: bytes, model: LazyVector) -> None:
        """Store a model of which only one piece at a time is in memory."""
        pieces = (model.read(start, _LARGE_BYTES) for start in range(0, 4 * model.size, _LARGE_BYTES))
        write_atomically(self._path(digest), pieces, fsync=self._fsync)

    def get_encoded(self, digest: bytes) -> memoryview | None:
        """Return the contents of a model's file, or None. It fails like ``get``."""
        path = self._path(digest)
        data = self._files.read(path, self._limit_bytes)
        if data is None:
            return None
        _require_whole_numbers(len(data), path)
        return memoryview(data)


class FileSteps(_DigestFiles):
    """One file per step."""

    suffix = ".step"

    def put(self, digest: bytes, step: bytes) -> None:
        """Store a step."""
        self._files.write(self._path(digest), [step], fsync=self._fsync)

    def get(self, digest: bytes) -> bytes | None:
        """Return a step, or None. The caller must check its digest."""
        return self._files.read(self._path(digest), self._limit_bytes)


def get_block_path(directory: Path, height: int) -> Path:
    """Return the path of the block at this height."""
    return directory / get_block_name(height)


def read_block(directory: Path, height: int, version: int = PROTOCOL_VERSION) -> Block | None:
    """Return the block at this height of a chain with this protocol version, or None.

    Raises:
        DataError: If its file is damaged.
    """
    path = get_block_path(directory, height)
    data = read_regular(path, MAX_BLOCK_BYTES)
    return None if data is None else decode_block(data, path, version)


def list_block_heights(directory: Path) -> list[int]:
    """Return the heights of all block files, in ascending order. Some heights may be missing."""
    return sorted(int(path.stem) for path in directory.glob("*.block") if path.stem.isdecimal())


class FileBlocks:
    """One file per certified block, named by height."""

    def __init__(self, directory: Path, genesis_header_digest: bytes) -> None:
        self._directory = directory
        self._height = 0
        self._head = genesis_header_digest
        while (block := self.get(self._height + 1)) is not None:
            self._height += 1
            self._head = compute_header_digest(block.header)

    def append(self, block: Block) -> bool:
        """Append the block if the newest block is its parent."""
        if block.header.parent != self._head or block.height != self._height + 1:
            return False
        write_atomically(get_block_path(self._directory, block.height), [encode(block)])
        self._height = block.height
        self._head = compute_header_digest(block.header)
        return True

    def get(self, height: int) -> Block | None:
        """Return the block at this height, or None.

        Raises:
            DataError: If its file is damaged.
        """
        return read_block(self._directory, height)

    @property
    def height(self) -> int:
        """The newest block's height."""
        return self._height


class FileSeals:
    """Stores each validator's last seal in a file.

    ``flush`` is called before each seal is stored. It flushes to disk what the seal relies on, such as the log.
    """

    def __init__(self, directory: Path, flush: Callable[[], None] = lambda: None) -> None:
        self._directory = directory
        self._flush = flush

    def _path(self, validator: bytes) -> Path:
        return self._directory / f"{validator.hex()}.seal"

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Context manager: lock the directory, so that no other process saves a seal."""
        self._directory.mkdir(parents=True, exist_ok=True)
        descriptor = os.open(self._directory, os.O_RDONLY | os.O_CLOEXEC)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            yield
        finally:
            os.close(descriptor)

    def save(self, seal: Seal) -> None:
        """Store the seal on disk. Call this before the seal is sent.

        Raises:
            LocalProtocolError: If the seal conflicts with the validator's last one (ROUND-15).
        """
        self._flush()
        with self._locked():
            require_sealing(seal, self.load(seal.validator))
            write_atomically(self._path(seal.validator), [encode_record(seal)])

    def load(self, validator: bytes) -> Seal | None:
        """Return a validator's last seal, or None.

        Raises:
            DataError: If its file is damaged.
        """
        path = self._path(validator)
        data = read_regular(path, MAX_RECORD_BYTES)
        if data is None:
            return None

        try:
            seal = decode_record(data)
        except RemoteProtocolError as error:
            raise DataError(f"The seal file {path} is damaged ({error}); this validator must not seal.") from error
        if not isinstance(seal, Seal):
            raise DataError(f"The file {path} has no seal. Restore the file; until then, this validator must not seal.")
        return seal
