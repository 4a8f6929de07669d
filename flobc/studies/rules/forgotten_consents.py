"""Notice that a site's state is older than its records on the board, as after a restore, and catch up."""

from collections.abc import Iterator
from dataclasses import replace

from flobc.protocol.versions import is_unknown
from flobc.studies.rules.board import Board
from flobc.studies.rules.policy import SitePolicy
from flobc.studies.rules.privacy_account import reserve_privacy
from flobc.studies.rules.site_state import Participation, SiteState, get_own_name, with_participation
from flobc.study_proof.proposals import ProposedStudy
from flobc.study_proof.records import (
    Consent,
    OtherVersion,
    Status,
    decode_body,
)


def has_forgotten(state: SiteState, board: Board) -> bool:
    """Return whether the board has a consent of this site that its state lacks, even under a former key."""
    return (
        any(_list_forgotten(state, board))
        or bool(find_old_forgotten(state, board))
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


def restore_account(policy: SitePolicy, state: SiteState, board: Board) -> SiteState:
    """Return the state in which all consents that only the board remembers are ended, and charged in full.

    The site's account is its record of the privacy that studies have spent. It lacks consents after the site has lost
    its state, or was restored from a backup.
    """
    for study, site_name, consent in list(_list_forgotten(state, board)):
        participation = replace(reserve_privacy(study, site_name), consent=consent)
        dataset = policy.datasets.get(participation.dataset)
        if consent.validator and (dataset is None or dataset.validation in (None, dataset.path)):
            participation = replace(participation, is_scored_on=True)
        state = end_forgotten(state, participation)

    for study_id, old_study in find_old_forgotten(state, board).items():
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
        state = end_forgotten(state, participation)
    return state


def board_shows_consent_used(state: SiteState, board: Board, study_id: bytes) -> bool:
    """Return whether the board has a status of this site in a study that has started with the site's consent.

    The site stores that it has used a consent before it publishes such a status. So if the stored consent is still
    unused, the state must come from a backup.
    """
    if (unreadable_study := board.other_versions.get(study_id)) is not None:
        return unreadable_study.is_started and state.key in unreadable_study.with_status

    study = board.studies.get(study_id)
    if study is None or study.started is None:
        return False
    name = get_own_name(state, study.proposed)
    return name in study.started.consents and name in study.statuses


def end_forgotten(state: SiteState, participation: Participation) -> SiteState:
    """Return the state in which a study that the site has forgotten is withdrawn, with its privacy still charged."""
    # The study may have published exact statistics, but the site has lost its cohort, and cannot compare later
    # studies with it. So the data set's standing consent is paused.
    if participation.is_exact:
        state = replace(state, pauses={**state.pauses, participation.dataset: participation.name})
    return with_participation(
        state, replace(participation, end=Status(participation.study, "withdrawn", "the site lost its state"))
    )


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


def find_old_forgotten(state: SiteState, board: Board) -> dict[bytes, OtherVersion]:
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
