"""Find the persons of a table, divide them by time or at random, and keep the parts that they had in earlier rounds."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError
from flobc.learning.data.cells import Cells, FileCells
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.division import (
    UNDECIDED,
    VALIDATION,
    KnownParts,
    Names,
    compute_key,
    compute_keys,
    divide_persons,
    join_persons,
    keep_apart,
    list_parts,
    look_up,
    merge_parts,
    number_parts,
    require_effect,
    require_no_copied_file,
)
from flobc.learning.data.held_out_shares import HeldOutShares
from flobc.learning.data.number_forms import LARGEST
from flobc.learning.data.partitioning import list_members
from flobc.learning.data.repeated_ids import number_ids, number_persons, read_ids, renumber, require_one_part
from flobc.learning.data.time_order import divide_by_time
from flobc.learning.task_api.copies import FEWEST_DIFFERENT, keep_copies
from flobc.learning.task_api.task import Indices

_FEWEST_WORDS = 3
"""If a model reads only a column of sentences, equal ones are copies. One column predicts no chance matches."""


@dataclass(frozen=True, eq=False)
class TablePersons:
    """Who the rows of a table belong to.

    Attributes:
        table: The N rows.
        column: The column of the ids, or an empty text.
        numbers: The person of each row, numbered from 0, of shape (N,).
        num_copies: How many rows repeat another one.
        linked_by: The columns which show that several ids, or rows without one, are one person.
    """

    table: Table
    column: str
    numbers: Indices
    num_copies: int = 0
    linked_by: Sequence[str] = ()

    def list_id_keys(self) -> list[str]:
        """Return a key for each row's id. It is empty for a row without one."""
        ids = read_ids(self.table, self.column) if self.column else [""] * len(self.table)
        return [each and compute_key(each) for each in ids]

    def find_unidentified(self) -> npt.NDArray[np.bool_]:
        """Return which rows could be anyone's, because ids repeat, and neither they nor their copies have one."""
        if not self.column:
            return np.zeros(len(self.table), bool)
        ids = read_ids(self.table, self.column)
        has_id = ~ids.mark("")
        if has_id.all() or len(ids.values) - 1 == has_id.sum():
            return np.zeros(len(ids), bool)
        return ~np.isin(self.numbers, self.numbers[has_id])


def number_rows(table: Table, group_by: str) -> TablePersons:
    """Return the persons that the user's ``group_by`` defines. Without it, each row is one."""
    return TablePersons(table, group_by, number_persons(table, group_by) if group_by else np.arange(len(table)))


def find_persons(table: Table, column: str, contents: Sequence[str], *, is_named: bool) -> TablePersons:
    """Return the persons of a table: rows with one id, together with their copies.

    Args:
        table: The rows.
        column: The column of the ids, or an empty text.
        contents: The columns that the model reads or predicts. Copies can differ in others, such as a row number.
        is_named: Whether the user has named ``column``. Every row then needs an id.

    Raises:
        DataError: A row lacks the id that the user has named.
    """
    numbers = np.arange(len(table))
    if column:
        numbers = number_persons(table, column) if is_named else number_ids(table, column)

    copies = _number_copies(table, contents)
    num_copies = len(table) - int(copies.max()) - 1
    return TablePersons(table, column, join_persons(numbers, copies) if num_copies else numbers, num_copies)


def _number_copies(table: Table, contents: Sequence[str]) -> Indices:
    columns = [table.columns[name] for name in contents]
    is_text = len(columns) == 2 and columns[0].map(lambda cell: len(cell.split()), int).mean() >= _FEWEST_WORDS
    sizes = (np.unique(_identify(cells), return_counts=True)[1] for cells in columns)
    return keep_copies(_number_equal_rows(columns), None if is_text else sizes)


def _number_equal_rows(columns: Sequence[Cells]) -> Indices:
    """Return a number for each row, in the order of first occurrence. Rows with equal cells get the same one."""
    numbers = np.zeros(len(columns[0]), np.int64)
    rows = np.arange(len(numbers))  # those that are equal to another one so far; a few columns leave hardly any
    for cells in columns:
        places = np.unique(_identify(cells)[rows], return_inverse=True)[1]
        _, groups, sizes = np.unique(numbers[rows] * len(rows) + places, return_inverse=True, return_counts=True)
        numbers[rows] = np.where(sizes[groups] > 1, groups, -1 - rows)
        rows = rows[sizes[groups] > 1]
        if not len(rows):
            return np.arange(len(numbers))
    return renumber(numbers)


