"""Read the files of several sites, each in its own form, and make them agree on names and codes."""

import re
import unicodedata
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np

from flobc.errors import DataError
from flobc.learning.data.cells import Cells
from flobc.learning.data.column_encoding import Column, describe_unclear_number
from flobc.learning.data.csv_tables import Table, join_tables
from flobc.learning.data.parquet_and_arrow import read_any_table
from flobc.learning.data.repeated_ids import names_persons
from flobc.learning.data.table_encoding import TableEncoding
from flobc.learning.data.workbooks import WORKBOOKS


def read_files(
    name: str,
    files: Sequence[Path],
    schema: TableEncoding | None = None,
    named: Iterable[str] = (),
    dropped: Sequence[str] = (),
) -> Table:
    """Return the rows of all files as one table.

    Args:
        name: The name of the file or folder, for messages.
        files: Tables of any kind.
        schema: The encoding that says how their columns are called and read, if there is one.
        named: The names of further columns that the user has given, such as the label.
        dropped: The names of columns that the model does not get. They are empty in the files that lack them.

    Raises:
        DataError: A file is damaged, or lacks a column that the others have and that is needed.
    """
    return unite_tables(name, map(read_any_table, files), schema, named, dropped)


def unite_tables(
    name: str,
    file_tables: Iterable[Table],
    schema: TableEncoding | None = None,
    named: Iterable[str] = (),
    dropped: Sequence[str] = (),
) -> Table:
    """Like :func:`read_files`, for the table of each file."""
    needed = list(filter(None, named))
    tables = [apply_schema(table, schema, [*needed, *dropped]) for table in file_tables]
    if schema is not None:
        needed += [schema.label.name, *schema.inputs, schema.group_by, schema.split_by]
        needed += [schema.time.name] if schema.time else []

    names = choose_spellings((column for table in tables for column in table.columns), needed)
    tables = [
        _rename(table, {names[column]: (column,) for column in table.columns if names[column] not in table.columns})
        for table in tables
    ]

    tables, warnings = _drop_other_workbooks(tables)
    for column in dropped:
        if not names_persons(column) and any(column in table.columns for table in tables):
            tables = [table if column in table.columns else _add_empty(table, column) for table in tables]
    shared, extra_warnings = _choose_columns(tables, needed, has_schema=schema is not None)
    tables = [replace(table, columns={column: table.columns[column] for column in shared}) for table in tables]
    table = join_tables(name, tables)
    columns = {column: _agree_on_accents(cells) for column, cells in table.columns.items()}
    return replace(table, columns=columns, warnings=(*table.warnings, *warnings, *extra_warnings))


def apply_schema(table: Table, schema: TableEncoding | None, named: Iterable[str] = ()) -> Table:
    """Return one file's table with the names and codes of a schema, and with the spelling of the ``named`` columns.

    Raises:
        DataError: Two columns could be the same one, or the schema does not settle what ``1.250`` means.
    """
    columns = () if schema is None else (schema.label.column, *schema.columns)
    names: dict[str, Sequence[str]] = {name: (name,) for name in named}
    table = _rename(table, names | {column.name: (column.name, *column.aliases) for column in columns})

    cells = dict(table.columns)
    for column in columns:
        if column.name in cells and (column.kind in ("number", "time") or column.decimal):
            cells[column.name] = _settle_decimal(column, table)
        if column.name in cells and (column.codes or not "".join(column.values).isascii()):
            cells[column.name] = _map_codes(column, cells[column.name])
    return replace(table, columns=cells)


def fold_name(name: str) -> str:
    """Return one spelling for ``Blood Pressure`` and ``blood_pressure``."""
    return re.sub(r"[\s_]+", " ", unicodedata.normalize("NFKC", name).casefold()).strip()


def choose_spellings(names: Iterable[str], preferred: Sequence[str] = ()) -> dict[str, str]:
    """Return the common spelling of each name: a preferred one, the most frequent one, or the one in small letters."""
    counts = Counter(names)
    ascending = sorted(counts, key=lambda name: (name in preferred, counts[name], name))
    chosen = {fold_name(name): name for name in ascending}
    return {name: chosen[fold_name(name)] for name in counts}


