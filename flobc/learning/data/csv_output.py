"""Write long columns as CSV text, like :mod:`flobc.text.spreadsheets` but without a call of Python for each cell.

pyarrow's writer puts either all texts in quotation marks or none, so it serves only if no cell needs them.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np

from flobc.learning.data.cells import Cells, get_bytes, import_arrow
from flobc.text.spreadsheets import keep_as_text

_SPECIAL = b',";=+@- \t\r\n\v\f'
_NEEDS_QUOTES = set(b',"\r\n')
_IN_NUMBERS = set(b",-")


def format_rows(columns: Sequence[Cells], *, is_sheet: bool) -> memoryview:
    r"""Return the lines of at least two columns in UTF-8.

    Args:
        columns: The cells of each column.
        is_sheet: Whether a person may open the file, so that no text may begin a formula.

    Examples:
        >>> bytes(format_rows([Cells.from_texts(["-1.5", "-ve"]), Cells.from_texts([" a", "b,c"])], is_sheet=True))
        b'-1.5,a\n\'-ve,"b,c"\n'
    """
    import pyarrow.csv  # noqa: PLC0415 - services that read no data do not need it

    arrow = import_arrow()
    # Most columns have none of the characters that need care, which their bytes show at once.
    specials = [set().union(*(_find_special(get_bytes(chunk)) for chunk in cells.texts.chunks)) for cells in columns]
    texts = [_format_column(*pair, is_sheet=is_sheet) for pair in zip(columns, specials, strict=True)]
    if _NEEDS_QUOTES.isdisjoint(set().union(*specials)):
        file = arrow.BufferOutputStream()
        options = pyarrow.csv.WriteOptions(include_header=False, quoting_style="none")
        pyarrow.csv.write_csv(arrow.table(texts, names=[""] * len(texts)), file, options)
        return memoryview(file.getvalue())

    texts[-1] = arrow.compute.binary_join_element_wise(texts[-1], "\n", "")
    lines = arrow.compute.binary_join_element_wise(*texts, ",").combine_chunks()
    size_bytes = arrow.compute.sum(arrow.compute.binary_length(lines), min_count=0).as_py()
    return memoryview(lines.buffers()[2] or b"")[:size_bytes]


def _format_column(cells: Cells, special: set[int], *, is_sheet: bool) -> Any:
    compute = import_arrow().compute
    texts = cells.texts
    if not special <= _IN_NUMBERS:
        texts = compute.utf8_trim_whitespace(texts)
    if is_sheet and not special.isdisjoint(b"=+@-"):
        texts = _keep_as_texts(texts, cells, has_only_minus=special <= _IN_NUMBERS)
    if special & _NEEDS_QUOTES:
        escaped = compute.replace_substring(texts, '"', '""') if ord('"') in special else texts
        quoted = compute.binary_join_element_wise('"', escaped, '"', "")
        texts = compute.if_else(compute.match_substring_regex(texts, r'[,"\r\n]'), quoted, texts)
    return texts


def _find_special(content: bytes) -> set[int]:
    found = {byte for byte in _SPECIAL if byte in content}  # each search runs at the speed of memory
    return found if content.isascii() else found | {ord(" ")}  # Unicode has further spaces


def _keep_as_texts(texts: Any, cells: Cells, *, has_only_minus: bool) -> Any:
    """Apply :func:`keep_as_text` to the cells that may begin a formula. A negative number does not."""
    arrow = import_arrow()
    has_minus = arrow.compute.starts_with(texts, "-").to_numpy()
    may_be_formula = has_minus if has_only_minus else arrow.compute.match_substring_regex(texts, "[=+@-]").to_numpy()
    if has_minus.any():
        may_be_formula = may_be_formula & ~(has_minus & ~np.isnan(cells.numbers))
    if not may_be_formula.any():
        return texts

    kept = Cells.from_texts(texts.filter(may_be_formula).to_pylist()).map(keep_as_text)
    return arrow.compute.replace_with_mask(texts, arrow.array(may_be_formula), arrow.array(kept, arrow.string()))
