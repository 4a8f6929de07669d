"""The encoding of a table: how its columns become the numbers that a model learns from.

All parties of a chain must encode their data in the same way. The encoding is therefore computed once, from training
data, and has a canonical text, whose digest is part of the genesis. As a file it is the *schema*: the data
dictionary, which a user can edit (`flobc docs data the-data-dictionary`).
"""

import dataclasses
import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, get_args

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError
from flobc.learning.data.cells import Cells, map_columns
from flobc.learning.data.column_encoding import (
    CODES,
    FREE_TEXT,
    GROUPING,
    Column,
    Kind,
    count_changes,
    encode,
    find_text_column,
    fit,
    guess_codes,
    mark_declared_missing,
    normalise,
    read_numbers,
    recognise,
    refit,
    suspect_codes,
)
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.export_conventions import LIMIT, MISSING, NO_NUMBER, REVERSED_NAME, UNKNOWN, guess_event
from flobc.learning.data.number_forms import parse_numbers
from flobc.learning.data.task_uri import TEXT_MODEL
from flobc.learning.task_api.task import Examples
from flobc.text.did_you_mean import suggest

_MAX_NUMBERED_CLASSES = 20
"""Whole numbers as labels are classes if there are at most this many, with a few examples each."""
_PER_CLASS = 5
_SHOWN = 5
_MAX_STRAY_SHARE = 0.1
"""Up to this share of texts among the numbers of a label are mistakes."""
FORMAT = "flobc-table-1"


