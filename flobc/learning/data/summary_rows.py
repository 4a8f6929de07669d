"""Leave out the rows of totals and averages that spreadsheets and reports put among the examples.

One such row can be hundreds of times as large as all others, and spoil the scale of every column.
"""

import re
from dataclasses import replace

import numpy as np

from flobc.learning.data.cells import map_columns
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.number_forms import Numbers, parse_numbers
from flobc.learning.task_api.task import Indices

_WORDS = (
    r"(sub)?totals?|sum|summe|zwischensumme|gesamt(summe|ergebnis)?|insgesamt|ergebnis|totale|totaal|totalt|suma"
    r"|summa|soma|razem|итого|всего|合计|合計|总计|average|avg|mean|mittelwert|durchschnitt|moyenne"
)
_SUMMARY = re.compile(rf"(.* )?({_WORDS})([ :(].*)?", re.IGNORECASE)
_ONLY_SUMMARY = re.compile(rf"(grand |overall )?({_WORDS}) ?:?", re.IGNORECASE)
_LAST_ROWS = 3
_EXCESS = 2
_FEWEST_TERMS = 5
"""Fewer numbers often add up by chance."""
_FEWEST_ROWS = 10
_PROBED_ROWS = 1000
_ROUNDING = 1e-3


def drop_summaries(table: Table) -> Table:
    """Return the table of one file without its summaries. A warning names their lines.

    A summary is one of these:

    - The first or one of the last rows, if at least half of its numbers are the sums of their columns.
    - Such a row that begins with a word such as "Total", if no other row has that cell and it has empty ones.
    - Any row that has such a word in the first column, an empty cell below a filled one, and the sum of the rows since
      the last summary.
    """
    if len(table) < _FEWEST_ROWS:
        return table

    is_example = np.ones(len(table), bool)
    is_example[_find_subtotals(table)] = False
    edges = [0, *range(len(table) - _LAST_ROWS, len(table))]
    cells = {row: {name: column.texts[row].as_py().strip() for name, column in table.columns.items()} for row in edges}
    is_example[[row for row in edges if _is_named(table, cells[row])]] = False

    names = [
        name for name in table.columns if not np.isnan(parse_numbers([cells[row][name] for row in edges], ",")).all()
    ]
    columns = map_columns(lambda name: table.columns[name].numbers, names, len(table))
    for row in edges:
        others = np.flatnonzero(is_example & (np.arange(len(table)) != row))
        filled = [numbers for numbers in columns if not np.isnan(numbers[row])]
        if any(_is_large_sum(numbers, row, others) for numbers in filled):
            # Among many columns of rare counts, one adds up by chance.
            is_example[row] &= 2 * sum(_is_sum(numbers, row, others) for numbers in filled) < len(filled)

    if is_example.all():
        return table
    lines = [str(line) for line in table.lines[~is_example].tolist()]
    shown = f"line {lines[0]}" if len(lines) == 1 else f"lines {', '.join(lines[:5])}{', ...' * (len(lines) > 5)}"
    warning = f"Left out of {table.name}: {shown}, with totals or averages of the other rows."
    return replace(table.select(np.flatnonzero(is_example)), warnings=(*table.warnings, warning))


def _is_named(table: Table, cells: dict[str, str]) -> bool:
    name, cell = next(((name, cell) for name, cell in cells.items() if cell), ("", ""))
    is_summary = _ONLY_SUMMARY.fullmatch(cell) is not None and "" in cells.values()
    return is_summary and table.columns[name].count_values()[cell] == 1


def _find_subtotals(table: Table) -> list[int]:
    first_column = next(iter(table.columns.values()))
    is_named = first_column.search(_WORDS)
    if 3 * is_named.sum() > len(table):  # a value of a category
        return []

    subtotals = [-1]
    for row in np.flatnonzero(is_named).tolist():
        pairs = (list(cells[row - 1 : row + 1]) for cells in table.columns.values())
        if row and _SUMMARY.fullmatch(first_column[row]) and any(above and not cell for above, cell in pairs):
            start = subtotals[-1] + 1
            columns = (cells.numbers for cells in table.columns.values())
            if any(_is_large_sum(numbers, row, np.arange(start, row)) for numbers in columns):
                subtotals.append(row)
    return subtotals[1:]


def _is_large_sum(numbers: Numbers, row: int, terms: Indices) -> bool:
    """Return whether a row has the sum of several other rows, and far more than each of them."""
    for part in (terms[:_PROBED_ROWS], terms):  # the first rows spare most of the work
        if not abs(numbers[row]) > _EXCESS * np.nanmax(np.abs(numbers[part]), initial=0):
            return False
    return bool(np.count_nonzero(np.nan_to_num(numbers[terms])) >= _FEWEST_TERMS) and _is_sum(numbers, row, terms)


def _is_sum(numbers: Numbers, row: int, terms: Indices) -> bool:
    return bool(numbers[row] and abs(np.nansum(numbers[terms]) - numbers[row]) <= _ROUNDING * abs(numbers[row]))
