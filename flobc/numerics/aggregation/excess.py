"""How much of each update lies in coordinates that few other updates move (AGG-37).

Theory of operation: a backdoor must teach the model a feature that honest data hardly uses. So its updates are
large in coordinates where the others are small. All updates are first scaled to the same length, so that an attacker
cannot hide by sending less. If at most f updates are bad, an honest one reaches the (f+1)-th largest magnitude of a
coordinate: this is the *usual* magnitude. An update's *excess* adds up what it has beyond a multiple of it.

As in a chi-squared statistic, each square is divided by the usual magnitude. Without the division, an attacker would
pass by clipping its largest numbers. With a division by the square, the noise of honest sites would hide attackers.

The scaled magnitudes are integers, and their squares sum to less than 2^54. So all sums are exact in any order.

docs/development/design/scoring-and-trust.md says why published defences are not used instead.
"""

import threading
from collections.abc import Sequence
from math import isqrt

import numpy as np

from flobc.numerics.flat_vectors import NORM_BITS, UpdateRows
from flobc.numerics.numba_support import Int64s
from flobc.numerics.thread_pool import for_each

TOLERANCE = 2
"""A magnitude counts beyond this many times the usual one.

With 1, sites that merely differ look more like attackers.
"""
SMOOTHING = 8
"""An average magnitude divided by this is added to the usual one. Otherwise one idle coordinate could decide."""
_LENGTH_BITS = 25
_BLOCK = 1024
"""This many coordinates are handled at a time. This needs at most 24 KiB for each update."""


def compute_excess(rows: UpdateRows, norms: Sequence[int], num_byzantine: int) -> list[int]:
    """Return the excess of each update, in units of 2^-25 of an update's length.

    The excess measures how much of an update lies in trained coordinates that few other updates move. All updates are
    scaled to the length 2^25 first. ``_sum_excess`` has the formula.

    Args:
        rows: The n updates.
        norms: The norm of each row, in 2^-24 (AGG-8).
        num_byzantine: How many updates may be bad (f). It must be below n.
    """
    scales = np.array([2 ** (NORM_BITS + _LENGTH_BITS) / norm if norm else 0.0 for norm in norms])  # (n,)
    smoothing = (1 << _LENGTH_BITS) // (SMOOTHING * isqrt(rows.layout.trained))
    totals = np.zeros(len(norms), np.int64)
    lock = threading.Lock()

    def add_part(index: int) -> None:
        start, stop = rows.source.parts[index]
        num_trained = rows.layout.find_border(start, stop) - start
        arrays = [array[:num_trained] for array in rows.source.read(index, rows.positions)]

        for first in range(0, num_trained, _BLOCK):
            values = np.stack([array[first : first + _BLOCK] for array in arrays], axis=1, dtype=np.float64)  # (B, n)
            values *= scales
            sums = _sum_excess(np.rint(values, out=values).astype(np.int64), num_byzantine, smoothing)
            with lock:
                np.add(totals, sums, out=totals)

    for_each(range(len(rows.source.parts)), add_part)
    return [int(total) for total in totals]


def _sum_excess(values: Int64s, num_byzantine: int, smoothing: int) -> Int64s:
    """Return each update's excess, summed over a block of coordinates.

    At one coordinate, the excess is ``max(|value| - TOLERANCE * usual, 0)^2 // (usual + smoothing)``. The usual
    magnitude is the largest one among the updates after skipping ``num_byzantine`` of them.

    Args:
        values: B coordinates of n updates that were scaled to the same length, int64[B, n]. It is overwritten.
        num_byzantine: The number of updates that may be bad.
        smoothing: The term that keeps a coordinate with a tiny usual magnitude from dominating the sum.
    """
    np.abs(values, out=values)
    usual_magnitudes = np.sort(values, axis=1)[:, [-1 - num_byzantine]]  # (B, 1)

    values -= TOLERANCE * usual_magnitudes
    np.maximum(values, 0, out=values)
    values *= values
    values //= usual_magnitudes + smoothing
    sums: Int64s = values.sum(axis=0)
    return sums
