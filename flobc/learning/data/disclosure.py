"""Decide what of a table may leave its owner, in a study or a run: only what ``min_patients`` persons share (STUDY-14).

Theory of operation: all counts refer to persons, because one person may have many rows. A rare value of a category
is left out. Numbers are winsorised, so that no outlier shows in a mean, and the results are rounded, so that two
versions of a table do not show the person by whom they differ. This is a threshold rule, and no differential privacy.
"""

from collections import Counter
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import replace
from math import floor, log10, sqrt
from typing import cast

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError
from flobc.learning.data.cells import Cells, map_columns
from flobc.learning.data.column_encoding import (
    CONSTANT,
    EMPTY,
    Column,
    fit,
    list_declared_limits,
    normalise,
    read_categories,
    read_numbers,
)
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.export_conventions import UNDETECTED, is_usual_missing_code
from flobc.learning.data.number_forms import Numbers
from flobc.learning.data.repeated_ids import find_person_column
from flobc.learning.data.table_encoding import Label, TableEncoding
from flobc.learning.task_api.task import Indices
from flobc.text.formatting import show_count

FEWEST_PERSONS = 5
"""The usual smallest cell of published health statistics, and the default of ``min_patients``."""
_DIGITS = 2
"""Significant digits of a scale. It is then off by at most 5 %, which does not matter to training."""
_TOO_FEW = "too few persons share its values, or differ in them"
_BY_ROWS = "Each row counts as one person; if a person has several, give --group-by."
_SHOWN = 10
_PROBED_ROWS = 1000


class Persons:
    """The person of each row of a table.

    Args:
        table: The rows.
        encoding: Their encoding, with whose help the column of the persons is found.
        min_patients: How many persons must share what is published.
        numbers: The person of each row, if the caller has found them.

    Attributes:
        column: The column that identifies persons. If it is empty, each row is one person.
        numbers: The person of each row, of shape (N,).
    """

    def __init__(
        self, table: Table, encoding: TableEncoding, min_patients: int = FEWEST_PERSONS, numbers: Indices | None = None
    ) -> None:
        self.min_patients = min_patients
        self.table = table
        if numbers is not None:
            self.column = encoding.group_by
            self.numbers = numbers
            return

        # Another party may have written the encoding, and left out the column of the persons.
        listed = {encoding.label.name, *(column.name for column in encoding.columns)}
        others = (Column(name, "unused") for name in table.columns if name not in listed)
        self.column = find_person_column(table, (*encoding.columns, *others), encoding.encode_labels(table))
        self.numbers = identify_persons(table, self.column)

    def count[Value: Hashable](self, values: Iterable[Value]) -> Counter[Value]:
        """Return how many persons have each value. There is one value for each row."""
        if isinstance(values, Cells):
            return cast("Counter[Value]", count_persons(values, self.numbers))
        return Counter(value for value, _ in set(zip(values, self.numbers.tolist(), strict=True)))

    def have_enough(self, is_chosen: npt.NDArray[np.bool_]) -> bool:
        """Return whether the chosen rows belong to at least ``min_patients`` persons."""
        return bool(np.count_nonzero(np.bincount(self.numbers[is_chosen])) >= self.min_patients)

    def find_rare[Value: Hashable](self, values: Iterable[Value]) -> set[Value]:
        """Return the values that too few persons have. There is one value for each row."""
        return {value for value, count in self.count(values).items() if count < self.min_patients}


def count_persons(cells: Cells, persons: Indices) -> Counter[str]:
    """Return how many persons have each text. There is one cell and one person for each row."""
    num_values = len(cells.values)
    pairs = np.sort(persons * num_values + cells.codes)
    counts = np.bincount(pairs[np.diff(pairs, prepend=-1) != 0] % num_values)
    return Counter(dict(zip(cells.values, counts.tolist(), strict=True)))


def identify_persons(table: Table, column: str) -> Indices:
    """Return a number for the person of each row. Without a ``column``, each row is one person."""
    if not column:
        return np.arange(len(table))
    # Rows without a name may all be of one person.
    return table.columns[column].translate(lambda name: normalise(name).removesuffix(".0")).rank()


