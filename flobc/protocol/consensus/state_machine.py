"""The state machine of the log: ``apply_record(state, bytes) -> state`` (CHAIN-10, CHAIN-11).

Theory of operation: each record of the log, in order, makes a new state from the previous one. A state is immutable
and has three parts: the newest certified block, the core state (trainers, trust, votes of the open round), and the
closed round that waits for its certificate. No clock, disk or randomness is involved, so every node that applies the
same records reaches the same state. An invalid record raises an error and changes nothing. A valid record advances the
position by one.

A round has up to four phases:

- *Open*: validators' votes and reports are collected. After each record the sync policy decides whether the round is
  over.
- *Scoring*, if the chain scores updates jointly: the round's updates are fixed, and validators assess them together.
  With secure aggregation, they first open the updates' sum, and then assess the model.
- *Closed*: the decisions are fixed, and so is the block except for the result of aggregating: the model, the state of
  the server optimiser and each update's share. Validators aggregate and publish their results. When a quorum agrees on
  one result, the header is *locked*.
- *Locked*: validators seal the header. A quorum of seals certifies the block, and the next round is open.

Votes for the next round count as soon as the current round closes. The seal that certifies a block may therefore close
the next round at once. The exception is a round that changes the configuration: until its block is certified, only
readys and seals count, because the old validators certify it while the next round belongs to the new ones.

:data:`TRANSITIONS` lists what each kind of record does. docs/concepts/how-it-works.md draws it.
"""

import enum
import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from flobc.errors import AuthenticationError, RemoteProtocolError
from flobc.protocol.blocks import Block, compute_header_digest
from flobc.protocol.certificates import add_if_reconfiguration
from flobc.protocol.consensus.access_grants import apply_grant
from flobc.protocol.consensus.authentication import authenticate, identify, use_allowance
from flobc.protocol.consensus.cohorts import apply_masking_key
from flobc.protocol.consensus.erasure import apply_forget, apply_forgotten
from flobc.protocol.consensus.joins_and_equivocation import apply_evidence, apply_join
from flobc.protocol.consensus.key_rotation import apply_reading_key
from flobc.protocol.consensus.log_recovery import apply_reconfiguration_proof, apply_recovery_piece
from flobc.protocol.consensus.presence import GRACE_STEP, apply_grace_timeout, apply_presence
from flobc.protocol.consensus.reconfiguration import apply_approve
from flobc.protocol.consensus.round_decisions import close_if_due
from flobc.protocol.consensus.scoring_phase import apply_assessment, apply_scoring_timeout
from flobc.protocol.consensus.state import ChainState, ClosedRound
from flobc.protocol.consensus.unmasking import apply_endorsement, apply_seed_shares
from flobc.protocol.consensus.voting import apply_vote_batch
from flobc.protocol.messages import (
    Approve,
    Assessment,
    Endorsement,
    Evidence,
    Forget,
    Forgotten,
    Grant,
    Join,
    MaskingKey,
    Presence,
    ReadingKey,
    Ready,
    ReconfigurationProof,
    RecoveryPiece,
    ScoringTimeout,
    Seal,
    SeedShares,
    Signed,
    Timeout,
    VoteBatch,
    decode_record,
    get_record_type,
    get_sender,
)
from flobc.protocol.sync_schemes import advance_step
from flobc.protocol.versions import require_rules

MAX_RECORD_BYTES = 256 * 1024
"""Longest log record (WIRE-11). A full batch of votes with all its headers takes about half of it."""

_RECOVERY_PIECE = get_record_type(RecoveryPiece)


def _get_closed(state: ChainState, height: int) -> ClosedRound:
    if state.closed is None or state.closed.height != height:
        waiting = "no closed round" if state.closed is None else f"height {state.closed.height}"
        raise RemoteProtocolError(
            "ROUND-13", expected=f"the height that waits for seals ({waiting})", actual=f"height {height}"
        )
    return state.closed


def apply_ready(state: ChainState, ready: Ready) -> ChainState:
    """Count the result that a validator computed.

    A quorum of equal results locks the header (ROUND-13, ROUND-14).

    Raises:
        RemoteProtocolError: The height is not that of the closed round, the header does not follow from the log and
            this result, a header is already locked, or the validator has already sent the same result.
    """
    closed_round = _get_closed(state, ready.height)
    if closed_round.is_ready(ready.validator, ready.result):
        raise RemoteProtocolError("ROUND-13", expected="a new result", actual="the same ready again")
    if closed_round.locked is not None:
        raise RemoteProtocolError("ROUND-14", expected="a header not yet locked", actual="a locked one")

    # This comes last, because it hashes all decisions.
    proposal = closed_round.build_proposal(ready.result)
    if compute_header_digest(proposal.header) != ready.header:
        raise RemoteProtocolError(
            "ROUND-13", expected="the header that the log and this result determine", actual=ready.header.hex()[:12]
        )

    # A validator's earlier readys stay. If this one replaced them, a copy of an old one could undo a correction.
    readys = {**closed_round.readys, ready.validator: (*closed_round.readys.get(ready.validator, ()), proposal)}
    num_agreeing = sum(other.header == proposal.header for others in readys.values() for other in others)
    locked = proposal if num_agreeing >= state.quorum else None
    return replace(state, closed=replace(closed_round, readys=readys, locked=locked))


