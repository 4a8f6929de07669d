"""Count and describe the patients of a site: their flow, and table 1 (RESULTS-3, RESULTS-6)."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from math import floor, log10, sqrt
from typing import Literal

import numpy as np

from flobc.learning.data.column_encoding import Column, mark_declared_missing, read_categories, read_numbers
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.disclosure import Persons, identify_persons, winsorise
from flobc.learning.data.loaded_data import TableRows
from flobc.learning.data.number_forms import Numbers
from flobc.learning.data.site_results import RepeatedExamples
from flobc.learning.data.table_encoding import TableEncoding
from flobc.learning.data.task_uri import parse_criterion
from flobc.learning.task_api.task import Examples, Indices
from flobc.studies.results.figures import (
    MOST_CELLS,
    MOST_CLASSES,
    MOST_COLUMNS,
    Cell,
    Characteristic,
    Flow,
    Moments,
    SiteFigures,
    shorten_name,
)
from flobc.studies.results.patient_sets import SketchedFigures, assign_buckets, sketch_sets
from flobc.studies.results.rounding import count_decimals

_ONE_DOMINATES = 0.5
_FEW_DOMINATE = 0.9
"""The usual dominance rule: the share of a sum of squares that one patient, or the outermost few, may have."""
_FEW_VALUES = 4
"""A total, a mean and a variance determine the counts of three values, and often of four, because counts are whole."""


@dataclass(frozen=True, eq=False)
class Cohort:
    """Which patient each example belongs to, and how many patients are excluded.

    Attributes:
        persons: For training, validation and test, the patient of each example.
        ineligible: The number of patients who fail a criterion.
        without_outcome: The number of eligible patients without an outcome.
        first_rows: For a table, the first row of each included patient.
        buckets: For a whole table, the bucket of each of these patients.
        criteria: For a whole table, as in ``SketchedFigures``.
        split_by: For a whole table, as in ``SketchedFigures``.
        flow_sketches: For a whole table, as in ``SketchedFigures``.
    """

    persons: tuple[Indices, ...]
    ineligible: int = 0
    without_outcome: int = 0
    first_rows: Table | None = None
    buckets: Indices | None = None
    criteria: tuple[str, ...] = ()
    split_by: str = ""
    flow_sketches: str = ""

    def add_sketches(self, figures: SiteFigures, encoding: TableEncoding, classes: Indices | None) -> SiteFigures:
        """Return the statistics with the sketches of their counts, or unchanged if this cohort is not a whole table.

        Args:
            figures: The flow and table 1 of this cohort.
            encoding: The table's schema.
            classes: The class of each example of all parts, (N,), or None if the outcome has no classes.
        """
        if self.buckets is None or self.first_rows is None:
            return figures

        inputs_by_name = {shorten_name(column.name): column for column in encoding.columns if column.width}
        cell_indices_by_column = [
            (characteristic, find_cells(inputs_by_name[characteristic.name], self.first_rows))
            for characteristic in figures.columns
        ]
        if figures.outcome is not None and classes is not None:
            cell_indices_by_column.append((figures.outcome, find_classes(classes, np.concatenate(self.persons))))

        return SketchedFigures(
            **dict(figures),
            criteria=self.criteria,
            split_by=self.split_by,
            flow_sketches=self.flow_sketches,
            cell_sketches={
                characteristic.name: sketch_sets(self.buckets, cell_indices, len(characteristic.cells))
                for characteristic, cell_indices in cell_indices_by_column
            },
        )

    def count_flow(self) -> Flow:
        """Return the exact flow of patients."""
        train, validation, test = self.persons
        everyone = np.concatenate(self.persons)
        return Flow(
            patients=count_persons(everyone),
            train=count_persons(train),
            validation=count_persons(validation),
            test=count_persons(test),
            ineligible=self.ineligible,
            without_outcome=self.without_outcome,
            has_repeated_rows=count_persons(everyone) < len(everyone),
            has_shared_patients=bool(np.isin(test, np.concatenate([train, validation])).any()),
        )


def count_persons(persons: Indices) -> int:
    """Return the number of different persons."""
    return len(np.unique(persons))


def find_table_cohort(rows: TableRows, encoding: TableEncoding, site: str | None) -> Cohort:
    """Return the cohort of a table: the patient behind each example, and the numbers of excluded patients.

    Args:
        rows: The whole table, with the rows that are eligible and those of training, validation and test.
        encoding: The table's schema.
        site: The name of one group of rows to describe alone. With None, all rows count, and the cohort also gets the
            sketches with which later reports are compared.
    """
    is_site_row = np.ones(len(rows.whole), dtype=bool) if site is None else np.asarray(rows.groups == site)
    parts = [part[is_site_row[part]] for part in rows.parts]
    included_rows = np.sort(np.concatenate(parts))

    person_column = Persons(rows.whole.select(included_rows.tolist()), encoding).column
    persons = identify_persons(rows.whole, person_column)
    num_eligible = count_persons(persons[rows.eligible[is_site_row[rows.eligible]]])
    _, first_occurrences = np.unique(persons[included_rows], return_index=True)
    first_row_indices = included_rows[first_occurrences]  # one row for each included patient

    cohort = Cohort(
        tuple(persons[part] for part in parts),
        ineligible=count_persons(persons[is_site_row]) - num_eligible,
        without_outcome=num_eligible - len(first_row_indices),
        first_rows=rows.whole.select(first_row_indices.tolist()),
    )
    # Only a simulated run selects one site from a table. It publishes no report, so it needs no sketches.
    if site is not None:
        return cohort

    # Each patient's step in the flow. If a column divides the included patients, each part is a step of its own.
    buckets = assign_buckets(rows.whole, persons)
    ineligible, without_outcome, included = range(3)
    steps = np.full(len(buckets), ineligible)
    steps[persons[rows.eligible]] = without_outcome
    for part_index, part in enumerate(parts if rows.split_by else [included_rows]):
        steps[persons[part]] = included + part_index

    return replace(
        cohort,
        buckets=buckets[persons[first_row_indices]],
        criteria=_list_selecting_columns(rows, encoding),
        split_by=shorten_name(rows.split_by) if rows.split_by else "",
        flow_sketches=sketch_sets(buckets, steps, steps.max() + 1),
    )


def _list_selecting_columns(rows: TableRows, encoding: TableEncoding) -> tuple[str, ...]:
    """Return the names of the columns that decide who is included in a study.

    These are the columns in the study's criteria, and the outcome's columns if a row has a code for "missing" there.
    """
    outcome_columns = filter(None, (encoding.label.column, encoding.time))
    names = {column.name for column in outcome_columns if mark_declared_missing(column, rows.whole).any()}
    names |= {parse_criterion(criterion)[0] for criterion in rows.where}
    return tuple(sorted(map(shorten_name, names)))


def find_example_cohort(parts: Sequence[Examples], chosen: Sequence[Indices]) -> Cohort:
    """Return the cohort of the ``chosen`` examples of each part.

    Each example counts as one patient, but the copies in ``RepeatedExamples`` count as the same patient.
    """
    persons = []
    first_id = 0
    for part, rows in zip(parts, chosen, strict=True):
        person_ids = rows
        if isinstance(part, RepeatedExamples):
            _, person_ids = np.unique(np.asarray(part.features)[rows], axis=0, return_inverse=True)
        persons.append(first_id + person_ids)
        first_id += len(part)
    return Cohort(tuple(persons))


def describe_columns(table: Table, encoding: TableEncoding, min_patients: int) -> tuple[list[Characteristic], int]:
    """Return table 1's entries for the model's inputs, and how many inputs were omitted to fit the size limits.

    ``table`` must have one row per patient.
    """
    inputs = [column for column in encoding.columns if column.width]
    characteristics = [describe_column(column, table, min_patients) for column in inputs[:MOST_COLUMNS]]
    num_fitting = int((np.cumsum([len(column.cells) for column in characteristics]) <= MOST_CELLS).sum())
    return characteristics[:num_fitting], len(inputs) - num_fitting


def describe_column(column: Column, table: Table, min_patients: int) -> Characteristic:
    """Describe one column of a table with one row per patient.

    Raises:
        DataError: If a cell does not fit the column's kind.
    """
    if column.kind != "category":
        kind: Literal["number", "date"] = "date" if column.kind == "date" else "number"
        return describe_numbers(column.name, read_numbers(column, table), min_patients, kind)

    values = _list_values(column)
    *counts, num_other, num_missing = np.bincount(find_cells(column, table), minlength=len(values) + 2).tolist()
    value_cells = [Cell(name=shorten_name(value), count=count) for value, count in zip(values, counts, strict=True)]
    cells = (*value_cells, Cell(role="other", count=num_other), Cell(role="missing", count=num_missing))
    return Characteristic(name=shorten_name(column.name), kind="category", cells=cells)


def find_cells(column: Column, table: Table) -> Indices:
    """Return the place of each row's cell in the result of :func:`describe_column`."""
    if column.kind != "category":
        return np.where(np.isfinite(read_numbers(column, table)), 0, 1)  # the cells "known" and "missing"

    # The cells are the column's values, then "other", and then "missing", which is read as an empty text.
    values = _list_values(column)
    places = {value: place for place, value in enumerate(values)} | {"": len(values) + 1}
    return np.array([places.get(cell, len(values)) for cell in read_categories(column, table)], np.int64)


