"""Choose the rows of a table that meet eligibility criteria such as ``age>=18`` (RESULTS-1)."""

import operator
from collections.abc import Mapping, Sequence
from dataclasses import replace

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError, UsageError
from flobc.learning.data.column_encoding import (
    CODES,
    Column,
    parse_limit,
    read_categories,
    read_numbers,
    recognise_kind,
    suspect_codes,
)
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.date_forms import ISO, parse_dates
from flobc.learning.data.export_conventions import NO_NUMBER
from flobc.learning.data.number_forms import Numbers, parse_numbers
from flobc.learning.data.table_encoding import TableEncoding
from flobc.learning.data.task_uri import parse_criterion
from flobc.text.did_you_mean import suggest

_EQUALITIES = {"=": operator.eq, "==": operator.eq, "!=": operator.ne}
_COMPARISONS = {**_EQUALITIES, "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}


def select_eligible(table: Table, where: Sequence[str], schema: TableEncoding | None = None) -> tuple[Table, list[int]]:
    """Choose the rows that meet all criteria. A missing value meets no criterion.

    A result such as ``<10`` meets a comparison if all its possible values do.

    Args:
        table: The rows to choose from.
        where: Criteria such as ``age>=18``.
        schema: The encoding that says how cells are read, if there is one.

    Returns:
        A table of the chosen rows, and their indices in ``table``.

    Raises:
        UsageError: A criterion is malformed.
        DataError: A criterion does not fit the table, or no row remains.

    Examples:
        >>> table = Table("ages", {"age": ["17", "", "40"]}, ["ages"] * 3, [2, 3, 4])
        >>> select_eligible(table, ["age>=18"])[1]
        [2]
    """
    is_eligible = np.ones(len(table), dtype=bool)
    columns = {column.name: column for column in (*schema.columns, schema.label.column)} if schema else {}
    for criterion in where:
        is_eligible &= _compare(table, criterion, columns)

    rows = np.flatnonzero(is_eligible).tolist()
    if where and not rows:
        raise DataError(f"No row of {table.name} has {' and '.join(where)}; check the spelling and units of --where.")
    return table if len(rows) == len(table) else table.select(rows), rows


def guess_compared_columns(table: Table, where: Sequence[str]) -> tuple[Column, ...]:
    """Return the columns that the criteria read, with their likely codes, for a table without a schema."""
    columns = {}
    for name, sign, _ in map(parse_criterion, where):
        if name in table.columns and sign not in ("=", "=="):  # no missing code equals a real value
            column = recognise_kind(table, name)
            is_ordered = column.kind == "category" and sign != "!="
            columns[name] = replace(column, missing=tuple(suspect_codes(column, table))) if is_ordered else column
    return tuple(columns.values())


def _compare(table: Table, criterion: str, columns: Mapping[str, Column]) -> npt.NDArray[np.bool_]:
    """Return for each row whether it meets a criterion. ``columns`` says how cells are read."""
    name, sign, value = parse_criterion(criterion)
    if name not in table.columns:
        raise DataError(f"{table.name} has no column {name!r}{suggest(name, table.columns)} Correct --where.")

    cells = table.columns[name]
    column = columns.get(name, Column(name, "unused"))
    compare = _COMPARISONS[sign]
    limit = parse_numbers([value])[0]

    if sign in _EQUALITIES:  # a cell may equal the value as a text or as a number
        is_equal = cells.mark(value) | (cells.numbers == limit)
        return np.asarray(compare(is_equal, True) & _mark_known(column, table, value))

    if not np.isnan(limit):  # a cell such as "<10" stands for a range, whose two ends must meet the criterion
        lowest, highest = _read_ranges(replace(column, kind="number"), table)
        return np.asarray(compare(lowest, limit) & compare(highest, limit))

    day = parse_dates([value], ISO)[0]
    if np.isnan(day):
        raise UsageError(f"--where {criterion!r} needs a number after {sign}, or a date such as 2024-12-31.")
    days = read_numbers(column if column.kind == "date" else replace(column, kind="date", format=ISO), table)
    # "Until 31 December" includes the evening of that day.
    return np.asarray(compare(days if ":" in value else np.floor(days), day))


def _mark_known(column: Column, table: Table, named: str) -> npt.NDArray[np.bool_]:
    """Return which cells are not missing. A word such as "unknown" is a value if the criterion has ``named`` it."""
    cell_format = column.format if column.kind == "category" else CODES
    values = read_categories(replace(column, format=cell_format, values=(*column.values, named)), table)
    absent = NO_NUMBER if column.kind in ("number", "date", "time") else {""}
    return values.map(lambda value: value.lower() not in absent, bool)


def _read_ranges(column: Column, table: Table) -> tuple[Numbers, Numbers]:
    """Return the lowest and the highest value that each cell can stand for."""
    lowest = read_numbers(column, table).copy()
    highest = lowest.copy()
    cells = table.columns[column.name]
    bounds = cells.gather(lambda file: file.bounds)

    rows = np.flatnonzero(~np.isnan(bounds + lowest))
    for row, cell, limit in zip(rows.tolist(), cells.select(rows), bounds[rows].tolist(), strict=True):
        sign, _ = parse_limit(cell, ".")

        # One end of the range is at the stated limit, and the other is as far away as possible.
        if sign.startswith(">"):
            far_end = np.inf
        elif limit > 0:
            far_end = 0.0  # a concentration below its limit of detection is not negative
        else:
            far_end = -np.inf
        near_end = limit if sign.endswith("=") else float(np.nextafter(limit, far_end))
        lowest[row], highest[row] = sorted((near_end, far_end))
    return lowest, highest
