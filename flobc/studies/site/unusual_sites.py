"""Propose ``--known-to-differ`` before a study starts (STUDY-28). Nothing leaves a site for this.

There are two sources: the signed reports of an earlier study, which all members have, and the site's own check, which
only its own people see.
"""

from __future__ import annotations

from collections.abc import Mapping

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

    has_far_numbers = check is not None and any(
        (finding.topic, finding.level) == ("units", "warning") for finding in check.findings
    )
    if has_far_numbers and overview.name in proposal.trainers:
        clauses.setdefault(overview.name, f"{overview.name} has numbers unlike the study's (this site's check)")
    return advise_known_to_differ(clauses, proposal.known_to_differ)


def compare_reports(reports: Mapping[str, SiteFigures]) -> dict[str, str]:
    """Return by name a clause on how each unusual site differs, from the statistics that the sites have published."""
    outcomes = [figures.outcome for figures in reports.values() if figures.outcome]
    # Without a schema, each site numbers the classes that it has. So different lists of classes cannot be compared.
    class_lists = {tuple(cell.name for cell in outcome.cells) for outcome in outcomes}
    has_classes = len(class_lists) == 1 and all(outcome.kind == "category" for outcome in outcomes)
    num_classes = len(outcomes[0].cells) if has_classes else 0
    inputs = sorted({column.name for figures in reports.values() for column in figures.columns if column.moments})

    sites = {}
    for name, figures in reports.items():
        patients = figures.flow.patients or 0
        class_counts = np.zeros(num_classes)
        if has_classes and figures.outcome:
            class_counts = _estimate_counts(figures.outcome, patients)

        moments = {column.name: column.moments for column in figures.columns if column.moments}
        means = np.array([moments[column].mean if column in moments else np.nan for column in inputs])
        deviations = np.array([moments[column].deviation if column in moments else np.nan for column in inputs])
        sites[name] = SiteStatistics(patients, class_counts, means, deviations)
    return find_unusual_sites(sites)


def _estimate_counts(outcome: Characteristic, patients: int) -> npt.NDArray[np.float64]:
    """Return the patients of each class, (C,). A few count as one, and the other hidden cells share the rest."""
    counts = np.array([1 if cell.is_few else cell.count or 0 for cell in outcome.cells], dtype=np.float64)
    is_unknown = np.array([cell.count is None and not cell.is_few for cell in outcome.cells])
    if is_unknown.any():
        counts[is_unknown] = max(0, patients - counts.sum()) / is_unknown.sum()
    return counts


def _find_reports(client: SiteClient, overview: Overview, proposal: Proposal) -> tuple[str, dict[str, SiteFigures]]:
    """Return the name of an earlier study of the same patients, and its statistics of the sites that would train.

    It is the newest of the studies that the most of these sites have reported. Without one, both results are empty.
    """
    trainers = set(proposal.trainers)
    views = [view for view in reversed(overview.studies) if view.dataset == proposal.dataset and view.reported]

    for view in sorted(views, key=lambda view: -len(trainers.intersection(view.reported))):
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
    if options is None:
        return proposal.genesis.task, proposal.genesis.code
    return options.label, options.time, options.where
