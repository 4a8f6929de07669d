"""Messages between nodes: the records of the log and of the updates topic (WIRE-9..WIRE-12).

Every signed message names its chain and its sender. Its last field is the sender's signature over all other fields, so
the message is valid on one chain only and cannot be altered.
"""

import dataclasses
import enum
import functools
import hashlib
from collections.abc import Container
from typing import Any, ClassVar

from flobc.errors import RemoteProtocolError
from flobc.protocol.chain_metric import NO_METRIC
from flobc.protocol.configuration import Plan
from flobc.protocol.encoding import (
    I32,
    I64,
    U16,
    U32,
    U64,
    Digest,
    Key,
    Signable,
    Signature,
    decode,
    encode,
    tagged,
)
from flobc.protocol.identity import Identity, verify_signature
from flobc.protocol.parameter_fields import CodecName

NO_SIGNATURE = bytes(64)

# Where the fields are that every signed record has (WIRE-17).
_CHAIN = slice(1, 33)
_SENDER = slice(33, 65)
SHORTEST_SIGNED_BYTES = _SENDER.stop + len(NO_SIGNATURE)
SHORTEST_RECORD_BYTES = 45
"""The length of a chunk without a proof and without a payload. Each other valid record contains a signature."""


class Fault(enum.IntEnum):
    """An objective fault in an update's payload. Every honest validator finds the same fault (ROUND-8)."""

    NONE = 0
    BAD_LENGTH = 1
    BAD_ENCODING = 2
    NON_FINITE = 3
    OUT_OF_RANGE = 4
    NORM_MISMATCH = 5
    NORM_BOUND = 6
    BAD_KEYS = 7


class Treatment(enum.IntEnum):
    """What the aggregation rule did with an update (AGG-32)."""

    UNUSED = 0
    """The rule did not get the update, because it was not accepted or has the weight 0."""
    USED = 1
    SHORTENED = 2
    """The update was scaled down: by the limit for norms, by the backstop, or by the rule itself."""
    REWEIGHTED = 3
    """The update got a new weight, from its distance to the other updates or from a plug-in."""
    PER_COORDINATE = 4
    """The rule chose among the updates for each coordinate, so no single factor describes the update's part."""
    LEFT_OUT = 5
    """The update was too far from the other updates, or a plug-in gave it no weight."""
    TOO_LONG = 6
    """The update was left out before any distance was computed (AGG-31)."""
    UNDISCLOSED = 7
    """A plug-in got the update. The chain does not know what part the update has in the plug-in's result."""


class Status(enum.IntEnum):
    """Whether a trainer takes part, or why it does not (SYNC-21)."""

    PRESENT = 0
    OVERDUE = 1
    """It missed a deadline, and may still answer that it runs."""
    MISSING = 2
    """It missed a deadline, and has not returned."""
    STOPPED = 3
    FAILED = 4
    """Its service ended with an error, or its training gave no usable result."""
    BUDGET_SPENT = 5
    """One more update would exceed its privacy budget (PRIV-17)."""
    FINISHED = 6
    """Its own training loop, such as a script, has no steps left (SYNC-27)."""

    @property
    def is_absent(self) -> bool:
        """Whether no round waits for the trainer."""
        return self >= Status.MISSING

    @property
    def has_left(self) -> bool:
        """Whether the trainer itself has stated its absence."""
        return self >= Status.STOPPED


class Signed(Signable):
    """A message whose last field, ``signature``, covers all other fields.

    ``SENDER`` is the name of the field that contains the signer's public key.
    """

    SENDER: ClassVar[str]
    signature: bytes

    @property
    def sender(self) -> bytes:
        """The public key that must have signed this message."""
        key: bytes = getattr(self, self.SENDER)
        return key


@dataclasses.dataclass(frozen=True)
class MaskedFields:
    """What the header of a masked update adds: the digest of each validator's shares, and masked peaks (MASK-7)."""

    share_digests: tuple[Digest, ...]
    peaks: tuple[U64, ...]


