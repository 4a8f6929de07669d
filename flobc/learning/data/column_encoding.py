"""Recognise what the columns of a table hold, and turn their cells into numbers.

===========  =======================================================  ==============================================
kind         recognised by                                            becomes
===========  =======================================================  ==============================================
``number``   every cell is a number, a time of day or a duration      one column, standardised
``date``     every cell is a date or a time                           the time, standardised, and the season
``category`` texts that repeat, flags and codes                       a column of 0 and 1 per frequent value
``text``     the column that a pretrained model reads                 tokens, by the model's tokenizer
``time``     the user names it: the time to the event or censoring    a part of the label
``unused``   empty, constant, row numbers, names, or the user's wish  nothing
===========  =======================================================  ==============================================

Missing cells of a number or date become the mean. If more than one in twenty is missing, a further column marks them.
"""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Literal, NamedTuple

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError
from flobc.learning.data.cells import Cells
from flobc.learning.data.csv_tables import Table, is_row_number_column
from flobc.learning.data.date_forms import ISO, UnclearDates, are_dates, name_form, parse_dates
from flobc.learning.data.export_conventions import (
    CODE_NAME,
    LIMIT,
    MISSING,
    NO_NUMBER,
    PLACEHOLDER_DAYS,
    UNDETECTED,
    UNKNOWN,
    is_usual_missing_code,
    split_words,
    suspect_among_distinct,
)
from flobc.learning.data.number_forms import Numbers, parse_numbers
from flobc.learning.task_api.task import Indices

Kind = Literal["number", "date", "category", "text", "time", "unused"]

FREE_TEXT = "different in nearly every row, as names and free text are"
CONSTANT = "the same in every row"
EMPTY = "empty"
GROUPED = "named by --group-by"
IDENTIFIER = "an id"
GROUPING = (GROUPED, IDENTIFIER)
"""A column with one of these reasons also decides how rows are divided, wherever the encoding is used."""
MAX_VALUES = 50
"""Number of frequent values of a category that get their own column."""
_LARGE_SHARE = 0.9
"""If this share of the cells are numbers, and there are many different ones, the other cells are mistakes."""
_FEW_CELLS = 10
"""In fewer cells, texts that do not repeat may still be categories."""
_MOST_CODES = 8
"""So few different whole numbers are the answers of a form. Scales from 1 to 10 and most counts have more."""
_PER_CODE = 10
"""With fewer cells for each value, a quantity may have few values by chance."""
CODES = "codes"
_WHOLE_NUMBER = re.compile(r"(-?\d+)(?:\.0+|,00?)")
FEW_GAPS = 0.05
MAX_DEVIATIONS = 10.0
"""Standardised values are cut at this limit, so that an outlier cannot spoil an update."""
RADIANS_PER_DAY = 2 * np.pi / 365.2425
HOURS = "hours"
_HOURS = re.compile(r"(?:([+-]?\d+) days?,? )?([+-]?)(\d+):([0-5]\d)(?::([0-5]\d(?:\.\d+)?))?")
"""A time of day, or a duration as Python and pandas write it, such as ``2 days, 3:30:00`` or ``-1 days +23:00:00``."""
_WORD = re.compile(r"[^\W\d]{2}")
_SEVERAL_WORDS = re.compile(r"\S\s+\S")


