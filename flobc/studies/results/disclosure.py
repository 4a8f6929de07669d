"""Decide which of a site's statistics may leave it (RESULTS-3 to RESULTS-7, RESULTS-14 to RESULTS-16).

Theory of operation: the site itself runs :func:`release` on what the sandbox has measured. A count from 1 to
``min_patients - 1`` is *few*, and is hidden. Further counts are hidden until no total gives it away. Metrics are sums
over the predictions of a public model, so each is an equation for the counts. They are rounded, and withheld where a
reader could solve them. Table 1 describes all patients, whichever rows were measured, so two reports have no difference
there. This is a threshold rule, and no differential privacy.
"""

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

    description = _release_description(figures, min_patients, _read_schema(schema))
    performance = _release_performance(figures, description)
    if isinstance(performance, Performance):
        return description.model_copy(update={"performance": round_performance(performance)})

    withheld = performance
    num_patients = description.flow.patients
    expected_events = None
    if withheld == "few_events" and figures.expected_events and num_patients:
        rounded_events = round_expected_events(figures.expected_events, min_patients)
        # Readers refuse a report that expects more events than it has patients.
        expected_events = rounded_events.model_copy(update={"value": min(rounded_events.value, float(num_patients))})
    return description.model_copy(update={"withheld": withheld, "expected_events": expected_events})


