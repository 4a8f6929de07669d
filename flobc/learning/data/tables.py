"""Read tables from ``.csv`` files. The first line names the columns."""

from __future__ import annotations

import csv
import re
import warnings
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.did_you_mean import suggest
from flobc.errors import DataError
from flobc.learning.task import Examples

_DELIMITERS = ",;\t|"
_NUMBERING = re.compile(r"unnamed: ?\d+|(.*[ _.-])?(id|index|row|row ?number|nr|no)", re.IGNORECASE)
"""Usual names of columns that only number the rows."""
_INDEX = re.compile(r"unnamed: ?0|__index_level_\d+__", re.IGNORECASE)
"""Names that pandas gives to row numbers in ``.csv`` and Parquet files. After ``concat``, some numbers occur twice."""
_FEW_ROWS = 10
"""Smaller tables are not checked for row numbers, because a real feature may count up by chance."""
_LARGEST = float(np.finfo(np.float32).max)
_BATCH = 4096
"""So many rows are read at a time."""


@dataclass(frozen=True)
class Table:
    """The cells of a table as text, by column. ``files`` and ``lines`` say where each row was read, for messages.

    ``decimal`` is the decimal sign: a comma if semicolons separate the cells, as in many European files.
    """

    name: str
    columns: Mapping[str, Sequence[str]]
    files: Sequence[str]
    lines: Sequence[int]
    decimal: str = "."

    def __len__(self) -> int:
        return len(self.lines)

    def locate(self, row: int) -> str:
        """Return the place of a row, to begin a message with."""
        return f"Line {self.lines[row]} of {self.files[row]}"

    def select(self, rows: Sequence[int]) -> Table:
        """Return a table with these rows only, in this order."""
        columns = {name: [cells[row] for row in rows] for name, cells in self.columns.items()}
        return Table(
            self.name, columns, [self.files[row] for row in rows], [self.lines[row] for row in rows], self.decimal
        )


def join_tables(name: str, tables: Sequence[Table]) -> Table:
    """Return one table with the rows of all tables. **Raises** DataError if their columns differ."""
    first = tables[0]
    for table in tables[1:]:
        for one, other in ((table, first), (first, table)):
            missing = sorted(set(other.columns) - set(one.columns))
            if missing:
                raise DataError(
                    f"{one.name} has no column {missing[0]!r}, but {other.name} has; all files need the same columns."
                )
        if table.decimal != first.decimal:
            raise DataError(f"{table.name} and {first.name} separate their cells differently; write both with commas.")
    columns = {column: [cell for table in tables for cell in table.columns[column]] for column in first.columns}
    files, lines = ([item for table in tables for item in getattr(table, part)] for part in ("files", "lines"))
    return Table(name, columns, files, lines, first.decimal)


def read_table(path: Path) -> Table:
    """Read a table whose cells may be any text. A column without a name is called ``Unnamed: N``, as pandas does.

    **Raises** DataError if the file is unreadable or empty, two columns have one name, or a line has missing cells.
    """
    header, delimiter = read_header(path)
    header = [name or f"Unnamed: {index}" for index, name in enumerate(header)]
    require_names(path, header)
    lines: list[int] = []
    columns: dict[str, list[str]] = {name: [] for name in header}
    known: dict[str, str] = {}  # equal cells share one object, which saves most of the memory
    rows = _read_rows(path, delimiter)
    while batch := list(islice(rows, _BATCH)):
        for line, row in batch:
            _require_length(path, line, row, header)
            lines.append(line)
        for column, cells in zip(columns.values(), zip(*(row for _, row in batch), strict=True), strict=True):
            stripped = list(map(str.strip, cells))
            column.extend(map(known.setdefault, stripped, stripped))
    if not lines:
        raise DataError(f"{path} holds no examples; give at least one line below the names of the columns.")
    return Table(path.name, columns, [path.name] * len(lines), lines, "," if delimiter == ";" else ".")


def write_table(table: Table, path: Path) -> None:
    """Write a table as a file that :func:`read_table` reads as the same table."""
    with path.open("w", newline="", encoding="utf-8") as file:
        writer = csv.writer(file, delimiter=";" if table.decimal == "," else ",", lineterminator="\n")
        writer.writerows([list(table.columns), *zip(*table.columns.values(), strict=True)])


def read_header(path: Path) -> tuple[list[str], str]:
    """Return the names of the columns, and the character that separates cells. **Raises** DataError."""
    if not path.is_file():
        raise DataError(f"There is no file {path}; check the path.")
    try:
        with path.open(newline="", encoding="utf-8-sig") as file:
            first = file.readline()
            delimiter = max(_DELIMITERS, key=lambda each: len(next(csv.reader([first], delimiter=each), [])))
            file.seek(0)
            return [name.strip() for name in next(csv.reader(file, delimiter=delimiter), [])], delimiter
    except (OSError, UnicodeDecodeError, csv.Error) as error:
        raise _build_unreadable(path, error) from error


