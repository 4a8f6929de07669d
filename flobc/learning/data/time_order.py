"""Divide the rows of a table by time, and notice tables that need it.

Rows that are close in time are often nearly equal. After a random split, the model has almost seen its test rows, so
the test says little about later days.
"""

import re
import shlex
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError
from flobc.learning.data.column_encoding import read_numbers, recognise_kind
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.date_forms import looks_like_date, parse_dates
from flobc.learning.data.held_out_shares import HeldOutShares
from flobc.learning.data.number_forms import Numbers
from flobc.learning.task_api.task import Indices
from flobc.text.did_you_mean import suggest

_DATE = re.compile(r"\d{4}[-/]\d|\d\d?[./]\d\d?[./]\d{4}")
_UNCOUNTED_DATE = re.compile(r"\d{4}-?W|\d{8}|\d\d?-?[A-Za-z]{3}-?\d{4}")
"""Such dates count only by their column's name. Otherwise existing systems would derive another encoding."""
_TIME_NAME = re.compile(r"(?<![a-z])(date|datetime|time|timestamp|ts|epoch|year|quarter|month|week|day|hour)(?![a-z])")
_MONTH_FORMATS = {"%Y-%m": r"\d{4}-\d\d?", "%m.%Y": r"\d\d?\.(19|20)\d\d", "%m/%Y": r"\d\d?/\d{4}"}
_FEWEST_ROWS = 50
_SORTED = 0.8
"""The share of steps that go in one direction. It is below 1, because time starts again for each file or shop."""
_SMOOTH = 0.8
"""Without a time column, only so high a correlation of neighbouring labels suggests a series."""
_STANDARD_ERRORS = 4
_SERIES = 0.1
"""From this correlation of neighbouring labels on, a random test is clearly too easy. A slow trend gives less."""


def read_times(table: Table, column: str) -> Numbers:
    """Return a number for each row that grows with time.

    Raises:
        DataError: The column is missing, or a row has no time.
    """
    if column not in table.columns:
        raise DataError(
            f"{table.name} has no column {column!r}{suggest(column, table.columns)} Give --split-by one of: "
            f"{', '.join(list(table.columns)[:20])}."
        )

    times = _parse_times(table, column)
    if np.isnan(times).all():
        raise DataError(
            f"--split-by needs numbers, or dates in one format such as 2024-12-31, but the column {column!r} of "
            f"{table.name} has other values; to keep rows with equal values together, use --group-by."
        )
    if np.isnan(times).any():
        row = int(np.isnan(times).argmax())
        raise DataError(
            f"{table.locate(row)} has no time in column {column!r}, which --split-by needs; fill it in, or remove the "
            "row."
        )
    return times


def _parse_times(table: Table, name: str) -> Numbers:
    """Return a column's months, dates or numbers as values that grow with time; NaN for other cells."""
    cells = table.columns[name]
    for form, pattern in _MONTH_FORMATS.items():  # first, because 01.2020 is also a number
        if all(re.fullmatch(pattern, cell) for part in (cells[:_FEWEST_ROWS], cells) for cell in part.values if cell):
            return parse_dates(cells.values, form)[cells.codes]

    column = recognise_kind(table, name)
    if column.kind in ("date", "number"):
        return read_numbers(replace(column, missing=()), table)  # only the schema can confirm a missing code
    return cells.numbers  # row numbers are not numeric inputs, but they have an order


def divide_by_time(times: Numbers, shares: HeldOutShares, given: npt.NDArray[np.str_] | None) -> list[Indices]:
    """Return the rows for training, validation and test, from old to new. Rows of one time stay together.

    Args:
        times: A number for each row that grows with time, of shape (N,).
        shares: About these shares of the rows are for validation and test.
        given: The part that the files prescribe for each row, if any. Only missing parts are taken from training.

    Raises:
        DataError: Nothing, or too little, is left to divide.
    """
    parts = {name: np.flatnonzero(given == name) for name in ("validation", "test")}
    missing_parts = [name for name, rows in parts.items() if not len(rows)]
    if not missing_parts:
        raise DataError("The files already say which rows are for validation and test; leave out --split-by.")

    free_rows = np.setdiff1d(np.arange(len(times)), np.concatenate(list(parts.values())))
    target_sizes = {part: shares.count(part, len(free_rows)) for part in missing_parts}
    while missing_parts:  # cut off the newest rows, for the test before the validation
        distinct_times, num_older_rows = np.unique(np.sort(times[free_rows]), return_index=True)
        if len(distinct_times) <= len(missing_parts):
            raise DataError(
                f"--split-by needs at least {len(missing_parts) + 1} different times, but finds {len(distinct_times)}."
            )

        # The newest part begins at the time that comes closest to its size. Each earlier part needs its own time.
        num_reserved = len(missing_parts)
        sizes = len(free_rows) - num_older_rows[num_reserved:]
        start_time = distinct_times[num_reserved + np.abs(sizes - target_sizes[missing_parts[-1]]).argmin()]
        parts[missing_parts.pop()] = free_rows[times[free_rows] >= start_time]
        free_rows = free_rows[times[free_rows] < start_time]
    return [free_rows, parts["validation"], parts["test"]]


