"""The board's state, as a pure function of its records (STUDY-7).

The board is the Kafka topic on which a federation's members publish signed records: proposals, answers, reports and
changes of membership. ``apply_record`` takes one record and returns the next state. It only counts an invalid record,
and quotas limit what each member can make the others store, and decode in vain (STUDY-32).

The board's operator can drop, repeat and reorder records, differently for each reader. So the board only tells a site
what there is to decide. What protects the site is in its own state (``consent.py``).
"""

from collections import defaultdict, deque
from collections.abc import Callable, Container, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Literal

from flobc.errors import MAX_QUOTED, DataError, RemoteProtocolError, UsageError
from flobc.learning.learners.site_fit import Fit, find_unserved
from flobc.learning.task_api.model_spec import is_same_model
from flobc.protocol.encoding import decode
from flobc.studies.rules.reports import (
    STRANGER,
    IgnoredReport,
    IgnoredReportError,
    ReportDefect,
    find_reported_model,
    read_report,
)
from flobc.study_proof.documents import require, validate_names, validate_text
from flobc.study_proof.federation import Change, FederationFile, has_quorum, validate_change
from flobc.study_proof.proof import StartedStudy, describe_shortage, read_consent, read_start
from flobc.study_proof.proposals import ProposedStudy, read_proposal
from flobc.study_proof.records import (
    MAX_RECORD_BYTES,
    BoardRecord,
    Consent,
    FirstFit,
    OtherVersion,
    Proposal,
    Report,
    Start,
    Status,
    Stop,
    decode_body,
    find_other_version,
    verify_record,
)

MAX_OPEN_PROPOSALS = 8
"""This many proposals of one member may wait for answers. Their list still fits on a steward's screen."""
QUOTA_BYTES = MAX_OPEN_PROPOSALS * MAX_RECORD_BYTES
"""One member alone can make the others keep this much. The largest series fits."""
MAX_REASON_BYTES = 10_000
"""The largest body of a Status or a Stop. Its reason can name all members of the largest federation."""
_LEAST_CHARGE_BYTES = 4 * MAX_REASON_BYTES
"""A proposal pays for its proposer's statuses and Stop, which no quota may prevent."""
MAX_REFUSALS = QUOTA_BYTES // _LEAST_CHARGE_BYTES
"""The board remembers this many different ignored records of each member, which is what its quota can pay for."""
_COSTLY_KINDS = (Proposal.__name__, Start.__name__, Report.__name__, Change.__name__)
"""Checking a record of these kinds can take most of a second. The others are short."""

Defect = Literal["oversized", "excessive", "malformed", "forged", "replayed", "invalid", "unknown"]
"""Why a record has no effect.

An ``excessive`` record is beyond its sender's quota. An ``unknown`` record has a kind that a later release has added.
"""


class _QuotaError(DataError):
    """A valid record is beyond its sender's quota."""


@dataclass(frozen=True)
class Charge:
    """What a record takes of the quota of ``site``. It belongs to a ``study``, or else approves a version."""

    site: bytes
    study: bytes | None
    size_bytes: int


@dataclass(frozen=True)
class BoardStudy:
    """What the board says about one study. Consents and each site's newest status are listed by site name."""

    proposed: ProposedStudy
    consents: Mapping[str, BoardRecord] = field(default_factory=dict)
    statuses: Mapping[str, Status] = field(default_factory=dict)
    started: StartedStudy | None = None
    cancellation: str | None = None
    """Why the study will never start."""
    stop: Stop | None = None
    reports: Mapping[str, Report] = field(default_factory=dict)
    final: tuple[BoardRecord, ...] = ()
    """The records of the reports, the final statuses and the stop."""
    ignored: frozenset[IgnoredReport] = frozenset()
    fits: Mapping[str, Fit] = field(default_factory=dict)
    """How well the first model fits each site, by that site's own word."""

    def get_fits(self) -> dict[str, Fit]:
        """Return the fits of the sites whose consent stands."""
        return {name: fit for name, fit in self.fits.items() if name in self.consents and name not in self.statuses}

    def list_undecided(self) -> list[str]:
        """Return the sites about which the proposer must decide before it starts the study (STUDY-35)."""
        unserved = find_unserved(self.get_fits()) if self.is_open else []
        return [name for name in unserved if name not in self.proposed.proposal.known_to_differ]

    @property
    def is_open(self) -> bool:
        """Whether sites can still answer."""
        return self.started is None and self.cancellation is None

    @property
    def is_running(self) -> bool:
        """Whether the study has started, and one of its sites has no final status."""
        ended = {name for name, status in self.statuses.items() if status.state != "running"}
        return self.started is not None and not self.started.consents.keys() <= ended


