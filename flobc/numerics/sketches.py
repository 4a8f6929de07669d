"""Sketches: short vectors whose dot products estimate those of a model's long vectors.

Theory of operation: each tensor is cut into rows of equal width. Each number gets a random sign, and the rows are
added. This is a count sketch (Charikar, Chen and Farach-Colton, ICALP 2002) that reads each number once, in parts of
any size. Small tensors stay as they are, and the others share the room that is left. So the sketch of a model that
fits is exact, and has no signs.

One sign for a whole row would not do: the rows of a gradient resemble each other, so their errors would add up.

A sketch is linear: the sketch of a sum of vectors is the sum of their sketches. Nothing here has to be exact.
"""

import bisect
import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt

from flobc.numerics.numba_support import Float32s, kernel, read_only

SKETCH_SIZE = 1 << 17
"""A sketch has at most about this many numbers, or half a megabyte."""
SEGMENT_SIZE = 64
"""Each tensor's part of a sketch consists of segments of this many numbers: about the weights of one neuron."""
_SIGN_STARTS = 1 << 16
"""A row's signs begin at one of this many places."""
_RIDGE = 1e-9
"""Lets the projection solve for vectors that are 0 or depend on each other. It is above the rounding of their sums."""

type Signs = npt.NDArray[np.int8]
type Starts = npt.NDArray[np.uint16]


@dataclass(frozen=True)
class _Fold:
    """Where a tensor lies in a vector and in a sketch, and where each row's signs begin in a table of signs.

    The table takes little memory, and random places in it make the signs of two rows independent.
    """

    in_vector: slice
    in_sketch: slice
    signs: Signs
    sign_starts: Starts


class Sketcher:
    """Turns a model's vectors into sketches, and back.

    Args:
        sizes: How many numbers each tensor has, in the order of the vector.
        seed: Chooses the signs.

    Examples:
        >>> sketcher = Sketcher([3], seed=1)
        >>> sketcher.expand(sketcher.sketch(np.array([1, 2, 3], np.float32))).tolist()
        [1.0, 2.0, 3.0]
    """

    def __init__(self, sizes: Sequence[int], seed: int) -> None:
        rng = np.random.default_rng(seed)
        max_width = _compute_max_width(sizes)
        ones = np.ones(max_width, np.int8)
        signs = rng.choice(np.array([-1, 1], np.int8), max_width + _SIGN_STARTS)

        self._folds = []
        self._vector_size = 0
        self._sketch_size = 0
        for size in filter(None, sizes):
            width = _choose_width(size, max_width)
            fold = _Fold(
                in_vector=slice(self._vector_size, self._vector_size + size),
                in_sketch=slice(self._sketch_size, self._sketch_size + width),
                signs=signs if width < size else ones,
                sign_starts=rng.integers(
                    _SIGN_STARTS if width < size else 1, size=math.ceil(size / width), dtype=np.uint16
                ),
            )
            self._folds.append(fold)
            self._vector_size += size
            self._sketch_size += math.ceil(width / SEGMENT_SIZE) * SEGMENT_SIZE

    def build_empty(self) -> Float32s:
        """Return the sketch of a vector of zeros."""
        return np.zeros(self._sketch_size, np.float32)

    def sketch(self, vector: Float32s) -> Float32s:
        """Return the sketch of a vector. Numbers after the last tensor are ignored."""
        sketch = self.build_empty()
        self.add(sketch, np.ascontiguousarray(vector, np.float32), start=0)
        return sketch

    def add(self, sketch: Float32s, part: Float32s, start: int) -> None:
        """Add to ``sketch`` the ``part`` of a vector that begins at the coordinate ``start``."""
        for fold, in_part, offset in self._find_folds(start, start + len(part)):
            _add_rows(read_only(part[in_part]), offset, fold.signs, fold.sign_starts, sketch[fold.in_sketch])

    def expand(self, sketch: Float32s, start: int = 0, stop: int | None = None) -> Float32s:
        """Map a sketch back to a vector, with the transpose of the linear map that makes sketches.

        So for any vector ``v``, ``expand(sketch) @ v`` equals ``sketch @ self.sketch(v)``. The result has only the
        coordinates ``[start, stop)``. Those after the last tensor are 0.
        """
        stop = self._vector_size if stop is None else stop
        part = np.zeros(stop - start, np.float32)
        for fold, in_part, offset in self._find_folds(start, stop):
            _write_rows(part[in_part], offset, fold.signs, fold.sign_starts, read_only(sketch[fold.in_sketch]))
        return part

    def _find_folds(self, start: int, stop: int) -> Iterator[tuple[_Fold, slice, int]]:
        """Find the tensors that overlap the coordinates ``[start, stop)``.

        Yields:
            Each tensor's fold, the overlap as a slice that counts from ``start``, and where it begins in the tensor.
        """
        first = bisect.bisect_right(self._folds, start, key=lambda fold: fold.in_vector.stop)
        last = bisect.bisect_left(self._folds, stop, key=lambda fold: fold.in_vector.start)
        for fold in self._folds[first:last]:
            begin = max(start, fold.in_vector.start)
            in_part = slice(begin - start, fold.in_vector.stop - start)
            offset_in_tensor = begin - fold.in_vector.start
            yield fold, in_part, offset_in_tensor


