"""Keep a site's reports from being subtracted from each other (STUDY-17).

If the included patients or their outcomes differ by few from what earlier reports have counted, a steward must decide.
Any other part of the report that does, such as one column of table 1, is withheld whatever the steward decides.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from hashlib import sha256

import numpy as np

from flobc.protocol.encoding import U64
from flobc.studies.results.disclosure import suppress_cells
from flobc.studies.results.figures import EXCLUSIONS, Characteristic
from flobc.studies.results.patient_sets import (
    SketchedFigures,
    Sketches,
    decode_sketches,
    discloses_few,
    encode_sketches,
)
from flobc.studies.rules.checks import Check
from flobc.text.formatting import show_count

_INCLUDED = "(included)"


@dataclass(frozen=True)
class CohortSummary:
    """What a site remembers of a study's patients, to compare later studies with it.

    Attributes:
        patients: Their exact number.
        rows: Equal texts mean the same rows of the same table. It is empty for other data.
        counts: For each column of table 1, the exact counts of the cells that have patients.
        population: Equal texts mean tables with the same patients, included or not. Without sketches, it is empty.
        criteria: The columns that decide who is included, by a criterion or by a missing code of the outcome.
        sketches: For each part of the report, the sketches of the counts that it shows.
        withheld: The parts that it must not show.
        split_by: The column that decides who is in which of training, validation and test, if any.
    """

    patients: U64 = 0
    rows: str = ""
    counts: dict[str, dict[str, U64]] = field(default_factory=dict)
    population: str = ""
    criteria: tuple[str, ...] = ()
    sketches: dict[str, str] = field(default_factory=dict)
    withheld: tuple[str, ...] = ()
    split_by: str = ""


def describe_cohort(check: Check) -> CohortSummary:
    """Return the cohort that a check has found."""
    figures = check.figures
    rows = check.data + check.rows if check.rows else ""
    if not isinstance(figures, SketchedFigures):
        return CohortSummary(check.patients, rows)

    columns = [each for each in (figures.outcome, *figures.columns) if each and each.name not in figures.withheld_parts]
    counts = {
        column.name: {f"{cell.role} {cell.name}".rstrip(): cell.count for cell in column.cells if cell.count}
        for column in columns
    }
    shown = {column.name: _select_shown(figures, column) for column in columns}

    flow = decode_sketches(figures.flow_sketches)
    excluded, parts = np.split(flow, [2])
    # If a part has few patients, only the size of the first part is published (RESULTS-4).
    stated = parts if (parts.sum(1) >= figures.min_patients).all() else parts[:1]
    shown[_INCLUDED] = np.unique([parts.sum(0), *stated], axis=0)
    if EXCLUSIONS not in figures.withheld_parts:
        shown[EXCLUSIONS] = excluded[excluded.sum(1) >= figures.min_patients]

    return CohortSummary(
        patients=check.patients,
        rows=rows,
        counts=counts,
        population=sha256(flow.sum(0).tobytes()).hexdigest(),
        criteria=figures.criteria,
        sketches={name: encode_sketches(each) for name, each in shown.items()},
        withheld=figures.withheld_parts,
        split_by=figures.split_by,
    )


def _select_shown(figures: SketchedFigures, column: Characteristic) -> Sketches:
    """Return the sketches of those cells of a column whose counts the report shows."""
    sketches = decode_sketches(figures.cell_sketches.get(column.name, ""))
    cells = suppress_cells(column.cells, figures.min_patients)[: len(sketches)]
    return sketches[[place for place, cell in enumerate(cells) if cell.count]]


def describe_difference(
    new: CohortSummary, outcome: str, earlier: Mapping[str, CohortSummary], min_patients: int
) -> str | None:
    """Return a sentence for the steward if a study's patients or their ``outcome`` single out few patients."""
    for name, old in earlier.items():
        if not _has_same_population(new, old) and (doubt := _compare_counts(new, old, outcome, min_patients)):
            return f"Compared with {name}, the study {doubt}, so both reports together can reveal single patients."
        if _is_counted_and_averaged(new, old, outcome):
            return f"The study and {name} give both counts and a mean of {outcome!r}, which can reveal a rare value."
        reveals_old_count = _has_few(old, new.split_by, min_patients)
        reveals_new_count = old.split_by == outcome and _has_few(new, outcome, min_patients)
        if reveals_old_count or reveals_new_count:
            return f"Of the study and {name}, one hides a count of a column, and the other's --split-by can reveal it."

    essential = {_INCLUDED, outcome}
    if not earlier or not _discloses(new, essential, earlier.values(), min_patients):
        return None

    # Name only the studies without which there would be no disclosure.
    needed = dict(earlier)
    for name in earlier:
        others = [old for other, old in needed.items() if other != name]
        if others and _discloses(new, essential, others, min_patients):
            del needed[name]

    parts = f", their parts by {new.split_by!r}," if new.split_by else ""
    return (
        f"The study's patients{parts} or outcomes differ by fewer than {min_patients} from those counted in "
        f"{', '.join(needed)}, so the reports together can reveal single patients."
    )


