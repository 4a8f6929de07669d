"""The codec ``sign``: the sign of every coordinate, and one magnitude for each block (AGG-34).

Adaptive optimisers such as AdamW make updates whose coordinates all have about the same size. Their signs hold most of
such an update, and its largest coordinates hold little. What the signs leave out is the residual, which the sender adds
to its next update. The model's output layer is not encoded by this codec (AGG-35).

The method is from Karimireddy, Rebjock, Stich and Jaggi (arXiv 1901.09847). Zheng, Huang and Kwok (arXiv 1905.10936)
apply it by blocks, and in both directions.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import PayloadFault
from flobc.numerics.codecs.levels import add_squares, get_level, load_block, round_level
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

_widen: Any = np.int64
"""In a kernel, ``int`` keeps a narrow or unsigned type."""

BLOCK = 256
DECAY = np.float32(0.75)
_LEVEL_BYTES = 2
_WORD = 32


@dataclass(frozen=True)
class SignCodec:
    """One bit for each coordinate. The methods are those of ``BlockCodec``.

    >>> SignCodec().count_bytes(4096)
    544
    """

    name: str = "sign"
    error_feedback: bool = True

    def count_bytes(self, count: int) -> int:
        """Return the size of ``count`` encoded coordinates in bytes."""
        return -(-count // 8) + _LEVEL_BYTES * -(-count // BLOCK)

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
        invalid_block = _decode_chunks(places, decoded, squares, np.empty(BLOCK, np.int32))
        if invalid_block >= 0:
            raise PayloadFault(
                "bad_encoding",
                f"block {invalid_block} of a sign chunk has a level that is out of range, or unused bits",
            )


@kernel
def _open_block(address: int, offset: int, length: int) -> npt.NDArray[np.uint8]:
    """Return the bytes of the block that has ``length`` coordinates, from the chunk's coordinate ``offset`` on."""
    first = offset // BLOCK * (_LEVEL_BYTES + BLOCK // 8)
    return array_at(address + first, _LEVEL_BYTES + -(-length // 8), np.uint8)


@kernel
def _encode_chunks(encoder_input: EncoderInput, places: Int64s, memory: Float32s, sizes: Int32s) -> int:
    """Encode each block as its mean magnitude, the *level*, and one sign bit for each coordinate.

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
            if load_block(encoder_input, first + offset, DECAY, values, view_part(sizes, 0, length)) >= LARGEST_PATTERN:
                return index

            total = 0.0
            for i in range(length):
                total += abs(values[i])
            level = round_level(total / length)
            level = level if level << 16 >= MIN_PATTERN else 0
            if level:
                _write_block(values, level, _open_block(address, offset, length))

            magnitude = get_level(level)
            residual = view_part(encoder_input.rest, first + offset, length)
            for i in range(len(residual)):
                residual[i] = values[i] + magnitude if values[i] < 0 else values[i] - magnitude
    return -1


@kernel
def _write_block(values: Float32s, level: int, data: npt.NDArray[np.uint8]) -> None:
    """Write a block to ``data``: the two bytes of its ``level``, and then a bit for each value, 1 if it is negative."""
    data[0] = level & 255
    data[1] = level >> 8

    for start in range(0, len(values), _WORD):
        part = view_part(values, start, min(_WORD, len(values) - start))
        word = np.uint32(0)
        for i in range(len(part)):  # a word at a time, so that the compiler uses vector instructions
            word = np.uint32(word | np.uint32(np.uint32(part[i] < 0) << np.uint32(i)))
        for byte in range(-(-len(part) // 8)):
            data[_LEVEL_BYTES + start // 8 + byte] = word >> (8 * byte) & 255


@kernel
def _decode_chunks(places: Int64s, decoded: Sum, squares: Squares, memory: Int32s) -> int:
    """Decode all chunks block by block, and add their numbers to ``decoded`` and their squares to ``squares``.

    ``places`` has each chunk's address, first coordinate and number of coordinates. ``memory`` holds one block.

    Returns:
        The index within its chunk of the first invalid block, or -1 if all are valid.
    """
    for index in range(len(places)):
        address, first, count = places[index]
        for offset in range(0, count, BLOCK):
            length = min(BLOCK, count - offset)
            data = _open_block(address, offset, length)
            level = _widen(data[0]) | _widen(data[1]) << 8
            # The padding of the last byte must be 0. A block with the level 0 must be 0 throughout.
            has_unused_bits = data[-1] >> ((length - 1) % 8 + 1) if level else data.any()
            if has_unused_bits or not add_squares(level, length if level else 0, squares[index]):
                return int(offset // BLOCK)

            out = view_part(decoded.out, first + offset, length)
            if len(out):
                _read_block(data, np.int32(level << 16), view_part(memory, 0, length))
                values = memory.view(np.float32)
                model = view_part(decoded.model, first + offset, length)
                for i in range(length):
                    out[i] = model[i] + values[i] * decoded.scale if len(model) else values[i]
    return -1


@kernel
def _read_block(data: npt.NDArray[np.uint8], size: np.int32, into: Int32s) -> None:
    """Write the bits of a block's numbers to ``into``; ``size`` has the bits of their magnitude."""
    for start in range(0, len(into), _WORD):
        part = view_part(into, start, min(_WORD, len(into) - start))
        word = np.uint32(0)
        for byte in range(-(-len(part) // 8)):
            word = np.uint32(word | np.uint32(data[_LEVEL_BYTES + start // 8 + byte]) << (8 * byte))
        for i in range(len(part)):
            part[i] = size | np.int32(np.uint32(np.uint32(word >> np.uint32(i)) << np.uint32(31)))
