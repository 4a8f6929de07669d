"""Which rules of a site's policy consent to a study without its steward, and the limits of such consent."""

from collections import Counter
from collections.abc import Iterable, Iterator

from flobc.studies.rules.board import QUOTA_BYTES, Board, count_charge
from flobc.studies.rules.checks import Check
from flobc.studies.rules.policy import Rule
from flobc.studies.rules.privacy_account import find_conflicts
from flobc.studies.rules.site_state import Site, SiteState, identify_approval, is_trainer, only_measures_model
from flobc.study_proof.proposals import ProposedStudy

MAX_STANDING_S = 14 * 24 * 3600
"""A steward decides about a later deadline, because a consent holds a slot until then."""
QUOTA_S = 7 * 24 * 3600
"""Standing consent gives each proposer one quota in this time: 200 small studies, or 8 of the largest."""
MAX_IDLE_S = 8 * 24 * 3600
"""A member's studies may hold slots this long without a result: the default week for answers, and a day to start."""
MAX_MEASURED_MODELS = 4
"""Each model's metrics are further equations for the same patients. A few dozen reveal a rare patient's outcome."""


def list_pauses(state: SiteState, dataset: str) -> dict[str, str]:
    """Return the members without standing consent for a data set, each with the study that caused the pause (STUDY-9).

    The empty name stands for all members. A pause ends when a steward approves a study of that member.

    A failed check or a crash causes a pause, because a proposer can choose a schema that fits only if no row has a
    certain value; each failure then tells it something about the data, without any noise. Holding slots for longer
    than ``MAX_IDLE_S`` without a result causes a pause too, because it keeps other members' studies out.
    """
    pauses: dict[str, str] = {}
    idle_s_by_proposer: Counter[str] = Counter()
    for participation in state.participations:
        if participation.dataset != dataset:
            continue
        if participation.approved_code:
            pauses = {name: cause for name, cause in pauses.items() if name not in ("", participation.proposer)}
            del idle_s_by_proposer[participation.proposer]
        else:
            idle_s_by_proposer[participation.proposer] += participation.idle_s
        if participation.has_crashed or idle_s_by_proposer[participation.proposer] > MAX_IDLE_S:
            pauses.setdefault(participation.proposer, participation.name)

    pause_for_all = {"": state.pauses[dataset]} if dataset in state.pauses else {}
    return pauses | state.unfit.get(dataset, {}) | pause_for_all


def has_measured_enough(state: SiteState, dataset: str) -> bool:
    """Return whether a steward must decide about the next model that the site would only measure (STUDY-9).

    This is so once the site has measured ``MAX_MEASURED_MODELS`` models on the data set since the last one that a
    steward approved. The models of all proposers count together, because every member reads every report.
    """
    num_unreviewed_models = 0
    for participation in state.participations:
        if (
            participation.dataset == dataset
            and participation.measures_model
            and participation.consent
            and (participation.report or not participation.end)
        ):
            num_unreviewed_models = 0 if participation.approved_code else num_unreviewed_models + 1
    return num_unreviewed_models >= MAX_MEASURED_MODELS


def list_matching_rules(site: Site, state: SiteState, board: Board, study: ProposedStudy, now_s: int) -> list[Rule]:
    """Return the rules of standing consent by which the site may consent to a proposal without its steward."""
    return [rule for rule, objection in judge_rules(site, state, board, study, now_s) if objection is None]


def judge_rules(
    site: Site, state: SiteState, board: Board, study: ProposedStudy, now_s: int
) -> Iterator[tuple[Rule, str | None]]:
    """Yield each rule of standing consent for a proposal's data set, with why it does not apply, or None."""
    dataset_name = study.proposal.dataset
    dataset = site.policy.datasets.get(dataset_name)
    if dataset is None or not dataset.approve:
        return

    card = study.version.get_card(state.key)
    approval_key = (dataset_name, identify_approval(state, study))
    is_reviewed = any((item.dataset, item.approved_code) == approval_key for item in state.participations)
    # A validator that scores on the training data publishes losses without noise, which no ``max_epsilon`` covers.
    has_exact_losses = bool(card.address) and dataset.validation_path == dataset.path

    def list_objections(rule: Rule) -> Iterator[str]:
        if study.proposal.deadline_s > now_s + MAX_STANDING_S:
            yield f"the study's deadline is over {MAX_STANDING_S // (24 * 3600)} days away"
        if list_pauses(state, dataset_name).keys() & {"", study.proposer}:  # the empty name stands for all members
            yield f"it is paused for {study.proposer}"
        if only_measures_model(study, card.name) and has_measured_enough(state, dataset_name):
            yield f"the site has measured {MAX_MEASURED_MODELS} models since a steward last approved one"
        if has_used_quota(state, study, now_s):
            yield f"{study.proposer} has used its week's quota"
        if objection := rule.find_objection(study, card.name, dataset.delta, is_reviewed=is_reviewed):
            yield objection
        if rule.max_epsilon is not None and has_exact_losses:
            yield "the losses of this site's validator lack the noise that max_epsilon requires"
        if not _is_start_agreed(board, study, rule.min_sites):
            yield f"fewer than {rule.min_sites} sites have reported the study's first model"
        yield from find_conflicts(site, state, board, study).values()

    for rule in dataset.approve:
        yield rule, next(list_objections(rule), None)


def has_used_quota(state: SiteState, study: ProposedStudy, now_s: int) -> bool:
    """Return whether this study would exceed its proposer's weekly quota of standing consent (STUDY-9).

    The board's own quota is not enough. Each report frees a study's charge there, so a site that consents by itself
    would let a proposer fill the board without limit.
    """
    recent_proposals = (
        item.proof.proposal
        for item in state.participations
        if item.proof and item.finished_s and now_s < item.finished_s + QUOTA_S
    )
    proposer_records = (record for record in (*recent_proposals, study.record) if record.site == study.record.site)
    return sum(map(count_charge, proposer_records)) > QUOTA_BYTES


def _is_start_agreed(board: Board, study: ProposedStudy, min_sites: int) -> bool:
    """Return whether at least ``min_sites`` sites have reported the study's first model, or it has no earlier model.

    Otherwise the proposer may have chosen the weights, and chosen weights can probe the data.
    """
    start = study.proposal.start
    if start is None:
        return True

    earlier = board.find_study(start.study)
    reports = () if earlier is None else earlier.reports.values()
    return sum(report.model == study.proposal.start_digest for report in reports) >= min_sites


def accepts(rules: Iterable[Rule], check: Check, state: SiteState, study: ProposedStudy) -> bool:
    """Return whether one of the matching rules also accepts what the check has found."""
    if check.doubts:
        return False

    trains_without_noise = is_trainer(state, study) and not study.proposal.genesis.params.privacy.noise
    return any(not trains_without_noise or check.trained >= rule.min_examples for rule in rules)