@dataclasses.dataclass(frozen=True)
class UpdateHeader(Signed):
    """A trainer's signed description of one update (ROUND-2).

    The update is the difference between the trainer's new model and the certified model of ``base_height``.

    Attributes:
        k: The number of this update among the trainer's updates from the same base, from 0.
        num_examples: The number of examples that the trainer claims. No node can check it.
        norm: The norm of the decoded update in units of 2^-24 (AGG-8).
        payload_root: The Merkle root over the chunks.
        size_bytes: The total size of the chunks.
        updates: How many updates the trainer has published on this chain, including this one (PRIV-16).
        masking: None unless the chain has secure aggregation. Then ``norm`` is 0.
        loss: The mean training loss in 1e-6, if the chain publishes it and the task gives it (PRIV-20).
    """

    SENDER = "trainer"
    chain: Digest
    trainer: Key
    base_height: U64
    k: U16
    num_examples: U64
    codec: CodecName
    norm: U64
    payload_root: Digest
    num_chunks: U32
    size_bytes: U64
    updates: U32 = 1
    masking: MaskedFields | None = None
    loss: I64 | None = None
    signature: Signature = NO_SIGNATURE

    @functools.cached_property
    def update_id(self) -> bytes:
        """The result of :func:`compute_update_id`, cached on the header."""
        return hashlib.sha256(tagged(UpdateHeader.__name__, self.covered + NO_SIGNATURE)).digest()


@dataclasses.dataclass(frozen=True)
class UpdateChunk:
    """Chunk ``index`` of an update's payload (ROUND-4).

    Chunks are not signed. Instead, ``proof`` proves that the chunk belongs to the Merkle root in the signed header. A
    receiver can therefore reject a forged chunk at once.
    """

    update: Digest
    index: U32
    proof: tuple[Digest, ...]
    payload: bytes


@dataclasses.dataclass(frozen=True)
class Vote:
    """One validator's judgement of one update: a score in 1e-6 units, or an objective fault (ROUND-5).

    The score is 0 unless the chain scores each update alone.
    """

    update: Digest
    score: I32
    fault: Fault
    elapsed_ms: U32


@dataclasses.dataclass(frozen=True)
class BaseReport:
    """A validator's loss and metric for the model at ``height``, measured on its own shard, in 1e-6 units.

    ``metric`` is ``NO_METRIC`` if the shard does not define it.
    """

    height: U64
    loss: I64
    metric: I64


@dataclasses.dataclass(frozen=True)
class Verdict:
    """A vote without its update. Unless updates are scored alone, most votes of a validator have the same one."""

    score: I32
    fault: Fault
    elapsed_ms: U32


@dataclasses.dataclass(frozen=True)
class Ballot:
    """Votes on the list of updates with the digest ``update_list`` (ROUND-20).

    ``choices`` has one byte for each place of the list: the number of a verdict, counted from 1, or 0 for no vote.
    """

    update_list: Digest
    verdicts: tuple[Verdict, ...]
    choices: bytes

    def get_verdict(self, place: int) -> Verdict | None:
        """Return the verdict on the update at this place of the list, or None if there is none."""
        choice = self.choices[place] if place < len(self.choices) else 0
        return self.verdicts[choice - 1] if 0 < choice <= len(self.verdicts) else None


@dataclasses.dataclass(frozen=True)
class VoteBatch(Signed):
    """One validator's new votes and its report on the current model. ``headers`` lists updates that the log lacks."""

    SENDER = "validator"
    chain: Digest
    validator: Key
    report: BaseReport | None
    headers: tuple[UpdateHeader, ...]
    ballots: tuple[Ballot, ...]
    signature: Signature = NO_SIGNATURE


