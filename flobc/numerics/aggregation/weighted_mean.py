"""The exact weighted mean. It is an aggregation rule itself, and the last step of several other rules (AGG-20).

Theory of operation: for each coordinate, the updates' numbers are converted to integers in a common unit. The unit
follows from the largest of these numbers. The products of integers and weights, and all their sums, stay below 2^50. So
float64 holds them exactly, and the order of addition does not matter. The result is rounded only once, when it is added
to the model.

Each coordinate is computed independently of the others, so each thread can work on its own range of coordinates. A zero
changes neither a unit nor a sum, so sparse updates give the same result from their entries alone.

Processes can also divide the updates among them. Each finds the peaks of its own updates. With the peaks of all, each
then computes a partial sum. Because these are exact too, their total has the same bytes as one sum.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

import numpy as np

from flobc.numerics.flat_vectors import LARGEST, SMALLEST, Addresses, Entries, Layout, Target, UpdateRows, find_units
from flobc.numerics.numba_support import Float32s, Float64s, Int64s, checked, kernel, row_at
from flobc.numerics.spare_arrays import allocate

# Number of coordinates that are summed at a time. Their working memory (20 KiB) fits into the first-level cache.
_TILE = 1024
_HALF = 2.0**19
_WEIGHT_UNIT = 2.0**-20
_DISCOUNT_UNIT = 2.0**-16


def mean_of_rows(model: Float32s, rows: UpdateRows) -> Float32s:
    """Return ``model`` (float32[D]) plus the weighted mean of the updates, as a new array (AGG-20)."""
    scales = _get_scales(rows)
    return add_by_part(
        model,
        rows,
        add=lambda addresses, target: _add_weighted_mean(addresses, scales, target, make_tile(_TILE)),
        add_sparse=lambda entries, target: _add_sparse_mean(entries, scales, target, make_tile(_TILE)),
    )


def _get_scales(rows: UpdateRows) -> tuple[Float64s, Float64s, int]:
    """Return what kernels need to scale the rows: weights, discounts, and the number of rows without a discount."""
    return rows.weights.astype(np.float64), rows.discounts.astype(np.float64), rows.undiscounted


PartialSums = tuple[Sequence[Float32s], Sequence[Float64s]]
"""The results of ``compute_peaks``, and those of ``compute_partial_sum``, for each group of updates."""


def compute_peaks(rows: UpdateRows) -> Float32s:
    """Return the largest magnitude of each coordinate in these updates (float32[D])."""
    peaks = np.empty(rows.layout.size, np.float32)

    def find_part(start: int, stop: int, addresses: Addresses) -> None:
        find_peaks(addresses.trained, start, stop - start, peaks[start:stop])

    rows.for_each_part(find_part)
    return peaks


def compute_partial_sum(rows: UpdateRows, peaks: Sequence[Float32s]) -> Float64s:
    """Return the weighted sum of these updates (float64[D]), in the units that the ``peaks`` of all groups give."""
    scales = _get_scales(rows)
    factors = _find_common_units(peaks, rows.layout).factors
    sums = np.zeros(rows.layout.size)

    def add_part(start: int, stop: int, addresses: Addresses) -> None:
        _add_rows(addresses.trained, scales, start, factors[start:stop], sums[start:stop])

    rows.for_each_part(add_part)
    return sums


def mean_of_sums(model: Float32s, partial: PartialSums, layout: Layout) -> Float32s:
    """Return what ``mean_of_rows`` returns for the updates of all groups, if it clips no running statistics."""
    peaks, sums = partial
    tile = _find_common_units(peaks, layout)
    np.sum(sums, axis=0, out=tile.sums)

    result = np.empty(layout.size, np.float32)
    _add_sums(Target(checked(model, np.float32, layout.size, "model"), result, 0, layout.size), tile)
    np.maximum(result[layout.signed :], 0, out=result[layout.signed :])
    return result


def _find_common_units(peaks: Sequence[Float32s], layout: Layout) -> Tile:
    tile = make_tile(layout.size)
    np.max(peaks, axis=0, out=tile.peaks)
    find_units(tile.peaks, tile.factors, tile.units)
    return tile


def add_by_part(
    model: Float32s,
    rows: UpdateRows,
    add: Callable[[Int64s, Target], None],
    add_sparse: Callable[[Entries, Target], None] | None = None,
) -> Float32s:
    """Return a new model (float32[D]) that is computed part by part, on several threads.

    Args:
        model: The parent model, float32[D].
        rows: The updates.
        add: Receives the addresses of the updates' rows, and the range of coordinates that it must write. A range never
            mixes trained parameters and running statistics.
        add_sparse: Replaces ``add`` for sparse parts. Without it, they are expanded.
    """
    layout = rows.layout
    read_model = checked(model, np.float32, layout.size, "model")
    result = allocate(layout.size, np.float32)

    def add_part(start: int, stop: int, addresses: Addresses) -> None:
        border = layout.find_border(start, stop)
        if border > start:
            add(addresses.trained, Target(read_model, result, start, border))
        if stop > border:
            add(addresses.statistics, Target(read_model, result, border, stop))

    def add_entries(start: int, stop: int, entries: Entries) -> None:
        assert add_sparse is not None
        add_sparse(entries, Target(read_model, result, start, stop))

    rows.for_each_part(add_part, sparse=None if add_sparse is None else add_entries)
    np.maximum(result[layout.signed :], 0, out=result[layout.signed :])  # variances are never negative
    return result


class Tile(NamedTuple):
    """Memory for some neighbouring coordinates. All arrays have the same length.

    Each coordinate has a ``unit`` and its inverse, the ``factor``. ``sums`` may be used for anything.
    """

    peaks: Float32s
    factors: Float32s
    units: Float64s
    sums: Float64s


def make_tile(count: int) -> Tile:
    """Return memory for ``count`` coordinates."""
    floats = np.empty((2, count), np.float32)
    doubles = np.empty((2, count), np.float64)
    return Tile(floats[0], floats[1], doubles[0], doubles[1])


@kernel
def add_step(target: Target, at: int, step: float, unit: float) -> None:
    """Write the new value of coordinate ``at``: the model's value plus ``step`` times ``unit``, rounded (AGG-20)."""
    index = np.uint64(at)  # numba checks whether a signed index is negative, so its loops would not be vectorised
    value = min(max(float(target.model[index]) + step * unit, -LARGEST), LARGEST)
    target.out[index] = np.float32(value) if abs(value) >= SMALLEST else np.float32(0)


