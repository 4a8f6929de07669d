"""Updates as integers that can be masked and added (MASK-7, MASK-13).

Theory of operation: a mask hides a number perfectly only in modular arithmetic. So all trainers round their updates
to integers in a common unit, which follows from a public *range* for each segment of the model. A trainer's weight is
the number of integer *levels* into which it divides this range. The sum of the integers is then the weighted sum of the
updates, and it cannot overflow.

Trained coordinates take 16 bits. Running statistics take 32, because those of one layer can differ by powers of ten.
"""

import bisect
import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from fractions import Fraction
from functools import cached_property
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from flobc.numerics.codecs.chunking import chunk_bounds
from flobc.numerics.flat_vectors import LARGEST, SMALLEST, Layout
from flobc.numerics.numba_support import Float32s

_STATISTICS_BITS = 16
"""Running statistics have this many more bits than trained coordinates."""


class Quantized(NamedTuple):
    """An update as chunks of integers, with each segment's largest magnitude and the number of clipped values."""

    chunks: list[bytearray]
    largest: list[float]
    clipped: int


class _Piece(NamedTuple):
    """The coordinates of one segment in one chunk. ``integers`` is a view of the chunk."""

    segment: int
    coordinates: slice
    integers: npt.NDArray[Any]
    extra_bits: int


@dataclass(frozen=True)
class MaskedCoding:
    """How the updates of a chain with secure aggregation become integers. ``ends`` are those of the segments.

    Two trainers with the weights 3/4 and 1/4, in a range of 2^1:

    >>> coding = MaskedCoding(Layout.uniform(2), 2, (2,))
    >>> noise = np.random.default_rng(0)
    >>> first = coding.quantize(np.array([1, -2], np.float32), [1], 600, noise).chunks[0]
    >>> second = coding.quantize(np.array([-1, 2], np.float32), [1], 200, noise).chunks[0]
    >>> coding.add(0, first, second)
    >>> model = np.zeros(2, np.float32)
    >>> coding.apply(0, first, [1], Fraction(1, 800), model)
    >>> model.tolist()
    [0.5, -1.0]
    """

    layout: Layout
    chunk_size: int
    ends: tuple[int, ...]

    @cached_property
    def _bounds(self) -> list[tuple[int, int]]:
        return chunk_bounds(self.layout.size, self.chunk_size)

    @cached_property
    def chunk_bytes(self) -> list[int]:
        """The size of each chunk."""
        sizes = []
        for index, (start, stop) in enumerate(self._bounds):
            trained = self._count_trained(index)
            sizes.append(2 * trained + 4 * (stop - start - trained))
        return sizes

    def quantize(
        self, update: Float32s, exponents: Sequence[int], levels: int, noise: np.random.Generator
    ) -> Quantized:
        """Clip an update to its ranges, and round it to integers.

        Args:
            update: Finite numbers, float32[D].
            exponents: The range of segment i is 2^``exponents[i]``.
            levels: The trainer's weight: the integer that stands for a whole range.
            noise: Decides whether each number is rounded up or down.
        """
        chunks = [bytearray(size_bytes) for size_bytes in self.chunk_bytes]
        largest_magnitudes = [0.0] * len(self.ends)
        num_clipped = 0

        for index, chunk in enumerate(chunks):
            for piece in self._list_pieces(index, chunk):
                values = update[piece.coordinates]
                bound = 2.0 ** exponents[piece.segment]
                magnitude = max(float(values.max()), -float(values.min()))
                largest_magnitudes[piece.segment] = max(largest_magnitudes[piece.segment], magnitude)

                if magnitude > bound:
                    num_clipped += int(np.count_nonzero(np.abs(values) > bound))
                    values = values.clip(-bound, bound)
                _round(values, bound, levels << piece.extra_bits, noise, piece.integers)
        return Quantized(chunks, largest_magnitudes, num_clipped)

    def add(self, index: int, total: bytearray, other: bytes | bytearray, sign: int = 1) -> None:
        """Add the integers of ``other`` to those of chunk ``index`` in ``total``, or subtract them, with wrapping."""
        operation = np.add if sign > 0 else np.subtract
        for own, others in zip(self._view(index, total), self._view(index, other), strict=True):
            operation(own, others, out=own)

    def apply(self, index: int, total: bytearray, exponents: Sequence[int], factor: Fraction, model: Float32s) -> None:
        """Add one chunk of an unmasked sum to a model.

        Args:
            index: The number of the chunk.
            total: Its integers, summed over all updates and without masks.
            exponents: The range of segment i is 2^``exponents[i]``.
            factor: The part of its range for which the integer 1 stands.
            model: float32[D], which is changed in place.
        """
        for piece in self._list_pieces(index, total):
            unit = math.ldexp(factor, exponents[piece.segment] - piece.extra_bits)
            new_values = piece.integers * np.float64(unit)
            new_values += model[piece.coordinates]

            is_variance = piece.coordinates.start >= self.layout.signed
            rounded = new_values.clip(0 if is_variance else -LARGEST, LARGEST, out=new_values).astype(np.float32)
            rounded[np.abs(rounded) < SMALLEST] = 0
            model[piece.coordinates] = rounded

    def _count_trained(self, index: int) -> int:
        start, stop = self._bounds[index]
        return self.layout.find_border(start, stop) - start

    def _view(self, index: int, chunk: bytes | bytearray) -> tuple[npt.NDArray[Any], npt.NDArray[Any]]:
        """Return the integers of a chunk's trained coordinates, and those of its running statistics."""
        border = 2 * self._count_trained(index)
        data = np.frombuffer(chunk, np.uint8)
        return data[:border].view("<i2"), data[border:].view("<i4")

    def _list_pieces(self, index: int, chunk: bytearray) -> Iterator[_Piece]:
        """Yield the part of chunk ``index`` that each segment covers, with a writable view of its integers."""
        first, stop = self._bounds[index]
        border = first + self._count_trained(index)
        trained, statistics = self._view(index, chunk)

        start = first
        while start < stop:
            segment = bisect.bisect_right(self.ends, start)
            end = min(self.ends[segment], stop)
            if start < border:
                yield _Piece(segment, slice(start, end), trained[start - first : end - first], 0)
            else:
                yield _Piece(segment, slice(start, end), statistics[start - border : end - border], _STATISTICS_BITS)
            start = end


def _round(values: Float32s, bound: float, levels: int, noise: np.random.Generator, out: npt.NDArray[Any]) -> None:
    """Write ``values`` to ``out`` in units of ``bound`` / ``levels``.

    Rounding to the nearest integer would lose the whole update of a small site, whose unit is large.
    """
    exact = np.float32 if out.itemsize == 2 else np.float64  # either has 9 bits more than the integers
    scaled = np.multiply(values, levels / bound, dtype=exact)
    scaled += noise.random(len(values), exact)
    np.clip(np.floor(scaled, out=scaled), -levels, levels, out=out, casting="unsafe")