@dataclass(frozen=True)
class Board:
    """The state after some records.

    Attributes:
        studies: The studies by id, oldest first.
        other_versions: The studies that this release cannot read, by id. Answers to them have no effect (STUDY-16).
        approvals: The next version that each member approves, by site key.
        charges: What counts against the quotas. Each version of the federation begins without any.
        seen: The digests of the accepted records.
        ignored: How many records had each defect.
        refusals: By site key, the different ignored records that a member has signed: their digests, and how many bytes
            of its quota each has taken. Each version of the federation begins without any.
        last_problem: Why the newest record was ignored, or None if it was accepted.
    """

    federation: FederationFile
    studies: Mapping[bytes, BoardStudy] = field(default_factory=dict)
    other_versions: Mapping[bytes, OtherVersion] = field(default_factory=dict)
    approvals: Mapping[bytes, Change] = field(default_factory=dict)
    charges: tuple[Charge, ...] = ()
    seen: frozenset[bytes] = frozenset()
    ignored: Mapping[Defect, int] = field(default_factory=dict)
    refusals: Mapping[bytes, Mapping[bytes, int]] = field(default_factory=dict)
    last_problem: str | None = None

    def has_refused(self, record: BoardRecord) -> bool:
        """Return whether the board has decoded and ignored a record, and will not decode it again."""
        return bool(self.refusals.get(record.site, {}).get(record.digest))

    def is_muted(self, site: bytes, kind: str = Proposal.__name__) -> bool:
        """Return whether the board drops a member's records of this kind, because it has signed too many invalid ones.

        For a Change, the limit is twice the quota. Only a new version of the federation unmutes a member, and that may
        need this member's own approval.
        """
        if kind not in _COSTLY_KINDS:
            return False

        refused_bytes = sum(self.refusals.get(site, {}).values())
        limit_bytes = 2 * QUOTA_BYTES if kind == Change.__name__ else QUOTA_BYTES
        return refused_bytes >= limit_bytes

    def get_name(self, site: bytes) -> str:
        """Return the name of a present or former member."""
        return next(card.name for version in reversed(self.federation.versions) if (card := version.find_card(site)))

    def find_study(self, name: str) -> BoardStudy | None:
        """Return the study with this name, or None. Only a cancelled study's name can be used again."""
        same_name = [study for study in self.studies.values() if study.proposed.proposal.name == name]
        not_cancelled = [study for study in same_name if study.cancellation is None]
        candidates = not_cancelled or same_name
        return candidates[-1] if candidates else None

    def list_unanswerable(self) -> dict[bytes, OtherVersion]:
        """Return by id the studies of other protocol versions that a steward should see.

        Of each proposer, these are the newest ``MAX_OPEN_PROPOSALS`` studies that it has not stopped.
        """
        by_proposer: dict[bytes, deque[bytes]] = defaultdict(lambda: deque(maxlen=MAX_OPEN_PROPOSALS))
        for study_id, unreadable_study in self.other_versions.items():
            if not unreadable_study.is_stopped:
                by_proposer[unreadable_study.proposer].append(study_id)
        return {study_id: self.other_versions[study_id] for study_ids in by_proposer.values() for study_id in study_ids}

    def list_earlier(self, study: ProposedStudy) -> Iterator[StartedStudy]:
        """Yield the study that delivered this one's first model, the study before that one, and so on."""
        study_ids = list(self.studies)  # oldest first
        while study.proposal.start is not None:
            earlier_study = self.find_study(study.proposal.start.study)
            if earlier_study is None or earlier_study.started is None:
                return
            if study.id in study_ids and study_ids.index(earlier_study.proposed.id) >= study_ids.index(study.id):
                return  # studies that share a name could lead in a circle

            yield earlier_study.started
            study = earlier_study.proposed


def build_board(federation: FederationFile) -> Board:
    """Return the state before the first record. It has the first version, for which the oldest records were made."""
    return Board(FederationFile(federation.first))