def _list_values(column: Column) -> list[str]:
    return list(dict.fromkeys(filter(None, column.values[:MOST_CLASSES])))


def describe_classes(name: str, classes: Sequence[str], labels: Indices, persons: Indices) -> Characteristic | None:
    """Describe an outcome, or return None if it has too many classes for a table.

    Args:
        name: The outcome's name in table 1.
        classes: The names of its classes.
        labels: The class of each row, (N,).
        persons: The patient of each row, (N,).
    """
    if len(classes) > MOST_CLASSES:
        return None
    counts = count_classes(labels, persons, len(classes))
    cells = tuple(Cell(name=shorten_name(each), count=count) for each, count in zip(classes, counts, strict=True))
    return Characteristic(name=shorten_name(name), kind="category", cells=cells)


def count_classes(labels: Indices, persons: Indices, classes: int) -> list[int]:
    """Return the patients in each class."""
    return [int(count) for count in np.bincount(find_classes(labels, persons), minlength=classes)]


def find_classes(labels: Indices, persons: Indices) -> Indices:
    """Return each patient's highest class, so that one event in any row is an event: from (N,) to (P,)."""
    highest = np.full(persons.max() + 1, -1)
    np.maximum.at(highest, persons, labels.astype(np.int64))
    return highest[highest >= 0]