def list_disclosing_parts(
    new: CohortSummary, outcome: str, earlier: Collection[CohortSummary], min_patients: int
) -> tuple[str, ...]:
    """Return the parts that a report must withhold. The included patients and their ``outcome`` always leave."""
    shown = {_INCLUDED, outcome}
    shared = _list_shared(new, earlier)
    changed = [old for old in earlier if not _has_same_population(new, old) and old.criteria == new.criteria]
    compared = new.sketches.keys() - shown if earlier else new.sketches.keys() & {new.split_by}

    withheld = []
    for part in sorted(compared, key=lambda name: (name not in shared, name)):
        is_close = any(_has_close_count(new, old, part, min_patients) for old in changed)
        is_bounded = _combines_hidden_cells(new, earlier, part, min_patients)

        # Once a steward has accepted a difference of few patients, it is not new, but this part would describe them.
        showing = [old for old in earlier if part in old.sketches]
        describes_few = 0 < len(showing) < len(earlier) and discloses_few(
            _gather(showing, {_INCLUDED}), _gather([new], {_INCLUDED}), min_patients
        )

        related = (shown & shared) | {part}
        if describes_few or is_close or is_bounded or _discloses(new, related, earlier, min_patients):
            withheld.append(part)
        else:
            shown.add(part)
    return tuple(withheld)


def _combines_hidden_cells(
    new: CohortSummary, earlier: Collection[CohortSummary], column: str, min_patients: int
) -> bool:
    """Return whether a column, together with its earlier forms, reveals a hidden count.

    A column with a small cell is published in one form only, and no column both as counts and as a mean.
    "Fewer than 5" women and "fewer than 5" men of 8 are 4 each, and a 0 among the men makes the few all women.
    """
    if _has_few(new, column, min_patients) and any(each.split_by == column for each in (new, *earlier)):
        return True  # the sizes of the parts are such a form

    cells = new.counts.get(column)
    before = {
        frozenset(old.counts[column].items())
        for old in earlier
        if _has_same_population(new, old) and column in old.counts
    }
    if not cells or not before or frozenset(cells.items()) in before:
        return False

    if any(_has_same_population(new, old) and _is_counted_and_averaged(new, old, column) for old in earlier):
        return True
    return any(count < min_patients for table in (cells.items(), *before) for _, count in table)


def _is_counted_and_averaged(new: CohortSummary, old: CohortSummary, column: str) -> bool:
    """Return whether one report has a column's counts and the other its mean.

    The mean of a code is an equation for the counts that are hidden, or merged into "other".
    """
    roles = {cell.split()[0] for each in (new, old) for cell in each.counts.get(column, {})}
    return {"known", "value"} <= roles


def _list_shared(new: CohortSummary, earlier: Iterable[CohortSummary]) -> set[str]:
    """Return the parts that a reader can relate to any other. That two other columns nearly agree, it cannot know."""
    return {_INCLUDED, EXCLUSIONS, *(name for each in (new, *earlier) for name in (*each.criteria, each.split_by))}


def _discloses(new: CohortSummary, parts: set[str], earlier: Collection[CohortSummary], min_patients: int) -> bool:
    related = parts | _list_shared(new, earlier)
    return discloses_few(_gather(earlier, related), _gather([new], parts), min_patients)


def _gather(cohorts: Iterable[CohortSummary], parts: Collection[str]) -> Sketches:
    texts = {cohort.sketches.get(part, "") for cohort in cohorts for part in parts}
    return np.concatenate([decode_sketches(text) for text in sorted(texts) or [""]])


def _has_same_population(new: CohortSummary, old: CohortSummary) -> bool:
    """Return whether two tables have the same patients. If not, only their counts can show what is close."""
    return bool(new.population) and new.population == old.population


def _compare_counts(new: CohortSummary, old: CohortSummary, outcome: str, min_patients: int) -> str | None:
    """Return a clause if two cohorts' counts differ by few patients, or None."""
    difference = abs(new.patients - old.patients)
    if 0 < difference < min_patients:
        return f"differs by {show_count(difference, 'patient')}"
    if not difference and new.rows and old.rows and new.rows != old.rows:
        return "has as many patients, but not exactly the same rows"

    if new.criteria == old.criteria and _has_close_count(new, old, outcome, min_patients):
        return f"has a count of {outcome!r} that differs by fewer than {min_patients} patients"
    for selecting, counting in ((new, old), (old, new)):
        for name in sorted(set(selecting.criteria) - set(counting.criteria)):
            if _has_few(counting, name, min_patients):
                return f"has criteria that differ in {name!r}, of which a count is hidden"
    return None


def _has_few(cohort: CohortSummary, column: str, min_patients: int) -> bool:
    return any(count < min_patients for count in cohort.counts.get(column, {}).values())


def _has_close_count(new: CohortSummary, old: CohortSummary, column: str, min_patients: int) -> bool:
    if column not in new.counts or column not in old.counts:
        return False
    now = new.counts[column]
    before = old.counts[column]
    return any(0 < abs(now.get(cell, 0) - before.get(cell, 0)) < min_patients for cell in {*now, *before})
