"""Who may send each record, and the checks that come before decoding it (WIRE-17, ROUND-27).

Theory of operation: any client of Kafka can write any bytes, and decoding them costs far more than sending them.
Every signed record begins with its type, its chain and its sender, and ends with its signature. So ``authenticate``
reads these at fixed offsets, and compares them with :data:`SENDING_RULES`. Only a record that passes costs a signature
check, and only a record with a valid signature is decoded.

Members are limited too. Most kinds of records are valid only once for each validator, step or update. The others have
an *allowance* for each round. Only valid records use it up, so neither a forgery nor a copy can.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Literal

from flobc.errors import AuthenticationError, RemoteProtocolError
from flobc.protocol.consensus.joins_and_equivocation import count_free_places
from flobc.protocol.consensus.log_recovery import may_send_pieces
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.messages import (
    SHORTEST_SIGNED_BYTES,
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
    Record,
    RecoveryPiece,
    ScoringTimeout,
    Seal,
    SeedShares,
    Timeout,
    UpdateChunk,
    UpdateHeader,
    VoteBatch,
    find_kind,
    get_chain,
    get_sender,
    split_evidence,
    verify_signed_record,
)
from flobc.protocol.params import MAX_MASKING_VALIDATORS

TopicName = Literal["log", "updates"]

SHORT_RECORD_BYTES = 512
"""Limit for the kinds of records that have no list. The longest of them, a Join with an invitation, has 450 bytes."""
SMALL_ALLOWANCE = 4
"""For records of which an honest member sends one in a round, and another one after a restart."""
LARGE_ALLOWANCE = 16
"""For records that an honest member may need several times while a round is stuck, and people try to repair it."""


@dataclass(frozen=True)
class Senders:
    """The keys that may sign a kind of record: the rule that says so, their description, and the test for a key."""

    rule: str
    description: str
    include: Callable[[ChainState, bytes], bool]


def _is_validator(state: ChainState, key: bytes) -> bool:
    return key in state.validators


def _is_validator_or_incoming(state: ChainState, key: bytes) -> bool:
    return key in state.validators or key in state.incoming


def _is_trainer(state: ChainState, key: bytes) -> bool:
    return key in state.core.trainers


def _is_member(state: ChainState, key: bytes) -> bool:
    return key in state.core.trainers or key in state.validators


def _is_or_was_member(state: ChainState, key: bytes) -> bool:
    return _is_member(state, key) or key in state.core.removed


def _may_join(state: ChainState, key: bytes) -> bool:
    has_room = state.params.admission.mode != "allowlist" and count_free_places(state) > 0
    return has_room and not _is_or_was_member(state, key) and key not in state.incoming


_VALIDATORS = Senders("ROUND-1", "a validator in force", _is_validator)
_ALL_VALIDATORS = Senders("ROUND-1", "a validator in force or incoming", _is_validator_or_incoming)
_RESTORERS = Senders("ROUND-1", "a validator in force or of a proved configuration", may_send_pieces)
_NEWCOMERS = Senders("CHAIN-9", "a new key, for which the chain has a free place in this round", _may_join)


@dataclass(frozen=True)
class SendingRule:
    """Where one kind of record belongs, who signs it, and how much of it they may send.

    Attributes:
        topics: The topics on which nodes read it.
        senders: The keys that may sign it, or None if it has no signature of its own.
        is_short: Whether it has at most ``SHORT_RECORD_BYTES``.
        allowance: How many valid ones the log takes from a sender in one round, or None if other rules limit them.
    """

    topics: tuple[TopicName, ...]
    senders: Senders | None
    is_short: bool = True
    allowance: int | None = None


_LOG: tuple[TopicName, ...] = ("log",)
_UPDATES: tuple[TopicName, ...] = ("updates",)
_BOTH = _LOG + _UPDATES

SENDING_RULES: Mapping[type[Any], SendingRule] = {
    VoteBatch: SendingRule(_LOG, _VALIDATORS, is_short=False),
    Timeout: SendingRule(_LOG, _VALIDATORS),
    ScoringTimeout: SendingRule(_LOG, _VALIDATORS),
    Assessment: SendingRule(_LOG, _VALIDATORS, is_short=False),
    Ready: SendingRule(_LOG, _VALIDATORS, is_short=False, allowance=SMALL_ALLOWANCE),
    Seal: SendingRule(_LOG, _VALIDATORS),
    Endorsement: SendingRule(_LOG, _VALIDATORS),
    SeedShares: SendingRule(_LOG, _VALIDATORS, is_short=False),
    Forgotten: SendingRule(_LOG, _VALIDATORS, allowance=LARGE_ALLOWANCE),
    ReadingKey: SendingRule(_LOG, _ALL_VALIDATORS),
    Approve: SendingRule(_LOG, _ALL_VALIDATORS, is_short=False, allowance=LARGE_ALLOWANCE),
    RecoveryPiece: SendingRule(_LOG, _RESTORERS, is_short=False),
    ReconfigurationProof: SendingRule(_LOG, senders=None, is_short=False),
    Evidence: SendingRule(_LOG, senders=None, is_short=False),
    Join: SendingRule(_BOTH, _NEWCOMERS),
    Presence: SendingRule(_BOTH, Senders("SYNC-22", "a trainer", _is_trainer), allowance=LARGE_ALLOWANCE),
    MaskingKey: SendingRule(_BOTH, Senders("MASK-2", "a member", _is_member), allowance=SMALL_ALLOWANCE),
    Forget: SendingRule(_BOTH, Senders("PRIV-9", "a member", _is_or_was_member), allowance=SMALL_ALLOWANCE),
    Grant: SendingRule(_BOTH, _VALIDATORS, allowance=SMALL_ALLOWANCE),
    UpdateHeader: SendingRule(_UPDATES, Senders("ROUND-1", "a trainer", _is_trainer)),
    UpdateChunk: SendingRule(_UPDATES, senders=None, is_short=False),
}


def identify(data: bytes, topic: TopicName) -> type[Record]:
    """Return the kind of a record from its first byte.

    Raises:
        AuthenticationError: No such kind exists, or it belongs to the other topic.
    """
    kind = find_kind(data)
    if kind is None:
        raise AuthenticationError("WIRE-10", expected="a known record type", actual=data[:1].hex() or "no bytes")
    if topic not in SENDING_RULES[kind].topics:
        raise AuthenticationError("WIRE-12", expected=f"a record of the topic {topic}", actual=kind.__name__)
    return kind


def authenticate(state: ChainState, kind: type[Record], data: bytes) -> None:
    """Check that a key that may send this record has signed it. Nothing is decoded (WIRE-17).

    Evidence is authentic if its two records are. A chunk and a ReconfigurationProof pass: decoding them only splits
    their bytes, and their proofs are checked next.

    Args:
        state: The state that says who is a member.
        kind: The result of ``identify``.
        data: The record as it stands in the topic.

    Raises:
        AuthenticationError: The length, the chain, the sender or the signature is wrong.
    """
    if kind is Evidence:
        _authenticate_evidence(state, data)

    rule = SENDING_RULES[kind]
    if rule.senders is None:
        return

    if len(data) < SHORTEST_SIGNED_BYTES:
        raise AuthenticationError("WIRE-3", expected="a chain, a sender and a signature", actual=f"{len(data)} bytes")
    if rule.is_short and len(data) > SHORT_RECORD_BYTES + _count_masking_bytes(state, kind):
        raise AuthenticationError("WIRE-11", expected=f"a shorter {kind.__name__}", actual=f"{len(data)} bytes")

    chain = get_chain(data)
    if chain != state.chain:
        raise AuthenticationError("WIRE-9", expected=f"chain {state.chain.hex()[:12]}", actual=chain.hex()[:12])

    sender = get_sender(data)
    if not rule.senders.include(state, sender):
        raise AuthenticationError(rule.senders.rule, expected=rule.senders.description, actual=sender.hex()[:12])
    if not verify_signed_record(data):
        expected = f"a signature of {sender.hex()[:12]}"
        raise AuthenticationError("WIRE-9", expected, actual="an invalid one", claimed_sender=sender)


def _count_masking_bytes(state: ChainState, kind: type[Record]) -> int:
    """Return by how many bytes secure aggregation can lengthen a record of this kind (MASK-7)."""
    cohort = state.core.cohort
    if kind is not UpdateHeader or cohort is None:
        return 0

    digests_bytes = 32 * MAX_MASKING_VALIDATORS
    peaks_bytes = 8 * len(cohort.exponents)
    return digests_bytes + peaks_bytes


def _authenticate_evidence(state: ChainState, data: bytes) -> None:
    """Check that each of the two records in an Evidence is an authentic update header or seal (CHAIN-12)."""
    for record in split_evidence(data):
        kind = find_kind(record)
        if kind is None or kind not in (UpdateHeader, Seal):
            raise AuthenticationError("CHAIN-12", expected="two update headers or two seals", actual="other records")

        try:
            authenticate(state, kind, record)
        except AuthenticationError as error:
            raise AuthenticationError(
                "CHAIN-12", error.expected, error.actual, claimed_sender=error.claimed_sender
            ) from error


def has_allowance(state: ChainState, kind: type[Record], sender: bytes) -> bool:
    """Return whether the log takes another record of this kind from a sender before the next round closes."""
    allowance = SENDING_RULES[kind].allowance
    return allowance is None or state.used_allowances.get((kind, sender), 0) < allowance


def use_allowance(state: ChainState, kind: type[Record], sender: bytes) -> Mapping[tuple[type[Any], bytes], int]:
    """Return the state's ``used_allowances`` with one more record of this kind from a sender (ROUND-27).

    Raises:
        RemoteProtocolError: The sender has used up its allowance.
    """
    allowance = SENDING_RULES[kind].allowance
    if allowance is None:
        return state.used_allowances

    if not has_allowance(state, kind, sender):
        expected = f"at most {allowance} records of the kind {kind.__name__} from one sender in a round"
        raise RemoteProtocolError("ROUND-27", expected, actual="one more")

    num_used = state.used_allowances.get((kind, sender), 0)
    return {**state.used_allowances, (kind, sender): num_used + 1}