@dataclass(frozen=True)
class Label:
    """The column to predict: a class, or a number that is standardised.

    Attributes:
        name: The column's name.
        classes: The names of the classes; empty for a number.
        mean: The mean of a number in the training data.
        scale: Its standard deviation.
        event: The class that is the event, if one is known. It is the last class.
        missing: The codes that mean a missing value.
        limits: Pairs of a text such as ``<10`` and the number that it counts as.
        aliases: Other names that a file may have for the column.
        codes: Pairs of a text that a file may have, and the class that it stands for.
        decimal: The decimal sign of numbers such as ``1.250``, for files that do not show theirs.
    """

    name: str
    classes: tuple[str, ...] = ()
    mean: float = 0.0
    scale: float = 1.0
    event: str = ""
    missing: tuple[str, ...] = ()
    limits: tuple[tuple[str, float], ...] = ()
    aliases: tuple[str, ...] = ()
    codes: tuple[tuple[str, str], ...] = ()
    decimal: str = ""

    @property
    def column(self) -> Column:
        """The label as a column, to read its cells with."""
        number = Column(self.name, "number", self.mean, self.scale, missing=self.missing, limits=self.limits)
        number = replace(number, aliases=self.aliases, codes=self.codes, decimal=self.decimal)
        return replace(number, kind="category", format=CODES, values=self.classes) if self.classes else number

    def with_event(self, event: str) -> Label:
        """Return the label with this class as its event. An empty text changes nothing."""
        others = (name for name in self.classes if name != event)
        return replace(self, classes=(*others, event), event=event) if event else self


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
    def time(self) -> Column | None:
        """The column with the time to the event or to censoring, if the model predicts survival."""
        return next((column for column in self.columns if column.kind == "time"), None)

    def describe_outcome(self) -> str:
        """Return what the model predicts, with the event and its time."""
        label = self.label
        event = f", with the event {label.classes[-1]!r}" if label.event or len(label.classes) == 2 else ""
        time = f" at the time {self.time.name}" if self.time else ""
        return f"{label.name}{event}{time}"

    def describe_codes(self) -> str:
        """Return the missing codes and the limits of all columns, or an empty text if there are none."""
        codes = {column.name: column.describe_codes() for column in (self.label.column, *self.columns)}
        return "; ".join(f"in {name}, {' and '.join(phrases)}" for name, phrases in codes.items() if phrases)

    @property
    def group_by(self) -> str:
        """The name of the column whose rows with one value stay in one part, or an empty text."""
        return next((column.name for column in self.columns if column.why in GROUPING), "")

    def encode(self, table: Table) -> npt.NDArray[Any]:
        """Return the inputs of the model. Columns are found by name, so their order does not matter.

        Returns:
            Numbers of shape (N, width), or texts of shape (N,) for a pretrained model.

        Raises:
            DataError: A column is missing, or holds something else.
        """
        _require_columns(table, self.inputs)
        if self.text is not None:
            return np.array(list(table.columns[self.text]), dtype=np.dtypes.StringDType())
        return np.column_stack([encode(column, table) for column in self.columns if column.width])

    def describe_changes(self, table: Table) -> list[str]:
        """Return how many cells of which columns :meth:`encode` cuts, fills in or ignores.

        Raises:
            DataError: A cell does not fit its column's kind.
        """
        return describe_counted_changes(self.count_changes(table))

    def count_changes(self, table: Table) -> Counter[tuple[str, str]]:
        """Return the numbers of :meth:`describe_changes`, by the change and the column's name."""
        counts = ((column.name, count_changes(column, table)) for column in self.columns)
        return +Counter({(change, name): count for name, changes in counts for change, count in changes.items()})

    def encode_labels(self, table: Table) -> npt.NDArray[Any]:
        """Return class numbers as int64, or standardised targets as float32, of shape (N,).

        Raises:
            DataError: A row has an unknown class, or lacks a number.
        """
        return _encode_classes(self.label, table) if self.label.classes else _encode_targets(self.label, table)

    def encode_outcomes(self, table: Table) -> npt.NDArray[Any]:
        """Like :meth:`encode_labels`, but for survival return (N, 2): the time, and 1 for the event or else 0."""
        labels = self.encode_labels(table)
        if self.time is None:
            return labels

        times = read_numbers(self.time, table)
        is_negative = times < 0
        if is_negative.any():
            row = int(is_negative.argmax())
            raise DataError(
                f"{table.locate(row)} has the negative time {times[row]:g} in column {self.time.name!r}; correct it, "
                'or list it in the schema under "missing".'
            )
        return np.column_stack([times, labels == len(self.label.classes) - 1]).astype(np.float32)

    def encode_examples(self, table: Table) -> Examples:
        """Return the examples of a table."""
        return Examples(self.encode(table), self.encode_outcomes(table))

    def to_json(self) -> dict[str, Any]:
        """Return the encoding as JSON data. Fields with their default value are left out."""
        data = {"format": FORMAT, "label": _pack(self.label), "columns": [_pack(column) for column in self.columns]}
        if self.split_by:
            data["split_by"] = self.split_by
        return data


def describe_counted_changes(counted: Mapping[tuple[str, str], int]) -> list[str]:
    """Return a note for each change in a result of :meth:`TableEncoding.count_changes`, or in a sum of them."""
    changes: dict[str, Counter[str]] = {}
    for (change, name), count in counted.items():
        changes.setdefault(change, Counter())[name] = count

    notes = []
    for change, counts in changes.items():
        shown = ", ".join(f"{count} in {name}" for name, count in counts.most_common(_SHOWN))
        notes.append(f"{change}: {shown}{f', ... ({counts.total()} in all)' if len(counts) > _SHOWN else ''}")
    return notes


def _encode_targets(label: Label, table: Table) -> npt.NDArray[np.float32]:
    numbers = read_numbers(label.column, table)
    is_missing = np.isnan(numbers)
    if is_missing.any():
        row = int(is_missing.argmax())
        raise DataError(
            f"{table.locate(row)} has the {label.name} {table.columns[label.name][row]!r}, but the model predicts a "
            "number; correct it, or leave it empty."
        )

    return ((numbers - label.mean) / label.scale).astype(np.float32)


