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
from flobc.studies.checks import Check, Finding, Measurement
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
    return dataset.validation_path is not None and check.validated >= dataset.min_patients


def judge_check(check: Check, dataset: DatasetPolicy, earlier: Mapping[str, int], *, trains: bool) -> Check:
    """Return a job's check with the findings about its numbers of patients.

    ``earlier`` has the number of patients in each study that has published figures of this data set.
    """
    if check.error is not None:
        return check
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
        sentence = f"The site does not validate, because its losses would be of fewer than {fewest} patients."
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
    elif dataset is None or measured.figures is None:
        gap = "failure" if measured.failure or dataset is None else "task"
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
