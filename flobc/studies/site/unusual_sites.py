"""Propose ``--known-to-differ`` before a study starts (STUDY-28). Nothing leaves a site for this.

There are two sources: the signed reports of an earlier study, which all members have, and the site's own check, which
only its own people see.
"""

from collections.abc import Mapping, Sequence

import numpy as np
import numpy.typing as npt

from flobc.learning.data.unusual_sites import SiteStatistics, advise_known_to_differ, find_unusual_sites
from flobc.ports.sites import SiteClient
from flobc.protocol.params import is_trust_by_evidence
from flobc.studies.results.figures import Characteristic, SiteFigures, parse_figures
from flobc.studies.rules.reports import read_outcome
from flobc.studies.site.overview import CheckView, Overview
from flobc.studies.site.public_files import read_outcome_proof, read_study
from flobc.study_proof.proposals import find_options
from flobc.study_proof.records import Proposal


def advise_on_sites(client: SiteClient, overview: Overview, proposal: Proposal, check: CheckView | None) -> str | None:
    """Return a clause that proposes ``--known-to-differ`` for a study's unusual sites, or None if none is known.

    Args:
        client: Reads the site's public files.
        overview: What the site last reported.
        proposal: The study, which need not be published yet.
        check: What this site has found when it tried the study on its data, if it has.

    Raises:
        FlobcError: If the site's copy of an earlier study cannot be read.
    """
    if not proposal.rounds or not is_trust_by_evidence(proposal.genesis.params):
        return None

    earlier_study, reports = _find_reports(client, overview, proposal)
    clauses = {name: f"{clause} (table 1 of {earlier_study})" for name, clause in compare_reports(reports).items()}

    findings = () if check is None else check.findings
    has_units_warning = any(finding.topic == "units" and finding.level == "warning" for finding in findings)
    if has_units_warning and overview.name in proposal.trainers:
        clauses.setdefault(overview.name, f"{overview.name} has numbers unlike the study's (this site's check)")
    return advise_known_to_differ(clauses, proposal.known_to_differ)


def compare_reports(reports: Mapping[str, SiteFigures]) -> dict[str, str]:
    """Compare the statistics that sites have published, and return a clause for each unusual site, by its name."""
    num_classes = _count_common_classes([figures.outcome for figures in reports.values() if figures.outcome])
    inputs = sorted({column.name for figures in reports.values() for column in figures.columns if column.moments})

    sites = {name: _read_statistics(figures, num_classes, inputs) for name, figures in reports.items()}
    return find_unusual_sites(sites)


def _count_common_classes(outcomes: Sequence[Characteristic]) -> int:
    """Return the number of classes if all outcomes are categories with the same list of them, and otherwise 0.

    Without a schema, each site numbers the classes that it has. So different lists of classes cannot be compared.
    """
    class_lists = {tuple(cell.name for cell in outcome.cells) for outcome in outcomes}
    if len(class_lists) != 1 or any(outcome.kind != "category" for outcome in outcomes):
        return 0
    return len(outcomes[0].cells)


def _read_statistics(figures: SiteFigures, num_classes: int, inputs: Sequence[str]) -> SiteStatistics:
    """Return a site's statistics of this many classes, and of the columns named in ``inputs``."""
    patients = figures.flow.patients or 0
    class_counts = np.zeros(num_classes)
    if num_classes and figures.outcome:
        class_counts = _estimate_counts(figures.outcome, patients)

    moments = {column.name: column.moments for column in figures.columns if column.moments}
    means = np.array([moments[name].mean if name in moments else np.nan for name in inputs])
    deviations = np.array([moments[name].deviation if name in moments else np.nan for name in inputs])
    return SiteStatistics(patients, class_counts, means, deviations)


def _estimate_counts(outcome: Characteristic, patients: int) -> npt.NDArray[np.float64]:
    """Return the number of patients in each class, of shape (C,), with estimates for the hidden cells.

    A cell that is hidden as "few" counts as 1. The other hidden cells share the remaining ``patients`` equally.
    """
    counts = np.array([1 if cell.is_few else cell.count or 0 for cell in outcome.cells], dtype=np.float64)
    is_unknown = np.array([cell.count is None and not cell.is_few for cell in outcome.cells])
    if is_unknown.any():
        counts[is_unknown] = max(0, patients - counts.sum()) / is_unknown.sum()
    return counts


def _find_reports(client: SiteClient, overview: Overview, proposal: Proposal) -> tuple[str, dict[str, SiteFigures]]:
    """Return the name of an earlier study of the same patients, and its statistics of the sites that would train.

    The study with reports from the most of these sites is chosen, and the newest one in a tie. Without such a study,
    both results are empty.
    """
    trainers = set(proposal.trainers)
    views = [view for view in reversed(overview.studies) if view.dataset == proposal.dataset and view.reported]
    views.sort(key=lambda view: len(trainers.intersection(view.reported)), reverse=True)  # ties keep their order

    for view in views:
        if _identify_cohort(read_study(client, overview, view).proposal) != _identify_cohort(proposal):
            continue
        if (proof := read_outcome_proof(client, view)) is not None:
            reports = read_outcome(proof).reports
            names = [name for name in proposal.trainers if name in reports and reports[name].figures]
            return view.name, {name: parse_figures(reports[name].figures) for name in names}
    return "", {}


def _identify_cohort(proposal: Proposal) -> tuple[object, ...]:
    """Return what decides which patients of a data set a study includes, and what their outcome is."""
    options = find_options(proposal)
    if options is None:  # a study with code, which alone decides that
        return proposal.genesis.task, proposal.genesis.code
    return options.label, options.time, options.where
