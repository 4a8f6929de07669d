"""What a site decides, as pure functions of its stored state (STUDY-8..STUDY-10, STUDY-27).

Theory of operation: a site has one *participation* for each study that it has answered. It holds the slot, the
reserved privacy and the one chain for which the consent was used. The caller stores each new state durably, and only
then acts: it publishes ``list_unpublished``, and runs nodes for ``list_running``. Keys and records follow from the
state, so a site that is killed at any point repeats the same bytes.

A consent needs an approval, by a steward or by a rule, and a check of the data. The caller checks ``list_to_check``.
"""

from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from hashlib import sha256
from itertools import count
from math import fsum, inf, sqrt
from typing import ClassVar, Literal

from flobc.errors import DataError
from flobc.learning.privacy.accountant import compute_epsilon, count_affordable, get_epsilon
from flobc.protocol.encoding import U16, U32, U64, Digest, Key, encode, tagged
from flobc.protocol.identity import Identity
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.quorum import get_quorum
from flobc.protocol.update_protection import get_protection
from flobc.protocol.versions import PROTOCOL_VERSION, describe_protocol, is_current_protocol, is_unknown
from flobc.studies.rules.board import MAX_REASON_BYTES, QUOTA_BYTES, Board, BoardStudy, count_charge
from flobc.studies.rules.checks import WITHOUT_VALUES, Check
from flobc.studies.rules.differencing import CohortSummary, describe_cohort
from flobc.studies.rules.disclosure import Exposure, describe_misfit, may_validate
from flobc.studies.rules.first_fits import release_fit
from flobc.studies.rules.masked_sums import SumTerms, build_sum_terms, describe_conflict
from flobc.studies.rules.policy import DatasetPolicy, Rule, SitePolicy
from flobc.study_proof.documents import require, validate_text
from flobc.study_proof.federation import FederationFile
from flobc.study_proof.proof import StartedStudy, StudyProof, build_proof, read_proof
from flobc.study_proof.proposals import ProposedStudy
from flobc.study_proof.records import (
    BoardRecord,
    Consent,
    FirstFit,
    OtherVersion,
    Report,
    Status,
    decode_body,
    sign_record,
)

START_WITHIN_S = 24 * 3600
"""An unused consent expires this long after the deadline. This outlasts a night in which a site is offline."""
MAX_STANDING_S = 14 * 24 * 3600
"""A steward decides about a later deadline, because a consent holds a slot until then."""
SERVE_S = 24 * 3600
"""This long after it has the model, a site still serves it to the others. This too outlasts a night."""
QUOTA_S = 7 * 24 * 3600
"""Standing consent gives each proposer one quota in this time: 200 small studies, or 8 of the largest."""
MAX_IDLE_S = 8 * 24 * 3600
"""A member's studies may hold slots this long without a result: the default week for answers, and a day to start."""
LONG_HOLD_S = 24 * 3600
"""After this, a steward hears of a study that keeps another member waiting. Most trainings end within hours."""
MAX_MEASURED_MODELS = 4
"""Each model's metrics are further equations for the same patients. ADR 86 has what they reveal together."""


Wait = Literal["steward", "check", "turn"]
"""What an unanswered study waits for. Its turn comes with a free slot, after the earlier studies of its series."""


@dataclass(frozen=True)
class Participation:
    """A site's answer to one study, and what came of it.

    Attributes:
        noise: The study's noise multiplier in units of 1e-6, or 0.
        updates: The updates that are charged to the data set: all rounds, until ``settle`` knows better.
        expires_s: When the consent expires if it is still unused, in seconds since 1970.
        consent: None if the site declined.
        is_scored_on: Whether statistics of the data set leave without noise: a validator's losses, or a report.
        approved_code: If a steward approved the study, its task's name and the digests of code, schema and common
            examples.
        proof: The Start for which the consent was used.
        end: The site's final status.
        has_crashed: Whether the study failed here because its nodes did.
        finished_s: When the site got the study's model, in seconds since 1970, or 0.
        has_chain: Whether the study trains, so that it needs a slot.
        data: The digest of the data set for which the consent holds.
        cohort: The patients in the study.
        exposure: What the model that the site measures has seen of them.
        report: What the site publishes at the end.
        protocol: The study's protocol version.
        sums: The terms of the study's sums. A state of format 1 lacks them until it is read.
        proposer: The name of the member that proposed the study. A state of format 1 lacks it.
        measures_model: Whether the site reports the metrics of a model without training it in this study.
        slot_taken_s: When the consent took a slot, in seconds since 1970, or None.
        slot_freed_s: When the study gave it back, or None.
        accepts_other_model: Whether the steward consented after the warning that the task builds another first model.
        fit: What the site publishes before its consent about the first model, if anything.
    """

    study: Digest
    name: str
    dataset: str
    noise: U64
    updates: U32
    expires_s: U64
    consent: Consent | None = None
    is_scored_on: bool = False
    approved_code: str = ""
    proof: StudyProof | None = None
    end: Status | None = None
    has_crashed: bool = False
    finished_s: U64 = 0
    has_chain: bool = True
    data: str = ""
    cohort: CohortSummary = field(default_factory=CohortSummary)
    exposure: Exposure = Exposure()
    report: Report | None = None
    protocol: U16 = PROTOCOL_VERSION
    sums: SumTerms = field(default_factory=SumTerms)
    proposer: str = ""
    measures_model: bool = False
    slot_taken_s: U64 | None = None
    slot_freed_s: U64 | None = None
    accepts_other_model: bool = False
    fit: FirstFit | None = None

    @property
    def idle_s(self) -> int:
        """How long the study has held a slot, if it has ended without a result."""
        if self.report or self.slot_taken_s is None or self.slot_freed_s is None:
            return 0
        return self.slot_freed_s - self.slot_taken_s

    @property
    def is_exact(self) -> bool:
        """Whether the study uses the data set without noise, so that a report takes no privacy that was promised."""
        return self.is_scored_on or not self.noise

    @property
    def has_readable_proof(self) -> bool:
        """Whether the study has started here, in this release's protocol version."""
        return self.proof is not None and is_current_protocol(self.protocol)

    def name_start[Statement: (Report, Status)](self, body: Statement) -> Statement:
        """Return a report or status as the site signs it: with the Start that it has used, if any (STUDY-30)."""
        return body if self.proof is None else replace(body, start=self.proof.start.digest)


