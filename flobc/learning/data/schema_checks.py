"""Find files that write a column differently than the other files of a data set, or than its schema.

Parties export their tables from different systems. If one writes ``Yes`` for ``yes``, 1 for ``female`` or pounds for
kilograms, training works, but the model is wrong for that party. What is certainly a mistake is refused. All else is a
warning, because parties may really differ.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from math import inf, sqrt
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError
from flobc.learning.data.cells import Cells
from flobc.learning.data.column_encoding import MAX_VALUES, Column, read_categories, read_numbers, suspect_codes
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.number_forms import Numbers
from flobc.learning.data.table_encoding import Label, TableEncoding
from flobc.learning.data.task_uri import parse_criterion
from flobc.learning.task_api.task import Indices

_FEWEST_ROWS = 20
"""Fewer rows may differ from the others by chance."""
_UNKNOWN_SHARE = 0.2
"""If this share of a file's cells has values that others lack, it probably uses other codes."""
_NEARLY_ALL = 0.9
"""The same for a schema that lists only the most frequent values."""
_MAX_MEAN_SHIFT = 3.0
"""Means differ if they are this many standard deviations apart. Weights in pounds and in kilograms are about 4."""
_MAX_SCALE_RATIO = 8.0
"""Standard deviations differ if one is this many times the other. Outliers alone often make it 3."""
_SHOWN_WARNINGS = 8


@dataclass(frozen=True)
class Spread:
    """The numbers that a column has in one file or schema. The last three fields keep their defaults if unknown.

    Attributes:
        name: The name of the file or schema, for messages.
        mean: The mean of the numbers.
        scale: Their standard deviation.
        rows: The number of the file's rows.
        count: How many of these have a number.
        lowest: The smallest number.
        highest: The largest number.
        different: How many different numbers there are.
    """

    name: str
    mean: float
    scale: float
    rows: int = 0
    count: int = 0
    lowest: float = -inf
    highest: float = inf
    different: float = inf


def require_same_spelling(table: Table, label: Label, labels: npt.NDArray[Any]) -> None:
    """Check that files do not spell one class differently, such as ``yes`` and ``Yes.``.

    Raises:
        DataError: They do. The message names the first line of the rarer spelling.
    """
    for usual, other in _list_similar_classes(label, labels):
        usual_files = {table.files[row] for row in np.flatnonzero(labels == usual).tolist()}
        other_files = {table.files[row] for row in np.flatnonzero(labels == other).tolist()}
        if usual_files.isdisjoint(other_files):
            raise DataError(
                f"{table.locate(int(np.argmax(labels == other)))} has the {label.name} {label.classes[other]!r}, but "
                f"{min(usual_files)} has {label.classes[usual]!r}; spell each class the same in all files."
            )


def require_trained_classes(
    table: Table, label: Label, labels: npt.NDArray[Any], train: Indices, others: Iterable[Indices]
) -> None:
    """Check that validation and test each have a class that occurs in training.

    Args:
        table: The rows, for the message.
        label: The label, whose classes are numbered in ``labels``.
        labels: The class of each row, of shape (N,).
        train: The rows for training.
        others: The rows of each other part.

    Raises:
        DataError: A part has only classes that training lacks.
    """
    if not label.classes:
        return

    for rows in others:
        if not np.isin(labels[rows], labels[train]).any():
            known = _show(label.classes[each] for each in np.unique(labels[train]))
            raise DataError(
                f"{table.locate(rows[0])} has the {label.name} {label.classes[labels[rows[0]]]!r}, but the training "
                f"data has only {known}; use the same classes in all files."
            )


def compare_files(table: Table, encoding: TableEncoding, labels: npt.NDArray[Any]) -> list[str]:
    """Return a warning for each column in which a file of ``table`` disagrees with the others.

    Args:
        table: The rows of all files.
        encoding: How their cells are read.
        labels: Class numbers or targets, of shape (N,).
    """
    label = encoding.label
    warnings = [
        f"{table.locate(int(np.argmax(labels == other)))} has the {label.name} {label.classes[other]!r}, which is "
        f"learnt as another class than {label.classes[usual]!r}; if they are one class, spell them the same."
        for usual, other in _list_similar_classes(label, labels)
        if len(label.classes[other]) > 1  # the letters a and A may well be two classes
    ]

    rows_by_file = _list_files(table)
    if len(rows_by_file) < 2:
        return shorten(warnings)

    if label.classes:
        classes = Cells.from_texts(label.classes).select(labels)
        warnings += compare_values(label.name, _count_by_file(classes, rows_by_file), is_label=True)
    for column in _list_columns(table, encoding):
        if column.kind == "category":
            warnings += compare_values(column.name, _count_by_file(read_categories(column, table), rows_by_file))
        else:
            warnings += compare_numbers(column.name, _measure(read_numbers(column, table), rows_by_file))
    return shorten(warnings)


