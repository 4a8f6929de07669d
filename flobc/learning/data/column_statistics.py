"""Build one schema for several parties from statistics that each computes on its own table. No rows are pooled.

A party's statistics describe its training rows: for numbers and dates the count, mean and variance, and for categories
how often each value occurs. From them follow the same means, deviations and frequent values as from all rows together,
except that no party reports rare values, sparse columns or dominant outliers (:mod:`~flobc.learning.data.disclosure`).
"""

import json
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from math import floor, isclose, sqrt
from pathlib import Path
from typing import Any

import numpy as np

from flobc.errors import DataError
from flobc.learning.data.column_encoding import (
    CODES,
    CONSTANT,
    EMPTY,
    FEW_GAPS,
    GROUPED,
    GROUPING,
    MAX_VALUES,
    Column,
    list_declared_limits,
    read_categories,
    read_numbers,
    recognise_kind,
)
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.date_forms import ISO
from flobc.learning.data.disclosure import Persons, winsorise
from flobc.learning.data.export_conventions import guess_event
from flobc.learning.data.number_forms import Numbers, parse_numbers
from flobc.learning.data.schema_checks import Spread, compare_numbers, compare_values, shorten
from flobc.learning.data.table_encoding import Label, TableEncoding, read_encoding
from flobc.learning.data.table_files import choose_spellings

FORMAT = "flobc-statistics-1"
_DOMINANCE = 0.9
"""If a few persons cause this share of a variance, it reveals their values. Statistical offices use 0.8 to 0.9."""


@dataclass(frozen=True)
class _Summary:
    """What one party says about a column. ``count`` is the number of cells that are not missing."""

    file: str
    column: Column
    rows: int
    count: int
    mean: float
    variance: float
    values: Mapping[str, int]
    missing: tuple[str, ...]
    limits: Mapping[str, float]
    event: str
    aliases: tuple[str, ...]
    codes: Mapping[str, str]


@dataclass(frozen=True)
class _Party:
    """One party's statistics. ``columns`` are by name, and ``split_by`` is its ``--split-by``."""

    label: _Summary
    columns: Mapping[str, _Summary]
    classes: Sequence[str]
    split_by: str

    @property
    def file(self) -> str:
        return self.label.file


def compute_statistics(training: Table, encoding: TableEncoding) -> dict[str, Any]:
    """Return the statistics of a party's training rows as JSON data. ``encoding`` is the party's own."""
    label = encoding.label
    persons = Persons(training, encoding)

    label_summary = _summarise(label.column.to_unused("") if label.classes else label.column, persons)
    if label.event:
        label_summary["event"] = label.event

    statistics: dict[str, Any] = {"format": FORMAT, "rows": len(training)}
    if encoding.split_by:
        statistics["split_by"] = encoding.split_by
    statistics["classes"] = list(label.classes)
    statistics["label"] = label_summary
    statistics["columns"] = [_summarise(column, persons) for column in encoding.columns]
    return statistics


def _summarise(column: Column, persons: Persons) -> dict[str, Any]:
    """Return what a party publishes about one column: its kind and codes, and its frequent values or its moments."""
    table = persons.table
    if column.why == CONSTANT:  # it may vary between parties, so its kind is still needed
        column = replace(recognise_kind(table, column.name), missing=column.missing, limits=column.limits)

    summary: dict[str, Any] = {"name": column.name, "kind": column.kind, "format": column.format, "why": column.why}
    if column.missing:
        summary["missing"] = list(column.missing)
    limits = list_declared_limits(column)
    if limits:
        summary["limits"] = dict(limits)
    if column.aliases:
        summary["aliases"] = list(column.aliases)
    if column.codes:
        summary["codes"] = dict(column.codes)

    if column.kind == "category":
        cells = read_categories(column, table)
        rare_values = persons.find_rare(cells)
        summary["values"] = {
            value: count for value, count in sorted(cells.count_values().items()) if value not in rare_values
        }
    elif column.kind in ("number", "date"):
        summary |= _summarise_numbers(read_numbers(column, table), persons)
    return summary


def _summarise_numbers(numbers: Numbers, persons: Persons) -> dict[str, Any]:
    """Return count, mean and variance, or nothing if too few persons have a number."""
    is_known = ~np.isnan(numbers)
    known_numbers = numbers[is_known]
    winsorised = winsorise(numbers, persons.numbers, persons.min_patients)[is_known]
    has_too_few_persons = np.isnan(winsorised).all()
    if has_too_few_persons:
        return {}

    # If a few outliers cause most of the variance, use the winsorised numbers, which do not reveal them.
    if winsorised.var() < (1 - _DOMINANCE) * known_numbers.var():
        known_numbers = winsorised
    return {"count": len(known_numbers), "mean": float(known_numbers.mean()), "variance": float(known_numbers.var())}