@dataclass(frozen=True)
class Approval:
    """A steward's approval of a study, with the topics of the warnings and the conflicting studies at that time."""

    study: Digest
    accepted: tuple[str, ...]
    conflicts: tuple[Digest, ...] = ()

    def covers(self, check: Check) -> bool:
        """Return whether a check has neither an error nor a new kind of warning."""
        return not check.error and all(item.topic in self.accepted for item in check.doubts)


@dataclass(frozen=True)
class SiteState:
    """All that a site must not forget.

    Attributes:
        key: Its public key.
        approved: The approvals that wait for their check or their turn.
        pauses: By data set, the forgotten study that has ended its standing consent. See ``list_pauses``.
        unfit: By data set and proposer, the study whose check has ended standing consent for that member.
    """

    FORMAT: ClassVar[str] = "flobc-site"

    key: Key
    federation: FederationFile
    participations: tuple[Participation, ...] = ()
    approved: tuple[Approval, ...] = ()
    pauses: dict[str, str] = field(default_factory=dict)
    unfit: dict[str, dict[str, str]] = field(default_factory=dict)

    def find_approval(self, study: bytes) -> Approval | None:
        """Return the approval of a study that the site has not used yet, or None."""
        return next((item for item in self.approved if item.study == study), None)

    def find(self, study: bytes) -> Participation | None:
        """Return the site's answer to a study, or None."""
        return next((item for item in self.participations if item.study == study), None)


@dataclass(frozen=True)
class Site:
    """What a site decides with, apart from its stored state.

    Attributes:
        identity: Its signing key.
        policy: Its operator's data sets, budgets and rules of standing consent.
        runs_code: Whether it accepts studies with code: it has a sandbox, or its operator does without one.
        checks: What its recent jobs have found in the data, by the study's id.
    """

    identity: Identity
    policy: SitePolicy
    runs_code: bool = True
    checks: Mapping[bytes, Check] = field(default_factory=dict)


def derive_node_seed(identity: Identity, study: bytes, role: Literal["trainer", "validator"]) -> bytes:
    """Return the secret seed of a node's key. It reveals neither the site's key nor that of another study."""
    return identity.derive_secret(tagged(f"study/{role}", study))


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
    reserved = _reserve_privacy(study, _get_name(state, study))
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

    if _is_trainer(state, study):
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


def list_trainings(state: SiteState) -> list[Participation]:
    """Return the studies in which the site has published updates, or still may: its account of sums (STUDY-27)."""
    return [item for item in state.participations if item.consent and item.updates]


def find_conflicts(site: Site, state: SiteState, board: Board, study: ProposedStudy) -> dict[bytes, str]:
    """Return the studies whose sums, together with those of an unanswered study, can reveal masked updates (STUDY-27).

    The result has a clause about each such study, by its id. Studies on all data sets count, because the site cannot
    know which data sets share patients, here or at other sites.
    """
    if not _is_trainer(state, study):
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


def _drop_outdated_approval(site: Site, state: SiteState, board: Board, study: ProposedStudy) -> SiteState:
    """Return the state without the approval of an unanswered study, if a conflict has arisen since it was given."""
    approval = state.find_approval(study.id)
    if approval is None or find_conflicts(site, state, board, study).keys() <= set(approval.conflicts):
        return state
    return replace(state, approved=tuple(other for other in state.approved if other != approval))


def has_forgotten(state: SiteState, board: Board) -> bool:
    """Return whether the board has a consent of this site that its state lacks, even under a former key."""
    return (
        any(_list_forgotten(state, board))
        or bool(_find_old_forgotten(state, board))
        or find_unknown_consent(state, board) is not None
    )


def find_unknown_consent(state: SiteState, board: Board) -> str | None:
    """Return a clause if the site has consented to a study of a later protocol version, or else None.

    Only a later release can tell what that study has cost. A consent under a former key of the site does not count:
    a thief of that key could name a version that no release will ever have, and so block the site for good.
    """
    for unreadable_study in board.other_versions.values():
        if is_unknown(unreadable_study.version) and state.key in unreadable_study.consented:
            return f"the site has consented to {unreadable_study.name}, but {unreadable_study}"
    return None


