"""The encoding of a table: how its columns become the numbers that a model learns from.

All parties of a chain must encode their data in the same way. The encoding is therefore computed once, from training
data, and has a canonical text, whose digest is part of the genesis.
"""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError
from flobc.learning.data.column_encoding import (
    FREE_TEXT,
    GROUPED,
    MISSING,
    NO_NUMBER,
    Column,
    count_changes,
    encode,
    find_text_column,
    fit,
    map_cells,
    normalise,
    parse_numbers,
    recognise,
)
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.task_uri import TEXT_MODEL
from flobc.learning.task_api.task import Examples
from flobc.text.did_you_mean import suggest

_MAX_NUMBERED_CLASSES = 20
"""Whole numbers as labels are classes if there are at most this many, with a few examples each."""
_PER_CLASS = 5
_SHOWN = 5
_STRAY = 0.1
"""Up to this share of texts among the numbers of a label are mistakes."""
FORMAT = "flobc-table-1"


@dataclass(frozen=True)
class Label:
    """The column to predict: one of ``classes``, or if there are none a number, which is standardised."""

    name: str
    classes: tuple[str, ...] = ()
    mean: float = 0.0
    scale: float = 1.0


@dataclass(frozen=True)
class TableEncoding:
    """The encoding of every column of a table, and of its label. ``split_by`` is the column that orders its rows."""

    label: Label
    columns: tuple[Column, ...]
    split_by: str = ""

    @property
    def width(self) -> int:
        """Number of inputs of the model."""
        return sum(column.width for column in self.columns)

    @property
    def inputs(self) -> list[str]:
        """The names of the columns from which the model learns."""
        return [column.name for column in self.columns if column.width or column.kind == "text"]

    @property
    def text(self) -> str | None:
        """The name of the column that a pretrained model reads, if there is one. It is then the only input."""
        return next((column.name for column in self.columns if column.kind == "text"), None)

    @property
    def group_by(self) -> str:
        """The name of the column whose rows with one value stay in one part, or an empty text."""
        return next((column.name for column in self.columns if column.why == GROUPED), "")

    def encode(self, table: Table) -> npt.NDArray[Any]:
        """Return the inputs of the model. Columns are found by name, so their order does not matter.

        **Shapes**: (N, width) numbers, or (N,) texts. **Raises** DataError if a column is missing or holds
        something else.
        """
        for name in self.inputs:
            if name not in table.columns:
                raise DataError(
                    f"{table.name} has no column {name!r}{suggest(name, table.columns)} The model needs "
                    "the columns with which it was trained."
                )
        if self.text is not None:
            return np.array(table.columns[self.text], dtype=np.dtypes.StringDType())
        return np.column_stack([encode(column, table) for column in self.columns if column.width])

    def describe_changes(self, table: Table) -> list[str]:
        """Return how many cells of which columns :meth:`encode` cuts, fills in or ignores. **Raises** DataError."""
        changes: dict[str, Counter[str]] = {}
        for column in self.columns:
            for change, count in count_changes(column, table).items():
                if count:
                    changes.setdefault(change, Counter())[column.name] = count
        notes = []
        for change, counts in changes.items():
            shown = ", ".join(f"{count} in {name}" for name, count in counts.most_common(_SHOWN))
            notes.append(f"{change}: {shown}{f', ... ({counts.total()} in all)' if len(counts) > _SHOWN else ''}")
        return notes

    def encode_labels(self, table: Table) -> npt.NDArray[Any]:
        """Return class numbers as int64, or standardised targets as float32. **Shapes**: (N,). **Raises** DataError."""
        cells = table.columns[self.label.name]
        label = self.label
        if not label.classes:
            numbers = parse_numbers(cells, table.decimal)
            for row in np.flatnonzero(np.isnan(numbers)).tolist():
                raise DataError(
                    f"{table.locate(row)} has the {label.name} {cells[row]!r}, but the model predicts a number; "
                    "correct it, or leave it empty."
                )
            return ((numbers - label.mean) / label.scale).astype(np.float32)
        indices = {value: index for index, value in enumerate(label.classes)}
        values = _name_classes(cells, table.decimal)
        for row, value in enumerate(values):
            if value not in indices:
                raise DataError(
                    f"{table.locate(row)} has the {label.name} {cells[row]!r}, but the model knows only "
                    f"{', '.join(label.classes[:10])}; correct it, or begin a chain that knows it."
                )
        return np.array([indices[value] for value in values], dtype=np.int64)

    def encode_examples(self, table: Table) -> Examples:
        """Return the examples of a table."""
        return Examples(self.encode(table), self.encode_labels(table))

    def to_json(self) -> dict[str, Any]:
        """Return the encoding as JSON data. Fields with their default value are left out."""
        return {
            "format": FORMAT,
            "label": _pack(self.label),
            "columns": [_pack(column) for column in self.columns],
            **({"split_by": self.split_by} if self.split_by else {}),
        }


