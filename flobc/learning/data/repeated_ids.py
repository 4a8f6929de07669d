"""Find out which rows of a table belong to one person.

A model recognises a person whom it saw in training. If that person also has rows in the test set, the results are far
better than they will be for new persons. "Person" stands for whatever has several rows, such as a device or a shop.
"""

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError
from flobc.learning.data.column_encoding import (
    FEW_GAPS,
    FREE_TEXT,
    GROUPING,
    Column,
    map_cells,
    normalise,
    parse_numbers,
)
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.export_conventions import MISSING, split_words
from flobc.learning.task_api.copies import number_equal
from flobc.learning.task_api.task import Indices

_PERSON = "patient|subject|participant|person|user|customer|client|member|speaker|student|employee|donor"
_KEY = "id|uuid|guid|hash|nr|no|nbr|num|number|code|key|name"
_PERSON_NAME = re.compile(rf"({_PERSON}) ?({_KEY})?|(pat|pt|u?subj) ?({_KEY})|mrn|pid|uid")
_ID_NAME = re.compile(r"(.* )?(?<!concept )(id|uuid|guid)|id .*")
"""OMOP's concept ids name diagnoses and the like, and no persons."""
OWN_NAME = re.compile(r"pseudonym|(full |last |sur)?name")
"""Columns that hold a person's own name, or one that stands for it."""
_ID_OR_NAME = re.compile(rf"{_ID_NAME.pattern}|.* (nr|no|number)|{OWN_NAME.pattern}")
_FEWEST_PERSONS = 5
_FEWEST_IDS = 10
_FEWEST_UNNAMED = 20
"""The less a column's name says, the more values it needs. With fewer, it is most likely a category."""
_REPEATED = 0.05
"""A smaller share of repeated rows hardly changes the results."""
_MAX_GAPS = 0.5
"""A column with more gaps than this is no id."""
_MAX_SHARE = 0.1
"""Texts are no names if more than this share of the rows has the same one."""
_SURPRISE = 20
"""The label follows from a column only if at least this many rows would have another label by chance."""
_JUMPS = 0.1
"""Between neighbouring ids the label changes at least this often. Along a real feature, such as an age, it does not."""


def number_persons(table: Table, column: str) -> Indices:
    """Return the person of each row, numbered from 0. Equal values of ``column`` are one person, in all files.

    Raises:
        DataError: A cell is missing.
    """
    cells = table.columns[column]
    for row, cell in enumerate(cells):
        if cell.lower() in MISSING:
            raise DataError(
                f"{table.locate(row)} has no value in column {column!r}, which --group-by needs; fill it in, or remove "
                "the line."
            )

    # pandas writes 7.0 for 7 if any cell of a column was missing
    persons: Indices = np.unique([cell.removesuffix(".0") for cell in cells], return_inverse=True)[1]
    return persons


def read_ids(table: Table, column: str) -> list[str]:
    """Return each row's id in one spelling, so that ``007``, ``7`` and ``7.0`` are equal. A missing one is empty."""

    def read(cell: str) -> str:
        plain = normalise(cell).casefold().removesuffix(".0")
        return plain.lstrip("0") or "0" if plain.isdecimal() else plain

    return map_cells(table.columns[column], read)


def number_ids(table: Table, column: str) -> Indices:
    """Like :func:`number_persons`, for a column that was recognised. A row without an id counts as one person."""
    return number_equal(each or row for row, each in enumerate(read_ids(table, column)))


def find_representatives(persons: Indices, labels: npt.NDArray[Any]) -> Indices:
    """Return one row for each person: with classes one of the person's rarest class, otherwise the first.

    Dividing persons by these rows gives each part its share of a rare class.

    Args:
        persons: The person of each row, numbered from 0, of shape (N,).
        labels: Class numbers or targets, of shape (N,).
    """
    has_classes = labels.dtype.kind == "i" and labels.ndim == 1
    frequency = _count_equal(labels) if has_classes else np.zeros(len(labels))
    order = np.argsort(frequency, kind="stable")
    return order[np.unique(persons[order], return_index=True)[1]]


def _count_equal(labels: Indices) -> Indices:
    _, places, counts = np.unique(labels, return_inverse=True, return_counts=True)
    return counts[places]


