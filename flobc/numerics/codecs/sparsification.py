"""The codec ``sparse``: the largest coordinates of each block, with two bits each (AGG-17 to AGG-19).

Theory of operation: of each block of 4,096 coordinates, the codec keeps the k of largest magnitude (top-k). Each
kept coordinate is an *entry*. An entry has a sign and one of the block's two *levels* as its magnitude. The positions
are stored by the Elias-Fano method: the low bits of each position as they are, and the high bits as gaps in a bitmap.
At the density 1/16, an entry takes one byte in all, and a coordinate 0.51 bits.

A block always has the same size, even if it has fewer than k entries. So a receiver knows the length of a payload in
advance, and the length of an encrypted payload reveals nothing.

What the codec leaves out is the *residual*. The sender adds it to its next update (error feedback).

Error feedback is from Stich, Cordonnier and Jaggi (arXiv 1809.07599). Top-k per block with two bits and a decaying
residual is from SparseLoCo (arXiv 2508.15706). Vigna describes the encoding of positions (arXiv 1206.4300).
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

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
    make_squares,
)
from flobc.numerics.flat_vectors import Entries, Sum
from flobc.numerics.numba_support import Float32s, Int32s, Int64s, array_at, count_trailing_zeros, kernel, view_part

type _Bytes = npt.NDArray[np.uint8]
type _Levels = tuple[float, int, int]
_widen: Any = np.int64
"""In a kernel, ``int`` keeps a narrow or unsigned type."""

BLOCK = 4096
DEFAULT_SHIFT = 4
_LEVEL_BYTES = 4
_DEFECTS = (
    "has more entries than its size allows",
    "has positions that do not ascend, or lie outside of it",
    "has unused bits that are not 0",
    "has a level that is out of range, out of order or unused",
)
_TOO_MANY, _BAD_POSITION, _BAD_PADDING, _BAD_LEVEL = range(len(_DEFECTS))
_OCTAVE = 1 << 23
"""The bits of two float32 numbers differ by this much if one number is twice the other."""
_PACK_FLAGS = np.uint64(0x0102040810204080)
"""The product of this and a word of eight bytes that are 0 or 1 has these eight bits in its highest byte."""


@dataclass(frozen=True)
class SparseCodec:
    """Keeps 2^-``shift`` of the coordinates; ``shift`` is from 1 to 8. The methods are those of ``BlockCodec``.

    >>> SparseCodec().count_bytes(4096)
    260
    """

    shift: int = DEFAULT_SHIFT
    name: str = "sparse"
    error_feedback: bool = True

    def count_bytes(self, count: int) -> int:
        """Return the size of ``count`` encoded coordinates in bytes."""
        full, rest = divmod(count, BLOCK)
        last_bytes = _count_block_bytes(rest, self.shift) if rest else 0
        return full * _count_block_bytes(BLOCK, self.shift) + last_bytes

    def encode(self, encoder_input: EncoderInput, ranges: Ranges, decoded: Sum, squares: Squares) -> list[bytes]:
        """Encode each range as one chunk."""
        chunks = [bytearray(self.count_bytes(stop - start)) for start, stop in ranges]
        places = locate_chunks(chunks, ranges, encoder_input, self.count_bytes)
        memory = _Memory(
            values=np.empty(BLOCK, np.float32),
            sizes=np.empty(BLOCK, np.int32),
            positions=np.empty(BLOCK, np.int32),
            flags=np.empty(BLOCK, np.uint8),
        )

        faulty_index = _encode_chunks(encoder_input, places, self.shift, squares, memory)
        if faulty_index >= 0:
            raise encoder_input.cut(*ranges[faulty_index]).explain_fault()

        encoded = [bytes(chunk) for chunk in chunks]
        if len(decoded.out):  # the encoder has already added the squares, so the decoder's are dropped
            self.decode(encoded, ranges, decoded, make_squares(len(ranges)))
        return encoded

    def decode(self, chunks: Sequence[bytes], ranges: Ranges, decoded: Sum, squares: Squares) -> None:
        """Decode the chunks of these ranges."""
        entries = self.read_entries(chunks, ranges, squares)
        if len(decoded.out):
            places = locate_chunks(chunks, ranges, (decoded.out, decoded.model), self.count_bytes)
            _add_entries(entries, places, decoded)

    def read_entries(self, chunks: Sequence[bytes], ranges: Ranges, squares: Squares | None = None) -> Entries:
        """Return the entries at the start of each chunk, one row per chunk, and add their squares to ``squares``.

        The memory for the result follows from ``ranges`` alone, whatever the chunks contain.

        Raises:
            PayloadFault: A block is not in its one valid form (``bad_encoding``).
        """
        chunks = [bytes(data) for data in chunks]
        # A chunk has room for 2^-shift of its coordinates, rounded up.
        slots = sum(-(-(stop - start) >> self.shift) for start, stop in ranges)
        entries = Entries(np.empty(slots, np.int64), np.empty(slots, np.float32), np.zeros(len(ranges) + 1, np.int64))
        if squares is None:
            squares = make_squares(len(ranges))

        places = locate_chunks(chunks, ranges, (), self.count_bytes)
        fault_code = _decode_chunks(places, self.shift, entries, squares, np.empty(BLOCK + 16, np.int32))
        if fault_code >= 0:
            block, defect = divmod(fault_code, len(_DEFECTS))
            raise PayloadFault("bad_encoding", f"block {block} of a sparse chunk {_DEFECTS[defect]}")
        return entries


class _Memory(NamedTuple):
    """The encoder's working memory, with one number for each coordinate of a block."""

    values: Float32s
    sizes: Int32s
    positions: Int32s
    flags: _Bytes