def read_encoding(data: Any, name: str) -> TableEncoding:
    """Return the encoding that ``to_json`` wrote. ``name`` is the file's, for messages. **Raises** DataError."""
    try:
        if data["format"] != FORMAT:
            raise ValueError(f"its format is {data['format']!r}, not {FORMAT!r}")
        columns = tuple(_unpack(Column, item) for item in data["columns"])
        label = _unpack(Label, data["label"])
        texts = (label.name, *label.classes, *(text for each in columns for text in (each.name, *each.values)))
        if not all(isinstance(text, str) for text in texts):
            raise ValueError("its names, classes and values must be texts")
        return TableEncoding(label, columns, data.get("split_by", ""))
    except (KeyError, TypeError, ValueError) as error:
        raise DataError(
            f"{name} is not an encoding of a table ({error}); write one with: flobc data describe"
        ) from error


def _pack(item: Label | Column) -> dict[str, Any]:
    values = {field.name: getattr(item, field.name) for field in dataclasses.fields(item)}
    return {
        field.name: list(value) if isinstance(value := values[field.name], tuple) else value
        for field in dataclasses.fields(item)
        if values[field.name] != field.default
    }


def _unpack(kind: type[Any], data: dict[str, Any]) -> Any:
    return kind(**{name: tuple(value) if isinstance(value, list) else value for name, value in data.items()})


def drop_unlabelled(table: Table, label: str) -> tuple[Table, list[int]]:
    """Return a table of the rows that have a label, and their places. **Raises** DataError if there are none."""
    if label not in table.columns:
        names = ", ".join(list(table.columns)[:20])
        wanted = f"no column {label!r}{suggest(label, table.columns)}" if label else "several columns."
        raise DataError(f"{table.name} has {wanted} Name the column to predict with --label, one of: {names}.")
    cells = map_cells(table.columns[label], str.lower)
    numbers = parse_numbers(table.columns[label], table.decimal)
    is_number = all(cells[row] in NO_NUMBER for row in np.flatnonzero(np.isnan(numbers)).tolist())
    absent = NO_NUMBER if is_number else MISSING  # "none" can be a class, but not a number
    rows = [row for row, cell in enumerate(cells) if cell not in absent]
    if not rows:
        raise DataError(f"The column {label!r} of {table.name} is empty, so there is nothing to learn; choose another.")
    return table if len(rows) == len(table) else table.select(rows), rows


def recognise_label(table: Table, name: str, *, is_partial: bool = False) -> Label:
    """Return whether a column holds classes or numbers. If the table ``is_partial``, others may have further classes.

    **Raises** DataError if nothing can be learnt from the column, or a few of its cells keep it from being a number.
    """
    cells = table.columns[name]
    numbers = parse_numbers(cells, table.decimal)
    classes = Counter(_name_classes(cells, table.decimal))
    if len(classes) < 2 and not is_partial:
        raise DataError(f"Every {name} in {table.name} is {cells[0]!r}, so there is nothing to learn; choose another.")
    if not np.isnan(numbers).any():
        is_few = len(classes) <= _MAX_NUMBERED_CLASSES and len(cells) >= _PER_CLASS * len(classes)
        if not (is_few and bool(np.all(numbers == np.floor(numbers)))):
            return Label(name)
        return Label(name, tuple(sorted(classes, key=float)))
    texts = _find_texts_among_numbers(cells, numbers)
    if 0 < len(texts) <= _STRAY * len(cells):
        raise DataError(
            f"{table.locate(texts[0])} has the {name} {cells[texts[0]]!r}, where nearly all other values are numbers; "
            "correct it, or leave it empty. If the numbers are classes, write a letter before each."
        )
    if 2 * len(classes) > len(cells) and len(cells) >= _PER_CLASS:
        raise DataError(
            f"The column {name!r} of {table.name} has {len(classes)} different texts in {len(cells)} rows, which is "
            "too many to learn; choose a column with numbers, or with texts that repeat."
        )
    return Label(name, tuple(sorted(classes)))