def find_obstacle(site: Site, state: SiteState, board: Board, *, needs_slot: bool = True) -> str | None:
    """Return why the site cannot consent at present, or None."""
    if problem := find_unknown_consent(state, board):
        return problem
    if old_study := next(iter(_find_old_forgotten(state, board).values()), None):
        return (
            f"the site's account lacks its consent to {old_study.name}, so a steward must restore the account. "
            f"Do so with that study's release, or {old_study.dataset} counts as used without noise, because {old_study}"
        )
    if has_forgotten(state, board):
        return "the board has consents of this site that its account lacks, so a steward must restore the account"

    if needs_slot and len(_list_busy_slots(state.participations)) >= site.policy.slots:
        return "the site has no free slot"
    return None


def list_unanswered(state: SiteState, board: Board, now_s: int) -> list[ProposedStudy]:
    """Return the open studies that invite this site, that it has not answered, and whose deadline has not passed.

    A study must be for the site's stored version of the federation, because a board can omit a change of members.
    """
    version = state.federation.newest
    card = version.find_card(state.key)
    if card is None:
        return []

    open_studies = (
        board_study.proposed
        for board_study in board.studies.values()
        if board_study.is_open and board_study.proposed.version == version
    )
    inviting_studies = (study for study in open_studies if card.name in study.proposal.sites)
    return [study for study in inviting_studies if now_s < study.proposal.deadline_s and state.find(study.id) is None]


def apply_board(site: Site, state: SiteState, board: Board, now_s: int) -> SiteState:
    """Make all decisions that need no person: about members, starts, expiry and standing consent.

    Args:
        site: The site's key, its present policy, and its finished checks.
        state: What the site has stored.
        board: The board, read to its end.
        now_s: The site's clock, in seconds since 1970.

    Returns:
        The next state. The caller must store it before it publishes a record or starts a node.
    """
    # Take over the board's versions of the federation only if they extend the stored ones.
    stored_versions = state.federation.versions
    if board.federation.versions[: len(stored_versions)] == stored_versions:
        state = replace(state, federation=board.federation)

    for participation in state.participations:
        if participation.end is None:
            state = _advance_participation(state, participation, board, now_s)
    state = _record_slot_times(state, now_s)

    # The account may lack privacy that is already spent, so the site consents to nothing until it is restored.
    if has_forgotten(state, board):
        return state

    unanswered = list_unanswered(state, board, now_s)
    state = _answer_all(site, state, board, unanswered, now_s)
    state = _use_approvals(site, state, board, {study.id for study in unanswered})
    return _record_slot_times(state, now_s)


def _advance_participation(state: SiteState, participation: Participation, board: Board, now_s: int) -> SiteState:
    """Return the state after the board's news about a study that has not ended here."""
    if participation.proof is None and _board_shows_consent_used(state, board, participation.study):
        return _end_forgotten(state, participation)
    if not is_current_protocol(participation.protocol):
        return _with_participation(
            state,
            _mark_ended(
                participation, Status(participation.study, "failed", _describe_old_protocol(participation.protocol))
            ),
        )

    study = board.studies.get(participation.study)
    if participation.proof is None:
        return _with_participation(state, _advance_unused_consent(state, participation, study, now_s))
    if study is not None and study.stop is not None and study.stop.start == participation.proof.start.digest:
        return _with_participation(
            state,
            _mark_ended(participation, Status(participation.study, "withdrawn", "its proposer stopped the study")),
        )
    return state


def _answer_all(
    site: Site, state: SiteState, board: Board, unanswered: Iterable[ProposedStudy], now_s: int
) -> SiteState:
    """Decline the studies that the policy forbids, and answer those whose check has finished."""
    num_earlier_answers = len(state.participations)
    for study in unanswered:
        state = _drop_outdated_approval(site, state, board, study)
        if refusal := find_refusal(site, state, study):
            state = decline(state, study, refusal)
        elif study.id in site.checks and _has_its_turn(state, board, study):
            # Each check was compared with the cohorts of earlier consents, but not with those given in this loop.
            # So a study whose cohort differs from one of these waits for the next call, which has that comparison.
            just_consented = (item for item in state.participations[num_earlier_answers:] if item.consent)
            if all(item.cohort == describe_cohort(site.checks[study.id]) for item in just_consented):
                state = _answer(site, state, board, study, now_s)
    return state


def _record_slot_times(state: SiteState, now_s: int) -> SiteState:
    """Return the state with the time of each slot that was taken or freed since the last call."""
    for participation in state.participations:
        if participation.slot_taken_s is None and _list_busy_slots([participation]):
            state = _with_participation(state, replace(participation, slot_taken_s=now_s))
        elif participation.slot_taken_s is not None and participation.slot_freed_s is None and participation.end:
            state = _with_participation(state, replace(participation, slot_freed_s=now_s))
    return state


def list_to_check(site: Site, state: SiteState, board: Board, now_s: int) -> list[ProposedStudy]:
    """Return the studies that the site must try on its data (STUDY-18).

    An unanswered study with foreign code is listed only once a steward or a rule of standing consent has approved it.
    """
    studies = []

    # A started study is checked again if a steward has accepted changed data, or if its report comes from the check.
    for participation in state.participations:
        is_running = participation.has_readable_proof and not participation.end and participation.study in board.studies
        if is_running and (state.find_approval(participation.study) or not participation.has_chain):
            studies.append(board.studies[participation.study].proposed)

    for study in list_unanswered(state, board, now_s):
        if not _has_its_turn(state, board, study) or find_refusal(site, state, study):
            continue
        if (
            not study.has_foreign_code
            or state.find_approval(study.id)
            or _list_matching_rules(site, state, board, study, now_s)
        ):
            studies.append(study)
    return studies


