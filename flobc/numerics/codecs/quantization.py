"""Dense codecs: ``float32`` is exact; ``int16`` uses a power-of-two unit per block (AGG-11, AGG-12).

A block of neighbouring coordinates shares one exponent byte e. It is the smallest e for which all coordinates of the
block are below 2^(e - 127) in magnitude. So a block can hold numbers of any size, and decoding is exact. The same
values always have the same encoding, and receivers reject all other bytes.
"""

import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import isqrt
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from flobc.errors import LocalProtocolError, PayloadFault
from flobc.numerics.flat_vectors import MAX_NORM, NO_MODEL, NO_SUM, NORM_BITS, NOTHING, SMALLEST, Sum, find_fault
from flobc.numerics.numba_support import Float32s, Int64s, array_at, get_address, kernel, view_part

type Squares = npt.NDArray[np.uint64]
"""Sums of squared 15-bit mantissas, uint64[chunks, 256]. Column e is the sum over all blocks with the exponent e."""
type Ranges = Sequence[tuple[int, int]]
"""The coordinates ``[start, stop)`` of each chunk."""

MIN_EXPONENT = 33
LARGEST_EXPONENT = 254
"""Allowed exponents of a block, unless all its values are 0.

In this range, the unit is a normal number and no value is too large.
"""
LARGEST_PATTERN = np.int32(LARGEST_EXPONENT << 23)
MIN_PATTERN = np.int32((MIN_EXPONENT - 1) << 23)
"""2^127 and 2^-95 as the bits of a float32. A block with a number outside is rejected, or encoded as 0."""
_BITS = 15
"""The bits of a mantissa, without its sign."""


def make_squares(chunks: int) -> Squares:
    """Return an array for the sums of squares of this number of chunks, filled with 0."""
    return np.zeros((chunks, 256), np.uint64)


def compute_norm(parts: Squares) -> int:
    """Return the norm of an update from the squares of its chunks (AGG-8).

    Raises:
        PayloadFault: The norm does not fit into a header (``out_of_range``).
    """
    squares = parts[0] if len(parts) == 1 else parts.sum(axis=0)
    total = sum(int(squares[exponent]) << (2 * exponent) for exponent in squares.nonzero()[0].tolist())

    # A mantissa's unit is 2^(e - 142).
    norm = isqrt(total) >> (142 - NORM_BITS)
    if norm > MAX_NORM:
        raise PayloadFault("out_of_range", f"the norm is {norm / 2.0**NORM_BITS:g}, but it must be below 2^40")
    return norm


class EncoderInput(NamedTuple):
    """The numbers to encode: ``vector`` - ``base`` + ``rest`` (float32[D] each). An empty ``base`` or ``rest`` is 0.

    ``rest`` is the rounding error of the previous update. The codec replaces it by the new one.
    """

    vector: Float32s
    base: Float32s
    rest: Float32s

    def cut(self, start: int, stop: int) -> EncoderInput:
        """Return the part with the coordinates ``[start, stop)``."""
        return EncoderInput(self.vector[start:stop], self.base[start:stop], self.rest[start:stop])

    def compute(self) -> Float32s:
        """Return the numbers as a new array; subnormal numbers become 0."""
        with np.errstate(over="ignore", invalid="ignore"):
            values = self.vector - self.base if len(self.base) else self.vector.copy()
            if len(self.rest):
                values += self.rest
        values[np.abs(values) < SMALLEST] = 0
        return values

    def explain_fault(self) -> PayloadFault:
        """Return why a kernel could not encode these numbers."""
        return find_fault(self.compute()) or PayloadFault("out_of_range", "a value with its residual is too large")


def locate_chunks(
    chunks: Sequence[bytes | bytearray], ranges: Ranges, vectors: Sequence[Float32s], count_bytes: Callable[[int], int]
) -> Int64s:
    """Return where kernels find the chunks: one row each, with the address, the first coordinate and their number.

    Kernels check no bounds, so this function does.

    Args:
        chunks: The encoded chunks, or the memory for them.
        ranges: The coordinates of each chunk.
        vectors: All arrays that the kernel will index with these coordinates. Empty ones are ignored.
        count_bytes: Returns the size of this many encoded coordinates.

    Raises:
        LocalProtocolError: A range exceeds its chunk, or one of the vectors.
    """
    size = min((len(vector) for vector in vectors if len(vector)), default=sys.maxsize)

    places = []
    for data, (start, stop) in zip(chunks, ranges, strict=True):
        if not 0 <= start <= stop <= size or len(data) < count_bytes(stop - start):
            raise LocalProtocolError("AGG-10", f"coordinates {start} to {stop}", f"{size}, and {len(data)} bytes")
        places.append((get_address(data), start, stop - start))
    return np.array(places, np.int64).reshape(-1, 3)


