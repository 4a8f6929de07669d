"""Cards, and the federation file that lists them in versions (STUDY-1, STUDY-2).

The federation's id is the digest of its first version, which the members compare. Each later version names the one
before it, and more than two thirds of that one's members sign it. So the id alone proves every version.
"""

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from ipaddress import ip_address
from itertools import pairwise
from typing import ClassVar

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key

from flobc.errors import DataError
from flobc.protocol.blocks import NO_DIGEST
from flobc.protocol.encoding import Digest, Key, Signable, Signature, compute_digest, tagged
from flobc.protocol.genesis import validate_keys
from flobc.protocol.identity import Identity, verify_signature
from flobc.protocol.names import is_valid_name
from flobc.protocol.quorum import get_quorum
from flobc.study_proof.documents import require, validate_names

UNSIGNED = bytes(64)
MAX_MEMBERS = 256
"""A version with this many cards of 3 KB still fits into a record."""
CERTIFICATE_LIFETIME = timedelta(days=3650)
"""A new certificate needs a new version of the federation. Members revoke one by removing its card."""
_OWN_MACHINE = "127.0.0.1"
_ADDRESS = re.compile(r"(?:[a-z0-9.-]{1,253}|\[[0-9a-f:]{2,39}\]):([1-9][0-9]{0,4})")
_DATASET = re.compile(r"[^=]*(=[1-9][0-9]{0,15})?")
_KAFKA = re.compile(rf"(?:(ssl|sasl_plaintext|sasl_ssl)://)?({_ADDRESS.pattern}(?:,{_ADDRESS.pattern})*)")


@dataclass(frozen=True)
class Card(Signable):
    """What a site publishes about itself: ``certificate`` is for TLS, as PEM; ``address`` is HOST:PORT or empty.

    Each of the ``datasets`` is NAME, or NAME=SIZE with its number of examples. A size is only the site's own word until
    the members approve a version with this card (STUDY-15).
    """

    FORMAT: ClassVar[str] = "flobc-card"

    name: str
    key: Key
    certificate: str
    address: str
    datasets: tuple[str, ...]
    signature: Signature = UNSIGNED

    @property
    def sizes(self) -> dict[str, int]:
        """The size of each data set of a valid card by its name, or 0 if the card states none."""
        sizes = {}
        for entry in self.datasets:
            name, _, size = entry.partition("=")
            sizes[name] = int(size) if size else 0
        return sizes


@dataclass(frozen=True)
class FederationVersion:
    """The members at one time, sorted by name. ``parent`` is the digest of the version before.

    ``kafka`` is ``[SECURITY://]HOST:PORT``. ``kafka_ca`` is its authority as PEM, or empty if systems trust it anyway.
    """

    name: str
    kafka: str
    parent: Digest
    cards: tuple[Card, ...]
    kafka_ca: str = ""

    def find_card(self, key: bytes) -> Card | None:
        """Return the card with this site key, or None."""
        return next((card for card in self.cards if card.key == key), None)

    def get_card(self, key: bytes) -> Card:
        """Return the card with this site key.

        Raises:
            DataError: No member has this key.
        """
        card = self.find_card(key)
        if card is None:
            raise DataError(f"the key {key.hex()[:12]} belongs to no member of {self.name}")
        return card

    def get_sizes(self, dataset: str, sites: Collection[str]) -> dict[str, int]:
        """Return the approved sizes of a data set by site, for those of ``sites`` that have one (STUDY-15)."""
        return {card.name: card.sizes[dataset] for card in self.cards if card.name in sites and card.sizes.get(dataset)}


@dataclass(frozen=True)
class Approval:
    """A member's signature of the next version."""

    site: Key
    signature: Signature


@dataclass(frozen=True)
class Change:
    """The next version, with approvals by members of the one before."""

    version: FederationVersion
    approvals: tuple[Approval, ...]


@dataclass(frozen=True)
class FederationFile:
    """All versions of a federation."""

    FORMAT: ClassVar[str] = "flobc-federation"

    first: FederationVersion
    changes: tuple[Change, ...] = ()

    @property
    def id(self) -> bytes:
        """The digest of the first version."""
        return compute_digest(self.first)

    @property
    def versions(self) -> tuple[FederationVersion, ...]:
        """The versions, oldest first."""
        return self.first, *(change.version for change in self.changes)

    @property
    def newest(self) -> FederationVersion:
        """The version in force."""
        return self.versions[-1]

    def get_version(self, digest: bytes) -> FederationVersion:
        """Return the version with this digest.

        Raises:
            DataError: The federation has no such version.
        """
        for version in reversed(self.versions):
            if compute_digest(version) == digest:
                return version
        raise DataError(f"the federation has no version {digest.hex()[:12]}")


