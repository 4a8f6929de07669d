"""Hold tables in memory, and read them from text files in any usual encoding and dialect.

Python's ``csv.Sniffer`` names the delimiter, and pyarrow splits the file into cells, which stay
text. What a cell means is decided by FLoBC, because the genesis holds a digest of the encoding, and that must not
depend on how a version of a library guesses types.
"""

import csv
import io
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from statistics import median_low
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError
from flobc.learning.data.cells import Cells, FileCells, import_arrow
from flobc.learning.data.code_pages import convert_to_utf8
from flobc.learning.data.number_forms import FEWEST_FRACTIONS, LARGEST, NumberForm, find_shown_signs, parse_numbers
from flobc.learning.task_api.task import Examples, Indices
from flobc.text.did_you_mean import suggest

_DELIMITERS = ",;\t|"
_TITLE = re.compile(r"\Asep=.\n|\A([^,;\t|\n]*\n){0,9}\n")
_HEAD_BYTES = 2**18
_SNIFFED = 2**15
"""Characters. The sniffer's time grows with the square of this."""
HEAD_ROWS = 200
"""The form of a file is taken from this many rows at its beginning."""
_NUMBERING = re.compile(r"unnamed: ?\d+|(.*[ _.-])?(id|index|row|row ?number|nr|no)", re.IGNORECASE)
"""Usual column names that only number the rows."""
_INDEX = re.compile(r"unnamed: ?0|__index_level_\d+__", re.IGNORECASE)
"""Names that pandas gives to row numbers in ``.csv`` and Parquet files. After ``concat``, some numbers occur twice."""
_FEW_ROWS = 10
"""Smaller tables are not checked for row numbers, because a real feature may count up by chance."""
_MAX_CELL_BYTES = 131_072
"""A longer cell is most likely the rest of the file after a quotation mark that is not closed."""
_BLOCK_BYTES = 2**21
"""pyarrow parses this much at a time, and refuses rows that are longer. A wide table gets more."""
_BLOCK_BYTES_PER_COLUMN = 2**12


@dataclass(init=False)
class Table:
    """The cells of a table as text.

    Attributes:
        name: The name of its file or folder, for messages.
        columns: The cells of each column, by the column's name.
        files: For each row, the name of the file from which it was read.
        lines: For each row, its line in that file, counted from 1.
        notes: Sentences about how the files were read.
        warnings: Sentences about what of the files was left out.
    """

    name: str
    columns: Mapping[str, Cells]
    files: Cells
    lines: Indices
    notes: tuple[str, ...]
    warnings: tuple[str, ...]

    def __init__(
        self,
        name: str,
        columns: Mapping[str, Sequence[str]],
        files: Sequence[str],
        lines: Sequence[int] | Indices,
        notes: Sequence[str] = (),
        warnings: Sequence[str] = (),
    ) -> None:
        self.name = name
        self.columns = {column: Cells.from_texts(cells) for column, cells in columns.items()}
        self.files = Cells.from_texts(files)
        self.lines = np.asarray(lines, np.int64)
        self.notes = tuple(notes)
        self.warnings = tuple(warnings)

    def __len__(self) -> int:
        return len(self.lines)

    def locate(self, row: int) -> str:
        """Return the place of a row, to begin a message with."""
        return f"Line {self.lines[row]} of {self.files[row]}"

    def select(self, rows: Sequence[int] | Indices) -> Table:
        """Return a table with these rows only, in this order."""
        indices = np.asarray(rows, np.int64)
        columns = {name: cells.select(indices) for name, cells in self.columns.items()}
        return Table(self.name, columns, self.files.select(indices), self.lines[indices], self.notes, self.warnings)


def join_tables(name: str, tables: Sequence[Table]) -> Table:
    """Return one table with the rows of all tables.

    Raises:
        DataError: Their columns differ.
    """
    first = tables[0]
    for table in tables[1:]:
        for one, other in ((table, first), (first, table)):
            missing = sorted(set(other.columns) - set(one.columns))
            if missing:
                raise DataError(
                    f"{one.name} has no column {missing[0]!r}, but {other.name} has; all files need the same columns."
                )

    return Table(
        name,
        {column: Cells.join([table.columns[column] for table in tables]) for column in first.columns},
        Cells.join([table.files for table in tables]),
        np.concatenate([table.lines for table in tables]),
        [note for table in tables for note in table.notes],
        [warning for table in tables for warning in table.warnings],
    )