def compare_with_schema(table: Table, encoding: TableEncoding, name: str) -> list[str]:
    """Return a warning for each column in which a file disagrees with an encoding.

    Args:
        table: The rows of all files.
        encoding: The encoding, which was fitted to other rows.
        name: Where the encoding is from, such as ``the schema``.

    Raises:
        DataError: A cell is of the wrong kind.
    """
    files = _list_files(table)
    warnings: list[str] = []
    for column in _list_columns(table, encoding):
        if column.kind == "number":
            reference = Spread(name, column.mean, column.scale)
            warnings += compare_numbers(column.name, _measure(read_numbers(column, table), files), reference)
            continue

        cells = read_categories(column, table)
        max_share = _UNKNOWN_SHARE if len(column.values) < MAX_VALUES else _NEARLY_ALL
        for file, rows in files.items():
            counts = cells.select(rows).count_values()
            unknown_values = [value for value, _ in counts.most_common() if value not in column.values]
            if sum(counts[value] for value in unknown_values) >= max_share * len(rows) or _is_respelt(
                unknown_values, column.values
            ):
                warnings.append(
                    f"{file} has {_show(unknown_values)} in column {column.name!r}, where {name} has "
                    f"{_show(column.values)}. The model ignores unknown values; use the same codes."
                )
    return shorten(warnings)


def find_suspected_codes(table: Table, encoding: TableEncoding, where: Sequence[str] = ()) -> Iterator[Column]:
    """Yield each column that is read as a quantity but seems to have undeclared codes, with these as ``missing``.

    Args:
        table: The rows.
        encoding: How their cells are read.
        where: Eligibility criteria. A column that one compares with ``<`` or ``>`` is a quantity too.
    """
    compared_names = [name for name, sign, _ in map(parse_criterion, where) if sign[0] in "<>"]
    columns = {name: Column(name, "unused") for name in compared_names}
    columns |= {column.name: column for column in (*encoding.columns, encoding.label.column)}

    for name, column in columns.items():
        is_read = name in table.columns and (column.kind in ("number", "date", "time") or name in compared_names)
        codes = suspect_codes(column, table) if is_read else []
        if codes:
            yield replace(column, missing=tuple(codes))


def describe_suspected_code(table: Table, column: Column) -> str:
    """Return the warning for a result of :func:`find_suspected_codes`."""
    return (
        f"{table.name} has {_show(column.missing)} in column {column.name!r}, which looks like a missing code but "
        'counts as a value; if it is one, empty these cells, or list it in the schema under "missing".'
    )


def describe_suspected_codes(table: Table, encoding: TableEncoding, where: Sequence[str] = ()) -> list[str]:
    """Return a warning for each column that seems to have missing codes which the encoding lacks (RESULTS-18).

    Args:
        table: The rows.
        encoding: How their cells are read.
        where: Eligibility criteria. A column that one compares with ``<`` or ``>`` is examined too.
    """
    return shorten([describe_suspected_code(table, each) for each in find_suspected_codes(table, encoding, where)])


def _list_files(table: Table) -> dict[str, Indices]:
    """Return the rows of each file, the largest file first."""
    files = {file: np.flatnonzero(table.files.codes == code) for code, file in enumerate(table.files.values)}
    return dict(sorted(files.items(), key=lambda item: -len(item[1])))


def _list_columns(table: Table, encoding: TableEncoding) -> list[Column]:
    """Return the categories and numbers, with a label that is a number. Dates differ between files by nature."""
    label = encoding.label
    target = () if label.classes else (label.column,)
    columns = (*target, *encoding.columns)
    return [column for column in columns if column.kind in ("category", "number") and column.name in table.columns]


def _fold(value: str) -> str:
    """Return a value without what differs between spellings. Signs stay, as in ``A-``, ``C++`` and ``<=50K``."""
    return re.sub(r"(?<=[^\W\d])[\s_-]+(?=\w)", "", value.casefold().strip("'\"").rstrip(". "))


def _is_respelt(unknown: Iterable[str], known: Iterable[str]) -> bool:
    return not set(map(_fold, unknown)).isdisjoint(map(_fold, known))


def _list_similar_classes(label: Label, labels: npt.NDArray[Any]) -> Iterator[tuple[int, int]]:
    """Yield pairs of classes that differ only in spelling, the more frequent one first."""
    if not label.classes:
        return

    usual: dict[str, int] = {}
    for number, _ in Counter(labels.tolist()).most_common():
        first = usual.setdefault(_fold(label.classes[number]), number)
        if first != number:
            yield first, number


def _count_by_file(cells: Cells, files: Mapping[str, Indices]) -> dict[str, Counter[str]]:
    return {file: cells.select(rows).count_values() for file, rows in files.items()}