def create_tls_key() -> str:
    """Return a new secret key for TLS, as PEM. It is on the curve P-256, because gRPC accepts no Ed25519."""
    key = ec.generate_private_key(ec.SECP256R1())
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()


def create_certificate(tls_key: str, name: str, address: str, now: datetime) -> str:
    """Return a self-signed certificate for a site's address and for its own machine, as PEM.

    Args:
        tls_key: The result of ``create_tls_key``.
        name: The site's name, which becomes the certificate's subject.
        address: The HOST:PORT at which other sites reach it, or an empty text.
        now: The time from which ``CERTIFICATE_LIFETIME`` counts.

    Raises:
        DataError: The name or the address is invalid, or the key is not on an elliptic curve.
    """
    validate_names(name)
    _validate_address(name, address)
    host = address.rpartition(":")[0].strip("[]")
    hosts = [_OWN_MACHINE] if host in ("", _OWN_MACHINE) else [host, _OWN_MACHINE]
    return sign_own_certificate(tls_key, name, hosts, now, CERTIFICATE_LIFETIME)


def sign_own_certificate(tls_key: str, name: str, hosts: Iterable[str], now: datetime, lifetime: timedelta) -> str:
    """Return a self-signed certificate with the subject ``name`` for these host names or IP addresses, as PEM.

    Raises:
        DataError: The key is not on an elliptic curve.
    """
    key = load_pem_private_key(tls_key.encode(), password=None)
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise DataError("the site's key for TLS is not on an elliptic curve")

    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])

    builder = (
        x509.CertificateBuilder()
        .issuer_name(subject)
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))  # the clocks of other sites may be behind
        .not_valid_after(now + lifetime)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.SubjectAlternativeName(map(_name_host, hosts)), critical=False)
    )
    return builder.sign(key, SHA256()).public_bytes(Encoding.PEM).decode()


