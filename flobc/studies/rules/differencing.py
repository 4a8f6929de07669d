"""Keep a site's reports from being subtracted from each other (STUDY-17).

If the included patients or their outcomes differ by few from what earlier reports have counted, a steward must decide.
Any other part of the report that does, such as one column of table 1, is withheld whatever the steward decides.
"""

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
    """Return what the site must remember of a checked study's patients, to compare later studies with them.

    A sketch is a short summary of the set of patients behind a count (``patient_sets.py``). Only the sketches of
    counts that the report will show are kept.
    """
    figures = check.figures
    rows = check.data + check.rows if check.rows else ""
    if not isinstance(figures, SketchedFigures):
        return CohortSummary(check.patients, rows)

    columns = [
        entry for entry in (figures.outcome, *figures.columns) if entry and entry.name not in figures.withheld_parts
    ]
    counts = {
        column.name: {f"{cell.role} {cell.name}".rstrip(): cell.count for cell in column.cells if cell.count}
        for column in columns
    }
    shown_sketches = {column.name: _select_shown(figures, column) for column in columns}

    flow_sketches = decode_sketches(figures.flow_sketches)
    # The first two sketches are of the excluded patients. The others are of the parts of the included ones.
    excluded, parts = np.split(flow_sketches, [2])
    # If a part has few patients, only the size of the first part is published (RESULTS-4).
    published_parts = parts if (parts.sum(1) >= figures.min_patients).all() else parts[:1]
    shown_sketches[_INCLUDED] = np.unique([parts.sum(0), *published_parts], axis=0)
    if EXCLUSIONS not in figures.withheld_parts:
        shown_sketches[EXCLUSIONS] = excluded[excluded.sum(1) >= figures.min_patients]

    return CohortSummary(
        patients=check.patients,
        rows=rows,
        counts=counts,
        population=sha256(flow_sketches.sum(0).tobytes()).hexdigest(),
        criteria=figures.criteria,
        sketches={name: encode_sketches(sketches) for name, sketches in shown_sketches.items()},
        withheld=figures.withheld_parts,
        split_by=figures.split_by,
    )


def _select_shown(figures: SketchedFigures, column: Characteristic) -> Sketches:
    """Return the sketches of those cells of a column whose counts the report shows."""
    sketches = decode_sketches(figures.cell_sketches.get(column.name, ""))
    cells = suppress_cells(column.cells, figures.min_patients)[: len(sketches)]
    return sketches[[place for place, cell in enumerate(cells) if cell.count]]


def describe_difference(
    cohort: CohortSummary, outcome: str, earlier: Mapping[str, CohortSummary], min_patients: int
) -> str | None:
    """Return a warning for the steward if a study's report, together with earlier ones, singles out few patients.

    Only the counts that every report shows are compared: those of the included patients and of their outcome.

    Args:
        cohort: The patients of the new study.
        outcome: The name of the study's outcome column.
        earlier: The cohorts of the earlier reports on this data set, by the study's name.
        min_patients: The smallest group of patients that a reader may be able to isolate.

    Returns:
        The sentence, or None if there is no such risk.
    """
    for name, earlier_cohort in earlier.items():
        if not _has_same_population(cohort, earlier_cohort) and (
            clause := _compare_counts(cohort, earlier_cohort, outcome, min_patients)
        ):
            return f"Compared with {name}, the study {clause}, so both reports together can reveal single patients."
        if _is_counted_and_averaged(cohort, earlier_cohort, outcome):
            return f"The study and {name} give both counts and a mean of {outcome!r}, which can reveal a rare value."
        reveals_old_count = _has_small_cell(earlier_cohort, cohort.split_by, min_patients)
        reveals_new_count = earlier_cohort.split_by == outcome and _has_small_cell(cohort, outcome, min_patients)
        if reveals_old_count or reveals_new_count:
            return f"Of the study and {name}, one hides a count of a column, and the other's --split-by can reveal it."

    always_published = {_INCLUDED, outcome}
    if not earlier or not _discloses(cohort, always_published, earlier.values(), min_patients):
        return None

    # Name only the studies without which there would be no disclosure.
    responsible_studies = dict(earlier)
    for name in earlier:
        others = [earlier_cohort for other, earlier_cohort in responsible_studies.items() if other != name]
        if others and _discloses(cohort, always_published, others, min_patients):
            del responsible_studies[name]

    split_clause = f", their parts by {cohort.split_by!r}," if cohort.split_by else ""
    return (
        f"The study's patients{split_clause} or outcomes differ by fewer than {min_patients} from those counted in "
        f"{', '.join(responsible_studies)}, so the reports together can reveal single patients."
    )


