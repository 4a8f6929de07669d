"""Weighted median and trimmed mean of each coordinate, for many coordinates at once.

Theory of operation: there are two ways to find the values at given ranks. Neither has branches in its inner loop.
So compilers turn both into vector code that handles neighbouring coordinates together.

- *Equal weights*: a sorting network compares fixed pairs of rows and puts the wanted ranks in place.
- *Other weights*: bisection finds the least value at which the cumulative weight reaches a threshold. Each pass adds up
  the weights of the updates at or below the middle of the interval. It takes at most 31 passes and usually fewer than
  20, because the interval starts with the range of the values.

All values are integers in a common unit per coordinate, so the results are exact.

The network is Batcher's merge exchange (Knuth, TAOCP 3, algorithm 5.2.2M).
"""

from functools import lru_cache
from typing import NamedTuple

import numpy as np

from flobc.numerics.aggregation.weighted_mean import Tile, add_by_part, add_step, find_peaks, make_tile
from flobc.numerics.flat_vectors import Target, UpdateRows, find_units
from flobc.numerics.numba_support import Float32s, Float64s, Int32s, Int64s, kernel, row_at
from flobc.numerics.shares import DISCOUNT_ONE

MAX_NETWORK_ROWS = 256
"""Largest number of rows for a sorting network. For more rows, its n log^2 n comparisons cost more than bisection."""


@lru_cache(maxsize=64)
def sorting_network(count: int, first: int, last: int) -> Int32s:
    """Return the comparisons, int32[c, 2], that put ranks ``first`` to ``last`` of ``count`` values in their places.

    The values at other ranks stay unsorted, because comparisons that affect only them are left out.
    """
    # Go backwards through the full network, and keep each comparison that can affect one of the wanted ranks.
    needed_ranks = set(range(first, last + 1))
    kept_pairs: list[tuple[int, int]] = []
    for low, high in reversed(_merge_exchange(count)):
        if low in needed_ranks or high in needed_ranks:
            needed_ranks |= {low, high}
            kept_pairs.append((low, high))

    pairs = np.array(kept_pairs[::-1], dtype=np.int32).reshape(-1, 2)
    pairs.setflags(write=False)
    return pairs


def _merge_exchange(count: int) -> list[tuple[int, int]]:
    """Return all comparisons that sort ``count`` values. Knuth calls width, span, offset and distance p, q, r and d."""
    pairs: list[tuple[int, int]] = []
    largest = 1 << max((count - 1).bit_length() - 1, 0)

    width = largest
    while width > 0:
        span = largest
        offset = 0
        distance = width
        while True:
            pairs += [(i, i + distance) for i in range(count - distance) if i & width == offset]
            if span == width:
                break
            distance = span - width
            span = span >> 1
            offset = width
        width >>= 1
    return pairs


@kernel
def exchange(values: Int32s, pairs: Int32s, lanes: int) -> None:
    """Apply the network ``pairs`` to the rows of ``values`` (int32[n, lanes]), in all lanes at once."""
    for p in range(len(pairs)):
        low = values[pairs[p, 0]]
        high = values[pairs[p, 1]]
        for j in range(lanes):
            a = low[j]
            b = high[j]
            low[j] = min(a, b)
            high[j] = max(a, b)


# Number of coordinates processed together. With this number, 64 updates (16 KiB) fit into the first-level cache.
_LANES = 64
# Number of coordinates read at a time. With 2 KiB per row, the processor's prefetching works well.
_BLOCK = 8 * _LANES
# Number of updates summed together. The last group is filled up with rows of weight 0.
_GROUP = 4
_HALF = 1 << 19
_LARGEST = 2**31 - 1


class _Ranks(NamedTuple):
    """The ranks whose values are averaged, from ``first`` to ``last``.

    The weight of the first and of the last rank is reduced by ``part``.
    """

    pairs: Int32s
    first: int
    last: int
    part: int


class _Search(NamedTuple):
    """The arrays of a bisection for ``_LANES`` coordinates at once. In the end, ``lowest`` contains the results."""

    lowest: Int32s
    highest: Int32s
    middle: Int32s
    mass: Int32s


