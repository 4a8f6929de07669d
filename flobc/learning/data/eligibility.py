"""Choose the rows of a table that meet eligibility criteria such as ``age>=18`` (RESULTS-1)."""

from __future__ import annotations

import operator
from collections.abc import Sequence

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError, UsageError
from flobc.learning.data.column_encoding import Column, normalise, parse_dates, parse_numbers, read_numbers
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.task_uri import parse_criterion
from flobc.text.did_you_mean import suggest

_EQUALITIES = {"=": operator.eq, "==": operator.eq, "!=": operator.ne}
_COMPARISONS = {**_EQUALITIES, "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}


def select_eligible(table: Table, where: Sequence[str]) -> tuple[Table, list[int]]:
    """Return a table of the rows that meet all criteria, and their places. A missing value meets no criterion.

    **Raises** UsageError for a malformed criterion; DataError if it does not fit the table, or no row remains.

    >>> table = Table("ages", {"age": ["17", "", "40"]}, ["ages"] * 3, [2, 3, 4])
    >>> select_eligible(table, ["age>=18"])[1]
    [2]
    """
    is_eligible = np.ones(len(table), dtype=bool)
    for criterion in where:
        is_eligible &= _compare(table, criterion)
    rows = np.flatnonzero(is_eligible).tolist()
    if where and not rows:
        raise DataError(f"No row of {table.name} has {' and '.join(where)}; check the spelling and units of --where.")
    return table if len(rows) == len(table) else table.select(rows), rows


def _compare(table: Table, criterion: str) -> npt.NDArray[np.bool_]:
    name, sign, value = parse_criterion(criterion)
    if name not in table.columns:
        raise DataError(f"{table.name} has no column {name!r}{suggest(name, table.columns)} Correct --where.")
    cells = table.columns[name]
    compare = _COMPARISONS[sign]
    limit = parse_numbers([value])[0]
    if sign in _EQUALITIES:
        is_equal = (np.array(cells) == value) | (parse_numbers(cells, table.decimal) == limit)
        return np.asarray(compare(is_equal, True) & np.array([bool(normalise(cell)) for cell in cells]))
    if not np.isnan(limit):
        return np.asarray(compare(read_numbers(Column(name, "number"), table), limit))
    day = parse_dates([value], "iso")[0]
    if np.isnan(day):
        raise UsageError(f"--where {criterion!r} needs a number after {sign}, or a date such as 2024-12-31.")
    days = read_numbers(Column(name, "date", format="iso"), table)
    # "Until 31 December" includes the evening of that day.
    return np.asarray(compare(days if ":" in value else np.floor(days), day))
