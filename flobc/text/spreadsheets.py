"""Write every CSV file that a person may open in a spreadsheet."""

import csv
import io
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import batched
from typing import Any

BYTE_ORDER_MARK = "\ufeff"
"""Without it, Excel reads a file in the machine's own encoding, and garbles accents."""
_FORMULA = re.compile(r"(^|[;\t\r\n])(?=[\s\"]*[=+@-])")
"""Where a spreadsheet would begin a formula. In many countries it splits lines at semicolons."""
_NEGATIVE_NUMBER = re.compile(r"-[\d.]+(e[+-]\d+)?( \([\d.]+\)†?)?")
_ROWS_AT_ONCE = 200


def iterate_sheet(rows: Iterable[Sequence[object]]) -> Iterator[str]:
    r"""Yield the text of a CSV file in parts. An apostrophe keeps each text that begins like a formula a text.

    >>> "".join(iterate_sheet([("note", "change"), ("=see above", "-1.5"), (None, -2)]))
    "\ufeffnote,change\n'=see above,-1.5\n,-2\n"
    """
    yield BYTE_ORDER_MARK
    for batch in batched(rows, _ROWS_AT_ONCE, strict=False):
        yield _format_plain_csv(map(keep_as_text, row) for row in batch)


def build_sheet(titles: Sequence[str], rows: Iterable[Mapping[str, Any]]) -> str:
    """Return the text of a CSV file with these columns. Missing values become empty cells."""
    return "".join(iterate_sheet([titles, *([row.get(title) for title in titles] for row in rows)]))


def _format_plain_csv(rows: Iterable[Iterable[object]]) -> str:
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows(rows)
    return text.getvalue()


def keep_as_text(cell: object) -> object:
    """Return a cell with an apostrophe wherever a spreadsheet would begin a formula."""
    return _FORMULA.sub(r"\1'", cell) if isinstance(cell, str) and not _NEGATIVE_NUMBER.fullmatch(cell) else cell
