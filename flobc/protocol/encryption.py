"""Encrypt payloads so that only the validators of a chain can read them (PRIV-1..PRIV-5).

**Theory of operation.** A trainer draws a secret for each update and encrypts the chunks with it. One more chunk, the
*keys*, holds the secret for each validator, in a box that only this validator can open.

All validators must read the same bytes. Otherwise one of them could neither score the update nor compute the next
model. So the boxes contain no randomness: the secret determines all of them. A validator that has opened one box knows
the secret, computes all boxes again, and sees whether another validator got a wrong one. Then the update is faulty for
all validators.

The encryption needs no checksum of its own, because the Merkle root that the trainer signed covers the encrypted
chunks.

**Source**: boxes are Diffie-Hellman encryption whose randomness is derived from the message (Fujisaki and Okamoto
1999). Chunks are encrypted with AES-256 in counter mode (NIST SP 800-38A).
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from flobc.errors import RemoteProtocolError
from flobc.protocol.encoding import Digest, decode, encode, tagged
from flobc.protocol.identity import Identity, agree_with, compute_point

SECRET_BYTES = 32


@dataclass(frozen=True)
class UpdateKeys:
    """The first chunk of an encrypted payload: a public point, and one box for each recipient (PRIV-6)."""

    point: Digest
    boxes: tuple[Digest, ...]


def encode_keys(secret: bytes, context: bytes, recipients: Sequence[bytes]) -> bytes:
    """Return the keys chunk, with a box that contains ``secret`` for each public key in ``recipients`` (PRIV-2).

    ``context`` identifies the update. Keys that were copied from another update are therefore invalid.
    """
    scalar = _derive("BoxScalar", secret + context)
    point = compute_point(scalar)
    boxes = tuple(_mask(secret, agree_with(recipient, scalar), point, recipient) for recipient in recipients)
    return encode(UpdateKeys(point, boxes))


def unwrap_secret(keys: bytes, context: bytes, recipients: Sequence[bytes], reader: Identity) -> bytes | None:
    """Return the secret in the encoded ``keys``, or None if any box is wrong (PRIV-3).

    ``reader`` must be one of the ``recipients``.
    """
    try:
        update_keys = decode(UpdateKeys, keys)
    except RemoteProtocolError:
        return None
    shared = reader.agree(update_keys.point)
    if shared is None or len(update_keys.boxes) != len(recipients):
        return None
    boxes = list(zip(recipients, update_keys.boxes, strict=True))
    _, own = boxes.pop(recipients.index(reader.public_key))
    secret = _mask(own, shared, update_keys.point, reader.public_key)
    # If the point is right, so is the box that gave the secret. Checking it would take another key agreement.
    others = encode(UpdateKeys(update_keys.point, tuple(box for _, box in boxes)))
    return secret if is_secret_of(others, context, [key for key, _ in boxes], secret) else None


def is_secret_of(keys: bytes, context: bytes, recipients: Sequence[bytes], secret: bytes) -> bool:
    """Return whether ``secret`` is the secret in the encoded ``keys``, and each recipient's box contains it."""
    return encode_keys(secret, context, recipients) == keys


def open_box(
    keys: bytes, context: bytes, readers: Iterable[Identity], validators: Sequence[bytes] = ()
) -> bytes | None:
    """Return the secret in the first box that one of the ``readers`` can open, or None if there is none.

    ``validators`` are signing keys in the likely order of the boxes. For such a key, its own place is tried first.

    Use this for updates that a quorum has accepted: it has already checked the boxes of all validators (PRIV-3).
    """
    try:
        update_keys = decode(UpdateKeys, keys)
    except RemoteProtocolError:
        return None
    for reader in readers:
        shared = reader.agree(update_keys.point)
        if shared is None:
            return None
        own = validators.index(reader.public_key) if reader.public_key in validators else 0
        for box in (*update_keys.boxes[own:], *update_keys.boxes[:own]):
            secret = _mask(box, shared, update_keys.point, reader.public_key)
            if is_right_secret(keys, context, secret):
                return secret
    return None


def is_right_secret(keys: bytes, context: bytes, secret: bytes) -> bool:
    """Return whether an update was encrypted with ``secret``. The point in its encoded ``keys`` shows this (PRIV-2)."""
    return keys.startswith(compute_point(_derive("BoxScalar", secret + context)))


def compute_tag(key: bytes, index: int, data: bytes) -> bytes:
    """Return 16 bytes that are different for other ``data`` with the same 32-byte ``key`` and ``index`` (PRIV-5).

    This takes a fifth of the time of a hash. But the tags must stay as secret as the key, because several tags would
    reveal it.

    **Source**: GMAC (NIST SP 800-38D).
    """
    return AESGCM(key).encrypt(index.to_bytes(12, "big"), b"", data)


def encrypt_chunk(secret: bytes, context: bytes, index: int, data: bytes) -> bytes:
    """Encrypt chunk ``index``, or decrypt it; both are the same operation (PRIV-4).

    With another ``context``, the result is different. So a trainer cannot pass off the encrypted update of another
    trainer as its own.
    """
    return apply_key_stream(_derive("ChunkKey", secret + context), index, data)


def apply_key_stream(key: bytes, index: int, data: bytes) -> bytes:
    """Return ``data`` XOR stream ``index`` of AES-256 in counter mode. No stream may encrypt two texts."""
    start = index.to_bytes(8, "big") + bytes(8)
    return Cipher(algorithms.AES(key), modes.CTR(start)).encryptor().update(data)


def _mask(data: bytes, shared: bytes, point: bytes, recipient: bytes) -> bytes:
    """Encrypt or decrypt 32 bytes with a key that is used only once."""
    pad = _derive("Box", shared + point + recipient)
    return (int.from_bytes(data, "big") ^ int.from_bytes(pad, "big")).to_bytes(len(pad), "big")


def _derive(tag: str, body: bytes) -> bytes:
    return hashlib.sha256(tagged(tag, body)).digest()