@kernel
def _add_weighted_mean(addresses: Int64s, scales: tuple[Float64s, Float64s, int], target: Target, tile: Tile) -> None:
    """Write the model plus the weighted mean of the rows to ``target``, one tile of coordinates at a time.

    Each tile's numbers become integers in one unit per coordinate, so that their sums are exact. ``addresses`` locates
    the rows, ``scales`` is the result of ``_get_scales``, and ``tile`` is working memory.
    """
    peaks, factors, units, sums = tile
    for start in range(target.start, target.stop, _TILE):
        count = min(_TILE, target.stop - start)
        find_peaks(addresses, start, count, peaks)
        find_units(peaks, factors, units)

        for j in range(count):
            sums[j] = _HALF  # so that the floor below rounds to the nearest integer
        _add_rows(addresses, scales, start, factors, sums[:count])

        for j in range(count):
            add_step(target, start + j, np.floor(sums[j] * _WEIGHT_UNIT), units[j])


@kernel
def _add_sums(target: Target, tile: Tile) -> None:
    for j in range(target.stop):
        add_step(target, j, np.floor((tile.sums[j] + _HALF) * _WEIGHT_UNIT), tile.units[j])


@kernel
def _add_sparse_mean(entries: Entries, scales: tuple[Float64s, Float64s, int], target: Target, tile: Tile) -> None:
    """Write the model plus the weighted mean of sparse rows to ``target``, one tile of coordinates at a time.

    For each tile, a first pass over the entries finds each coordinate's largest magnitude, which gives its unit. A
    second pass adds up the entries as integers in this unit. ``scales`` is the result of ``_get_scales``.
    """
    peaks, factors, units, sums = tile
    positions, values, ends = entries
    weights, discounts, _ = scales

    # Row i has its entries for the current tile from firsts[i] to lasts[i].
    firsts = ends[:-1].copy()
    lasts = firsts.copy()
    for start in range(target.start, target.stop, _TILE):
        count = min(_TILE, target.stop - start)
        for j in range(_TILE):
            peaks[j] = 0
            sums[j] = _HALF

        for i in range(len(firsts)):
            k = firsts[i] = lasts[i]
            while k < ends[i + 1] and positions[np.uint64(k)] < start + count:
                offset = np.uint64(positions[np.uint64(k)] - start)
                peaks[offset] = max(peaks[offset], abs(values[np.uint64(k)]))
                k += 1
            lasts[i] = k
        find_units(peaks, factors, units)

        for i in range(len(firsts)):
            weight = weights[i]
            discount = discounts[i]
            for k in range(firsts[i], lasts[i]):
                offset = np.uint64(positions[np.uint64(k)] - start)
                value = np.float64(np.rint(values[np.uint64(k)] * factors[offset]))
                sums[offset] += weight * np.floor((value * discount + 32768.0) * _DISCOUNT_UNIT)

        for j in range(count):
            add_step(target, start + j, np.floor(sums[j] * _WEIGHT_UNIT), units[j])


@kernel
def _add_rows(
    addresses: Int64s, scales: tuple[Float64s, Float64s, int], start: int, factors: Float32s, sums: Float64s
) -> None:
    """Add the weighted and discounted numbers of all rows to ``sums``, for the coordinates from ``start`` on.

    ``factors`` converts each coordinate to integers. ``scales`` holds the rows' weights, their discounts, and the
    number of rows without a discount, which come first.
    """
    weights, discounts, num_undiscounted = scales
    count = len(sums)

    for i in range(0, num_undiscounted, 2):  # two rows at a time, so that the sums are read and written half as often
        other = min(i + 1, num_undiscounted - 1)
        first_row = row_at(addresses[i], start, count)
        second_row = row_at(addresses[other], start, count)
        first_weight = weights[i]
        second_weight = weights[other] if other > i else 0.0  # an odd last row is paired with itself, at the weight 0
        for j in range(count):
            sums[j] += first_weight * np.float64(np.rint(first_row[j] * factors[j])) + second_weight * np.float64(
                np.rint(second_row[j] * factors[j])
            )

    for i in range(num_undiscounted, len(addresses)):
        row = row_at(addresses[i], start, count)
        weight = weights[i]
        discount = discounts[i]
        for j in range(count):
            value = np.float64(np.rint(row[j] * factors[j]))
            sums[j] += weight * np.floor((value * discount + 32768.0) * _DISCOUNT_UNIT)


@kernel
def find_peaks(addresses: Int64s, start: int, count: int, peaks: Float32s) -> None:
    """Find the largest magnitude over all rows for each of ``count`` coordinates from ``start`` on."""
    # Without their signs, the bits of floats are in the same order as the floats, and integers are compared faster.
    largest = peaks.view(np.int32)
    for j in range(len(largest)):
        largest[j] = 0

    for i in range(len(addresses)):
        row = row_at(addresses[i], start, count).view(np.int32)
        for j in range(count):
            largest[j] = max(largest[j], np.int32(row[j] & np.int32(0x7FFFFFFF)))
