"""Tell copies of an example from examples that are equal by chance.

Theory of operation: two patients can have the same sex, stage and outcome, but not the same ten measurements. The
frequencies of each column's values predict how many equal rows occur by chance. Only far more than that are copies.
"""

import hashlib
import math
from collections import Counter
from collections.abc import Hashable, Iterable, Sequence
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.learning.task_api.task import Indices

FEWEST_DIFFERENT = 20
"""Fewer different examples are patterns that repeat, and could not be divided into three parts."""
_EXCESS = 10
"""Copies must exceed the prediction by this factor, because columns that depend on each other make it too low."""
_MAX_COLUMNS = 256
"""Of wider arrays, the prediction uses this many columns. Each further one could only lower it."""


def number_equal(values: Iterable[Hashable]) -> Indices:
    """Return a number for each value, in the order of first occurrence. Equal values get the same one.

    Examples:
        >>> number_equal("abac").tolist()
        [0, 1, 0, 2]
    """
    numbers: dict[Hashable, int] = {}
    return np.array([numbers.setdefault(value, len(numbers)) for value in values], np.int64)


def number_copies(contents: Iterable[Hashable], columns: Iterable[Iterable[Hashable]] | None = None) -> Indices:
    """Return a number for each example, from 0 without gaps. Only copies share one.

    Args:
        contents: All that each example holds, or a digest of it.
        columns: The values of each feature. Without them, equal examples are always copies, as images and texts are.
    """
    sizes = None if columns is None else (np.array(list(Counter(column).values())) for column in columns)
    return keep_copies(number_equal(contents), sizes)


def keep_copies(numbers: Indices, value_counts: Iterable[Indices] | None) -> Indices:
    """Like :func:`number_copies`, from a number for each example's contents, and the counts of each feature."""
    num_different = int(numbers.max(initial=-1)) + 1
    num_repeats = len(numbers) - num_different
    if not num_repeats or num_different < FEWEST_DIFFERENT:
        return np.arange(len(numbers))
    if value_counts is None:
        return numbers

    chances_of_equality = (int((counts**2).sum()) / len(numbers) ** 2 for counts in value_counts)
    pairs_by_chance = math.comb(len(numbers), 2) * math.prod(chances_of_equality)
    return numbers if num_repeats > _EXCESS * pairs_by_chance else np.arange(len(numbers))


def number_array_copies(arrays: Sequence[npt.NDArray[Any]]) -> Indices:
    """Like :func:`number_copies`, for the examples in arrays of shape (N, ...)."""
    tables = [np.ascontiguousarray(array).reshape(len(array), -1) for array in arrays]
    contents = (hashlib.blake2b(b"".join(row.tobytes() for row in rows)).digest() for rows in zip(*tables, strict=True))

    columns = (column.tolist() for table in tables for column in table.T[:: 1 + table.shape[1] // _MAX_COLUMNS])
    # The columns of a one-hot code would count as independent evidence, although they are one feature.
    return number_copies(contents, (column for column in columns if len(set(column)) > 2))