@dataclass(frozen=True)
class BlockCodec:
    """A codec in which the coordinates of a block share one unit.

    An encoded chunk contains all mantissas, and then one exponent byte per block.

    The codec encodes only the trained coordinates of a chunk. Each chunk is encoded independently of the others. One
    call handles several chunks, because a thread waits for the interpreter's lock after each call of a kernel.

    ``encode`` and ``decode`` both add the decoded numbers to ``decoded``, and their squares to ``squares``. So the
    candidate and the norm can be computed without reading the update again. If a codec has ``error_feedback``, a sender
    by default adds what one update left out to its next update.
    """

    name: str = "int16"
    block: int = 256
    error_feedback: bool = False

    def count_bytes(self, count: int) -> int:
        """Return the size of ``count`` encoded coordinates in bytes, exponents included."""
        return 2 * count + -(-count // self.block)

    def encode(self, encoder_input: EncoderInput, ranges: Ranges, decoded: Sum, squares: Squares) -> list[bytes]:
        """Return one chunk for each range of coordinates.

        Args:
            encoder_input: The numbers to encode. Their ``rest`` is replaced by the new rounding error.
            ranges: The coordinates of each chunk.
            decoded: Receives the numbers that receivers will decode.
            squares: Receives the squares of these numbers, one row for each chunk.

        Raises:
            PayloadFault: A number is not allowed in an update (``non_finite`` or ``out_of_range``).
        """
        chunks = [bytearray(self.count_bytes(stop - start)) for start, stop in ranges]
        located_chunks = self._locate(chunks, ranges, (*encoder_input, decoded.out, decoded.model))
        faulty_index = _encode_chunks(encoder_input, located_chunks, decoded, squares, np.empty(self.block, np.float32))
        if faulty_index >= 0:
            raise encoder_input.cut(*ranges[faulty_index]).explain_fault()
        return [bytes(chunk) for chunk in chunks]

    def decode(self, chunks: Sequence[bytes], ranges: Ranges, decoded: Sum, squares: Squares) -> None:
        """Decode the start of each chunk.

        Args:
            chunks: The encoded chunks, whose lengths the caller has checked.
            ranges: Where the numbers of each chunk go in ``decoded``.
            decoded: Receives the numbers.
            squares: Receives the squares of these numbers, one row for each chunk.

        Raises:
            PayloadFault: A block is not in its one valid form (``bad_encoding``).
        """
        chunks = [bytes(data) for data in chunks]  # this copies only views, which may not be aligned
        fault_code = _decode_chunks(self._locate(chunks, ranges, (decoded.out, decoded.model)), decoded, squares)
        if fault_code >= 0:
            block, exponent = divmod(fault_code, 256)
            raise PayloadFault(
                "bad_encoding",
                f"block {block} of an {self.name} chunk, with exponent {exponent}, is not in shortest form; "
                f"the exponent must be 0 or from {MIN_EXPONENT} to {LARGEST_EXPONENT}",
            )

    def _locate(self, chunks: Sequence[bytes | bytearray], ranges: Ranges, vectors: Sequence[Float32s]) -> _Chunks:
        return _Chunks(locate_chunks(chunks, ranges, vectors, self.count_bytes), self.block)


INT16 = BlockCodec()


class _Chunks(NamedTuple):
    """Encoded chunks as kernels see them. A row of ``places`` is an address, the first coordinate, and their number."""

    places: Int64s
    block: int


# The loops below compute with 32 bits, so that a vector register holds as many numbers as possible. Each result is
# cast, because numba would otherwise widen int32 arithmetic to int64. All loops over a block start at 0, because
# compilers can then vectorise them. A block stays in the first-level cache until it is encoded and decoded again.


@kernel
def _open_chunk(chunks: _Chunks, index: int) -> tuple[int, npt.NDArray[np.int16], npt.NDArray[np.uint8]]:
    """Return the first coordinate of a chunk, its mantissas and its exponents."""
    address = chunks.places[index, 0]
    count = chunks.places[index, 2]
    exponents = array_at(address + 2 * count, -(-count // chunks.block), np.uint8)
    return chunks.places[index, 1], array_at(address, count, np.int16), exponents


@kernel
def _encode_chunks(
    encoder_input: EncoderInput, chunks: _Chunks, decoded: Sum, squares: Squares, memory: Float32s
) -> int:
    """Quantise ``encoder_input`` block by block, and write the mantissas and exponents to ``chunks``.

    The quantised numbers are also added to ``decoded`` and their squares to ``squares``, and their rounding errors
    become the new residual. ``memory`` is working memory for one block.

    Returns:
        The index of the first chunk with a value that is not allowed in an update, or -1 if there is none.
    """
    block = chunks.block
    limit = np.int32((1 << _BITS) - 1)

    for index in range(len(chunks.places)):
        first, mantissas, exponents = _open_chunk(chunks, index)
        for block_index in range(len(exponents)):
            start = first + block_index * block
            length = min(block, len(mantissas) - block_index * block)
            values = view_part(memory, 0, length)
            block_mantissas = view_part(mantissas, block_index * block, length)

            peak = _load_block(encoder_input, start, values)
            if peak >= LARGEST_PATTERN:
                return index
            # A float32 has its exponent above bit 23. The block's exponent is one more, or 0 for a block of zeros.
            exponent = np.int32((peak >> 23) + 1 if peak >= MIN_PATTERN else 0)

            # The scale is 2^(15 + 127 - exponent). A float32 stores this power plus 127.
            scale = np.int32((_BITS + 254 - exponent) << 23 if exponent else 0).view(np.float32)
            for i in range(length):
                # Rounding up may reach 2^15, which does not fit. It is clamped, so the block keeps its exponent.
                block_mantissas[i] = min(max(np.int32(np.rint(values[i] * scale)), np.int32(-limit)), limit)
            exponents[block_index] = exponent

            squares[index, exponent] += _sum_squares(block_mantissas)
            unit = _get_unit(exponent)
            residual = view_part(encoder_input.rest, start, length)
            _add_block(block_mantissas, unit, decoded, start)
            for i in range(len(residual)):
                residual[i] = values[i] - np.float32(block_mantissas[i]) * unit
    return -1


@kernel
def _load_block(encoder_input: EncoderInput, start: int, values: Float32s) -> np.int32:
    """Fill ``values`` with ``vector - base + rest`` from ``start`` on. Return the bits of their largest magnitude."""
    length = len(values)
    peak = np.int32(0)
    vector = view_part(encoder_input.vector, start, length)
    base = view_part(encoder_input.base, start, length)
    residual = view_part(encoder_input.rest, start, length)

    for i in range(length):  # the compiler makes one loop for each combination of the two conditions
        value = vector[i] - base[i] if len(base) else vector[i]
        value = value + residual[i] if len(residual) else value
        values[i] = value
        # Without their signs, the bits of floats are in the same order as the floats. NaN is above all numbers.
        peak = max(peak, np.int32(np.float32(value).view(np.int32) & np.int32(0x7FFFFFFF)))
    return peak


@kernel
def _decode_chunks(chunks: _Chunks, decoded: Sum, squares: Squares) -> int:
    """Decode all chunks block by block, and add their numbers to ``decoded`` and their squares to ``squares``.

    Returns:
        -1 if all blocks are valid. Otherwise 256 b + e, where b is the first block of a chunk that is not in its
        shortest form, and e is its exponent.
    """
    block = chunks.block
    for index in range(len(chunks.places)):
        first, mantissas, exponents = _open_chunk(chunks, index)
        for block_index in range(len(exponents)):
            values = view_part(mantissas, block_index * block, min(block, len(mantissas) - block_index * block))
            exponent = np.int32(exponents[block_index])

            # In the shortest form, the largest mantissa has its highest bit set, or else the whole block is 0.
            combined_bits = np.uint16(0)
            for i in range(len(values)):
                combined_bits = np.uint16(combined_bits | np.uint16(abs(np.int32(values[i]))))
            is_allowed = MIN_EXPONENT <= exponent <= LARGEST_EXPONENT
            if not (is_allowed and combined_bits >> (_BITS - 1) == 1 if exponent else combined_bits == 0):
                return 256 * block_index + int(exponent)

            squares[index, exponent] += _sum_squares(values)
            _add_block(values, _get_unit(exponent), decoded, first + block_index * block)
    return -1


@kernel
def _sum_squares(mantissas: npt.NDArray[np.int16]) -> np.uint64:
    """Return the sum of a block's squared mantissas.

    Each mantissa is multiplied with its lower and its upper byte separately, so that 32 bits are enough for 256 values.
    """
    low = np.int32(0)
    high = np.int32(0)
    for i in range(len(mantissas)):
        value = np.int32(mantissas[i])
        low = np.int32(low + np.int32(value * np.int32(value & 255)))
        high = np.int32(high + np.int32(value * np.int32(value >> 8)))
    return np.uint64((np.int64(high) << 8) + low)


@kernel
def _get_unit(exponent: np.int32) -> np.float32:
    """Return the unit of a block's mantissas, 2^(exponent - 142), by setting the exponent's bits directly."""
    shift = exponent - _BITS if exponent > 0 else 0
    return np.int32(shift << 23).view(np.float32)


@kernel
def _add_block(mantissas: npt.NDArray[np.int16], unit: np.float32, decoded: Sum, start: int) -> None:
    """Add the numbers of a block that begins at ``start`` to ``decoded``."""
    out = view_part(decoded.out, start, len(mantissas))
    model = view_part(decoded.model, start, len(mantissas))
    for i in range(len(out)):
        value = np.float32(mantissas[i]) * unit
        out[i] = model[i] + value * decoded.scale if len(model) else value


@dataclass(frozen=True)
class Float32Codec:
    """Four bytes per coordinate; exact, except that subnormal numbers become 0."""

    name: str = "float32"
    error_feedback: bool = False

    def count_bytes(self, count: int) -> int:
        """Return the size of ``count`` encoded coordinates in bytes."""
        return 4 * count

    def encode(self, encoder_input: EncoderInput, ranges: Ranges, decoded: Sum, squares: Squares) -> list[bytes]:
        """Encode each range as one chunk."""
        chunks = []
        for index, (start, stop) in enumerate(ranges):
            values = encoder_input.cut(start, stop).compute()
            chunks.append(encode_floats(values))
            encoder_input.rest[start:stop] = 0
            _add_as_int16(values, decoded.cut(start, stop), squares[index:])
        return chunks

    def decode(self, chunks: Sequence[bytes], ranges: Ranges, decoded: Sum, squares: Squares) -> None:
        """Decode the chunks, and add the same numbers to ``squares`` as ``int16`` would for these values (AGG-8).

        Raises:
            PayloadFault: A number is not allowed in an update (``non_finite`` or ``out_of_range``).
        """
        for index, (start, stop) in enumerate(ranges):
            values = decode_floats(memoryview(chunks[index])[: self.count_bytes(stop - start)])
            _add_as_int16(values, decoded.cut(start, stop), squares[index:])


def _add_as_int16(values: Float32s, decoded: Sum, squares: Squares) -> None:
    """Add exact values to ``decoded``, and the squares of their ``int16`` encoding to ``squares``."""
    decoded.add(values)
    INT16.encode(EncoderInput(values, NO_MODEL, NOTHING), [(0, len(values))], NO_SUM, squares)


def encode_floats(values: Float32s) -> bytes:
    """Return float32 numbers as bytes.

    Raises:
        PayloadFault: A number is not allowed in an update (``non_finite`` or ``out_of_range``).
    """
    _require_update(values)
    return values.astype("<f4", copy=False).tobytes()


def decode_floats(data: memoryview) -> Float32s:
    """Return the numbers in the result of ``encode_floats``.

    Raises:
        PayloadFault: A number is not allowed in an update (``non_finite`` or ``out_of_range``).
    """
    values = np.require(np.frombuffer(data, "<f4"), np.float32, ["C", "A"])
    _require_update(values)
    return values


def _require_update(values: Float32s) -> None:
    fault = find_fault(values)
    if fault is not None:
        raise fault
