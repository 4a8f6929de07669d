"""Decide what a site may publish about a data set, by its threshold and its budget (STUDY-17).

=====================  ==========================================================================================
what leaves            rule
=====================  ==========================================================================================
a schema               ``flobc.studies.site.proposal_disclosure`` applies both in the researcher's command (ADR 63)
updates                ``judge_check`` refuses too few patients, and ``find_refusal`` keeps the budget
a validator's losses   ``may_validate``
an error               ``describe_misfit``: one word
counts and results     ``build_report``
=====================  ==========================================================================================
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from flobc.protocol.encoding import U64
from flobc.studies.results.disclosure import release
from flobc.studies.results.figures import SiteFigures
from flobc.studies.rules.checks import Check, Finding, SiteMeasurement, build_failure
from flobc.studies.rules.policy import DatasetPolicy
from flobc.study_proof.proposals import ProposedStudy
from flobc.study_proof.records import Gap, Proposal, Report, format_figures
from flobc.text.formatting import show_count
from flobc.version import __version__


@dataclass(frozen=True)
class Exposure:
    """What a model has seen of a site's rows. An external site measures all of them, and any other its test rows."""

    is_external: bool = False
    may_have_trained: bool = False


@dataclass(frozen=True)
class CohortSummary:
    """What a site remembers of a study's patients, to compare later studies with it.

    Attributes:
        patients: Their exact number.
        rows: Equal texts mean the same rows of the same table. It is empty for other data.
        counts: For each column of table 1, the exact counts of the cells that have patients.
    """

    patients: U64 = 0
    rows: str = ""
    counts: dict[str, dict[str, U64]] = field(default_factory=dict)


def describe_cohort(check: Check) -> CohortSummary:
    """Return the cohort that a check has found."""
    columns = (check.figures.outcome, *check.figures.columns) if check.figures and check.rows else ()
    counts = {
        column.name: {f"{cell.role} {cell.name}".rstrip(): cell.count for cell in column.cells if cell.count}
        for column in filter(None, columns)
    }
    return CohortSummary(check.patients, check.rows and check.data + check.rows, counts)


def may_validate(dataset: DatasetPolicy, check: Check) -> bool:
    """Return whether the site may publish a validator's losses, which are exact."""
    cells = check.figures.outcome.cells if check.figures and check.figures.outcome and not dataset.validation else ()
    counts = [cell.count for cell in cells if cell.count]
    # Of two classes, the loss of a constant answer gives the number of events.
    has_few_events = any(
        len(each) == 2 and min(each) < dataset.min_patients for each in (counts, check.sampled_classes)
    )
    return dataset.validation_path is not None and check.validated >= dataset.min_patients and not has_few_events


def judge_check(check: Check, dataset: DatasetPolicy, earlier: Mapping[str, CohortSummary], *, trains: bool) -> Check:
    """Return a job's check with the findings about its numbers of patients.

    ``earlier`` has the cohort of each study that has published statistics of this data set.
    """
    if check.error is not None:
        return check
    if check.figures is not None and not is_current(check.figures, dataset):
        return build_failure("The check has used a lower min_patients than the policy's.")
    return check.model_copy(update={"findings": (*check.findings, *_judge_size(check, dataset, earlier, trains))})


def _judge_size(
    check: Check, dataset: DatasetPolicy, earlier: Mapping[str, CohortSummary], trains: bool
) -> Iterator[Finding]:
    fewest = dataset.min_patients
    used = check.trained if trains else check.patients
    if used < fewest:
        verb = "train on" if trains else "describe"
        sentence = f"The study would {verb} {show_count(used, 'patient')}, but min_patients is {fewest}."
        yield Finding(topic="size", level="error", sentence=sentence)
        return
    if trains and dataset.validation_path is not None and not may_validate(dataset, check):
        sentence = f"The site does not validate, because its losses would be of fewer than {fewest} patients or events."
        yield Finding(topic="size", level="note", sentence=sentence)
    cohort = describe_cohort(check)
    for name, other in earlier.items() if fewest > 1 else ():
        if difference := _compare_cohorts(cohort, other, fewest):
            sentence = (
                f"Compared with {name}, the study {difference}, so both reports together can reveal single patients."
            )
            yield Finding(topic="size", level="warning", sentence=sentence)
            break


def _compare_cohorts(new: CohortSummary, old: CohortSummary, fewest: int) -> str | None:
    """Return how the difference between two reports can describe too few patients, or None."""
    difference = abs(new.patients - old.patients)
    if 0 < difference < fewest:
        return f"differs by {show_count(difference, 'patient')}"
    if not difference and new.rows and old.rows and new.rows != old.rows:
        return "has as many patients, but not exactly the same rows"
    for name, cells in new.counts.items():
        before = old.counts.get(name, cells)
        if cells.keys() != before.keys() and "other" in {*cells, *before}:
            return f"lists other values of {name!r}"
        if any(0 < abs(cells.get(key, 0) - before.get(key, 0)) < fewest for key in {*cells, *before}):
            return f"has a count of {name!r} that differs by fewer than {fewest} patients"
    return None


def describe_misfit(finding: Finding) -> str:
    """Return all that the other members learn about a failed check."""
    return f"its check failed ({finding.topic})"


def is_current(figures: SiteFigures, dataset: DatasetPolicy) -> bool:
    """Return whether statistics were measured for the data set's present threshold, or a higher one."""
    return figures.min_patients >= dataset.min_patients


def release_figures(figures: SiteFigures, dataset: DatasetPolicy, proposal: Proposal) -> SiteFigures:
    """Return the statistics as a report would have them."""
    return release(figures, dataset.min_patients, proposal.schema)


def build_report(
    study: ProposedStudy,
    dataset: DatasetPolicy | None,
    model: bytes | None,
    measured: SiteMeasurement,
    exposure: Exposure,
    *,
    is_exact: bool,
) -> Report:
    """Return what the site signs. ``is_exact``: its account has charged the study as a use without noise."""
    gap: Gap = ""
    figures = ""
    if dataset is not None and (dataset.epsilon is not None or not is_exact):
        gap = "privacy"
    elif measured.figures is None:
        gap = "failure" if measured.failure else "task"
    elif dataset is None or not is_current(measured.figures, dataset):
        gap = "failure"
    else:
        figures = format_figures(release_figures(measured.figures, dataset, study.proposal).model_dump(mode="json"))
    return Report(
        study=study.id,
        model=model,
        software=__version__,
        is_external=exposure.is_external,
        may_have_trained=exposure.may_have_trained or (measured.has_changed_data and not exposure.is_external),
        has_changed_data=measured.has_changed_data,
        recomputed=min(measured.recomputed, study.proposal.rounds),
        gap=gap,
        figures=figures,
    )
