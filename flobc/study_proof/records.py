"""The records of the board, which site keys sign (STUDY-3)."""

import hashlib
import json
import re
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Literal

from flobc.errors import DataError, RemoteProtocolError
from flobc.old_formats.layouts import decode_stored
from flobc.protocol.encoding import U16, U32, U64, Digest, Key, Signable, Signature, decode, encode, find_end, tagged
from flobc.protocol.genesis import Genesis
from flobc.protocol.identity import Identity, verify_signature
from flobc.protocol.versions import (
    PAGE_FORMAT,
    PROTOCOL_VERSION,
    describe_protocol,
    has_other_version,
    is_current_protocol,
    is_readable,
    is_unknown,
    require_current_protocol,
)
from flobc.study_proof.documents import require
from flobc.study_proof.federation import UNSIGNED, Change
from flobc.version import __version__

MAX_RECORD_BYTES = 1_000_000
"""Kafka accepts messages of this size by default."""

SOFTWARE = f"{__version__}+page.{PAGE_FORMAT}"
"""What a site states in a Report: its release, with the page format as a suffix."""
_PAGE_SUFFIX = re.compile(r"\+page\.([0-9]+)$")

Kind = Literal["description", "training", "validation"]
Gap = Literal["", "privacy", "task", "failure"]
"""Why a report has no statistics: they would have no noise, the task shows no test examples, or measuring failed."""


@dataclass(frozen=True)
class BoardRecord(Signable):
    """An encoded ``body`` of the class ``kind``, which a site has signed for one federation.

    The kind is the version of the body's format: another layout needs another kind. Only a Proposal, and a Status,
    Stop or Report after its first field, follow the protocol version of their study (STUDY-16).
    """

    federation: Digest
    site: Key
    kind: str
    body: bytes
    signature: Signature = UNSIGNED

    @cached_property
    def digest(self) -> bytes:
        """The digest of all that is signed. That of a proposal's record is the id of its study."""
        return hashlib.sha256(tagged("BoardRecord", self.covered)).digest()

    @property
    def study(self) -> bytes:
        """The study that a Consent, Start, Status, Stop or Report names, even if the rest of it is malformed."""
        return self.body[: len(self.digest)]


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
class EarlierModel:
    """The model from which a study starts. The genesis has its digest (STUDY-19).

    Attributes:
        study: The name of the federation's study that delivered it, or an empty text.
        vector: Its coordinates as little-endian float32, or no bytes if they do not fit into a record.
    """

    study: str
    vector: bytes


@dataclass(frozen=True)
class Proposal(_ProposalHead):
    """All that would run at the invited sites.

    Attributes:
        version: The digest of the federation's version.
        sites: The names of the invited sites, sorted.
        rounds: With 0, there is no chain. The sites only describe their data, and measure the model ``start``.
        min_sites: The fewest sites with which the study starts, and whose updates make a step.
        min_validators: The fewest validators. Without it, the proposer could leave out all but its own.
        deadline_s: Until when sites answer, in seconds since 1970.
        seed: The seed of the first model.
        genesis: The genesis without members. Its salt is a nonce.
        files: The task's code by path, with Unix line endings.
        requirements: The lines of the code's requirements.
        schema: The content of the schema that the task names, or no bytes.
        sizes: The agreed numbers of examples, by site. Other sites only claim theirs (spec/WEIGHTS.md).
        known_to_differ: The sorted names of the sites whose low scores cost no trust (TRUST-25).
        held_out: The sorted names of the sites that neither train nor validate, and only measure the result.
        series: The common name of studies that each hold out another site, or an empty text.
        compare_alone: Whether each site also trains alone, and reports that model too.
        keep_updates: Whether validators keep the updates after the study, for an auditor.
        common_examples: The file of the common examples whose digest the genesis has, or no bytes (STUDY-29).
        first_model: The first model as little-endian float32, unless it is an earlier one or does not fit (STUDY-34).
        first_model_sketch: The sketch of a first model that does not fit.
        computed_tensors: The vector with the model's computed tensors, if it has any and they fit.
    """

    genesis: Genesis
    files: dict[str, bytes]
    requirements: tuple[str, ...] = ()
    schema: bytes = b""
    sizes: dict[str, U64] = field(default_factory=dict)
    known_to_differ: tuple[str, ...] = ()
    start: EarlierModel | None = None
    held_out: tuple[str, ...] = ()
    series: str = ""
    compare_alone: bool = False
    keep_updates: bool = False
    common_examples: bytes = b""
    first_model: bytes = b""
    first_model_sketch: bytes = b""
    computed_tensors: bytes = b""

    @property
    def kind(self) -> Kind:
        """What the study does."""
        if self.rounds:
            return "training"
        return "description" if self.start is None else "validation"

    @property
    def trainers(self) -> tuple[str, ...]:
        """The invited sites that would train."""
        if not self.rounds:
            return ()
        return tuple(name for name in self.sites if name not in self.held_out)

    @property
    def start_digest(self) -> bytes | None:
        """The digest of the earlier model, if there is one."""
        return None if self.start is None else self.genesis.initial_model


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
class FirstFit:
    """How well the study's first model fits a site's data, in coarse numbers. It precedes the Consent (STUDY-35)."""

    study: Digest
    percent: U16
    examples: U16


@dataclass(frozen=True)
class Start:
    """The consents with which the proposer starts the study, in ascending order of site key."""

    study: Digest
    consents: tuple[BoardRecord, ...]