def _encode_classes(label: Label, table: Table) -> npt.NDArray[np.int64]:
    cells = table.columns[label.name]
    indices = {value: index for index, value in enumerate(label.classes)}
    classes = _name_classes(cells).map(lambda value: indices.get(value, -1), np.int64)
    if (classes < 0).any():
        row = int(classes.argmin())
        raise DataError(
            f"{table.locate(row)} has the {label.name} {cells[row]!r}, but the model knows only "
            f"{', '.join(label.classes[:10])}; correct it, or begin a chain whose schema has it as a class, under "
            '"codes" or as missing.'
        )
    return classes


def _require_columns(table: Table, names: Sequence[str]) -> None:
    for name in names:
        if name not in table.columns:
            unused = [column for column in table.columns if column not in names]
            raise DataError(
                f"{table.name} has no column {name!r}{suggest(name, unused)} The model needs "
                'the columns with which it was trained; a schema can list other names under "aliases".'
            )


def read_encoding(data: Any, name: str) -> TableEncoding:
    """Return the encoding that ``to_json`` wrote. ``name`` is the file's, for messages.

    Raises:
        DataError: The data is not such an encoding, or its entries do not fit together.
    """
    try:
        if data["format"] != FORMAT:
            raise ValueError(f"its format is {data['format']!r}, not {FORMAT!r}")
        columns = tuple(_unpack(Column, item) for item in data["columns"])
        label = _unpack(Label, data["label"])
        _validate_dictionary(label, columns)
        return TableEncoding(label.with_event(label.event), columns, data.get("split_by", ""))
    except (KeyError, TypeError, ValueError, AttributeError, OverflowError) as error:
        cause = f"an entry {error} is missing" if isinstance(error, KeyError) else error
        raise DataError(
            f"{name} is not an encoding of a table ({cause}); write one with: flobc data describe"
        ) from error


def _validate_dictionary(label: Label, columns: Sequence[Column]) -> None:
    """Check that the entries, which a user may have edited, fit together."""
    for column in (label.column, *columns):
        if column.kind not in get_args(Kind):
            raise ValueError(f"the kind of {column.name!r} is {column.kind!r}, not one of {', '.join(get_args(Kind))}")
        if column.scale == 0 and column.kind in ("number", "date"):
            raise ValueError(f"the scale of {column.name!r} is 0")
        if column.codes and column.kind not in ("category", "unused"):
            raise ValueError(f'{column.name!r} has "codes", which only a category can have')

    if label.event and label.event not in label.classes:
        raise ValueError(f"the event {label.event!r} is not among the classes of {label.name!r}")
    ambiguous = set(label.classes) & set(label.missing)
    if ambiguous:
        raise ValueError(f"{min(ambiguous)!r} is both a class and a missing code of {label.name!r}")

    time_columns = [column.name for column in columns if column.kind == "time"]
    if time_columns and (len(time_columns) > 1 or not label.event or any(column.kind == "text" for column in columns)):
        raise ValueError('survival needs one column of the kind time, none of the kind text, and the label\'s "event"')

    names = Counter(name for each in (label.column, *columns) for name in {each.name, *each.aliases})
    name, count = names.most_common(1)[0]
    if count > 1:  # a report would describe it in two ways, and one could give away what the other hides
        raise ValueError(f"{name!r} is listed twice")
    if label.event and not time_columns and len(label.classes) > 2:
        raise ValueError("an event needs a label with two classes, or a column of the kind time")


def _pack(item: Label | Column) -> dict[str, Any]:
    """Return the fields that differ from their defaults, as JSON data."""
    packed: dict[str, Any] = {}
    for field in dataclasses.fields(item):
        value = getattr(item, field.name)
        if value != field.default:
            packed[field.name] = list(value) if isinstance(value, tuple) else value

    if item.limits:
        packed["limits"] = dict(item.limits)
    if item.codes:
        packed["codes"] = dict(item.codes)
    return packed


def _unpack(kind: type[Any], data: dict[str, Any]) -> Any:
    known = [field.name for field in dataclasses.fields(kind)]
    unknown = data.keys() - known
    if unknown:
        raise ValueError(f"{data['name']!r} has the entry {min(unknown)!r}, which is not one of {', '.join(known)}")
    return kind(**{key: _unpack_entry(data["name"], key, value) for key, value in data.items()})


