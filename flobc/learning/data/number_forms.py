"""Read numbers as people and spreadsheets write them: ``1234.5``, ``1,234.5``, ``1.234,5`` or ``1 234,5``.

Theory of operation: most cells can be read in only one way. But ``1.250`` is 1.25 or 1250. So the other cells of its
column decide, then the other columns of its file, and then the separator of the file's cells. Another file never
decides, because each site has its own spreadsheet.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt

Numbers = npt.NDArray[np.float64]

LARGEST = float(np.finfo(np.float32).max)
FEWEST_FRACTIONS = 20
"""Fewer different cells such as ``1,2`` may be lists of answers, and fewer such as ``1.2`` may be versions."""
_UNITS = "$€£% \u00a0\u202f"
_GROUPED = {
    decimal: re.compile(rf"[+-]?[1-9]\d{{0,2}}([{others}'\u2019\u00a0\u202f])\d{{3}}(\1\d{{3}})*([{decimal}]\d*)?")
    for decimal, others in ((".", ","), (",", ". "))  # beside a decimal point, ``1 101`` is rather two numbers
}
"""Numbers with a separator of thousands, by their decimal sign."""
UNCLEAR = re.compile(r"\D*[1-9]\d{0,2}([.,])\d{3}\D*")
"""A number such as ``1.250``, whose meaning depends on the decimal sign."""


@dataclass(frozen=True)
class NumberForm:
    """What a file says about its numbers.

    Attributes:
        delimiter: The character between its cells. A semicolon suggests a decimal comma, and a comma a decimal point.
        shown: The decimal signs that its columns of fractions show.
        declared: The decimal sign of ``1.250`` and ``1,250`` according to a schema.
    """

    delimiter: str = ","
    shown: frozenset[str] = frozenset()
    declared: str = ""

    @property
    def usual(self) -> str:
        """The decimal sign that files with this delimiter usually have."""
        return "," if self.delimiter == ";" else "."

    @property
    def signs(self) -> str:
        """The decimal signs that a cell may have."""
        return ".," if "," in (self.usual, self.declared, *self.shown) else "."

    def choose_decimal(self, cells: Sequence[str]) -> tuple[str, str]:
        """Return the decimal sign of a column's unclear cells, and one of these cells if that is only a guess.

        Examples:
            >>> NumberForm(";").choose_decimal(["1.250", "4.380,50"]), NumberForm(";").choose_decimal(["1.250", "950"])
            ((',', ''), (',', '1.250'))
        """
        unclear = next(filter(None, map(UNCLEAR.fullmatch, cells)), None)
        if unclear is None:
            return self.usual, ""

        shown = find_shown_signs(cells).intersection(self.signs) or self.shown
        if len(shown) == 1:
            return min(shown), ""
        if self.declared:
            return self.declared, ""
        is_usual = not shown and (self.delimiter == "," or unclear[1] == self.usual or unclear[0][0] in "$£")
        return self.usual, "" if is_usual else unclear[0]


def find_shown_signs(cells: Iterable[str]) -> frozenset[str]:
    """Return the decimal signs of the cells that are numbers with only one of the two."""
    signs: set[str] = set()
    for cell in cells:
        if "." in cell or "," in cell:
            fitting = [sign for sign in ".," if not np.isnan(parse_number(cell, sign))]
            signs.update(fitting if len(fitting) == 1 else ())
    return frozenset(signs)


def parse_number(cell: str, signs: str) -> float:
    """Return a cell's number with the first of the decimal ``signs`` that fits, or NaN. ``12 %`` and ``$5`` fit too."""
    text = cell.strip(_UNITS).replace("\u2212", "-")
    if "_" in text or text[:1].isalpha():  # Python would read 1_000 as a number
        return np.nan

    for sign in signs:
        grouped = _GROUPED[sign].fullmatch(text)
        plain = text.replace(grouped[1], "") if grouped else text
        if sign == "," and "." in plain:
            continue
        try:
            number = float(plain.replace(sign, "."))
        except ValueError:
            continue
        return number if abs(number) <= LARGEST else np.nan
    return np.nan


def parse_numbers(cells: Iterable[str], decimal: str = ".") -> Numbers:
    """Return texts that are no column of a file, such as those of a schema, as numbers. Other texts become NaN."""
    return np.array([parse_number(cell, ",." if decimal == "," else ".") for cell in cells], np.float64)