@dataclass(frozen=True)
class Column:
    """How one column is encoded. Which of the fields after ``kind`` count depends on the kind.

    Attributes:
        name: The column's name in the table.
        kind: What it holds; the module's docstring lists the kinds.
        mean: The mean of a number, or of a date in days.
        scale: Their standard deviation.
        gaps: Whether a further column marks the missing numbers or dates.
        format: For a number, ``hours`` means times of day and durations. For a date, it is ``iso`` or the format of
            :func:`datetime.strptime`; a file with another form is read in its own. For a category, ``codes`` means that
            ``1.0`` is ``1`` and words such as ``UNK`` are missing; otherwise cells are compared as they are written.
        values: The values of a category that get a column each.
        why: The reason why the column is unused.
        missing: The codes that mean a missing value.
        limits: Pairs of a text such as ``<10`` and the number that it counts as.
        aliases: Other names that a file may have for the column.
        codes: Pairs of a text that a file may have, and the value of the category that it stands for.
        decimal: The decimal sign of numbers such as ``1.250``, for files that do not show theirs.
    """

    name: str
    kind: Kind
    mean: float = 0.0
    scale: float = 1.0
    gaps: bool = False
    format: str = ""
    values: tuple[str, ...] = ()
    why: str = ""
    missing: tuple[str, ...] = ()
    limits: tuple[tuple[str, float], ...] = ()
    aliases: tuple[str, ...] = ()
    codes: tuple[tuple[str, str], ...] = ()
    decimal: str = ""

    @property
    def width(self) -> int:
        """Number of columns that the model gets for this one."""
        widths = {"number": 1, "date": 3, "category": len(self.values), "text": 0, "time": 0, "unused": 0}
        marks_gaps = self.gaps and self.kind in ("number", "date")
        return widths[self.kind] + int(marks_gaps)

    def to_unused(self, why: str) -> Column:
        """Return the column as one that the model does not get. It keeps its codes, because criteria may read it."""
        return replace(self, kind="unused", mean=0.0, scale=1.0, gaps=False, format="", values=(), why=why)

    def describe(self) -> str:
        """Return in words how the column is encoded."""
        return "; ".join([self._describe_kind(), *self.describe_codes()])

    def describe_codes(self) -> list[str]:
        """Return a phrase for the missing codes, and one for each limit, code and other name."""
        missing = [f"{' or '.join(self.missing)} as missing"] if self.missing else []
        return [
            *missing,
            *(f"{text} as {number:g}" for text, number in self.limits),
            *(f"{code} as {value}" for code, value in self.codes),
            *(f"the column {alias} in its place" for alias in self.aliases),
        ]

    def _describe_kind(self) -> str:
        if self.kind == "time":
            return "the time to the event, or to censoring"

        marked = "; missing ones are marked" if self.gaps else ""
        if self.kind == "number":
            unit = f" {self.format}" if self.format else ""
            return f"mean {self.mean:g}{unit}, standard deviation {self.scale:g}{unit}{marked}"
        if self.kind == "date":
            return f"time and season{marked}"

        if self.kind == "text":
            return "tokens of a pretrained model"
        shown = ", ".join(value or "(missing)" for value in self.values[:4])
        return self.why or f"{len(self.values)} values: {shown}{', ...' if len(self.values) > 4 else ''}"


def recognise(table: Table, name: str) -> Column:
    """Return what a column holds, without the values that :func:`fit` finds in the training data.

    Raises:
        DataError: A few cells do not fit the others. The message names line and column.
    """
    cells = table.columns[name]
    if len(cells[:_FEW_CELLS].values) <= 1 and len(cells.values) <= 1:
        return Column(name, "unused", why=CONSTANT if any(map(normalise, cells.values)) else EMPTY)
    return recognise_kind(table, name)


def recognise_kind(table: Table, name: str) -> Column:
    """Guess a column's kind from its cells: numbers, times of day, dates, free text, or else a category.

    Unlike with :func:`recognise`, a column with only one value also gets the kind of that value.
    """
    cells = table.columns[name]
    num_present = len(cells) - int(cells.words.map(lambda cell: cell.lower() in MISSING, bool).sum())

    number_column = _recognise_numbers(table, name, num_present)
    if number_column is not None:
        return number_column

    filled_cells = [cell for cell in cells.values if cell.lower() not in NO_NUMBER]
    if filled_cells and all(map(_HOURS.fullmatch, filled_cells)):
        return Column(name, "number", format=HOURS)
    if are_dates(filled_cells):
        try:
            column = Column(name, "date", format=name_form(filled_cells))
        except UnclearDates as error:
            raise _build_unclear_dates(table, name, str(error)) from None
        if not parse_column(column, table).wrong_rows:
            return guess_codes(column, table)

    num_different = sum(cell.lower() not in MISSING for cell in cells.values)
    # Texts that rarely repeat are free text. The threshold is lower if there are more values than a category keeps.
    free_text_share = _LARGE_SHARE if num_different <= MAX_VALUES else 0.5
    if num_present >= _FEW_CELLS and num_different > num_present * free_text_share:
        return Column(name, "unused", why=FREE_TEXT)
    return Column(name, "category", format=CODES)