def describe_numbers_as_classes(table: Table, label: Label) -> list[str]:
    """Return a warning if the label has classes only because of the texts among its numbers."""
    cells = table.columns[label.name]
    return [
        f"{table.locate(row)} has the {label.name} {cells[row]!r}, so each number in this column is learnt as a class, "
        f"{len(label.classes)} classes in all; to predict a number, replace all such texts."
        for row in _find_texts_among_numbers(cells, parse_numbers(cells, table.decimal))[:1]
    ]


def _find_texts_among_numbers(cells: Sequence[str], numbers: npt.NDArray[np.float64]) -> list[int]:
    """Return the rows with a text, if the other cells are too many different numbers for classes, or not whole."""
    values = np.unique(numbers[~np.isnan(numbers)])
    if len(values) <= (_PER_CLASS if (values % 1).any() else _MAX_NUMBERED_CLASSES):
        return []
    return [row for row in np.flatnonzero(np.isnan(numbers)).tolist() if cells[row].lower() not in NO_NUMBER]


def _name_classes(cells: Sequence[str], decimal: str) -> list[str]:
    """Return the class of each cell, so that ``1`` and ``1.0`` are the same."""
    numbers = parse_numbers(cells, decimal)
    if np.isnan(numbers).any():
        return map_cells(cells, normalise)
    return [f"{number:.15g}" for number in numbers.tolist()]


def recognise_columns(table: Table, label: str, unused: Mapping[str, str]) -> tuple[Column, ...]:
    """Return what each column holds, except the label. ``unused`` has columns not to learn from, with the reasons."""
    names = [name for name in table.columns if name != label]
    return tuple(
        Column(name, "unused", why=unused[name]) if name in unused else recognise(table, name) for name in names
    )


def choose_text_column(table: Table, label: str, unused: Mapping[str, str], text: str) -> tuple[Column, ...]:
    """Like :func:`recognise_columns`, for a model that reads only the column ``text``. If that is empty, it is found.

    **Raises** DataError if there is no such column, or it must not be learnt from.
    """
    names = [name for name in table.columns if name != label]
    free = [name for name in names if name not in unused]
    text = text or find_text_column(table, free)
    if text not in free:
        raise DataError(
            f"{table.name} has no column {text!r} to learn from{suggest(text, free)} Give --text one of: "
            f"{', '.join(free[:20])}."
        )
    return tuple(
        Column(name, "text") if name == text else Column(name, "unused", why=unused.get(name, "not the text"))
        for name in names
    )


def is_fitted_to(encoding: TableEncoding, training: Table) -> bool:
    """Return whether these rows have exactly the means, scales and categories of the encoding's inputs."""
    used = [column for column in encoding.columns if column.kind != "unused"]
    return all(column.name in training.columns and fit(column, training) == column for column in used)


def fit_encoding(label: Label, columns: Sequence[Column], training: Table) -> TableEncoding:
    """Return the encoding with means, scales and categories of the training data, and of no other data.

    **Raises** DataError if there is no column to learn from.
    """
    fitted = tuple(fit(column, training) for column in columns)
    if not TableEncoding(label, fitted).inputs:
        reasons = ", ".join(f"{column.name!r} ({column.why})" for column in fitted[:10])
        has_text = any(column.why == FREE_TEXT for column in fitted)
        unused = f", because FLoBC does not use {reasons}" if fitted else ""
        advice = f"To learn from free text, add --model {TEXT_MODEL}" if has_text else "Add a column"
        raise DataError(
            f"{training.name} has no column to learn {label.name} from{unused}. {advice}, or choose another --label."
        )
    if not label.classes:
        targets = parse_numbers(training.columns[label.name], training.decimal)
        mean, scale = (float(f"{value:.6g}") for value in (targets.mean(), targets.std()))
        label = Label(label.name, (), mean, scale or 1.0)
    return TableEncoding(label, fitted)