def merge_statistics(paths: Sequence[Path]) -> tuple[TableEncoding, list[str]]:
    """Return the encoding for the parties that wrote these files, and warnings about other codes or units.

    Raises:
        DataError: The parties disagree about the label, columns, grouping or split, or have only one class.
    """
    has_unique_names = len({path.name for path in paths}) == len(paths)
    parties = [_read(path, path.name if has_unique_names else str(path)) for path in sorted(paths)]
    parties = _agree_on_names(parties)
    _require_same_layout(parties)

    labels = [party.label for party in parties]
    label_column = _merge(labels)
    classes = _merge_classes({party.file: party.classes for party in parties})
    if len(classes) == 1:
        raise DataError(
            f"Every {label_column.name} of these parties is {classes[0]!r}, so there is nothing to learn; add the "
            "statistics of a party with another class."
        )

    input_columns = [_merge([party.columns[name] for party in parties]) for name in sorted(parties[0].columns)]
    _require_one_grouping([part for party in parties for part in party.columns.values()])

    warnings = _compare_classes(parties) if classes else _compare(label_column, labels)
    for column in input_columns:
        warnings += _compare(column, [party.columns[column.name] for party in parties])

    outcome = Label(
        label_column.name,
        classes,
        label_column.mean,
        label_column.scale,
        missing=label_column.missing,
        limits=label_column.limits,
        aliases=label_column.aliases,
        codes=label_column.codes,
    )
    if len(classes) == 2 or any(column.kind == "time" for column in input_columns):
        outcome = outcome.with_event(_merge_events(labels) or guess_event(classes))

    # Reading the encoding back from JSON applies the checks that any schema must pass.
    encoding = TableEncoding(outcome, tuple(input_columns), parties[0].split_by)
    return read_encoding(encoding.to_json(), "The merged schema"), shorten(warnings)


def _agree_on_names(parties: Sequence[_Party]) -> list[_Party]:
    """Return the statistics with one spelling of each column's name."""
    names = choose_spellings(part.column.name for party in parties for part in (party.label, *party.columns.values()))

    def rename(part: _Summary, party: _Party) -> _Summary:
        name = names[part.column.name]
        return part if name in party.columns else replace(part, column=replace(part.column, name=name))

    renamed = []
    for party in parties:
        columns = {part.column.name: part for part in (rename(each, party) for each in party.columns.values())}
        split_by = party.split_by if party.split_by in columns else names.get(party.split_by, "")
        renamed.append(replace(party, label=rename(party.label, party), columns=columns, split_by=split_by))
    return renamed


def _require_same_layout(parties: Sequence[_Party]) -> None:
    """Check that all parties have the same split, label and columns."""
    first = parties[0]
    for party in parties:
        if party.split_by != first.split_by:
            raise DataError(f"{first.file} and {party.file} split their rows differently; use the same --split-by.")
        if party.label.column != first.label.column:
            raise DataError(
                f"{first.file} predicts {_show_label(first.label)}, but {party.file} {_show_label(party.label)}; use "
                "one label."
            )

        unshared = party.columns.keys() ^ first.columns.keys()
        if unshared:
            raise DataError(
                f"Only one of {first.file} and {party.file} has the column {min(unshared)!r}; all need the same."
            )


def _merge_events(labels: Sequence[_Summary]) -> str:
    """Return the event that the parties name, or an empty text if none does."""
    files_by_event = {label.event: label.file for label in labels if label.event}
    if len(files_by_event) > 1:
        raise DataError(f"{' and '.join(files_by_event.values())} have different events; give all the same --event.")
    return next(iter(files_by_event), "")


def _require_one_grouping(parts: Sequence[_Summary]) -> None:
    grouped = [part for part in parts if part.column.why == GROUPED]
    for part in grouped:
        if part.column != grouped[0].column:
            raise DataError(
                f"{grouped[0].file} is grouped by {grouped[0].column.name!r}, but {part.file} by "
                f"{part.column.name!r}; use the same --group-by."
            )


