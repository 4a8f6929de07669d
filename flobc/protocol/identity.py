"""Ed25519 identities: sign, verify, agree on secrets, and decide which public keys are acceptable.

All signing and verifying goes through one library, PyNaCl (libsodium). Implementations of Ed25519 disagree about
unusual keys and signatures, and validators that disagree about a single signature would fork the chain.

Signatures follow RFC 8032. This module also rejects keys for which one signature is valid for many messages, and keys
that are not in their canonical encoding. Secrets are agreed on with X25519 (RFC 7748), after both keys are converted to
Curve25519. Thormarker (2021) proves that one key pair may be used for both.
"""

import hmac
from functools import lru_cache

from nacl.bindings import (
    crypto_core_ed25519_is_valid_point,
    crypto_scalarmult,
    crypto_scalarmult_base,
    crypto_sign,
    crypto_sign_BYTES,
    crypto_sign_ed25519_pk_to_curve25519,
    crypto_sign_ed25519_sk_to_curve25519,
    crypto_sign_open,
    crypto_sign_seed_keypair,
)
from nacl.exceptions import BadSignatureError
from nacl.exceptions import RuntimeError as SodiumError

from flobc.errors import LocalProtocolError, RemoteProtocolError

PublicKey = bytes
ValidSignature = tuple[PublicKey, bytes, bytes]
"""A key, a message, and the key's signature of this message."""

PUBLIC_KEY_BYTES = 32
SEED_BYTES = 32
SIGNATURE_BYTES: int = crypto_sign_BYTES

_RULE = "WIRE-13"

# Roles that share a process verify the same small records repeatedly. A cache hit costs 1 % of a verification.
# There are two caches: one for signatures verified here, and one for those made here. Longer messages are not cached,
# so each cache takes at most 4096 * (4096 + 96) bytes, 17 MB.
_CACHE_ENTRIES = 4096
_CACHED_MESSAGE_BYTES = 4096


class Identity:
    """A signing key with its public key. Signatures are deterministic; ``repr`` never shows the secret."""

    __slots__ = ("_secret", "public_key")

    def __init__(self, public_key: PublicKey, secret: bytes) -> None:
        self.public_key = public_key
        self._secret = secret

    @classmethod
    def from_seed(cls, seed: bytes) -> Identity:
        """Return the identity that belongs to a 32-byte secret seed.

        Raises:
            LocalProtocolError: The seed has another length.
        """
        if len(seed) != SEED_BYTES:
            raise LocalProtocolError(_RULE, f"a seed of {SEED_BYTES} bytes", f"{len(seed)} bytes")
        public_key, secret = crypto_sign_seed_keypair(seed)
        return cls(public_key, secret)

    def sign(self, message: bytes) -> bytes:
        """Return the 64-byte signature of the message."""
        signature = crypto_sign(message, self._secret)[:SIGNATURE_BYTES]
        if len(message) <= _CACHED_MESSAGE_BYTES:
            # The secret contains the seed and then its public key. Use this key, because self.public_key may differ.
            _known_valid.add((self._secret[SEED_BYTES:], message, signature))
        return signature

    def derive_secret(self, context: bytes) -> bytes:
        """Return 32 secret bytes that only the owner of this key can compute. Equal contexts give equal secrets."""
        return hmac.digest(self._secret[:SEED_BYTES], context, "sha256")

    def agree(self, point: bytes) -> bytes | None:
        """Return the 32-byte secret that this key shares with the owner of ``point`` (see :func:`compute_point`).

        Return None if the point has a small order, because anyone would know the secret.
        """
        return _agree(crypto_sign_ed25519_sk_to_curve25519(self._secret), point)

    def agree_with_key(self, key: PublicKey) -> bytes:
        """Return the 32-byte secret that this key shares with the owner of an acceptable public ``key``."""
        return agree_with(key, crypto_sign_ed25519_sk_to_curve25519(self._secret))

    def __repr__(self) -> str:
        return f"Identity({short_id(self.public_key)})"