@dataclasses.dataclass(frozen=True)
class Timeout(Signed):
    """The validator's timer for ``step`` of the open round that makes block ``height`` has expired (ROUND-17)."""

    SENDER = "validator"
    chain: Digest
    validator: Key
    height: U64
    step: U32
    signature: Signature = NO_SIGNATURE


@dataclasses.dataclass(frozen=True)
class ScoringTimeout(Signed):
    """The validator no longer waits for the assessments of a pass, or for the seeds of a list (JOINT-5, MASK-11).

    ``subject`` is the digest of that pass or list, in the round that makes block ``height``.
    """

    SENDER = "validator"
    chain: Digest
    validator: Key
    height: U64
    subject: Digest
    signature: Signature = NO_SIGNATURE


@dataclasses.dataclass(frozen=True)
class Measurement:
    """What one validator measured on its shard in one pass of joint scoring (JOINT-3).

    Each loss is given as the bits of a finite IEEE 754 binary32.

    Attributes:
        parent: The loss of the newest certified model.
        model: The loss of the model that the block would get.
        scores: For each scored update, its cosine with the validator's reference, in 1e-6.
        novelties: The part of each score that known directions do not explain, or none if the validator lacks a
            public one. No decision depends on them.
        constant: The loss of a constant answer. Progress is measured from it (JOINT-7).
        metric: The chain's metric of ``model``, in 1e-6, or ``NO_METRIC``. No decision depends on it (ROUND-18).
        filled_losses: The losses of the parent and the model on the shard that common examples have filled, or none
            without such examples. The backstop prefers them to ``parent`` and ``model`` (JOINT-8).
    """

    parent: U32
    model: U32
    scores: tuple[I32, ...] = ()
    novelties: tuple[I32, ...] = ()
    constant: U32 = 0
    metric: I64 = NO_METRIC
    filled_losses: tuple[U32, ...] = ()


@dataclasses.dataclass(frozen=True)
class Assessment(Signed):
    """A validator's measurement for one pass of the round that makes block ``height`` (JOINT-4).

    ``subject`` is the digest of all that was measured, so the scores fit no other updates, order or model. ``report``
    is there if the log lacked it.
    """

    SENDER = "validator"
    chain: Digest
    validator: Key
    height: U64
    subject: Digest
    measurement: Measurement
    report: BaseReport | None = None
    signature: Signature = NO_SIGNATURE


@dataclasses.dataclass(frozen=True)
class OptimizerState:
    """The state of the server optimiser after ``steps`` steps (AGG-44).

    Each moment is stored like a model, and ``moments`` has their digests. Before the first step, there are none.
    ``residual`` is the digest of what the codec has left out of the chain's steps, if it keeps that (AGG-52).
    """

    steps: U64 = 0
    moments: tuple[Digest, ...] = ()
    residual: Digest | None = None

    @property
    def vectors(self) -> tuple[bytes, ...]:
        """The digests of the moments and of the residual."""
        return self.moments if self.residual is None else (*self.moments, self.residual)


@dataclasses.dataclass(frozen=True)
class RoundResult:
    """The parts of a block that follow from aggregating the round's updates (ROUND-13).

    ``rule`` names the rule that ran; it is empty if the round had no update to aggregate. ``shares`` and ``treatments``
    have one item for each accepted update of positive weight, in log order (AGG-32). ``model_step`` and ``rule_state``
    are as in a block's header.
    """

    model: Digest
    optimizer: OptimizerState = OptimizerState()
    rule: str = ""
    shares: tuple[U32, ...] = ()
    treatments: tuple[Treatment, ...] = ()
    model_step: Digest | None = None
    rule_state: tuple[Digest, ...] = ()


@dataclasses.dataclass(frozen=True)
class Ready(Signed):
    """The validator aggregated the closed round, and computed this result and this header (ROUND-13).

    A ready is not binding: the validator may send a few more with other results, and all of them count.
    """

    SENDER = "validator"
    chain: Digest
    validator: Key
    height: U64
    header: Digest
    result: RoundResult
    signature: Signature = NO_SIGNATURE