def count_needed_for_mean(min_patients: int) -> int:
    """Return of how many persons ``min_patients`` keep their values when both ends are winsorised."""
    return 3 * min_patients - 2


def winsorise(numbers: Numbers, persons: Indices, min_patients: int) -> Numbers:
    """Cut numbers to limits that enough persons reach.

    Args:
        numbers: One number for each row, or NaN, of shape (N,).
        persons: The person of each row, of shape (N,).
        min_patients: How many persons must reach each limit.

    Returns:
        The cut numbers, or only NaN if too few persons have any.
    """

    def find_limit(signed: Numbers, num_persons: int) -> float:
        """Return the lowest number at which the sorted rows have reached ``num_persons`` different persons, or NaN."""
        bound = _reach(signed[:_PROBED_ROWS], persons[:_PROBED_ROWS], num_persons)  # so that few rows are sorted
        rows = np.flatnonzero(signed <= (np.inf if np.isnan(bound) else bound))
        return _reach(signed[rows], persons[rows], num_persons)

    if np.isnan(find_limit(numbers, count_needed_for_mean(min_patients))):
        return np.full_like(numbers, np.nan)
    return np.clip(numbers, find_limit(numbers, min_patients), -find_limit(-numbers, min_patients))


def _reach(numbers: Numbers, persons: Indices, num_persons: int) -> float:
    order = np.argsort(numbers)  # NaN comes last
    first_places = np.sort(np.unique(persons[order], return_index=True)[1])
    return float(numbers[order[first_places[num_persons - 1]]]) if len(first_places) >= num_persons else np.nan


def protect_encoding(
    encoding: TableEncoding, table: Table, min_patients: int = FEWEST_PERSONS
) -> tuple[TableEncoding, list[str]]:
    """Make an encoding fit to publish, so that it reveals no single person.

    Args:
        encoding: The exact encoding.
        table: The rows to which it was fitted.
        min_patients: How many persons must share a value that is published.

    Returns:
        The new encoding, and sentences about how persons were counted and what is left out.

    Raises:
        DataError: The label would reveal a person, or no column remains.
    """
    persons = Persons(table, encoding, min_patients)
    protected_encoding = protect_columns(encoding, persons)
    if classes := encoding.label.classes:
        counts = persons.count(classes[each] for each in encoding.encode_labels(table))
        require_frequent_classes(
            table.name, sorted(name for name in classes if counts[name] < min_patients), min_patients
        )

    notes = [f"Each {persons.column!r} counts as one person." if persons.column else _BY_ROWS]
    if left_out := describe_rare(encoding, protected_encoding):
        notes.append(f"Too few persons have these, so the model does not learn from them: {left_out}.")
    return protected_encoding, notes


def protect_columns(encoding: TableEncoding, persons: Persons) -> TableEncoding:
    """Return an encoding with only the values, means and scales that enough persons share. Its classes stay.

    Raises:
        DataError: The label's mean would reveal a person, or no column remains.
    """
    columns = tuple(map_columns(lambda column: _protect(column, persons), encoding.columns, len(persons.table)))
    protected_encoding = replace(encoding, label=_protect_label(encoding.label, persons), columns=columns)
    if not protected_encoding.inputs:
        raise DataError(
            f"{persons.table.name} has too few persons to describe any of its columns without revealing one."
        )
    return protected_encoding


def describe_rare(exact: TableEncoding, protected: TableEncoding) -> str:
    """Return which columns and how many values a protected encoding lacks, or an empty text."""
    left_out = []
    for old, new in zip(exact.columns, protected.columns, strict=True):
        if old.width and not new.width:
            left_out.append(f"the column {old.name!r}")
        elif old.width and old.values != new.values:
            left_out.append(f"{show_count(len(old.values) - len(new.values), 'value')} of {old.name!r}")
    return _join(left_out)


def protect_moments(numbers: Numbers, persons: Indices) -> tuple[float, float]:
    """Return a mean and a scale that reveal no person, for one number per row. They are 0 and 1 for too few persons."""
    winsorised = winsorise(numbers, persons, FEWEST_PERSONS)
    return (0.0, 1.0) if np.isnan(winsorised).any() else _compute_rounded(winsorised, persons)


