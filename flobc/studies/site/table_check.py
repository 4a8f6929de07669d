"""Compare a site's table with a study's schema, and say for each difference what it is about (STUDY-18)."""

from collections.abc import Iterator
from dataclasses import replace
from functools import cached_property
from hashlib import sha256
from pathlib import Path

import numpy as np

from flobc.errors import DataError
from flobc.learning.data.column_encoding import (
    Column,
    mark_declared_missing,
    read_categories,
    read_numbers,
    recognise_kind,
)
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.data_files import describe_left_out, read_tables
from flobc.learning.data.disclosure import Persons, identify_persons, winsorise
from flobc.learning.data.eligibility import select_eligible
from flobc.learning.data.loaded_data import build_data_options
from flobc.learning.data.repeated_ids import find_person_column
from flobc.learning.data.schema_checks import compare_with_schema, describe_suspected_code, find_suspected_codes
from flobc.learning.data.schema_files import read_schema
from flobc.learning.data.table_encoding import Label, TableEncoding, drop_unlabelled
from flobc.learning.data.task_uri import TaskUri, parse_criterion
from flobc.studies.results.discrete_inputs import MOST_DISCRETE_VALUES
from flobc.studies.rules.checks import MAX_SENTENCE, Finding, Topic
from flobc.text.did_you_mean import suggest

_TOPICS: dict[str, Topic] = {"category": "codes", "number": "units"}
"""By the kind of a column. Dates differ between sites by nature."""


class TableCheck:
    """The table at ``path``, for a task with these ``options``. Any method raises DataError if it does not fit."""

    def __init__(self, path: Path, schema: Path, options: TaskUri) -> None:
        self._path = path
        self._schema = read_schema(schema)
        self._table = read_tables(path, self._schema, build_data_options(options, path.parent).list_columns())
        self._options = options

    def require_columns(self) -> None:
        """Check that the table has every column that the study reads. The error names all that it lacks."""
        schema = self._schema
        options = self._options
        split_columns = (options.group_by or schema.group_by, options.split_by or schema.split_by)
        outcome_columns = (schema.label.name, schema.time.name if schema.time else "")
        needed_columns = (
            *outcome_columns,
            *schema.inputs,
            *split_columns,
            *(parse_criterion(criterion)[0] for criterion in options.where),
        )

        table_columns = self._table.columns
        unused_columns = [name for name in table_columns if name not in needed_columns]
        missing_columns = [name for name in dict.fromkeys(needed_columns) if name and name not in table_columns]
        if missing_columns:
            raise DataError(
                " ".join(f"The table has no column {name!r}{suggest(name, unused_columns)}" for name in missing_columns)
            )

    @cached_property
    def _included(self) -> Table:
        eligible, _ = select_eligible(self._table, self._options.where, self._schema)
        return drop_unlabelled(eligible, self._schema.label, self._schema.time)[0]

    def hash_rows(self) -> str:
        """Return the digest of the places of the rows that are eligible and have an outcome."""
        places = [self._included.locate(row) for row in range(len(self._included))]
        return sha256(" ".join(places).encode()).hexdigest()

    def list_findings(self, min_patients: int) -> Iterator[Finding]:
        """Yield the signs that the table has other codes or units than the schema, and of data that is not read.

        A warning makes the site wait for its steward, which the other members can notice. So a difference that fewer
        than ``min_patients`` patients cause is only a note.
        """
        schema = self._schema
        table = self._included
        persons = Persons(table, schema, min_patients)

        for column in find_suspected_codes(table, schema, self._options.where):
            is_common = persons.count(mark_declared_missing(column, table).tolist())[True] >= min_patients
            sentence = describe_suspected_code(table, column)
            yield Finding(topic="codes", level="warning" if is_common else "note", sentence=sentence[:MAX_SENTENCE])

        for column in (schema.label.column, *schema.columns):
            if _identifies_persons(column, persons):
                sentence = (
                    f"The study counts each value of {column.name!r}, which looks like a quantity or an identifier. "
                    "This would show the values of single patients, or who is in the study."
                )
                yield Finding(topic="codes", level="warning", sentence=sentence[:MAX_SENTENCE])
        yield from _compare_persons(persons, schema)

        compared_columns = schema.columns if schema.label.classes else (schema.label.column, *schema.columns)
        for column in compared_columns:
            if column.kind in _TOPICS:
                yield from self._compare_column(column, persons)

        for sentence in describe_left_out(self._path):
            yield Finding(topic="data", level="warning", sentence=sentence[:MAX_SENTENCE])

    def _compare_column(self, column: Column, persons: Persons) -> Iterator[Finding]:
        """Yield the signs that a column has other codes or other units than the schema expects.

        A difference is a warning if it remains without the column's rare values, and otherwise only a note.
        """
        # A schema with only this column. Its label is a placeholder, so that no class of the outcome is compared.
        column_schema = TableEncoding(Label(self._schema.label.name, classes=("",)), (column,))
        if self._options.where and column.kind == "number" and self._fits_whole_table(column_schema):
            return

        topic = _TOPICS[column.kind]
        common_differences = compare_with_schema(_omit_rare(column, persons), column_schema, "the study")
        for sentence in common_differences:
            yield Finding(topic=topic, level="warning", sentence=sentence[:MAX_SENTENCE])

        if not common_differences:
            for sentence in compare_with_schema(self._included, column_schema, "the study"):
                note = f"Because of a few patients, {sentence}"
                yield Finding(topic=topic, level="note", sentence=note[:MAX_SENTENCE])

    def _fits_whole_table(self, schema: TableEncoding) -> bool:
        """Return whether the whole table, before the study's criteria are applied, agrees with ``schema``.

        The schema may describe the whole cohort, from which an eligible subgroup differs by nature.
        """
        try:
            return not compare_with_schema(self._table, schema, "the study")
        except DataError:  # of a row that the study does not read
            return False