def apply_record(board: Board, data: bytes) -> Board:
    """Return the state after a record. Any bytes are allowed: an invalid record is only counted."""
    if len(data) > MAX_RECORD_BYTES:
        return _ignore(board, "oversized", f"the record has {len(data)} bytes")

    try:
        record = decode(BoardRecord, data)  # the body stays encoded
    except RemoteProtocolError as error:
        return _ignore(board, "malformed", str(error))

    is_member = any(version.find_card(record.site) for version in board.federation.versions)
    if not (is_member and verify_record(record, board.federation.id)):
        board_with_note = _note_ignored_report(board, record, "forged")
        return _ignore(board_with_note, "forged", "no member signed the record for this federation")
    if record.digest in board.seen:
        return _ignore(board, "replayed", "the board already has the record")
    if board.has_refused(record):
        return _ignore(board, "replayed", "the board has already refused the record")
    if record.kind not in (*_HANDLERS_BY_KIND, Report.__name__):
        return _refuse(board, record, 0, "unknown", "the record is of a kind that this release does not know")
    return _apply_signed(board, record)


def _apply_signed(board: Board, record: BoardRecord) -> Board:
    """Return the state after a new record of a known kind that a member has signed."""
    # A refusal costs its signer nothing, unless the board has begun to decode a record of a costly kind.
    cost_bytes = 0
    try:
        _require_expected(board, record)
        if record.kind in _COSTLY_KINDS:
            cost_bytes = count_charge(record)
        new_board = _update_quota(_apply_body(board, record), record)
    except _QuotaError as error:
        return _refuse(board, record, cost_bytes, "excessive", str(error))
    except IgnoredReportError as error:
        board_with_note = _note_ignored_report(board, record, error.defect)
        return _refuse(board_with_note, record, cost_bytes, "invalid", str(error))
    except RemoteProtocolError as error:
        return _refuse(board, record, cost_bytes, "malformed", str(error))
    except UsageError as error:
        return _refuse(board, record, cost_bytes, "invalid", str(error))

    # Only a record that has changed the board is remembered. Replaying any other does no harm, and remembering
    # those would let a member make the set grow without limit.
    seen_digests = board.seen if new_board is board else board.seen | {record.digest}
    return replace(new_board, seen=seen_digests, last_problem=None)


def _require_expected(board: Board, record: BoardRecord) -> None:
    """Raise an error for a record that is untimely or beyond a quota, without decoding its body.

    Such a record may be valid later, so it costs its signer nothing.
    """
    if board.is_muted(record.site, record.kind):
        name = board.get_name(record.site)
        raise _QuotaError(f"{name} has signed too many invalid records; see `flobc docs sites quota`")
    if record.kind in (Proposal.__name__, Report.__name__):
        _update_quota(board, record)  # only for its error; the caller charges the record once it is accepted

    if record.kind not in (Start.__name__, Report.__name__) or record.study in board.other_versions:
        return

    study = _get_study(board, record.study)
    if record.kind == Start.__name__:
        require(study.is_open, "the study has already started, or was cancelled")
    elif study.started is None:
        raise IgnoredReportError("from a site without a part")


def _refuse(board: Board, record: BoardRecord, cost_bytes: int, defect: Defect, problem: str) -> Board:
    """Return the board after it has ignored a member's record, and charged ``cost_bytes`` to that member.

    The refusal is stored by the record's digest. Any client can repeat a record, so copies must not count again.
    """
    refusals = board.refusals.get(record.site, {})
    is_new_with_room = record.digest not in refusals and len(refusals) < MAX_REFUSALS
    if cost_bytes or is_new_with_room:
        new_refusals = {**refusals, record.digest: cost_bytes}
        board = replace(board, refusals={**board.refusals, record.site: new_refusals})
    return _ignore(board, defect, problem)


def count_charge(record: BoardRecord) -> int:
    """Return how many bytes of a quota a record takes."""
    return max(_LEAST_CHARGE_BYTES, len(record.body))


def _update_quota(board: Board, record: BoardRecord) -> Board:
    """Return the board after a record has been charged to its sender's quota, or has freed a quota.

    A proposal, a pending approval of a change, and a proposer's report on its own study are charged. A report by any
    other member frees all charges of that study. Quotas are not renewed over time, because the members have no common
    clock.

    Approvals have a separate quota. So a member whose quota for studies is used up can still approve a new version of
    the federation, which resets all quotas.
    """
    if record.kind == Proposal.__name__:
        return _add_charge(board, Charge(record.site, record.digest, count_charge(record)))
    if record.kind == Change.__name__ and record.site in board.approvals:
        return _add_charge(board, Charge(record.site, None, count_charge(record)))
    if record.kind != Report.__name__:
        return board

    study_charges = [charge for charge in board.charges if charge.study == record.study]
    if not study_charges or not board.federation.newest.find_card(record.site):  # it may be the proposer's former key
        return board
    proposer = study_charges[0].site
    if record.site == proposer:
        return _add_charge(board, Charge(record.site, record.study, count_charge(record)))
    return replace(board, charges=tuple(charge for charge in board.charges if charge not in study_charges))