@dataclasses.dataclass(frozen=True)
class Seal(Signed):
    """A validator's signature on the header of block ``height``.

    A validator signs only one header per height (ROUND-15).

    A quorum of seals on the same header is a certificate.
    """

    SENDER = "validator"
    chain: Digest
    validator: Key
    height: U64
    header: Digest
    signature: Signature = NO_SIGNATURE


@dataclasses.dataclass(frozen=True)
class Approve(Signed):
    """A validator approves a plan, or withdraws its approval if ``plan`` is None (CHAIN-14).

    Only the validator's approval with the highest ``number`` counts, so an old one cannot be repeated.
    """

    SENDER = "validator"
    chain: Digest
    validator: Key
    number: U64
    plan: Plan | None
    signature: Signature = NO_SIGNATURE


@dataclasses.dataclass(frozen=True)
class RecoveryPiece(Signed):
    """Piece ``index`` of ``count`` of a round, for a log that has lost this round (CHAIN-21).

    ``height`` and ``header`` name the round by its locked header.
    """

    SENDER = "validator"
    chain: Digest
    validator: Key
    height: U64
    index: U16
    count: U16
    data: bytes
    header: Digest = bytes(32)
    signature: Signature = NO_SIGNATURE


@dataclasses.dataclass(frozen=True)
class ReconfigurationProof:
    """A certified header that changed the configuration, for a log that has lost this block (CHAIN-53).

    The header is encoded, so that a seal can be verified first. ``signatures`` has each seal's key and signature.
    """

    height: U64
    header: bytes
    signatures: bytes


@dataclasses.dataclass(frozen=True)
class Invitation(Signed):
    """The operator allows up to ``max_joins`` trainers to join before block ``expires_height``.

    To use the invitation, a trainer needs the secret key that belongs to ``invite_key``.
    """

    SENDER = "operator"
    chain: Digest
    operator: Key
    invite_key: Key
    max_joins: U32
    expires_height: U64
    signature: Signature = NO_SIGNATURE


@dataclasses.dataclass(frozen=True)
class Join(Signed):
    """A trainer asks for admission under a name (CHAIN-9, CHAIN-51).

    If the trainer has an invitation, ``countersignature`` is a signature by the invitation's key.
    """

    SENDER = "trainer"
    chain: Digest
    trainer: Key
    name: str
    invitation: Invitation | None
    countersignature: Signature = NO_SIGNATURE
    signature: Signature = NO_SIGNATURE


@dataclasses.dataclass(frozen=True)
class Presence(Signed):
    """A trainer leaves, or asks rounds to wait for it again (SYNC-22).

    ``height`` is that of the newest block that the trainer knows. ``number`` grows with each of its records, so that an
    old one cannot be replayed.
    """

    SENDER = "trainer"
    chain: Digest
    trainer: Key
    height: U64
    number: U64
    status: Status
    signature: Signature = NO_SIGNATURE


@dataclasses.dataclass(frozen=True)
class ReadingKey(Signed):
    """A validator announces the key with which it will read updates from the next block on (PRIV-6).

    ``number`` counts the validator's reading keys from 1, so that an old announcement cannot be repeated.
    """

    SENDER = "validator"
    chain: Digest
    validator: Key
    number: U32
    key: Key
    signature: Signature = NO_SIGNATURE


@dataclasses.dataclass(frozen=True)
class Forget(Signed):
    """A member asks the validators to forget the updates whose base is lower than ``before`` (PRIV-9).

    The request of a trainer concerns its own updates. The request of a validator concerns all updates, and takes effect
    when a quorum of validators has asked for the same.
    """

    SENDER = "member"
    chain: Digest
    member: Key
    before: U64
    signature: Signature = NO_SIGNATURE


