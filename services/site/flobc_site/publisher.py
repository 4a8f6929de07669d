"""The only way from a site to the board. It logs each record before it sends it (STUDY-22)."""

from __future__ import annotations

from flobc.studies.rules.board import Board
from flobc.studies.rules.consent import SiteState
from flobc.studies.site.audit_log import AuditLog, Entry, describe_record
from flobc.studies.site.requests import Request, describe_request
from flobc.study_proof.records import BoardRecord, Consent, Proposal, decode_body
from flobc.text.formatting import show_count
from flobc_site.board_link import BoardLink


class Publisher:
    """Writes to the board and to the site's log. Methods can be repeated, and raise OSError if the log fails."""

    def __init__(self, log: AuditLog, link: BoardLink) -> None:
        self._log = log
        self._link = link

    def publish(self, record: BoardRecord, state: SiteState, board: Board, now_s: int) -> None:
        """Send one of the site's own records."""
        identifier = record.digest.hex()
        if identifier not in self._log:
            summary, content = describe_record(record)
            is_proposal = record.kind == Proposal.__name__
            name = decode_body(Proposal, record).name if is_proposal else _name_study(record.study, state, board)
            entry = Entry(id=identifier, time_s=now_s, event="published", study=name, summary=summary, content=content)
            if record.kind == Consent.__name__ and (item := state.find(record.study)):
                entry.author = "a steward's approval" if item.approved_code else "standing consent"
            self._log.add(entry)

        self._link.publish(record)

    def log_nodes(self, state: SiteState, now_s: int) -> None:
        """Log what the nodes of started studies may publish. Call this before they run."""
        for item in state.participations:
            if item.proof is None or item.consent is None or item.end or not item.updates:
                continue

            noise = "with" if item.noise else "without"
            losses = ", and what the validator measures" if item.consent.validator else ""
            summary = (
                f"up to {show_count(item.updates, 'update')} {noise} noise, with the number of training examples"
                f"{losses}; the study's chain lists each"
            )

            entry = Entry(
                id=f"nodes/{item.study.hex()}",
                time_s=now_s,
                event="published",
                study=item.name,
                author="the study's nodes",
                summary=summary,
            )
            self._log.add(entry)

    def log_request(
        self,
        name: str,
        request: Request | None,
        author: str,
        refusal: str,
        state: SiteState,
        board: Board | None,
        now_s: int,
    ) -> None:
        """Log a request that has its answer. ``request`` is None if it is malformed."""
        digest: bytes = getattr(request, "study", b"")
        study = request.name if isinstance(request, Proposal) else _name_study(digest, state, board)
        asked = "a malformed request" if request is None else describe_request(request)

        entry = Entry(
            # A request's author chooses its name, and must not be able to hide it behind an earlier one.
            id=f"{name}/{now_s}",
            time_s=now_s,
            event="asked",
            study=study,
            author=author,
            summary=f"{asked} (refused, because {refusal})" if refusal else asked,
            content={"digest": digest.hex()} if digest else {},
        )
        self._log.add(entry)


def _name_study(digest: bytes, state: SiteState, board: Board | None) -> str:
    if board is not None and digest in board.studies:
        return board.studies[digest].proposed.proposal.name
    item = state.find(digest)
    return "" if item is None else item.name
