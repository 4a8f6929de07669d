"""Find updates that repeat the chain's last step or another update (JOINT-10).

**Theory of operation.** Directions are compared by their cosine distance, 1 - cos, on a *sketch*: a fixed sample of the
trained coordinates. In a convex problem, honest updates can all point the same way. So a distance is suspect only if it
is both small and much smaller than the usual distance in the same round.

Validators vote on the results, so they need not be exact. Whoever adds enough noise to an update is not found.
"""

from __future__ import annotations

import functools

import numpy as np
import numpy.typing as npt

from flobc.numerics.flat_vectors import UpdateSource
from flobc.numerics.numba_support import Float32s, Float64s
from flobc.numerics.thread_pool import for_each

SKETCH_SIZE = 16_384
"""A cosine on so many coordinates differs from the true one by about 0.01, and by far less if it is near 1."""
_REPLAY_DISTANCE = 0.02
"""A replay is at most this far from the last step. In 20 rounds on the digits, no honest update came below 0.3."""
_REPLAY_DIVISOR = 4
"""A replay is also so many times closer than the median update. Half the angle is a quarter of the distance."""
_COPY_DISTANCE = 0.001
"""A copy is at most this far from its original. On disjoint shards of the digits, no honest pair came below 0.1."""
_COPY_DIVISOR = 64
"""A copy is also so many times closer than usual: an eighth of the angle.

This is stricter than for replays, because a round has many pairs, and some pair is close by chance.
"""
_MAX_PRODUCTS = 1 << 32
"""With very many updates, copies are searched on fewer coordinates, so that it takes about so many multiplications."""
_FEWEST_COORDINATES = 256
"""Unrelated directions in so many coordinates have cosines of about 0.06, so they still never look like copies."""
_ROWS_AT_ONCE = 512
"""Distances are computed for so many updates at a time. This limits memory, and changes no result."""


@functools.lru_cache(maxsize=4)
def _choose_coordinates(trained: int) -> npt.NDArray[np.int64]:
    # A constant stride could hit the same column of a matrix again and again. Multiples of the golden ratio cannot, and
    # each prefix of them is spread evenly too.
    golden = (np.sqrt(5) - 1) / 2
    if trained <= SKETCH_SIZE:
        return np.argsort(np.arange(trained) * golden % 1)
    return np.asarray(np.arange(SKETCH_SIZE) * golden % 1 * trained, np.int64)


def take_sketch(vector: Float32s, trained: int) -> Float32s:
    """Return a copy of up to ``SKETCH_SIZE`` of the first ``trained`` coordinates. **Shapes**: (D,) to (K,)."""
    return vector[_choose_coordinates(trained)]


@functools.lru_cache(maxsize=4)
def _sort_coordinates(trained: int) -> tuple[npt.NDArray[np.int64], npt.NDArray[np.int64]]:
    """Return the coordinates of a sketch in ascending order, and the place of each in the sketch."""
    coordinates = _choose_coordinates(trained)
    places = np.argsort(coordinates)
    return coordinates[places], places


def read_sketch(source: UpdateSource, trained: int) -> Float32s:
    """Return ``take_sketch`` of the first update of ``source``. It is read part by part, and never as a whole."""
    coordinates, places = _sort_coordinates(trained)
    sketch = np.zeros(len(places), np.float32)

    def read(index: int) -> None:
        start, stop = source.parts[index]
        first, last = np.searchsorted(coordinates, (start, stop))
        wanted = coordinates[first:last]
        entries = source.read_entries(index, [0])
        if entries is None:
            sketch[places[first:last]] = source.read(index, [0])[0][wanted - start]
        elif count := entries.ends[1]:
            found = np.minimum(np.searchsorted(entries.positions[:count], wanted), count - 1)
            sketch[places[first:last]] = np.where(entries.positions[found] == wanted, entries.values[found], 0)

    for_each(range(len(source.parts)), read)
    return sketch


def find_replays(sketches: Float32s, last_step: Float32s, shares: Float64s) -> npt.NDArray[np.bool_]:
    """Return which updates have the direction of the last step.

    ``shares`` are the updates' factors in the round's mean. A site that makes most of each step is naturally close to
    the last one, so it must be closer to be suspect.

    **Shapes**: ``sketches`` (n, K), ``last_step`` (K,), ``shares`` and the result (n,).
    """
    lengths = shares * np.linalg.norm(sketches.astype(np.float64), axis=1)
    distances = 1 - _normalise(sketches) @ _normalise(last_step[None])[0]
    others = 1 - lengths / (lengths.sum() or 1)
    usual = np.sort(distances)[len(distances) // 2]
    is_unusual = (_REPLAY_DIVISOR * distances < usual * others**2) & (usual > _COPY_DISTANCE)
    return np.asarray(is_unusual & (distances <= _REPLAY_DISTANCE), np.bool_)


def find_copies(sketches: Float32s) -> npt.NDArray[np.bool_]:
    """Return which updates have nearly the direction of an earlier one. **Shapes**: (n, K) to (n,)."""
    count = len(sketches)
    directions = _normalise(sketches[:, : max(_FEWEST_COORDINATES, _MAX_PRODUCTS // count**2)])
    to_earlier = np.empty(count)
    to_any = np.empty(count)
    for start in range(0, count, _ROWS_AT_ONCE):
        rows = np.arange(start, min(start + _ROWS_AT_ONCE, count))
        distances = 1 - directions[rows] @ directions.T
        to_any[rows] = np.where(np.arange(count) != rows[:, None], distances, 2).min(axis=1)
        to_earlier[rows] = np.where(np.arange(count) < rows[:, None], distances, 2).min(axis=1)
    # The upper quartile, because a copy also puts its original at the distance 0. If a third of the trainers copy
    # different updates, most distances are 0, and so is their median. A replay changes only its own distance.
    usual = np.sort(to_any)[3 * count // 4]
    is_unusual = (_COPY_DIVISOR * to_earlier < usual) & (usual > _COPY_DISTANCE)
    return np.asarray(is_unusual & (to_earlier <= _COPY_DISTANCE), np.bool_)


def _normalise(rows: Float32s) -> Float64s:
    """Return the rows with the length 1. A row of zeros stays."""
    wide = rows.astype(np.float64)
    lengths = np.linalg.norm(wide, axis=1, keepdims=True)
    np.divide(wide, lengths, out=wide, where=lengths > 0)
    return wide