def _recognise_numbers(table: Table, name: str, num_present: int) -> Column | None:
    """Return the encoding of a column of quantities or of row numbers, or None if the column holds something else.

    Args:
        table: The rows.
        name: The column's name.
        num_present: The number of its cells that are not missing.

    Raises:
        DataError: Nearly all cells are numbers, but a few are not.
    """
    cells = table.columns[name]
    numbers = cells.numbers
    values, _ = cells.distinct_numbers
    plain_column = Column(name, "number")
    if not len(values):
        return plain_column if all(cell.lower() in UNKNOWN for cell in cells.values) else None

    if not len(cells.word_rows) and is_row_number_column(name, numbers):
        return Column(name, "unused", why="numbers the rows")
    if _are_codes(name, values, num_present):
        return None
    if len(values) <= _FEW_CELLS and parse_column(plain_column, table).wrong_rows:  # a few numbers mixed with texts
        return None

    column = guess_codes(plain_column, table)
    wrong_rows = parse_column(column, table).wrong_rows
    if 0 < len(wrong_rows) <= (1 - _LARGE_SHARE) * num_present:
        raise DataError(
            f"{table.locate(wrong_rows[0])} has {cells[wrong_rows[0]]!r} in column {name!r}, where nearly all other "
            "values are numbers; correct it, or leave it empty."
        )
    return None if wrong_rows else column


def _are_codes(name: str, values: Numbers, num_present: int) -> bool:
    """Return whether a column's distinct ``values`` are codes of categories instead of quantities.

    They are codes if the column's name says so, if they are only 0 and 1, or if they are a few whole numbers that
    repeat often among the ``num_present`` cells.
    """
    words = split_words(name)
    if CODE_NAME.fullmatch(words) or np.isin(values[:3], (0, 1)).all():
        return True
    max_codes = MAX_VALUES if words.endswith(" id") else _MOST_CODES
    return len(values) <= min(max_codes, num_present / _PER_CODE) and not (values % 1).any()


def guess_codes(column: Column, table: Table) -> Column:
    """Return a column of numbers or dates with the missing codes and the limits that its cells suggest."""
    cells = table.columns[column.name]
    unparsed_cells = sorted(cells.select(np.array(parse_column(column, table).wrong_rows, np.int64)).values)
    # A text with a digit, such as "12 H", has a value that would be lost. Many different texts are not codes.
    words = [word for word in unparsed_cells if not re.search(r"\d", word)] if len(unparsed_cells) <= _FEW_CELLS else []

    limit_rows, substitutes = _substitute_limits(cells)
    limits = dict(zip(cells.select(limit_rows), substitutes.tolist(), strict=True))
    limits |= dict.fromkeys(filter(UNDETECTED.fullmatch, words), 0.0)

    missing_codes = suspect_codes(column, table) + [word for word in words if word not in limits]
    return replace(column, missing=tuple(missing_codes), limits=tuple(sorted(limits.items())))


def suspect_codes(column: Column, table: Table) -> list[str]:
    """Return the numbers or dates that look like missing codes, but that the column reads as values."""
    cells = table.columns[column.name]
    if column.kind == "date":
        # Only midnight, because programs also put times of day on these days.
        is_placeholder = np.isin(parse_column(column, table).numbers, parse_dates(PLACEHOLDER_DAYS, ISO))
        return sorted(cells.select(np.flatnonzero(is_placeholder)).values)

    if column.missing:
        cells = cells.select(np.flatnonzero(~mark_declared_missing(column, table)))
    return [f"{code:.15g}" for code in suspect_among_distinct(*cells.distinct_numbers)]


def find_text_column(table: Table, names: Sequence[str]) -> str:
    """Return which of the columns ``names`` holds free text.

    Raises:
        DataError: None or several do.
    """
    cells = {name: [cell for cell in table.columns[name] if cell.lower() not in MISSING] for name in names}
    with_words = [name for name in names if _is_mostly(cells[name], _WORD)]
    with_many_values = [name for name in with_words if 2 * len(set(cells[name])) > len(cells[name])]
    with_spaces = [name for name in with_words if _is_mostly(cells[name], _SEVERAL_WORDS)]

    # Take the strongest sign that any column shows.
    with_both = [name for name in with_many_values if name in with_spaces]
    candidates = with_both or with_spaces or with_many_values
    if not candidates and len(names) == 1:
        candidates = with_words

    if len(candidates) != 1:
        problem = "several columns" if candidates else "no column"
        raise DataError(
            f"{table.name} has {problem} of free text for the pretrained model; name one with --text: "
            f"{', '.join((candidates or list(names))[:20])}."
        )
    return candidates[0]