@dataclasses.dataclass(frozen=True)
class Forgotten(Signed):
    """The validator has carried out all requests to forget updates up to ``number`` (PRIV-10).

    ``requests`` is their digest, because another log may give these numbers to other requests.
    """

    SENDER = "validator"
    chain: Digest
    validator: Key
    number: U32
    requests: Digest
    signature: Signature = NO_SIGNATURE


@dataclasses.dataclass(frozen=True)
class Grant(Signed):
    """A validator approves that the owner of the key ``auditor`` reads the updates of these blocks (PRIV-11)."""

    SENDER = "validator"
    chain: Digest
    validator: Key
    number: U32
    auditor: Key
    first: U64
    last: U64
    signature: Signature = NO_SIGNATURE


@dataclasses.dataclass(frozen=True)
class MaskingKey(Signed):
    """A trainer or validator announces the key with which its process takes part in secure aggregation (MASK-2).

    ``height`` is that of the newest block that it knows, so that an old record cannot be replayed. ``num_examples`` is
    a trainer's claim, from which its weight follows until it has an accepted update.
    """

    SENDER = "member"
    chain: Digest
    member: Key
    height: U64
    key: Key
    num_examples: U64
    signature: Signature = NO_SIGNATURE


@dataclasses.dataclass(frozen=True)
class Endorsement(Signed):
    """A validator agrees that round ``height`` opens the sum of this list of masked updates, and no other (MASK-9)."""

    SENDER = "validator"
    chain: Digest
    validator: Key
    height: U64
    list_digest: Digest
    signature: Signature = NO_SIGNATURE


@dataclasses.dataclass(frozen=True)
class SeedShares(Signed):
    """A validator's shares of the seeds that open a certified list's sum, with one item for each update (MASK-10)."""

    SENDER = "validator"
    chain: Digest
    validator: Key
    list_digest: Digest
    items: tuple[tuple[Digest, ...], ...]
    signature: Signature = NO_SIGNATURE


@dataclasses.dataclass(frozen=True)
class Evidence:
    """Two encoded records that one key signed although they conflict. An honest node never signs both (CHAIN-12)."""

    first: bytes
    second: bytes


LogRecord = (
    VoteBatch
    | Assessment
    | Timeout
    | ScoringTimeout
    | Ready
    | Seal
    | Join
    | Evidence
    | ReadingKey
    | Forget
    | Forgotten
    | Grant
    | Approve
    | RecoveryPiece
    | ReconfigurationProof
    | Presence
    | MaskingKey
    | Endorsement
    | SeedShares
)
Record = LogRecord | UpdateHeader | UpdateChunk
Announcement = Presence | MaskingKey
"""What a trainer says about its process. Validators keep it until the log has it."""
Request = Join | Forget | Grant | Announcement
"""Records that members send on the updates topic, because only validators write to the log."""

_TYPES: dict[int, type[Any]] = {
    1: VoteBatch,
    2: Timeout,
    3: Ready,
    4: Seal,
    5: Join,
    6: Evidence,
    7: ReadingKey,
    8: Forget,
    9: Forgotten,
    10: Grant,
    11: Assessment,
    12: Approve,
    13: RecoveryPiece,
    14: Presence,
    15: ScoringTimeout,
    16: UpdateHeader,
    17: UpdateChunk,
    18: MaskingKey,
    19: Endorsement,
    20: SeedShares,
    21: ReconfigurationProof,
}
_CODES = {cls: code for code, cls in _TYPES.items()}


def signing_bytes(message: Signed) -> bytes:
    """Return the bytes that a message's signature covers: its type tag and all fields but the signature (WIRE-9)."""
    return tagged(type(message).__name__, message.covered)


def sign[M: Signed](message: M, identity: Identity) -> M:
    """Return a copy of ``message`` signed by ``identity``."""
    signature = identity.sign(signing_bytes(message))
    return dataclasses.replace(message, signature=signature)  # type: ignore[type-var]