def median_of_rows(model: Float32s, rows: UpdateRows) -> Float32s:
    """Return ``model`` plus a step (AGG-21).

    The step is the weighted median of each coordinate, multiplied by the total weight. If the weight divides evenly
    between two values, the median is their mean.
    """
    if _suits_network(rows):
        count = len(rows.weights)
        return _add_ranks_of(model, rows, first=(count - 1) // 2, last=count // 2, part=0)

    weights = _padded_weights(rows)
    scales = (weights, rows.discounts, rows.mass)

    def add(addresses: Int64s, target: Target) -> None:
        _add_median(addresses, scales, target, _make_blocks(len(weights)))

    return add_by_part(model, rows, add)


def trimmed_mean_of_rows(model: Float32s, rows: UpdateRows, trim_ppm: int) -> Float32s:
    """Return ``model`` plus a step (AGG-22).

    The step is the weighted trimmed mean of each coordinate, multiplied by the total weight.

    Args:
        model: The parent model, float32[D].
        rows: The updates with their weights.
        trim_ppm: The share of the weight that is cut off at the low end, and again at the high end. It is in millionths
            and below 500,000.
    """
    cut_weight = rows.mass * trim_ppm // 1_000_000
    if _suits_network(rows):
        # With equal weights, the cut drops some whole rows at each end, and a part of the next row's weight.
        whole_rows, part = divmod(cut_weight, int(rows.weights[0]))
        return _add_ranks_of(model, rows, first=whole_rows, last=len(rows.weights) - 1 - whole_rows, part=part)

    weights = _padded_weights(rows)
    scales = (weights, rows.discounts, rows.mass)

    def add(addresses: Int64s, target: Target) -> None:
        _add_trimmed_mean(addresses, scales, cut_weight, target, _make_blocks(len(weights)))

    return add_by_part(model, rows, add)


def _suits_network(rows: UpdateRows) -> bool:
    return len(rows.weights) <= MAX_NETWORK_ROWS and bool((rows.weights == rows.weights[0]).all())


def _padded_weights(rows: UpdateRows) -> Int32s:
    return np.concatenate([rows.weights, np.zeros(-len(rows.weights) % _GROUP, np.int32)])


def _add_ranks_of(model: Float32s, rows: UpdateRows, *, first: int, last: int, part: int) -> Float32s:
    """Return ``model`` plus the mean of each coordinate's values at these ``_Ranks``. All weights must be equal."""
    ranks = _Ranks(sorting_network(len(rows.weights), first, last), first, last, part)
    scales = (rows.discounts, int(rows.weights[0]), rows.mass)

    def add(addresses: Int64s, target: Target) -> None:
        _add_ranks(addresses, scales, ranks, target, _make_blocks(len(rows.positions)))

    return add_by_part(model, rows, add)


class _Blocks(NamedTuple):
    """A buffer of ``_BLOCK`` coordinates of all rows, as integers (int32[blocks, rows, lanes]) in ``tile.units``.

    ``work`` (int32[6, lanes]) and ``totals`` (int64[lanes]) are memory for anything else.
    """

    values: Int32s
    tile: Tile
    work: Int32s
    totals: Int64s


def _make_blocks(rows: int) -> _Blocks:
    values = np.zeros((_BLOCK // _LANES, rows, _LANES), np.int32)
    work = np.zeros((6, _LANES), np.int32)
    return _Blocks(values, make_tile(_BLOCK), work, np.zeros(_LANES, np.int64))


@kernel
def _gather(addresses: Int64s, discounts: Int32s, start: int, count: int, blocks: _Blocks) -> None:
    """Read ``count`` coordinates of each row, from ``start`` on, into ``blocks`` as discounted integers.

    Each coordinate gets its own unit, which follows from its largest magnitude among the rows.
    """
    find_peaks(addresses, start, count, blocks.tile.peaks)
    find_units(blocks.tile.peaks, blocks.tile.factors, blocks.tile.units)

    for i in range(len(addresses)):
        row = row_at(addresses[i], start, count)
        discount = np.int64(discounts[i])
        for first in range(0, count, _LANES):
            integers = blocks.values[first // _LANES, i]
            factors = blocks.tile.factors[first : first + _LANES]
            width = min(_LANES, count - first)
            for j in range(width):
                integers[j] = np.int32(np.rint(row[first + j] * factors[j]))
            if discount != DISCOUNT_ONE:  # it is in units of 2^-16, and adding 2^15 rounds to the nearest integer
                for j in range(width):
                    integers[j] = np.int32((np.int64(integers[j]) * discount + 32768) >> 16)


@kernel
def _values_at(
    addresses: Int64s, discounts: Int32s, start: int, target: Target, blocks: _Blocks
) -> tuple[Int32s, Float64s]:
    """Return the values (int32[n, lanes]) and the units of the coordinates from ``start`` on.

    If these coordinates are not in the buffer, read the next block.

    Unused lanes of the last block contain old values. The results computed from them are never written.
    """
    offset = (start - target.start) % _BLOCK
    if offset == 0:
        _gather(addresses, discounts, start, min(_BLOCK, target.stop - start), blocks)
    return blocks.values[offset // _LANES], blocks.tile.units[offset : offset + _LANES]


@kernel
def _find_range(values: Int32s, lowest: Int32s, highest: Int32s) -> None:
    """Write bounds on each coordinate's ``values`` (int32[n, lanes]) to ``lowest`` and ``highest``. They include 0."""
    for j in range(_LANES):
        lowest[j] = 0
        highest[j] = 0
    for i in range(len(values)):
        row = values[i]
        for j in range(_LANES):
            lowest[j] = min(lowest[j], row[j])
            highest[j] = max(highest[j], row[j])


@kernel
def _select(values: Int32s, weights: Int32s, threshold: int, search: _Search) -> None:
    """Find a weighted quantile of each coordinate by bisection, and leave it in ``search.lowest``.

    The quantile is the least v in [lowest, highest] for which the values <= v have at least the weight ``threshold``,
    which is positive. Each *lane* is one coordinate. Nothing overflows int32: weights sum to at most 2^20, and values
    are below 2^30 in magnitude.
    """
    lowest, highest, middle, mass = search
    needed_weight = np.int32(threshold)
    no_weight = np.int32(0)

    widest_interval = 1
    while widest_interval > 0:
        for j in range(_LANES):
            middle[j] = (lowest[j] + highest[j]) >> 1
            mass[j] = 0

        for i in range(0, len(weights), _GROUP):
            a = values[i]
            b = values[i + 1]
            c = values[i + 2]
            d = values[i + 3]
            wa = weights[i]
            wb = weights[i + 1]
            wc = weights[i + 2]
            wd = weights[i + 3]
            for j in range(_LANES):
                m = middle[j]
                mass[j] += (
                    (wa if a[j] <= m else no_weight)
                    + (wb if b[j] <= m else no_weight)
                    + (wc if c[j] <= m else no_weight)
                    + (wd if d[j] <= m else no_weight)
                )

        widest_interval = 0
        for j in range(_LANES):
            if mass[j] >= needed_weight:
                highest[j] = middle[j]
            else:
                lowest[j] = middle[j] + 1
            widest_interval = max(widest_interval, highest[j] - lowest[j])


@kernel
def _find_next(values: Int32s, weights: Int32s, search: _Search) -> None:
    """Find each coordinate's next value above ``search.lowest``, for a median that lies between two values.

    That value is written to ``search.highest``, and the weight of all values up to ``lowest`` to ``search.mass``.
    """
    lowest, highest, _, mass = search
    largest = np.int32(_LARGEST)
    no_weight = np.int32(0)
    for j in range(_LANES):
        highest[j] = largest
        mass[j] = 0

    for i in range(len(values)):
        row = values[i]
        weight = weights[i]
        for j in range(_LANES):
            mass[j] += weight if row[j] <= lowest[j] else no_weight
            highest[j] = min(highest[j], largest if row[j] <= lowest[j] else row[j])


@kernel
def _add_median(addresses: Int64s, scales: tuple[Int32s, Int32s, int], target: Target, blocks: _Blocks) -> None:
    """Write the model plus each coordinate's weighted median, times the total weight, to ``target``.

    ``scales`` holds the rows' weights, their discounts, and the total weight in 2^-20. ``blocks`` is working memory.
    """
    weights, discounts, total_weight = scales
    work = blocks.work
    search = _Search(work[0], work[1], work[2], work[3])

    for start in range(target.start, target.stop, _LANES):
        values, units = _values_at(addresses, discounts, start, target, blocks)
        _find_range(values, search.lowest, search.highest)
        _select(values, weights, (total_weight + 1) // 2, search)
        _find_next(values[: len(addresses)], weights, search)

        for j in range(min(_LANES, target.stop - start)):
            median = np.int64(search.lowest[j])
            if 2 * search.mass[j] == total_weight:  # the weight divides evenly between two values, so take their mean
                median = (median + search.highest[j] + 1) >> 1
            add_step(target, start + j, float((median * total_weight + _HALF) >> 20), units[j])


@kernel
def _add_trimmed_mean(
    addresses: Int64s, scales: tuple[Int32s, Int32s, int], cut: int, target: Target, blocks: _Blocks
) -> None:
    """Write the model plus each coordinate's trimmed mean, times the total weight, to ``target``, without sorting.

    ``scales`` holds the rows' weights, their discounts, and the total weight in 2^-20. ``cut`` is the weight to cut off
    at each end.

    ``bottom`` and ``top`` are the values at which the two cuts fall. Every value is clipped to this range. Now the
    weight to cut off contributes exactly ``cut * bottom`` at the lower end and ``cut * top`` at the upper end. Both are
    subtracted from the sum. Equal values need no tie-break.
    """
    weights, discounts, total_weight = scales
    kept_weight = total_weight - 2 * cut
    work = blocks.work
    totals = blocks.totals
    bottom = work[0]
    top = work[1]
    highest = work[2]

    for start in range(target.start, target.stop, _LANES):
        values, units = _values_at(addresses, discounts, start, target, blocks)
        _find_range(values, bottom, highest)

        # A search narrows both of its bounds, so the first one gets a copy of the highest values.
        for j in range(_LANES):
            work[5, j] = highest[j]
        _select(values, weights, cut + 1, _Search(bottom, work[5], work[3], work[4]))

        # top is at least bottom, so its search starts there.
        for j in range(_LANES):
            top[j] = bottom[j]
        _select(values, weights, total_weight - cut, _Search(top, highest, work[3], work[4]))

        for j in range(_LANES):
            totals[j] = -cut * (np.int64(bottom[j]) + np.int64(top[j]))
        for i in range(len(addresses)):
            row = values[i]
            weight = np.int64(weights[i])
            for j in range(_LANES):
                totals[j] += weight * np.int64(min(max(row[j], bottom[j]), top[j]))

        for j in range(min(_LANES, target.stop - start)):
            mean = (2 * totals[j] + kept_weight) // (2 * kept_weight)
            add_step(target, start + j, float((mean * total_weight + _HALF) >> 20), units[j])


@kernel
def _add_ranks(
    addresses: Int64s, scales: tuple[Int32s, int, int], ranks: _Ranks, target: Target, blocks: _Blocks
) -> None:
    """Write the model plus the mean of each coordinate's values at ``ranks``, times the total weight, to ``target``.

    This is the median or the trimmed mean of rows with equal weights. ``scales`` holds the rows' discounts, the weight
    of one row, and the total weight in 2^-20. ``blocks`` is working memory.
    """
    discounts, weight, total_weight = scales
    pairs, first, last, partial_weight = ranks
    kept_weight = weight * (last - first + 1) - 2 * partial_weight
    totals = blocks.totals

    for start in range(target.start, target.stop, _LANES):
        values, units = _values_at(addresses, discounts, start, target, blocks)
        exchange(values, pairs, _LANES)

        lowest_kept = values[first]
        highest_kept = values[last]
        for j in range(_LANES):
            totals[j] = -partial_weight * (np.int64(lowest_kept[j]) + np.int64(highest_kept[j]))
        for i in range(first, last + 1):
            row = values[i]
            for j in range(_LANES):
                totals[j] += weight * np.int64(row[j])

        for j in range(min(_LANES, target.stop - start)):
            mean = np.int64(lowest_kept[j]) if first == last else (2 * totals[j] + kept_weight) // (2 * kept_weight)
            add_step(target, start + j, float((mean * total_weight + _HALF) >> 20), units[j])