def _is_mostly(cells: Sequence[str], pattern: re.Pattern[str]) -> bool:
    return 2 * sum(pattern.search(cell) is not None for cell in cells) > len(cells)


def fit(column: Column, table: Table) -> Column:
    """Return the column with the values that the encoding takes from ``table``, which holds only training data."""
    if column.kind == "category":
        counts = read_categories(column, table).count_values()
        frequent_values = sorted(counts, key=lambda value: (-counts[value], value))[:MAX_VALUES]
        return replace(column, mean=0.0, scale=1.0, gaps=False, values=tuple(sorted(frequent_values)), why="")
    if column.kind in ("text", "time", "unused"):
        return column

    numbers = read_numbers(column, table)
    is_missing = np.isnan(numbers)
    known_numbers = numbers[~is_missing] if is_missing.any() else numbers
    if len(known_numbers) == 0:
        return column.to_unused(f"{EMPTY} in the training data")

    # Six digits, so that the last bits of a sum, which depend on the machine, do not change the encoding.
    mean, scale = (float(f"{value:.6g}") for value in (known_numbers.mean(), known_numbers.std()))
    gaps = len(numbers) - len(known_numbers) > FEW_GAPS * len(numbers)
    return replace(column, mean=mean, scale=scale or 1.0, gaps=gaps, values=(), why="")


def refit(column: Column, table: Table) -> Column:
    """Like :func:`fit`, for a column that a user has edited. A category keeps the values that the user has left."""
    if column.kind in ("number", "date"):
        default = ISO if column.kind == "date" else ""
        return fit(replace(column, format=default) if column.format in ("", CODES) else column, table)
    if column.kind != "category":
        return replace(column, mean=0.0, scale=1.0, gaps=False, values=())

    if not column.values:
        return fit(replace(column, format=CODES), table)
    values = dict.fromkeys("" if value in column.missing else value for value in column.values)
    return replace(fit(column, table), values=tuple(values))


def encode(column: Column, table: Table) -> npt.NDArray[np.float32]:
    """Return the numbers that the model gets for a column.

    Returns:
        A float32 array of shape (N, column.width).

    Raises:
        DataError: A cell does not fit the column's kind.
    """
    if column.kind == "unused":
        return np.empty((len(table), 0), dtype=np.float32)

    if column.kind == "category":
        indices = {value: index for index, value in enumerate(column.values)}
        one_hot = np.zeros((len(table), len(indices) + 1), dtype=np.float32)
        value_indices = read_categories(column, table).map(lambda value: indices.get(value, len(indices)), int)
        one_hot[np.arange(len(table)), value_indices] = 1.0  # the last column is for unknown values, and is dropped
        return one_hot[:, :-1]

    return encode_numbers(column, read_numbers(column, table))


def encode_numbers(column: Column, numbers: Numbers) -> npt.NDArray[np.float32]:
    """Like :func:`encode`, for the result of :func:`read_numbers`."""
    is_missing = np.isnan(numbers)
    # Standardise. A date also gets its season, as the sine and cosine of its position in the year.
    parts = [np.clip((numbers - column.mean) / column.scale, -MAX_DEVIATIONS, MAX_DEVIATIONS)]
    if column.kind == "date":
        angle = numbers * RADIANS_PER_DAY
        parts += [np.sin(angle), np.cos(angle)]

    inputs = np.where(is_missing, 0.0, np.stack(parts)).T.astype(np.float32)
    return np.column_stack([inputs, is_missing.astype(np.float32)]) if column.gaps else inputs


def count_changes(column: Column, table: Table) -> dict[str, int]:
    """Return how many cells :func:`encode` changes, by a description of the change.

    Raises:
        DataError: A cell does not fit the column's kind.
    """
    if column.kind in ("text", "time", "unused"):
        return {}
    if column.kind == "category":
        unknown = read_categories(column, table).map(lambda value: value not in column.values, bool)
        return {"rare or new categories, ignored": int(unknown.sum())}

    distances = read_numbers(column, table) - column.mean
    np.divide(np.abs(distances, out=distances), column.scale, out=distances)
    limits = dict(column.limits)
    cells = table.columns[column.name]
    is_limit = _mark_words(cells, lambda cell: cell in limits or bool(LIMIT.match(cell)))
    return {
        "results beyond a limit of detection, replaced by a number": int((~np.isnan(distances[is_limit])).sum()),
        "missing values, replaced by the mean": int(np.count_nonzero(np.isnan(distances))),
        f"outliers, cut at {MAX_DEVIATIONS:g} standard deviations": int(np.count_nonzero(distances > MAX_DEVIATIONS)),
    }


