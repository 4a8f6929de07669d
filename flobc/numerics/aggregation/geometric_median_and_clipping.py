"""Exact inner products of updates, and the aggregation rules that compare updates (AGG-23, AGG-27, AGG-28).

Theory of operation: all trained coordinates are converted to integers in one unit. The unit is so large that the
longest update is shorter than 2^25 units. By the Cauchy-Schwarz inequality, no sum of products of two updates then
reaches 2^52. So int64 and float64 hold all these sums exactly, in any order of addition.

The vectors are read once, to compute the inner products of all pairs. Everything else follows from this small matrix.
For example, a center is a weighted sum of the updates, so its distance to each update is a combination of inner
products.

*Speed.* A compiled loop multiplies two rows with two other rows at once, and keeps the sums in registers. For many rows
NumPy's matrix product is faster.
"""

import threading
from collections.abc import Sequence
from math import isqrt
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.numerics.flat_vectors import NORM_BITS, WEIGHT_ONE, Addresses, UpdateRows
from flobc.numerics.numba_support import Float64s, Int32s, Int64s, kernel, row_at
from flobc.numerics.shares import DISCOUNT_ONE

_BLOCK = 256
"""This many coordinates of all rows are multiplied at a time. They should fit into the second-level cache."""
_LARGE_BLOCK = 2048
_LENGTH_BITS = 25
_MANY_ROWS = 512

type Gram = Int64s
"""Inner products of the discounted updates, int64[n, n]."""


def get_scale(norm: int) -> np.float32:
    """Return the factor that converts coordinates to integer units (AGG-23). It is a power of two.

    ``norm`` is the norm of the longest update.
    """
    return np.float32(2.0 ** (NORM_BITS + _LENGTH_BITS - norm.bit_length()))


def squared_distances(products: Gram) -> list[list[int]]:
    """Return ``[i][j]`` = sum over the trained coordinates of (u_i - u_j)^2, from the updates' inner products."""
    norms = products.diagonal()
    distances: list[list[int]] = (norms[:, None] + norms[None, :] - 2 * products).tolist()
    return distances


def inner_products(rows: UpdateRows, norm: int) -> Gram:
    """Return the inner products of all pairs of discounted updates over their trained coordinates.

    ``norm`` is the norm of the longest update. Each thread needs at most 24 KiB of extra memory per row.
    """
    num_rows = len(rows.positions)
    scale = get_scale(norm)
    lock = threading.Lock()
    total = np.zeros((num_rows, num_rows))

    def add_part(start: int, stop: int, addresses: Addresses) -> None:
        coordinate_range = (start, min(stop, rows.layout.trained))
        padded_rows = num_rows + num_rows % 2  # the compiled loop takes the rows in pairs
        values = np.zeros((padded_rows, _BLOCK if num_rows < _MANY_ROWS else _LARGE_BLOCK))
        block_products = np.zeros((padded_rows, padded_rows))

        multiply = _multiply_few if num_rows < _MANY_ROWS else _multiply_many
        multiply(addresses.trained, rows.discounts, scale, coordinate_range, values, block_products)
        with lock:
            np.add(total, block_products[:num_rows, :num_rows], out=total)

    rows.for_each_part(add_part)
    return total.astype(np.int64)


def _multiply_many(
    addresses: Int64s,
    discounts: Int32s,
    scale: np.float32,
    coordinate_range: tuple[int, int],
    values: Float64s,
    block_products: Float64s,
) -> None:
    """Add the rows' inner products over a range of coordinates to ``block_products``, with NumPy's matrix product.

    The arguments are those of ``_multiply_few``.
    """
    for start in range(*coordinate_range, _LARGE_BLOCK):
        count = min(_LARGE_BLOCK, coordinate_range[1] - start)
        _load(addresses, discounts, scale, (start, count), values)
        block_products += values[:, :count] @ values[:, :count].T


@kernel
def _multiply_few(
    addresses: Int64s,
    discounts: Int32s,
    scale: np.float32,
    coordinate_range: tuple[int, int],
    values: Float64s,
    block_products: Float64s,
) -> None:
    """Add the rows' inner products over a range of coordinates to ``block_products``, two rows by two at a time.

    Args:
        addresses: The address of each update's row.
        discounts: Each update's staleness discount, in 2^-16.
        scale: The factor that converts coordinates to integer units.
        coordinate_range: The first coordinate, and the one after the last.
        values: Working memory for a block of coordinates of all rows, float64[n, block].
        block_products: The sums, float64[n, n]. n is even: an odd number of rows is padded with a row of zeros.
    """
    padded_rows = len(block_products)
    for start in range(coordinate_range[0], coordinate_range[1], _BLOCK):
        count = min(_BLOCK, coordinate_range[1] - start)
        _load(addresses, discounts, scale, (start, count), values)

        for i in range(0, padded_rows, 2):
            a = values[i]
            b = values[i + 1]
            for j in range(0, i + 2, 2):
                c = values[j]
                d = values[j + 1]

                ac = 0.0  # separate variables, because compilers do not keep array items in registers
                ad = 0.0
                bc = 0.0
                bd = 0.0
                for k in range(count):
                    ac += a[k] * c[k]
                    ad += a[k] * d[k]
                    bc += b[k] * c[k]
                    bd += b[k] * d[k]

                block_products[i, j] += ac
                block_products[i, j + 1] += ad
                block_products[i + 1, j] += bc
                block_products[i + 1, j + 1] += bd

    # Only the lower triangle was computed.
    for i in range(padded_rows):
        for j in range(i):
            block_products[j, i] = block_products[i, j]