def _read_rows(path: Path, delimiter: str) -> Iterator[tuple[int, list[str]]]:
    """Yield each row below the header with its line. Empty lines are skipped."""
    try:
        with path.open(newline="", encoding="utf-8-sig") as file:
            reader = csv.reader(file, delimiter=delimiter)
            next(reader, None)
            for row in reader:
                if row:
                    yield reader.line_num, row
    except (OSError, UnicodeDecodeError, csv.Error) as error:
        raise _build_unreadable(path, error) from error


def _build_unreadable(path: Path, error: Exception) -> DataError:
    if isinstance(error, UnicodeDecodeError):
        return DataError(f"Cannot read {path} as a table: it is not UTF-8 text; save it as CSV with UTF-8.")
    return DataError(f"Cannot read {path} as a table: {error}.")


def require_names(path: Path, header: Sequence[str]) -> None:
    """Check that each column has a unique name. **Raises** DataError with the columns, counted from 1."""
    for index, name in enumerate(header, 1):
        if not name:
            raise DataError(
                f"Column {index} of {path} has no name. If it holds row numbers, as pandas and R write them, remove "
                "it; otherwise name it."
            )
        first = header.index(name) + 1
        if first < index:
            raise DataError(
                f"Columns {first} and {index} of {path} are both called {name!r}; rename or remove one of them."
            )


def _require_length(path: Path, line: int, row: Sequence[str], header: Sequence[str]) -> None:
    if len(row) != len(header):
        raise DataError(f"Line {line} of {path} has {len(row)} values, but there are {len(header)} columns.")


def numbers_rows(name: str, column: npt.NDArray[np.float64]) -> bool:
    """Return whether a column only numbers the rows: it counts up, or is a key or an index by its name."""
    if len(column) < _FEW_ROWS:
        return False
    is_whole = bool(np.all(column == np.floor(column)))
    is_key = _NUMBERING.fullmatch(name) is not None and len(np.unique(column)) == len(column)
    is_index = _INDEX.fullmatch(name) is not None
    return (is_whole and (is_key or is_index)) or bool(np.all(np.diff(column) == 1))


def require_no_row_numbers(path: Path, header: Sequence[str], table: npt.NDArray[np.float64], label: str) -> None:
    """Check that no column contains row numbers. From these, a model would learn an example's position in the file.

    A table with a single feature is not checked. **Shapes**: ``table`` (N, columns). **Raises** DataError.
    """
    if len(header) < 3:
        return
    for name, column in zip(header, table.T, strict=True):
        if name != label and numbers_rows(name, column):
            raise DataError(
                f"The column {name!r} of {path} numbers the rows ({column[0]:g}, {column[1]:g}, {column[2]:g} ...) "
                "and would be learnt as a feature; remove it. If it is a real feature, give the data as .npz."
            )


def read_csv(path: Path, label: str = "label") -> Examples:
    """Read a table of numbers. The first line names the columns; ``label`` is the column to predict."""
    header, delimiter = read_header(path)
    if label not in header:
        raise DataError(
            f"{path} has no column {label!r}{suggest(label, header)} Its first line should name the columns, "
            f"but is {', '.join(header[:4])!r}."
        )
    require_names(path, header)
    table = _read_numbers(path, header, delimiter)
    require_no_row_numbers(path, header, table, label)
    index = header.index(label)
    return Examples(
        np.delete(table, index, axis=1).astype(np.float32),
        normalise_labels(np.ascontiguousarray(table[:, index])),
    )


def _read_numbers(path: Path, header: list[str], delimiter: str) -> npt.NDArray[np.float64]:
    """Read the numbers below the header. If that fails, read line by line to find the error and its place."""
    try:
        with warnings.catch_warnings(category=UserWarning, action="ignore"):  # an empty table
            table = np.loadtxt(path, delimiter=delimiter, skiprows=1, ndmin=2, comments=None, quotechar='"')
        if table.size == 0 or (table.shape[1] == len(header) and np.isfinite(table.astype(np.float32)).all()):
            return table.reshape(-1, len(header))
    except ValueError:
        pass  # the slower reader below reports the line and the column
    rows = [_parse_row(path, line, row, header) for line, row in _read_rows(path, delimiter)]
    return np.array(rows, dtype=np.float64).reshape(-1, len(header))


def _parse_row(path: Path, line: int, row: list[str], header: list[str]) -> list[float]:
    _require_length(path, line, row, header)
    values = []
    for name, text in zip(header, row, strict=True):
        try:
            values.append(float(text))
        except ValueError:
            raise DataError(f"Line {line} of {path} has {text!r} in column {name!r}, not a number.") from None
        if not abs(values[-1]) <= _LARGEST:
            raise DataError(
                f"Line {line} of {path} has {text.strip()!r} in column {name!r}, which is not finite; fill it in, or "
                "remove the line."
            )
    return values


def normalise_labels(labels: npt.NDArray[Any]) -> npt.NDArray[Any]:
    """Return whole numbers as int64 (classes) and others as float32 (targets of a regression)."""
    if labels.dtype.kind in "iub":
        return labels.astype(np.int64, copy=False)
    with np.errstate(invalid="ignore", over="ignore"):
        whole = labels.astype(np.int64)
        return whole if np.array_equal(whole, labels) else labels.astype(np.float32)