def normalise(cell: str) -> str:
    """Return the value of a category: the text itself, without different spellings of missing values."""
    return "" if cell.lower() in MISSING else cell


def mark_declared_missing(column: Column, table: Table) -> npt.NDArray[np.bool_]:
    """Return for each row whether its cell has one of the column's missing codes. ``999.0`` is ``999``."""
    cells = table.columns[column.name]
    if not column.missing:
        return np.zeros(len(cells), dtype=bool)

    texts = {code.casefold() for code in column.missing}
    is_text = _mark_words(cells, lambda cell: cell.casefold() in texts)
    # A code such as 9,9 is written in the form of the table from which it was guessed.
    numbers = [
        *parse_numbers(column.missing),
        *(file.parse(code) for file in cells.files for code in column.missing if "," in code),
    ]
    is_missing: npt.NDArray[np.bool_] = is_text | np.isin(cells.numbers, numbers)
    return is_missing


def _mark_words(cells: Cells, test: Callable[[str], bool]) -> npt.NDArray[np.bool_]:
    """Return which cells have no number and pass a test."""
    is_marked = np.zeros(len(cells), bool)
    is_marked[cells.word_rows] = cells.words.map(test, bool)
    return is_marked


def read_categories(column: Column, table: Table) -> Cells:
    """Return the value of each cell of a category, and an empty text where it is missing."""

    def read(cell: str) -> str:
        if column.format != CODES or cell in column.values:
            return normalise(cell)
        if cell.lower() in UNKNOWN:
            return ""
        whole = _WHOLE_NUMBER.fullmatch(cell)
        return whole[1] if whole else cell

    cells = table.columns[column.name]
    missing_cells = set(cells.select(np.flatnonzero(mark_declared_missing(column, table))).values)
    return cells.translate(lambda cell: "" if cell in missing_cells else read(cell))


def read_numbers(column: Column, table: Table) -> Numbers:
    """Return a column's numbers, or its times in days; NaN where they are missing. Do not change the array.

    Raises:
        DataError: A cell is neither missing nor such a value.
    """
    numbers, wrong_rows = parse_column(column, table)
    if not wrong_rows:
        return numbers

    row = wrong_rows[0]
    expected = "date" if column.kind == "date" else "number"
    if column.format == HOURS:
        expected = "time"
    raise DataError(
        f"{table.locate(row)} has {table.columns[column.name][row]!r} in column {column.name!r}, not a {expected}; "
        'correct it, or list it in the schema under "missing" or "limits".'
    )


class ParsedColumn(NamedTuple):
    """A column's numbers, which are NaN where a cell is missing or cannot be read, and the rows of the latter."""

    numbers: Numbers
    wrong_rows: list[int]


def parse_column(column: Column, table: Table) -> ParsedColumn:
    """Parse a column's cells as numbers, hours or days, and apply its declared limits and missing codes."""
    cells = table.columns[column.name]
    if column.format == HOURS:
        numbers = cells.map(_parse_hours, float)
    elif column.kind == "date":
        try:
            numbers = cells.gather(lambda file: file.read_days(column.format)).copy()
        except UnclearDates as error:
            raise _build_unclear_dates(table, column.name, str(error)) from None
    elif not column.missing and all(cell.lower() in NO_NUMBER for cell in cells.words.values) and not column.limits:
        return ParsedColumn(cells.numbers, [])
    else:
        numbers = cells.numbers.copy()
        limit_rows, substitutes = _substitute_limits(cells)
        numbers[limit_rows] = substitutes

    if column.limits:
        limits = {_fold_limit(text): number for text, number in column.limits}
        declared_numbers = cells.words.map(lambda cell: limits.get(_fold_limit(cell), np.nan), float)
        is_declared = ~np.isnan(declared_numbers)
        numbers[cells.word_rows[is_declared]] = declared_numbers[is_declared]

    is_missing = mark_declared_missing(column, table)
    numbers[is_missing] = np.nan
    is_word = np.isnan(numbers) & ~is_missing
    is_wrong = cells.select(np.flatnonzero(is_word)).map(lambda cell: cell.lower() not in NO_NUMBER, bool)
    return ParsedColumn(numbers, np.flatnonzero(is_word)[is_wrong].tolist())


