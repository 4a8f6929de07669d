"""Read tables from ``.csv`` files. The first line names the columns.

pyarrow splits a file into cells, which stay text. What a cell means is decided by FLoBC, because the genesis holds a
digest of the encoding, and that must not depend on how a version of a library guesses types.
"""

import csv
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError
from flobc.learning.task_api.task import Examples
from flobc.text.did_you_mean import suggest

_DELIMITERS = ",;\t|"
_NUMBERING = re.compile(r"unnamed: ?\d+|(.*[ _.-])?(id|index|row|row ?number|nr|no)", re.IGNORECASE)
"""Usual column names that only number the rows."""
_INDEX = re.compile(r"unnamed: ?0|__index_level_\d+__", re.IGNORECASE)
"""Names that pandas gives to row numbers in ``.csv`` and Parquet files. After ``concat``, some numbers occur twice."""
_FEW_ROWS = 10
"""Smaller tables are not checked for row numbers, because a real feature may count up by chance."""
_LARGEST = float(np.finfo(np.float32).max)
_MAX_CELL_BYTES = 131_072
"""A longer cell is most likely the rest of the file after a quotation mark that is not closed."""
_BLOCK_BYTES = 2**24
"""pyarrow parses this much at a time, and refuses rows that are longer."""


@dataclass(frozen=True)
class Table:
    """The cells of a table as text.

    Attributes:
        name: The name of its file or folder, for messages.
        columns: The cells of each column, by the column's name.
        files: For each row, the name of the file from which it was read.
        lines: For each row, its line in that file, counted from 1.
        decimal: The decimal sign: a comma if semicolons separate the cells, as in many European files.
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
        return Table(
            name=self.name,
            columns={name: [cells[row] for row in rows] for name, cells in self.columns.items()},
            files=[self.files[row] for row in rows],
            lines=[self.lines[row] for row in rows],
            decimal=self.decimal,
        )


def join_tables(name: str, tables: Sequence[Table]) -> Table:
    """Return one table with the rows of all tables.

    Raises:
        DataError: Their columns or decimal signs differ.
    """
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
    files = [file for table in tables for file in table.files]
    lines = [line for table in tables for line in table.lines]
    return Table(name, columns, files, lines, first.decimal)


def read_table(path: Path) -> Table:
    """Read a table whose cells may be any text. A column without a name is called ``Unnamed: N``, as pandas does.

    Raises:
        DataError: The file is unreadable or empty, two columns have one name, or a line has missing cells.
    """
    header, delimiter = read_header(path)
    header = [name or f"Unnamed: {index}" for index, name in enumerate(header)]
    require_names(path, header)

    cells, lines = _read_cells(path, header, delimiter)
    columns = {name: _list_texts(column) for name, column in zip(header, cells, strict=True)}
    if not lines:
        raise DataError(f"{path} holds no examples; give at least one line below the names of the columns.")

    decimal = "," if delimiter == ";" else "."
    return Table(path.name, columns, files=[path.name] * len(lines), lines=lines, decimal=decimal)


def write_table(table: Table, path: Path) -> None:
    """Write a table as a file that :func:`read_table` reads as the same table."""
    with path.open("w", newline="", encoding="utf-8") as file:
        writer = csv.writer(file, delimiter=";" if table.decimal == "," else ",", lineterminator="\n")
        writer.writerows([list(table.columns), *zip(*table.columns.values(), strict=True)])


def read_header(path: Path) -> tuple[list[str], str]:
    """Return the names of the columns, and the character that separates cells.

    Raises:
        DataError: The file is missing, unreadable or not UTF-8.
    """
    if not path.is_file():
        raise DataError(f"There is no file {path}; check the path.")

    try:
        with path.open(newline="", encoding="utf-8-sig") as file:
            first_line = file.readline()
            # The delimiter is the character that splits the first line into the most cells.
            delimiter = max(
                _DELIMITERS, key=lambda candidate: len(next(csv.reader([first_line], delimiter=candidate), []))
            )
            file.seek(0)
            return [name.strip() for name in next(csv.reader(file, delimiter=delimiter), [])], delimiter
    except (OSError, UnicodeDecodeError, csv.Error) as error:
        raise _build_unreadable(path, error) from error


def _read_cells(path: Path, header: Sequence[str], delimiter: str) -> tuple[list[Any], list[int]]:
    """Return the cells below the header as one Arrow array of strings per column, and the line of each row.

    Empty lines are skipped.
    """
    import pyarrow.compute  # noqa: PLC0415 - services that read no data do not need it
    import pyarrow.csv  # noqa: PLC0415

    if not header:
        raise DataError(
            f"{path} holds no examples, or begins with an empty line; its first line must name the columns."
        )

    ragged_rows = []

    def skip_ragged(row: Any) -> str:
        ragged_rows.append(row)
        return "skip"

    try:
        content = path.read_bytes()
        content.decode()  # pyarrow's error for other encodings cannot be told from its other errors
        table = pyarrow.csv.read_csv(
            pyarrow.BufferReader(content),
            # With threads, pyarrow does not know the number of a ragged row.
            pyarrow.csv.ReadOptions(column_names=header, use_threads=False, block_size=_BLOCK_BYTES),
            pyarrow.csv.ParseOptions(delimiter=delimiter, newlines_in_values=True, invalid_row_handler=skip_ragged),
            pyarrow.csv.ConvertOptions(column_types=dict.fromkeys(header, pyarrow.string())),
        )
    except (OSError, UnicodeDecodeError, pyarrow.ArrowException) as error:
        raise _build_unreadable(path, error) from error

    # Messages name lines of the file, and a row spans several lines if its cells contain line breaks.
    line_breaks = np.zeros(len(table), np.int64)
    if b'"' in content:  # only quoted cells can contain line breaks
        for column in table.columns:
            line_breaks += pyarrow.compute.count_substring_regex(column, r"\r\n|\r|\n").to_numpy()
    if ragged_rows:
        row = ragged_rows[0]
        # Only the rows before the ragged one decide where it begins, so its own line breaks count as 0.
        line = _find_lines(content, [*line_breaks[: row.number - 1], 0])[-1]
        raise DataError(f"Line {line} of {path} has {row.actual_columns} values, but there are {len(header)} columns.")

    lines = _find_lines(content, line_breaks.tolist())
    for name, column in zip(header, table.columns, strict=True):
        too_long = np.flatnonzero(pyarrow.compute.binary_length(column).to_numpy() > _MAX_CELL_BYTES)
        if too_long.size:
            raise DataError(
                f"Line {lines[too_long[0]]} of {path} has more than {_MAX_CELL_BYTES} bytes in column {name!r}; "
                "close its quotation mark, or shorten it."
            )
    return table.slice(1).columns, lines[1:]  # without the header


def _find_lines(content: bytes, breaks: Sequence[int]) -> list[int]:
    """Return the line on which each row begins, from 1. ``breaks`` counts the line breaks inside each row's cells."""
    is_empty = [not line for line in content.splitlines()]

    lines = []
    index = 0
    for count in breaks:
        while is_empty[index]:
            index += 1
        lines.append(index + 1)
        index += 1 + count
    return lines