def _name_host(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def get_expiry(card: Card) -> datetime:
    """Return when the certificate of a valid card expires."""
    return x509.load_pem_x509_certificate(card.certificate.encode()).not_valid_after_utc


def split_kafka(text: str) -> tuple[str, str]:
    """Return the security protocol and the addresses in a version's ``kafka``.

    Raises:
        DataError: The text is not ``[SECURITY://]HOST:PORT``.

    Examples:
        >>> split_kafka("sasl_ssl://a.example.org:9094,b.example.org:9094"), split_kafka("localhost:9092")
        (('sasl_ssl', 'a.example.org:9094,b.example.org:9094'), ('plaintext', 'localhost:9092'))
    """
    match = _KAFKA.fullmatch(text)
    if match is None:
        raise DataError(f"Kafka's address {text[:80]!r} is not HOST:PORT, sasl_ssl://HOST:PORT or ssl://HOST:PORT")
    return match[1] or "plaintext", match[2]


def build_card(identity: Identity, name: str, certificate: str, address: str, datasets: Iterable[str]) -> Card:
    """Return a site's signed card.

    Args:
        identity: The site's signing key.
        name: The name under which the other members know it.
        certificate: Its certificate for TLS, as PEM.
        address: The HOST:PORT at which other sites reach it, or an empty text.
        datasets: Each of its data sets as NAME, or as NAME=SIZE with its number of examples.

    Raises:
        DataError: A field is invalid.
    """
    card = Card(name, identity.public_key, certificate, address, tuple(sorted(set(datasets))))
    card = replace(card, signature=identity.sign(tagged("Card", card.covered)))
    validate_card(card)
    return card


def validate_card(card: Card) -> None:
    """Check a card's fields and signature (STUDY-1).

    Raises:
        DataError: A field is invalid, or the card was changed after it was signed.
    """
    validate_names(card.name)
    require(is_valid_name(card.name), f"{card.name} cannot be a site's name, since it reads as a key or as all others")

    require(all(map(_DATASET.fullmatch, card.datasets)), f"a size on the card of {card.name} is not a positive number")
    require(len(card.sizes) == len(card.datasets), f"the card of {card.name} lists a data set twice")
    validate_names(*card.sizes)

    is_signed = verify_signature(card.key, tagged("Card", card.covered), card.signature)
    require(is_signed, f"the card of {card.name} was changed after it was signed")

    _validate_address(card.name, card.address)
    require(_is_leaf(card.certificate), f"the card of {card.name} needs one certificate that cannot sign others")


def _validate_address(name: str, address: str) -> None:
    if address:
        match = _ADDRESS.fullmatch(address)
        require(match and int(match[1]) < 2**16, f"the address of {name} is not HOST:PORT")


def _is_leaf(pem: str) -> bool:
    """Return whether the text is exactly one certificate, which cannot sign others.

    All members trust each card's certificate. With that of an authority, one member could admit anyone.
    """
    try:
        certificate = x509.load_pem_x509_certificate(pem.encode())
        constraints = certificate.extensions.get_extension_for_class(x509.BasicConstraints)
    except Exception:  # the library's errors for malformed certificates have no common class
        return False
    return not constraints.value.ca and certificate.public_bytes(Encoding.PEM).decode() == pem


def build_federation_file(name: str, kafka: str, cards: Iterable[Card], kafka_ca: str = "") -> FederationFile:
    """Return a new federation.

    Args:
        name: The federation's name.
        kafka: The address of its broker, as ``[SECURITY://]HOST:PORT``.
        cards: The cards of its founders, in any order.
        kafka_ca: The broker's authority as PEM, or an empty text if systems trust it anyway.

    Raises:
        UsageError: A name, the address or a card is invalid, or two cards have the same name or key.
    """
    version = FederationVersion(name, kafka, NO_DIGEST, _sort(cards), kafka_ca)
    _validate_version(version)
    return FederationFile(version)


def build_next_version(
    current: FederationVersion, add: Iterable[Card] = (), remove: Collection[str] = ()
) -> FederationVersion:
    """Return the version with other members.

    Args:
        current: The version in force.
        add: The cards of new members. To replace a card, also remove its name.
        remove: The names of the members that leave.

    Raises:
        UsageError: A name to remove is no member's, or the resulting cards are invalid.
    """
    for name in remove:
        require(any(card.name == name for card in current.cards), f"{current.name} has no member {name!r}")

    staying = [card for card in current.cards if card.name not in remove]
    version = replace(current, parent=compute_digest(current), cards=_sort([*staying, *add]))
    _validate_version(version)
    return version


def approve_version(identity: Identity, version: FederationVersion) -> Change:
    """Return the change with this site's approval."""
    return Change(version, (Approval(identity.public_key, identity.sign(_encode_approved(version))),))


def validate_change(current: FederationVersion, change: Change) -> None:
    """Check that a change follows ``current``, and that its approvals are valid. ``has_quorum`` checks their number.

    Raises:
        UsageError: It changes more than the cards, a card is invalid, or an approval is repeated or forged.
    """
    version = change.version
    # Only the cards may change, because stewards review only these. A changed Kafka address would send every site's
    # password to another broker.
    is_next = version == replace(current, parent=compute_digest(current), cards=version.cards)
    require(is_next, f"a version of {current.name} does not follow the one before")
    _validate_version(version)

    require(len({approval.site for approval in change.approvals}) == len(change.approvals), "a member approves twice")
    signed_bytes = _encode_approved(version)
    for approval in change.approvals:
        name = current.get_card(approval.site).name
        require(verify_signature(approval.site, signed_bytes, approval.signature), f"the approval of {name} is forged")


def has_quorum(current: FederationVersion, change: Change) -> bool:
    """Return whether more than two thirds of the members approve a valid change (STUDY-2)."""
    return len(change.approvals) >= get_quorum(len(current.cards))


def validate_federation(federation: FederationFile, expected_id: bytes) -> None:
    """Check all versions, and trust only the id.

    Raises:
        UsageError: The federation has another id, or a version is invalid or lacks its approvals.
    """
    actual = federation.id
    require(actual == expected_id, f"this is federation {actual.hex()}, not the expected {expected_id.hex()}")

    _validate_version(federation.first)
    for current, change in zip(federation.versions, federation.changes, strict=False):
        validate_change(current, change)
        require(has_quorum(current, change), f"a change of {current.name} lacks the approval of more than two thirds")


def _validate_version(version: FederationVersion) -> None:
    """Check a federation version's name and Kafka address, and that its cards are valid, distinct and sorted."""
    validate_names(version.name)
    security, _ = split_kafka(version.kafka)
    require(security.endswith("ssl") or not version.kafka_ca, "Kafka has an authority, but its address has no TLS")

    require(1 <= len(version.cards) <= MAX_MEMBERS, f"a federation needs 1 to {MAX_MEMBERS} members")
    for card in version.cards:
        validate_card(card)
    for previous_card, card in pairwise(version.cards):
        require(previous_card.name < card.name, f"the member {card.name} is listed twice or out of order")
    validate_keys("sites", sorted(card.key for card in version.cards), "federation's")


def _sort(cards: Iterable[Card]) -> tuple[Card, ...]:
    return tuple(sorted(cards, key=lambda card: card.name))


def _encode_approved(version: FederationVersion) -> bytes:
    return tagged("Approval", compute_digest(version))