def _build_unclear_dates(table: Table, name: str, cell: str) -> DataError:
    cells = table.columns[name]
    file = table.files[cells.index(cell)] if cell in cells.values else table.name
    return DataError(
        f"The column {name!r} of {file} has dates such as {cell}, in which day and month cannot be told apart; give "
        'it a "format" such as "%d/%m/%Y" in the schema (`flobc docs data the-data-dictionary`), or write them as '
        "2024-12-31."
    )


def describe_unclear_number(table: Table, name: str) -> str:
    """Return a question if a file does not show what a cell such as ``1.250`` means, or else an empty text."""
    cells = table.columns[name]
    for file in cells.files:
        cell = file.decimal[1]
        if cell and cell in cells.values:
            row = cells.index(cell)
            return (
                f"{table.locate(row)} has {cell!r} in column {name!r}, and the file does not show its decimal sign; "
                f'is it {file.parse(cell):g}? Give the column "decimal": "." or "decimal": "," in the schema.'
            )
    return ""


def _fold_limit(text: str) -> str:
    """Return one spelling for ``<5``, ``< 5`` and ``<5.0``, and one for ``<0.5`` and ``<0,5``."""
    return re.sub(r"\s|(?<=\d)(\.0+|,00?)$", "", re.sub(r"(?<=\d),(?=\d\d?$)|(?<=\D0),", ".", text.casefold()))


def parse_limit(cell: str, decimal: str) -> tuple[str, float]:
    """Return the sign and the number of a result such as ``<10``. The number is NaN for any other cell."""
    match = LIMIT.fullmatch(cell)
    if match is None:
        return "", np.nan
    return match[1].replace("≤", "<=").replace("≥", ">="), float(parse_numbers([match[2]], decimal)[0])


def _substitute_limit(cell: str, decimal: str) -> float:
    """Return half of a positive lower limit (Hornung and Reed 1990), or else the limit itself."""
    sign, limit = parse_limit(cell, decimal)
    return limit / 2 if sign.startswith("<") and limit > 0 else limit


def _substitute_limits(cells: Cells) -> tuple[Indices, Numbers]:
    """Like :func:`_substitute_limit`, in the form of each cell's file. Return the rows that have a limit too."""
    if not any(map(LIMIT.match, cells.words.values)):
        return np.empty(0, np.int64), np.empty(0)
    bounds = cells.gather(lambda file: file.bounds)
    rows = np.flatnonzero(~np.isnan(bounds))
    is_lower = cells.select(rows).map(lambda cell: cell[0] in "<≤", bool) & (bounds[rows] > 0)
    return rows, np.where(is_lower, bounds[rows] / 2, bounds[rows])


def list_declared_limits(column: Column) -> tuple[tuple[str, float], ...]:
    """Return the limits that would be read differently if the column did not list them."""
    return tuple(
        (text, number)
        for text, number in column.limits
        if all(_substitute_limit(text, decimal) != number for decimal in (".", ","))
    )


def has_usual_codes(column: Column) -> bool:
    """Return whether a column has only the missing codes and limits that exports commonly have.

    A declared limit is usual if it means "below the limit of detection", and counts as a number from 0 to that limit.
    Other names and mapped codes are never usual, because they can select any column or value.
    """
    for text, number in list_declared_limits(column):
        _, limit = parse_limit(text, ".")
        is_in_range = number == 0 or 0 < number <= limit
        if not (UNDETECTED.fullmatch(text) and is_in_range):
            return False

    return not (column.aliases or column.codes) and all(map(is_usual_missing_code, column.missing))


def parse_hours(cells: Sequence[str]) -> Numbers:
    """Return times of day and durations, such as ``23:59`` or ``2 days, 3:30:00``, in hours. Other cells become NaN."""
    return np.array([_parse_hours(cell) for cell in cells], np.float64)


def _parse_hours(cell: str) -> float:
    match = _HOURS.fullmatch(cell)
    if match is None:
        return np.nan
    days, sign, hours, minutes, seconds = match.groups()
    time = int(hours) + int(minutes) / 60 + float(seconds or 0) / 3600
    return 24.0 * int(days or 0) + (-time if sign == "-" else time)