def read_table(path: Path) -> Table:
    """Read a table whose cells may be any text. A column without a name is called ``Unnamed: N``, as pandas does.

    Raises:
        DataError: The file is unreadable or empty, two columns have one name, or a line has missing cells.
    """
    text = read_text(path)
    header = name_columns(path, text.header)
    columns, lines = read_cells(path, text, header)
    return build_file_table(path, dict(zip(header, columns, strict=True)), lines, text.delimiter, text.notes)


def find_header(rows: Sequence[Sequence[str]]) -> int:
    """Return which of a file's first rows names the columns: the first that is nearly as full as a typical row.

    Examples:
        >>> find_header([["Ward 3", "", ""], [], ["", "age", "sex"], ["0", "54", "f"], ["1", "61", "m"]])
        2
    """
    # The first cell always counts, because pandas and R give no name to their row numbers.
    sizes = [1 + sum(map(bool, row[1:])) if any(row) else 0 for row in rows]
    typical = median_low([size for size in sizes if size] or [0])
    return next((index for index, size in enumerate(sizes) if 3 * size > 2 * typical), 0)


def name_columns(path: Path, header: Sequence[str]) -> list[str]:
    """Return a name for each column.

    Raises:
        DataError: Two columns have one name.
    """
    names = [name or f"Unnamed: {index}" for index, name in enumerate(header)]
    require_names(path, names)
    return names


def build_file_table(
    path: Path, columns: Mapping[str, Any], lines: Indices, delimiter: str, notes: Sequence[str]
) -> Table:
    """Return the table of one file, without the empty rows that spreadsheets leave at the end.

    Args:
        path: The file.
        columns: A chunked Arrow array of strings for each column, by its name.
        lines: The line of each row.
        delimiter: The character between the cells.
        notes: Sentences about how the file was read.

    Raises:
        DataError: There is no row.
    """
    num_rows = len(lines)
    while num_rows and len(columns) > 1 and not any(texts[num_rows - 1].as_py() for texts in columns.values()):
        num_rows -= 1
    if not num_rows:
        raise DataError(f"{path} holds no examples; give at least one line below the names of the columns.")

    shown: frozenset[str] = frozenset()
    for texts in columns.values():
        shown |= _find_decimal_signs(texts, delimiter)
    form = NumberForm(delimiter, shown)

    cells = {name: Cells([FileCells(texts.slice(0, num_rows), form)]) for name, texts in columns.items()}
    files = Cells.repeat(path.name, num_rows)
    return Table(path.name, cells, files, lines[:num_rows], notes)


def _find_decimal_signs(texts: Any, delimiter: str) -> frozenset[str]:
    """Return the decimal signs that a column's first cells show, if there are enough to be sure that they are such."""
    cells = {cell for cell in texts.slice(0, HEAD_ROWS).to_pylist() if "," in cell or "." in cell}
    if len(cells) < FEWEST_FRACTIONS:
        return find_shown_signs(cells) & {NumberForm(delimiter).usual}
    return frozenset() if np.isnan(parse_numbers(cells, ",")).any() else find_shown_signs(cells)


def write_table(table: Table, path: Path) -> None:
    """Write a table as a file that :func:`read_table` reads as the same table."""
    has_commas = any("," in file.form.signs for cells in table.columns.values() for file in cells.files)
    with path.open("w", newline="", encoding="utf-8") as file:
        writer = csv.writer(file, delimiter=";" if has_commas else ",", lineterminator="\n")
        writer.writerows([list(table.columns), *zip(*table.columns.values(), strict=True)])


class Text(NamedTuple):
    """A file in UTF-8, from its ``header`` on. ``num_skipped`` lines were above that."""

    content: bytes
    delimiter: str
    header: list[str]
    num_skipped: int
    notes: list[str]