def _rename(table: Table, spellings: Mapping[str, Sequence[str]]) -> Table:
    """Give each name that the table lacks to the column that has one of its ``spellings``, in any letter case."""
    new_names: dict[str, str] = {}
    unclaimed = {column: fold_name(column) for column in table.columns if column not in spellings}
    for name in spellings:
        if name in table.columns:
            continue
        folded = set(map(fold_name, spellings[name]))
        matches = [column for column, plain in unclaimed.items() if plain in folded and column not in new_names]
        if len(matches) > 1:
            raise DataError(
                f"Both {matches[0]!r} and {matches[1]!r} in {table.name} could be the column {name!r}; rename one."
            )
        new_names |= dict.fromkeys(matches, name)
    return replace(table, columns={new_names.get(column, column): cells for column, cells in table.columns.items()})


def _drop_other_workbooks(tables: Sequence[Table]) -> tuple[list[Table], list[str]]:
    """Leave out a workbook beside other tables if it shares none of their columns, as a codebook does."""
    names = {column for table in tables if not table.name.lower().endswith(WORKBOOKS) for column in table.columns}
    others = [table.name for table in tables if names and names.isdisjoint(table.columns)]
    warnings = [f"Left out: {name}, which has none of the columns of the other files." for name in others]
    return [table for table in tables if table.name not in others], warnings


def _add_empty(table: Table, name: str) -> Table:
    return replace(table, columns={**table.columns, name: Cells.from_texts([""] * len(table))})


def _choose_columns(tables: Sequence[Table], needed: Sequence[str], *, has_schema: bool) -> tuple[list[str], list[str]]:
    """Return the columns that all tables have, and a warning about the others.

    Raises:
        DataError: A table lacks a column that is needed or identifies persons. Without a schema, also one that most
            tables have, or that it may have under another name.
    """
    counts = Counter(column for table in tables for column in table.columns)
    extras = {
        column: table
        for table in tables
        for column, cells in table.columns.items()
        if counts[column] < len(tables) and (column in needed or any(cells.values))
    }

    for column, owner in extras.items():
        for table in tables:
            if column in table.columns:
                continue
            own = [repr(other) for other in table.columns if other in extras and other not in owner.columns]
            is_expected = not has_schema and (own or 2 * counts[column] > len(tables))
            if column in needed or names_persons(column) or is_expected:
                instead = f"If it is called {' or '.join(own[:3])} there" if own else "If it has another name there"
                is_optional = column not in needed and not names_persons(column)
                raise DataError(
                    f"{table.name} has no column {column!r}, but {owner.name} has. {instead}, list that name in the "
                    'schema under "aliases" (`flobc docs data other-names-and-codes`)'
                    f"{'; or --drop it' if is_optional else ''}."
                )

    shown = ", ".join(f"{column!r} of {table.name}" for column, table in list(extras.items())[:10])
    warnings = [f"Left out, because not all files have it: the column {shown}."] if extras and not has_schema else []
    return [column for column in tables[0].columns if counts[column] == len(tables)], warnings


def _map_codes(column: Column, cells: Cells) -> Cells:
    """Return the cells with the values that their codes stand for, and with the schema's spelling of accents."""
    codes = {unicodedata.normalize(form, value): value for value in column.values for form in ("NFC", "NFD")}
    codes |= {value: value for value in column.values} | dict(column.codes)

    def read(cell: str) -> str:
        whole = re.sub(r"[.,]0+$", "", cell)  # a program writes 1.0 for the code 1 if any cell of the column is missing
        return codes.get(cell, codes[whole] if whole in dict(column.codes) else cell)

    return cells if all(read(cell) == cell for cell in cells.values) else cells.rewrite(read)


def _agree_on_accents(cells: Cells) -> Cells:
    """Return the cells with one spelling of accents, if they have two. Digests depend on a single one, so it stays."""
    compose = partial(unicodedata.normalize, "NFC")
    if cells.is_ascii() or len(set(map(compose, cells.values))) == len(cells.values):
        return cells
    return cells.rewrite(compose)


def _settle_decimal(column: Column, table: Table) -> Cells:
    """Return the cells of a column of numbers, with the decimal sign that the schema gives to unclear ones.

    The two readings of ``1.250`` differ by a factor of 1000, so a fitted schema settles it by its mean and scale.
    """
    cells = table.columns[column.name]
    if column.decimal:
        return cells.with_decimal(column.decimal)
    question = describe_unclear_number(table, column.name)
    if not question:
        return cells
    if (column.mean, column.scale) == (0, 1):
        raise DataError(question)

    def measure_distance(reading: Cells) -> float:
        size = np.sqrt(np.nanmean(reading.numbers**2))
        return float(abs(np.log(size / np.hypot(column.mean, column.scale))))

    return min(map(cells.with_decimal, ".,"), key=measure_distance)
