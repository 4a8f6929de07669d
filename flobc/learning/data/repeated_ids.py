"""Find out which rows of a table belong to one person.

A model recognises a person whom it saw in training. If that person also has rows in the test set, the results are far
better than they will be for new persons. "Person" stands for whatever has several rows, such as a device or a shop.
"""

import re
from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError
from flobc.learning.data.cells import Cells
from flobc.learning.data.column_encoding import FEW_GAPS, FREE_TEXT, GROUPING, Column, normalise
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.export_conventions import MISSING, split_words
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
_PROBED_ROWS = 1000
_JUMPS = 0.1
"""Between neighbouring ids the label changes at least this often. Along a real feature, such as an age, it does not."""


def number_persons(table: Table, column: str) -> Indices:
    """Return the person of each row, numbered from 0. Equal values of ``column`` are one person, in all files.

    Raises:
        DataError: A cell is missing.
    """
    cells = table.columns[column]
    is_missing = cells.map(lambda cell: cell.lower() in MISSING, bool)
    if is_missing.any():
        raise DataError(
            f"{table.locate(int(is_missing.argmax()))} has no value in column {column!r}, which --group-by needs; fill "
            "it in, or remove the line."
        )

    # pandas writes 7.0 for 7 if any cell of a column was missing
    return cells.translate(lambda cell: cell.removesuffix(".0")).rank()


def read_ids(table: Table, column: str) -> Cells:
    """Return each row's id in one spelling, so that ``007``, ``7`` and ``7.0`` are equal. A missing one is empty."""
    return table.columns[column].translate_once(_read_id)


def _read_id(cell: str) -> str:
    plain = "" if cell.lower() in MISSING else cell.casefold().removesuffix(".0")
    return plain.lstrip("0") or "0" if plain.isdecimal() else plain


def number_ids(table: Table, column: str) -> Indices:
    """Like :func:`number_persons`, for a column that was recognised. A row without an id counts as one person."""
    return number_keys(read_ids(table, column))


def number_keys(keys: Cells) -> Indices:
    """Return a number for each key, in the order of first occurrence. Each empty key gets one of its own."""
    return renumber(np.where(keys.mark(""), -1 - np.arange(len(keys)), keys.codes))


def renumber(numbers: npt.NDArray[Any]) -> Indices:
    """Return numbers from 0 in the order of first occurrence, which only equal ``numbers`` share."""
    _, first_rows, places = np.unique(numbers, return_index=True, return_inverse=True)
    return np.argsort(np.argsort(first_rows))[places]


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
            ids = read_ids(table, name).values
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
    is_gap = ids.mark("")
    num_values = len(ids.values) - int(is_gap.any())
    if num_values < _FEWEST_PERSONS or is_gap.sum() > _MAX_GAPS * len(ids):
        return 0

    # Each party may number its rows from 1. Then only the labels can show that equal numbers are one person.
    if len(table.files.values) > 1 and _count_by_file(table, ids.codes) == len(ids):
        numbers = ids.numbers[~is_gap]
        if numbers.min() <= 1 and numbers.max() <= num_values:
            return num_values if _decides_label(ids, labels) else 0
    return num_values


def _count_by_file(table: Table, codes: Indices, rows: npt.NDArray[np.bool_] | slice = slice(None)) -> int:
    """Return how many different pairs of a file and a code these rows have."""
    pairs = np.sort((codes * len(table.files.values) + table.files.codes)[rows])
    return int(np.count_nonzero(np.diff(pairs, prepend=-1)))


def _has_repeated_names(table: Table, column: Column) -> bool:
    """Return whether a column has names or codes that are too many for categories, and that repeat."""
    if column.kind not in ("category", "unused"):
        return False
    if column.why != FREE_TEXT and not names_ids(column.name):
        return False

    if not len(table.columns[column.name].word_rows):  # such as the number of a visit
        return False

    counts = read_ids(table, column.name).count_values()
    if "" in counts or len(counts) < _FEWEST_UNNAMED:
        return False
    return len(counts) <= (1 - _REPEATED) * counts.total() and max(counts.values()) <= _MAX_SHARE * len(table)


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
    present = [column for column in columns if column.name in table.columns]

    def count_values(column: Column) -> int:
        return len(table.columns[column.name].values)

    named_columns = [
        column
        for column in present
        if column.why in GROUPING or (names_persons(column.name) and _names_persons(column.name, count_values(column)))
    ]
    if named_columns:
        return min(named_columns, key=count_values).name

    likely_columns = [
        column
        for column in present
        if _may_identify(table, column, labels) and _FEWEST_IDS <= count_values(column) < len(table)
    ]
    return max(likely_columns, key=count_values).name if likely_columns else ""


def _may_identify(table: Table, column: Column, labels: npt.NDArray[Any]) -> bool:
    """Return whether a column is nearly always filled in, and looks like ids or names."""
    gaps = table.columns[column.name].words.map(lambda cell: not normalise(cell), bool).sum()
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
    if not is_named and not (
        _may_decide(cells, labels) and _has_one_label(cells[:_PROBED_ROWS], labels[:_PROBED_ROWS])
    ):
        return False
    if len(cells.distinct_numbers[0]) > (1 - _REPEATED) * len(cells):  # spares the texts of numbers that hardly repeat
        return False
    is_gap = cells.map(lambda cell: not normalise(cell), bool)
    if len(cells.values) < min_values or is_gap.sum() > _MAX_GAPS * len(cells):
        return False

    # Counted per file, because each party may number its rows from 1.
    if _count_by_file(table, cells.codes, ~is_gap) > (1 - _REPEATED) * np.count_nonzero(~is_gap):
        return False
    return is_named or _decides_label(cells, labels)


def _may_decide(cells: Cells, labels: npt.NDArray[Any]) -> bool:
    # A numeric target may simply be computed from this column, so only classes are evidence. And ids are not fractions.
    numbers, _ = cells.distinct_numbers
    return labels.dtype.kind == "i" and not (numbers > np.floor(numbers)).any()


def _has_one_label(cells: Cells, labels: Indices) -> bool:
    """Return whether all rows with equal cells have the same label."""
    some_label = np.empty(len(cells.values), labels.dtype)
    some_label[cells.codes] = labels
    return bool((some_label[cells.codes] == labels).all())


def _decides_label(cells: Cells, labels: npt.NDArray[Any]) -> bool:
    """Return whether a column decides the label as an id would: each value has one label, unrelated to its order."""
    if not _may_decide(cells, labels) or not _has_one_label(cells, labels):
        return False
    first_rows = np.unique(cells.codes, return_index=True)[1]

    # Estimate how many repeated rows would have another label by chance, and how often it changes between neighbours.
    majority_share = np.bincount(labels).max() / len(labels)
    surprising_rows = (len(cells) - len(first_rows)) * (1 - majority_share)
    ordered_rows = first_rows[np.lexsort((cells.rank()[first_rows], cells.numbers[first_rows]))]
    jump_share = np.count_nonzero(np.diff(labels[ordered_rows])) / len(first_rows)
    return bool(surprising_rows >= _SURPRISE and jump_share >= _JUMPS)