def apply_seal(state: ChainState, seal: Seal) -> ChainState:
    """Count a seal on the locked header. A quorum of seals certifies the block (ROUND-15, ROUND-16).

    Raises:
        RemoteProtocolError: The seal has another height, it signs another header than the locked one, or the validator
            has already sealed this block.
    """
    closed_round = _get_closed(state, seal.height)
    if closed_round.locked is None:
        raise RemoteProtocolError(
            "ROUND-15", expected="a seal after a quorum of readys", actual="a header not yet locked"
        )
    header = closed_round.locked.header
    if seal.header != compute_header_digest(header):
        raise RemoteProtocolError("ROUND-15", expected="the locked header", actual=seal.header.hex()[:12])
    if seal.validator in closed_round.seals:
        raise RemoteProtocolError("ROUND-15", expected="one seal per validator and height", actual="a second one")

    seals = {**closed_round.seals, seal.validator: seal}
    if len(seals) < state.quorum:
        return replace(state, closed=replace(closed_round, seals=seals))

    certificate = tuple(seals[validator] for validator in sorted(seals))
    head = Block(header, certificate, closed_round.locked.body)
    return replace(
        state,
        head=head,
        closed=None,
        configuration=header.next_configuration or state.configuration,
        reconfigurations=add_if_reconfiguration(state.reconfigurations, head.certified_header),
    )


def compute_log_digest(previous: bytes, record: bytes) -> bytes:
    """Return the running digest over all valid records (CHAIN-11)."""
    return hashlib.sha256(previous + hashlib.sha256(record).digest()).digest()


def apply_record(state: ChainState, data: bytes) -> ChainState:
    """Return the state that results from applying one record of the log to ``state``.

    Args:
        state: The state after all earlier records. It is not changed.
        data: The record as it stands in the log. It can be any bytes.

    Raises:
        RemoteProtocolError: The record is invalid or changes nothing (CHAIN-11). The error names the broken rule.
    """
    if len(data) > MAX_RECORD_BYTES:
        raise AuthenticationError("WIRE-11", expected=f"at most {MAX_RECORD_BYTES} bytes", actual=f"{len(data)} bytes")
    kind = identify(data, "log")
    authenticate(state, kind, data)
    used_allowances = use_allowance(state, kind, get_sender(data))

    record = decode_record(data)
    if isinstance(record, RecoveryPiece | ReconfigurationProof):
        # These are no part of any round, and a recovered round has its own position and log digest.
        return TRANSITIONS[type(record)].apply(state, record)
    if state.is_reconfiguring and not isinstance(record, Ready | Seal):
        raise RemoteProtocolError(
            "CHAIN-16", expected="a ready or a seal while the configuration changes", actual="another record"
        )

    next_state = TRANSITIONS[type(record)].apply(state, record)

    # The record is counted before the round can close, because the header names the position of its closing record.
    core = replace(
        next_state.core,
        position=state.core.position + 1,
        log_digest=compute_log_digest(state.core.log_digest, data),
    )
    # Any record shows that an absent validator is back, so passes wait for it again (JOINT-5).
    if isinstance(record, Signed) and record.sender in core.absent:
        core = replace(core, absent=tuple(key for key in core.absent if key != record.sender))

    next_state = close_if_due(replace(next_state, core=core, used_allowances=used_allowances))
    has_closed_round = next_state.core.height > state.core.height
    return replace(next_state, used_allowances={}) if has_closed_round else next_state


@dataclass(frozen=True)
class Step:
    """One record of the log, with the states before and after it.

    Attributes:
        record: The record's bytes.
        before: The state to which it was applied.
        after: The resulting state, which is ``before`` if the record was rejected.
        broken: Why the record was rejected, or None if it is valid.
    """

    record: bytes
    before: ChainState
    after: ChainState
    broken: RemoteProtocolError | None = None

    @property
    def is_recovery(self) -> bool:
        """Whether this record made the log continue from a later round, without the blocks before it (CHAIN-21)."""
        return self.broken is None and self.record[0] == _RECOVERY_PIECE and self.after.core is not self.before.core

    @property
    def committed(self) -> Block | None:
        """The block that this record certified, or None."""
        return self.after.head if self.after.height > self.before.height and not self.is_recovery else None

    @property
    def closed(self) -> ClosedRound | None:
        """The round that this record closed, or None.

        The seal that certifies a block also closes the next round if all votes of the next round have already arrived.
        """
        closed = self.after.closed
        before = self.before.closed
        was_closed = closed is not None and before is not None and before.height == closed.height
        return None if was_closed and not self.is_recovery else closed


