"""Read dates as days since 1970. dateutil reads those that are not in ISO 8601.

The year must have four digits, because a century cannot be guessed. Whether the day or the month comes first is decided
for all dates of a file's column together, because dateutil would decide it for each cell.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from functools import lru_cache

import numpy as np

from flobc.learning.data.number_forms import Numbers, parse_numbers

ISO = "iso"
SERIAL_DAYS = (36_526, 54_789)
"""The years 2000 to 2049 as spreadsheets count days. Lower numbers may be days since 1960 or 1970 instead."""
_SERIAL_1970 = 25_569
_SERIAL = re.compile(r"\d{5}([.,]\d+)?")
_DAY_S = 86_400.0
_DATE = re.compile(
    r"(?P<day>(?P<first>\d\d?)(?P<sign>[./-]) ?(?P<second>\d\d?)(?P=sign) ?\d{4}"
    r"|\d{4}[./-]\d\d?[./-]\d\d?|\d\d?[ .-]*[a-z]{3,9}[ .,-]*\d{4}|[a-z]{3,9}\.? \d\d?,? \d{4})"
    r"(?:[ T,:]+(?P<time>\d\d?:\d\d(?::\d\d(?:\.\d+)?)?(?: ?[ap]m)?))?",
    re.IGNORECASE,
)
"""A whole date. dateutil would also complete texts such as ``12``, ``May`` or ``1-2`` with parts of today's date."""
_MIDNIGHT = datetime(1970, 1, 1)


class UnclearDates(ValueError):
    """Day and month cannot be told apart. The argument is such a cell."""


def parse_dates(cells: Iterable[str], form: str) -> Numbers:
    """Return the days of the cells that have this ``strptime`` format, or ``iso``; NaN for the others."""
    return _count_days(cells, datetime.fromisoformat if form == ISO else lambda cell: datetime.strptime(cell, form))


def read_dates(cells: Sequence[str], form: str) -> Numbers:
    """Return the days of the distinct cells of one file's column; NaN for a cell that is no date.

    A file has one form. It is the schema's ``form`` unless more cells have another one.

    Raises:
        UnclearDates: The file has its own form, and does not show whether the day or the month comes first.
    """
    declared = parse_dates(cells, form)
    if np.isnan(declared).all() and any(map(_SERIAL.fullmatch, cells)):
        serials = parse_numbers(cells, ",")
        return np.where((serials >= SERIAL_DAYS[0]) & (serials <= SERIAL_DAYS[1]), serials - _SERIAL_1970, np.nan)

    other_cells = [cell for cell, day in zip(cells, declared.tolist(), strict=True) if np.isnan(day)]
    if not any(map(_DATE.fullmatch, other_cells)) and np.isnan(parse_dates(other_cells, ISO)).all():
        return declared

    iso = parse_dates(cells, ISO)
    # A spreadsheet with other settings swaps day and month where it can, and leaves the other dates as texts.
    matches = {cell: _DATE.fullmatch(cell) for cell, day in zip(cells, iso.tolist(), strict=True) if np.isnan(day)}
    is_day_first = _is_day_first([match for match in matches.values() if match])
    own = _count_days(cells, lambda cell: _read_match(matches.get(cell), is_day_first))
    return min(declared, iso, own, key=lambda days: np.count_nonzero(np.isnan(days)))


def looks_like_date(cell: str) -> bool:
    """Return whether a cell may be a date in any form."""
    return _DATE.fullmatch(cell) is not None or not np.isnan(parse_dates([cell], ISO)[0])


def are_dates(cells: Sequence[str]) -> bool:
    """Return whether all cells may be dates. A spreadsheet's numbers of days count only beside other dates."""
    written = [cell for cell in cells if not _SERIAL.fullmatch(cell)]
    return bool(written) and all(map(looks_like_date, written))


def name_form(cells: Sequence[str]) -> str:
    """Return the ``strptime`` format that all these dates share, or else ``iso``.

    A schema has it so that a later file with only ``03/04/2024`` can be read.

    Raises:
        UnclearDates: They do not show whether the day or the month comes first.

    Examples:
        >>> name_form(["31.12.2024 08:30"]), name_form(["31-Dec-2024"]), name_form(["31.12.2024", "2024-12-31"])
        ('%d.%m.%Y %H:%M', '%d-%b-%Y', 'iso')
    """
    if not np.isnan(parse_dates(cells, ISO)).all():
        return ISO
    matches = [match for match in map(_DATE.fullmatch, cells) if match]
    if len(matches) < len(cells) or len({match["sign"] for match in matches}) > 1:
        return ISO

    first = matches[0]
    if first[0][-1] in "mM":  # 12:00 AM would fit a format with the hours of a whole day
        return ISO
    is_day_first = bool(first["sign"]) and _is_day_first(matches)
    has_month_name = any(map(str.isalpha, first["day"]))
    letters = iter("dHMS" if has_month_name else "dmHMS" if is_day_first else "mdHMS")
    form = re.sub(
        r"(\d{4})|([A-Za-z]{3,})|\d\d?",
        lambda part: "%Y" if part[1] else "%b" if part[2] else f"%{next(letters, '%')}",
        first[0],
    )
    return ISO if np.isnan(parse_dates(cells, form)).any() else form


def _is_day_first(matches: Sequence[re.Match[str]]) -> bool:
    """Return whether dates such as ``31/12/2024`` begin with the day. With points, they do unless one cannot."""
    pairs = [(int(match["first"]), int(match["second"]), match) for match in matches if match["sign"]]
    num_day_first = sum(first > 12 for first, _, _ in pairs)
    num_month_first = sum(second > 12 for _, second, _ in pairs)
    if num_day_first or num_month_first:
        return num_day_first >= num_month_first

    for first, second, match in pairs:
        if first != second and match["sign"] != ".":
            raise UnclearDates(match[0])
    return all(match["sign"] == "." for _, _, match in pairs)


def _read_match(match: re.Match[str] | None, is_day_first: bool) -> datetime:
    if match is None or (match["sign"] and int(match["second" if is_day_first else "first"]) > 12):
        raise ValueError("the cell is no date, or has day and month in the other order")
    # Apart, because far fewer days and times than cells are distinct.
    day = _parse(match["day"], is_day_first and bool(match["sign"]))
    return day + (_parse(match["time"] or "0:00", False) - _MIDNIGHT)


@lru_cache(2**17)
def _parse(text: str, is_day_first: bool) -> datetime:
    from dateutil.parser import parse  # noqa: PLC0415 - services that read no data do not need it

    moment: datetime = parse(text, dayfirst=is_day_first, default=_MIDNIGHT, ignoretz=True)
    return moment


def _count_days(cells: Iterable[str], parse: Callable[[str], datetime]) -> Numbers:
    def count(cell: str) -> float:
        try:
            moment = parse(cell)
        except ValueError, OverflowError:
            return np.nan
        return (moment.timestamp() if moment.tzinfo else (moment - _MIDNIGHT).total_seconds()) / _DAY_S

    return np.fromiter(map(count, cells), np.float64)