def _add_charge(board: Board, new_charge: Charge) -> Board:
    """Add a charge, or raise ``_QuotaError`` if it exceeds its sender's quota for studies or that for approvals."""
    charges = (*board.charges, new_charge)
    same_quota = (
        charge
        for charge in charges
        if charge.site == new_charge.site and (charge.study is None) == (new_charge.study is None)
    )
    if sum(charge.size_bytes for charge in same_quota) > QUOTA_BYTES:
        name = board.federation.newest.get_card(new_charge.site).name
        raise _QuotaError(f"{name} has used up its quota on the board; see `flobc docs sites quota`")
    return replace(board, charges=charges)


def conclude_proposal(study: BoardStudy, now_s: int) -> Start | Stop | None:
    """Return what the proposer publishes by itself once all have answered or the deadline has passed, or else None."""
    proposed = study.proposed
    is_answered = {*study.consents, *study.statuses} >= set(proposed.proposal.sites)
    if not study.is_open or not (is_answered or now_s >= proposed.proposal.deadline_s):
        return None
    conclusion = build_start(study)
    return None if isinstance(conclusion, Start) and study.list_undecided() else conclusion


def build_start(study: BoardStudy, left_out: Container[str] = ()) -> Start | Stop:
    """Return the Start with the board's consents except ``left_out``, or the Stop that says why they are too few."""
    proposed = study.proposed
    # Before the start, a site that has published a status has taken its consent back.
    records = {
        name: record for name, record in study.consents.items() if name not in study.statuses and name not in left_out
    }
    consents = {name: decode_body(Consent, record) for name, record in records.items()}

    if shortage := describe_shortage(proposed, consents):
        return Stop(proposed.id, shortage)
    return Start(proposed.id, tuple(sorted(records.values(), key=lambda record: record.site)))


def _apply_body(board: Board, record: BoardRecord) -> Board:
    """Return the board after a correctly signed record, by the rule for its kind. An invalid body raises an error."""
    if unreadable_study := find_other_version(record):
        validate_names(unreadable_study.name, unreadable_study.dataset, *unreadable_study.sites)
        require(board.federation.newest.find_card(record.site), "the proposer is no member")
        return replace(board, other_versions={**board.other_versions, record.digest: unreadable_study})
    if record.kind not in (Proposal.__name__, Change.__name__) and record.study in board.other_versions:
        return _note_answer(board, record)

    if record.kind == Report.__name__:
        return _apply_report(board, record)

    body_type, apply = _HANDLERS_BY_KIND[record.kind]
    if body_type in (Status, Stop):
        require(len(record.body) <= MAX_REASON_BYTES, "the reason is too long")
    return apply(board, record, decode(body_type, record.body))


def _note_answer(board: Board, record: BoardRecord) -> Board:
    """Apply a record about a study of another protocol version, using only the record's kind and its signer.

    The board cannot read such a study, but tracks who has consented and whether it has started, because it may have
    spent some of a site's privacy budget (STUDY-16).
    """
    unreadable_study = board.other_versions[record.study]
    if record.kind == Consent.__name__:
        unreadable_study = replace(
            unreadable_study, consented=tuple(sorted({*unreadable_study.consented, record.site}))
        )
    elif record.kind == Status.__name__:
        unreadable_study = replace(
            unreadable_study, with_status=tuple(sorted({*unreadable_study.with_status, record.site}))
        )
    elif record.kind == Report.__name__ and record.site in unreadable_study.consented:  # it frees the proposer's quota
        unreadable_study = replace(unreadable_study, reported=tuple(sorted({*unreadable_study.reported, record.site})))
    elif record.kind == Start.__name__ and record.site == unreadable_study.proposer:
        unreadable_study = replace(unreadable_study, is_started=True)
    elif record.kind == Stop.__name__ and record.site == unreadable_study.proposer:
        unreadable_study = replace(unreadable_study, is_stopped=True)

    if unreadable_study == board.other_versions[record.study]:
        return board
    return replace(board, other_versions={**board.other_versions, record.study: unreadable_study})