def list_revealing(encoding: TableEncoding, persons: Persons) -> list[str]:
    """Return the names of the columns in which an encoding has a value, class, code or mean of too few persons."""
    names = [encoding.label.name] if list_rare_classes(encoding, persons) else []
    for column in encoding.columns:
        if column.name not in persons.table.columns:
            continue

        codes = _list_rare_codes(column, persons.table, persons.column, persons.min_patients)
        is_revealing = not all(map(_is_usual_code, codes))
        if column.kind == "category":
            is_revealing |= not persons.find_rare(read_categories(column, persons.table)).isdisjoint(
                filter(None, column.values)
            )
        elif column.width:
            is_revealing |= not _protect_numbers(column, persons).width
        if is_revealing:
            names.append(column.name)
    return names


def _is_usual_code(word: str) -> bool:
    return is_usual_missing_code(word) or UNDETECTED.fullmatch(word) is not None


def require_frequent_classes(
    name: str, rare: Sequence[str], min_patients: int = FEWEST_PERSONS, column: str = ""
) -> None:
    """Check that no class is rare. It cannot be left out, because its examples need it.

    Args:
        name: The name of the data, for the message.
        rare: The classes that too few persons have.
        min_patients: The threshold with which they were found, for the message.
        column: The label of a table, for the message.

    Raises:
        DataError: There is such a class.
    """
    if rare:
        raise DataError(
            f"Fewer than {min_patients} persons in {name} have the class {_join([repr(each) for each in rare])}, so "
            f"the list of classes would reveal them; merge or remove such classes{column and f' in column {column!r}'}."
        )


def list_rare_classes(encoding: TableEncoding, persons: Persons) -> list[str]:
    """Return the classes that some persons have, but too few."""
    classes = encoding.label.classes
    if not classes:
        return []
    return sorted(persons.find_rare(Cells.from_texts(classes).select(encoding.encode_labels(persons.table))))


def _list_rare_codes(column: Column, table: Table, person_column: str, min_patients: int) -> list[str]:
    """Return the words among a column's missing codes and limits that some persons have, but too few.

    Guessed words come from the cells, so they may be remarks about one person. Numbers need no such check, because
    only usual or frequent ones are guessed.
    """
    words = [text for text in (*column.missing, *dict(column.limits)) if any(map(str.isalpha, text))]
    if not words or column.name not in table.columns:
        return []

    counts = count_persons(table.columns[column.name], identify_persons(table, person_column))
    return [word for word in words if 0 < counts[word] < min_patients]


def require_frequent_codes(
    encoding: TableEncoding,
    whole: Table,
    included: Table,
    min_patients: int = FEWEST_PERSONS,
    *,
    allows_usual: bool = False,
) -> None:
    """Check that no column has rare codes. They cannot be left out, because their cells need them.

    Args:
        encoding: The encoding whose missing codes and limits would be published.
        whole: All rows, from which the codes were guessed.
        included: The rows that the model gets, in which the column of the persons is found.
        min_patients: How many persons must share a code.
        allows_usual: Whether words that exports commonly have, such as ``refused``, may be rare.

    Raises:
        DataError: Fewer persons have a code.
    """
    person_column = Persons(included, encoding).column
    for column in (encoding.label.column, *encoding.columns):
        rare = _list_rare_codes(column, whole, person_column, min_patients)
        rare = [word for word in rare if not (allows_usual and _is_usual_code(word))]
        if rare:
            raise DataError(
                f"Fewer than {min_patients} persons in {whole.name} have {rare[0]!r} in column {column.name!r}, so the "
                "list of its codes would reveal them; correct or empty these cells."
            )


def is_derived_from(encoding: TableEncoding, training: Table) -> bool:
    """Return whether a schema, perhaps edited, was evidently made from these rows.

    One exact mean and scale shows this. Categories count only if there are no numbers, and if they list a rare value,
    because a public list of codes may well equal the table's.
    """
    used_columns = [column for column in encoding.columns if column.width]
    numeric_columns = [column for column in used_columns if column.kind != "category"]
    if numeric_columns:
        return any(column.mean and fit(column, training) == column for column in numeric_columns)

    persons = Persons(training, encoding)
    is_exact = bool(used_columns) and all(fit(column, training) == column for column in used_columns)
    has_rare_values = any(_protect(column, persons) != column for column in used_columns)
    return is_exact and (has_rare_values or bool(list_rare_classes(encoding, persons)))


