"""Decide what a site may publish about a data set: the one place that applies its threshold and budget (STUDY-17).

=====================  ==========================================================================================
what leaves            rule
=====================  ==========================================================================================
a schema               ``flobc.site.proposal_disclosure`` applies both, because only a command reads the data
updates                ``judge_check`` refuses too few patients, and ``find_refusal`` keeps the budget
a validator's losses   ``may_validate``
an error               ``describe_misfit``: one word
counts and results     ``build_report``
=====================  ==========================================================================================
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from hashlib import sha256

from flobc.protocol.encoding import U64
from flobc.results.disclosure import release
from flobc.results.figures import SiteFigures
from flobc.studies.checks import Check, Finding, Measurement, build_failure
from flobc.studies.policy import DatasetPolicy
from flobc.studies.proposals import ProposedStudy
from flobc.studies.records import Gap, Proposal, Report, format_figures
from flobc.text.formatting import show_count
from flobc.version import __version__


@dataclass(frozen=True)
class Rows:
    """On which rows a site measures a model: on all if it ``is_external``, and else on its test rows."""

    is_external: bool = False
    may_have_trained: bool = False


@dataclass(frozen=True)
class Cohort:
    """What a site remembers of a study's patients, to compare later studies with it.

    Attributes:
        patients: Their exact number.
        rows: Equal texts mean the same rows of the same table. It is empty for other data.
        values: For each column of table 1, the digest of the values that it counts separately.
    """

    patients: U64 = 0
    rows: str = ""
    values: dict[str, str] = field(default_factory=dict)


def describe_cohort(check: Check) -> Cohort:
    """Return the cohort that a check has found."""
    columns = () if check.figures is None else (check.figures.outcome, *check.figures.columns)
    names = {
        each.name: sorted(cell.name for cell in each.cells if cell.name and cell.count) for each in columns if each
    }
    values = {
        column: sha256(repr(listed).encode()).hexdigest() for column, listed in names.items() if check.rows and listed
    }
    return Cohort(check.patients, check.rows and check.data + check.rows, values)


def may_validate(dataset: DatasetPolicy, check: Check) -> bool:
    """Return whether the site may publish a validator's losses, which are exact."""
    cells = check.figures.outcome.cells if check.figures and check.figures.outcome and not dataset.validation else ()
    counts = [cell.count for cell in cells if cell.count]
    # Of two classes, the loss of a constant answer gives the number of events.
    has_few_events = len(counts) == 2 and min(counts) < dataset.min_patients
    return dataset.validation_path is not None and check.validated >= dataset.min_patients and not has_few_events


def judge_check(check: Check, dataset: DatasetPolicy, earlier: Mapping[str, Cohort], *, trains: bool) -> Check:
    """Return a job's check with the findings about its numbers of patients.

    ``earlier`` has the cohort of each study that has published figures of this data set.
    """
    if check.error is not None:
        return check
    if check.figures is not None and not is_current(check.figures, dataset):
        return build_failure("The check has used a lower min_patients than the policy's.")
    return check.model_copy(update={"findings": (*check.findings, *_judge_size(check, dataset, earlier, trains))})


def _judge_size(check: Check, dataset: DatasetPolicy, earlier: Mapping[str, Cohort], trains: bool) -> Iterator[Finding]:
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
    for name, other in earlier.items():
        if difference := _compare_cohorts(cohort, other, fewest):
            sentence = (
                f"Compared with {name}, the study {difference}, so both reports together can reveal single patients."
            )
            yield Finding(topic="size", level="warning", sentence=sentence)
            break


def _compare_cohorts(new: Cohort, old: Cohort, fewest: int) -> str | None:
    """Return how two reports can be subtracted, or None. Cohorts whose sizes are far apart differ by enough."""
    difference = abs(new.patients - old.patients)
    if difference:
        return f"differs by {show_count(difference, 'patient')}" if difference < fewest else None
    if new.rows and old.rows and new.rows != old.rows and fewest > 1:
        return "has as many patients, but not exactly the same rows"
    regrouped = [name for name, values in new.values.items() if old.values.get(name, values) != values]
    return f"lists other values of {regrouped[0]!r}" if regrouped and fewest > 1 else None


def describe_misfit(finding: Finding) -> str:
    """Return all that the other members learn about a failed check."""
    return f"its check failed ({finding.topic})"


def is_current(figures: SiteFigures, dataset: DatasetPolicy) -> bool:
    """Return whether figures were measured for the data set's present threshold, or a higher one."""
    return figures.min_patients >= dataset.min_patients


def release_figures(figures: SiteFigures, dataset: DatasetPolicy, proposal: Proposal) -> SiteFigures:
    """Return the figures as a report would have them."""
    return release(figures, dataset.min_patients, proposal.schema)


def build_report(
    study: ProposedStudy,
    dataset: DatasetPolicy | None,
    model: bytes | None,
    measured: Measurement,
    rows: Rows,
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
        is_external=rows.is_external,
        may_have_trained=rows.may_have_trained or (measured.has_changed_data and not rows.is_external),
        has_changed_data=measured.has_changed_data,
        recomputed=min(measured.recomputed, study.proposal.rounds),
        gap=gap,
        figures=figures,
    )
