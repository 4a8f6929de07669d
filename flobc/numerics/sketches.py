"""Sketches: short vectors whose dot products estimate those of a model's long vectors.

Theory of operation: each tensor is cut into rows of equal width. The rows get random signs, and are added. This is a
count sketch (Charikar, Chen and Farach-Colton, ICALP 2002) that costs one product of a vector with a matrix. A tensor
that is no longer than the width stays as it is, so the sketch of a small model is exact.

A sketch is linear: the sketch of a sum of vectors is the sum of their sketches. Nothing here has to be exact.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from flobc.numerics.numba_support import Float32s

SKETCH_SIZE = 1 << 17
"""A sketch has at most about this many numbers, or half a megabyte. A cosine then errs by 0.01 to 0.02 (ADR 102)."""
SEGMENT_SIZE = 64
"""Each tensor's part of a sketch consists of segments of this many numbers: about the weights of one neuron."""
_RIDGE = 1e-9
"""Lets the projection solve for vectors that are 0 or depend on each other. It is above the rounding of their sums."""


@dataclass(frozen=True)
class _Fold:
    """Where a tensor lies in a vector and in a sketch, and the signs of its rows. The last row may be empty."""

    in_vector: slice
    in_sketch: slice
    signs: Float32s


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
        max_width = max(SKETCH_SIZE // len(sizes), SEGMENT_SIZE)

        self._folds = []
        self._vector_size = 0
        self._sketch_size = 0
        for size in filter(None, sizes):
            width = _choose_width(size, max_width)
            fold = _Fold(
                in_vector=slice(self._vector_size, self._vector_size + size),
                in_sketch=slice(self._sketch_size, self._sketch_size + width),
                signs=rng.choice(np.array([-1, 1], np.float32), size // width + 1),
            )
            self._folds.append(fold)
            self._vector_size += size
            self._sketch_size += math.ceil(width / SEGMENT_SIZE) * SEGMENT_SIZE

    def sketch(self, vector: Float32s) -> Float32s:
        """Return the sketch of a vector. Numbers after the last tensor are ignored."""
        sketch = np.zeros(self._sketch_size, np.float32)
        for fold in self._folds:
            part = sketch[fold.in_sketch]
            rows, last_row = _split_rows(vector[fold.in_vector], len(part))
            part += fold.signs[:-1] @ rows
            part[: len(last_row)] += fold.signs[-1] * last_row
        return sketch

    def expand(self, sketch: Float32s) -> Float32s:
        """Return the vector whose dot product with any vector equals that of ``sketch`` with this vector's sketch."""
        vector = np.empty(self._vector_size, np.float32)
        for fold in self._folds:
            part = sketch[fold.in_sketch]
            rows, last_row = _split_rows(vector[fold.in_vector], len(part))
            np.outer(fold.signs[:-1], part, out=rows)
            last_row[:] = fold.signs[-1] * part[: len(last_row)]
        return vector


def _choose_width(size: int, max_width: int) -> int:
    """Return the width of a tensor's rows. It has no factor of the shape, or similar neurons would share a column."""
    if size <= max_width:
        return size
    return next(width for width in range(max_width, 0, -1) if math.gcd(width, size) == 1)


def _split_rows(tensor: Float32s, width: int) -> tuple[Float32s, Float32s]:
    """Return views of a flat tensor's whole rows, of shape (rows, width), and of the rest."""
    border = len(tensor) - len(tensor) % width
    return tensor[:border].reshape(-1, width), tensor[border:]


def remove_span(sketch: Float32s, others: Sequence[Float32s]) -> Float32s:
    """Return the part of a sketch that is orthogonal to all ``others``, in each segment by itself.

    So it is also orthogonal to any sum of them in which each tensor has its own factors.
    """
    target = sketch.reshape(-1, SEGMENT_SIZE, 1)
    basis = np.stack([other.reshape(-1, SEGMENT_SIZE) for other in others], axis=1, dtype=np.float64)  # (S, B, 64)
    lengths = np.sqrt(np.einsum("sbi,sbi->sb", basis, basis))[..., None]
    basis /= np.where(lengths > 0, lengths, 1)

    transposed = basis.transpose(0, 2, 1)
    factors = np.linalg.solve(basis @ transposed + _RIDGE * np.eye(len(others)), basis @ target)  # (S, B, 1)
    return (target - transposed @ factors).astype(np.float32).ravel()