def is_listed_from(encoding: TableEncoding, table: Table) -> bool:
    """Return whether a schema may have been made from a table, because the table has every value that it lists."""
    columns = [column for column in encoding.columns if column.values and column.name in table.columns]
    return all(set(column.values) <= set(read_categories(column, table)) for column in columns)


def is_protected_fit(encoding: TableEncoding, training: Table) -> bool:
    """Return whether these rows give all of an encoding's rounded means and scales, and it has any."""
    columns = [column for column in encoding.columns if column.width and column.kind != "category"]
    if not columns or any(column.name not in training.columns for column in columns):
        return False

    persons = Persons(training, encoding)
    fitted_columns = [_protect_numbers(column, persons) for column in columns]
    return all((old.mean, old.scale) == (new.mean, new.scale) for old, new in zip(columns, fitted_columns, strict=True))


def _join(texts: Sequence[str]) -> str:
    return ", ".join(texts[:_SHOWN]) + (f" and {len(texts) - _SHOWN} more" if len(texts) > _SHOWN else "")


def _protect_label(label: Label, persons: Persons) -> Label:
    """Return the label with a mean and scale that may be published. Raise DataError if there are none."""
    if label.classes:
        return replace(label, mean=0.0, scale=1.0)

    target = _protect(label.column, persons)
    if not target.width:
        raise DataError(f"{persons.table.name} has too few persons to describe {label.name!r} without revealing one.")
    return replace(label, mean=target.mean, scale=target.scale, limits=target.limits)


def _protect(column: Column, persons: Persons) -> Column:
    """Return a column with only what enough persons share, or as unused if that is too little."""
    column = replace(column, limits=list_declared_limits(column))  # one person may have the ">89"

    # After a user has changed a column's kind, it still has the exact entries of its former kind.
    if column.kind not in ("number", "date"):
        column = replace(column, mean=0.0, scale=1.0, gaps=False)
    if column.kind != "category":
        column = replace(column, values=())

    if not column.width:
        # An empty or constant column must look like one that few persons have filled in.
        return column.to_unused(_TOO_FEW) if column.why.startswith((EMPTY, CONSTANT)) else column
    if column.kind == "category":
        return _protect_category(column, persons)
    return _protect_numbers(column, persons)


def _protect_category(column: Column, persons: Persons) -> Column:
    cells = read_categories(column, persons.table)
    counts = persons.count(cells)
    values = tuple(value for value in column.values if counts[value] >= persons.min_patients)

    # The column is kept only if enough persons have another value than the first one.
    is_varied = any(values) and persons.have_enough(~cells.mark(values[0]))
    return replace(column, values=values) if is_varied else column.to_unused(_TOO_FEW)


def _protect_numbers(column: Column, persons: Persons) -> Column:
    """Return a column with the rounded mean and scale of its winsorised numbers, or as unused if too little remains."""
    numbers = winsorise(read_numbers(column, persons.table), persons.numbers, persons.min_patients)
    is_known = ~np.isnan(numbers)
    if not is_known.any():
        return column.to_unused(_TOO_FEW)

    has_gaps = column.gaps and persons.have_enough(~is_known)
    rows = slice(None) if is_known.all() else np.flatnonzero(is_known)
    if not has_gaps and not np.ptp(numbers[rows]):
        return column.to_unused(_TOO_FEW)

    mean, scale = _compute_rounded(numbers[rows], persons.numbers[rows])
    return replace(column, mean=mean, scale=scale, gaps=has_gaps)


def _compute_rounded(numbers: Numbers, persons: Indices) -> tuple[float, float]:
    """Return a mean and a scale in which all persons have the same weight."""
    sizes = np.bincount(persons)
    weights = 1 / sizes[persons] if sizes.max() > 1 else None
    mean = float(np.average(numbers, weights=weights))
    scale = sqrt(np.average((numbers - mean) ** 2, weights=weights)) if np.ptp(numbers) else 1.0

    decimals = _DIGITS - 1 - floor(log10(scale))
    return round(mean, decimals), round(scale, decimals)