# Arrays are indexed with unsigned numbers where that matters, because numba checks whether a signed one is negative.


def _count_block_bytes(length: int, shift: int) -> int:
    """Return the size of a block: two levels, two bits of the bitmap for each slot, and a field for each slot."""
    slots = -(-length >> shift)
    return _LEVEL_BYTES + -(-2 * slots // 8) + -(-slots * (shift + 2) // 8)


_count_block_bytes_in_kernel = kernel(_count_block_bytes)
"""The same for kernels. Python calls the plain function, so that asking for a size compiles nothing."""


@kernel
def _encode_chunks(encoder_input: EncoderInput, places: Int64s, shift: int, squares: Squares, memory: _Memory) -> int:
    """Encode the largest coordinates of each block, and keep all that is left out as the new residual.

    Args:
        encoder_input: The numbers to encode, with their residual.
        places: For each chunk, its address, first coordinate and number of coordinates. The chunks must contain zeros.
        shift: A block keeps 2^-``shift`` of its coordinates.
        squares: Receives the squares of the encoded numbers, one row for each chunk.
        memory: Working memory for one block.

    Returns:
        The index of the first chunk with a value that is not allowed in an update, or -1 if there is none.
    """
    decay = np.float32(1.0 - 1.0 / (1 << shift))
    for index in range(len(places)):
        address, first, count = places[index]
        for start in range(first, first + count, BLOCK):
            length = min(BLOCK, first + count - start)
            values = view_part(memory.values, 0, length)
            sizes = view_part(memory.sizes, 0, length)
            peak = load_block(encoder_input, start, decay, values, sizes)
            if peak >= LARGEST_PATTERN:
                return index

            positions = _select(sizes, peak, -(-length >> shift), memory)
            data = array_at(address, _count_block_bytes_in_kernel(length, shift), np.uint8)
            if len(positions):
                levels = _find_levels(values, positions, compute_energy(values, find_unit(peak)))
                _write_block(values, positions, levels, shift, data, squares[index])

            residual = view_part(encoder_input.rest, start, length)
            for i in range(len(residual)):
                residual[i] = values[i]
            address += len(data)
    return -1


@kernel
def _count_from(sizes: Int32s, least: np.int32) -> int:
    count = np.int32(0)
    for i in range(len(sizes)):
        count = np.int32(count + np.int32(sizes[i] >= least))
    return int(count)


@kernel
def _select(sizes: Int32s, peak: np.int32, slots: int, memory: _Memory) -> Int32s:
    """Return the positions of the ``slots`` largest sizes in ascending order. On a tie, the lower position wins.

    The threshold is found by counting, which uses vector instructions. So it is several times faster than a selection
    that moves the numbers. A rough threshold comes first, and the search continues among the few sizes that reach it.
    ``sizes`` is overwritten.
    """
    bounds = _find_threshold(sizes, (_widen(MIN_PATTERN), _widen(peak)), slots, 2 * slots)
    positions = _list_from(sizes, np.int32(bounds[0]), memory)
    if len(positions) <= slots:
        return positions

    for j in range(len(positions)):
        sizes[j] = sizes[np.uint64(positions[j])]
    sizes = sizes[: len(positions)]
    threshold, _ = _find_threshold(sizes, bounds, slots, slots)

    # Keep all sizes above the threshold, and fill the remaining slots with the first ones that equal it.
    free_slots = slots - _count_from(sizes, np.int32(threshold + 1))
    num_kept = np.uint64(0)
    for j in range(len(positions)):  # without a branch, which the processor could not predict
        is_tie = sizes[j] == threshold
        positions[num_kept] = positions[j]
        num_kept += np.uint64((sizes[j] > threshold) | (is_tie & (free_slots > 0)))
        free_slots -= is_tie
    return positions[:slots]


@kernel
def _find_threshold(sizes: Int32s, bounds: tuple[int, int], rank: int, max_count: int) -> tuple[int, int]:
    """Search by bisection for the ``rank``-th largest of ``sizes``, and return narrower bounds (low, high) on it.

    The search stops early once at most ``max_count`` sizes reach the lower bound. A size is a magnitude's float32 bits.
    """
    low, high = bounds
    count = _count_from(sizes, np.int32(low))
    max_step = _OCTAVE  # the threshold is usually near the peak, and dozens of octaves above the lower bound

    while count > max_count and low < high:
        middle = max((low + high + 1) >> 1, high - max_step)
        num_above = _count_from(sizes, np.int32(middle))
        if num_above >= rank:
            low = middle
            count = num_above
        else:
            high = middle - 1
            max_step *= 2
    return low, high


@kernel
def _list_from(sizes: Int32s, min_size: np.int32, memory: _Memory) -> Int32s:
    """Return the positions of all ``sizes`` that are at least ``min_size``, in ascending order.

    The comparisons are packed into words of 64 bits, so that the loop visits only the positions whose bit is set.
    """
    flags = memory.flags
    positions = memory.positions
    for i in range(len(sizes)):
        flags[i] = sizes[i] >= min_size
    flags[len(sizes) :] = 0

    words = flags.view(np.uint64)
    num_found = np.uint64(0)
    for first in range(0, len(sizes), 64):
        ones = np.uint64(0)
        for k in range(8):
            ones |= words[np.uint64((first >> 3) + k)] * _PACK_FLAGS >> np.uint64(56) << np.uint64(8 * k)
        while ones:
            positions[num_found] = first + count_trailing_zeros(ones)
            num_found += np.uint64(1)
            ones &= ones - np.uint64(1)
    return positions[: _widen(num_found)]


@kernel
def _find_levels(values: Float32s, positions: Int32s, energy: float) -> _Levels:
    """Choose the two magnitudes, the *levels*, with which a block's values at ``positions`` are encoded.

    The magnitudes are split at their mean. Each level is the mean of one side, times the gain for a block with this
    ``energy``.

    Returns:
        The magnitude from which on an entry gets the high level, and the bfloat16 bits of the low and the high level.
        If the levels would be equal, all entries get the high one, and the low one is 0.
    """
    total = 0.0
    for position in positions:
        total += abs(values[np.uint64(position)])
    border = total / len(positions)

    low_sum = 0.0
    high_sum = 0.0
    num_high = 0
    for position in positions:
        size = np.float64(abs(values[np.uint64(position)]))
        is_high = _widen(size >= border)
        high_sum += size * is_high
        low_sum += size * (1 - is_high)
        num_high += is_high

    num_low = len(positions) - num_high
    means = (low_sum / max(num_low, 1), high_sum / num_high)
    low_level, high_level = scale_levels(means, (num_low, num_high), energy)
    return (border, low_level, high_level) if 0 < low_level < high_level else (0.0, 0, high_level)


@kernel
def _write_block(
    values: Float32s, positions: Int32s, levels: _Levels, shift: int, data: _Bytes, squares: Squares
) -> None:
    """Encode a block's values at ``positions`` into ``data``, and add the encoded numbers' squares to ``squares``.

    The block has two levels (magnitudes), then a bitmap with the high bits of the positions, then a field of
    ``shift + 2`` bits for each entry. The encoded numbers are subtracted from ``values``, which leaves the residual.
    """
    border, low_level, high_level = levels
    data[0] = low_level & 255
    data[1] = low_level >> 8
    data[2] = high_level & 255
    data[3] = high_level >> 8

    # The fields follow the bitmap. ``pending`` holds the ``filled`` bits that do not make a whole byte yet.
    slots = -(-len(values) >> shift)
    byte_index = _LEVEL_BYTES + -(-2 * slots // 8)
    pending = 0
    filled = 0
    num_high = 0
    for j in range(len(positions)):
        position = _widen(positions[j])
        bit = (position >> shift) + j
        data[np.uint64(_LEVEL_BYTES + (bit >> 3))] |= 1 << (bit & 7)

        value = values[np.uint64(position)]
        is_high = _widen(abs(value) >= border)
        num_high += is_high
        is_negative = _widen(value < 0)
        values[np.uint64(position)] = value - get_level(
            low_level + is_high * (high_level - low_level) | is_negative << 15
        )

        # An entry's field has the low bits of its position, then a bit for its level, then one for its sign.
        pending |= (position & ((1 << shift) - 1) | is_high << shift | is_negative << (shift + 1)) << filled
        filled += shift + 2
        while filled >= 8:
            data[np.uint64(byte_index)] = pending & 255
            pending >>= 8
            filled -= 8
            byte_index += 1
    if filled:
        data[byte_index] = pending

    add_squares(low_level, len(positions) - num_high, squares)
    add_squares(high_level, num_high, squares)


@kernel
def _decode_chunks(places: Int64s, shift: int, entries: Entries, squares: Squares, memory: Int32s) -> int:
    """Decode all chunks into ``entries``, one row for each chunk, and add the squares of their numbers to ``squares``.

    ``places`` has each chunk's address, first coordinate and number of coordinates.

    Returns:
        -1 if all blocks are valid. Otherwise 4 b + d, where b is the first invalid block of a chunk, and d is the index
        of its defect in ``_DEFECTS``.
    """
    num_entries = 0
    for index in range(len(places)):
        address, first, count = places[index]
        for start in range(first, first + count, BLOCK):
            length = min(BLOCK, first + count - start)
            data = array_at(address, _count_block_bytes_in_kernel(length, shift), np.uint8)

            free_entries = (entries.positions[num_entries:], entries.values[num_entries:])
            result = _read_block(data, (start, length, shift), free_entries, squares[index], memory)
            if result < 0:
                return 4 * int((start - first) // BLOCK) + (-1 - result)
            num_entries += result
            address += len(data)
        entries.ends[index + 1] = num_entries
    return -1


@kernel
def _read_block(
    data: _Bytes, shape: tuple[int, int, int], into: tuple[Int64s, Float32s], squares: Squares, bits: Int32s
) -> int:
    """Decode and check one block, as ``_write_block`` has written it.

    Args:
        data: The encoded block.
        shape: The block's first coordinate, its number of coordinates, and the codec's shift.
        into: Receives the positions and the values of the block's entries.
        squares: Receives the squares of these values.
        bits: Working memory for the places of the ones in the block's bitmap.

    Returns:
        The number of entries, or -1 - d if the block has the defect with the index d in ``_DEFECTS``.
    """
    start, length, shift = shape
    slots = -(-length >> shift)
    byte_index = _LEVEL_BYTES + -(-2 * slots // 8)

    # Each 1 in the bitmap stands for an entry.
    num_ones = np.uint64(0)
    for byte in range(byte_index - _LEVEL_BYTES):
        ones = np.uint64(data[_LEVEL_BYTES + byte])
        for bit in range(8):
            bits[num_ones] = 8 * byte + bit
            num_ones += (ones >> np.uint64(bit)) & np.uint64(1)
    count = _widen(num_ones)
    if count > slots:
        return -1 - _TOO_MANY

    low_level = _widen(data[0]) | _widen(data[1]) << 8
    high_level = _widen(data[2]) | _widen(data[3]) << 8
    pending_bits = 0
    num_pending = 0
    num_high = 0
    last_position = -1
    for j in range(count):
        while num_pending < shift + 2:
            pending_bits |= _widen(data[np.uint64(byte_index)]) << num_pending
            num_pending += 8
            byte_index += 1

        # The bitmap gives the high bits of the position. The entry's field has the low bits, its level and its sign.
        position = (bits[j] - j) << shift | pending_bits & ((1 << shift) - 1)
        if not last_position < position < length:
            return -1 - _BAD_POSITION
        is_high = pending_bits >> shift & 1
        into[0][j] = start + position
        into[1][j] = get_level(low_level + is_high * (high_level - low_level) | (pending_bits >> (shift + 1) & 1) << 15)

        num_high += is_high
        last_position = position
        pending_bits >>= shift + 2
        num_pending -= shift + 2

    if pending_bits or data[byte_index:].any():
        return -1 - _BAD_PADDING
    are_levels_valid = add_squares(low_level, count - num_high, squares) and add_squares(high_level, num_high, squares)
    return int(count) if are_levels_valid and (low_level < high_level or not count) else -1 - _BAD_LEVEL


@kernel
def _add_entries(entries: Entries, places: Int64s, decoded: Sum) -> None:
    """Write the model plus the scaled sparse ``entries`` to ``decoded.out``, for the chunks at ``places``.

    The model is copied block by block, so that a block is still in the processor's cache when its entries are added.
    """
    for index in range(len(places)):
        _, first, count = places[index]
        entry = entries.ends[index]
        for start in range(first, first + count, BLOCK):
            length = min(BLOCK, first + count - start)
            out = view_part(decoded.out, start, length)
            model = view_part(decoded.model, start, length)
            for i in range(length):
                out[i] = model[i] if len(model) else np.float32(0)

            while entry < entries.ends[index + 1] and entries.positions[np.uint64(entry)] < start + length:
                offset = np.uint64(entries.positions[np.uint64(entry)] - start)
                out[offset] += entries.values[np.uint64(entry)] * decoded.scale
                entry += 1