def approve(site: Site, state: SiteState, board: Board, study_id: bytes, now_s: int) -> SiteState:
    """Return the state after a steward's approval. A repeated one changes nothing.

    The approval is not yet a consent: ``apply_board`` consents once a check has passed.

    Args:
        site: The site. The steward accepts the warnings of the checks that it has now.
        state: What the site has stored.
        board: The board, read to its end.
        study_id: The digest of the study's proposal.
        now_s: The site's clock, in seconds since 1970.

    Raises:
        DataError: If the study does not wait for this site, the policy forbids it, or the site cannot consent now.
    """
    participation = state.find(study_id)
    if participation is not None and participation.end is None:
        return state

    study = next((candidate for candidate in list_unanswered(state, board, now_s) if candidate.id == study_id), None)
    if study is None:
        raise DataError(f"no study with the digest {study_id.hex()[:12]} waits for this site's answer")
    needs_slot = bool(study.proposal.rounds) and _has_its_turn(state, board, study)
    if problem := find_refusal(site, state, study) or find_obstacle(site, state, board, needs_slot=needs_slot):
        raise DataError(problem)

    # When a steward approves a whole series, only its first open study has been checked. So the warnings of any
    # check in the series count as seen.
    series_ids = (
        other_id
        for other_id, other in board.studies.items()
        if other_id == study_id or _is_same_series(study, other.proposed)
    )
    shown_checks = [site.checks[other_id] for other_id in series_ids if other_id in site.checks]

    state = _drop_outdated_approval(site, state, board, study)
    return approve_data(state, study_id, shown_checks, find_conflicts(site, state, board, study))


def approve_data(
    state: SiteState, study_id: bytes, shown: Iterable[Check], conflicts: Iterable[bytes] = ()
) -> SiteState:
    """Return the state in which a study may use the data that passes its next check, even if it has started.

    Args:
        state: What the site has stored. If it already has an approval of the study, nothing changes.
        study_id: The digest of the study's proposal.
        shown: The checks that the steward has seen, and whose warnings the steward accepts.
        conflicts: The ids of the conflicting studies that the steward accepts.
    """
    if state.find_approval(study_id):
        return state

    topics = {item.topic for check in shown for item in check.findings if item.level == "warning"}
    approval = Approval(study_id, tuple(sorted(topics)), tuple(conflicts))
    return replace(state, approved=(*state.approved, approval))


def describe_wait(site: Site, state: SiteState, board: Board, study: ProposedStudy, now_s: int) -> tuple[Wait, str]:
    """Return what an unanswered study waits for at this site, and a clause that says why."""
    check = site.checks.get(study.id)
    if not state.find_approval(study.id):
        judged_rules = list(_judge_rules(site, state, board, study, now_s))
        rules = [rule for rule, objection in judged_rules if objection is None]
        if not judged_rules:
            return "steward", f"a steward decides about each study on {study.proposal.dataset}"
        if not rules:
            objections = dict.fromkeys(str(objection) for _, objection in judged_rules)
            return "steward", f"standing consent does not cover it: {'; '.join(objections)}"
        if check is not None and not _accepts(rules, check, state, study):
            few = f"it would train on {check.trained} patients, which is below min_examples"
            return "steward", f"standing consent does not cover it: {'its check has findings' if check.doubts else few}"

    if not _has_its_turn(state, board, study):
        return "turn", "an earlier study of its series has not ended"
    if check is None:
        return "check", "the site first tries it on its data"
    return "turn", find_obstacle(site, state, board, needs_slot=bool(study.proposal.rounds)) or "its answer is due"


def list_blocking(site: Site, state: SiteState, board: Board, now_s: int) -> list[Participation]:
    """Return the studies that have long held a slot by standing consent, while another member's waits for one.

    Only a steward ends them. Otherwise any member could end a long training by proposing another.
    """
    if len(_list_busy_slots(state.participations)) < site.policy.slots:
        return []
    waiting_proposers = {study.proposer for study in list_unanswered(state, board, now_s) if study.proposal.rounds}

    blocking = []
    for participation in state.participations:
        if participation.end or participation.approved_code or participation.slot_taken_s is None:
            continue
        if now_s > participation.slot_taken_s + LONG_HOLD_S and waiting_proposers - {participation.proposer}:
            blocking.append(participation)
    return blocking


def _answer(site: Site, state: SiteState, board: Board, study: ProposedStudy, now_s: int) -> SiteState:
    """Return the state after the site has answered a checked study, as far as it can yet.

    With a steward's approval, the site consents if the approval covers the check's findings. With a matching rule of
    standing consent, it declines after an error, and consents if the rule accepts the check. Otherwise the study waits.
    """
    check = site.checks[study.id]
    can_consent = not find_obstacle(site, state, board, needs_slot=bool(study.proposal.rounds))

    approval = state.find_approval(study.id)
    if approval is not None:
        if not (approval.covers(check) and can_consent):  # the steward can fix an error, and approve again
            return state
        state = _end_pauses(state, study)
        participation = _build_participation(site, state, board, study)
        return _with_participation(state, replace(participation, approved_code=_identify_approval(state, study)))

    rules = _list_matching_rules(site, state, board, study, now_s)
    if not rules:
        return state

    # A finding that depends on patients' values tells the proposer something about them, so it must not be able to
    # ask again without a steward.
    if any(finding.topic not in WITHOUT_VALUES for finding in check.doubts):
        state = _pause_proposer(state, study)
    if check.error:
        return decline(state, study, describe_misfit(check.error))
    if can_consent and _accepts(rules, check, state, study):
        return _with_participation(state, _build_participation(site, state, board, study))
    return state


