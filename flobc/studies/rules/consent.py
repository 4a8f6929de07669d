"""What a site decides, as pure functions of its stored state (STUDY-8..STUDY-10, STUDY-27).

Theory of operation: a site has one *participation* for each study that it has answered. It holds the slot, the
reserved privacy and the one chain for which the consent was used. The caller stores each new state durably, and only
then acts: it publishes ``list_unpublished``, and runs nodes for ``list_running``. Keys and records follow from the
state, so a site that is killed at any point repeats the same bytes.

A consent needs an approval, by a steward or by a rule, and a check of the data. The caller checks ``list_to_check``.
"""

from collections.abc import Iterable
from dataclasses import replace
from itertools import count
from typing import Literal

from flobc.errors import DataError
from flobc.protocol.identity import Identity
from flobc.protocol.quorum import get_quorum
from flobc.protocol.versions import describe_protocol, is_current_protocol
from flobc.studies.rules.board import Board, BoardStudy
from flobc.studies.rules.checks import WITHOUT_VALUES, Check
from flobc.studies.rules.differencing import describe_cohort
from flobc.studies.rules.disclosure import describe_misfit, may_validate
from flobc.studies.rules.first_fits import release_fit
from flobc.studies.rules.forgotten_consents import (
    board_shows_consent_used,
    end_forgotten,
    find_old_forgotten,
    find_unknown_consent,
    has_forgotten,
)
from flobc.studies.rules.privacy_account import find_conflicts, find_refusal, reserve_privacy
from flobc.studies.rules.site_state import (
    Approval,
    Participation,
    Site,
    SiteState,
    derive_node_seed,
    find_exposure,
    get_own_name,
    identify_approval,
    list_busy_slots,
    mark_ended,
    with_participation,
)
from flobc.studies.rules.standing_consent import accepts, judge_rules, list_matching_rules
from flobc.study_proof.federation import FederationFile
from flobc.study_proof.proof import StartedStudy, build_proof
from flobc.study_proof.proposals import ProposedStudy
from flobc.study_proof.records import (
    Consent,
    Report,
    Status,
)

LONG_HOLD_S = 24 * 3600
"""After this, a steward hears of a study that keeps another member waiting. Most trainings end within hours."""


Wait = Literal["steward", "check", "turn"]
"""What an unanswered study waits for. Its turn comes with a free slot, after the earlier studies of its series."""


def _drop_outdated_approval(site: Site, state: SiteState, board: Board, study: ProposedStudy) -> SiteState:
    """Return the state without the approval of an unanswered study, if a conflict has arisen since it was given."""
    approval = state.find_approval(study.id)
    if approval is None or find_conflicts(site, state, board, study).keys() <= set(approval.conflicts):
        return state
    return replace(state, approved=tuple(other for other in state.approved if other != approval))


