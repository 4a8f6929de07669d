"""Select the rows of a table that meet the criteria and have a label, and the columns that are no inputs."""

from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError
from flobc.learning.data.column_encoding import GROUPED
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.division import Names, select
from flobc.learning.data.eligibility import select_eligible
from flobc.learning.data.loaded_data import DataOptions
from flobc.learning.data.table_encoding import TableEncoding, drop_unlabelled
from flobc.learning.task_api.task import Indices
from flobc.text.did_you_mean import suggest


@dataclass(frozen=True, eq=False)
class Cohort:
    """The rows of a table that meet the criteria and have a label.

    Attributes:
        whole: All rows, as they were read.
        all_groups: The site of each row of ``whole``, if there are sites.
        eligible_table: The rows that meet the criteria, with or without a label.
        eligible_rows: Their indices in ``whole``.
        table: The N rows of the cohort.
        included_rows: Their indices in ``whole``.
        labels: Their class numbers or targets, of shape (N,).
        groups: Their sites, if there are sites.
        given_parts: The part that the files prescribe for each of them, if they do.
    """

    whole: Table
    all_groups: Names | None
    eligible_table: Table
    eligible_rows: Indices
    table: Table
    included_rows: Indices
    labels: npt.NDArray[Any]
    groups: Names | None
    given_parts: Names | None


def select_cohort(
    whole: Table,
    options: DataOptions,
    outcome_schema: TableEncoding,
    given_schema: TableEncoding | None,
    *,
    by_file: bool,
    given_parts: Names | None,
) -> tuple[Cohort, dict[str, str]]:
    """Return the rows that meet the criteria and have a label, and the columns that the model must not get.

    Args:
        whole: All rows, as they were read.
        options: What the user says about the data.
        outcome_schema: An encoding of at least the label, its time, and the columns that the criteria read.
        given_schema: The encoding that a schema or an existing model prescribes, if any.
        by_file: Whether each file is a site, unless ``--partition-by`` names a column of sites.
        given_parts: The part that the files prescribe for each row of ``whole``, if they do.

    Returns:
        The cohort, and the reason for each excluded column by its name.
    """
    eligible_table, rows = select_eligible(whole, options.where, outcome_schema)
    eligible_rows = np.array(rows)
    table, labelled_rows = drop_unlabelled(eligible_table, outcome_schema.label, outcome_schema.time)
    included_rows = eligible_rows[labelled_rows]

    all_groups = find_groups(whole, options.partition_by)
    if all_groups is None and by_file:
        all_groups = np.array(whole.files.values)[whole.files.codes]
    excluded_columns = list_excluded(table, outcome_schema.label.name, options, given_schema)

    # Only the labels are needed to divide the rows. The other columns are encoded later, from training rows alone.
    labels = TableEncoding(outcome_schema.label, columns=()).encode_labels(table)
    cohort = Cohort(
        whole=whole,
        all_groups=all_groups,
        eligible_table=eligible_table,
        eligible_rows=eligible_rows,
        table=table,
        included_rows=included_rows,
        labels=labels,
        groups=select(all_groups, included_rows),
        given_parts=select(given_parts, included_rows),
    )
    return cohort, excluded_columns


def list_excluded(table: Table, label: str, data_options: DataOptions, schema: TableEncoding | None) -> dict[str, str]:
    """Return the columns that ``drop`` and ``group_by`` keep from the model, each with the reason.

    A column is refused if it does not exist, is the label, or is an input according to the schema.
    """
    option_by_column: dict[str, str] = {}
    for item in data_options.drop:
        names = [item] if item in table.columns else map(str.strip, item.split(","))  # a name may contain a comma
        option_by_column |= dict.fromkeys(names, "--drop")
    if data_options.group_by:
        option_by_column[data_options.group_by] = "--group-by"

    inputs = [] if schema is None else schema.inputs
    for name, option in option_by_column.items():
        if name not in table.columns:
            raise DataError(
                f"{table.name} has no column {name!r}{suggest(name, table.columns)} Give {option} one of: "
                f"{', '.join(list(table.columns)[:20])}."
            )
        if name in (label, data_options.time):
            raise DataError(f"The column {name!r} of {table.name} is the label; give {option} another column.")
        if name in inputs:
            raise DataError(
                f"The schema lets the model learn from the column {name!r}, which {option} forbids; write the schema "
                f"with flobc data describe {option} {name!r}."
            )

    return {
        name: GROUPED if option == "--group-by" else f"named by {option}" for name, option in option_by_column.items()
    }


def find_groups(table: Table, column: str) -> Names | None:
    """Return each row's site, or None without a ``column``. Raise DataError if the table lacks it."""
    if not column:
        return None
    if column not in table.columns:
        raise DataError(
            f"{table.name} has no column {column!r} to divide it by; choose one of {', '.join(table.columns)}."
        )
    return np.array([cell or "(missing)" for cell in table.columns[column].values])[table.columns[column].codes]