def _pause_proposer(state: SiteState, study: ProposedStudy) -> SiteState:
    """End the proposer's standing consent for the study's data set. ``list_pauses`` says why."""
    dataset = study.proposal.dataset
    unfit = {**state.unfit.get(dataset, {}), study.proposer: study.proposal.name}
    return replace(state, unfit={**state.unfit, dataset: unfit})


def _end_pauses(state: SiteState, study: ProposedStudy) -> SiteState:
    """Restore the proposer's standing consent for the study's data set."""
    dataset = study.proposal.dataset
    pauses = {name: cause for name, cause in state.pauses.items() if name != dataset}
    unfit = {name: cause for name, cause in state.unfit.get(dataset, {}).items() if name != study.proposer}
    return replace(state, pauses=pauses, unfit={**state.unfit, dataset: unfit})


def _use_approvals(site: Site, state: SiteState, board: Board, unanswered_ids: set[bytes]) -> SiteState:
    """Apply the stewards' approvals of changed data sets, and drop the approvals that are used up or void.

    An approval is void if its study is no longer open here, or if the check has findings that it does not cover. It
    stays pending while its study is unanswered or unchecked. Otherwise the study continues with the checked data, or
    fails if the site's validator may not score on that data.
    """
    pending_approvals = []
    for approval in state.approved:
        study_id = approval.study
        participation = state.find(study_id)
        check = site.checks.get(study_id)
        # A study is open if it waits for the site's answer, or if the site has answered and its part has not ended.
        is_open = (study_id in unanswered_ids) if participation is None else (participation.end is None)
        if not is_open or (check is not None and not approval.covers(check)):
            continue

        if participation is None or check is None or study_id not in board.studies:
            pending_approvals.append(approval)
        elif (
            participation.consent
            and participation.consent.validator
            and not may_validate(site.policy.datasets[participation.dataset], check)
        ):
            state = _with_participation(
                state,
                _mark_ended(
                    participation, Status(study_id, "failed", "its data changed, so it cannot validate any more")
                ),
            )
        else:
            exposure = find_exposure(state, board, board.studies[study_id].proposed, check.data)
            state = _with_participation(
                state, replace(participation, data=check.data, cohort=describe_cohort(check), exposure=exposure)
            )
    return replace(state, approved=tuple(pending_approvals))


def _is_same_series(first: ProposedStudy, second: ProposedStudy) -> bool:
    series = first.proposal.series
    return bool(series) and (series, first.proposer) == (second.proposal.series, second.proposer)


def _has_its_turn(state: SiteState, board: Board, study: ProposedStudy) -> bool:
    """Return whether all earlier studies of this study's series have ended here. Without a series, return True.

    The sites run a series in order, because sites that filled their slots with different studies of it would wait for
    each other.
    """
    if not study.proposal.series:
        return True

    for earlier_study in board.studies.values():
        if earlier_study.proposed.id == study.id:
            break
        participation = state.find(earlier_study.proposed.id)
        # Once the site has answered a study, that study is pending until the site's part in it ends.
        is_pending = earlier_study.is_open if participation is None else (participation.end is None)
        if is_pending and _is_same_series(study, earlier_study.proposed):
            return False
    return True


def decline(state: SiteState, study: ProposedStudy, reason: str) -> SiteState:
    """Return the state in which the site has declined or left a study. Leaving also revokes the code's approval.

    Raises:
        DataError: If the reason is not one line, or too long for a record.
    """
    participation = state.find(study.id) or _reserve_privacy(study, _get_name(state, study))
    if participation.consent is None:
        return _with_participation(state, _mark_ended(participation, Status(study.id, "declined", reason)))

    state = _with_participation(state, _mark_ended(participation, Status(study.id, "withdrawn", reason)))
    for other in state.participations:
        if (other.dataset, other.approved_code) == (participation.dataset, _identify_approval(state, study)):
            state = _with_participation(state, replace(other, approved_code=""))
    return state


def settle(state: SiteState, end: Status, published: int | None) -> SiteState:
    """Return the state after a study's nodes have stopped for good.

    Args:
        state: What the site has stored.
        end: The site's final status in the study. An earlier final status stays.
        published: The number of updates by the trainer's own disk. With None, the reserved updates stay charged.
            The chain's number will not do, because Kafka's operator can read updates and then drop them.

    Raises:
        DataError: If the study has not started here, or the status is not final.
    """
    participation = state.find(end.study)
    if participation is None or participation.proof is None or end.state == "running":
        raise DataError("only a study that has started here can be settled, and only with a final status")

    updates = participation.updates if published is None else published
    return _with_participation(state, replace(_mark_ended(participation, end), updates=updates))


def finish(state: SiteState, report: Report, published: int | None, now_s: int) -> SiteState:
    """Return the state after the site has measured a running study's result. See ``settle``."""
    state = settle(state, Status(report.study, "finished"), published)
    item = next(item for item in state.participations if item.study == report.study)
    return _with_participation(state, replace(item, finished_s=now_s, report=report))


