"""Turn values that have types, such as those of a data frame or of Parquet, into the cells of a table.

A library that reads a file changes its texts: ``true`` becomes ``True``, and the code ``01`` becomes 1. So a flag or a
number in a category gets the schema's spelling back.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from decimal import Decimal
from typing import Any

import numpy as np

from flobc.errors import DataError
from flobc.learning.data.cells import Cells, FileCells, import_arrow
from flobc.learning.data.column_encoding import Column
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.number_forms import NumberForm, parse_number
from flobc.learning.data.parquet_and_arrow import flatten_columns, show_value
from flobc.learning.data.table_encoding import TableEncoding
from flobc.learning.data.table_files import fold_name

MEMORY = "the input"
"""What messages call rows that come from no file."""
_POINT = NumberForm(shown=frozenset("."))
"""The number 1.125 stays what it is, even if the schema says that files have a decimal comma."""
_EITHER = NumberForm(shown=frozenset(".,"))
"""Texts may come from any site's file, so their column or the schema must settle what ``1.250`` means."""


def list_columns(rows: Any) -> Mapping[str, Any]:
    """Return the columns of a data frame, an Arrow table, a dictionary of columns, one row, or a list of rows.

    Raises:
        DataError: It is none of these, or the columns have different lengths or the same name.
    """
    if isinstance(rows, Iterator):  # such as ``csv.DictReader``
        rows = list(rows)

    if hasattr(rows, "items"):  # pandas too: Arrow refuses its columns that have both numbers and texts
        pairs = [(str(name), column) for name, column in rows.items()]
        if not any(is_column(column) for _, column in pairs):  # one row
            pairs = [(name, [value]) for name, value in pairs]
    elif hasattr(rows, "__arrow_c_stream__"):
        table = import_arrow().table(rows)
        _require_different(table.column_names)
        return flatten_columns(table)
    elif isinstance(rows, Sequence) and all(isinstance(row, Mapping) for row in rows):
        names = dict.fromkeys(name for row in rows for name in row)
        pairs = [(str(name), [row.get(name) for row in rows]) for name in names]
    else:
        raise DataError(
            "The model finds its columns by name; give it a data frame, an Arrow table, dictionaries, or a path."
        )

    _require_different([name for name, _ in pairs])
    for name, column in pairs:
        if not is_column(column) or len(column) != len(pairs[0][1]):
            raise DataError(f"The columns {pairs[0][0]!r} and {name!r} differ in length; give each a value per row.")
    return dict(pairs)


def is_column(value: object) -> bool:
    """Return whether a value holds the cells of several rows."""
    return not isinstance(value, (str, bytes)) and hasattr(value, "__len__")


def _require_different(names: Sequence[str]) -> None:
    if len(set(names)) < len(names):
        raise DataError(f"Several columns are called {max(names, key=names.count)!r}; rename or remove all but one.")


def build_typed_table(name: str, columns: Mapping[str, Any], schema: TableEncoding, first_row: int = 1) -> Table:
    """Return columns of equal length as a table.

    Args:
        name: The table's name, for messages.
        columns: Lists, or arrays of NumPy, pandas or Arrow.
        schema: Says how categories are spelt.
        first_row: The number that messages give to the first row.
    """
    entries = {fold_name(each): column for column in schema.columns for each in (column.name, *column.aliases)}
    cells = {key: _build_cells(values, entries.get(fold_name(key))) for key, values in columns.items()}
    num_rows = len(next(iter(cells.values()), ()))
    return Table(name, cells, Cells.repeat(name, num_rows), first_row + np.arange(num_rows))


def _build_cells(values: Any, column: Column | None) -> Cells:
    arrow = import_arrow()
    # A standardised column looks like one that was never fitted, whose mean settles nothing.
    is_standard = column is not None and (column.mean, column.scale) == (0, 1)
    text_form = replace(_EITHER, declared=".") if is_standard else _EITHER
    if str(getattr(values, "dtype", "object")) not in ("object", "category"):
        values = arrow.array(values, from_pandas=True)
    if isinstance(values, arrow.Array):
        values = arrow.chunked_array([values])

    if isinstance(values, arrow.ChunkedArray):
        texts = arrow.chunked_array([_spell_array(column, chunk).fill_null("") for chunk in values.chunks], "string")
        is_fraction = arrow.types.is_floating(values.type) or arrow.types.is_decimal(values.type)
        return Cells([FileCells(texts, _POINT if is_fraction else text_form)])

    values = list(values)
    has_fractions = any(isinstance(value, float | np.floating | Decimal) for value in values if not is_nan(value))
    return Cells.from_texts([spell_value(column, value) for value in values], _POINT if has_fractions else text_form)


def _spell_array(column: Column | None, values: Any) -> Any:
    """Like :func:`spell_value`, for an Arrow array. Python sees only distinct values, and no quantities or texts."""
    arrow = import_arrow()
    types = arrow.types
    kind = values.type
    if types.is_dictionary(kind):
        return _spell_array(column, values.dictionary).take(values.indices)

    is_text = types.is_string(kind) or types.is_large_string(kind) or types.is_string_view(kind)
    is_number = types.is_integer(kind) or types.is_floating(kind) or types.is_decimal(kind)
    if is_text or (is_number and (column is None or column.kind != "category")):
        return values.cast(arrow.string())

    has_few = types.is_primitive(kind) and not types.is_null(kind)
    distinct = values.unique() if has_few else values
    texts = arrow.array([spell_value(column, value) for value in distinct.to_pylist()], arrow.string())
    return texts.take(arrow.compute.index_in(values, distinct)) if has_few else texts


def is_nan(value: object) -> bool:
    """Return whether a value is the missing number of pandas and NumPy."""
    return isinstance(value, float | np.floating) and bool(np.isnan(value))


def spell_value(column: Column | None, value: Any) -> str:
    """Return the text that a file would have for a value of this column.

    Examples:
        >>> ward = Column("ward", "category", values=("01", "02"))
        >>> spell_value(ward, 2.0), spell_value(ward, 3), spell_value(ward, None)
        ('02', '3', '')
    """
    if isinstance(value, np.datetime64):
        value = value.astype("datetime64[us]")
    if isinstance(value, np.floating):
        value = float(str(value))  # as a float64, the float32 99.9 would be 99.9000015
    value = value.item() if isinstance(value, np.generic) else value
    text = show_value(value)
    if column is None or not isinstance(value, int | float):
        return text
    if column.kind != "category":
        return str(int(value)) if isinstance(value, bool) and column.kind == "number" else text

    known = (*column.values, *dict(column.codes))
    matches = [each for each in known if each.casefold() == text.casefold()]
    matches = matches or [each for each in known if parse_number(each, ".,") == value]
    return matches[0] if len(matches) == 1 else text