def _compare_classes(parties: Sequence[_Party]) -> list[str]:
    """Return a warning for each party with classes of its own, unless one party has all classes."""
    all_classes = {name for party in parties for name in party.classes}
    if any(all_classes == set(party.classes) for party in parties):
        return []

    # The statistics do not say how frequent a class is, so all count the same.
    counts_by_file = {}
    for party in parties:
        rows_per_class = party.label.rows // len(party.classes) or 1
        counts_by_file[party.file] = Counter(dict.fromkeys(party.classes, rows_per_class))
    return compare_values(parties[0].label.column.name, counts_by_file, is_label=True)


def _compare(column: Column, parts: Sequence[_Summary]) -> list[str]:
    """Return the warnings that the parties' tables would get in one folder, as far as statistics show the reason."""
    largest_first = sorted(_align_kinds(parts), key=lambda part: -part.rows)
    # Without values, a column is either empty or too rare to be reported.
    known = [part for part in largest_first if part.count or part.values or part.column.why.startswith(EMPTY)]

    if column.kind == "category":
        return compare_values(column.name, {part.file: Counter(part.values or {"": part.rows}) for part in known})
    return compare_numbers(column.name, [_find_spread(part) for part in known]) if column.kind == "number" else []


def _find_spread(part: _Summary) -> Spread:
    """Return the spread of one party's numbers in a column.

    Statistics do not state the lowest and highest number. But these follow from mean and variance if the column is
    constant, or has only two neighbouring whole numbers.
    """
    spread = Spread(part.file, part.mean, sqrt(part.variance), part.rows, part.count)
    if isclose(part.mean + spread.scale, part.mean):
        return replace(spread, lowest=part.mean, highest=part.mean, different=1)

    # A mix of two neighbouring codes has the variance of a Bernoulli variable.
    lowest = floor(part.mean)
    share = part.mean - lowest
    if isclose(part.variance, share * (1 - share)):
        return replace(spread, lowest=lowest, highest=lowest + 1, different=2)
    return spread


def _show_label(label: _Summary) -> str:
    return f"{label.column.name!r} as {'a number' if label.column.kind == 'number' else 'classes'}"


def _merge_classes(by_file: Mapping[str, Sequence[str]]) -> tuple[str, ...]:
    """Return the classes of all parties. Two spellings of one class are refused."""
    spellings: dict[str, tuple[str, str]] = {}
    for file, classes in by_file.items():
        for name in classes:
            other, other_file = spellings.setdefault(name.casefold().rstrip("."), (name, file))
            if other != name and other not in classes:
                raise DataError(f"{file} has the class {name!r}, but {other_file} has {other!r}; spell it the same.")

    names = {name for classes in by_file.values() for name in classes}
    is_numbered = all(name.removeprefix("-").isdecimal() for name in names)
    return tuple(sorted(names, key=float) if is_numbered else sorted(names))


def _merge(parts: Sequence[_Summary]) -> Column:
    """Return the encoding of one column, with the missing codes and limits of all parties."""
    name = parts[0].column.name
    if len({part.column.kind == "time" for part in parts}) > 1:
        raise DataError(f"Only some parties have {name!r} as the time to the event; give all the same --time.")

    limits = sorted({pair for part in parts for pair in part.limits.items()})
    if len(dict(limits)) < len(limits):
        raise DataError(f"The parties count a limit of {name!r} as different numbers; give all the same --schema.")

    codes = sorted({pair for part in parts for pair in part.codes.items()})
    if len(dict(codes)) < len(codes):
        raise DataError(f"The parties read a code of {name!r} as different values; give all the same --schema.")

    return replace(
        _merge_values(_align_kinds(parts)),
        missing=tuple(sorted({code for part in parts for code in part.missing})),
        limits=tuple(limits),
        aliases=tuple(sorted({alias for part in parts for alias in part.aliases})),
        codes=tuple(codes),
    )


def _align_kinds(parts: Sequence[_Summary]) -> Sequence[_Summary]:
    """Take codes for numbers if another party has numbers. A count has few different values at a small party."""
    if len({part.column.format for part in parts if part.column.kind == "date"}) > 1:  # each is read in its own form
        return [
            replace(part, column=replace(part.column, format=ISO)) if part.column.kind == "date" else part
            for part in parts
        ]
    return list(map(_to_numbers, parts)) if any(part.column.kind == "number" for part in parts) else parts