def list_disclosing_parts(
    cohort: CohortSummary, outcome: str, earlier: Collection[CohortSummary], min_patients: int
) -> tuple[str, ...]:
    """Return the parts of a report that must be withheld, because earlier reports could be subtracted from them.

    A part is a column of table 1, or the counts of excluded patients. The included patients and their outcome are
    always published. The arguments are those of ``describe_difference``, but ``earlier`` has no names.
    """
    shown_parts = {_INCLUDED, outcome}
    linkable_parts = _list_linkable_parts(cohort, earlier)
    cohorts_of_changed_tables = [
        earlier_cohort
        for earlier_cohort in earlier
        if not _has_same_population(cohort, earlier_cohort) and earlier_cohort.criteria == cohort.criteria
    ]
    candidate_parts = cohort.sketches.keys() - shown_parts if earlier else cohort.sketches.keys() & {cohort.split_by}

    withheld = []
    for part in sorted(candidate_parts, key=lambda name: (name not in linkable_parts, name)):
        has_close_count = any(
            _has_close_count(cohort, earlier_cohort, part, min_patients) for earlier_cohort in cohorts_of_changed_tables
        )
        reveals_hidden_count = _combines_hidden_cells(cohort, earlier, part, min_patients)

        # A steward may have accepted that two cohorts differ by few patients. That difference is then no new
        # disclosure. But if only some earlier reports show this part, the part could describe those few patients.
        cohorts_with_part = [earlier_cohort for earlier_cohort in earlier if part in earlier_cohort.sketches]
        describes_few = 0 < len(cohorts_with_part) < len(earlier) and discloses_few(
            _gather_sketches(cohorts_with_part, {_INCLUDED}), _gather_sketches([cohort], {_INCLUDED}), min_patients
        )

        related_parts = (shown_parts & linkable_parts) | {part}
        if (
            describes_few
            or has_close_count
            or reveals_hidden_count
            or _discloses(cohort, related_parts, earlier, min_patients)
        ):
            withheld.append(part)
        else:
            shown_parts.add(part)
    return tuple(withheld)


def _combines_hidden_cells(
    new: CohortSummary, earlier: Collection[CohortSummary], column: str, min_patients: int
) -> bool:
    """Return whether a column, together with the forms in which earlier reports show it, reveals a hidden count.

    Two forms can be combined. For example, "fewer than 5" women and "fewer than 5" men among 8 patients are 4 each.
    So a column with a small cell may be published in one form only, and no column both as counts and as a mean.
    """
    if _has_small_cell(new, column, min_patients) and any(cohort.split_by == column for cohort in (new, *earlier)):
        return True  # splitting by the column publishes its counts in a second form: as the sizes of the parts

    cells = new.counts.get(column)
    earlier_forms = {
        frozenset(old.counts[column].items())
        for old in earlier
        if _has_same_population(new, old) and column in old.counts
    }
    if not cells or not earlier_forms or frozenset(cells.items()) in earlier_forms:
        return False

    if any(_has_same_population(new, old) and _is_counted_and_averaged(new, old, column) for old in earlier):
        return True
    return any(count < min_patients for table in (cells.items(), *earlier_forms) for _, count in table)


def _is_counted_and_averaged(new: CohortSummary, old: CohortSummary, column: str) -> bool:
    """Return whether one report has a column's counts and the other its mean.

    The mean of a code is an equation for the counts that are hidden, or merged into "other".
    """
    roles = {cell.split()[0] for each in (new, old) for cell in each.counts.get(column, {})}
    return {"known", "value"} <= roles


def _list_linkable_parts(new: CohortSummary, earlier: Iterable[CohortSummary]) -> set[str]:
    """Return the parts that a reader can relate to every other part, because they decide who is counted.

    Two ordinary columns may also cover nearly the same patients, but a reader cannot know that.
    """
    return {_INCLUDED, EXCLUSIONS, *(name for each in (new, *earlier) for name in (*each.criteria, each.split_by))}


def _discloses(new: CohortSummary, parts: set[str], earlier: Collection[CohortSummary], min_patients: int) -> bool:
    related = parts | _list_linkable_parts(new, earlier)
    return discloses_few(_gather_sketches(earlier, related), _gather_sketches([new], parts), min_patients)


def _gather_sketches(cohorts: Iterable[CohortSummary], parts: Collection[str]) -> Sketches:
    texts = {cohort.sketches.get(part, "") for cohort in cohorts for part in parts}
    return np.concatenate([decode_sketches(text) for text in sorted(texts) or [""]])


def _has_same_population(new: CohortSummary, old: CohortSummary) -> bool:
    """Return whether two tables have the same patients. If not, only their counts can show what is close."""
    return bool(new.population) and new.population == old.population


def _compare_counts(new: CohortSummary, old: CohortSummary, outcome: str, min_patients: int) -> str | None:
    """Return a clause about how the exact counts of two cohorts differ by few patients, or None if they do not.

    This is the only comparison that is possible if the two studies have read tables with different patients.
    """
    size_difference = abs(new.patients - old.patients)
    if 0 < size_difference < min_patients:
        return f"differs by {show_count(size_difference, 'patient')}"
    if not size_difference and new.rows and old.rows and new.rows != old.rows:
        return "has as many patients, but not exactly the same rows"

    if new.criteria == old.criteria and _has_close_count(new, old, outcome, min_patients):
        return f"has a count of {outcome!r} that differs by fewer than {min_patients} patients"
    for selecting, counting in ((new, old), (old, new)):
        for column in sorted(set(selecting.criteria) - set(counting.criteria)):
            if _has_small_cell(counting, column, min_patients):
                return f"has criteria that differ in {column!r}, of which a count is hidden"
    return None


def _has_small_cell(cohort: CohortSummary, column: str, min_patients: int) -> bool:
    return any(count < min_patients for count in cohort.counts.get(column, {}).values())


def _has_close_count(new: CohortSummary, old: CohortSummary, column: str, min_patients: int) -> bool:
    if column not in new.counts or column not in old.counts:
        return False
    now = new.counts[column]
    before = old.counts[column]
    return any(0 < abs(now.get(cell, 0) - before.get(cell, 0)) < min_patients for cell in {*now, *before})
