"""Read tables of any length block by block, so that the memory does not grow with the rows.

Theory of operation: a file's cells decide together how its numbers and dates are written, and a block may lack the
cells that show it. So a *sample* of the file's rows is read with each block. A file is read twice, first for the
sample. A stream can be read only once, so its first block gives the sample. If a block changes what the sample's cells
mean, earlier blocks were misread, and reading fails.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import chain
from math import ceil
from pathlib import Path
from typing import BinaryIO, NamedTuple

import numpy as np

from flobc.errors import DataError
from flobc.learning.data.cells import Cells, FileCells, import_arrow
from flobc.learning.data.column_encoding import ParsedColumn, parse_column
from flobc.learning.data.csv_blocks import read_csv_blocks
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.data_files import list_tables
from flobc.learning.data.parquet_and_arrow import is_arrow, iterate_arrow, read_any_table
from flobc.learning.data.summary_rows import drop_summaries
from flobc.learning.data.table_encoding import TableEncoding
from flobc.learning.data.table_files import apply_schema, unite_tables
from flobc.learning.data.typed_tables import build_typed_table
from flobc.learning.data.workbooks import WORKBOOKS
from flobc.learning.task_api.task import Indices

BLOCK_BYTES = 2**23
"""A block needs about twenty times this much memory. With smaller ones, the sample takes much of the time."""
_SAMPLE_ROWS = 1000
_SAMPLED_PER_BLOCK = 500
"""The sample is drawn from this many rows of each block, because parsing all rows twice takes a quarter longer."""


class Block(NamedTuple):
    """Some ``rows`` of one file. The first block of each file also has a ``sample``, which stands for all its rows."""

    rows: Table
    sample: Table | None


def read_blocks(path: Path, schema: TableEncoding) -> Iterator[Block]:
    """Yield the rows of a table, or of all tables in a folder, with the names and codes of a schema.

    All blocks have the same columns. With several files, the first column names each row's file.

    Raises:
        DataError: There is no table, one is damaged, or their columns differ.
    """
    files = list_tables(path)
    if len(files) == 1:
        yield from _read_file(files[0], schema, ())
        return

    beginnings = [
        _copy_rows([(next(_read_raw(file, schema, _SAMPLED_PER_BLOCK)), np.zeros(1, np.int64))]) for file in files
    ]
    united = unite_tables(path.name, beginnings, schema)
    files = [file for file in files if file.name in united.files.values]
    file_column = "source file" if "file" in united.columns else "file"
    warnings = united.warnings
    for file in files:
        for rows, sample in _read_file(file, schema, list(united.columns)):
            columns = {file_column: rows.files} if len(files) > 1 else {}
            columns |= {name: rows.columns[name] for name in united.columns}
            yield Block(replace(rows, columns=columns, warnings=(*warnings, *rows.warnings)), sample)
            warnings = ()


def read_stream(stream: BinaryIO, name: str, schema: TableEncoding) -> Iterator[Block]:
    """Yield the rows of CSV text as they arrive, with the names and codes of a schema.

    Raises:
        DataError: The text is no table.
    """
    tables = read_csv_blocks(stream, Path(name), BLOCK_BYTES)
    first = next(tables)
    sample = _draw_sample([first])
    return _read_with_sample(chain([first], tables), sample, schema, ())


def _read_file(path: Path, schema: TableEncoding, names: Sequence[str]) -> Iterator[Block]:
    if path.suffix.lower() in WORKBOOKS or (not is_arrow(path) and path.stat().st_size <= BLOCK_BYTES):
        table = apply_schema(read_any_table(path), schema, names)
        return iter([Block(table, table)])

    sample = _draw_sample(_read_raw(path, schema, _SAMPLED_PER_BLOCK))
    blocks = _read_with_sample(_read_raw(path, schema), sample, schema, names)
    return blocks if is_arrow(path) else _drop_last_summaries(blocks)


def _drop_last_summaries(blocks: Iterator[Block]) -> Iterator[Block]:
    """Yield a file's blocks without its totals. The edge of any other block is in the middle of the examples."""
    last = next(blocks)
    for block in blocks:
        yield last
        last = block
    yield last._replace(rows=drop_summaries(last.rows))