def _release_description(figures: SiteFigures, min_patients: int, encoding: TableEncoding | None) -> SiteFigures:
    """Return the flow and table 1 as they may leave the site."""
    flow = _release_flow(figures.flow, min_patients)
    if EXCLUSIONS in figures.withheld_parts:
        flow = flow.model_copy(update={"ineligible": None, "without_outcome": None})

    outcome = None
    columns: tuple[Characteristic, ...] = ()
    if flow.patients:
        if figures.outcome is not None:
            outcome = _hide_small_counts(_name_outcome(figures.outcome, encoding), min_patients)
        columns = tuple(
            _hide_small_counts(column, min_patients, is_withheld=column.name in figures.withheld_parts)
            for column in _list_schema_columns(figures.columns, encoding)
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
    """Hide the cells with few patients, and enough other cells that the public total reveals nothing (RESULTS-4).

    The hidden sum must be large enough that each small cell could have any count from 1 to ``min_patients - 1``. If
    that is impossible, all cells are hidden.

    >>> [cell.count for cell in suppress_cells([Cell(count=count) for count in (60, 2, 38, 0)], 5)]
    [60, None, None, 0]
    """
    counts = [cell.count or 0 for cell in cells]
    small_indices = {index for index, cell in enumerate(cells) if _is_few(cell.count, min_patients)}
    if not small_indices:
        return tuple(cells)

    # A reader knows the hidden sum, and that each large hidden cell has at least ``min_patients``. The slack is what
    # remains of the sum if these cells have their minimum, and the small cells their maximum. It must be positive.
    # In the example, it is 2 - 4 at first, and hiding the 38 adds 38 - 5.
    hidden_indices = set(small_indices)
    slack = sum(counts[index] - (min_patients - 1) for index in small_indices)
    for index in _list_in_hiding_order(cells):
        if slack > 0:
            break
        if counts[index] >= min_patients:
            hidden_indices.add(index)
            slack += counts[index] - min_patients

    if slack <= 0:
        return _hide_all(cells)
    return tuple(
        Cell(
            role=cell.role,
            name=cell.name,
            count=None if index in hidden_indices else cell.count,
            is_few=index in small_indices,
        )
        for index, cell in enumerate(cells)
    )


def _list_in_hiding_order(cells: Sequence[Cell]) -> list[int]:
    """Return the indices of the cells: first those like "other" and "missing", then the values from the last name on.

    An order by size would tell a reader bounds on the counts. With an order by position, two schemas that list the
    values differently would hide different cells, and the two reports together could reveal them.
    """

    def get_rank(index: int) -> tuple[bool, str, int]:
        return cells[index].role != "value", cells[index].name, index

    return sorted(range(len(cells)), key=get_rank, reverse=True)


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
    """Return the flow of patients without its small counts, and without those from which they could be derived.

    The number of training rows is public in the chain, so hiding it cannot protect another part. The excluded
    patients are part of no total, so hiding their counts requires hiding no other.
    """
    count_names = ("patients", "train", "validation", "test", "ineligible", "without_outcome")
    hidden_names = {name for name in count_names if _is_few(getattr(flow, name), min_patients)}
    if "patients" in hidden_names:  # hide every count
        return Flow.model_validate(dict.fromkeys(count_names))

    if hidden_names & {"train", "validation", "test"}:
        hidden_names |= {"validation", "test"}
    num_in_several_parts = sum(filter(None, (flow.train, flow.validation, flow.test))) - (flow.patients or 0)
    if _is_few(num_in_several_parts, min_patients):
        hidden_names.add("validation")
    return flow.model_copy(update=dict.fromkeys(hidden_names))


def _name_outcome(outcome: Characteristic, encoding: TableEncoding | None) -> Characteristic:
    """Return the outcome with only the names that the public schema has. Other classes are numbered instead."""
    name = shorten_name(encoding.label.name) if encoding else UNNAMED_OUTCOME
    if outcome.kind != "category":
        return _merge_unlisted_values(outcome, ()).model_copy(update={"name": name})

    public_classes = (
        tuple(map(shorten_name, encoding.label.classes)) if encoding and not encoding.time else SURVIVAL_CLASSES
    )
    has_public_names = tuple(cell.name for cell in outcome.cells) == public_classes
    cells = [
        Cell(name=cell.name if has_public_names else f"class {index}", count=cell.count)
        for index, cell in enumerate(outcome.cells)
    ]
    return Characteristic(name=name, kind="category", cells=tuple(cells))


def _list_schema_columns(columns: Sequence[Characteristic], encoding: TableEncoding | None) -> list[Characteristic]:
    """Return the columns that the schema has, with only the values that it names."""
    if encoding is None:
        return []
    public = {(shorten_name(each.name), each.kind): each.values for each in encoding.columns}
    return [
        _merge_unlisted_values(each, public[each.name, each.kind])
        for each in columns
        if (each.name, each.kind) in public
    ]


def _merge_unlisted_values(column: Characteristic, values: Sequence[str]) -> Characteristic:
    """Return the column with all patients whose value is not among ``values`` in the cell ``other``."""
    if column.kind != "category":
        return column.model_copy(update={"cells": tuple(Cell(role=c.role, count=c.count) for c in column.cells)})

    public_values = set(map(shorten_name, values))
    merged_counts: dict[Cell, int | None] = {}
    for cell in column.cells:
        key = Cell(role="missing" if cell.role == "missing" else "other", count=None)
        if cell.role == "value" and cell.name in public_values:
            key = Cell(name=cell.name, count=None)
        # Removing and adding the key moves it to the end, so the place of "other" does not show where a rare value was.
        previous_count = merged_counts.pop(key, 0)
        merged_counts[key] = None if previous_count is None or cell.count is None else previous_count + cell.count

    cells = tuple(key.model_copy(update={"count": count}) for key, count in merged_counts.items())
    return Characteristic(name=column.name, kind="category", cells=cells)


def _hide_small_counts(column: Characteristic, min_patients: int, *, is_withheld: bool = False) -> Characteristic:
    """Return a column of table 1 with its small counts hidden, and without its mean if too few values are known.

    With ``is_withheld``, all counts and the mean are hidden.
    """
    # For a numeric column, the first cell counts the known values, from which the mean is computed.
    has_mean = not is_withheld and (column.cells[0].count or 0) >= count_needed_for_mean(min_patients)
    cells = _hide_all(column.cells) if is_withheld else suppress_cells(column.cells, min_patients)
    return Characteristic(name=column.name, kind=column.kind, cells=cells, moments=column.moments if has_mean else None)


def _is_solvable(description: SiteFigures, patients: int) -> bool:
    """Return whether a reader could solve the metrics for the counts of a small table of categories (RESULTS-15).

    Only the released ``description`` is used, so the answer itself says nothing about a hidden cell.
    """
    if {column.kind for column in description.columns} != {"category"}:
        return False
    hides_cell = any(cell.count is None for column in description.columns for cell in column.cells)
    return is_table_solvable(len(description.columns), patients, description.min_patients, hides_cell=hides_cell)


def _release_performance(figures: SiteFigures, description: SiteFigures) -> Performance | Withheld:
    """Return the metrics that may leave the site, or else the reason why there are none.

    Args:
        figures: The exact statistics.
        description: The flow and table 1, as they leave the site.
    """
    flow = description.flow
    min_patients = description.min_patients
    performance = figures.performance
    num_measured = flow.count_measured(figures.rows)
    if performance is None and not figures.withheld:  # no model was measured, so nothing is withheld
        return ""

    # The reasons that depend on no outcome are tested first.
    if not num_measured or _is_few((flow.patients or 0) - num_measured, min_patients):
        return "few_patients"
    if _is_solvable(description, num_measured):
        return "few_alike"
    if performance is None:
        return figures.withheld

    if not _may_state_events(performance, flow.patients or 0, description.outcome, min_patients):
        gain_over_constant = performance.metrics["accuracy"].minus_constant if performance.kind == "classes" else None
        # The metrics of these kinds depend on the number of events. With more classes, a model that is exactly as
        # accurate as the constant answer has the share of that answer's class as its accuracy.
        if performance.kind in ("binary", "survival") or (
            gain_over_constant is not None and not gain_over_constant.value
        ):
            return "few_events"
        metrics = performance.metrics
        if performance.kind == "classes":  # the constant answer's accuracy is the share of its class
            metrics = {name: metric.model_copy(update={"minus_constant": None}) for name, metric in metrics.items()}
        performance = performance.model_copy(update={"events": None, "event_class": None, "metrics": metrics})

    if (
        performance.kind == "classes"
        and description.outcome
        and any(cell.count is None for cell in description.outcome.cells)
    ):
        # Each patient of an unlikely class adds a known, large term to a score of the probabilities.
        metrics = {name: metric for name, metric in performance.metrics.items() if name not in ("brier", "own")}
        performance = performance.model_copy(update={"metrics": metrics})

    if any(min(group.patients, group.smallest_cell) < min_patients for group in performance.groups):
        # Drop all risk groups, because the small one could be computed from the others.
        performance = performance.model_copy(update={"groups": ()})
    return performance


def _may_state_events(
    performance: Performance, num_patients: int, outcome: Characteristic | None, min_patients: int
) -> bool:
    """Return whether the number of events among the measured patients may be published.

    Together with table 1, that number gives a 2 x 2 table: measured or not, and with or without the event. None of its
    four cells may be small or unknown.
    """
    event_class = performance.event_class
    total_events = (
        outcome.cells[event_class].count
        if outcome and event_class is not None and event_class < len(outcome.cells)
        else None
    )
    if total_events is None or performance.events is None:
        return False

    measured_without_event = performance.patients - performance.events
    cells = (
        performance.events,
        measured_without_event,
        total_events - performance.events,
        num_patients - total_events - measured_without_event,
    )
    return not any(_is_few(count, min_patients) for count in cells)
