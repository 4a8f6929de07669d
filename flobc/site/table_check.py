"""Compare a site's table with a study's schema, and say for each difference what it is about (STUDY-18)."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from flobc.data.eligibility import select_eligible
from flobc.data.loader import describe_left_out, read_schema, read_tables
from flobc.data.schema_checks import compare_with_schema
from flobc.data.table_encoding import Label, drop_unlabelled
from flobc.data.task_uri import TaskUri, parse_criterion
from flobc.errors import DataError
from flobc.studies.checks import Topic
from flobc.text.did_you_mean import suggest


class TableCheck:
    """The table at ``path``, for a task with these ``options``. The constructor and all methods **raise** DataError."""

    def __init__(self, path: Path, schema: Path, options: TaskUri) -> None:
        self._path = path
        self._table = read_tables(path)
        self._schema = read_schema(schema)
        self._options = options

    def require_columns(self) -> None:
        """Check that the table has every column that the study reads. The error names all that it lacks."""
        schema = self._schema
        options = self._options
        dividing = (options.group_by or schema.group_by, options.split_by or schema.split_by)
        needed = (schema.label.name, *schema.inputs, *dividing, *(parse_criterion(each)[0] for each in options.where))
        present = self._table.columns
        spare = [name for name in present if name not in needed]
        missing = [name for name in dict.fromkeys(needed) if name and name not in present]
        if missing:
            raise DataError(" ".join(f"The table has no column {name!r}{suggest(name, spare)}" for name in missing))

    def list_warnings(self) -> Iterator[tuple[Topic, str]]:
        """Yield the signs of other codes and other units, and of data that is not read."""
        schema = self._schema
        table, _ = drop_unlabelled(select_eligible(self._table, self._options.where)[0], schema.label.name)
        schema.encode_labels(table)
        categories = tuple(column for column in schema.columns if column.kind == "category")
        numbers = tuple(column for column in schema.columns if column.kind == "number")
        as_class = Label(schema.label.name, classes=("",))  # so that a number as the label is compared only once
        for sentence in compare_with_schema(table, replace(schema, label=as_class, columns=categories), "the study"):
            yield "codes", sentence
        for sentence in compare_with_schema(table, replace(schema, columns=numbers), "the study"):
            yield "units", sentence
        for sentence in describe_left_out(self._path):
            yield "data", sentence