def _list_texts(column: Any) -> list[str]:
    """Return the cells of an Arrow array without surrounding spaces. Equal cells share one object, to save memory."""
    encoded = column.combine_chunks().dictionary_encode()
    texts = [text.strip() for text in encoded.dictionary.to_pylist()]
    return [texts[index] for index in encoded.indices.to_numpy().tolist()]


def _build_unreadable(path: Path, error: Exception) -> DataError:
    if isinstance(error, UnicodeDecodeError):
        return DataError(f"Cannot read {path} as a table: it is not UTF-8 text; save it as CSV with UTF-8.")
    return DataError(f"Cannot read {path} as a table: {error}.")


def require_names(path: Path, header: Sequence[str]) -> None:
    """Check that each column has a unique name.

    Raises:
        DataError: A name is missing or repeated. The message counts columns from 1.
    """
    for index, name in enumerate(header, 1):
        if not name:
            raise DataError(
                f"Column {index} of {path} has no name. If it holds row numbers, as pandas and R write them, remove "
                "it; otherwise name it."
            )
        first_index = header.index(name) + 1
        if first_index < index:
            raise DataError(
                f"Columns {first_index} and {index} of {path} are both called {name!r}; rename or remove one of them."
            )


def is_row_number_column(name: str, column: npt.NDArray[np.float64]) -> bool:
    """Return whether a column only numbers the rows: it counts up, or is a key or an index by its name."""
    if len(column) < _FEW_ROWS:
        return False

    is_whole = bool(np.all(column == np.floor(column)))
    is_key = _NUMBERING.fullmatch(name) is not None and len(np.unique(column)) == len(column)
    is_index = _INDEX.fullmatch(name) is not None
    return (is_whole and (is_key or is_index)) or bool(np.all(np.diff(column) == 1))


