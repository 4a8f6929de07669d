"""A site's account of the privacy that studies have spent or reserved, and what it refuses because of that."""

from collections.abc import Iterable
from dataclasses import replace
from math import fsum, inf, sqrt

from flobc.learning.privacy.accountant import compute_epsilon, count_affordable, get_epsilon
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.update_protection import get_protection
from flobc.studies.rules.board import Board
from flobc.studies.rules.masked_sums import SumTerms, build_sum_terms, describe_conflict
from flobc.studies.rules.policy import DatasetPolicy
from flobc.studies.rules.site_state import (
    Participation,
    Site,
    SiteState,
    get_own_name,
    is_trainer,
    list_trainings,
    only_measures_model,
)
from flobc.study_proof.proposals import ProposedStudy

START_WITHIN_S = 24 * 3600
"""An unused consent expires this long after the deadline. This outlasts a night in which a site is offline."""


def compute_spent(participations: Iterable[Participation], dataset: str, delta: float) -> float:
    """Return the epsilon that is spent or reserved on a data set; infinity after any use without noise (STUDY-10).

    An update with the noise multiplier s has the privacy loss 1 / s. The squares of the losses of all updates add up
    (Dong, Roth and Su 2022, corollary 2).

    Args:
        participations: The site's answers to studies, on any data set.
        dataset: The name of the data set whose studies count.
        delta: The delta at which the epsilon holds.
    """
    # A study uses the data set if it sends updates, or if exact statistics of the data leave the site, such as a
    # validator's losses (``is_scored_on``).
    charged_studies = [
        study for study in participations if study.dataset == dataset and (study.updates or study.is_scored_on)
    ]
    if any(study.is_scored_on or study.noise == 0 for study in charged_studies):
        return inf

    # ``noise`` is the multiplier s in millionths, so PPM / noise is 1 / s.
    loss = sqrt(fsum(study.updates * (PPM / study.noise) ** 2 for study in charged_studies))
    # All studies together cost as much as a single update with the noise multiplier 1 / loss.
    return compute_epsilon(1, 1 / loss, delta) if loss else 0.0


def compute_spent_with(state: SiteState, study: ProposedStudy, delta: float) -> float:
    """Return the epsilon of a study's data set if the site consented to this unanswered study too."""
    reserved = reserve_privacy(study, get_own_name(state, study))
    return compute_spent((*state.participations, reserved), study.proposal.dataset, delta)


def compute_trainer_budget(study: ProposedStudy) -> float | None:
    """Return the ``FLOBC_DP_EPSILON`` with which a trainer stops after the reserved updates; None without noise."""
    return get_epsilon(study.proposal.genesis.params.privacy, study.proposal.rounds)


def find_refusal(site: Site, state: SiteState, study: ProposedStudy) -> str | None:
    """Return why not even a steward can approve the study, or None. The site publishes this reason."""
    dataset_name = study.proposal.dataset
    dataset = site.policy.datasets.get(dataset_name)
    if dataset is None:
        return f"the site has no data set {dataset_name}"
    if study.proposal.files and not site.runs_code:
        return "the site has no sandbox, so it runs only studies without code"
    if any(item.name == study.proposal.name and (item.proof or not item.end) for item in state.participations):
        return f"the site has already taken part in a study {study.proposal.name}"

    if is_trainer(state, study):
        return _find_training_refusal(state, study, dataset)
    if dataset.epsilon is not None:
        return f"{dataset_name} has a privacy budget, but a report has no noise"
    return None


def _find_training_refusal(state: SiteState, study: ProposedStudy, dataset: DatasetPolicy) -> str | None:
    """Return why the data set's policy forbids this training, or None."""
    dataset_name = study.proposal.dataset
    params = study.proposal.genesis.params
    if dataset.require_secure_aggregation and get_protection(params).validators_read_updates:
        return f"{dataset_name} is only for studies with --secure-aggregation"

    trainer_budget = compute_trainer_budget(study)
    if trainer_budget is None:
        return None if dataset.epsilon is None else f"{dataset_name} has a privacy budget, but the study adds no noise"
    if count_affordable(params.privacy, trainer_budget) != study.proposal.rounds:
        return "with this noise and delta, no epsilon limits a trainer to the study's rounds"

    if dataset.epsilon is None:
        return None
    if compute_spent(state.participations, dataset_name, dataset.delta) == inf:
        return f"{dataset_name} has a privacy budget, but was already used without noise"
    total_epsilon = compute_spent_with(state, study, dataset.delta)
    if total_epsilon > dataset.epsilon:
        return (
            f"the study would raise the epsilon of {dataset_name} to {total_epsilon:.4g}, "
            f"but its budget is {dataset.epsilon:g}"
        )
    return None


def find_conflicts(site: Site, state: SiteState, board: Board, study: ProposedStudy) -> dict[bytes, str]:
    """Return the studies whose sums, together with those of an unanswered study, can reveal masked updates (STUDY-27).

    The result has a clause about each such study, by its id. Studies on all data sets count, because the site cannot
    know which data sets share patients, here or at other sites.
    """
    if not is_trainer(state, study):
        return {}
    terms = build_sum_terms(study.proposal)
    check = site.checks.get(study.id)

    clauses = {}
    for training in list_trainings(state):
        has_other_data = check is not None and check.data not in ("", training.data)
        clauses[training.study] = describe_conflict(terms, training.sums, training.name, has_other_data=has_other_data)

    # Studies in which this site took no part count too. Their sums can be subtracted from this study's sums, which
    # exposes this site's update. So this site's own steward must decide, not only the stewards of the other sites.
    if terms.is_masked:
        trainers = set(terms.trainers)
        for study_id, board_study in board.studies.items():
            if study_id not in clauses and board_study.started and trainers.intersection(board_study.started.trainers):
                proposal = board_study.proposed.proposal
                other_terms = replace(build_sum_terms(proposal), trainers=board_study.started.trainers)
                clauses[study_id] = describe_conflict(terms, other_terms, proposal.name)
        for study_id, unreadable_study in board.other_versions.items():
            if (
                study_id not in clauses
                and unreadable_study.is_started
                and trainers.intersection(unreadable_study.sites)
            ):
                clauses[study_id] = describe_conflict(terms, SumTerms(), unreadable_study.name)

    return {study_id: clause for study_id, clause in clauses.items() if clause}


def reserve_privacy(study: ProposedStudy, site_name: str) -> Participation:
    """Return a participation that is charged for all rounds in which this site would train, but has no answer yet."""
    proposal = study.proposal
    updates = proposal.rounds if site_name in proposal.trainers else 0
    return Participation(
        study=study.id,
        name=proposal.name,
        dataset=proposal.dataset,
        noise=proposal.genesis.params.privacy.noise,
        updates=updates,
        expires_s=min(proposal.deadline_s + START_WITHIN_S, 2**64 - 1),
        is_scored_on=not updates,
        has_chain=bool(proposal.rounds),
        protocol=proposal.genesis.version,
        sums=build_sum_terms(proposal),
        proposer=study.proposer,
        measures_model=only_measures_model(study, site_name),
    )