def list_rows(persons: Indices, parts: Iterable[Indices]) -> list[Indices]:
    """Return the rows of each part, for parts that list persons. ``persons`` has the person of each row."""
    return [np.flatnonzero(np.isin(persons, part)) for part in parts]


def require_one_part(table: Table, column: str, persons: Indices, given: npt.NDArray[np.str_]) -> None:
    """Check that no person is in two of the parts that the files prescribe.

    Args:
        table: The rows.
        column: The column that identifies persons, for the message.
        persons: The person of each row, of shape (N,).
        given: The part of each row, of shape (N,).

    Raises:
        DataError: A person has rows in two parts.
    """
    first = np.unique(persons, return_index=True)[1][persons]
    is_elsewhere = given != given[first]
    if is_elsewhere.any():
        row = int(is_elsewhere.argmax())
        raise DataError(
            f"{table.locate(row)} has the {column} {table.columns[column][row]!r} in the {given[row]} data, but the "
            f"{given[first[row]]} data has it too; keep its rows in one part, or give all rows as one table."
        )


def recognise_id(
    table: Table, columns: Sequence[Column], labels: npt.NDArray[Any], *, only_persons: bool = False
) -> str:
    """Return the name of the column by which rows belong together, or an empty text.

    A column whose name means persons decides, even if no value repeats. Otherwise a repeating id is chosen: one without
    gaps, and then the one with the most values, because those with fewer are more likely doctors or wards.

    Args:
        table: The rows.
        columns: The candidates, with the reasons why they are unused.
        labels: Class numbers or targets, of shape (N,). A column that decides the class may be an id.
        only_persons: Whether to ignore the ids of shops, devices and the like.
    """
    named = {}
    repeating = {}
    for column in columns:
        name = column.name
        if names_persons(name):
            if num_values := _count_persons(table, name, labels):
                named[name] = num_values
        elif not only_persons and (_is_repeated_id(table, name, labels) or _has_repeated_names(table, column)):
            ids = set(read_ids(table, name))
            repeating[name] = ("" not in ids, len(ids))

    if named:
        return min(named, key=named.__getitem__)
    return max(repeating, key=repeating.__getitem__, default="")


def names_persons(name: str) -> bool:
    """Return whether a column's name means persons, such as ``patient_id`` or ``subject``."""
    return _PERSON_NAME.fullmatch(split_words(name)) is not None


def names_ids(name: str) -> bool:
    """Return whether a column's name means ids of anything, such as ``visit_id`` or ``case number``."""
    return _ID_OR_NAME.fullmatch(split_words(name)) is not None


def _count_persons(table: Table, name: str, labels: npt.NDArray[Any]) -> int:
    """Return the number of ids in a column whose name means persons, or 0 if it holds something else."""
    ids = read_ids(table, name)
    values = sorted(set(ids) - {""})
    if len(values) < _FEWEST_PERSONS or ids.count("") > _MAX_GAPS * len(ids):
        return 0

    # Each party may number its rows from 1. Then only the labels can show that equal numbers are one person.
    numbers = parse_numbers(values)
    is_counter = numbers.min() <= 1 and numbers.max() <= len(values) and len(set(table.files)) > 1
    if is_counter and len(set(zip(table.files, ids, strict=True))) == len(ids):
        return len(values) if _decides_label(ids, values, numbers, labels) else 0
    return len(values)


def _has_repeated_names(table: Table, column: Column) -> bool:
    """Return whether a column has names or codes that are too many for categories, and that repeat."""
    if column.kind not in ("category", "unused"):
        return False
    if column.why != FREE_TEXT and not names_ids(column.name):
        return False

    counts = Counter(read_ids(table, column.name))
    if "" in counts or len(counts) < _FEWEST_UNNAMED:
        return False
    are_numbers = not np.isnan(parse_numbers(list(counts), table.decimal)).any()  # such as the number of a visit
    is_repeated = len(counts) <= (1 - _REPEATED) * counts.total()
    return is_repeated and not are_numbers and max(counts.values()) <= _MAX_SHARE * len(table)