def _unpack_entry(name: str, key: str, value: Any) -> Any:
    """Check the type of one entry in the schema of the column ``name``, and return it as a field's value."""

    def require(is_valid: bool, expected: str) -> None:
        if not is_valid:
            raise ValueError(f'"{key}" of {name!r} must be {expected}')

    if key == "limits":
        require(isinstance(value, dict) and all(map(_is_number, value.values())), 'like {"<10": 5}')
        # Plain numbers are refused. Otherwise a study's proposer could let one age count as a huge number, and see in a
        # site's mean whether anyone has that age.
        numbers = parse_numbers(["".join(text.split()) for text in value], ",")
        require(bool(np.isnan(numbers).all()), "texts such as <10, and no plain numbers")
        return tuple(sorted(value.items()))

    if key == "codes":
        require(isinstance(value, dict), 'like {"w": "female"}')
        return tuple(sorted(zip(value, _unpack_entry(name, key="values", value=list(value.values())), strict=True)))

    if key in ("classes", "values", "missing", "aliases"):
        require(isinstance(value, list), "a list")
        texts = tuple(map(_name_code, value))
        require(all(isinstance(text, str) for text in texts), "texts or numbers")
        return texts

    if key == "event":
        value = _name_code(value)
    if key in ("mean", "scale"):
        require(_is_number(value), "a number")
    elif key == "decimal":
        require(value in (".", ","), '"." or ","')
    elif key == "gaps":
        require(value in (True, False), "true or false")
    else:
        require(isinstance(value, str), "a text")
    return value


def _is_number(value: Any) -> bool:
    return type(value) in (int, float) and math.isfinite(value)


def _name_code(value: Any) -> Any:
    return f"{value:.15g}" if _is_number(value) else value


def drop_unlabelled(table: Table, label: Label, time: Column | None = None) -> tuple[Table, list[int]]:
    """Choose the rows that have a label.

    Args:
        table: The rows to choose from.
        label: The label, with its missing codes.
        time: For survival, the column of the times, which a row must have too.

    Returns:
        A table of the chosen rows, and their indices in ``table``.

    Raises:
        DataError: A column is missing, or no row remains.
    """
    name = label.name
    if name not in table.columns:
        names = ", ".join(list(table.columns)[:20])
        wanted = f"no column {name!r}{suggest(name, table.columns)}" if name else "several columns."
        raise DataError(f"{table.name} has {wanted} Name the column to predict with --label, one of: {names}.")

    is_absent = _mark_unlabelled(table, label)
    if time is not None and not is_absent.all():
        name = time.name
        _require_columns(table, [name])
        is_absent |= np.isnan(read_numbers(time, table))

    rows = np.flatnonzero(~is_absent).tolist()
    if not rows:
        raise DataError(f"The column {name!r} of {table.name} is empty, so there is nothing to learn; choose another.")
    return table if len(rows) == len(table) else table.select(rows), rows


def _mark_unlabelled(table: Table, label: Label) -> npt.NDArray[np.bool_]:
    """Return for each row whether its label is missing: a declared missing code, or a usual word for no value."""
    cells = table.columns[label.name]
    is_declared = mark_declared_missing(label.column, table)
    is_text = np.isnan(cells.numbers)
    texts = (cells.select(np.flatnonzero(is_text & ~is_declared)) if label.missing else cells.words).values

    is_number = not is_text.all() and all(text.lower() in NO_NUMBER or LIMIT.match(text) for text in texts)
    missing_words = NO_NUMBER if is_number or label.limits else UNKNOWN  # "none" can be a class, but not a number
    absent_texts = {text for text in texts if text.lower() in (MISSING if text in label.classes else missing_words)}
    is_text[is_text] = cells.words.map(absent_texts.__contains__, bool)
    return is_declared | is_text


