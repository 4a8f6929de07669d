"""The records of the board, which site keys sign (STUDY-3)."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Literal, TypeVar

from flobc.errors import DataError, RemoteProtocolError
from flobc.protocol.encoding import U16, U32, U64, Digest, Key, Signable, Signature, decode, encode, find_end, tagged
from flobc.protocol.genesis import Genesis
from flobc.protocol.identity import Identity, verify_signature
from flobc.protocol.versions import PROTOCOL_VERSION, has_other_version
from flobc.studies.documents import require
from flobc.studies.federation import UNSIGNED, Change

MAX_RECORD_BYTES = 1_000_000
"""Kafka accepts messages of this size by default."""


@dataclass(frozen=True)
class BoardRecord(Signable):
    """An encoded ``body`` of the class ``kind``, which a site has signed for one federation."""

    federation: Digest
    site: Key
    kind: str
    body: bytes
    signature: Signature = UNSIGNED

    @cached_property
    def digest(self) -> bytes:
        """The digest of all that is signed. That of a proposal's record is the id of its study."""
        return hashlib.sha256(tagged("BoardRecord", self.covered)).digest()


@dataclass(frozen=True)
class _ProposalHead:
    """The fields before a proposal's genesis. They are the same in every protocol version."""

    version: Digest
    name: str
    purpose: str
    sites: tuple[str, ...]
    dataset: str
    rounds: U32
    min_sites: U16
    min_validators: U16
    deadline_s: U64
    seed: U64


@dataclass(frozen=True)
class Proposal(_ProposalHead):
    """All that would run at the invited sites.

    Attributes:
        version: The digest of the federation's version.
        sites: The names of the invited sites, sorted.
        min_sites: The fewest sites with which the study starts, and a round closes.
        min_validators: The fewest validators. Without it, the proposer could leave out all but its own.
        deadline_s: Until when sites answer, in seconds since 1970.
        seed: The seed of the first model.
        genesis: The genesis without members. Its salt is a nonce.
        files: The task's code by path, with the line ends of Unix.
        requirements: The lines of the code's requirements.
        schema: The content of the schema that the task names, or no bytes.
        sizes: The agreed numbers of examples, by site. Other sites only claim theirs (spec/WEIGHTS.md).
        known_to_differ: The sorted names of the sites whose low scores cost no trust (TRUST-25).
    """

    genesis: Genesis
    files: dict[str, bytes]
    requirements: tuple[str, ...] = ()
    schema: bytes = b""
    sizes: dict[str, U64] = field(default_factory=dict)
    known_to_differ: tuple[str, ...] = ()


@dataclass(frozen=True)
class Consent:
    """A site takes part with these keys. Its validator listens on its card's port plus ``slot``."""

    study: Digest
    trainer: Key
    validator: Key | None
    slot: U16

    @property
    def node_keys(self) -> tuple[bytes, ...]:
        """The keys of the site's nodes."""
        return (self.trainer,) if self.validator is None else (self.trainer, self.validator)


@dataclass(frozen=True)
class Start:
    """The consents with which the proposer starts the study, in ascending order of site key."""

    study: Digest
    consents: tuple[BoardRecord, ...]


@dataclass(frozen=True)
class Status:
    """What a site says about its part. Every state but ``running`` is final."""

    study: Digest
    state: Literal["running", "finished", "declined", "withdrawn", "failed"]
    reason: str = ""


RecordBody = Proposal | Consent | Start | Status | Change
Body = TypeVar("Body", bound=RecordBody)


def sign_record(identity: Identity, federation: bytes, body: RecordBody) -> BoardRecord:
    """Return the signed record. Equal arguments give equal bytes. **Raises** DataError if it is too large."""
    record = BoardRecord(federation, identity.public_key, type(body).__name__, encode(body))
    size = len(encode(record))
    require(
        size <= MAX_RECORD_BYTES, f"the {record.kind.lower()} has {size} bytes, but the limit is {MAX_RECORD_BYTES}"
    )
    return replace(record, signature=identity.sign(tagged("BoardRecord", record.digest)))


def verify_record(record: BoardRecord, federation: bytes) -> bool:
    """Return whether the record's site has signed it for this federation."""
    signed = tagged("BoardRecord", record.digest)
    return record.federation == federation and verify_signature(record.site, signed, record.signature)


@dataclass(frozen=True)
class OtherVersion:
    """What can be read of a proposal of another protocol version: the study's ``name``, and that ``version``."""

    name: str
    version: int

    def __str__(self) -> str:
        return f"it has protocol version {self.version}, but this release of FLoBC has version {PROTOCOL_VERSION}"


def find_other_version(record: BoardRecord) -> OtherVersion | None:
    """Return None unless the record is a proposal of another protocol version (STUDY-16)."""
    if record.kind != Proposal.__name__:
        return None
    try:
        end = find_end(_ProposalHead, record.body, 0)
    except RemoteProtocolError:
        return None
    version = record.body[end : end + 2]
    if not has_other_version(version):
        return None
    return OtherVersion(decode(_ProposalHead, record.body[:end]).name, int.from_bytes(version, "big"))


def decode_body(cls: type[Body], record: BoardRecord) -> Body:
    """Return a record's body. **Raises** DataError if it is no ``cls``."""
    require(record.kind == cls.__name__, f"another record stands in the place of a {cls.__name__.lower()}")
    require((other := find_other_version(record)) is None, str(other))
    try:
        return decode(cls, record.body)
    except RemoteProtocolError as error:
        raise DataError(f"the {cls.__name__.lower()} is malformed ({error})") from error
