"""Which of a site's records the board still lacks. They follow from its state, so they repeat exactly."""

from collections.abc import Container, Iterator

from flobc.studies.rules.board import Board, BoardStudy
from flobc.studies.rules.site_state import Participation, Site, SiteState
from flobc.study_proof.proof import StudyProof
from flobc.study_proof.records import (
    BoardRecord,
    Consent,
    FirstFit,
    Report,
    Status,
    sign_record,
)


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