@dataclass(frozen=True)
class Status:
    """What a site says about its part. Every state but ``running`` is final.

    Once the site has used its consent, ``start`` is the id of that Start (STUDY-30).
    """

    study: Digest
    state: Literal["running", "finished", "declined", "withdrawn", "failed"]
    reason: str = ""
    start: Digest | None = None


@dataclass(frozen=True)
class Stop:
    """The proposer ends a study without a result. Only with the id of its ``start`` does this end a started one."""

    study: Digest
    reason: str
    start: Digest | None = None


@dataclass(frozen=True)
class Report:
    """What a site has measured on its own data. The signature proves who states this, and not that it is true.

    Attributes:
        model: The digest of the measured model, or None if the study only describes the data.
        software: The site's FLoBC release and its page format, as in ``SOFTWARE``.
        is_external: Whether the site had no part in the model, and so measured all of its rows.
        may_have_trained: Whether some of the measured rows may have trained or chosen the model.
        has_changed_data: Whether the data set was changed during the training.
        recomputed: How many of the chain's models the site has computed again from their updates.
        figures: ``SiteFigures`` as ``format_figures`` writes them, or an empty text if there is a ``gap``.
        start: The id of the Start for which the site has used its consent (STUDY-30).
    """

    study: Digest
    model: Digest | None
    software: str
    is_external: bool
    may_have_trained: bool
    has_changed_data: bool
    recomputed: U32
    gap: Gap
    figures: str
    start: Digest | None = None

    @property
    def release(self) -> str:
        """The site's FLoBC release."""
        return _PAGE_SUFFIX.sub("", self.software)

    @property
    def page_format(self) -> int:
        """The format of the results page that this release writes. Release 1.0.0 states none, and has format 1."""
        match = _PAGE_SUFFIX.search(self.software)
        return int(match[1]) if match else 1


@dataclass(frozen=True)
class Heartbeat:
    """A site runs the release ``software`` with the version ``protocol``, and has ``heard`` these nonces (STUDY-24).

    Heartbeats have their own topic. ``time_s`` only orders those of one site.
    """

    nonce: Digest
    time_s: U64
    software: str
    heard: tuple[Digest, ...]
    protocol: U16 = PROTOCOL_VERSION


RecordBody = Proposal | FirstFit | Consent | Start | Status | Stop | Report | Change | Heartbeat


def format_figures(data: object) -> str:
    """Return JSON data in the one layout that is signed, so that a file can show it in a more readable one."""
    return json.dumps(data, separators=(",", ":"), ensure_ascii=False)


def sign_record(identity: Identity, federation: bytes, body: RecordBody) -> BoardRecord:
    """Return the signed record. Equal arguments give equal bytes.

    Args:
        identity: The site's signing key.
        federation: The id of the one federation in which the record is valid.
        body: What the site states.

    Raises:
        DataError: The record is larger than ``MAX_RECORD_BYTES``.
    """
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
    """What can be read of a proposal of a protocol version other than this release's.

    Attributes:
        name: The study's name.
        version: Its protocol version.
        proposer: The key of the site that proposed it.
        dataset: The name of its data set.
        sites: The names of the invited sites.
        consented: The keys of the sites with a Consent to it.
        with_status: Those with a Status.
        reported: Those with a Report.
        is_started: Whether its proposer has started it.
        is_stopped: Whether its proposer has stopped it.
    """

    name: str
    version: int
    proposer: bytes = b""
    dataset: str = ""
    sites: tuple[str, ...] = ()
    consented: tuple[bytes, ...] = ()
    with_status: tuple[bytes, ...] = ()
    reported: tuple[bytes, ...] = ()
    is_started: bool = False
    is_stopped: bool = False

    @property
    def is_old(self) -> bool:
        """Whether only an earlier release can read the study."""
        return not is_unknown(self.version)

    def __str__(self) -> str:
        return f"it has {describe_protocol(self.version)}"


def find_protocol(proposal: bytes) -> int | None:
    """Return the protocol version of an encoded proposal of any release, or None if it is malformed (STUDY-16)."""
    try:
        end = find_end(_ProposalHead, proposal, 0)
    except RemoteProtocolError:
        return None

    # The genesis follows, and begins with its version.
    data = proposal[end : end + 2]
    version = int.from_bytes(data, "big")
    return version if is_current_protocol(version) or has_other_version(data) else None


def find_other_version(record: BoardRecord) -> OtherVersion | None:
    """Return None unless the record is a proposal of another protocol version (STUDY-16)."""
    version = find_protocol(record.body) if record.kind == Proposal.__name__ else None
    if version is None or is_current_protocol(version):
        return None

    head = decode(_ProposalHead, record.body[: find_end(_ProposalHead, record.body, 0)])
    return OtherVersion(head.name, version, record.site, head.dataset, head.sites)


def decode_body[Body: RecordBody](cls: type[Body], record: BoardRecord, version: int = PROTOCOL_VERSION) -> Body:
    """Return a record's body. ``version`` is the protocol version of its study; a proposal states its own.

    Raises:
        VersionError: It is a proposal of a protocol version that this release cannot read.
        DataError: It is of another kind than ``cls``, or malformed.
    """
    require(record.kind == cls.__name__, f"another record stands in the place of a {cls.__name__.lower()}")
    other = find_other_version(record)
    if other is not None:
        version = other.version
    if not is_readable(version):
        require_current_protocol(version, "The study")

    try:
        return decode_stored(cls, record.body, version)
    except RemoteProtocolError as error:
        raise DataError(f"the {cls.__name__.lower()} is malformed ({error})") from error
