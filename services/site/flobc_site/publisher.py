"""The only way from a site to the board. It logs each record before it sends it (STUDY-22)."""

from flobc.studies.rules.board import Board
from flobc.studies.rules.site_state import Participation, SiteState
from flobc.studies.site.audit_log import ARRIVAL, AuditLog, Entry, describe_record
from flobc.studies.site.requests import Request, describe_request
from flobc.study_proof.records import BoardRecord, Consent, Proposal, decode_body
from flobc.text.formatting import show_count
from flobc_site.board_link import BoardLink

MISSING_AFTER_S = 60
"""A record that the board lacks for this long is a problem. By then it has been sent twice."""


class Publisher:
    """Writes to the board and to the site's log. Methods can be repeated, and raise OSError if the log fails."""

    def __init__(self, log: AuditLog, link: BoardLink) -> None:
        self._log = log
        self._link = link
        self._first_sent_s: dict[bytes, int] = {}
        self._sent_in_step: dict[bytes, tuple[BoardRecord, str]] = {}  # each with its study's name, by digest

    def publish(self, record: BoardRecord, state: SiteState, board: Board, now_s: int) -> None:
        """Send one of the site's own records to the board. The first time, write it to the audit log beforehand."""
        identifier = record.digest.hex()
        if identifier not in self._log:
            summary, content = describe_record(record)
            is_proposal = record.kind == Proposal.__name__
            study_name = decode_body(Proposal, record).name if is_proposal else _name_study(record.study, state, board)
            entry = Entry(
                id=identifier, time_s=now_s, event="sending", study=study_name, summary=summary, content=content
            )
            if record.kind == Consent.__name__ and (participation := state.find(record.study)):
                entry.author = "a steward's approval" if participation.approved_code else "standing consent"
            self._log.add(entry)

        self.relay(record, state, board, now_s)

    def relay(self, record: BoardRecord, state: SiteState, board: Board, now_s: int) -> None:
        """Send a record that has been public before, or that ``publish`` has logged."""
        study_id = record.digest if record.kind == Proposal.__name__ else record.study
        self._sent_in_step[record.digest] = (record, _name_study(study_id, state, board))
        self._first_sent_s.setdefault(record.digest, now_s)
        self._link.publish(record)

    def end_step(self, now_s: int) -> list[str]:
        """End a step of the site, and return a problem for each record that the board has lacked too long (STUDY-33).

        The site sends a record in every step until the board has it. So a record that this step has not sent is no
        longer tracked.
        """
        sent_records = self._sent_in_step
        self._sent_in_step = {}
        if self._link.problem is not None:  # the link's problem is reported instead, and nothing is sent meanwhile
            sent_records = {}
        self._first_sent_s = {digest: self._first_sent_s[digest] for digest in sent_records}

        problems = []
        for digest, (record, study_name) in sent_records.items():
            if now_s >= self._first_sent_s[digest] + MISSING_AFTER_S:
                subject = f"the {record.kind} of the study {study_name}" if study_name else f"a {record.kind}"
                problems.append(
                    f"The board lacks {subject}, which this site keeps sending; ask Kafka's operator whether it drops "
                    "records, and see which ones the board ignores with: flobc doctor"
                )
        return problems

    def log_nodes(self, state: SiteState, now_s: int) -> None:
        """Log what the nodes of started studies may publish. Call this before they run."""
        for participation in state.participations:
            if (
                participation.proof is None
                or participation.consent is None
                or participation.end
                or not participation.updates
            ):
                continue

            with_or_without = "with" if participation.noise else "without"
            validator_clause = ", and what the validator measures" if participation.consent.validator else ""
            summary = (
                f"up to {show_count(participation.updates, 'update')} {with_or_without} noise, with the number of "
                f"training examples{validator_clause}"
            )

            entry = Entry(
                id=f"nodes/{participation.study.hex()}",
                time_s=now_s,
                event="published",
                study=participation.name,
                author="the study's nodes",
                summary=summary,
            )
            self._log.add(entry)

    def log_totals(self, participation: Participation, height: int | None, now_s: int) -> None:
        """Log how much a study's nodes have published. ``height`` is their last block, if that is known."""
        if self.find_totals(participation.study):
            return
        # The account keeps all rounds where the trainer's own count cannot be trusted.
        summary = f"at most {show_count(participation.updates, 'update')}" if participation.updates else "no update"
        if height is not None:
            validates = participation.consent is not None and participation.consent.validator is not None
            summary += f" in {show_count(height, 'round')}{', and what the validator measured in each' * validates}"

        identifier = f"totals/{participation.study.hex()}"
        author = "the study's nodes, in all"
        self._log.add(
            Entry(
                id=identifier, time_s=now_s, event="published", study=participation.name, author=author, summary=summary
            )
        )

    def find_totals(self, study: bytes) -> str:
        """Return what ``log_totals`` has said about a study, or an empty text."""
        return self._log.get_summary(f"totals/{study.hex()}")

    def log_arrivals(self, board: Board, now_s: int) -> None:
        """Log which of the site's records the board has received."""
        for identifier in self._log.list_sending():
            if bytes.fromhex(identifier) in board.seen:
                self._log.add(Entry(id=f"{identifier}{ARRIVAL}", time_s=now_s, event="arrived", summary=""))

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
        """Write an answered request to the audit log.

        Args:
            name: The request's queue and name, as QUEUE/NAME.
            request: The request, or None if it is malformed.
            author: A description of the user who has left the request.
            refusal: The reason why the request was refused, or an empty text.
            state: The site's state, in which the study's name is looked up if the board lacks it.
            board: The board, or None if the site has not read it yet.
            now_s: The site's clock, in seconds since 1970.
        """
        digest: bytes = getattr(request, "study", b"")
        study = request.name if isinstance(request, Proposal) else _name_study(digest, state, board)
        description = "a malformed request" if request is None else describe_request(request)

        entry = Entry(
            # A request's author chooses its name, and must not be able to hide it behind an earlier one.
            id=f"{name}/{now_s}",
            time_s=now_s,
            event="asked",
            study=study,
            author=author,
            summary=f"{description} (refused, because {refusal})" if refusal else description,
            content={"digest": digest.hex()} if digest else {},
        )
        self._log.add(entry)


def _name_study(digest: bytes, state: SiteState, board: Board | None) -> str:
    if board is not None and digest in board.studies:
        return board.studies[digest].proposed.proposal.name
    item = state.find(digest)
    return "" if item is None else item.name