def compare_values(name: str, files: Mapping[str, Counter[str]], *, is_label: bool = False) -> list[str]:
    """Return a warning for each file whose values the other files lack.

    Args:
        name: The column's name.
        files: How often each value occurs, by file.
        is_label: Whether the column is the label, whose values are never expected to differ by file.
    """
    if len(files) < 2:
        return []

    total_counts: Counter[str] = Counter()
    for counts in files.values():
        total_counts.update(counts)

    warnings = {}
    for file, counts in files.items():
        num_rows = counts.total()
        other_values = [value for value, _ in (total_counts - counts).most_common()]
        own_values = [value for value, count in counts.most_common() if count == total_counts[value]]

        is_many = sum(counts[value] for value in own_values) >= _UNKNOWN_SHARE * num_rows
        # The codes 1 and 2 in place of 0 and 1 have few unknown cells if the second value is rare.
        is_shifted = own_values and other_values[0] not in counts
        # A file with one value, such as its own city, and a column with many values differ by nature.
        has_codes = is_label or (len(total_counts) <= MAX_VALUES and (len(counts) > 1 or "" in counts))

        if _is_respelt(own_values, other_values) or (
            has_codes and num_rows >= _FEWEST_ROWS and (is_many or is_shifted)
        ):
            warnings[file] = (
                f"Only {file} has {_show(own_values)} in column {name!r}; the other files have {_show(other_values)}. "
                "If these mean the same, use the same codes in all files."
            )

    if len(warnings) < len(files):
        return list(warnings.values())
    # Every file has its own values. For two files that is one disagreement, so the first warning is dropped. Among many
    # files, such values describe the party, like its wards, and are a problem only in the label.
    return list(warnings.values())[1:] if is_label or len(files) == 2 else []


def _measure(numbers: Numbers, files: Mapping[str, Indices]) -> list[Spread]:
    return [_measure_file(file, numbers[rows]) for file, rows in files.items()]


def _measure_file(file: str, numbers: Numbers) -> Spread:
    values = numbers[~np.isnan(numbers)]
    if not len(values):
        return Spread(file, mean=0.0, scale=0.0, rows=len(numbers))

    return Spread(
        file,
        mean=float(values.mean()),
        scale=float(values.std()),
        rows=len(numbers),
        count=len(values),
        lowest=float(values.min()),
        highest=float(values.max()),
        different=len(np.unique(values)),
    )


def _find_typical(files: Sequence[Spread]) -> Spread | None:
    """Return the file with the median mean, the first of two. Unlike pooled rows, no odd file can distort it."""
    large = [file for file in files if file.count >= _FEWEST_ROWS]
    means = sorted(file.mean for file in large)
    middle = means[(len(means) - 1) // 2 : len(means) // 2 + 1]
    return next((file for file in large if file.mean in middle), None)


def compare_numbers(name: str, files: Sequence[Spread], reference: Spread | None = None) -> list[str]:
    """Return a warning for each file whose numbers are missing, or far from the reference (default: a typical file)."""
    reference = reference or _find_typical(files)
    if reference is None:
        return []

    warnings = []
    for file in files:
        if not file.count and file.rows >= _FEWEST_ROWS:
            warnings.append(
                f"{file.name} has no values in column {name!r}, but {reference.name} has; they get the mean."
            )
        elif file.count >= _FEWEST_ROWS and _is_far(file, reference):
            warnings.append(
                f"{file.name} has the mean {file.mean:.3g} and the standard deviation {file.scale:.3g} in column "
                f"{name!r}, but {reference.name} has {reference.mean:.3g} and {reference.scale:.3g}; check that both "
                "use the same unit or codes."
            )
    return warnings


def _is_far(file: Spread, reference: Spread) -> bool:
    """Return whether a file's numbers differ so much from the reference that they may have another unit or codes."""
    if file.lowest == file.highest or not reference.scale:  # a constant says nothing about its unit
        return False

    is_shifted = abs(file.mean - reference.mean) > _MAX_MEAN_SHIFT * sqrt(file.scale * reference.scale)
    is_outside = not file.lowest <= reference.mean <= file.highest  # the codes 1 and 2 for 0 and 1
    is_scaled = (
        not 1 / _MAX_SCALE_RATIO < file.scale / reference.scale < _MAX_SCALE_RATIO and file.different >= _FEWEST_ROWS
    )
    # With few values, a rare one makes the scale small, but never the range. Such an input hardly moves a model.
    is_narrow = _MAX_SCALE_RATIO * (file.highest - file.lowest) < reference.scale
    return is_shifted or is_outside or is_scaled or is_narrow


def _show(values: Iterable[str]) -> str:
    shown = [repr(value) if value else "empty cells" for value in values]
    return ", ".join(shown[:4]) + (", ..." if len(shown) > 4 else "")


def shorten(warnings: list[str]) -> list[str]:
    """Return the first warnings, and the number of the others if there are many."""
    hidden = len(warnings) - _SHOWN_WARNINGS
    return warnings if hidden < 2 else [*warnings[:_SHOWN_WARNINGS], f"There are {hidden} more such differences."]