def verify_message(message: Signed) -> bool:
    """Return whether the sender's signature on this message is valid."""
    return verify_signature(message.sender, signing_bytes(message), message.signature)


@functools.lru_cache(maxsize=4096)
def verify_header(header: UpdateHeader) -> bool:
    """Return whether the trainer's signature on this header is valid.

    The result is cached, because every role in a process verifies each header several times.
    """
    return verify_message(header)


def compute_update_id(header: UpdateHeader) -> bytes:
    """Return the digest by which votes, blocks and proofs refer to an update (ROUND-2).

    The digest leaves out the signature, so that signing the same header again does not create a second update.
    """
    return header.update_id


def countersigning_bytes(chain: bytes, trainer: bytes, invite_key: bytes, name: str) -> bytes:
    """Return the bytes that an invitation's key signs in a ``Join``: the chain, the trainer, this key and the name."""
    return tagged("JoinByInvitation", chain + trainer + invite_key + name.encode())


def get_record_type(kind: type[Record]) -> int:
    """Return the type byte with which records of this message class start (WIRE-10)."""
    return _CODES[kind]


def encode_record(message: Record) -> bytes:
    """Return a message as a topic's record: one type byte, then the canonical encoding (WIRE-10)."""
    return encode(message, prefix=bytes([get_record_type(type(message))]))


def find_kind(data: bytes) -> type[Record] | None:
    """Return the message class that a record's first byte names, or None if there is none."""
    return _TYPES.get(data[0]) if data else None


def is_garbage(data: bytes) -> bool:
    """Return whether a record is too short or has no known type, so that it is invalid in any state (WIRE-17)."""
    return len(data) < SHORTEST_RECORD_BYTES or data[0] not in _TYPES


def get_chain(data: bytes) -> bytes:
    """Return the chain that a signed record names, without decoding it."""
    return data[_CHAIN]


def get_sender(data: bytes) -> bytes:
    """Return the key that a signed record names as its sender, without decoding it."""
    return data[_SENDER]


def get_chunk_update(data: bytes) -> bytes:
    """Return the id of the update that a chunk's record names, without decoding it."""
    return data[1:33]


def split_evidence(data: bytes) -> tuple[bytes, bytes]:
    """Return the two records in a record of evidence, without decoding it. Each follows its length, a ``U32``."""
    first_end = 5 + int.from_bytes(data[1:5], "big")
    return data[5:first_end], data[first_end + 4 :]


def verify_signed_record(data: bytes) -> bool:
    """Return whether a record of a signed kind ends with a valid signature of the sender that it names (WIRE-17)."""
    signature_start = len(data) - len(NO_SIGNATURE)
    signed_bytes = tagged(_TYPES[data[0]].__name__, data[1:signature_start])
    return verify_signature(get_sender(data), signed_bytes, data[signature_start:])


def read_signed[M: Signed](data: bytes, kind: type[M], chain: bytes, senders: Container[bytes]) -> M | None:
    """Return the message in a record if it has this kind and chain, and one of these keys has signed it.

    For all other records, return None without decoding them (WIRE-17).
    """
    is_wanted = find_kind(data) is kind and get_chain(data) == chain and get_sender(data) in senders
    if not is_wanted or not verify_signed_record(data):
        return None

    message = read_record(data)
    return message if isinstance(message, kind) else None


def decode_record(data: bytes) -> Record:
    """Decode a topic's record.

    Raises:
        RemoteProtocolError: The type is unknown, or the encoding is not canonical.
    """
    cls = find_kind(data)
    if cls is None:
        raise RemoteProtocolError("WIRE-10", expected="a known record type", actual=data[:1].hex() or "no bytes")
    message: Record = decode(cls, data, start=1)
    return message


def read_record(data: bytes) -> Record | None:
    """Decode a topic's record. Return None if it is invalid, because anyone can write invalid records to a topic."""
    try:
        return decode_record(data)
    except RemoteProtocolError:
        return None