def describe_numbers(
    name: str, numbers: Numbers, min_patients: int, kind: Literal["number", "date"] = "number"
) -> Characteristic:
    """Describe one number of each patient, (P,). NaN is a missing one."""
    known = numbers[np.isfinite(numbers)]
    missing = len(numbers) - len(known)
    cells = (Cell(role="known", count=len(known)), Cell(role="missing", count=missing))
    moments = _compute_moments(known, missing, min_patients)
    return Characteristic(name=shorten_name(name), kind=kind, cells=cells, moments=moments)


def limit_outliers(numbers: Numbers, persons: Indices, min_patients: int) -> Numbers:
    """Return the numbers, winsorised if single patients would show in their variance; NaN if the patients are too few.

    Args:
        numbers: The number of each row, (N,).
        persons: The patient of each row, (N,).
        min_patients: The site's threshold.
    """
    winsorised = winsorise(numbers, persons, min_patients)
    if np.isnan(winsorised).all():
        return winsorised

    squares_by_patient = np.bincount(persons, (numbers - numbers.mean()) ** 2)
    one_dominates = squares_by_patient.max() > _ONE_DOMINATES * squares_by_patient.sum()
    few_dominate = winsorised.var() < (1 - _FEW_DOMINATE) * numbers.var()
    return winsorised if one_dominates or few_dominate else numbers


def shows_few_patients(numbers: Numbers, persons: Indices, min_patients: int) -> bool:
    """Return whether a mean and a variance would reveal a count of fewer than ``min_patients`` patients.

    They do so if the numbers have so few distinct values that the two determine the count of each, as with a rare flag.
    """
    distinct_values = np.unique(numbers)
    # Winsorising may have made all values equal, and the mean is then one patient's value.
    if len(distinct_values) <= 1:
        return True
    if len(distinct_values) > _FEW_VALUES:
        return False
    return any(count_persons(persons[numbers == value]) < min_patients for value in distinct_values)


def _compute_moments(known_values: Numbers, num_missing: int, min_patients: int) -> Moments | None:
    """Return the rounded mean and standard deviation of one value per patient, or None if they must not be shown."""
    persons = np.arange(len(known_values))
    numbers = limit_outliers(known_values, persons, min_patients)
    if shows_few_patients(numbers, persons, min_patients):
        return None
    deviation = float(numbers.std(ddof=1))
    if not deviation:
        return None

    decimals = count_decimals(deviation / sqrt(len(numbers)))
    # If few values are missing, their count is hidden. A precise mean of whole numbers would reveal its denominator,
    # and so that count. Round until the last digit is no finer than the values' smallest step over the patients.
    if 0 < num_missing < min_patients:
        smallest_step = float(np.diff(np.unique(numbers)).min())
        decimals = min(decimals, floor(log10(len(known_values) + num_missing - min_patients) - log10(smallest_step)))

    return Moments(
        mean=round(float(numbers.mean()), decimals),
        deviation=round(deviation, decimals),
        decimals=decimals,
        is_winsorised=not np.array_equal(numbers, known_values),
    )
