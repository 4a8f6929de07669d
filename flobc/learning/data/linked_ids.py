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

from flobc.learning.data.cells import Cells
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.disclosure import FEWEST_PERSONS
from flobc.learning.data.division import join_persons
from flobc.learning.data.export_conventions import split_words
from flobc.learning.data.repeated_ids import OWN_NAME, names_ids, names_persons, number_keys, read_ids
from flobc.learning.task_api.task import Indices

_BIRTH = re.compile(r"(date of )?birth( ?(date|day))?|born|dob")
_DIGITS = re.compile(r"\d+")
_EXPLAINED = 0.8
"""The part of the labels' variance that a key must explain. It is below 1, because strangers can share a birthday."""
_SURPRISE = 20
"""So many of the linked ids must be expected to differ in their labels by chance."""
_MOST_IDS = 20
"""A typical person has at most so many ids. A key with more is rather a site, a year or a class."""


def link_persons(
    table: Table, names: Sequence[str], labels: npt.NDArray[Any], persons: Indices
) -> tuple[Indices, list[str]]:
    """Return the person of each row after joining those that are one, and the names of the columns that show this.

    Args:
        table: The N rows.
        names: The columns that may hold a key. Only their names say so, because nodes with and without a schema must
            find the same persons.
        labels: Class numbers or targets, of shape (N,). With several labels in a row, nothing is joined.
        persons: The person of each row so far, numbered from 0, of shape (N,).
    """
    linking = []
    for name, keys in _list_keys(table, names) if labels.ndim == 1 else ():
        links = number_keys(keys)
        if not _shares_labels(links, persons, labels):
            continue
        joined = join_persons(persons, links)
        if _are_persons(joined, persons, labels):
            persons = joined
            linking.append(name)
    return persons, list(dict.fromkeys(linking))


def _list_keys(table: Table, names: Sequence[str]) -> Iterator[tuple[str, Cells]]:
    """Yield each way to read a column as a person's key, with its name. A row without a key has an empty text."""

    def read_numbers(name: str, part: slice) -> Cells:
        return read_ids(table, name).translate(lambda each: " ".join(_DIGITS.findall(each)[part]))

    for name in names:
        if OWN_NAME.fullmatch(split_words(name)):
            yield name, read_ids(table, name)
        elif (names_persons(name) or names_ids(name)) and not table.columns[name].search(r"\D").any():
            continue  # plain numbers have no parts
        elif names_persons(name):
            # Plain numbers have one spelling, and ``recognise_id`` knows whether each file only counts its rows.
            if not "".join(read_ids(table, name).values).isdecimal():
                yield name, read_numbers(name, slice(None))  # P-17 is P17
        elif names_ids(name) and not any(map(names_persons, names)):
            yield name, read_numbers(name, slice(-1))  # the visit P17-V2 belongs to P17

    # Birthdays come last, because they also join some strangers.
    yield from ((name, read_ids(table, name)) for name in names if _BIRTH.fullmatch(split_words(name)))


def _are_persons(joined: Indices, persons: Indices, labels: npt.NDArray[Any]) -> bool:
    """Return whether the groups of ``joined`` can be persons: each has few ids, and none is a class of its own."""
    num_ids = np.bincount(joined[np.unique(persons, return_index=True)[1]])
    if np.median(np.repeat(num_ids, num_ids)) > _MOST_IDS:
        return False
    if labels.dtype.kind != "i":
        return True
    classes = np.unique(joined * (labels.max() + 1) + labels) % (labels.max() + 1)
    return bool(np.median(np.unique(classes, return_counts=True)[1]) >= FEWEST_PERSONS)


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