def _to_numbers(part: _Summary) -> _Summary:
    """Convert the summary of a category whose values are all numbers to count, mean and variance. Keep any other."""
    counts = {value: count for value, count in part.values.items() if value and count > 0}
    numbers = parse_numbers(list(counts))
    if part.column.kind != "category" or not counts or np.isnan(numbers).any():
        return part

    weights = list(counts.values())
    mean = float(np.average(numbers, weights=weights))
    variance = float(np.average((numbers - mean) ** 2, weights=weights))
    count = part.rows - part.values.get("", 0)
    return replace(part, column=Column(part.column.name, "number"), count=count, mean=mean, variance=variance)


def _merge_values(parts: Sequence[_Summary]) -> Column:
    """Return the common encoding of a column from each party's summary of it.

    Parties at which the column is empty do not decide its kind. If another party does not learn from the column, or
    groups by it, all do the same.
    """
    filled_parts = [part for part in parts if not part.column.why.startswith(EMPTY)] or parts
    first = filled_parts[0]
    for part in sorted(filled_parts, key=lambda part: (part.column.why != GROUPED, part.column.why not in GROUPING)):
        if part.column.kind == "unused":
            return part.column

    for part in filled_parts:
        if part.column != first.column:
            kinds = [f"{each.column.kind} {each.column.format}".removesuffix(CODES).strip() for each in (first, part)]
            raise DataError(
                f"The column {first.column.name!r} is a {kinds[0]} in {first.file}, but a {kinds[1]} in {part.file}; "
                "write it in the same way, or leave it out with --drop."
            )

    if first.column.kind == "category":
        counts = sum((Counter(part.values) for part in parts), Counter[str]())
        frequent_values = sorted(counts, key=lambda value: (-counts[value], value))[:MAX_VALUES]
        return replace(first.column, values=tuple(sorted(frequent_values)))
    return first.column if first.column.kind in ("text", "time") else _merge_numbers(first.column, parts)


def _merge_numbers(column: Column, parts: Sequence[_Summary]) -> Column:
    """Return a column with the mean and standard deviation of all parties' numbers, rounded to six digits."""
    count = sum(part.count for part in parts)
    if not count:
        return Column(column.name, "unused", why=EMPTY)

    mean = sum(part.count * part.mean for part in parts) / count
    # The total variance is the variance within the parties plus that between their means.
    variance = sum(part.count * (part.variance + (part.mean - mean) ** 2) for part in parts) / count

    rows = sum(part.rows for part in parts)
    scale = float(f"{sqrt(variance):.6g}") or 1.0
    return replace(column, mean=float(f"{mean:.6g}"), scale=scale, gaps=rows - count > FEW_GAPS * rows)


def _read(path: Path, name: str) -> _Party:
    """Return a party's statistics. ``name`` is the file's, for messages."""
    try:
        data = json.loads(path.read_bytes())
        if data["format"] != FORMAT:
            raise ValueError(f"its format is {data['format']!r}, not {FORMAT!r}")

        label = _read_summary(name, data["rows"], data["label"])
        columns = [_read_summary(name, data["rows"], item) for item in data["columns"]]
        if (label.column.kind == "number") == bool(data["classes"]):
            raise ValueError("the label must be either a number or have classes")

        return _Party(
            label=label,
            columns={summary.column.name: summary for summary in columns},
            classes=list(map(str, data["classes"])),
            split_by=str(data.get("split_by", "")),
        )
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        raise DataError(
            f"Cannot read the statistics {path} ({error}); write them with flobc data describe --statistics."
        ) from error


def _read_summary(file: str, rows: int, item: Mapping[str, Any]) -> _Summary:
    """Parse one column's entry in the statistics ``file`` of a party that has ``rows`` training rows."""
    cell_format = CODES if item["kind"] == "category" else str(item["format"])
    column = Column(str(item["name"]), item["kind"], format=cell_format, why=str(item["why"]))
    values = {value: int(count) for value, count in item.get("values", {}).items()}

    count = int(item.get("count", 0))
    mean = float(item.get("mean", 0))
    variance = float(item.get("variance", 0))
    if count < 0 or variance < 0 or not np.isfinite(mean + variance):
        raise ValueError(f"the column {column.name!r} has impossible values")

    return _Summary(
        file=file,
        column=column,
        rows=int(rows),
        count=count,
        mean=mean,
        variance=variance,
        values=values,
        missing=tuple(map(str, item.get("missing", ()))),
        limits={text: float(number) for text, number in item.get("limits", {}).items()},
        event=str(item.get("event", "")),
        aliases=tuple(map(str, item.get("aliases", ()))),
        codes={code: str(value) for code, value in item.get("codes", {}).items()},
    )
