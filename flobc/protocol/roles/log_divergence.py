"""How a node notices that it has read another log than the others, and that seals are split (CHAIN-55, CHAIN-56).

Theory of operation: a node that has missed one record computes other headers than its peers from then on. It may see
their readys and reject them, but often the round stops before any validator sends one. So a node does not rely on the
others. While no block comes, it reads the records of its last few blocks again, and compares the two
``Reading``s. They differ only if the broker has contradicted itself. So no validator and no replay can make a node
start again.

``Dissent`` collects the readys and seals that do not fit the node's state. If more than f validators have signed one,
the node checks at once instead of waiting. If its reading is then confirmed, it can only report what it sees: the
broker shows it another log than the others, or validators have sealed different headers.
"""

import hashlib
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from flobc.protocol.blocks import NO_DIGEST, compute_header_digest
from flobc.protocol.configuration import Configuration
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.consensus.state_machine import Step
from flobc.protocol.encoding import U64, Digest, Key, decode
from flobc.protocol.messages import Ready, Seal, get_record_type, is_garbage

CHECK_MARGIN_MS = 10_000
"""A round without all its trainers takes its timeout and a little more. The first check comes this much later."""
CHECKED_BLOCKS = 8
"""A check goes back to the closing record of this many blocks.

A certificate does not prove the log before it, because a whole quorum may have missed the same record. Ledgers then get
no block, so trainers stop within a few rounds.
"""
LONGEST_CHECK_DELAY_MS = 600_000
"""The time between checks doubles up to this, because a chain may also stand still for good reasons."""

_SEAL = get_record_type(Seal)
_READY = get_record_type(Ready)
_ROUND_RULES = ("ROUND-13", "ROUND-14", "ROUND-15")
"""A ready or seal that breaks one of these rules has the valid signature of a validator in force."""


@dataclass(frozen=True)
class Reading:
    """How far a node has read: the next offset, and a running digest over the records, valid or not, and offsets."""

    offset: int
    digest: bytes = NO_DIGEST


def advance_reading(reading: Reading, offset: int, record: bytes) -> Reading:
    """Return the reading after the record at this offset.

    The digest leaves out garbage records. They never change a state, and a reader merges them differently each time.
    """
    if is_garbage(record):
        return Reading(offset + 1, reading.digest)

    digest = hashlib.sha256(reading.digest + offset.to_bytes(8, "big"))
    digest.update(record)
    return Reading(offset + 1, digest.digest())


def get_check_delay_ms(state: ChainState, num_checks: int) -> int:
    """Return how long to wait for a block before the log is read again, after this many checks since the last block."""
    first_ms = state.params.sync.round_timeout_ms + CHECK_MARGIN_MS
    return min(first_ms << num_checks, max(first_ms, LONGEST_CHECK_DELAY_MS))


@dataclass(frozen=True)
class _Statement:
    """The fields with which both a ready and a seal begin. The rest of a ready can be long, and is not needed."""

    chain: Digest
    validator: Key
    height: U64
    header: Digest


_STATEMENT_END = 1 + 32 + 32 + 8 + 32


@dataclass(frozen=True)
class Dissent:
    """What validators have signed against a node's state since its newest block.

    Attributes:
        validators: Those that have signed a round that the node has not closed or locked in this form.
        seals: The header in each validator's rejected seal for the next block.
    """

    validators: tuple[bytes, ...] = ()
    seals: dict[bytes, bytes] = field(default_factory=dict)


def note_rejected(dissent: Dissent, step: Step) -> Dissent:
    """Return the dissent after the chain rejected a record. It is the same object if the record shows nothing new."""
    is_signed_statement = step.broken is not None and step.broken.rule in _ROUND_RULES
    if not is_signed_statement or step.record[0] not in (_READY, _SEAL):
        return dissent

    state = step.after
    statement = decode(_Statement, step.record[:_STATEMENT_END], start=1)
    is_seal = step.record[0] == _SEAL
    if not _contradicts(state, statement, is_seal=is_seal):
        return dissent

    if statement.validator not in dissent.validators:
        dissent = replace(dissent, validators=(*dissent.validators, statement.validator))
    if is_seal and statement.height == state.height + 1 and statement.validator not in dissent.seals:
        dissent = replace(dissent, seals={**dissent.seals, statement.validator: statement.header})
    return dissent


def _contradicts(state: ChainState, statement: _Statement, *, is_seal: bool) -> bool:
    """Return whether a rejected ready or seal contradicts the state, instead of being merely late or repeated."""
    closed = state.closed
    if statement.height <= state.height:
        return False
    if closed is None or statement.height > closed.height:  # this node has not closed the signed round
        return True

    if closed.locked is not None:
        return statement.header != compute_header_digest(closed.locked.header)

    # A seal presupposes a locked header, which this node lacks. A ready is a repetition if its validator has one.
    return is_seal or statement.validator not in closed.readys


def is_contradicted(state: ChainState, dissent: Dissent) -> bool:
    """Return whether an honest validator has signed a round that does not follow from this state (CHAIN-55)."""
    return len(dissent.validators) > state.faulty


@dataclass(frozen=True)
class SplitSeals:
    """Seals on different headers of one height, which keep its block from being certified (CHAIN-56).

    Attributes:
        height: That height.
        counts: How many validators have sealed each header, the most first.
        quorum: How many must seal the same one.
        is_final: Whether no header can get a quorum on any log. Otherwise only this log's locked header cannot.
    """

    height: int
    counts: tuple[int, ...]
    quorum: int
    is_final: bool


def judge_seals(
    configuration: Configuration, height: int, seals: Mapping[bytes, bytes], locked: bytes | None = None
) -> SplitSeals | None:
    """Return how the seals of a height are split, or None if its block can still be certified.

    Args:
        configuration: The configuration that certifies this height.
        height: The height of the seals.
        seals: The digest of the header that each validator has sealed, for those that have.
        locked: The digest of the header that the log has locked, if it is known.
    """
    quorum = configuration.quorum
    counts = Counter(seals.values())
    highest_count = max(counts.values(), default=0)
    num_unsealed = len(configuration.validators) - len(seals)

    # A header can still reach a quorum only with the validators that have not sealed yet.
    is_final = highest_count + num_unsealed < quorum
    is_locked_header_lost = locked is not None and counts[locked] + num_unsealed < quorum
    is_log_blocked = is_locked_header_lost and highest_count < quorum
    if not is_final and not is_log_blocked:
        return None

    return SplitSeals(height, tuple(sorted(counts.values(), reverse=True)), quorum, is_final)


def find_split_seals(state: ChainState, dissent: Dissent) -> SplitSeals | None:
    """Return how the seals of the next block are split, or None if it can still be certified (CHAIN-56)."""
    closed = state.closed
    if closed is None or closed.locked is None:
        return judge_seals(state.configuration, state.height + 1, dissent.seals)

    seals = dissent.seals | {key: seal.header for key, seal in closed.seals.items()}
    return judge_seals(state.configuration, closed.height, seals, compute_header_digest(closed.locked.header))