def guess_label(table: Table, name: str, *, is_partial: bool = False) -> Label:
    """Guess the missing codes and limits of the column to predict, and then whether it holds classes or numbers.

    Args:
        table: The rows.
        name: The column's name.
        is_partial: Whether other parties' tables may have further classes.
    """
    table, _ = drop_unlabelled(table, Label(name))
    cells = table.columns[name]
    plain_column = Column(name, "number")
    if _find_texts_among_numbers(cells):
        column = guess_codes(plain_column, table)
    else:
        column = replace(plain_column, missing=tuple(suspect_codes(plain_column, table)))

    coded_label = Label(name, missing=column.missing, limits=column.limits)
    if coded_label.limits:  # results such as "<10" are numbers, not classes
        return coded_label

    labelled_table, _ = drop_unlabelled(table, coded_label)
    return replace(coded_label, classes=recognise_label(labelled_table, name, is_partial=is_partial).classes)


def choose_event(label: Label, event: str, *, has_time: bool, is_partial: bool = False) -> Label:
    """Return the label with the event that the user names, or else with the one that its classes suggest.

    Args:
        label: A label without an event.
        event: The user's ``--event``, or an empty text.
        has_time: Whether the model predicts survival, which needs an event.
        is_partial: Whether other parties' tables may have further classes.

    Raises:
        DataError: The label has no such class, or survival would rest on a guess (RESULTS-19).
    """
    if not event and not has_time:
        return label.with_event(guess_event(label.classes))
    if not label.classes or (len(label.classes) > 2 and not has_time):
        raise DataError(
            f"The label {label.name!r} has {len(label.classes) or 'no'} classes, so it does not say whether an event "
            "happened; give --label a column with two classes, and for survival give the duration to --time."
        )

    if not event and not REVERSED_NAME.search(label.name):
        event = guess_event(label.classes)
    may_be_elsewhere = event and is_partial and len(label.classes) == 1  # only other parties may have this class
    if event not in label.classes and not may_be_elsewhere:
        problem = f"has no class {event!r}" if event else "does not show which class is the event"
        raise DataError(f"The label {label.name!r} {problem}; give --event one of: {', '.join(label.classes[:10])}.")
    return label.with_event(event)


def recognise_label(table: Table, name: str, *, is_partial: bool = False) -> Label:
    """Return whether a column holds classes or numbers. If the table ``is_partial``, others may have further classes.

    Raises:
        DataError: Nothing can be learnt from the column, or a few of its cells keep it from being a number.
    """
    cells = table.columns[name]
    numbers = cells.numbers
    if not len(cells.word_rows) and len(cells.distinct_numbers[0]) > _MAX_NUMBERED_CLASSES:
        return Label(name)

    class_counts = _name_classes(cells).count_values()
    if len(class_counts) < 2 and not is_partial:
        raise DataError(f"Every {name} in {table.name} is {cells[0]!r}, so there is nothing to learn; choose another.")

    if not np.isnan(numbers).any():
        is_few = len(class_counts) <= _MAX_NUMBERED_CLASSES and len(cells) >= _PER_CLASS * len(class_counts)
        is_whole = bool(np.all(numbers == np.floor(numbers)))
        return Label(name, tuple(sorted(class_counts, key=float))) if is_few and is_whole else Label(name)

    text_rows = _find_texts_among_numbers(cells)
    if 0 < len(text_rows) <= _MAX_STRAY_SHARE * len(cells):
        raise DataError(
            f"{table.locate(text_rows[0])} has the {name} {cells[text_rows[0]]!r}, where nearly all other values are "
            "numbers; correct it, or leave it empty. If the numbers are classes, write a letter before each."
        )

    if 2 * len(class_counts) > len(cells) and len(cells) >= _PER_CLASS:
        raise DataError(
            f"The column {name!r} of {table.name} has {len(class_counts)} different texts in {len(cells)} rows, which "
            "is too many to learn; choose a column with numbers, or with texts that repeat."
        )
    return Label(name, tuple(sorted(class_counts)))