def _identify(cells: Cells) -> npt.NDArray[np.float64]:
    """Return a number for each cell that equal ones share, also as ``7.0`` and ``7,00`` or in other capitals."""
    numbers = cells.numbers.copy()
    numbers[cells.word_rows] = 2 * LARGEST * (1.0 + cells.words.translate(str.casefold).codes)
    return numbers


def _read_plain(file: FileCells) -> npt.NDArray[Any]:
    """Return the cells of a file in the spelling from which stored keys of rows were computed."""
    decimal = file.form.usual

    def fold(cell: str) -> str:
        plain = cell.rstrip("0").removesuffix(decimal) if decimal in cell else cell
        return "0" if plain == "-0" else plain.casefold()

    return Cells([FileCells(file.texts)]).map(fold)  # a new object, which does not keep the distinct texts


def require_distinct_sites(table: Table, contents: Sequence[str]) -> None:
    """Check that no file is a copy of another one.

    Raises:
        DataError: One is.
    """
    copies = _number_copies(table, contents)

    # Rows with few different values repeat by chance, but never a whole file of them in the same order.
    rows = _number_equal_rows([table.columns[name] for name in contents])
    first_rows: dict[bytes, Indices] = {}
    for file_rows in list_members(table.files.codes):
        if len(np.unique(rows[file_rows])) >= FEWEST_DIFFERENT:
            copies[file_rows] = copies[first_rows.setdefault(rows[file_rows].tobytes(), file_rows)]
    if np.bincount(copies).max() > 1:
        require_no_copied_file(table.files, copies)


def divide_table(
    persons: TablePersons,
    labels: npt.NDArray[Any],
    groups: Names | None,
    given: Names | None,
    times: npt.NDArray[np.float64] | None,
    known: KnownParts,
    contents: Sequence[str],
    *,
    shares: HeldOutShares,
) -> list[Indices]:
    """Return the rows for training, validation and test.

    Args:
        persons: The rows, and whose they are.
        labels: Class numbers or targets, of shape (N,).
        groups: The site of each row, if there are sites.
        given: The part that the files prescribe for each row, if they do.
        times: The time of each row, if the newest rows are to be tested.
        known: The parts of earlier divisions.
        contents: The columns by which these know a row.
        shares: The sizes of the parts.

    Raises:
        DataError: There are too few persons, or the files have a person in two parts.
    """
    table = persons.table
    numbers = persons.numbers
    if persons.column and given is not None:
        require_one_part(table, persons.column, number_ids(table, persons.column), given)

    kept_parts, may_be_edited = np.full(len(table), UNDECIDED), np.zeros(len(table), bool)
    if known:
        kept_parts, may_be_edited = look_up(known, persons.list_id_keys(), _compute_row_keys(table, contents))

    if times is None:
        _require_enough(persons, given, shares)
        rows = divide_persons(numbers, labels, groups, given, kept_parts, shares)
    else:
        require_effect(shares, given)
        # All rows of a person count as being as old as the oldest one, so they stay together.
        earliest_times = np.full(numbers.max() + 1, np.inf)
        np.minimum.at(earliest_times, numbers, times)
        rows = divide_by_time(earliest_times[numbers], shares, given)

    # In the training, such a row could be a tested person's. In the test, it could be a trained one's.
    parts = number_parts(rows)
    parts[persons.find_unidentified()] = VALIDATION
    return keep_apart(numbers, list_parts(parts), kept_parts, may_be_edited)


def _compute_row_keys(table: Table, contents: Sequence[str]) -> list[str]:
    columns = [table.columns[name].gather(_read_plain).tolist() for name in contents]
    return compute_keys(map("\0".join, zip(*columns, strict=True)))


def _require_enough(persons: TablePersons, given: Names | None, shares: HeldOutShares) -> None:
    num_free = np.count_nonzero(np.bincount(persons.numbers if given is None else persons.numbers[given == "train"]))
    if persons.column and num_free < shares.fewest:
        raise DataError(
            f"The column {persons.column!r} of {persons.table.name} has {num_free} different values to divide, too "
            f"few to train, validate and test; give --group-by a column with at least {shares.fewest}."
        )


def record_parts(persons: TablePersons, contents: Sequence[str], rows: Sequence[Indices]) -> KnownParts:
    """Return the parts of these ``rows`` by key. A person is known by its id, or else by its cells in ``contents``."""
    row_keys = _compute_row_keys(persons.table, contents)
    keys = [id_key or row_key for id_key, row_key in zip(persons.list_id_keys(), row_keys, strict=True)]
    return merge_parts({}, keys, number_parts(rows).tolist())