def find_person_column(table: Table, columns: Sequence[Column], labels: npt.NDArray[Any]) -> str:
    """Return the name of the column that most likely identifies persons, even if it is dropped; or an empty text.

    Columns that ``--group-by`` or their own name marks as persons come first. Among them, the one with the fewest
    values is the cautious choice. Otherwise the repeating id or name with the most values is chosen, because those
    with fewer values are more likely doctors or wards.

    Args:
        table: The rows.
        columns: The candidates, with the reasons why they are unused.
        labels: Class numbers or targets, of shape (N,). A column that decides the class may be an id.
    """
    value_counts = {column: len(set(table.columns[column.name])) for column in columns if column.name in table.columns}
    named_columns = [
        column for column, size in value_counts.items() if column.why in GROUPING or _names_persons(column.name, size)
    ]
    if named_columns:
        return min(named_columns, key=value_counts.__getitem__).name

    repeating_columns = [column for column, size in value_counts.items() if _FEWEST_IDS <= size < len(table)]
    likely_columns = [column for column in repeating_columns if _may_identify(table, column, labels)]
    return max(likely_columns, key=value_counts.__getitem__).name if likely_columns else ""


def _may_identify(table: Table, column: Column, labels: npt.NDArray[Any]) -> bool:
    """Return whether a column is nearly always filled in, and looks like ids or names."""
    gaps = sum(not normalise(cell) for cell in table.columns[column.name])
    if gaps > FEW_GAPS * len(table):
        return False

    has_id_name = names_ids(column.name)
    return column.why == FREE_TEXT or has_id_name or _is_repeated_id(table, column.name, labels)


def _names_persons(name: str, different: int) -> bool:
    """Return whether a column's name means persons. ``student`` may also hold yes and no, but ``student_id`` cannot."""
    match = _PERSON_NAME.fullmatch(split_words(name))
    return match is not None and (match[0] != match[1] or different >= _FEWEST_PERSONS)


def _is_repeated_id(table: Table, name: str, labels: npt.NDArray[Any]) -> bool:
    """Return whether a column has many values, some of which repeat, and is named like an id or decides the label."""
    words = split_words(name)
    is_person = names_persons(name)
    is_named = is_person or _ID_NAME.fullmatch(words) is not None
    if is_person:
        min_values = _FEWEST_PERSONS
    elif is_named:
        min_values = _FEWEST_IDS
    else:
        min_values = _FEWEST_UNNAMED

    cells = table.columns[name]
    values = sorted(set(cells))
    if len(values) < min_values or sum(map_cells(cells, lambda cell: not normalise(cell))) > _MAX_GAPS * len(cells):
        return False

    # Counted per file, because each party may number its rows from 1.
    filled = [(file, cell) for file, cell in zip(table.files, cells, strict=True) if normalise(cell)]
    if len(set(filled)) > (1 - _REPEATED) * len(filled):
        return False
    return is_named or _decides_label(cells, values, parse_numbers(values, table.decimal), labels)


def _decides_label(
    cells: Sequence[str], values: Sequence[str], numbers: npt.NDArray[np.float64], labels: npt.NDArray[Any]
) -> bool:
    """Return whether a column decides the label as an id would: each value has one label, unrelated to its order.

    Args:
        cells: The column's cell in each row.
        values: Its distinct cells, sorted.
        numbers: The number in each of ``values``, or NaN.
        labels: The class number or target of each row.
    """
    # A numeric target may simply be computed from this column, so only classes are evidence. And ids are not fractions.
    if labels.dtype.kind != "i" or (numbers % 1 > 0).any():
        return False

    label_of: dict[str, int] = {}
    for cell, label in zip(cells, labels.tolist(), strict=True):
        if label_of.setdefault(cell, label) != label:
            return False

    # Estimate how many repeated rows would have another label by chance, and how often it changes between neighbours.
    majority_share = np.bincount(labels).max() / len(labels)
    surprising_rows = (len(cells) - len(values)) * (1 - majority_share)
    ordered_labels = np.array([label_of[value] for value in values])[np.argsort(numbers, kind="stable")]
    jump_share = np.count_nonzero(np.diff(ordered_labels)) / len(values)
    return bool(surprising_rows >= _SURPRISE and jump_share >= _JUMPS)
