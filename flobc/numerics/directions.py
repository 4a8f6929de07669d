"""Directions in which training moves a model, and the reference that a validator makes of them (JOINT-3).

Theory of operation: a direction only serves dot products with updates, whose rounding errors cancel out. So it is
stored with one byte for each coordinate, and a unit for each block. This changes a cosine by about 0.01 / sqrt(D).
Directions are made and read part by part, so no other array of a model's size is ever needed.

Nothing here has to be exact, but no result depends on the number of threads.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt

from flobc.numerics.handles import DeviceModel, Model, RoundedChange, read_vector
from flobc.numerics.numba_support import Float32s, Float64s, kernel, read_only
from flobc.numerics.sketches import Sketcher
from flobc.numerics.spare_arrays import allocate
from flobc.numerics.thread_pool import for_each, split_into_tiles

type Int8s = npt.NDArray[np.int8]

_BLOCK = 256
LARGEST_MANTISSA = 127
SMALLEST_PEAK = 2.0**-100
"""A block of smaller numbers counts as 0, because the inverse of its unit would not be a float32."""


@dataclass(frozen=True)
class Direction:
    """A vector of length 1, or of zeros.

    Attributes:
        mantissas: Each coordinate in the unit of its block, int8[T] for T trained parameters.
        units: The unit of each block.
        sign_size: How far added signs have moved each coordinate away from 0, or 0 if none were added.

    Examples:
        >>> direction = find_direction(np.zeros(2, np.float32), np.array([0, -5], np.float32))
        >>> add_up([direction], 0, 2).tolist()
        [0.0, -1.0]
    """

    mantissas: Int8s
    units: Float64s
    sign_size: float = 0

    def __len__(self) -> int:
        return len(self.mantissas)

    @property
    def is_zero(self) -> bool:
        """Whether the vector consists of zeros."""
        return not self.units.any()

    def __add__(self, other: Direction) -> Direction:
        """Return the direction of the sum."""
        return _pack(len(self), lambda start, stop: add_up([self, other], start, stop))

    def remove_signs(self) -> Direction:
        """Return the direction as it was before ``find_direction`` added signs."""
        magnitude = np.float32(-self.sign_size)
        return _pack(len(self), lambda start, stop: _add_signs(add_up([self], start, stop), magnitude))


def build_zero_direction(size: int) -> Direction:
    """Return a direction of zeros."""
    return Direction(np.zeros(size, np.int8), np.zeros(math.ceil(size / _BLOCK)))


def find_direction(origin: Model, end: Model, *, adds_signs: bool = False) -> Direction:
    """Return the direction of the change from one vector to another, or zeros if that is not finite.

    Args:
        origin: Where the change begins, float32[T].
        end: Where it ends, float32[T].
        adds_signs: Whether to add the signs of the change, scaled to the same length as the change.
    """
    if isinstance(end, DeviceModel) and (change := end.round_change(origin, adds_signs=adds_signs)) is not None:
        return _normalise(change)

    def read_change(start: int, stop: int) -> Float32s:
        with np.errstate(all="ignore"):
            return np.subtract(read_vector(end[start:stop]), read_vector(origin[start:stop]), dtype=np.float32)

    if not adds_signs:
        return _pack(len(origin), read_change)

    magnitude = _compute_root_mean_square(len(origin), read_change)

    def read_change_with_signs(start: int, stop: int) -> Float32s:
        return _add_signs(read_change(start, stop), magnitude)

    return _pack(len(origin), read_change_with_signs, sign_size=float(magnitude))


def add_up(directions: Sequence[Direction], start: int, stop: int) -> Float32s:
    """Return the coordinates ``[start, stop)`` of the sum of some directions. Those beyond their size are 0."""
    total = np.zeros(stop - start, np.float32)
    for direction in directions:
        _add_part(read_only(direction.mantissas[start:stop]), direction.units, start, total)
    return total


def sketch_direction(direction: Direction, sketcher: Sketcher) -> Float32s:
    """Return the sketch of a direction."""
    sketch = sketcher.build_empty()
    for start, stop in split_into_tiles(len(direction)):
        sketcher.add(sketch, add_up([direction], start, stop), start)
    return sketch


class Reference:
    """The sum of some directions, and the part of it that is new.

    Args:
        directions: The terms of the sum.
        sketcher: Makes the validator's sketches.
        new_sketch: The sketch of the new part, or None if that is not known.

    Attributes:
        directions: The argument of this name.
        length: The length of the sum.
    """

    def __init__(self, directions: Sequence[Direction], sketcher: Sketcher, new_sketch: Float32s | None) -> None:
        self.directions = directions
        self._sketcher = sketcher
        self._new_sketch = new_sketch

        parts = (add_up(directions, start, stop) for start, stop in split_into_tiles(len(directions[0])))
        self.length = math.sqrt(sum(float(part @ part) for part in parts))

    def read(self, start: int, stop: int) -> list[Float32s]:
        """Return the coordinates ``[start, stop)`` of the sum, and of its new part if that is known. Thread-safe."""
        total = add_up(self.directions, start, stop)
        if self._new_sketch is None:
            return [total]
        return [total, self._sketcher.expand(self._new_sketch, start, stop)]


def _compute_root_mean_square(size: int, read: Callable[[int, int], Float32s]) -> np.float32:
    """Return the root mean square of a vector's nonzero numbers. ``read`` returns those from a start to a stop."""

    def measure(tile: tuple[int, int]) -> tuple[float, int]:
        values = read(*tile)
        with np.errstate(all="ignore"):
            return float(values @ values), int(np.count_nonzero(values != 0))

    squares, counts = zip(*for_each(split_into_tiles(size), measure), strict=True)
    return np.float32(math.sqrt(sum(squares) / max(1, sum(counts))))