def _read_raw(path: Path, schema: TableEncoding, first_rows: int | None = None) -> Iterator[Table]:
    """Yield a file's blocks, or about the ``first_rows`` of each, with the cells as they are written."""
    if path.suffix.lower() in WORKBOOKS:  # its format has no blocks, and at most a million rows
        yield read_any_table(path)
    elif is_arrow(path):
        num_rows = 0
        for columns in iterate_arrow(path, BLOCK_BYTES):
            kept = {name: column.slice(0, first_rows) for name, column in columns.items()}
            yield build_typed_table(path.name, kept, schema, first_row=num_rows + 1)
            num_rows += len(next(iter(columns.values())))
        if not num_rows:
            raise DataError(f"{path} has no rows; check the path.")
    else:
        size_bytes = max(1, path.stat().st_size)
        with path.open("rb") as file:
            # Blocks of equal size, because a row of totals is not recognised among very few rows.
            yield from read_csv_blocks(file, path, ceil(size_bytes / ceil(size_bytes / BLOCK_BYTES)), first_rows)


def _draw_sample(tables: Iterable[Table]) -> Table:
    """Return rows at equal distances. Whenever they become too many, every other one is dropped."""
    sample = None
    distance = 1
    next_row = 0
    for table in tables:
        rows = np.arange(next_row, len(table), distance)
        next_row += len(rows) * distance - len(table)
        parts = [(table, rows)] if sample is None else [(sample, np.arange(len(sample))), (table, rows)]
        while sum(len(rows) for _, rows in parts) > 2 * _SAMPLE_ROWS:
            parts = [(part, rows[::2]) for part, rows in parts]
            distance *= 2
        sample = _copy_rows(parts)
    assert sample is not None  # each reader refuses a file without rows
    return sample


def _copy_rows(parts: Sequence[tuple[Table, Indices]]) -> Table:
    """Return some rows of a file's blocks as a table in the first block's form. A selection would keep all rows."""
    first = parts[0][0]
    columns = {}
    for name, cells in first.columns.items():
        chunks = [chunk for table, rows in parts for chunk in table.columns[name].texts.take(rows).chunks]
        columns[name] = Cells([FileCells(import_arrow().chunked_array(chunks, "string"), cells.files[0].form)])

    lines = np.concatenate([table.lines[rows] for table, rows in parts])
    return Table(first.name, columns, Cells.repeat(first.name, len(lines)), lines)


def _read_with_sample(
    tables: Iterable[Table], sample: Table, schema: TableEncoding, names: Sequence[str]
) -> Iterator[Block]:
    """Yield the blocks of one file, each read as if the sample's rows came before it."""
    first_readings: dict[str, ParsedColumn] | None = None
    for table in tables:
        joined = apply_schema(_prepend(sample, table), schema, names)
        rows = joined.select(np.arange(len(sample), len(joined)))

        sample_rows = joined.select(np.arange(len(sample)))
        readings = _parse_quantities(sample_rows, schema)
        for name, reading in (first_readings or {}).items():
            if not np.array_equal(reading.numbers, readings[name].numbers, equal_nan=True):
                raise DataError(
                    f"From line {table.lines[0]} on, {table.name} seems to write the column {name!r} in another form, "
                    "so earlier rows may be misread; write dates as 2024-12-31, and numbers as 1234.5."
                )

        if first_readings is None:
            first_readings = readings
            # A wrong cell is reported with its block, unless it is in a row of totals.
            wrong_rows = [row for reading in readings.values() for row in reading.wrong_rows]
            yield Block(rows, sample_rows.select(np.setdiff1d(np.arange(len(sample)), wrong_rows)))
        else:
            yield Block(rows, None)


def _prepend(sample: Table, table: Table) -> Table:
    if table.columns.keys() != sample.columns.keys():  # lists of numbers in Parquet, which become one column each
        raise DataError(f"{table.locate(0)} has other columns than earlier rows; give all lists the same length.")

    columns = {}
    for name, cells in sample.columns.items():
        texts = import_arrow().chunked_array([*cells.texts.chunks, *table.columns[name].texts.chunks])
        columns[name] = Cells([FileCells(texts, table.columns[name].files[0].form)])
    lines = np.concatenate([sample.lines, table.lines])
    return Table(table.name, columns, Cells.repeat(table.name, len(lines)), lines)


def _parse_quantities(table: Table, schema: TableEncoding) -> dict[str, ParsedColumn]:
    return {
        column.name: parse_column(column, table)
        for column in schema.columns
        if column.kind in ("number", "date") and column.name in table.columns
    }
