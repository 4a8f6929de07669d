"""Find out that several ids are one person, as when each visit or admission has its own.

Theory of operation: a name, a date of birth or a part of an id may be the same in all rows of a person. If rows with
different ids that share such a key nearly always share their label too, a model could recognise them. They then count
as one person. Keys that strangers share by chance fail this test, so they change nothing.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.learning.data.column_encoding import Column, map_cells
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.division import join_persons
from flobc.learning.data.export_conventions import split_words
from flobc.learning.data.repeated_ids import names_ids, read_ids
from flobc.learning.task_api.copies import number_equal
from flobc.learning.task_api.task import Indices

_BIRTH = re.compile(r"(date of )?birth( ?(date|day))?|born|dob")
_DIGITS = re.compile(r"\d+")
_EXPLAINED = 0.8
"""The part of the labels' variance that a key must explain. It is below 1, because strangers can share a birthday."""
_SURPRISE = 20
"""So many of the linked ids must be expected to differ in their labels by chance."""
_MAX_SHARE = 0.1
"""No person has more than this share of the rows."""


def link_persons(
    table: Table, columns: Sequence[Column], labels: npt.NDArray[Any], persons: Indices
) -> tuple[Indices, list[str]]:
    """Return the person of each row after joining those that are one, and the names of the columns that show this.

    Args:
        table: The N rows.
        columns: The candidates. Of those that the model reads, only a date of birth counts.
        labels: Class numbers or targets, of shape (N,). With several labels in a row, nothing is joined.
        persons: The person of each row so far, numbered from 0, of shape (N,).
    """
    linking = []
    # Birthdays come last, because they also join some strangers.
    for column in sorted(columns, key=_is_birth) if labels.ndim == 1 else ():
        for keys in _list_keys(table, column):
            links = number_equal(key or row for row, key in enumerate(keys))
            if not _shares_labels(links, persons, labels):
                continue
            joined = join_persons(persons, links)
            if np.bincount(joined).max() <= max(_MAX_SHARE * len(table), int(np.bincount(persons).max())):
                persons = joined
                linking.append(column.name)
    return persons, list(dict.fromkeys(linking))


def _is_birth(column: Column) -> bool:
    return _BIRTH.fullmatch(split_words(column.name)) is not None


def _list_keys(table: Table, column: Column) -> Iterator[list[str]]:
    """Yield each way to read a column as a person's key. A row without one has an empty text."""
    if _is_birth(column):
        yield read_ids(table, column.name)
    elif column.kind == "unused" and names_ids(column.name):
        ids = read_ids(table, column.name)
        yield ids
        if not all(map(str.isdecimal, ids)):
            yield map_cells(ids, lambda each: " ".join(_DIGITS.findall(each)))  # P-17 is P17
            yield map_cells(ids, lambda each: " ".join(_DIGITS.findall(each)[:-1]))  # P17-V2 belongs to P17


def _shares_labels(links: Indices, persons: Indices, labels: npt.NDArray[Any]) -> bool:
    """Return whether the different persons that have one link are far more alike in their labels than any two."""
    rows = np.unique(links * len(links) + persons, return_index=True)[1]  # one for each person of each link
    links, labels = links[rows], labels[rows]
    sizes = np.bincount(links)
    num_joined = len(rows) - np.count_nonzero(sizes)
    if num_joined < _SURPRISE:
        return False

    # An analysis of variance. For classes, that of their one-hot codes is the chance that two rows differ.
    if labels.dtype.kind == "i":
        variance = 1 - np.sum((np.bincount(labels) / len(labels)) ** 2)
        _, first_rows, counts = np.unique(links * (labels.max() + 1) + labels, return_index=True, return_counts=True)
        within = len(rows) - np.sum(counts**2 / sizes[links[first_rows]])
        if num_joined * variance < _SURPRISE:
            return False
    else:
        variance = np.var(labels, dtype=np.float64)
        within = np.sum((labels - np.bincount(links, labels)[links] / sizes[links]) ** 2)
    return bool(within / num_joined < (1 - _EXPLAINED) * variance)
