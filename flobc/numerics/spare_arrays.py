"""Reuse the memory of arrays that are too large for the allocator to keep.

The system clears new memory page by page, and a virtual machine must first get it from its host. For 124 million
weights, that took up to 0.9 s, against 0.03 s for a copy into used memory. So a service keeps the memory of a large
array when nothing refers to the array any more, and hands it out again. No caller has to give an array back.
"""

import weakref
from collections import defaultdict, deque

import numpy as np
import numpy.typing as npt

SMALLEST_BYTES = 1 << 25
"""The allocator itself reuses smaller arrays."""
_SPARES_PER_SIZE = 3
"""In each round, a trainer replaces three vectors: its model, the trained one and its residual."""

_spares: defaultdict[int, deque[memoryview]] | None = None


def keep_spare_arrays() -> None:
    """Let ``allocate`` reuse memory. This affects the whole process, so only FLoBC's own services call it."""
    global _spares  # noqa: PLW0603 - a setting of the process
    _spares = defaultdict(lambda: deque(maxlen=_SPARES_PER_SIZE))


def allocate[Scalar: np.generic](size: int, dtype: type[Scalar]) -> npt.NDArray[Scalar]:
    """Return an array of shape (``size``,) with undefined contents, like ``np.empty``. Thread-safe."""
    size_bytes = size * np.dtype(dtype).itemsize
    if _spares is None or size_bytes < SMALLEST_BYTES:
        return np.empty(size, dtype)

    spares = _spares[size_bytes]
    try:
        memory = spares.pop()
    except IndexError:
        memory = np.empty(size_bytes, np.uint8).data

    # Every view of this array refers to the array itself, so the memory is unused once the array is collected.
    array = np.frombuffer(memory, dtype)
    weakref.finalize(array, spares.append, memory)
    return array
