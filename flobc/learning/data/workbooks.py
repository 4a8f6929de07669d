"""Read a table from a workbook with calamine. Its cells become the texts that a ``.csv`` file would have."""

import re
import zipfile
from datetime import date, datetime, time, timedelta
from pathlib import Path
from typing import Any

import numpy as np

from flobc.errors import DataError
from flobc.learning.data.cells import import_arrow
from flobc.learning.data.csv_tables import HEAD_ROWS, Table, build_file_table, find_header, name_columns

WORKBOOKS = (".xlsx", ".xlsm", ".xlsb", ".xls", ".ods")
"""Endings of files that are workbooks."""
_MAX_UNPACKED_BYTES = 2**30
_MAX_GROWTH = 100
"""Real sheets unpack to about ten times their size. Below ``_SMALL_BYTES``, the factor does not matter."""
_SMALL_BYTES = 2**24
_MAX_CELLS = 25_000_000
_THREE_DECIMALS = re.compile(r"-?[1-9]\d{0,2}\.\d{3}")


def read_workbook(path: Path) -> Table:
    """Read the visible sheet that has the most cells. A warning names the other ones.

    Raises:
        DataError: The workbook is missing, damaged, locked, empty or too large, or two columns have one name.
    """
    import python_calamine as calamine  # noqa: PLC0415 - services that read no data do not need it

    try:
        _require_small(path)
        with calamine.load_workbook(path) as workbook:
            names = [
                sheet.name
                for sheet in workbook.sheets_metadata
                if (sheet.typ, sheet.visible) == (calamine.SheetTypeEnum.WorkSheet, calamine.SheetVisibleEnum.Visible)
            ]
            sizes = {
                name: _count_cells(path, workbook.get_sheet_by_name(name, load_merged_cells=False)) for name in names
            }
            if not any(sizes.values()):
                raise DataError(f"{path} holds no examples in a visible sheet.")
            sheet = workbook.get_sheet_by_name(max(sizes, key=sizes.__getitem__), load_merged_cells=False)
    except (OSError, zipfile.BadZipFile, calamine.CalamineError) as error:
        raise DataError(f"Cannot read {path} as a workbook ({error}); save it again, or as CSV.") from error

    rows = [list(map(_show, row)) for row in sheet.to_python(preserve_errors=True)]
    index = find_header(rows[:HEAD_ROWS])
    header_line = (sheet.start or (0, 0))[0] + index + 1
    filled_columns = [column for column in zip(*rows[index:], strict=True) if any(column)]

    arrow = import_arrow()
    header = name_columns(path, [column[0] for column in filled_columns])
    texts = [arrow.chunked_array([column[1:]], arrow.string()) for column in filled_columns]
    notes = [f"the columns of {path.name} are named in line {header_line}"] if index else []
    lines = header_line + np.arange(1, len(rows) - index)
    table = build_file_table(path, dict(zip(header, texts, strict=True)), lines, "\t", notes)

    if others := [name for name, size in sizes.items() if size and name != sheet.name]:
        table.warnings += (
            f"Only the sheet {sheet.name!r} of {path.name} is read, and not {', '.join(map(repr, others[:10]))}; to "
            "use another sheet, save it as a file of its own.",
        )
    return table


def _require_small(path: Path) -> None:
    """Check the size of a workbook's contents before calamine unpacks them."""
    if not zipfile.is_zipfile(path):
        return
    limit = min(_MAX_UNPACKED_BYTES, max(_SMALL_BYTES, _MAX_GROWTH * path.stat().st_size))
    with zipfile.ZipFile(path) as archive:
        size = sum(member.file_size for member in archive.infolist())
        if size > limit:
            raise DataError(f"{path} unpacks to {size:,} bytes, but the limit is {limit:,}; save it as CSV.")
        if damaged := archive.testzip():  # also if a part is longer than it says
            raise zipfile.BadZipFile(f"{damaged} is damaged")


def _count_cells(path: Path, sheet: Any) -> int:
    size: int = sheet.height * sheet.width
    if size > _MAX_CELLS:
        raise DataError(
            f"The sheet {sheet.name!r} of {path} spans {size:,} cells, but the limit is {_MAX_CELLS:,}; save it as CSV."
        )
    return size


def _show(value: Any) -> str:
    if isinstance(value, str):
        return value.strip()
    if isinstance(value, float):
        # Excel keeps 15 digits. A further 0 says that 1.125 has no separator of thousands, unlike a text may have.
        text = f"{value:.15g}"
        return f"{text}0" if _THREE_DECIMALS.fullmatch(text) else text
    if isinstance(value, bool):
        return str(value).upper()
    if isinstance(value, datetime | date | time):
        return value.isoformat()
    return str(value if isinstance(value, int | timedelta) else value.value)  # else an error, such as #DIV/0!