def describe_numbers_as_classes(table: Table, label: Label) -> list[str]:
    """Return a question if the label has classes only because of the texts among its numbers."""
    cells = table.columns[label.name]
    texts = _find_texts_among_numbers(cells)
    if not label.classes or not texts:
        return []

    row = texts[0]
    return [
        f"{table.locate(row)} has the {label.name} {cells[row]!r}, so each number in this column is learnt as a class, "
        f"{len(label.classes)} classes in all; are they classes, as guessed?"
    ]


def _find_texts_among_numbers(cells: Cells) -> list[int]:
    """Return the rows with a text, if the other cells are too many different numbers for classes, or not whole."""
    values, _ = cells.distinct_numbers
    most_classes = _PER_CLASS if (values % 1).any() else _MAX_NUMBERED_CLASSES
    if len(values) <= most_classes:
        return []
    return list(cells.word_rows[cells.words.map(lambda cell: cell.lower() not in NO_NUMBER, bool)])


def _name_classes(cells: Cells) -> Cells:
    """Return the class of each cell, so that ``1`` and ``1.0`` are the same."""
    if len(cells.words):
        return cells.translate(normalise)
    numbers, places = np.unique(cells.numbers, return_inverse=True)
    return Cells.from_texts([f"{number:.15g}" for number in numbers.tolist()]).select(places)


def recognise_columns(table: Table, label: str, unused: Mapping[str, str]) -> tuple[Column, ...]:
    """Return what each column holds, except the label. ``unused`` has columns not to learn from, with the reasons."""
    names = [name for name in table.columns if name != label]

    def recognise_column(name: str) -> Column:
        return Column(name, "unused", why=unused[name]) if name in unused else recognise(table, name)

    return tuple(map_columns(recognise_column, names, len(table)))


def choose_text_column(table: Table, label: str, unused: Mapping[str, str], text: str) -> tuple[Column, ...]:
    """Like :func:`recognise_columns`, for a model that reads only one column of text.

    Args:
        table: The rows.
        label: The name of the column to predict.
        unused: The columns not to learn from, with the reasons.
        text: The name of the column to read. If it is empty, the column is found.

    Raises:
        DataError: There is no such column, or it must not be learnt from.
    """
    names = [name for name in table.columns if name != label]
    candidates = [name for name in names if name not in unused]
    text = text or find_text_column(table, candidates)
    if text not in candidates:
        raise DataError(
            f"{table.name} has no column {text!r} to learn from{suggest(text, candidates)} Give --text one of: "
            f"{', '.join(candidates[:20])}."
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

    Args:
        label: The column to predict, with its classes.
        columns: What each other column holds.
        training: The rows for training.

    Raises:
        DataError: There is no column to learn from.
    """
    fitted_columns = tuple(map_columns(lambda column: fit(column, training), columns, len(training)))
    if not TableEncoding(label, fitted_columns).inputs:
        reasons = ", ".join(f"{column.name!r} ({column.why})" for column in fitted_columns[:10])
        has_text = any(column.why == FREE_TEXT for column in fitted_columns)
        unused = f", because FLoBC does not use {reasons}" if fitted_columns else ""
        advice = f"To learn from free text, add --model {TEXT_MODEL}" if has_text else "Add a column"
        raise DataError(
            f"{training.name} has no column to learn {label.name} from{unused}. {advice}, or choose another --label."
        )
    return TableEncoding(_fit_label(label, training), fitted_columns)


def refit_encoding(edited: TableEncoding, training: Table) -> TableEncoding:
    """Return a schema that a user has edited, with the means, scales and values that follow.

    Raises:
        DataError: A column is missing, or a cell does not fit its column's kind.
    """
    _require_columns(training, [column.name for column in edited.columns if column.kind != "unused"])
    columns = tuple(refit(column, training) for column in edited.columns)
    return replace(edited, label=_fit_label(edited.label, training), columns=columns)


def _fit_label(label: Label, training: Table) -> Label:
    if label.classes:
        return label
    fitted = fit(label.column, training)
    return replace(label, mean=fitted.mean, scale=fitted.scale)
