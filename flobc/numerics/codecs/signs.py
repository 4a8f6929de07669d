"""The codec ``sign``: the sign of every coordinate, and one of its block's two magnitudes (AGG-34).

Theory of operation: a block of 256 coordinates has a low and a high magnitude, its *levels*. Each coordinate takes two
bits: one chooses the level, and the other is its sign. If a block contains a 0, its low level is 0. So a pruned weight,
or a row of a table that no example has read, is sent as exactly 0, and does not lower the level of its neighbours.

What the codec leaves out is the residual, which the sender adds to its next update. The model's output layer is not
encoded by this codec (AGG-35).

Signs with error feedback are from Karimireddy, Rebjock, Stich and Jaggi (arXiv 1901.09847). Zheng, Huang and Kwok
(arXiv 1905.10936) apply them by blocks, and in both directions. The levels are found by Lloyd's algorithm.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, TypeAlias

import numpy as np
import numpy.typing as npt

from flobc.errors import PayloadFault
from flobc.numerics.codecs.levels import add_squares, compute_energy, find_unit, get_level, load_block, scale_levels
from flobc.numerics.codecs.quantization import (
    LARGEST_PATTERN,
    MIN_PATTERN,
    EncoderInput,
    Ranges,
    Squares,
    locate_chunks,
)
from flobc.numerics.flat_vectors import Sum
from flobc.numerics.numba_support import Float32s, Int32s, Int64s, array_at, kernel, view_part

_Bytes: TypeAlias = npt.NDArray[np.uint8]
_widen: Any = np.int64
"""In a kernel, ``int`` keeps a narrow or unsigned type."""

BLOCK = 256
DECAY = np.float32(0.75)
_LEVEL_BYTES = 4
_WORD = 32
_SPLITS = 3
"""Iterations of Lloyd's algorithm. For normal numbers, the error is then within 3 % of the least possible one."""