def find_exposure(state: SiteState, board: Board, study: ProposedStudy, data: str = "") -> Exposure:
    """Return whether a study's model may have been trained on the rows on which this site measures it (STUDY-20).

    The site is external if it trains neither in this study nor in one from which the first model descends. An earlier
    training has left out the present test rows only if it had the same data, code and seed.

    Args:
        state: What the site has stored.
        board: The board, which has the earlier studies.
        study: The study whose model the site measures.
        data: The digest of the data set's present files, or an empty text if it is not known yet.
    """
    site_name = _get_name(state, study)
    earlier_trainings = [started.proposed for started in board.list_earlier(study) if site_name in started.trainers]

    def has_same_test_rows(earlier: ProposedStudy) -> bool:
        participation = state.find(earlier.id)
        if (
            participation is None
            or participation.data != data
            or (participation.report and participation.report.has_changed_data)
        ):
            return False
        return _identify_code(earlier) == _identify_code(study) and earlier.proposal.seed == study.proposal.seed

    return Exposure(
        is_external=not earlier_trainings and site_name not in study.proposal.trainers,
        may_have_trained=not all(map(has_same_test_rows, earlier_trainings)),
    )


def record_crash(state: SiteState, study: bytes) -> SiteState:
    """Return the state in which a running study has failed because its nodes keep ending. See ``list_pauses``."""
    state = settle(
        state, Status(study, "failed", "its nodes keep failing; the site's operator has the details"), published=None
    )
    item = next(item for item in state.participations if item.study == study)
    return _with_participation(state, replace(item, has_crashed=True))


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


def describe_departures(study: StartedStudy, board: Board) -> str | None:
    """Return why a running study can get no further block, because sites have left it, or None (STUDY-13)."""
    statuses = board.studies[study.proposed.id].statuses if study.proposed.id in board.studies else {}
    states = {name: statuses[name].state for name in study.trainers if name in statuses}
    departed_sites = {name for name, state in states.items() if state not in ("running", "finished")}

    validators = study.validator_addresses
    for role, num_remaining, num_needed in (
        ("sites", len(study.trainers) - len(departed_sites), study.proposed.proposal.min_sites),
        ("validators", len(validators.keys() - departed_sites), get_quorum(len(validators))),
    ):
        if num_remaining < num_needed:
            names = ", ".join(sorted(departed_sites))
            return f"without {names}, the study has {num_remaining} of the {num_needed} {role} that it needs"
    return None


def list_serving(state: SiteState, board: Board, now_s: int) -> list[Participation]:
    """Return the finished studies whose validator must still serve the model to slower sites (STUDY-13)."""
    serving_by_slot = {}
    # Sorted by the time of finishing, so that the newest study of each slot replaces the older ones.
    for participation in sorted(state.participations, key=lambda participation: participation.finished_s):
        study = board.studies.get(participation.study)
        is_recent = participation.finished_s and now_s < participation.finished_s + SERVE_S
        if participation.consent and participation.consent.validator and is_recent and study and study.is_running:
            serving_by_slot[participation.consent.slot] = participation

    busy_slots = _list_busy_slots(participation for participation in state.participations if participation.proof)
    return [participation for slot, participation in serving_by_slot.items() if slot not in busy_slots]


def restore_account(policy: SitePolicy, state: SiteState, board: Board) -> SiteState:
    """Return the state in which all consents that only the board remembers are ended, and charged in full.

    The site's account is its record of the privacy that studies have spent. It lacks consents after the site has lost
    its state, or was restored from a backup.
    """
    for study, site_name, consent in list(_list_forgotten(state, board)):
        participation = replace(_reserve_privacy(study, site_name), consent=consent)
        dataset = policy.datasets.get(participation.dataset)
        if consent.validator and (dataset is None or dataset.validation in (None, dataset.path)):
            participation = replace(participation, is_scored_on=True)
        state = _end_forgotten(state, participation)

    for study_id, old_study in _find_old_forgotten(state, board).items():
        # This release cannot read the study, so it assumes the worst case: a training without noise (STUDY-16).
        # The consent is only a placeholder.
        placeholder_consent = Consent(study_id, trainer=bytes(32), validator=None, slot=0)
        participation = Participation(
            study_id,
            old_study.name,
            old_study.dataset,
            noise=0,
            updates=1,
            expires_s=0,
            consent=placeholder_consent,
            protocol=old_study.version,
        )
        state = _end_forgotten(state, participation)
    return state


def _board_shows_consent_used(state: SiteState, board: Board, study_id: bytes) -> bool:
    """Return whether the board has a status of this site in a study that has started with the site's consent.

    The site stores that it has used a consent before it publishes such a status. So if the stored consent is still
    unused, the state must come from a backup.
    """
    if (unreadable_study := board.other_versions.get(study_id)) is not None:
        return unreadable_study.is_started and state.key in unreadable_study.with_status

    study = board.studies.get(study_id)
    if study is None or study.started is None:
        return False
    name = _get_name(state, study.proposed)
    return name in study.started.consents and name in study.statuses


def _end_forgotten(state: SiteState, participation: Participation) -> SiteState:
    """Return the state in which a study that the site has forgotten is withdrawn, with its privacy still charged."""
    # The study may have published exact statistics, but the site has lost its cohort, and cannot compare later
    # studies with it. So the data set's standing consent is paused.
    if participation.is_exact:
        state = replace(state, pauses={**state.pauses, participation.dataset: participation.name})
    return _with_participation(
        state, replace(participation, end=Status(participation.study, "withdrawn", "the site lost its state"))
    )