def _pack(size: int, read: Callable[[int, int], Float32s], sign_size: float = 0) -> Direction:
    """Return the direction of a vector, of which ``read`` returns the coordinates from a start to a stop.

    ``sign_size`` is that of ``Direction``, in the vector's own scale.
    """
    mantissas = allocate(size, np.int8)
    units = np.empty(math.ceil(size / _BLOCK))

    def pack_tile(tile: tuple[int, int]) -> float:
        """Fill this tile's mantissas and units, and return the sum of squares of its rounded numbers."""
        start, stop = tile
        return _round_blocks(read(start, stop), mantissas[start:stop], units[start // _BLOCK :])

    squares_by_tile = for_each(split_into_tiles(size, _BLOCK), pack_tile)
    return _normalise(RoundedChange(mantissas, units, sign_size, math.sqrt(sum(squares_by_tile))))


def _normalise(change: RoundedChange) -> Direction:
    if not 0 < change.length < math.inf:
        return build_zero_direction(len(change.mantissas))
    return Direction(change.mantissas, change.units / change.length, change.sign_size / change.length)


@kernel
def _round_blocks(values: Float32s, mantissas: Int8s, units: Float64s) -> float:
    """Quantise ``values`` block by block, and write the result to ``mantissas`` and ``units``.

    Returns:
        The sum of the squares of the rounded numbers, or infinity if a value is not finite.
    """
    bits = values.view(np.int32)
    squares = 0.0
    for first in range(0, len(values), _BLOCK):
        block = np.uint64(first)  # numba checks whether a signed index is negative, and then does not vectorise
        count = np.uint64(min(_BLOCK, len(values) - first))

        # Without their signs, the bits of floats are in the same order as the floats. NaN is above all numbers.
        peak_bits = np.int32(0)
        for i in range(count):
            peak_bits = max(peak_bits, np.int32(bits[block + i] & np.int32(0x7FFFFFFF)))
        peak = np.float64(np.int32(peak_bits).view(np.float32))
        if not peak < np.inf:
            return np.inf

        scale = np.float32(LARGEST_MANTISSA / peak if peak >= SMALLEST_PEAK else 0)
        block_squares = np.int32(0)
        for i in range(count):
            mantissa = np.int32(np.rint(values[block + i] * scale))
            mantissas[block + i] = mantissa
            block_squares = np.int32(block_squares + np.int32(mantissa * mantissa))

        unit = peak / LARGEST_MANTISSA
        units[first // _BLOCK] = unit
        squares += block_squares * unit * unit
    return squares


@kernel
def _add_part(mantissas: Int8s, units: Float64s, start: int, total: Float32s) -> None:
    """Add a direction's coordinates from ``start`` on, which have these ``mantissas``, to ``total``."""
    num_added = 0
    while num_added < len(mantissas):
        # Each pass takes the coordinates up to the end of a block, because they share a unit.
        block, offset = divmod(start + num_added, _BLOCK)
        count = min(_BLOCK - offset, len(mantissas) - num_added)
        unit = np.float32(units[block])
        for i in range(np.uint64(num_added), np.uint64(num_added + count)):
            total[i] += unit * np.float32(mantissas[i])
        num_added += count


@kernel
def _add_signs(values: Float32s, magnitude: np.float32) -> Float32s:
    """Move each number that is not 0 away from 0 by ``magnitude``, which may be negative, in place."""
    for i in range(len(values)):
        values[i] += magnitude * math.copysign(np.float32(1), values[i]) if values[i] else np.float32(0)
    return values
