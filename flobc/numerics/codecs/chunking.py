"""Encode whole updates into chunks, and decode them again (AGG-10)."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np

from flobc.errors import PayloadFault
from flobc.numerics.codecs.quantization import (
    INT16,
    EncoderInput,
    Ranges,
    Squares,
    compute_norm,
    decode_floats,
    encode_floats,
    make_squares,
)
from flobc.numerics.codecs.registry import Codec
from flobc.numerics.codecs.sparsification import SparseCodec
from flobc.numerics.flat_vectors import NO_MODEL, NO_SUM, NOTHING, BaseModel, Entries, Layout, Sum, UpdateSource
from flobc.numerics.handles import Model
from flobc.numerics.numba_support import Float32s, checked
from flobc.numerics.spare_arrays import allocate
from flobc.numerics.thread_pool import for_each, split_range

BATCH_COORDINATES = 1 << 21
"""Chunks with at most this many coordinates in total are encoded or decoded in one call."""


@dataclass(frozen=True)
class EncodedUpdate:
    """The result of ``encode_update``: the chunks that the sender publishes, and data that it keeps for itself."""

    chunks: tuple[bytes, ...]
    norm: int
    """Norm of the update as receivers decode it, in 2^-24."""
    residual: Model | None
    """float32[D]: what the codec left out. The sender adds it to the next update. None without error feedback."""
    digests: tuple[bytes, ...] = ()
    """``digest(chunk)`` for each chunk; empty if no ``digest`` was given."""
    candidate: Float32s | None = None
    """float32[D]: the model that validators evaluate to score this update, if requested."""


@dataclass(frozen=True)
class DecodedUpdate:
    """A decoded update with its norm in 2^-24."""

    update: Float32s
    """float32[D]: the update, or its candidate."""
    norm: int


def chunk_bounds(size: int, chunk_size: int) -> list[tuple[int, int]]:
    """Return ``[start, stop)`` of each chunk of ``chunk_size`` coordinates; the last one may be shorter."""
    return [(start, min(start + chunk_size, size)) for start in range(0, size, chunk_size)]


def count_chunk_bytes(bounds: tuple[int, int], layout: Layout, codec: Codec) -> int:
    """Return the size of an encoded chunk in bytes (AGG-10).

    The codec determines the size of trained coordinates, except for the head. Running statistics take 4 bytes each.
    """
    start, stop = bounds
    border = layout.find_border(start, stop)
    head = layout.find_head(start, stop)
    return codec.count_bytes(head - start) + INT16.count_bytes(border - head) + 4 * (stop - border)


def _split_batches(size: int, chunk_size: int) -> list[slice]:
    """Return the indices of the chunks, in batches. If several threads are available, each gets some batches."""
    _, range_size = split_range(size, chunk_size)[0]
    chunks_per_range = -(-range_size // chunk_size)
    step = max(1, min(chunks_per_range, BATCH_COORDINATES // chunk_size))

    num_chunks = -(-size // chunk_size)
    return [slice(first, first + step) for first in range(0, num_chunks, step)]


def encode_update(
    vector: Float32s,
    layout: Layout,
    codec: Codec,
    chunk_size: int,
    *,
    base: Float32s | None = None,
    residual: Float32s | None = None,
    overwrite_residual: bool = False,
    digest: Callable[[bytes], bytes] | None = None,
    base_model: BaseModel | None = None,
) -> EncodedUpdate:
    """Encode the update ``vector`` - ``base`` + ``residual`` (float32[D] each).

    Args:
        vector: The trained model, or the update itself if there is no ``base``.
        layout: Which coordinates are trained. Running statistics are always encoded as float32.
        codec: The codec for the trained coordinates.
        chunk_size: The number of coordinates in a chunk.
        base: The model from which training started.
        residual: What the codec left out of the previous update. A codec with error feedback always returns a new one;
            other codecs return one only if this is given.
        overwrite_residual: Whether the new residual takes the memory of the old one, unless that is read-only.
        digest: A function that hashes a chunk. Chunks are hashed in parallel.
        base_model: The model for the result's ``candidate``, which may overwrite ``vector``.

    Raises:
        PayloadFault: Receivers would reject this update (``non_finite`` or ``out_of_range``).
    """
    # The codec reads the old residual from this array, and writes the new one to it. An empty array means none.
    new_residual = NOTHING
    if residual is not None:
        checked(residual, np.float32, layout.size, "residual")
        new_residual = residual
        if not (overwrite_residual and residual.flags.writeable):
            new_residual = allocate(layout.size, np.float32)
            np.copyto(new_residual, residual)
    elif codec.error_feedback:
        new_residual = np.zeros(layout.size, np.float32)

    encoder_input = EncoderInput(
        vector=checked(vector, np.float32, layout.size, "vector"),
        base=NO_MODEL if base is None else checked(base, np.float32, layout.size, "base"),
        rest=new_residual,
    )
    candidate_sum = NO_SUM if base_model is None else base_model.build_sum(layout.size)
    chunks, squares = encode_chunks(encoder_input, layout, codec, chunk_size, candidate_sum)

    return EncodedUpdate(
        chunks=tuple(chunks),
        digests=tuple(for_each(chunks, digest)) if digest else (),
        norm=compute_norm(squares),
        residual=new_residual if len(new_residual) else None,
        candidate=None if base_model is None else candidate_sum.out,
    )


def encode_chunks(
    encoder_input: EncoderInput, layout: Layout, codec: Codec, chunk_size: int, decoded: Sum
) -> tuple[list[bytes], Squares]:
    """Encode a vector into chunks, in parallel, and add what receivers will decode from them to ``decoded``.

    A chunk has up to three parts: trained coordinates in the ``codec``, those of the model's head (usually its output
    layer) as ``int16``, and running statistics as float32.

    Returns:
        The chunks, and their sums of squares, from which ``compute_norm`` gives the norm.

    Raises:
        PayloadFault: A number is not allowed in an update (``non_finite`` or ``out_of_range``).
    """
    bounds = chunk_bounds(layout.size, chunk_size)
    squares = make_squares(len(bounds))

    def encode(batch: slice) -> list[bytes]:
        ranges = [(start, layout.find_head(start, stop)) for start, stop in bounds[batch]]
        chunks = codec.encode(encoder_input, ranges, decoded, squares[batch])

        # The head and the running statistics follow in the same chunk, each in its own encoding.
        for index, (start, stop) in enumerate(bounds[batch]):
            head_start = layout.find_head(start, stop)
            statistics_start = layout.find_border(start, stop)
            if head_start < statistics_start:
                chunks[index] += INT16.encode(
                    encoder_input, [(head_start, statistics_start)], decoded, squares[batch][index:]
                )[0]
            if statistics_start < stop:
                statistics = encoder_input.cut(statistics_start, stop)._replace(rest=NOTHING).compute()
                chunks[index] += encode_floats(statistics)
                decoded.cut(statistics_start, stop).add_statistics(statistics, layout.count_means(statistics_start))
        return chunks

    batches = for_each(_split_batches(layout.size, chunk_size), encode)
    return [chunk for batch in batches for chunk in batch], squares


def decode_update(
    chunks: Sequence[bytes], layout: Layout, codec: Codec, chunk_size: int, base_model: BaseModel | None = None
) -> DecodedUpdate:
    """Decode an update, and compute its norm on the way.

    Args:
        chunks: The update's chunks, in their order. They can be any bytes.
        layout: Which coordinates are trained, and which are running statistics.
        codec: The codec of the trained coordinates.
        chunk_size: The number of coordinates in a chunk.
        base_model: If given, the result is this model plus the update (the candidate), instead of the update.

    Raises:
        PayloadFault: With the code of the first invalid chunk, or ``bad_length`` if the number of chunks is wrong.
    """
    decoded = (base_model or BaseModel(NO_MODEL, shift=0)).build_sum(layout.size)
    squares = decode_chunks(chunks, layout, codec, chunk_size, decoded)
    return DecodedUpdate(decoded.out, compute_norm(squares))


def decode_chunks(chunks: Sequence[bytes], layout: Layout, codec: Codec, chunk_size: int, decoded: Sum) -> Squares:
    """Add the numbers of all chunks to ``decoded``, and return their squares.

    Raises:
        PayloadFault: A chunk is invalid, or the number of chunks is wrong.
    """
    bounds = chunk_bounds(layout.size, chunk_size)
    _require_count(chunks, bounds)

    def decode(batch: slice) -> Squares:
        targets = [start for start, _ in bounds[batch]]
        return _Decoder(layout, codec).decode(chunks[batch], bounds[batch], targets, decoded)

    return np.concatenate(for_each(_split_batches(layout.size, chunk_size), decode))


def _require_count(chunks: Sequence[bytes], bounds: Sequence[tuple[int, int]]) -> None:
    if len(chunks) != len(bounds):
        raise PayloadFault("bad_length", f"{len(chunks)} chunks, expected {len(bounds)}")


@dataclass(frozen=True)
class _Decoder:
    """Decodes whole chunks: their trained coordinates and their running statistics."""

    layout: Layout
    codec: Codec

    def decode(self, chunks: Sequence[bytes], bounds: Ranges, targets: Sequence[int], decoded: Sum) -> Squares:
        """Add the numbers of some chunks to ``decoded``, and return their squares.

        Args:
            chunks: Chunks of one update, or the same chunk of several updates.
            bounds: The coordinates that each chunk has in its update.
            targets: The index in ``decoded`` at which each chunk begins.
            decoded: Receives the numbers.

        Raises:
            PayloadFault: A chunk is invalid. For chunks of one update, it is the fault of the first invalid chunk,
                because all validators must find the same fault, whatever their batches are.
        """
        layout = self.layout
        codec = self.codec

        # Decode the chunks up to the first one with a wrong length. That fault is reported last, because a chunk before
        # it may have another fault.
        ranges = []
        for data, (start, stop), target in zip(chunks, bounds, targets, strict=True):
            if len(data) != count_chunk_bytes((start, stop), layout, codec):
                break
            ranges.append((target, target + layout.find_head(start, stop) - start))
        num_valid = len(ranges)

        squares = make_squares(len(chunks))
        codec.decode(chunks[:num_valid], ranges, decoded, squares)

        # The model's head and its running statistics have their own encodings. They are last in an update, so their
        # faults come after the codec's.
        for index, (target, head_start) in enumerate(ranges):
            start, stop = bounds[index]
            if head_start - target == stop - start:  # the chunk has neither a head nor running statistics
                continue

            remaining_bytes = memoryview(chunks[index])[codec.count_bytes(head_start - target) :]
            statistics_start = target + layout.find_border(start, stop) - start
            if head_start < statistics_start:
                INT16.decode([bytes(remaining_bytes)], [(head_start, statistics_start)], decoded, squares[index:])
            if stop > layout.trained:
                statistics = decode_floats(remaining_bytes[INT16.count_bytes(statistics_start - head_start) :])
                num_means = layout.count_means(layout.find_border(start, stop))
                decoded.cut(statistics_start, target + stop - start).add_statistics(statistics, num_means)

        if num_valid < len(chunks):
            expected = count_chunk_bytes(bounds[num_valid], layout, codec)
            raise PayloadFault(
                "bad_length", f"{codec.name} chunk of {len(chunks[num_valid])} bytes, expected {expected}"
            )
        return squares


MAX_CACHED_BYTES = 1 << 24
"""Decoded updates stay in memory if they need at most this much, because most rules read them twice."""


class EncodedSource(UpdateSource):
    """Encoded updates. Of large ones, only the chunks that are being aggregated are decoded.

    Args:
        updates: The chunks of each update.
        layout: Which coordinates are trained, and which are running statistics.
        codec: The codec of the trained coordinates.
        chunk_size: The number of coordinates in a chunk.
        cached_bytes: Decoded chunks stay in memory if all of them fit into this.

    Raises:
        PayloadFault: An update has the wrong number of chunks. Reading raises it for an invalid chunk.
    """

    def __init__(
        self,
        updates: Sequence[Sequence[bytes]],
        layout: Layout,
        codec: Codec,
        chunk_size: int,
        *,
        cached_bytes: int = MAX_CACHED_BYTES,
    ) -> None:
        self._updates = updates
        self._decoder = _Decoder(layout, codec)
        self.parts = chunk_bounds(layout.size, chunk_size)
        for chunks in updates:
            _require_count(chunks, self.parts)

        # Both are by (position of the update, index of the chunk).
        self._squares: dict[tuple[int, int], Squares] = {}
        self._decoded: dict[tuple[int, int], Float32s] = {}
        decoded_bytes = 4 * layout.size * len(updates)  # as float32
        self._caches = decoded_bytes <= cached_bytes

    def __len__(self) -> int:
        return len(self._updates)

    def read(self, index: int, positions: Sequence[int]) -> Sequence[Float32s]:
        """Return chunk ``index`` of the updates at ``positions``, decoded.

        This also records the chunks' sums of squares for ``compute_norm``, and caches the result if updates are small.
        """
        decoded = self._decoded if self._caches else {}
        undecoded_positions = [position for position in positions if (position, index) not in decoded]

        if undecoded_positions:
            start, stop = self.parts[index]
            rows = np.empty((len(undecoded_positions), stop - start), np.float32)
            squares = self._decoder.decode(
                chunks=[self._updates[position][index] for position in undecoded_positions],
                bounds=[(start, stop)] * len(undecoded_positions),
                targets=range(0, rows.size, stop - start),
                decoded=Sum(rows.reshape(-1), NO_MODEL, np.float32(1)),
            )
            for row, position in enumerate(undecoded_positions):
                decoded[position, index] = rows[row]
                self._squares[position, index] = squares[row]

        return [decoded[position, index] for position in positions]

    def read_entries(self, index: int, positions: Sequence[int]) -> Entries | None:
        """Return the sparse entries in chunk ``index`` of the updates at ``positions``.

        Return None if the caller must use ``read``: the codec is not sparse, the chunk reaches into the model's head or
        its running statistics, or a chunk has a wrong length.
        """
        layout = self._decoder.layout
        codec = self._decoder.codec
        start, stop = self.parts[index]
        if not isinstance(codec, SparseCodec) or stop > layout.trained - layout.head:
            return None

        chunks = [self._updates[position][index] for position in positions]
        if any(len(data) != count_chunk_bytes((start, stop), layout, codec) for data in chunks):
            return None  # ``read`` names the fault

        squares = make_squares(len(chunks))
        entries = codec.read_entries(chunks, [(start, stop)] * len(chunks), squares)
        for row, position in enumerate(positions):
            self._squares[position, index] = squares[row]
        return entries

    def compute_norm(self, position: int) -> int:
        """Return the norm of an update (AGG-8). This reads only chunks that no rule has read before."""
        indices = range(len(self.parts))
        for index in indices:
            if (position, index) not in self._squares:
                self.read(index, [position])
        return compute_norm(np.array([self._squares[position, index] for index in indices]))
