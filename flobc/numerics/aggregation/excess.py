"""How much of each update lies in coordinates that few other updates move (AGG-37).

**Theory of operation.** A backdoor must teach the model a feature that honest data hardly uses. So its updates are
large in coordinates where the others are small. All updates are first scaled to the same length, so that an attacker
cannot hide by sending less. If at most f updates are bad, an honest one reaches the (f+1)-th largest magnitude of a
coordinate: this is the *usual* magnitude. An update's *excess* adds up what it has beyond a multiple of it.

As in a chi-squared statistic, each square is divided by the usual magnitude. Without the division, an attacker would
pass by clipping its largest numbers. With a division by the square, the noise of honest sites would hide attackers.

The scaled magnitudes are integers, and their squares sum to less than 2^54. So all sums are exact in any order.

ADR 45 compares this measure with published defences.
"""

from __future__ import annotations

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


def compute_excess(rows: UpdateRows, norms: Sequence[int], byzantine: int) -> list[int]:
    """Return the excess of each row, in units of 2^-25 of an update's length.

    Args:
        rows: The n updates.
        norms: The norm of each row, in 2^-24 (AGG-8).
        byzantine: How many updates may be bad (f). It must be below n.
    """
    scales = np.array([2 ** (NORM_BITS + _LENGTH_BITS) / norm if norm else 0.0 for norm in norms])  # (n,)
    offset = (1 << _LENGTH_BITS) // (SMOOTHING * isqrt(rows.layout.trained))
    totals = np.zeros(len(norms), np.int64)
    lock = threading.Lock()

    def add_part(index: int) -> None:
        start, stop = rows.source.parts[index]
        trained = rows.layout.find_border(start, stop) - start
        arrays = [array[:trained] for array in rows.source.read(index, rows.positions)]

        for first in range(0, trained, _BLOCK):
            values = np.stack([array[first : first + _BLOCK] for array in arrays], axis=1, dtype=np.float64)  # (B, n)
            values *= scales
            sums = _sum_excess(np.rint(values, out=values).astype(np.int64), byzantine, offset)
            with lock:
                np.add(totals, sums, out=totals)

    for_each(range(len(rows.source.parts)), add_part)
    return [int(total) for total in totals]


def _sum_excess(values: Int64s, byzantine: int, offset: int) -> Int64s:
    """Return the sum for each column of ``values`` (int64[B, n]), which is overwritten."""
    np.abs(values, out=values)
    usual = np.sort(values, axis=1)[:, [-1 - byzantine]]  # (B, 1)

    values -= TOLERANCE * usual
    np.maximum(values, 0, out=values)
    values *= values
    values //= usual + offset
    sums: Int64s = values.sum(axis=0)
    return sums