def _note_ignored_report(board: Board, record: BoardRecord, defect: ReportDefect) -> Board:
    """Note an ignored report at its study. There are few names and defects, so no flood can make this list long."""
    study = board.studies.get(record.study)
    if record.kind != Report.__name__ or study is None:
        return board

    card = study.proposed.version.find_card(record.site)
    ignored = IgnoredReport(STRANGER if card is None else card.name, defect)
    return _set_study(board, replace(study, ignored=study.ignored | {ignored}))


def _ignore(board: Board, defect: Defect, problem: str) -> Board:
    ignored = {**board.ignored, defect: board.ignored.get(defect, 0) + 1}
    printable = "".join(filter(str.isprintable, problem[:MAX_QUOTED]))
    return replace(board, ignored=ignored, last_problem=printable)


def _get_study(board: Board, study_id: bytes) -> BoardStudy:
    if study_id not in board.studies:
        raise DataError(f"the board has no study {study_id.hex()[:12]}")
    return board.studies[study_id]


def _set_study(board: Board, study: BoardStudy) -> Board:
    return replace(board, studies={**board.studies, study.proposed.id: study})


def _apply_proposal(board: Board, record: BoardRecord, proposal: Proposal) -> Board:
    proposed = read_proposal(board.federation, record)
    require(proposed.version == board.federation.newest, "the proposal is for an earlier version of the federation")
    _validate_name_and_open_count(board, proposed)
    if proposal.start is not None and proposal.start.study:
        _validate_origin(proposal, board.find_study(proposal.start.study))

    return _set_study(board, BoardStudy(proposed))


def _validate_name_and_open_count(board: Board, proposed: ProposedStudy) -> None:
    """Check that a proposal's name is free, and that its proposer has fewer than ``MAX_OPEN_PROPOSALS`` open ones."""
    name = proposed.proposal.name
    same_name_study = board.find_study(name)
    # Sites keep a study's results under its name, also those of an old protocol version.
    is_old_name = any(
        unreadable.is_old and unreadable.is_started and unreadable.name == name
        for unreadable in board.other_versions.values()
    )
    require(
        (same_name_study is None or same_name_study.cancellation) and not is_old_name,
        f"there is already a study {name}",
    )

    num_open = sum(
        study.is_open and study.proposed.record.site == proposed.record.site for study in board.studies.values()
    )
    require(num_open < MAX_OPEN_PROPOSALS, f"{proposed.proposer} already has {num_open} open proposals")


def _validate_origin(proposal: Proposal, earlier: BoardStudy | None) -> None:
    """Check that the named study has delivered the proposal's first model, with the same encoding (STUDY-19)."""
    require(
        earlier is not None
        and earlier.started is not None
        and earlier.proposed.proposal.rounds
        and find_reported_model(earlier.started, earlier.reports, earlier.statuses) == proposal.start_digest
        and is_same_model(proposal.genesis.model, earlier.proposed.proposal.genesis.model),
        "the sites of the earlier study have not reported this model",
    )


def _apply_fit(board: Board, record: BoardRecord, fit: FirstFit) -> Board:
    """Store how well the first model fits a site that would train. Each site says so once, before its consent."""
    study = _get_study(board, fit.study)
    site_name = study.proposed.version.get_card(record.site).name
    require(site_name in study.proposed.proposal.trainers, f"{site_name} would not train")
    require(study.is_open and site_name not in {*study.fits, *study.consents}, f"the fit of {site_name} is too late")
    require(fit.percent <= 100, "a fit is at most 100 %")
    return _set_study(board, replace(study, fits={**study.fits, site_name: Fit(fit.percent, fit.examples)}))


def _apply_consent(board: Board, record: BoardRecord, consent: Consent) -> Board:
    """Add a site's consent to an open study. Each site answers once, and no two sites may name the same node key."""
    study = _get_study(board, consent.study)
    read_consent(study.proposed, record)

    site_name = study.proposed.version.get_card(record.site).name
    require(study.is_open, f"the consent of {site_name} is too late")
    require(site_name not in study.consents and site_name not in study.statuses, f"{site_name} has already answered")

    used_node_keys = {
        key for other_record in study.consents.values() for key in decode_body(Consent, other_record).node_keys
    }
    require(used_node_keys.isdisjoint(consent.node_keys), f"{site_name} names the key of another site's node")
    return _set_study(board, replace(study, consents={**study.consents, site_name: record}))


def _apply_start(board: Board, record: BoardRecord, start: Start) -> Board:
    study = _get_study(board, start.study)
    started = read_start(study.proposed, record)
    for name in started.consents:
        require(name not in study.statuses, f"{name} has taken back its consent")
    return _set_study(board, replace(study, started=started))


