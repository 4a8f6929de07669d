"""The codec ``sign``: the sign of every coordinate, and one of its block's two magnitudes (AGG-34).

Theory of operation: a block of 256 coordinates has a low and a high magnitude, its *levels*. Each coordinate takes two
bits: one chooses the level, and the other is its sign. If a block contains a 0, its low level is 0. So a pruned weight,
or a row of a table that no example has read, is sent as exactly 0, and does not lower the level of its neighbours.

What the codec leaves out is the residual, which the sender adds to its next update. The model's output layer is not
encoded by this codec (AGG-35).

Signs with error feedback are from Karimireddy, Rebjock, Stich and Jaggi (arXiv 1901.09847). Zheng, Huang and Kwok
(arXiv 1905.10936) apply them by blocks, and in both directions. The levels are found by Lloyd's algorithm.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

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

type _Bytes = npt.NDArray[np.uint8]
type _Words = npt.NDArray[np.uint32]
"""A whole block: one word with both levels, the bitmap of the high coordinates, and that of the negative ones."""
_widen: Any = np.int64
"""In a kernel, ``int`` keeps a narrow or unsigned type."""

BLOCK = 256
DECAY = np.float32(0.75)
LEVEL_BYTES = 4
_WORD = 32
_BITMAP_WORDS = BLOCK // _WORD
_HIGH_BITMAP = 1
_NEGATIVE_BITMAP = _HIGH_BITMAP + _BITMAP_WORDS
_BLOCK_WORDS = _NEGATIVE_BITMAP + _BITMAP_WORDS
SPLITS = 3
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
        return 2 * -(-count // 8) + LEVEL_BYTES * -(-count // BLOCK)

    def encode(self, encoder_input: EncoderInput, ranges: Ranges, decoded: Sum, squares: Squares) -> list[bytes]:
        """Encode each range as one chunk."""
        chunks = [bytearray(self.count_bytes(stop - start)) for start, stop in ranges]
        places = locate_chunks(chunks, ranges, encoder_input, self.count_bytes)
        faulty_index = _encode_chunks(encoder_input, places)
        if faulty_index >= 0:
            raise encoder_input.cut(*ranges[faulty_index]).explain_fault()

        encoded = [bytes(chunk) for chunk in chunks]
        self.decode(encoded, ranges, decoded, squares)
        return encoded

    def decode(self, chunks: Sequence[bytes], ranges: Ranges, decoded: Sum, squares: Squares) -> None:
        """Decode the chunks of these ranges."""
        chunks = [bytes(data) for data in chunks]
        places = locate_chunks(chunks, ranges, (decoded.out, decoded.model), self.count_bytes)
        invalid_block = _decode_chunks(places, decoded, squares)
        if invalid_block >= 0:
            raise PayloadFault(
                "bad_encoding",
                f"block {invalid_block} of a sign chunk has unused bits, or a level that is out of range, out of order "
                "or unused",
            )


@kernel
def _open_block(address: int, offset: int) -> _Words:
    """Return the whole block that starts at a chunk's coordinate ``offset``."""
    return array_at(address + offset // BLOCK * 4 * _BLOCK_WORDS, _BLOCK_WORDS, np.uint32)


@kernel
def _copy_block(source: _Words, source_length: int, target: _Words, target_length: int) -> None:
    """Copy a block to one with room for another number of coordinates, and touch no byte beyond either's end.

    Only a chunk's last block can be short. It is padded, so that all loops over bitmaps have a fixed length. The
    compiler turns those into vector instructions.
    """
    # The bytes of one bitmap, rounded up.
    source_size = -(-source_length // 8)
    target_size = -(-target_length // 8)
    source_bytes: _Bytes = source.view(np.uint8)
    target_bytes: _Bytes = target.view(np.uint8)

    target[0] = source[0]  # both levels
    for bitmap in range(2):
        for byte in range(target_size):
            value = source_bytes[LEVEL_BYTES + bitmap * source_size + byte] if byte < source_size else 0
            target_bytes[LEVEL_BYTES + bitmap * target_size + byte] = value


@kernel
def _encode_chunks(encoder_input: EncoderInput, places: Int64s) -> int:
    """Encode all chunks block by block.

    Args:
        encoder_input: The numbers to encode. What the encoding leaves out becomes their new residual.
        places: For each chunk, its address, first coordinate and number of coordinates.

    Returns:
        The index of the first chunk with a value that is not allowed in an update, or -1 if there is none.
    """
    values = np.empty(BLOCK, np.float32)
    sizes = np.empty(BLOCK, np.int32)
    words = np.empty(_BLOCK_WORDS, np.uint32)

    for index in range(len(places)):
        address, first, count = places[index]
        for offset in range(0, count, BLOCK):
            length = min(BLOCK, count - offset)
            peak = load_block(encoder_input, first + offset, DECAY, view_part(values, 0, length), sizes)
            if peak >= LARGEST_PATTERN:
                return index

            if length == BLOCK:
                _write_block(values, sizes, length, peak, _open_block(address, offset))
            else:
                values[length:] = 0
                _write_block(values, sizes, length, peak, words)
                _copy_block(words, BLOCK, _open_block(address, offset), length)

            residual = view_part(encoder_input.rest, first + offset, length)
            for i in range(len(residual)):
                residual[i] = values[i]
    return -1


@kernel
def _write_block(values: Float32s, sizes: Int32s, length: int, peak: np.int32, words: _Words) -> None:
    """Encode one block.

    Args:
        values: The block's numbers from ``load_block``, padded with zeros to a whole block. The encoded ones are
            subtracted, which leaves the residual.
        sizes: Working memory for a whole block.
        length: The number of coordinates without the padding.
        peak: The float32 bits of the largest magnitude.
        words: Receives the block.
    """
    if peak < MIN_PATTERN:
        words[:] = 0
        return

    border, low_level, high_level = _find_levels(values, sizes, length, find_unit(peak))
    words[0] = low_level | high_level << 16
    for i in range(length, BLOCK):  # the padding is below every border
        sizes[i] = -1

    # A coordinate that is sent as 0 has no sign.
    signed_from = np.int32(0 if low_level else border)
    for word in range(_BITMAP_WORDS):
        high_bits = np.uint32(0)
        negative_bits = np.uint32(0)
        for i in range(_WORD):
            bit = np.uint32(np.uint32(1) << np.uint32(i))
            size = sizes[word * _WORD + i]
            is_negative = (values[word * _WORD + i] < 0) & (size >= signed_from)
            high_bits = np.uint32(high_bits | (bit if size >= border else np.uint32(0)))
            negative_bits = np.uint32(negative_bits | (bit if is_negative else np.uint32(0)))
        words[_HIGH_BITMAP + word] = high_bits
        words[_NEGATIVE_BITMAP + word] = negative_bits

    low = get_level(low_level)
    high = get_level(high_level)
    for i in range(BLOCK):
        magnitude = high if sizes[i] >= border else low
        values[i] = values[i] + magnitude if values[i] < 0 else values[i] - magnitude


@kernel
def _find_levels(values: Float32s, sizes: Int32s, length: int, unit: float) -> tuple[np.int32, int, int]:
    """Choose the two levels of a block, and write its magnitudes to ``sizes``, as whole numbers of the ``unit``.

    Returns:
        The size from which on a coordinate gets the high level, and the bfloat16 bits of the low and the high level.
        If the levels would be equal, all coordinates get the high one, and the low one is 0.
    """
    scale = np.float32(1 / unit)
    for i in range(BLOCK):
        sizes[i] = np.int32(abs(values[i]) * scale)
    total, num_nonzero = _sum_from(sizes, np.int32(1))
    has_zero = num_nonzero != length
    energy = compute_energy(values, unit)

    # Lloyd's algorithm. The first border is the mean of the sizes, weighted by themselves, so that a lone outlier gets
    # the high level for itself. Each further border lies halfway between the means of the two sides.
    border = np.int32(0)
    middle = energy / (unit * unit) / total
    low = 0.0
    high = 0.0
    num_high = 0
    for _ in range(SPLITS):
        border = np.int32(np.ceil(middle))
        high_sum, num_high = _sum_from(sizes, border)
        high = high_sum / num_high
        low = 0.0 if has_zero else (total - high_sum) / max(length - num_high, 1)
        middle = (low + high) / 2

    counts = (length - num_high, num_high)
    low_level, high_level = scale_levels((low * unit, high * unit), counts, energy)
    if low_level < high_level:
        return border, low_level, high_level
    return np.int32(0), 0, high_level


@kernel
def _sum_from(sizes: Int32s, least: np.int32) -> tuple[int, int]:
    """Return the sum and the number of the ``sizes`` that are at least ``least``."""
    total = np.int32(0)
    count = np.int32(0)
    for i in range(BLOCK):
        is_counted = sizes[i] >= least
        total = np.int32(total + (sizes[i] if is_counted else np.int32(0)))
        count = np.int32(count + np.int32(is_counted))
    return _widen(total), _widen(count)


@kernel
def _decode_chunks(places: Int64s, decoded: Sum, squares: Squares) -> int:
    """Decode all chunks block by block, and add their numbers to ``decoded`` and their squares to ``squares``.

    ``places`` has each chunk's address, first coordinate and number of coordinates.

    Returns:
        The index within its chunk of the first invalid block, or -1 if all are valid.
    """
    values = np.empty(BLOCK, np.float32)
    words = np.empty(_BLOCK_WORDS, np.uint32)

    for index in range(len(places)):
        address, first, count = places[index]
        chunk_squares = squares[index]
        for offset in range(0, count, BLOCK):
            length = min(BLOCK, count - offset)
            block = _open_block(address, offset)
            if length == BLOCK:
                for word in range(_BLOCK_WORDS):
                    words[word] = block[word]
            else:
                _copy_block(block, length, words, BLOCK)
            if not _check_block(words, length, chunk_squares):
                return int(offset // BLOCK)

            out = view_part(decoded.out, first + offset, length)
            if len(out):
                _read_block(words, values)
                model = view_part(decoded.model, first + offset, length)
                for i in range(length):
                    out[i] = model[i] + values[i] * decoded.scale if len(model) else values[i]
    return -1


@kernel
def _check_block(words: _Words, length: int, squares: Squares) -> bool:
    """Return whether a block of ``length`` coordinates is encoded canonically, and add its squares to ``squares``."""
    # The bits after the last coordinate must be 0.
    num_last_bits = length % _WORD
    if num_last_bits:
        last_word = length // _WORD
        if (words[_HIGH_BITMAP + last_word] | words[_NEGATIVE_BITMAP + last_word]) >> num_last_bits:
            return False

    num_high = 0
    negative_lows = np.uint32(0)
    for word in range(_BITMAP_WORDS):
        num_high += _count_ones(words[_HIGH_BITMAP + word])
        negative_lows = np.uint32(negative_lows | words[_NEGATIVE_BITMAP + word] & ~words[_HIGH_BITMAP + word])

    low_level, high_level = _get_levels(words)
    if not add_squares(high_level, num_high, squares):
        return False
    if low_level:
        return low_level < high_level and add_squares(low_level, length - num_high, squares)
    return not negative_lows  # a coordinate that is sent as 0 has no sign


@kernel
def _get_levels(words: _Words) -> tuple[int, int]:
    """Return the bfloat16 bits of a block's low and high level."""
    return _widen(words[0]) & 0xFFFF, _widen(words[0]) >> 16


@kernel
def _count_ones(word: np.uint32) -> int:
    """Return the population count of a word (Warren, Hacker's Delight, section 5-1)."""
    bits = _widen(word)
    pairs = bits - (bits >> 1 & 0x55555555)
    nibbles = (pairs & 0x33333333) + (pairs >> 2 & 0x33333333)
    octets = (nibbles + (nibbles >> 4)) & 0x0F0F0F0F
    return int(octets * 0x01010101 >> 24 & 0xFF)  # the product adds all four bytes in the highest one


@kernel
def _read_block(words: _Words, into: Float32s) -> None:
    """Write the numbers of a valid block to ``into``, which has room for a whole block."""
    low_level, high_level = _get_levels(words)
    low = get_level(low_level)
    high = get_level(high_level)

    for word in range(_BITMAP_WORDS):
        high_bits = words[_HIGH_BITMAP + word]
        negative_bits = words[_NEGATIVE_BITMAP + word]
        for i in range(_WORD):
            bit = np.uint32(np.uint32(1) << np.uint32(i))
            magnitude = high if np.uint32(high_bits & bit) else low
            into[word * _WORD + i] = -magnitude if np.uint32(negative_bits & bit) else magnitude