def require_no_row_numbers(path: Path, header: Sequence[str], table: npt.NDArray[np.float64], label: str) -> None:
    """Check that no column contains row numbers. From these, a model would learn an example's position in the file.

    A table with a single feature is not checked.

    Args:
        path: The file, for the message.
        header: The names of the columns.
        table: The numbers, of shape (N, columns).
        label: The column to predict, which is not checked.

    Raises:
        DataError: A feature numbers the rows.
    """
    if len(header) < 3:  # the label and a single feature
        return
    for name, column in zip(header, table.T, strict=True):
        if name != label and is_row_number_column(name, column):
            raise DataError(
                f"The column {name!r} of {path} numbers the rows ({column[0]:g}, {column[1]:g}, {column[2]:g} ...) "
                "and would be learnt as a feature; remove it. If it is a real feature, give the data as .npz."
            )


def read_csv(path: Path, label: str = "label") -> Examples:
    """Read a table of numbers. The first line names the columns; ``label`` is the column to predict.

    Raises:
        DataError: The file is unreadable, lacks the label, has a column of row numbers, or has a cell that is not a
            finite number.
    """
    header, delimiter = read_header(path)
    if label not in header:
        raise DataError(
            f"{path} has no column {label!r}{suggest(label, header)} Its first line should name the columns, "
            f"but is {', '.join(header[:4])!r}."
        )
    require_names(path, header)

    cells, lines = _read_cells(path, header, delimiter)
    table = np.column_stack(
        [_parse_numbers(path, name, column, lines) for name, column in zip(header, cells, strict=True)]
    )
    require_no_row_numbers(path, header, table, label)

    label_index = header.index(label)
    return Examples(
        np.delete(table, label_index, axis=1).astype(np.float32),
        normalise_labels(np.ascontiguousarray(table[:, label_index])),
    )


def _parse_numbers(path: Path, name: str, column: Any, lines: Sequence[int]) -> npt.NDArray[np.float64]:
    """Return the numbers in an Arrow array of strings, or raise DataError with the line of the first wrong cell."""
    with suppress(ValueError):
        numbers: npt.NDArray[np.float64] = column.cast("float64").to_numpy()
        if np.all(np.abs(numbers) <= _LARGEST):
            return numbers

    # pyarrow does not say which cell is wrong, and also refuses numbers with spaces around them.
    values = []
    for line, text in zip(lines, column.to_pylist(), strict=True):
        try:
            values.append(float(text))
        except ValueError:
            raise DataError(f"Line {line} of {path} has {text!r} in column {name!r}, not a number.") from None
        if not abs(values[-1]) <= _LARGEST:
            raise DataError(
                f"Line {line} of {path} has {text.strip()!r} in column {name!r}, which is not finite; fill it in, or "
                "remove the line."
            )
    return np.array(values, np.float64)


def normalise_labels(labels: npt.NDArray[Any]) -> npt.NDArray[Any]:
    """Return whole numbers as int64 (classes) and others as float32 (targets of a regression)."""
    if labels.dtype.kind in "iub":
        return labels.astype(np.int64, copy=False)
    with np.errstate(invalid="ignore", over="ignore"):
        whole = labels.astype(np.int64)
        return whole if np.array_equal(whole, labels) else labels.astype(np.float32)
