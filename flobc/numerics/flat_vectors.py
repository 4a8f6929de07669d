"""Models and updates as flat vectors of float32 numbers (AGG-1 to AGG-8).

A model stays in float32, as training produced it, so no range of values has to be chosen in advance. Before several
updates are combined, their numbers are converted to integers in a common unit. The unit follows from the numbers
themselves (:func:`find_units`). Sums are therefore exact, and all nodes get the same bytes.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from flobc.errors import LocalProtocolError, PayloadFault
from flobc.numerics.numba_support import Float32s, Float64s, Int32s, Int64s, checked, kernel, read_only
from flobc.numerics.shares import DISCOUNT_ONE
from flobc.numerics.spare_arrays import allocate
from flobc.numerics.thread_pool import for_each, for_each_range, split_range

LARGEST = 2.0**127
"""Limit for magnitudes. The numbers of an update must be below it, and the numbers of a model must not exceed it."""
SMALLEST = 2.0**-126
"""The smallest normal float32 number. Smaller magnitudes count as 0, because processors treat them differently."""
NORM_BITS = 24
"""Norms are integers in units of 2^-24 (AGG-8)."""
MAX_NORM = 2**64 - 1


@dataclass(frozen=True)
class Layout:
    """The kinds of coordinates in a vector (AGG-1).

    ``[0, trained)`` are trained parameters, ``[trained, signed)`` running statistics, and ``[signed, size)`` running
    variances, which are never negative. The last ``head`` trained parameters are always encoded as ``int16`` (AGG-35).

    Raises:
        LocalProtocolError: These borders are out of order, or there is no trained parameter.
    """

    trained: int
    signed: int
    size: int
    head: int = 0

    def __post_init__(self) -> None:
        if not 0 <= self.head < self.trained <= self.signed <= self.size:
            raise LocalProtocolError("AGG-1", "0 <= head < trained <= signed <= size", repr(self))

    @classmethod
    def uniform(cls, size: int) -> Layout:
        """Return a layout of ``size`` trained parameters."""
        return cls(size, size, size)

    def find_border(self, start: int, stop: int) -> int:
        """Return the index in ``[start, stop)`` where the trained parameters end and the running statistics begin."""
        return min(max(start, self.trained), stop)

    def find_head(self, start: int, stop: int) -> int:
        """Return the index in ``[start, stop]`` where the head begins."""
        return min(max(start, self.trained - self.head), stop)

    def count_means(self, start: int) -> int:
        """Return how many running means there are from index ``start`` on. The others are variances."""
        return max(0, self.signed - start)

    def cut(self, start: int, stop: int) -> Layout:
        """Return the layout of the coordinates ``[start, stop)``, counted from ``start``."""
        border = self.find_border(start, stop)
        signed = min(max(start, self.signed), stop)
        return _PartLayout(border - start, signed - start, stop - start, head=border - self.find_head(start, stop))


class _PartLayout(Layout):
    """The layout of a part of a vector."""

    def __post_init__(self) -> None:
        """Check nothing, because a part may have only the head or only running statistics."""


def check_model(values: npt.NDArray[np.floating[Any]], layout: Layout) -> Float32s:
    """Check ``values`` (float[D]) and return them as the first model of a chain (AGG-1).

    Raises:
        LocalProtocolError: The shape is wrong, a value is not finite or too large, or a variance is negative.
    """
    if values.shape != (layout.size,):
        raise LocalProtocolError("AGG-1", f"a model of {layout.size} values", f"shape {values.shape}")
    with np.errstate(over="ignore"):
        model = values.astype(np.float32)

    is_invalid = ~(np.abs(model) < LARGEST)  # unlike >=, this also finds NaN
    is_invalid[layout.signed :] |= model[layout.signed :] < 0
    if is_invalid.any():
        first = int(np.argmax(is_invalid))
        raise LocalProtocolError(
            "AGG-1", "finite values, and variances of at least 0", f"{model[first]:g} at coordinate {first}"
        )

    model[np.abs(model) < SMALLEST] = 0
    return model


class Sum(NamedTuple):
    """Where the numbers of an update go: ``out`` = ``model`` + ``scale`` * number (float32[D] each).

    If ``model`` is empty, ``out`` receives the numbers themselves. If ``out`` is empty, the numbers are not needed.
    """

    out: Float32s
    model: Float32s
    scale: np.float32

    def cut(self, start: int, stop: int) -> Sum:
        """Return the part with the coordinates ``[start, stop)``."""
        return Sum(self.out[start:stop], self.model[start:stop], self.scale)

    def add(self, numbers: Float32s) -> None:
        """Add the numbers of trained parameters (float32[D])."""
        if len(self.model):
            _add_scaled(self.model, numbers, self.scale, self.out)
        elif len(self.out):
            self.out[:] = numbers

    def add_statistics(self, numbers: Float32s, means: int) -> None:
        """Add running statistics (float32[D]): first the running means, whose number is ``means``, then the variances.

        They are not scaled but added in full (AGG-4). A running mean with only a part of its change would fit neither
        the old weights nor the new weights.
        """
        self._replace(scale=np.float32(1)).add(numbers)
        if len(self.model):
            np.maximum(self.out[means:], 0, out=self.out[means:])


NOTHING = np.empty(0, np.float32)
NO_MODEL = read_only(NOTHING)
NO_SUM = Sum(NOTHING, NO_MODEL, np.float32(1))


@dataclass(frozen=True)
class BaseModel:
    """The model (float32[D]) to which an update is added, after its division by 2^``shift`` (AGG-4).

    The result is written to ``out`` (float32[D]), or else to a new array.
    """

    model: Float32s
    shift: int
    out: Float32s | None = None

    def build_sum(self, size: int) -> Sum:
        """Return the ``Sum`` to which a decoder adds the update.

        Raises:
            LocalProtocolError: ``out`` is not float32[``size``].
        """
        out = allocate(size, np.float32) if self.out is None else self.out
        checked(out, np.float32, size, "out")
        return Sum(out, read_only(self.model), np.float32(2.0**-self.shift))


def build_candidate(
    model: Float32s, update: Float32s, layout: Layout, shift: int = 0, out: Float32s | None = None
) -> Float32s:
    """Return ``model`` + 2^-``shift`` * ``update``, the model that validators evaluate to score an update (AGG-4).

    Args:
        model: The update's base, float32[D].
        update: The decoded update, float32[D].
        layout: Which coordinates are trained. Only these are scaled.
        shift: How many times the update is halved.
        out: The memory for the result, float32[D]. The default is a new array.
    """
    model = checked(model, np.float32, layout.size, "model")
    update = checked(update, np.float32, layout.size, "update")
    candidate = BaseModel(model, shift, out).build_sum(layout.size)

    def add(start: int, stop: int) -> None:
        border = layout.find_border(start, stop)
        candidate.cut(start, border).add(update[start:border])
        candidate.cut(border, stop).add_statistics(update[border:stop], layout.count_means(border))

    for_each_range(layout.size, add)
    return candidate.out


def find_fault(values: Float32s) -> PayloadFault | None:
    """Return why ``values`` are not allowed in an update, or None if they are (AGG-2)."""
    if not _has_fault(values):
        return None

    finite = np.isfinite(values)
    if not finite.all():
        index = int(np.argmin(finite))
        return PayloadFault("non_finite", f"value {index} is {values[index]}, expected a number")

    size = np.abs(values)
    index = int(np.argmax((size >= LARGEST) | ((size < SMALLEST) & (size > 0))))
    return PayloadFault(
        "out_of_range",
        f"value {index} is {values[index]:g}, expected 0 or a magnitude from {SMALLEST:g} to {LARGEST:g}",
    )


@kernel
def find_units(peaks: Float32s, scales: Float32s, units: Float64s) -> None:
    """Find the unit of each coordinate (AGG-5).

    The unit of a coordinate is 2^(e - 30). Here e is the least integer for which all numbers of this coordinate are
    below 2^e.

    ``peaks`` holds the largest magnitude of each coordinate and is overwritten. ``scales`` receives the inverse of the
    units.
    """
    bits = peaks.view(np.int32)
    inverse = scales.view(np.int32)
    for j in range(len(peaks)):
        # Powers of two are built from the bits of their exponent. With an exponent below 32, the unit would not be a
        # normal number.
        exponent = max(bits[j] >> 23, np.int32(32))
        inverse[j] = np.int32(np.int32(283 - exponent) << 23)
        bits[j] = np.int32(np.int32(exponent - 29) << 23)
    for j in range(len(peaks)):
        units[j] = np.float64(peaks[j])


@kernel
def _add_scaled(model: Float32s, update: Float32s, scale: np.float32, out: Float32s) -> None:
    for i in range(len(model)):
        out[i] = model[i] + update[i] * scale


@kernel
def _has_fault(values: Float32s) -> int:
    """Return 1 if a value is not finite, too large or subnormal, and otherwise 0."""
    faults = np.int32(0)
    largest = np.float32(LARGEST)
    minimum = np.float32(SMALLEST)
    for i in range(len(values)):
        size = abs(values[i])
        # Comparisons with NaN are False, so NaN counts as a fault.
        fits = (size < largest) & ((size >= minimum) | (size == np.float32(0)))
        faults |= np.int32(0) if fits else np.int32(1)
    return int(faults)


WEIGHT_ONE = 1 << 20


class Entries(NamedTuple):
    """Sparse rows.

    Row i has the ``values`` at the ascending ``positions`` from index ``ends[i]`` to ``ends[i + 1]``.
    """

    positions: Int64s
    values: Float32s
    ends: Int64s

    def multiply(self, part: Float32s, start: int) -> Float64s:
        """Return the dot product of each row with a vector, whose ``part`` from ``start`` on covers all positions."""
        return _multiply_entries(self, part, start)


@kernel
def _multiply_entries(entries: Entries, part: Float32s, start: int) -> Float64s:
    positions, values, ends = entries
    products = np.empty(len(ends) - 1)
    for i in range(len(products)):
        total = 0.0
        for k in range(np.uint64(ends[i]), np.uint64(ends[i + 1])):
            total += np.float64(values[k]) * part[np.uint64(positions[k] - start)]
        products[i] = total
    return products


class UpdateSource(ABC):
    """The updates of a round: n vectors of float32[D]. Rules read them part by part, so they need not be in memory.

    ``parts`` are the ranges ``[start, stop)`` of coordinates that can be read. Together they cover ``[0, D)``.
    """

    parts: Sequence[tuple[int, int]]

    @abstractmethod
    def __len__(self) -> int:
        """The number of updates."""

    @abstractmethod
    def read(self, index: int, positions: Sequence[int]) -> Sequence[Float32s]:
        """Return ``parts[index]`` of the updates at these ``positions``, as contiguous arrays. Thread-safe."""

    def read_entries(self, index: int, positions: Sequence[int]) -> Entries | None:
        """Return the same as ``read`` without its zeros, or None if this part is not sparse. Thread-safe."""
        return None


class ArraySource(UpdateSource):
    """Updates that are float32[D] arrays. They may be memory-mapped.

    Raises:
        LocalProtocolError: An array has another type or size.
    """

    def __init__(self, arrays: Sequence[Float32s] | Float32s, size: int) -> None:
        self._arrays = [checked(array, np.float32, size, f"update {index}") for index, array in enumerate(arrays)]
        self.parts = split_range(size)

    def __len__(self) -> int:
        return len(self._arrays)

    def read(self, index: int, positions: Sequence[int]) -> Sequence[Float32s]:
        """Return one part of the updates at ``positions``."""
        start, stop = self.parts[index]
        return [self._arrays[position][start:stop] for position in positions]


type Updates = Sequence[Float32s] | Float32s | UpdateSource
"""A list of float32[D] arrays, one float32[n, D] matrix, or a source that is read part by part."""


def _winsorise(values: Float32s) -> Float32s:
    """Return running statistics (float32[n, S]) that are clipped to each column's one or two middle values (AGG-16).

    So fewer than half of the updates cannot move a statistic further than an honest one does. Neither norms nor scores
    cover running statistics, and one enormous variance would silence a neuron. Weights do not count here, because a
    false claim of examples can raise them.
    """
    ordered = np.sort(values, axis=0)
    clipped: Float32s = np.clip(values, ordered[(len(values) - 1) // 2], ordered[len(values) // 2])
    return np.ascontiguousarray(clipped)


class Target(NamedTuple):
    """Where a kernel writes its result: coordinates ``[start, stop)`` of ``out``."""

    model: Float32s
    out: Float32s
    start: int
    stop: int


class Addresses(NamedTuple):
    """Where kernels find one part of the updates, one address per row.

    The addresses are shifted, so that kernels use the same index for a coordinate in every part. ``statistics`` are the
    addresses of the clipped running statistics (AGG-16).
    """

    trained: Int64s
    statistics: Int64s


@dataclass(frozen=True)
class UpdateRows:
    """The updates that take part in a rule, one per row. Rows without a discount come first.

    The order does not affect the result of any rule. It lets the kernels skip one multiplication per coordinate in all
    rows without a discount.
    """

    source: UpdateSource = field(repr=False)
    layout: Layout
    positions: tuple[int, ...]
    """The position of each row in the source."""
    weights: Int32s
    discounts: Int32s
    undiscounted: int
    """The number of rows without a discount, whose discount factor is 65536. They are the first rows."""
    clips_statistics: bool
    """Whether running statistics are clipped (AGG-16)."""

    @property
    def mass(self) -> int:
        """Sum of the weights, in units of 2^-20."""
        return int(self.weights.sum(dtype=np.int64))

    def read_matrix(self, order: Sequence[int]) -> Float32s:
        """Return the rows in this order as one float32[n, D] matrix, discounted and with clipped statistics."""
        positions = [self.positions[row] for row in order]
        matrix = np.empty((len(order), self.layout.size), np.float32)
        for index, (start, stop) in enumerate(self.source.parts):
            np.stack(self.source.read(index, positions), out=matrix[:, start:stop])

        if self.clips_statistics:
            matrix[:, self.layout.trained :] = _winsorise(matrix[:, self.layout.trained :])
        matrix *= (self.discounts[order] / DISCOUNT_ONE).astype(np.float32)[:, None]
        return matrix

    def for_each_part(
        self, work: Callable[[int, int, Addresses], None], sparse: Callable[[int, int, Entries], None] | None = None
    ) -> None:
        """Call ``work(start, stop, addresses)`` for each part of the vectors, on several threads.

        If ``sparse`` is given, it is called instead for sparse parts, which are then not expanded.
        """

        def read(index: int) -> None:
            start, stop = self.source.parts[index]
            if sparse is not None:
                entries = self.source.read_entries(index, self.positions)
                if entries is not None:
                    sparse(start, stop, entries)
                    return

            arrays = self.source.read(index, self.positions)
            # Shift each address back by ``start`` float32 numbers, so that kernels index by the model's coordinates.
            trained_addresses = np.array([array.ctypes.data for array in arrays], dtype=np.int64) - 4 * start

            statistics_addresses = trained_addresses
            border = self.layout.find_border(start, stop)
            if self.clips_statistics and arrays and border < stop:
                clipped = _winsorise(np.stack([array[border - start :] for array in arrays]))
                statistics_addresses = clipped.ctypes.data + np.arange(len(clipped)) * clipped.strides[0] - 4 * border

            # An address does not keep its array alive, so the work must end before this function returns.
            work(start, stop, Addresses(trained_addresses, statistics_addresses))

        for_each(range(len(self.source.parts)), read)


def check_weights(weights: Sequence[int], discounts: Sequence[int], count: int) -> None:
    """Check that weights and discounts are valid for ``count`` updates.

    Raises:
        LocalProtocolError: A length, a range or the sum of the weights is wrong (AGG-5, AGG-6).
    """
    if len(weights) != count or len(discounts) != count:
        raise LocalProtocolError(
            "AGG-5",
            f"one weight and one discount for each of {count} updates",
            f"{len(weights)} weights and {len(discounts)} discounts",
        )

    if any(weight < 0 for weight in weights) or sum(weights) > WEIGHT_ONE:
        raise LocalProtocolError(
            "AGG-5",
            f"weights from 0 that sum to at most {WEIGHT_ONE}",
            f"smallest {min(weights)}, sum {sum(weights)}",
        )

    if any(not 0 <= discount <= DISCOUNT_ONE for discount in discounts):
        raise LocalProtocolError(
            "AGG-6",
            f"discounts in [0, {DISCOUNT_ONE}]",
            f"smallest {min(discounts)}, largest {max(discounts)}",
        )


def tabulate(
    updates: Updates,
    weights: Sequence[int],
    discounts: Sequence[int],
    layout: Layout,
    *,
    clips_statistics: bool = False,
) -> UpdateRows:
    """Return the rows of all ``updates`` with a positive weight (AGG-7).

    Args:
        updates: n vectors of float32[D].
        weights: In units of 2^-20, with a sum of at most 2^20.
        discounts: In units of 2^-16, each at most 2^16.
        layout: Which coordinates are trained, and which are running statistics.
        clips_statistics: Whether rules read the running statistics clipped to their median (AGG-16).

    Raises:
        LocalProtocolError: An array, a weight or a discount is invalid.
    """
    source = updates if isinstance(updates, UpdateSource) else ArraySource(updates, layout.size)
    check_weights(weights, discounts, len(source))

    taking_part = [position for position in range(len(source)) if weights[position] > 0]
    positions = sorted(taking_part, key=lambda position: discounts[position] != DISCOUNT_ONE)
    return UpdateRows(
        source=source,
        layout=layout,
        positions=tuple(positions),
        weights=np.array([weights[position] for position in positions], dtype=np.int32),
        discounts=np.array([discounts[position] for position in positions], dtype=np.int32),
        undiscounted=sum(discounts[position] == DISCOUNT_ONE for position in positions),
        clips_statistics=clips_statistics,
    )