def take_record(state: ChainState, data: bytes) -> Step:
    """Apply one record and return the step. A rejected record leaves the state unchanged and does not raise."""
    try:
        return Step(data, state, apply_record(state, data))
    except RemoteProtocolError as error:
        return Step(data, state, state, error.with_traceback(None))


def fold_log(state: ChainState, records: Iterable[bytes]) -> Iterator[Step]:
    """Apply the records of a log one after the other and yield each step.

    Raises:
        OldVersionError: The chain has the rules of an earlier protocol version.
    """
    require_rules(state.genesis.version, "replay its log")
    for record in records:
        step = take_record(state, record)
        state = step.after
        yield step


def apply_timeout(state: ChainState, timeout: Timeout) -> ChainState:
    """Count a validator's expired timer (ROUND-17).

    When the timers of a quorum have expired, the open round advances by one step. So no single validator can end a
    round early.

    Raises:
        RemoteProtocolError: The timeout is not for the current step of the open round, or the validator is muted or has
            been counted before.
    """
    if timeout.step == GRACE_STEP:
        return apply_grace_timeout(state, timeout)

    core = state.core
    is_for_open_round = state.is_open and timeout.height == core.height + 1
    if not is_for_open_round or timeout.step != core.step:
        open_round = f"height {core.height + 1}, step {core.step}" if state.is_open else "none open"
        raise RemoteProtocolError(
            "ROUND-17",
            expected=f"the open round ({open_round})",
            actual=f"height {timeout.height}, step {timeout.step}",
        )
    if timeout.validator in core.timeouts or timeout.validator in core.muted:
        raise RemoteProtocolError("ROUND-17", expected="one timeout per validator and step", actual="a second one")

    timeouts = tuple(sorted((*core.timeouts, timeout.validator)))
    if len(timeouts) < state.quorum:
        return replace(state, core=replace(core, timeouts=timeouts))

    view = advance_step(state.params.sync, state.round_view)
    core = replace(
        core,
        step=view.step,
        had_enough_at_step=view.had_enough_at_step,
        finished_at_step=view.finished_at_step,
        timeouts=(),
    )
    return replace(state, core=core)


class Phase(enum.Enum):
    """The phase of the round that makes the next block."""

    OPEN = "open"
    SCORING = "scoring"
    CLOSED = "closed"
    LOCKED = "locked"


@dataclass(frozen=True)
class Transition:
    """What one kind of record does: the function that applies it, and the phase changes that it can cause."""

    apply: Callable[[ChainState, Any], ChainState]
    moves: tuple[tuple[Phase, Phase], ...] = ()


_FROM_OPEN = ((Phase.OPEN, Phase.SCORING), (Phase.OPEN, Phase.CLOSED))

TRANSITIONS: Mapping[type[Any], Transition] = {
    VoteBatch: Transition(apply_vote_batch, _FROM_OPEN),
    Timeout: Transition(apply_timeout, _FROM_OPEN),
    ScoringTimeout: Transition(apply_scoring_timeout, ((Phase.SCORING, Phase.CLOSED),)),
    Assessment: Transition(apply_assessment, ((Phase.SCORING, Phase.CLOSED),)),
    Ready: Transition(apply_ready, ((Phase.CLOSED, Phase.LOCKED),)),
    Seal: Transition(apply_seal, tuple((Phase.LOCKED, to) for to in (Phase.OPEN, Phase.SCORING, Phase.CLOSED))),
    Join: Transition(apply_join),
    Presence: Transition(apply_presence, _FROM_OPEN),
    Evidence: Transition(apply_evidence, ((Phase.SCORING, Phase.CLOSED),)),
    ReadingKey: Transition(apply_reading_key),
    Forget: Transition(apply_forget),
    Forgotten: Transition(apply_forgotten),
    Grant: Transition(apply_grant),
    Approve: Transition(apply_approve, ((Phase.OPEN, Phase.CLOSED),)),
    RecoveryPiece: Transition(apply_recovery_piece, ((Phase.OPEN, Phase.CLOSED),)),
    ReconfigurationProof: Transition(apply_reconfiguration_proof),
    MaskingKey: Transition(apply_masking_key, _FROM_OPEN),
    Endorsement: Transition(apply_endorsement),
    SeedShares: Transition(apply_seed_shares, ((Phase.SCORING, Phase.CLOSED),)),
}
"""What each kind of record in the log does. A record can also leave the phase unchanged."""
