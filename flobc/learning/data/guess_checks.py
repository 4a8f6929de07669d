"""Find the guesses about a table that a user must confirm, because they discard or reinterpret values (RESULTS-18)."""

import re
from collections.abc import Iterator, Sequence

import numpy as np

from flobc.errors import DataError
from flobc.learning.data.cells import Cells
from flobc.learning.data.column_encoding import (
    FREE_TEXT,
    IDENTIFIER,
    MAX_VALUES,
    Column,
    describe_unclear_number,
    list_declared_limits,
    mark_declared_missing,
    read_categories,
)
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.date_forms import SERIAL_DAYS, looks_like_date
from flobc.learning.data.export_conventions import MISSING, UNKNOWN
from flobc.learning.data.table_encoding import TableEncoding, describe_numbers_as_classes

_MAX_DISCARDED_SHARE = 0.2
"""The share of a column's cells that a guess may discard. Files that differ by as much also get a warning."""
_SHORT_DATE = re.compile(r"\d\d?[./]\d\d?[./]\d{2,4}|\d\d?-[A-Za-z]{3}-\d{2,4}")
"""A date whose year may lack the century."""
_QUANTITY = re.compile(
    r"[<>=≤≥~ ]*[+-]?\d(?:[\d.,]|[\s']\d{3})*(\s*[^\d\s]*\d?)|\d{4}-\d\d-\d\d|\d{2,3}/\d{2,3}|" + _SHORT_DATE.pattern
)
"""A number with its unit or a laboratory's flag, a date, or a blood pressure."""
_PLAIN = re.compile(r"[<>=≤≥~ ]*[+-]?\d[\d.]*")
_FEWEST_QUANTITIES = 20
"""Fewer different ones may be doses or stages, such as ``5 mg`` and ``2b``."""
_MOST_UNITS = 5
"""With more different endings, the cells are rather ids or addresses."""
_SHOWN = 5


def list_questions(whole: Table, included: Table, guessed: TableEncoding) -> list[str]:
    """Return a sentence for each doubtful guess.

    Args:
        whole: All rows of the table.
        included: Those that the model gets.
        guessed: The encoding that was guessed from them.
    """
    label = guessed.label
    questions = list(_ask_about_codes(label.column, whole, [text for text, _ in label.limits]))
    questions += describe_numbers_as_classes(included, label)

    words = whole.columns[label.name].words
    unknown_cells = words.select(np.flatnonzero(words.map(lambda cell: cell.lower() in UNKNOWN - MISSING, bool)))
    if label.classes and len(unknown_cells) > _MAX_DISCARDED_SHARE * len(whole):
        questions.append(
            f"{len(unknown_cells)} of {len(whole)} rows have a {label.name} such as {unknown_cells[0]!r}; is it "
            "missing, as guessed, or a class?"
        )

    quantities = [column for column in (label.column, *guessed.columns) if column.kind in ("number", "time")]
    questions += filter(None, (describe_unclear_number(whole, column.name) for column in quantities))

    for column in guessed.columns:
        questions += _ask_about_codes(column, whole, [text for text, _ in list_declared_limits(column)])
        if column.kind == "category" or column.why == FREE_TEXT or _is_date_taken_for_id(column, included):
            questions += _ask_about_texts(column, included)
    return questions


def require_no_questions(questions: Sequence[str]) -> None:
    """Stop if a guess needs the user's answer.

    Raises:
        DataError: There is a question. The message has the first ones.
    """
    if questions:
        more = f" There are {len(questions) - _SHOWN} more questions." if len(questions) > _SHOWN else ""
        raise DataError(
            f"{' '.join(questions[:_SHOWN])}{more} Correct the table, or write the guesses to a file with flobc data "
            "describe --out FILE, check them, and give --schema FILE (`flobc docs data the-data-dictionary`)."
        )


