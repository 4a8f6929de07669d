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
from dataclasses import dataclass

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


def may_validate(dataset: DatasetPolicy, check: Check) -> bool:
    """Return whether the site may publish a validator's losses, which are exact."""
    cells = check.figures.outcome.cells if check.figures and check.figures.outcome and not dataset.validation else ()
    counts = [cell.count for cell in cells if cell.count]
    # Of two classes, the loss of a constant answer gives the number of events.
    has_few_events = len(counts) == 2 and min(counts) < dataset.min_patients
    return dataset.validation_path is not None and check.validated >= dataset.min_patients and not has_few_events


def judge_check(check: Check, dataset: DatasetPolicy, earlier: Mapping[str, int], *, trains: bool) -> Check:
    """Return a job's check with the findings about its numbers of patients.

    ``earlier`` has the number of patients in each study that has published figures of this data set.
    """
    if check.error is not None:
        return check
    if check.figures is not None and not is_current(check.figures, dataset):
        return build_failure("The check has used a lower min_patients than the policy's.")
    return check.model_copy(update={"findings": (*check.findings, *_judge_size(check, dataset, earlier, trains))})


def _judge_size(check: Check, dataset: DatasetPolicy, earlier: Mapping[str, int], trains: bool) -> Iterator[Finding]:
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
    for name, count in earlier.items():
        if 0 < (difference := abs(count - check.patients)) < fewest:
            sentence = (
                f"The study differs from {name} by {show_count(difference, 'patient')}, so the difference between "
                "their reports can reveal single patients."
            )
            yield Finding(topic="size", level="warning", sentence=sentence)
            break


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
