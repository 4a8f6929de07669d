"""Give each validator of a user's data enough persons, because blocks publish its losses (STUDY-14)."""

from collections.abc import Sequence

import numpy as np

from flobc.learning.data.disclosure import FEWEST_PERSONS
from flobc.learning.task_api.task import Indices


def fill_small_shards(rows: Sequence[Indices], persons: Indices) -> dict[int, Indices]:
    """Return new rows for each shard with fewer than ``FEWEST_PERSONS`` persons, by its number.

    Such a shard borrows the first row of that many other persons. Each borrows other ones while there are any, because
    the losses of two shards could otherwise be subtracted.

    Args:
        rows: The rows of each shard.
        persons: The person of each row.

    >>> fill_small_shards([np.arange(8), np.array([8, 9])], np.array([0, 0, 1, 2, 3, 4, 5, 6, 7, 7]))
    {1: array([0, 2, 3, 4, 5, 8, 9])}
    """
    first_rows = np.sort(np.unique(persons, return_index=True)[1])
    filled: dict[int, Indices] = {}
    for index, shard_rows in enumerate(rows):
        own_persons = np.unique(persons[shard_rows])
        if len(own_persons) < min(FEWEST_PERSONS, len(first_rows)):
            others = first_rows[~np.isin(persons[first_rows], own_persons)]
            borrowed = np.roll(others, -FEWEST_PERSONS * len(filled))[:FEWEST_PERSONS]
            filled[index] = np.union1d(shard_rows, borrowed)
    return filled