def _compare_persons(persons: Persons, schema: TableEncoding) -> Iterator[Finding]:
    """Warn if the schema counts each visit as a patient, because one patient could then pass the threshold alone."""
    table = persons.table
    columns = [Column(name, "unused") for name in table.columns]
    person_column = find_person_column(table, columns, schema.encode_labels(table))
    if persons.min_patients > 1 and len(np.unique(identify_persons(table, person_column))) < len(
        np.unique(persons.numbers)
    ):
        sentence = (
            f"The study counts rows with the same {person_column!r} as different patients. If this column "
            "identifies patients, the report can show a single one."
        )
        yield Finding(topic="codes", level="warning", sentence=sentence[:MAX_SENTENCE])


def _identifies_persons(column: Column, persons: Persons) -> bool:
    """Return whether a column that the schema calls a category looks like an identifier or a quantity.

    Table 1 distinguishes 0 from "fewer than 5". So a proposer could list record numbers or ages as categories, and
    learn which of them occur at the site.
    """
    if column.kind != "category" or not column.width or persons.min_patients == 1:
        return False

    counts = persons.count(read_categories(column, persons.table))
    del counts[""]

    # An identifier: most persons have a value that nobody else has.
    num_unique_values = list(counts.values()).count(1)
    if 2 * num_unique_values > max(counts.total(), persons.min_patients):
        return True

    # A quantity: there are many values, some are rare, and they read as numbers or dates.
    if len(counts) <= MOST_DISCRETE_VALUES or min(counts.values()) >= persons.min_patients:
        return False

    try:
        return recognise_kind(persons.table, column.name).kind != "category"
    except DataError:  # numbers with a few mistakes, or ambiguous dates
        return True


def _omit_rare(column: Column, persons: Persons) -> Table:
    """Return one column as a table, without the outliers or the unknown values that too few persons have."""
    table = replace(persons.table, columns={column.name: persons.table.columns[column.name]})
    if column.kind == "category":
        is_known = np.array([value in column.values for value in read_categories(column, table)])
        is_kept = is_known | (persons.count(is_known.tolist())[False] >= persons.min_patients)
    else:
        numbers = read_numbers(column, table)
        is_kept = np.isnan(numbers) | (numbers == winsorise(numbers, persons.numbers, persons.min_patients))
    return table.select(np.flatnonzero(is_kept).tolist())