def _apply_status(board: Board, record: BoardRecord, status: Status) -> Board:
    """Store a site's status in a study. Only the status ``running`` can be replaced, and only by a final one."""
    study = _get_study(board, status.study)
    site_name = study.proposed.version.get_card(record.site).name
    validate_text("the reason", status.reason)
    require(site_name in study.proposed.proposal.sites, f"{site_name} is not invited")

    # The proposer has signed a second Start, and the site has used that one. So it will never work in this one.
    is_of_other_start = study.started is not None and not study.started.is_subject_of(status)
    if is_of_other_start:
        status = Status(status.study, "withdrawn", f"it has used another Start that {study.proposed.proposer} signed")

    previous_status = study.statuses.get(site_name)
    is_final = status.state != "running"
    require(
        previous_status is None or (previous_status.state == "running" and is_final),
        f"{site_name} cannot change its status any more",
    )
    if status.state in ("running", "finished"):
        require(study.started and site_name in study.started.consents, f"the study has not started with {site_name}")

    # A status that names a Start is kept for the study's folder only beside that Start.
    is_kept = is_final and not is_of_other_start and (study.started is not None or status.start is None)
    final_records = (*study.final, record) if is_kept else study.final
    return _set_study(board, replace(study, statuses={**study.statuses, site_name: status}, final=final_records))


def _apply_stop(board: Board, record: BoardRecord, stop: Stop) -> Board:
    """Apply a proposer's Stop, which cancels an open study or stops a running one."""
    study = _get_study(board, stop.study)
    validate_text("the reason", stop.reason)
    require(record.site == study.proposed.record.site, "only its proposer can end a study")
    require(study.stop is None and (study.is_open or study.is_running), "the study has already ended")

    if study.started is None:
        return _set_study(board, replace(study, cancellation=stop.reason or f"{study.proposed.proposer} cancelled it"))

    # Otherwise a cancellation that was kept back could stop the study at any time, such as after its first results.
    require(stop.start == study.started.start.digest, "the stop was signed before this start, or for another one")
    return _set_study(board, replace(study, stop=stop, final=(*study.final, record)))


def _apply_report(board: Board, record: BoardRecord) -> Board:
    """Add a site's report to a started study. A second report, or one after the site's final status, is ignored."""
    study = _get_study(board, record.study)
    assert study.started is not None  # ``_require_expected`` has checked it
    report = read_report(study.started, record)

    site_name = study.proposed.version.get_card(record.site).name
    has_ended = site_name in study.statuses and study.statuses[site_name].state != "running"
    if site_name in study.reports or has_ended:
        raise IgnoredReportError("late")
    return _set_study(board, replace(study, reports={**study.reports, site_name: report}, final=(*study.final, record)))


def _apply_change(board: Board, record: BoardRecord, change: Change) -> Board:
    """Count approvals of the federation's next version, and switch to that version once they reach the quorum.

    Normally a record carries only its sender's approval. A record that carries a whole quorum takes effect at once;
    sites publish such records to restore a stored version on a board whose topic was replaced.
    """
    current_version = board.federation.newest
    validate_change(current_version, change)

    if not has_quorum(current_version, change):
        require(
            [approved.site for approved in change.approvals] == [record.site],
            "a member publishes only its own approval",
        )
        approvals = {**board.approvals, record.site: change}
        same_version_approvals = (
            approved.approvals[0] for _, approved in sorted(approvals.items()) if approved.version == change.version
        )
        change = Change(change.version, tuple(same_version_approvals))
        if not has_quorum(current_version, change):
            return replace(board, approvals=approvals)

    # The change has its quorum. Open proposals were made for the previous members, so they are cancelled.
    studies = {
        key: replace(study, cancellation="the members have changed") if study.is_open else study
        for key, study in board.studies.items()
    }
    federation = replace(board.federation, changes=(*board.federation.changes, change))
    return replace(board, federation=federation, studies=studies, approvals={}, charges=(), refusals={})


_HANDLERS_BY_KIND: dict[str, tuple[type[Any], Callable[[Board, BoardRecord, Any], Board]]] = {
    "Proposal": (Proposal, _apply_proposal),
    "FirstFit": (FirstFit, _apply_fit),
    "Consent": (Consent, _apply_consent),
    "Start": (Start, _apply_start),
    "Status": (Status, _apply_status),
    "Stop": (Stop, _apply_stop),
    "Change": (Change, _apply_change),
}