def describe_periods(table: Table, column: str, times: Numbers, parts: Sequence[Indices]) -> str:
    """Return the number of rows and the first and last time of training, validation and test.

    Args:
        table: The rows.
        column: The column whose cells are shown as the times.
        times: The same times as numbers, of shape (N,).
        parts: The rows of the three parts.
    """
    cells = table.columns[column]
    periods = []
    for name, rows in zip(("training", "validation", "test"), parts, strict=True):
        oldest = rows[times[rows].argmin()]
        newest = rows[times[rows].argmax()]
        periods.append(f"{name} {len(rows)} rows, {cells[oldest]} to {cells[newest]}")
    return f"split by {column}: {'; '.join(periods)}"


def find_series_time(
    table: Table, names: Sequence[str], labels: npt.NDArray[Any], persons: Indices, sites: npt.NDArray[np.str_] | None
) -> str:
    """Return the column by which a table must be divided, because persons close in time have similar labels.

    The result is empty if there is none, or if such a division would leave a site or a class without training rows.

    Args:
        table: The rows.
        names: The columns that may hold the time.
        labels: Class numbers or targets, of shape (N,).
        persons: The person of each row. Those of one person stay together anyway, so only the first one counts.
        sites: The site of each row, if there are sites. Their differences are no effect of time.
    """
    site_numbers = np.zeros(len(table), np.int64) if sites is None else np.unique(sites, return_inverse=True)[1]
    rows = np.random.default_rng(0).permutation(np.unique(persons, return_index=True)[1])
    if len(rows) < _FEWEST_ROWS:
        return ""
    by_chance = _correlate(labels[rows[np.argsort(site_numbers[rows], kind="stable")]])
    threshold = by_chance + max(_SERIES, _STANDARD_ERRORS / len(rows) ** 0.5)

    for name in names:
        if not _orders_rows(table, name, labels) or np.isnan(times := _parse_times(table, name)).any():
            continue
        if _correlate(labels[rows[np.lexsort((times[rows], site_numbers[rows]))]]) <= threshold:
            continue

        is_oldest = times < np.median(times)
        strata = [site_numbers] if labels.dtype.kind == "f" else [site_numbers, labels]
        if all(np.isin(each, each[is_oldest]).all() for each in strata):
            return name
    return ""


def describe_time_order(table: Table, names: Sequence[str], labels: npt.NDArray[Any], *, has_groups: bool) -> list[str]:
    """Return a warning for a table that is split at random, if it looks ordered in time.

    Args:
        table: The rows.
        names: The columns that may hold the time.
        labels: Class numbers or targets, of shape (N,).
        has_groups: Whether rows belong to persons or sites, which also explains similar labels in neighbouring rows.
    """
    if len(table) < _FEWEST_ROWS:
        return []

    risk = "but its rows are split at random, so the test results may be far better than on later rows"
    for name in names:
        if _orders_rows(table, name, labels):
            return [
                f"{table.name} looks ordered in time by {name!r}, {risk}; test on the newest rows with --split-by "
                f"{shlex.quote(name)}."
            ]

    if labels.dtype.kind == "f" and not has_groups and _correlate(labels) > _SMOOTH and not _is_sorted(labels):
        return [
            f"{table.name} has nearly equal labels in neighbouring rows, like a time series, {risk}; name a column "
            "with the time or the row's number in --split-by."
        ]
    return []


def _orders_rows(table: Table, name: str, labels: npt.NDArray[Any]) -> bool:
    """Return whether a column holds the time of each row, judged by its name, its cells and the rows' order.

    It must look like a date or a time, but not like a date of birth. And the rows must be mostly sorted by it, or the
    labels must drift with its dates.
    """
    words = re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name).lower()
    is_date = "timestamp" in words or any(map(_is_date, table.columns[name][:_FEWEST_ROWS].values))
    if not (is_date or _TIME_NAME.search(words)) or re.search(r"birth|born|\bdob\b", words):
        return False

    try:
        times = _parse_times(table, name)
    except DataError:  # --split-by could not read this column either
        return False

    # Shuffled, because rows of one time may be sorted by their label.
    rows = np.random.default_rng(0).permutation(np.flatnonzero(~np.isnan(times)))
    if len(np.unique(times[rows])) < 3:
        return False

    by_time = labels[rows[np.argsort(times[rows], kind="stable")]]
    # A number such as a year of construction may predict the label without being the time of the row.
    is_drifting = is_date and _correlate(by_time) > _STANDARD_ERRORS / len(rows) ** 0.5
    return bool(is_drifting or _is_sorted(times[~np.isnan(times)]))


def _is_date(cell: str) -> bool:
    return _DATE.match(cell) is not None or (not _UNCOUNTED_DATE.match(cell) and looks_like_date(cell))


def _is_sorted(values: npt.NDArray[Any]) -> bool:
    steps = np.diff(values)
    return bool(max((steps > 0).sum(), (steps < 0).sum()) >= _SORTED * np.count_nonzero(steps))


def _correlate(labels: npt.NDArray[Any]) -> float:
    """Return how similar neighbouring labels are: about 0 in a random order, and at most 1."""
    if labels.dtype.kind == "f":
        neighbours = np.mean(np.diff(labels.astype(np.float64)) ** 2)
        strangers = 2 * labels.var(dtype=np.float64)
    else:
        neighbours = np.mean(labels[1:] != labels[:-1])
        strangers = 1 - np.sum((np.bincount(labels) / len(labels)) ** 2)
    return float(1 - neighbours / strangers) if strangers else 0.0
