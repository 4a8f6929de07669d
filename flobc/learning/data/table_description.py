"""Say how a table was read: its columns, and what the model predicts."""

from collections.abc import Sequence
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.learning.data.column_encoding import Column
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.loaded_data import show_first
from flobc.learning.data.number_forms import parse_numbers
from flobc.learning.data.table_encoding import TableEncoding

UNBALANCED = 0.8
"""If a class has a larger share of the examples, the accuracy alone says little."""


def describe_table(
    eligible_table: Table, table: Table, encoding: TableEncoding, labels: npt.NDArray[Any]
) -> Sequence[str]:
    """Return notes on what is predicted, and on the rows and columns that the model does not get as they are."""
    notes = _describe_prediction(eligible_table.name, encoding, labels)
    label = encoding.label

    coded_columns = [column.name for column in encoding.columns if _has_numbered_values(column)]
    if coded_columns:
        notes.append(f"codes, not quantities: {show_first(coded_columns, 10)}")

    if label.classes and encoding.time is None:
        share, frequent_class = find_most_frequent(labels)
        if share > UNBALANCED:
            notes.append(
                f"{share:.1%} of the rows are {label.classes[frequent_class]!r}, so a model that always says this has "
                f"an accuracy of {share:.4f}; the balanced accuracy is the mean of all classes"
            )

    if encoding.text is not None:
        notes.append(f"the model reads the column {encoding.text}")
    if len(table) < len(eligible_table):
        or_time = f" or {encoding.time.name}" if encoding.time else ""
        notes.append(f"left out: {len(eligible_table) - len(table)} rows without {label.name}{or_time}")

    unused_columns = [
        f"{column.name} ({column.why})" for column in encoding.columns if column.why and column.name in table.columns
    ]
    if unused_columns:
        notes.append(f"not learnt from: {', '.join(unused_columns)}")
    return notes


def _describe_prediction(name: str, encoding: TableEncoding, labels: npt.NDArray[Any]) -> list[str]:
    """Return notes on the number of examples and on what is predicted: survival, classes or a number."""
    label = encoding.label
    if encoding.time is not None:
        events = np.count_nonzero(labels == len(label.classes) - 1)
        return [f"{name}: {len(labels)} examples, {events} events; predicts {encoding.describe_outcome()}"]

    count = "1 class" if len(label.classes) == 1 else f"{len(label.classes)} classes"
    target = f"{count} ({show_first(label.classes, 5)})" if label.classes else "a number"
    notes = [f"{name}: {len(labels)} examples; predicts {label.name}, {target}"]

    if len(label.classes) == 2:
        hint = "" if label.event else ", by its place; --event chooses it"
        notes.append(f"the event is {label.classes[1]!r}{hint}")
    return notes


def _has_numbered_values(column: Column) -> bool:
    """Return whether a category has more than two numbers as values. With two, a number gives the same model."""
    return column.kind == "category" and np.isfinite(parse_numbers(column.values)).sum() > 2


def find_most_frequent(labels: npt.NDArray[Any]) -> tuple[float, int]:
    """Return the share of the most frequent class in labels of shape (N,), and its number."""
    counts = np.bincount(labels)
    return float(counts.max() / len(labels)), int(counts.argmax())