def _compute_max_width(sizes: Sequence[int]) -> int:
    """Return the widest rows with which the sketch fits, if the tensors that are shorter take only what they need."""
    room = SKETCH_SIZE
    for num_placed, size in enumerate(sorted(sizes)):
        equal_part = room // (len(sizes) - num_placed)
        if size > equal_part:
            return max(equal_part, SEGMENT_SIZE)
        room -= size
    return max(sizes)


def _choose_width(size: int, max_width: int) -> int:
    """Return the width of a tensor's rows. It has no factor of the shape, or similar neurons would share a column."""
    if size <= max_width:
        return size
    return next(width for width in range(max_width, 0, -1) if math.gcd(width, size) == 1)


@kernel
def _add_rows(values: Float32s, offset: int, signs: Signs, sign_starts: Starts, columns: Float32s) -> None:
    """Add each of the ``values``, with its sign, to its column. They begin at ``offset`` of their tensor."""
    position = 0
    while position < len(values):  # one row in each pass; the first and the last may be incomplete
        row, column = divmod(offset + position, len(columns))
        sums = columns[column : column + len(values) - position]
        row_values = values[position:]
        row_signs = signs[sign_starts[row] + column :]
        for i in range(len(sums)):
            sums[i] += np.float32(row_signs[i]) * row_values[i]
        position += len(sums)


@kernel
def _write_rows(values: Float32s, offset: int, signs: Signs, sign_starts: Starts, columns: Float32s) -> None:
    """Set each of the ``values`` to its column, with its sign. They begin at ``offset`` of their tensor."""
    position = 0
    while position < len(values):  # one row in each pass; the first and the last may be incomplete
        row, column = divmod(offset + position, len(columns))
        sums = columns[column : column + len(values) - position]
        row_values = values[position:]
        row_signs = signs[sign_starts[row] + column :]
        for i in range(len(sums)):
            row_values[i] = np.float32(row_signs[i]) * sums[i]
        position += len(sums)


def remove_span(sketch: Float32s, others: Sequence[Float32s]) -> Float32s:
    """Return the part of a sketch that is orthogonal to all ``others``, in each segment by itself.

    So it is also orthogonal to any sum of them in which each tensor has its own factors.
    """
    # The shapes have S segments, and B vectors in the basis of each.
    target = sketch.reshape(-1, SEGMENT_SIZE, 1)  # (S, 64, 1)
    basis = np.stack([other.reshape(-1, SEGMENT_SIZE) for other in others], axis=1, dtype=np.float64)  # (S, B, 64)
    lengths = np.sqrt(np.einsum("sbi,sbi->sb", basis, basis))[..., None]
    basis /= np.where(lengths > 0, lengths, 1)

    # Fit each segment by least squares, with the normal equations, and subtract the fit.
    transposed = basis.transpose(0, 2, 1)
    factors = np.linalg.solve(basis @ transposed + _RIDGE * np.eye(len(others)), basis @ target)  # (S, B, 1)
    return (target - transposed @ factors).astype(np.float32).ravel()