def read_text(path: Path, content: bytes | None = None) -> Text:
    """Return the text of a file, or of its ``content`` if that has been read already."""
    if content is None and not path.is_file():
        raise DataError(f"There is no file {path}; check the path.")

    try:
        content, encoding = convert_to_utf8(path, path.read_bytes() if content is None else content)
        end = content.find(b"\n", _HEAD_BYTES)
        head = io.StringIO(content[: end if end > 0 else None].decode(), newline=None).read()
        delimiter = _sniff_delimiter(head)

        reader = csv.reader(io.StringIO(head), delimiter=delimiter)
        rows: list[tuple[list[str], int]] = [([], 0)]  # each with its last line
        with suppress(csv.Error):  # a cell is too long, which is reported later with its line
            rows += (([cell.strip() for cell in row], reader.line_num) for row in islice(reader, HEAD_ROWS))
    except UnicodeError as error:
        raise DataError(
            f"Cannot read {path} as a table: it is no text, or has an unusual encoding; save it as CSV with UTF-8."
        ) from error
    except OSError as error:
        raise DataError(f"Cannot read {path} as a table: {error}.") from error

    index = find_header([row for row, _ in rows])
    num_skipped = rows[index - 1][1] if index else 0
    notes = [] if encoding.lower().startswith("utf") else [f"{path.name} is read as {encoding}"]
    if num_skipped:
        notes.append(f"the columns of {path.name} are named in line {num_skipped + 1}")
        content = re.split(rb"\r\n?|\n", content, maxsplit=num_skipped)[-1]
    return Text(content, delimiter, rows[index][0], num_skipped, notes)


def _sniff_delimiter(head: str) -> str:
    lines = _TITLE.sub("", head).split("\n")[:HEAD_ROWS]
    # Free text misleads the sniffer, so it chooses among the characters of the first line, unless that may be a title.
    candidates = "".join(delimiter for delimiter in _DELIMITERS if delimiter in lines[0])
    may_be_title = not candidates or not all(lines[1:2])
    try:
        return csv.Sniffer().sniff("\n".join(lines)[:_SNIFFED], _DELIMITERS if may_be_title else candidates).delimiter
    except csv.Error:  # there is one column, or lines of different lengths, which are reported later
        return max(_DELIMITERS, key=lines[0].count)


def read_cells(path: Path, text: Text, header: Sequence[str]) -> tuple[list[Any], Indices]:
    """Return the cells below the header as one Arrow array of strings per column, and the line of each row.

    Empty lines are skipped.
    """
    import pyarrow.compute  # noqa: PLC0415 - services that read no data do not need it
    import pyarrow.csv  # noqa: PLC0415

    if not header:
        raise DataError(f"{path} holds no examples; its first line must name the columns.")

    ragged_rows: dict[bytes, int] = {}

    def skip_ragged(row: Any) -> str:
        ragged_rows[row.text.encode()] = row.actual_columns
        return "error" if len(ragged_rows) > HEAD_ROWS else "skip"

    content = text.content
    # Arrow's threads must get no object of Python. One that they free while the interpreter exits makes it hang.
    buffer = pyarrow.allocate_buffer(len(content))
    pyarrow.FixedSizeBufferWriter(buffer).write(content)
    block_bytes = max(_BLOCK_BYTES, _BLOCK_BYTES_PER_COLUMN * len(header))

    def parse(on_ragged: Callable[[Any], str] | None) -> Any:
        return pyarrow.csv.read_csv(
            pyarrow.BufferReader(buffer),
            pyarrow.csv.ReadOptions(column_names=header, block_size=block_bytes, use_threads=on_ragged is None),
            pyarrow.csv.ParseOptions(
                delimiter=text.delimiter, newlines_in_values=b'"' in content, invalid_row_handler=on_ragged
            ),
            pyarrow.csv.ConvertOptions(column_types=dict.fromkeys(header, pyarrow.string()), check_utf8=False),
        )

    try:
        try:
            table = parse(None)
        except pyarrow.ArrowInvalid:
            table = parse(skip_ragged)
    except pyarrow.ArrowException as error:
        _require_no_ragged(path, text, ragged_rows)
        raise DataError(
            f"Cannot read {path} as a table ({error}); check that each quotation mark is closed."
        ) from error
    _require_no_ragged(path, text, ragged_rows)

    lines = text.num_skipped + _find_lines(content, table, {b"", *ragged_rows})
    for name, column in zip(header, table.columns, strict=True):
        lengths = pyarrow.compute.binary_length(column)
        if pyarrow.compute.max(lengths).as_py() > _MAX_CELL_BYTES:
            line = lines[np.argmax(lengths.to_numpy() > _MAX_CELL_BYTES)]
            raise DataError(
                f"Line {line} of {path} has more than {_MAX_CELL_BYTES} bytes in column {name!r}; "
                "close its quotation mark, or shorten it."
            )
    return table.slice(1).columns, lines[1:]  # without the header