def describe_possible_dates(table: Table, guessed: TableEncoding) -> Iterator[str]:
    """Yield a warning for each column that may hold dates, but is not read as such."""
    for column in guessed.columns:
        cells = table.columns[column.name]
        subject = f"The column {column.name!r} of {table.name}"
        if column.kind == "number":
            values, _ = cells.distinct_numbers
            if len(values) >= _FEWEST_QUANTITIES and SERIAL_DAYS[0] <= values[0] and values[-1] <= SERIAL_DAYS[1]:
                yield (
                    f"{subject} has numbers such as {values[0]:g}, which may be a spreadsheet's dates; if so, give it "
                    'the "kind" "date" in the schema.'
                )
        elif column.why == FREE_TEXT:
            first_cells = cells[:_FEWEST_QUANTITIES].values
            if 2 * sum(_is_written_date(cell) and not _QUANTITY.fullmatch(cell) for cell in first_cells) > len(
                first_cells
            ):
                yield (
                    f"{subject} is not used, because not all its cells are dates of one form; give it the "
                    '"kind" "date" in the schema to find the others.'
                )


def _is_written_date(cell: str) -> bool:
    return not cell.isdecimal() and looks_like_date(cell)


def _is_date_taken_for_id(column: Column, table: Table) -> bool:
    """Return whether an id has dates without a century, or dates in only some files and so perhaps in other forms."""
    if column.why != IDENTIFIER:
        return False
    heads = [Cells([file])[:_SHOWN] for file in table.columns[column.name].files]
    has_dates = {any(map(_is_written_date, head)) for head in heads}
    return len(has_dates) > 1 or (
        True not in has_dates and any(all(map(_SHORT_DATE.fullmatch, head)) for head in heads)
    )


def _ask_about_codes(column: Column, table: Table, limits: Sequence[str]) -> Iterator[str]:
    """Yield one question about a column's guessed missing codes, and one about the first of ``limits``, if any."""
    cells = table.columns[column.name]
    if column.missing:
        is_missing = mark_declared_missing(column, table)
        row = int(is_missing.argmax())
        yield (
            f"{table.locate(row)} has {cells[row]!r} in column {column.name!r}; does "
            f"{' or '.join(map(repr, column.missing))} mean a missing value, as guessed ({is_missing.sum()} of "
            f"{len(table)} rows)?"
        )

    if limits:
        text = limits[0]
        yield (
            f"{table.locate(cells.index(text))} has {text!r} in column {column.name!r}; does it count as "
            f"{dict(column.limits)[text]:g}, as guessed?"
        )


def _ask_about_texts(column: Column, table: Table) -> Iterator[str]:
    """Yield a question if a column of texts looks like quantities, or if its frequent values leave out many rows."""
    counts = read_categories(column, table).count_values()
    del counts[""]
    unit_by_cell = {}
    for cell in counts:
        match = _QUANTITY.fullmatch(cell)
        if match:
            unit_by_cell[cell] = match[1]
    has_quantities = (
        len(unit_by_cell) >= max(_FEWEST_QUANTITIES, len(counts) / 2) and len(set(unit_by_cell.values())) <= _MOST_UNITS
    )

    # As the example, prefer a cell that is not even a quantity with a unit.
    unparsed_cells = [cell for cell in counts if not _PLAIN.fullmatch(cell)]
    example = min(unparsed_cells, key=lambda cell: cell in unit_by_cell, default=None)
    if has_quantities and example is not None:
        yield (
            f"The column {column.name!r} of {table.name} looks like numbers or dates, but has cells such as "
            f"{example!r}; is it {'a category' if column.values else 'unused'}, as guessed?"
        )
        return

    num_ignored = sum(count for value, count in counts.items() if value not in column.values)
    if len(column.values) == MAX_VALUES and num_ignored > _MAX_DISCARDED_SHARE * len(table):
        yield (
            f"The column {column.name!r} of {table.name} has {len(counts)} different values, and the {MAX_VALUES} most "
            f"frequent ones leave out {num_ignored} of {len(table)} rows; is it a category, as guessed, or one for "
            "--drop or --group-by?"
        )