def list_running(state: SiteState) -> list[StartedStudy]:
    """Return the studies that must run. No other chain may train or score at the site."""
    proofs = (item.proof for item in state.participations if item.proof is not None and item.end is None)
    return [read_proof(proof, state.federation.id) for proof in proofs]


def list_unpublished(site: Site, state: SiteState, board: Board) -> Iterator[BoardRecord]:
    """Yield the site's consents, reports and statuses that the board lacks."""
    for item in state.participations:
        study = board.studies.get(item.study)
        body = None if study is None else _find_unpublished(item, study, state.key)
        if body is not None:
            yield sign_record(site.identity, state.federation.id, body)


def _find_unpublished(
    participation: Participation, study: BoardStudy, site_key: bytes
) -> FirstFit | Consent | Report | Status | None:
    """Return the next record that the site owes the board for a study, or None.

    The order is: its fit, its consent, the status ``running``, its report, and its final status.
    """
    card = study.proposed.version.find_card(site_key)
    if card is None:  # the study knows only the site's former key
        return None
    site_name = card.name
    if site_name in study.statuses and study.statuses[site_name].state != "running":
        return None

    if participation.proof is None:
        if participation.end is not None:
            return participation.end
        if not study.is_open or site_name in study.consents:
            return None
        return participation.fit if participation.fit and site_name not in study.fits else participation.consent

    if study.started is None or site_name not in study.started.consents:
        return None

    # The report comes first, because it would be late after the final status. With another Start, it is invalid.
    is_same_start = study.started.start.digest == participation.proof.start.digest
    if participation.report is not None and site_name not in study.reports and is_same_start:
        return participation.name_start(participation.report)
    if participation.end is not None:
        return participation.name_start(participation.end)
    return None if site_name in study.statuses else participation.name_start(Status(participation.study, "running"))


def list_lost_starts(state: SiteState, board: Board, awaiting: Container[bytes]) -> Iterator[StudyProof]:
    """Yield the proofs of this site's unfinished studies whose Start the board lacks, as after a lost topic.

    Args:
        state: What the site has stored.
        board: The board, read to its end.
        awaiting: The ids of the studies in which a site may still report.
    """
    for participation in state.participations:
        study = board.studies.get(participation.study)
        if study and study.started:
            continue

        awaits_reports = participation.finished_s and participation.study in awaiting
        is_needed = participation.end is None or awaits_reports
        if participation.proof and participation.has_readable_proof and is_needed:
            yield participation.proof


def _advance_unused_consent(
    state: SiteState, participation: Participation, study: BoardStudy | None, now_s: int
) -> Participation:
    """Return a participation with an unused consent after the board's news about its study.

    If the study has started with this consent, the participation gets the proof of the start. If the consent can no
    longer be used, it is withdrawn. While the study is open or missing from the board, nothing changes.
    """
    if now_s >= participation.expires_s:
        reason = "the consent has expired"
    elif study is None or study.is_open:
        return participation
    elif study.started is None or study.stop is not None:
        reason = "the study was cancelled"
    elif study.started.consents.get(study.proposed.version.get_card(state.key).name) != participation.consent:
        reason = "the study started without this site"
    elif not _has_only_members(study.started, state.federation):
        reason = "a site of the study is no longer a member"
    else:
        return replace(participation, proof=build_proof(state.federation, study.started))
    return _mark_ended(participation, Status(participation.study, "withdrawn", reason))


def _has_only_members(study: StartedStudy, federation: FederationFile) -> bool:
    names = {study.proposed.proposer, *study.consents}
    return all(federation.newest.find_card(card.key) for card in study.proposed.version.cards if card.name in names)


def _mark_ended(participation: Participation, status: Status) -> Participation:
    """Return the participation with this final status, unless it has one.

    A study that never started costs nothing, unless the site has published its fit.
    """
    validate_text("the reason", status.reason)
    require(len(encode(status)) <= MAX_REASON_BYTES, "the reason is too long")

    if participation.end is not None:
        return participation
    if participation.proof is None:
        return replace(participation, end=status, updates=0, is_scored_on=participation.fit is not None)
    return replace(participation, end=status)


def _reserve_privacy(study: ProposedStudy, site_name: str) -> Participation:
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
        measures_model=_only_measures_model(study, site_name),
    )


def _only_measures_model(study: ProposedStudy, name: str) -> bool:
    return study.proposal.kind != "description" and name not in study.proposal.trainers


def _describe_old_protocol(protocol: int) -> str:
    return f"the study has {describe_protocol(protocol)}"


def _build_participation(site: Site, state: SiteState, board: Board, study: ProposedStudy) -> Participation:
    """Return the participation with which the site consents to a checked study."""
    dataset = site.policy.datasets[study.proposal.dataset]
    check = site.checks[study.id]
    card = study.version.get_card(state.key)
    participation = _reserve_privacy(study, card.name)

    validates = bool(card.address and participation.updates) and may_validate(dataset, check)
    trainer_key = Identity.from_seed(derive_node_seed(site.identity, study.id, "trainer")).public_key
    validator_key = Identity.from_seed(derive_node_seed(site.identity, study.id, "validator")).public_key

    busy_slots = _list_busy_slots(state.participations)
    slot = next(slot for slot in count() if slot not in busy_slots) if participation.has_chain else 0

    return replace(
        participation,
        consent=Consent(study.id, trainer_key, validator_key if validates else None, slot),
        is_scored_on=participation.is_scored_on or (validates and dataset.validation_path == dataset.path),
        data=check.data,
        cohort=describe_cohort(check),
        exposure=find_exposure(state, board, study, check.data),
        accepts_other_model=any(finding.topic == "model" for finding in check.doubts),
        fit=release_fit(study, dataset, check) if participation.updates else None,
    )


