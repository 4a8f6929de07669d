"""Encode one row at a time, as a server must. A table spends a tenth of a millisecond on each column, however short.

Only an ordinary number or date is encoded here. Any other cell is encoded as a table, and the result is kept.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from decimal import Decimal
from functools import lru_cache
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.learning.data.column_encoding import HOURS, MAX_DEVIATIONS, Column, encode, encode_numbers, parse_hours
from flobc.learning.data.date_forms import UnclearDates, read_dates
from flobc.learning.data.number_forms import UNCLEAR, parse_number, parse_numbers
from flobc.learning.data.schema_checks import compare_with_schema
from flobc.learning.data.table_encoding import TableEncoding
from flobc.learning.data.table_files import apply_schema
from flobc.learning.data.typed_tables import MEMORY, build_typed_table, is_column, is_nan, spell_value

_KEPT_CELLS = 2**14
_NUMBERS = (float, int, np.floating, np.integer, Decimal)


class RowEncoder:
    """Gives a row the numbers that ``TableEncoding.encode`` gives it.

    Args:
        encoding: The encoding of a model that reads no text.
        warn: Called if a cell is unknown, missing or cut. It is not called again while that cell's result is kept.
    """

    def __init__(self, encoding: TableEncoding, warn: Callable[[str], None]) -> None:
        self._encoding = encoding
        self._warn = warn
        self._columns = [column for column in encoding.columns if column.width]
        self._missing_codes = [set(list_missing_numbers(column)) for column in self._columns]
        self._encode_cell = lru_cache(_KEPT_CELLS, typed=True)(self._encode_as_table)

    def can_encode(self, columns: Mapping[str, Any]) -> bool:
        """Return whether the columns have the schema's own names, and no cell's meaning depends on another row."""
        return all(column.name in columns and _has_lone_cells(column, columns[column.name]) for column in self._columns)

    def encode(self, columns: Mapping[str, Any]) -> npt.NDArray[np.float32]:
        """Return the model's inputs, of shape (N, width), for columns that it ``can_encode``.

        Raises:
            DataError: A cell does not fit its column's kind.
        """
        cells = (columns[column.name] for column in self._columns)
        lists = [each.to_pylist() if hasattr(each, "to_pylist") else each for each in cells]
        return np.array(
            [self._encode_row(row, line) for line, row in enumerate(zip(*lists, strict=True), 1)], np.float32
        )

    def _encode_row(self, values: Sequence[Any], line: int) -> list[float]:
        inputs: list[float] = []
        for index, (column, value) in enumerate(zip(self._columns, values, strict=True)):
            number = _read_quantity(column, value)
            deviations = (number - column.mean) / column.scale
            if not abs(deviations) <= MAX_DEVIATIONS or number in self._missing_codes[index]:
                # A cache would never find NaN, and cannot hold a list.
                cell = None if is_nan(value) else str(value) if is_column(value) else value
                inputs += self._encode_cell(index, cell, line)
            elif column.kind == "date":
                inputs += encode_numbers(column, np.array([number]))[0].tolist()
            else:
                inputs += (deviations, 0.0)[: column.width]  # the second input marks a missing value
        return inputs

    def _encode_as_table(self, index: int, value: Any, line: int) -> list[float]:
        column = self._columns[index]
        encoding = replace(self._encoding, columns=(column,))
        table = apply_schema(build_typed_table(MEMORY, {column.name: [value]}, encoding, line), encoding)
        inputs: list[float] = encode(column, table)[0].tolist()

        for warning in compare_with_schema(table, encoding, "the training data") or encoding.describe_changes(table):
            self._warn(warning)
        return inputs


def _has_lone_cells(column: Column, cells: Any) -> bool:
    kind = str(getattr(cells, "dtype", getattr(cells, "type", "object")))
    if column.kind == "category" or kind in ("float32", "float"):
        return column.kind == "category" or not column.missing  # a library widens float32, which then equals no code
    # Texts decide together whether the day comes first, and what a point means.
    return len(cells) == 1 or not ("str" in kind or any(isinstance(cell, str) for cell in cells))


def list_missing_numbers(column: Column) -> list[float]:
    """Return the numbers, hours or days that a column's missing codes would be, in ascending order."""
    numbers = [_read_quantity(column, code) for code in column.missing]
    if column.kind == "number":
        for decimal in ".,":  # a code has the form of the file that it is from
            numbers += parse_numbers(column.missing, decimal).tolist()
    return sorted({number for number in numbers if not np.isnan(number)})


def _read_quantity(column: Column, value: Any) -> float:
    """Return the number, the hours or the days in a cell, or NaN if it takes a table to read it."""
    if column.kind == "category":
        return np.nan
    if column.kind == "number" and not column.format and isinstance(value, _NUMBERS):
        return float(str(value) if isinstance(value, np.floating) else value)  # as ``spell_value`` reads a float32

    text = value.strip() if isinstance(value, str) else spell_value(column, value)
    if column.kind == "date":
        with suppress(UnclearDates):
            return float(read_dates([text], column.format)[0])
        return np.nan
    if column.format == HOURS:
        return float(parse_hours([text])[0])
    number = parse_number(text, ".")
    # 1.250 is plainly not 1250 if it is at least a tenth of the column's usual size.
    is_plain = "," not in text and column.decimal != "," and 10 * abs(number) > abs(column.mean) + column.scale
    return number if is_plain or not UNCLEAR.fullmatch(text) else np.nan
