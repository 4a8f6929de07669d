"""Decide which of a site's statistics may leave it (RESULTS-3 to RESULTS-7, RESULTS-14 to RESULTS-16).

Theory of operation: the site itself runs :func:`release` on what the sandbox has measured. A count from 1 to
``min_patients - 1`` is *few*, and is hidden. Further counts are hidden until no total gives it away. Metrics are sums
over the predictions of a public model, so each is an equation for the counts. They are rounded, and withheld where a
reader could solve them. Table 1 describes all patients, whichever rows were measured, so two reports have no difference
there. This is a threshold rule, and no differential privacy.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

from flobc.errors import DataError
from flobc.learning.data.disclosure import count_needed_for_mean
from flobc.learning.data.table_encoding import TableEncoding, read_encoding
from flobc.studies.results.discrete_inputs import is_table_solvable
from flobc.studies.results.figures import (
    EXCLUSIONS,
    Cell,
    Characteristic,
    Flow,
    Performance,
    SiteFigures,
    Withheld,
    shorten_name,
)
from flobc.studies.results.rounding import round_expected_events, round_performance

SURVIVAL_CLASSES = ("censored", "event")
UNNAMED_OUTCOME = "outcome"


def release(figures: SiteFigures, min_patients: int, schema: bytes) -> SiteFigures:
    """Return the part of exact statistics that may leave the site.

    Args:
        figures: The exact statistics, as a job or a supervisor has measured them.
        min_patients: The site's threshold. No published count describes fewer patients.
        schema: The study's ``schema.json``. Without one, no column is described, and classes are numbered.

    Raises:
        DataError: If the schema is malformed, or the statistics were measured for a lower threshold.
    """
    if figures.min_patients < min_patients:
        raise DataError(f"The statistics protect groups of {figures.min_patients} patients, not of {min_patients}.")

    described = _release_description(figures, min_patients, _read_schema(schema))
    performance = _release_performance(figures, described)
    if isinstance(performance, Performance):
        return described.model_copy(update={"performance": round_performance(performance)})

    withheld = performance
    patients = described.flow.patients
    expected = None
    if withheld == "few_events" and figures.expected_events and patients:
        rounded = round_expected_events(figures.expected_events, min_patients)
        # Readers refuse a report that expects more events than it has patients.
        expected = rounded.model_copy(update={"value": min(rounded.value, float(patients))})
    return described.model_copy(update={"withheld": withheld, "expected_events": expected})


def _release_description(figures: SiteFigures, min_patients: int, encoding: TableEncoding | None) -> SiteFigures:
    """Return the flow and table 1 as they may leave the site."""
    flow = _release_flow(figures.flow, min_patients)
    if EXCLUSIONS in figures.withheld_parts:
        flow = flow.model_copy(update={"ineligible": None, "without_outcome": None})

    outcome = None
    columns: tuple[Characteristic, ...] = ()
    if flow.patients:
        if figures.outcome is not None:
            outcome = _protect(_name_outcome(figures.outcome, encoding), min_patients)
        columns = tuple(
            _protect(column, min_patients, is_withheld=column.name in figures.withheld_parts)
            for column in _list_public(figures.columns, encoding)
        )

    parts = (EXCLUSIONS, *(column.name for column in columns))
    return SiteFigures(
        rows=figures.rows,
        min_patients=min_patients,
        flow=flow,
        outcome=outcome,
        columns=columns,
        omitted_columns=figures.omitted_columns if columns else 0,
        withheld_parts=tuple(name for name in parts if name in figures.withheld_parts),
    )


def suppress_cells(cells: Sequence[Cell], min_patients: int) -> tuple[Cell, ...]:
    """Hide the cells with few patients, and enough others that the public total says nothing about them (RESULTS-4).

    Others are hidden from the last one on, because a choice by size would bound them. Their sum must leave room for
    every few cell to be as large as it can. Then all values of the few cells give the same result.

    >>> [cell.count for cell in suppress_cells([Cell(count=count) for count in (60, 2, 38, 0)], 5)]
    [60, None, None, 0]
    """
    counts = [cell.count or 0 for cell in cells]
    few = {place for place, cell in enumerate(cells) if _is_few(cell.count, min_patients)}
    if not few:
        return tuple(cells)

    hidden = set(few)
    room = sum(counts[place] - (min_patients - 1) for place in few)
    # By name, because two schemas with different orders would hide different cells.
    by_name = sorted(range(len(cells)), key=lambda at: (cells[at].role != "value", cells[at].name, at))
    for place in reversed(by_name):
        if room <= 0 and counts[place] >= min_patients:
            hidden.add(place)
            room += counts[place] - min_patients

    if room <= 0:
        return _hide_all(cells)
    return tuple(
        Cell(role=cell.role, name=cell.name, count=None if place in hidden else cell.count, is_few=place in few)
        for place, cell in enumerate(cells)
    )


def _hide_all(cells: Sequence[Cell]) -> tuple[Cell, ...]:
    return tuple(Cell(role=cell.role, name=cell.name, count=None) for cell in cells)


def _is_few(count: int | None, min_patients: int) -> bool:
    return count is None or (count != 0 and count < min_patients)


def _read_schema(schema: bytes) -> TableEncoding | None:
    try:
        return read_encoding(json.loads(schema), "The study's schema") if schema else None
    except ValueError as error:
        raise DataError(f"The study's schema is not JSON ({error}).") from error


def _release_flow(flow: Flow, min_patients: int) -> Flow:
    """Hide the small counts of the flow, and those from which they could be derived.

    The chain states the training rows, so they cannot protect another part. No total includes the exclusions.
    """
    counts = ("patients", "train", "validation", "test", "ineligible", "without_outcome")
    hidden = {name for name in counts if _is_few(getattr(flow, name), min_patients)}
    if "patients" in hidden:
        return Flow.model_validate(dict.fromkeys(counts))

    if hidden & {"train", "validation", "test"}:
        hidden |= {"validation", "test"}
    in_two_parts = sum(filter(None, (flow.train, flow.validation, flow.test))) - (flow.patients or 0)
    if _is_few(in_two_parts, min_patients):
        hidden.add("validation")
    return flow.model_copy(update=dict.fromkeys(hidden))


def _name_outcome(outcome: Characteristic, encoding: TableEncoding | None) -> Characteristic:
    """Return the outcome with no other names than those of the schema."""
    name = shorten_name(encoding.label.name) if encoding else UNNAMED_OUTCOME
    if outcome.kind != "category":
        return _keep_values(outcome, ()).model_copy(update={"name": name})

    public = tuple(map(shorten_name, encoding.label.classes)) if encoding and not encoding.time else SURVIVAL_CLASSES
    is_public = tuple(cell.name for cell in outcome.cells) == public
    cells = [
        Cell(name=cell.name if is_public else f"class {place}", count=cell.count)
        for place, cell in enumerate(outcome.cells)
    ]
    return Characteristic(name=name, kind="category", cells=tuple(cells))


def _list_public(columns: Sequence[Characteristic], encoding: TableEncoding | None) -> list[Characteristic]:
    """Return the columns that the schema has, with only the values that it names."""
    if encoding is None:
        return []
    public = {(shorten_name(each.name), each.kind): each.values for each in encoding.columns}
    return [_keep_values(each, public[each.name, each.kind]) for each in columns if (each.name, each.kind) in public]


def _keep_values(column: Characteristic, values: Sequence[str]) -> Characteristic:
    """Return the column with all patients whose value is not among ``values`` in the cell ``other``."""
    if column.kind != "category":
        return column.model_copy(update={"cells": tuple(Cell(role=c.role, count=c.count) for c in column.cells)})

    public = set(map(shorten_name, values))
    merged: dict[Cell, int | None] = {}
    for cell in column.cells:
        key = Cell(role="missing" if cell.role == "missing" else "other", count=None)
        if cell.role == "value" and cell.name in public:
            key = Cell(name=cell.name, count=None)
        before = merged.pop(key, 0)  # so that the place of "other" does not show where a rare value was
        merged[key] = None if before is None or cell.count is None else before + cell.count

    cells = tuple(key.model_copy(update={"count": count}) for key, count in merged.items())
    return Characteristic(name=column.name, kind="category", cells=cells)


def _protect(column: Characteristic, min_patients: int, *, is_withheld: bool = False) -> Characteristic:
    has_mean = not is_withheld and (column.cells[0].count or 0) >= count_needed_for_mean(min_patients)
    cells = _hide_all(column.cells) if is_withheld else suppress_cells(column.cells, min_patients)
    return Characteristic(name=column.name, kind=column.kind, cells=cells, moments=column.moments if has_mean else None)


def _is_solvable(described: SiteFigures, patients: int) -> bool:
    """Return whether the metrics would be equations for a small table of categories (RESULTS-15).

    The answer follows from what leaves anyway, so it says nothing about a hidden cell.
    """
    if {column.kind for column in described.columns} != {"category"}:
        return False
    hides_cell = any(cell.count is None for column in described.columns for cell in column.cells)
    return is_table_solvable(len(described.columns), patients, described.min_patients, hides_cell=hides_cell)


def _release_performance(figures: SiteFigures, described: SiteFigures) -> Performance | Withheld:
    """Return the metrics that may leave the site together with ``described``, or why there are none."""
    flow = described.flow
    min_patients = described.min_patients
    measured = figures.performance
    patients = flow.count_measured(figures.rows)
    if measured is None and not figures.withheld:
        return ""

    # Reasons that depend on no outcome come first.
    if not patients or _is_few((flow.patients or 0) - patients, min_patients):
        return "few_patients"
    if _is_solvable(described, patients):
        return "few_alike"
    if measured is None:
        return figures.withheld

    if not _may_state_events(measured, flow.patients or 0, described.outcome, min_patients):
        lead = measured.metrics["accuracy"].minus_constant if measured.kind == "classes" else None
        if measured.kind in ("binary", "survival") or (lead is not None and not lead.value):
            return "few_events"
        metrics = measured.metrics
        if measured.kind == "classes":  # the constant answer's accuracy is the share of its class
            metrics = {name: each.model_copy(update={"minus_constant": None}) for name, each in metrics.items()}
        measured = measured.model_copy(update={"events": None, "event_class": None, "metrics": metrics})

    if measured.kind == "classes" and described.outcome and any(cell.count is None for cell in described.outcome.cells):
        # Each patient of an unlikely class adds a known, large term to a score of the probabilities.
        metrics = {name: each for name, each in measured.metrics.items() if name not in ("brier", "own")}
        measured = measured.model_copy(update={"metrics": metrics})

    if any(min(group.patients, group.smallest_cell) < min_patients for group in measured.groups):
        measured = measured.model_copy(update={"groups": ()})  # the other groups would give this one away
    return measured


def _may_state_events(measured: Performance, patients: int, outcome: Characteristic | None, min_patients: int) -> bool:
    """Return whether no cell is few in the table of measured and other patients, with and without the event."""
    place = measured.event_class
    total = outcome.cells[place].count if outcome and place is not None and place < len(outcome.cells) else None
    if total is None or measured.events is None:
        return False

    without = measured.patients - measured.events
    cells = (measured.events, without, total - measured.events, patients - total - without)
    return not any(_is_few(count, min_patients) for count in cells)
