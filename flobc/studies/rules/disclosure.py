"""Decide what a site may publish about a data set, by its threshold and its budget (STUDY-17).

=====================  ==========================================================================================
what leaves            rule
=====================  ==========================================================================================
a schema               ``flobc.studies.site.proposal_disclosure`` applies both in the researcher's command
updates                ``judge_check`` refuses too few patients, and ``find_refusal`` keeps the budget
a validator's losses   ``may_validate``
an error               ``describe_misfit``: one word
counts and results     ``build_report``, without what ``differencing`` finds too close to earlier reports
=====================  ==========================================================================================
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from flobc.studies.results.disclosure import release
from flobc.studies.results.figures import SiteFigures
from flobc.studies.rules.checks import MAX_SENTENCE, Check, Finding, SiteMeasurement, build_failure
from flobc.studies.rules.differencing import CohortSummary, describe_cohort, describe_difference, list_disclosing_parts
from flobc.studies.rules.policy import DatasetPolicy
from flobc.study_proof.proposals import ProposedStudy
from flobc.study_proof.records import SOFTWARE, Gap, Proposal, Report, format_figures
from flobc.text.formatting import show_count


@dataclass(frozen=True)
class Exposure:
    """What a model has seen of a site's rows. An external site measures all of them, and any other its test rows."""

    is_external: bool = False
    may_have_trained: bool = False


def may_validate(dataset: DatasetPolicy, check: Check) -> bool:
    """Return whether the site may publish a validator's losses, which are exact."""
    if dataset.validation_path is None or check.validated < dataset.min_patients:
        return False

    class_counts = []
    if check.figures and check.figures.outcome and not dataset.validation:
        class_counts = [cell.count for cell in check.figures.outcome.cells if cell.count]

    # With two classes, the loss of a model that always predicts the same reveals how many patients each class has.
    has_few_events = any(
        len(counts) == 2 and min(counts) < dataset.min_patients for counts in (class_counts, check.sampled_classes)
    )
    return not has_few_events


def judge_check(check: Check, dataset: DatasetPolicy, earlier: Mapping[str, CohortSummary], *, trains: bool) -> Check:
    """Return a job's check with the findings about its numbers of patients.

    Args:
        check: What the job has found. One with an error is returned unchanged.
        dataset: The policy of the study's data set, with its ``min_patients``.
        earlier: By name, the cohort of each study that has published statistics of this data set.
        trains: Whether the site would train in the study, and not only measure.
    """
    if check.error is not None:
        return check
    if check.figures is not None and not meets_threshold(check.figures, dataset):
        return build_failure("The check has used a lower min_patients than the policy's.")

    judged = _add_findings(check, *_judge_size(check, dataset, trains))
    if judged.error or dataset.min_patients == 1:
        return judged
    return _compare_with_earlier(judged, earlier, dataset.min_patients)


def _add_findings(check: Check, *findings: Finding) -> Check:
    return check.model_copy(update={"findings": (*check.findings, *findings)})


def _judge_size(check: Check, dataset: DatasetPolicy, trains: bool) -> Iterator[Finding]:
    """Yield an error if the study uses too few patients, or a note if they are too few for the site to validate."""
    min_patients = dataset.min_patients
    num_patients = check.trained if trains else check.patients
    if num_patients < min_patients:
        verb = "train on" if trains else "describe"
        sentence = f"The study would {verb} {show_count(num_patients, 'patient')}, but min_patients is {min_patients}."
        yield Finding(topic="size", level="error", sentence=sentence)
        return

    if trains and dataset.validation_path is not None and not may_validate(dataset, check):
        sentence = (
            f"The site does not validate, because its losses would be of fewer than {min_patients} patients or events."
        )
        yield Finding(topic="size", level="note", sentence=sentence)


def _compare_with_earlier(check: Check, earlier: Mapping[str, CohortSummary], min_patients: int) -> Check:
    """Return the check with findings about what subtracting earlier reports would reveal, and the parts to withhold."""
    cohort = describe_cohort(check)
    figures = check.figures
    outcome = figures.outcome.name if figures and figures.outcome else ""

    if sentence := describe_difference(cohort, outcome, earlier, min_patients):
        check = _add_findings(check, Finding(topic="size", level="warning", sentence=sentence[:MAX_SENTENCE]))

    withheld_parts = list_disclosing_parts(cohort, outcome, earlier.values(), min_patients)
    if figures is None or not withheld_parts:
        return check
    sentence = f"The report hides what differs by few patients from other counts: {', '.join(withheld_parts)}."
    check = check.model_copy(update={"figures": figures.model_copy(update={"withheld_parts": withheld_parts})})
    return _add_findings(check, Finding(topic="size", level="note", sentence=sentence[:MAX_SENTENCE]))


def describe_misfit(finding: Finding) -> str:
    """Return all that the other members learn about a failed check."""
    return f"its check failed ({finding.topic})"


def meets_threshold(figures: SiteFigures, dataset: DatasetPolicy) -> bool:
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
    withheld: tuple[str, ...] = (),
) -> Report:
    """Return the report that the site signs: the statistics that may leave it, or the reason why there are none.

    Args:
        study: The study that has ended here.
        dataset: The present policy of its data set, or None if the site no longer offers that.
        model: The digest of the measured model, or None for a description.
        measured: The exact statistics, or the failure that prevented them.
        exposure: What the model has seen of the measured rows.
        is_exact: Whether the site's account has charged the study as a use without noise.
        withheld: The parts of table 1 that could be subtracted from an earlier report.
    """
    gap: Gap = ""
    figures = ""
    if dataset is not None and (dataset.epsilon is not None or not is_exact):
        gap = "privacy"
    elif measured.figures is None:
        gap = "failure" if measured.failure else "task"
    elif dataset is None or not meets_threshold(measured.figures, dataset):
        gap = "failure"
    else:
        exact = measured.figures.model_copy(update={"withheld_parts": withheld})
        figures = format_figures(release_figures(exact, dataset, study.proposal).model_dump(mode="json"))

    return Report(
        study=study.id,
        model=model,
        software=SOFTWARE,
        is_external=exposure.is_external,
        may_have_trained=exposure.may_have_trained or (measured.has_changed_data and not exposure.is_external),
        has_changed_data=measured.has_changed_data,
        recomputed=min(measured.recomputed, study.proposal.rounds),
        gap=gap,
        figures=figures,
    )