@kernel
def _load(addresses: Int64s, discounts: Int32s, scale: np.float32, part: tuple[int, int], values: Float64s) -> None:
    """Fill ``values`` (float64[rows, width]) with discounted coordinates, as whole numbers.

    ``part`` is the first coordinate and their number.
    """
    start, count = part
    for i in range(len(addresses)):
        row = row_at(addresses[i], start, count)
        into = values[i]
        discount = np.float64(discounts[i])
        for k in range(count):
            into[k] = np.float64(np.rint(row[k] * scale))
        if discount != DISCOUNT_ONE:  # 32768 is half of DISCOUNT_ONE, so this rounds to the nearest integer
            for k in range(count):
                into[k] = np.floor((into[k] * discount + 32768.0) / DISCOUNT_ONE)


type Integers = npt.NDArray[Any]
"""Python integers of any length: object[n, n]."""

MEDIAN_STEPS = 8
CLIPPING_STEPS = 3
_FULL = 1 << 16


def find_geometric_median(products: Gram, weights: Sequence[int]) -> list[int]:
    """Return the updates' shares (2^-20) in the geometric median, after ``MEDIAN_STEPS`` Weiszfeld steps (AGG-27).

    Each step divides the weight of an update by its distance from the previous point. Distances below one unit count as
    one unit. This is algorithm 2 of Pillutla, Kakade and Harchaoui (arXiv 1912.13445).
    """
    shares = _normalise(weights)
    exact_products = products.astype(object)

    for _ in range(MEDIAN_STEPS):
        total = sum(shares)
        distances = [max(total, distance) for distance in _measure(exact_products, shares, total)]
        farthest = max(distances)
        new_weights = [weight * farthest * WEIGHT_ONE // near for weight, near in zip(weights, distances, strict=True)]
        shares = _normalise(new_weights)
    return shares


def clip_to_center(products: Gram, weights: Sequence[int]) -> list[int]:
    """Return the updates' shares (2^-20) in the center, after ``CLIPPING_STEPS`` rounds of centered clipping (AGG-28).

    The center starts at the model. Each step computes the differences between the updates and the center, and clips
    them to the lower median of their lengths. Then it moves the center by their weighted mean.

    This is equation 6 of Karimireddy, He and Jaggi (ICML 2021, arXiv 2012.10333). There, the radius is a parameter,
    and the center starts at the last round's aggregate.
    """
    shares = [0] * len(weights)
    exact_products = products.astype(object)
    total_weight = sum(weights) * _FULL

    for _ in range(CLIPPING_STEPS):
        distances = _measure(exact_products, shares, WEIGHT_ONE)
        radius = sorted(distances)[(len(distances) - 1) // 2]
        clips = [_FULL if distance <= radius else radius * _FULL // distance for distance in distances]

        clipped_weights = [weight * clip for weight, clip in zip(weights, clips, strict=True)]
        center_weight = total_weight - sum(clipped_weights)
        shares = [
            (share * center_weight + WEIGHT_ONE * clipped_weight) // total_weight
            for share, clipped_weight in zip(shares, clipped_weights, strict=True)
        ]
    return shares


def _normalise(weights: Sequence[int]) -> list[int]:
    total = sum(weights)
    return [weight * WEIGHT_ONE // total for weight in weights]


def _measure(products: Integers, shares: Sequence[int], total: int) -> list[int]:
    """Return the distance of each update to a center, in units of 1/``total``.

    The center is the sum of all updates, each multiplied by its share in ``shares`` and divided by ``total``.
    """
    vector = np.array(shares, dtype=object)
    inner = products @ vector
    center_square = int(vector @ inner)

    # |u - c|^2 = u.u - 2 u.c + c.c
    squares = [total**2 * int(products[i, i]) - 2 * total * int(inner[i]) + center_square for i in range(len(shares))]
    return [isqrt(square) for square in squares]