def _require_no_ragged(path: Path, text: Text, ragged_rows: Mapping[bytes, int]) -> None:
    """Check that only blank lines have another number of cells than the header. ``ragged_rows`` has these numbers."""
    sizes = {row.splitlines()[0]: size for row, size in ragged_rows.items() if row.strip()}
    if sizes:
        lines = enumerate(text.content.splitlines(), text.num_skipped + 1)
        number, line = next((number, line) for number, line in lines if line in sizes)
        raise DataError(
            f"Line {number} of {path} has {sizes[line]} values, but there are {len(text.header)} columns; correct or "
            f"remove {line[:40].decode(errors='replace')!r}."
        )


def _find_lines(content: bytes, table: Any, skipped: set[bytes]) -> Indices:
    """Return the line on which each row begins, from 1. A row spans several lines if its cells contain line breaks."""
    codes = np.frombuffer(content, np.uint8)  # NumPy counts several times as fast as ``bytes.count``
    num_breaks = sum(
        np.count_nonzero(part == ord("\n")) for part in np.array_split(codes, 1 + len(codes) // _HEAD_BYTES)
    )
    if num_breaks + (not content.endswith(b"\n")) == len(table):
        return np.arange(1, len(table) + 1)

    breaks = np.zeros(len(table), np.int64)
    if b'"' in content:  # only quoted cells can contain line breaks
        for column in table.columns:
            breaks += import_arrow().compute.count_substring_regex(column, r"\r\n|\r|\n").to_numpy()
    is_skipped = [line in skipped for line in content.splitlines()]

    lines = []
    index = 0
    for count in breaks.tolist():
        while is_skipped[index]:
            index += 1
        lines.append(index + 1)
        index += 1 + count
    return np.array(lines)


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

    if column[1] - column[0] == 1 and np.all(np.diff(column) == 1):
        return True
    is_key = _NUMBERING.fullmatch(name) is not None and len(np.unique(column)) == len(column)
    is_index = _INDEX.fullmatch(name) is not None
    return (is_key or is_index) and bool(np.all(column == np.floor(column)))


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
    text = read_text(path)
    header = text.header
    if label not in header:
        raise DataError(
            f"{path} has no column {label!r}{suggest(label, header)} Its first line should name the columns, "
            f"but is {', '.join(header[:4])!r}."
        )
    require_names(path, header)

    cells, lines = read_cells(path, text, header)
    table = np.column_stack(
        [_parse_numbers(path, name, column, lines) for name, column in zip(header, cells, strict=True)]
    )
    require_no_row_numbers(path, header, table, label)

    label_index = header.index(label)
    return Examples(
        np.delete(table, label_index, axis=1).astype(np.float32),
        normalise_labels(np.ascontiguousarray(table[:, label_index])),
    )


def _parse_numbers(path: Path, name: str, column: Any, lines: Indices) -> npt.NDArray[np.float64]:
    """Return the numbers in an Arrow array of strings, or raise DataError with the line of the first wrong cell."""
    with suppress(ValueError):
        numbers: npt.NDArray[np.float64] = column.cast("float64").to_numpy()
        if np.all(np.abs(numbers) <= LARGEST):
            return numbers

    # pyarrow does not say which cell is wrong, and also refuses numbers with spaces around them.
    values = []
    for line, text in zip(lines, column.to_pylist(), strict=True):
        try:
            values.append(float(text))
        except ValueError:
            raise DataError(f"Line {line} of {path} has {text!r} in column {name!r}, not a number.") from None
        if not abs(values[-1]) <= LARGEST:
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
