"""An array whose rows are read only when they are used, for data that is larger than the memory."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, ClassVar

import numpy as np
import numpy.typing as npt


@dataclass(frozen=True, eq=False)
class LazyArray:
    """Features of finite float32 numbers, such as images that stay in their files.

    Indexing with a slice or an array of indices gives a ``LazyArray`` again, and reads nothing. ``numpy.asarray`` reads
    all rows, and raises the errors of ``read``. It has no other methods of an array.

    Args:
        sources: Where each row is, as an array of any objects, of shape (N,).
        checksums: Bytes that change if a row changes, of shape (N, any length).
        read: Returns the row of one source. Several threads may call it at once.
        row_shape: The shape of each row.

    Examples:
        >>> squares = LazyArray(np.arange(1000), np.zeros((1000, 0), np.uint8), lambda x: np.array([x, x * x]), (2,))
        >>> squares.shape, np.asarray(squares[3:5]).tolist()
        ((1000, 2), [[3.0, 9.0], [4.0, 16.0]])
    """

    sources: npt.NDArray[Any]
    checksums: npt.NDArray[np.uint8]
    read: Callable[[Any], npt.NDArray[Any]]
    row_shape: tuple[int, ...]
    dtype: ClassVar[np.dtype[np.float32]] = np.dtype(np.float32)

    @property
    def shape(self) -> tuple[int, ...]:
        """The shape of the array with all rows."""
        return (len(self), *self.row_shape)

    def join(self, others: Sequence[LazyArray]) -> LazyArray:
        """Return these rows and then those of ``others``, which must come from the same array."""
        parts = [self, *others]
        sources = np.concatenate([part.sources for part in parts])
        checksums = np.concatenate([part.checksums for part in parts])
        return replace(self, sources=sources, checksums=checksums)

    def __len__(self) -> int:
        return len(self.sources)

    def __getitem__(self, rows: npt.NDArray[np.int64] | slice) -> LazyArray:
        return replace(self, sources=self.sources[rows], checksums=self.checksums[rows])

    def __array__(self, dtype: npt.DTypeLike | None = None, copy: bool | None = None) -> npt.NDArray[Any]:
        rows = np.empty(self.shape, dtype or self.dtype)
        for row, source in enumerate(self.sources):
            rows[row] = self.read(source)
        return rows