@dataclass(frozen=True)
class SignCodec:
    """Two bits for each coordinate. The methods are those of ``BlockCodec``.

    >>> SignCodec().count_bytes(4096)
    1088
    """

    name: str = "sign"
    error_feedback: bool = True

    def count_bytes(self, count: int) -> int:
        """Return the size of ``count`` encoded coordinates in bytes."""
        return 2 * -(-count // 8) + _LEVEL_BYTES * -(-count // BLOCK)

    def encode(self, encoder_input: EncoderInput, ranges: Ranges, decoded: Sum, squares: Squares) -> list[bytes]:
        """Encode each range as one chunk."""
        chunks = [bytearray(self.count_bytes(stop - start)) for start, stop in ranges]
        places = locate_chunks(chunks, ranges, encoder_input, self.count_bytes)
        faulty_index = _encode_chunks(encoder_input, places, np.empty(BLOCK, np.float32), np.empty(BLOCK, np.int32))
        if faulty_index >= 0:
            raise encoder_input.cut(*ranges[faulty_index]).explain_fault()

        encoded = [bytes(chunk) for chunk in chunks]
        self.decode(encoded, ranges, decoded, squares)
        return encoded

    def decode(self, chunks: Sequence[bytes], ranges: Ranges, decoded: Sum, squares: Squares) -> None:
        """Decode the chunks of these ranges."""
        chunks = [bytes(data) for data in chunks]
        places = locate_chunks(chunks, ranges, (decoded.out, decoded.model), self.count_bytes)
        invalid_block = _decode_chunks(places, decoded, squares, np.empty(BLOCK, np.float32))
        if invalid_block >= 0:
            raise PayloadFault(
                "bad_encoding",
                f"block {invalid_block} of a sign chunk has unused bits, or a level that is out of range, out of order "
                "or unused",
            )


@kernel
def open_block(address: int, offset: int, length: int) -> _Bytes:
    """Return the bytes of the block that has ``length`` coordinates, from the chunk's coordinate ``offset`` on."""
    first = offset // BLOCK * (_LEVEL_BYTES + 2 * BLOCK // 8)
    return array_at(address + first, _LEVEL_BYTES + 2 * -(-length // 8), np.uint8)


@kernel
def _split_block(data: _Bytes) -> tuple[int, int, _Bytes, _Bytes]:
    """Return the bits of a block's low and high level, and its bitmaps of the high and of the negative coordinates."""
    middle = (_LEVEL_BYTES + len(data)) // 2
    low_level = _widen(data[0]) | _widen(data[1]) << 8
    high_level = _widen(data[2]) | _widen(data[3]) << 8
    return low_level, high_level, data[_LEVEL_BYTES:middle], data[middle:]


@kernel
def _encode_chunks(encoder_input: EncoderInput, places: Int64s, memory: Float32s, sizes: Int32s) -> int:
    """Encode all chunks block by block.

    Args:
        encoder_input: The numbers to encode. What the encoding leaves out becomes their new residual.
        places: For each chunk, its address, first coordinate and number of coordinates. The chunks must contain zeros.
        memory: Working memory for the numbers of one block.
        sizes: Working memory for their magnitudes.

    Returns:
        The index of the first chunk with a value that is not allowed in an update, or -1 if there is none.
    """
    for index in range(len(places)):
        address, first, count = places[index]
        for offset in range(0, count, BLOCK):
            length = min(BLOCK, count - offset)
            values = view_part(memory, 0, length)
            block_sizes = view_part(sizes, 0, length)
            peak = load_block(encoder_input, first + offset, DECAY, values, block_sizes)
            if peak >= LARGEST_PATTERN:
                return index
            write_block(values, block_sizes, peak, open_block(address, offset, length))

            residual = view_part(encoder_input.rest, first + offset, length)
            for i in range(len(residual)):
                residual[i] = values[i]
    return -1


@kernel
def write_block(values: Float32s, sizes: Int32s, peak: np.int32, data: _Bytes) -> None:
    """Encode one block.

    Args:
        values: The block's numbers from ``load_block``. The encoded ones are subtracted, which leaves the residual.
        sizes: Working memory of the same length.
        peak: The float32 bits of the largest magnitude.
        data: Receives the block. It must contain zeros.
    """
    if peak < MIN_PATTERN:
        return

    border, low_level, high_level = _find_levels(values, sizes, find_unit(peak))
    data[0] = low_level & 255
    data[1] = low_level >> 8
    data[2] = high_level & 255
    data[3] = high_level >> 8

    # A coordinate that is sent as 0 has no sign.
    signed_from = np.int32(0 if low_level else border)
    _, _, high_bitmap, negative_bitmap = _split_block(data)
    for start in range(0, len(values), _WORD):
        part = view_part(values, start, min(_WORD, len(values) - start))
        part_sizes = view_part(sizes, start, len(part))
        high_word = np.uint32(0)
        negative_word = np.uint32(0)
        for i in range(len(part)):  # a word at a time, so that the compiler uses vector instructions
            is_negative = (part[i] < 0) & (part_sizes[i] >= signed_from)
            high_word = np.uint32(high_word | np.uint32(np.uint32(part_sizes[i] >= border) << np.uint32(i)))
            negative_word = np.uint32(negative_word | np.uint32(np.uint32(is_negative) << np.uint32(i)))
        for byte in range(-(-len(part) // 8)):
            high_bitmap[start // 8 + byte] = high_word >> (8 * byte) & 255
            negative_bitmap[start // 8 + byte] = negative_word >> (8 * byte) & 255

    low = get_level(low_level)
    high = get_level(high_level)
    for i in range(len(values)):
        magnitude = high if sizes[i] >= border else low
        values[i] = values[i] + magnitude if values[i] < 0 else values[i] - magnitude


@kernel
def _find_levels(values: Float32s, sizes: Int32s, unit: float) -> tuple[np.int32, int, int]:
    """Choose the two levels of a block, and write its magnitudes to ``sizes``, as whole numbers of the ``unit``.

    Returns:
        The size from which on a coordinate gets the high level, and the bfloat16 bits of the low and the high level.
        If the levels would be equal, all coordinates get the high one, and the low one is 0.
    """
    scale = np.float32(1 / unit)
    for i in range(len(values)):
        sizes[i] = np.int32(abs(values[i]) * scale)
    total, num_changed = _sum_from(sizes, np.int32(1))
    energy = compute_energy(values, unit)

    # In the first border, each size counts with its own weight, so that a lone outlier gets the high level for itself.
    # Each further border lies halfway between the means of the two sides.
    border = np.int32(0)
    middle = energy / (unit * unit) / total
    low = 0.0
    high = 0.0
    num_high = 0
    for _ in range(_SPLITS):
        border = np.int32(np.ceil(middle))
        high_sum, num_high = _sum_from(sizes, border)
        high = high_sum / num_high
        low = (total - high_sum) / max(len(sizes) - num_high, 1) if num_changed == len(sizes) else 0.0
        middle = (low + high) / 2

    counts = (len(sizes) - num_high, num_high)
    low_level, high_level = scale_levels((low * unit, high * unit), counts, energy)
    return (border, low_level, high_level) if low_level < high_level else (np.int32(0), 0, high_level)


@kernel
def _sum_from(sizes: Int32s, least: np.int32) -> tuple[int, int]:
    """Return the sum and the number of the ``sizes`` that are at least ``least``."""
    total = np.int32(0)
    count = np.int32(0)
    for i in range(len(sizes)):
        is_counted = sizes[i] >= least
        total = np.int32(total + (sizes[i] if is_counted else np.int32(0)))
        count = np.int32(count + np.int32(is_counted))
    return _widen(total), _widen(count)


@kernel
def _decode_chunks(places: Int64s, decoded: Sum, squares: Squares, memory: Float32s) -> int:
    """Decode all chunks block by block, and add their numbers to ``decoded`` and their squares to ``squares``.

    ``places`` has each chunk's address, first coordinate and number of coordinates. ``memory`` holds one block.

    Returns:
        The index within its chunk of the first invalid block, or -1 if all are valid.
    """
    for index in range(len(places)):
        address, first, count = places[index]
        for offset in range(0, count, BLOCK):
            length = min(BLOCK, count - offset)
            data = open_block(address, offset, length)
            if not check_block(data, length, squares[index]):
                return int(offset // BLOCK)

            out = view_part(decoded.out, first + offset, length)
            if len(out):
                values = view_part(memory, 0, length)
                read_block(data, values)
                model = view_part(decoded.model, first + offset, length)
                for i in range(length):
                    out[i] = model[i] + values[i] * decoded.scale if len(model) else values[i]
    return -1


@kernel
def check_block(data: _Bytes, length: int, squares: Squares) -> bool:
    """Return whether a block of ``length`` coordinates is in its one valid form, and add its squares to ``squares``."""
    low_level, high_level, high_bitmap, negative_bitmap = _split_block(data)
    if (high_bitmap[-1] | negative_bitmap[-1]) >> ((length - 1) % 8 + 1):  # the padding of the last bytes
        return False

    num_high = np.int32(0)
    negative_lows = np.uint8(0)
    for byte in range(len(high_bitmap)):
        num_high = np.int32(num_high + _count_ones(high_bitmap[byte]))
        negative_lows = np.uint8(negative_lows | negative_bitmap[byte] & ~high_bitmap[byte])

    if not add_squares(high_level, _widen(num_high), squares):
        return False
    if low_level:
        return low_level < high_level and add_squares(low_level, length - _widen(num_high), squares)
    return not negative_lows


@kernel
def _count_ones(byte: np.uint8) -> np.uint8:
    pairs = np.uint8(byte - (byte >> 1 & 0x55))
    halves = np.uint8((pairs & 0x33) + (pairs >> 2 & 0x33))
    return np.uint8((halves & 15) + (halves >> 4))


@kernel
def read_block(data: _Bytes, into: Float32s) -> None:
    """Write the numbers of a valid block to ``into``, which has the block's length."""
    low_level, high_level, high_bitmap, negative_bitmap = _split_block(data)
    low = get_level(low_level)
    high = get_level(high_level)

    for start in range(0, len(into), _WORD):
        part = view_part(into, start, min(_WORD, len(into) - start))
        high_word = np.uint32(0)
        negative_word = np.uint32(0)
        for byte in range(-(-len(part) // 8)):
            high_word = np.uint32(high_word | np.uint32(high_bitmap[start // 8 + byte]) << (8 * byte))
            negative_word = np.uint32(negative_word | np.uint32(negative_bitmap[start // 8 + byte]) << (8 * byte))
        for i in range(len(part)):
            bit = np.uint32(np.uint32(1) << np.uint32(i))
            magnitude = high if np.uint32(high_word & bit) else low
            part[i] = -magnitude if np.uint32(negative_word & bit) else magnitude