def _list_matching_rules(site: Site, state: SiteState, board: Board, study: ProposedStudy, now_s: int) -> list[Rule]:
    """Return the rules of standing consent by which the site may consent to a proposal without its steward."""
    return [rule for rule, objection in _judge_rules(site, state, board, study, now_s) if objection is None]


def _judge_rules(
    site: Site, state: SiteState, board: Board, study: ProposedStudy, now_s: int
) -> Iterator[tuple[Rule, str | None]]:
    """Yield each rule of standing consent for a proposal's data set, with why it does not apply, or None."""
    dataset_name = study.proposal.dataset
    dataset = site.policy.datasets.get(dataset_name)
    if dataset is None or not dataset.approve:
        return

    card = study.version.get_card(state.key)
    approval_key = (dataset_name, _identify_approval(state, study))
    is_reviewed = any((item.dataset, item.approved_code) == approval_key for item in state.participations)
    # A validator that scores on the training data publishes losses without noise, which no ``max_epsilon`` covers.
    has_exact_losses = bool(card.address) and dataset.validation_path == dataset.path

    def list_objections(rule: Rule) -> Iterator[str]:
        if study.proposal.deadline_s > now_s + MAX_STANDING_S:
            yield f"the study's deadline is over {MAX_STANDING_S // (24 * 3600)} days away"
        if list_pauses(state, dataset_name).keys() & {"", study.proposer}:  # the empty name stands for all members
            yield f"it is paused for {study.proposer}"
        if _only_measures_model(study, card.name) and has_measured_enough(state, dataset_name):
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


def _accepts(rules: Iterable[Rule], check: Check, state: SiteState, study: ProposedStudy) -> bool:
    """Return whether one of the matching rules also accepts what the check has found."""
    if check.doubts:
        return False

    trains_without_noise = _is_trainer(state, study) and not study.proposal.genesis.params.privacy.noise
    return any(not trains_without_noise or check.trained >= rule.min_examples for rule in rules)


def _identify_code(study: ProposedStudy) -> str:
    """Identify a study's code. The task's name and the schema count too: they choose what runs and what it reads."""
    genesis = study.proposal.genesis
    return f"{genesis.code.hex()} {sha256(study.proposal.schema).hexdigest()} {genesis.task}"


def _identify_approval(state: SiteState, study: ProposedStudy) -> str:
    """Identify what a steward approves. A steward who lets the site measure has not agreed to publish updates."""
    prefix = "" if _is_trainer(state, study) else "only to measure "
    return f"{prefix}{_identify_code(study)} {study.proposal.genesis.common_examples.hex()}".rstrip()


def _list_busy_slots(participations: Iterable[Participation]) -> set[int]:
    return {item.consent.slot for item in participations if item.consent and item.has_chain and item.end is None}


def _get_name(state: SiteState, study: ProposedStudy) -> str:
    return study.version.get_card(state.key).name


def _is_trainer(state: SiteState, study: ProposedStudy) -> bool:
    return _get_name(state, study) in study.proposal.trainers


def _list_own_names(state: SiteState, board: Board) -> set[str]:
    """Return the site's names. A site that loses its disk gets a new key, but keeps its name and its patients."""
    return {card.name for version in board.federation.versions if (card := version.find_card(state.key))}


def _list_forgotten(state: SiteState, board: Board) -> Iterator[tuple[ProposedStudy, str, Consent]]:
    """Yield the study, the site's name and the consent for each own consent that the board has, but the state lacks."""
    remembered_ids = {item.study for item in state.participations if item.consent is not None}
    own_names = _list_own_names(state, board)
    for study in board.studies.values():
        if study.proposed.id in remembered_ids:
            continue

        consents = {name: decode_body(Consent, study.consents[name]) for name in own_names & study.consents.keys()}
        if study.started:  # a board that has lost its records may have a consent only within the Start
            consents |= study.started.consents

        for name, consent in consents.items():
            if name in own_names:
                yield study.proposed, name, consent


def _find_old_forgotten(state: SiteState, board: Board) -> dict[bytes, OtherVersion]:
    """Return by id the studies of old protocol versions with a consent under the site's name that its state lacks."""
    remembered_ids = {item.study for item in state.participations if item.consent is not None}
    own_names = _list_own_names(state, board)
    own_keys = {card.key for version in board.federation.versions for card in version.cards if card.name in own_names}
    return {
        study_id: unreadable_study
        for study_id, unreadable_study in board.other_versions.items()
        if unreadable_study.is_old
        and study_id not in remembered_ids
        and not own_keys.isdisjoint(unreadable_study.consented)
    }


def _with_participation(state: SiteState, item: Participation) -> SiteState:
    """Return the state with this participation, in the place of the study's earlier one if there is one."""
    by_study = {each.study: each for each in (*state.participations, item)}
    return replace(state, participations=tuple(by_study.values()))