def compute_point(scalar: bytes) -> bytes:
    """Return the public point that belongs to a secret scalar of 32 bytes."""
    return crypto_scalarmult_base(scalar)


def agree_with(key: PublicKey, scalar: bytes) -> bytes:
    """Return the secret that the owner of ``key`` gets from ``agree`` with the point of ``scalar``.

    ``key`` must be acceptable (:func:`validate_public_key`).
    """
    shared = _agree(scalar, _convert(key))
    if shared is None:
        raise LocalProtocolError(_RULE, "an acceptable public key", key.hex())
    return shared


def _agree(scalar: bytes, point: bytes) -> bytes | None:
    try:
        return crypto_scalarmult(scalar, point)
    except SodiumError:
        return None


@lru_cache(maxsize=1024)
def _convert(key: PublicKey) -> bytes:
    """Return an Ed25519 public key as a point for X25519. The conversion costs more than using the point."""
    return crypto_sign_ed25519_pk_to_curve25519(key)


@lru_cache(maxsize=4096)
def is_valid_public_key(key: bytes) -> bool:
    """Return whether ``validate_public_key`` accepts a key. The check costs as much as that of a signature."""
    return len(key) == PUBLIC_KEY_BYTES and crypto_core_ed25519_is_valid_point(key)


def validate_public_key(key: bytes) -> None:
    """Check that a public key is acceptable.

    A valid key has 32 bytes and a reduced y coordinate. It is a point on the curve and in the subgroup of prime order,
    which excludes all points of small order.

    Raises:
        RemoteProtocolError: The key is not valid (WIRE-13).
    """
    if len(key) != PUBLIC_KEY_BYTES:
        raise RemoteProtocolError(
            _RULE, expected=f"a public key of {PUBLIC_KEY_BYTES} bytes", actual=f"{len(key)} bytes"
        )
    if not is_valid_public_key(key):
        raise RemoteProtocolError(
            _RULE, expected="the canonical encoding of a curve point of prime order", actual=f"key {key.hex()}"
        )


def verify_signature(key: PublicKey, message: bytes, signature: bytes) -> bool:
    """Return whether ``signature`` is a valid signature of ``message`` by ``key``.

    A malformed key or signature gives False, not an error.
    """
    if len(message) > _CACHED_MESSAGE_BYTES:
        return _verify(key, message, signature)
    return _known_valid.holds((key, message, signature)) or _verify_cached(key, message, signature)


def short_id(key: PublicKey) -> str:
    """Return the first 8 hex digits of a key, for logs and people. Never use them to compare keys."""
    return key[:4].hex()


def _verify(key: bytes, message: bytes, signature: bytes) -> bool:
    if len(key) != PUBLIC_KEY_BYTES or len(signature) != SIGNATURE_BYTES:
        return False
    try:
        crypto_sign_open(signature + message, key)
    except BadSignatureError:
        return False
    return True


_verify_cached = lru_cache(maxsize=_CACHE_ENTRIES)(_verify)


class _KnownValid:
    """Cache of signatures that need no verification, because this process made them.

    Entries are in two generations. When the young generation is full, it replaces the old one. There is no lock: if two
    threads race, an entry may be lost, and its signature is then verified normally.
    """

    def __init__(self) -> None:
        self._young: dict[ValidSignature, None] = {}
        self._old: dict[ValidSignature, None] = {}

    def add(self, item: ValidSignature) -> None:
        """Add one signature. Once the young generation is full, the old one is evicted."""
        self._young[item] = None
        if len(self._young) >= _CACHE_ENTRIES // 2:
            self._old = self._young
            self._young = {}

    def holds(self, item: ValidSignature) -> bool:
        """Return whether exactly this key, message and signature were added recently."""
        return item in self._young or item in self._old


_known_valid = _KnownValid()