def find_obstacle(site: Site, state: SiteState, board: Board, *, needs_slot: bool = True) -> str | None:
    """Return why the site cannot consent at present, or None."""
    if problem := find_unknown_consent(state, board):
        return problem
    if old_study := next(iter(find_old_forgotten(state, board).values()), None):
        return (
            f"the site's account lacks its consent to {old_study.name}, so a steward must restore the account. "
            f"Do so with that study's release, or {old_study.dataset} counts as used without noise, because {old_study}"
        )
    if has_forgotten(state, board):
        return "the board has consents of this site that its account lacks, so a steward must restore the account"

    if needs_slot and len(list_busy_slots(state.participations)) >= site.policy.slots:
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
    if participation.proof is None and board_shows_consent_used(state, board, participation.study):
        return end_forgotten(state, participation)
    if not is_current_protocol(participation.protocol):
        return with_participation(
            state,
            mark_ended(
                participation, Status(participation.study, "failed", _describe_old_protocol(participation.protocol))
            ),
        )

    study = board.studies.get(participation.study)
    if participation.proof is None:
        return with_participation(state, _advance_unused_consent(state, participation, study, now_s))
    if study is not None and study.stop is not None and study.stop.start == participation.proof.start.digest:
        return with_participation(
            state,
            mark_ended(participation, Status(participation.study, "withdrawn", "its proposer stopped the study")),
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
        if participation.slot_taken_s is None and list_busy_slots([participation]):
            state = with_participation(state, replace(participation, slot_taken_s=now_s))
        elif participation.slot_taken_s is not None and participation.slot_freed_s is None and participation.end:
            state = with_participation(state, replace(participation, slot_freed_s=now_s))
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
            or list_matching_rules(site, state, board, study, now_s)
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
        judged_rules = list(judge_rules(site, state, board, study, now_s))
        rules = [rule for rule, objection in judged_rules if objection is None]
        if not judged_rules:
            return "steward", f"a steward decides about each study on {study.proposal.dataset}"
        if not rules:
            objections = dict.fromkeys(str(objection) for _, objection in judged_rules)
            return "steward", f"standing consent does not cover it: {'; '.join(objections)}"
        if check is not None and not accepts(rules, check, state, study):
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
    if len(list_busy_slots(state.participations)) < site.policy.slots:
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
        return with_participation(state, replace(participation, approved_code=identify_approval(state, study)))

    rules = list_matching_rules(site, state, board, study, now_s)
    if not rules:
        return state

    # A finding that depends on patients' values tells the proposer something about them, so it must not be able to
    # ask again without a steward.
    if any(finding.topic not in WITHOUT_VALUES for finding in check.doubts):
        state = _pause_proposer(state, study)
    if check.error:
        return decline(state, study, describe_misfit(check.error))
    if can_consent and accepts(rules, check, state, study):
        return with_participation(state, _build_participation(site, state, board, study))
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
            state = with_participation(
                state,
                mark_ended(
                    participation, Status(study_id, "failed", "its data changed, so it cannot validate any more")
                ),
            )
        else:
            exposure = find_exposure(state, board, board.studies[study_id].proposed, check.data)
            state = with_participation(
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
    participation = state.find(study.id) or reserve_privacy(study, get_own_name(state, study))
    if participation.consent is None:
        return with_participation(state, mark_ended(participation, Status(study.id, "declined", reason)))

    state = with_participation(state, mark_ended(participation, Status(study.id, "withdrawn", reason)))
    for other in state.participations:
        if (other.dataset, other.approved_code) == (participation.dataset, identify_approval(state, study)):
            state = with_participation(state, replace(other, approved_code=""))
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
    return with_participation(state, replace(mark_ended(participation, end), updates=updates))


def finish(state: SiteState, report: Report, published: int | None, now_s: int) -> SiteState:
    """Return the state after the site has measured a running study's result. See ``settle``."""
    state = settle(state, Status(report.study, "finished"), published)
    item = next(item for item in state.participations if item.study == report.study)
    return with_participation(state, replace(item, finished_s=now_s, report=report))


def record_crash(state: SiteState, study: bytes) -> SiteState:
    """Return the state in which a running study has failed because its nodes keep ending. See ``list_pauses``."""
    state = settle(
        state, Status(study, "failed", "its nodes keep failing; the site's operator has the details"), published=None
    )
    item = next(item for item in state.participations if item.study == study)
    return with_participation(state, replace(item, has_crashed=True))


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
    return mark_ended(participation, Status(participation.study, "withdrawn", reason))


def _has_only_members(study: StartedStudy, federation: FederationFile) -> bool:
    names = {study.proposed.proposer, *study.consents}
    return all(federation.newest.find_card(card.key) for card in study.proposed.version.cards if card.name in names)


def _describe_old_protocol(protocol: int) -> str:
    return f"the study has {describe_protocol(protocol)}"


def _build_participation(site: Site, state: SiteState, board: Board, study: ProposedStudy) -> Participation:
    """Return the participation with which the site consents to a checked study."""
    dataset = site.policy.datasets[study.proposal.dataset]
    check = site.checks[study.id]
    card = study.version.get_card(state.key)
    participation = reserve_privacy(study, card.name)

    validates = bool(card.address and participation.updates) and may_validate(dataset, check)
    trainer_key = Identity.from_seed(derive_node_seed(site.identity, study.id, "trainer")).public_key
    validator_key = Identity.from_seed(derive_node_seed(site.identity, study.id, "validator")).public_key

    busy_slots = list_busy_slots(state.participations)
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
