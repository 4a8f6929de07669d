"""Encrypt payloads so that only the validators of a chain can read them (PRIV-1..PRIV-5).

Theory of operation: a trainer has one *session secret* for as long as the validators' reading keys stay the same.
The first chunk of each payload, the *keys*, holds it for each validator, in a box that only this validator can open.
The update's own secret follows from the session secret and a nonce, and encrypts the other chunks. An auditor who gets
the secret of one update learns nothing about another.

All validators must read the same bytes. Otherwise one of them could neither score the update nor compute the next
model. So the boxes contain no randomness: the secret determines all of them. A validator that has opened one box knows
the secret, computes all boxes again, and sees whether another validator got a wrong one. Then the update is faulty for
all validators. This takes one key agreement for each validator, but only once in a session.

The encryption needs no checksum of its own, because the Merkle root that the trainer signed covers the encrypted
chunks.

The boxes are Diffie-Hellman encryption whose randomness is derived from the message (Fujisaki and Okamoto 1999).
Chunks are encrypted with AES-256 in counter mode (NIST SP 800-38A).
"""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from flobc.errors import RemoteProtocolError
from flobc.protocol.encoding import Digest, decode, encode, tagged
from flobc.protocol.identity import Identity, agree_with, compute_point

SECRET_BYTES = 32


@dataclass(frozen=True)
class Boxes:
    """A secret in transit: a public point, and one box for each recipient (PRIV-6)."""

    point: Digest
    boxes: tuple[Digest, ...]


def encode_keys(secret: bytes, context: bytes, recipients: Sequence[bytes]) -> bytes:
    """Return encoded ``Boxes``, with one box for each recipient (PRIV-2).

    Args:
        secret: The 32 bytes that each box contains.
        context: Names chain and trainer, so that boxes which were copied from another trainer are invalid.
        recipients: The public keys that can open the boxes, in their order.
    """
    scalar = _derive("BoxScalar", secret + context)
    point = compute_point(scalar)
    boxes = tuple(_mask(secret, agree_with(recipient, scalar), point, recipient) for recipient in recipients)
    return encode(Boxes(point, boxes))


def unwrap_secret(keys: bytes, context: bytes, recipients: Sequence[bytes], reader: Identity) -> bytes | None:
    """Return the secret in a trainer's boxes, or None if any box is wrong (PRIV-3).

    Args:
        keys: The encoded ``Boxes``. They can be any bytes.
        context: The same as for ``encode_keys``.
        recipients: The public keys for which there must be boxes, in their order.
        reader: One of the recipients, with its private key.
    """
    try:
        decoded_boxes = decode(Boxes, keys)
    except RemoteProtocolError:
        return None
    shared_secret = reader.agree(decoded_boxes.point)
    if shared_secret is None or len(decoded_boxes.boxes) != len(recipients):
        return None

    place = recipients.index(reader.public_key)
    secret = _mask(decoded_boxes.boxes[place], shared_secret, decoded_boxes.point, reader.public_key)

    # The secret determines the point and all boxes, so compute them again and compare. The reader's own box is left
    # out to save a key agreement: if the point is right, so is the box that gave the secret.
    other_boxes = Boxes(decoded_boxes.point, decoded_boxes.boxes[:place] + decoded_boxes.boxes[place + 1 :])
    other_recipients = [*recipients[:place], *recipients[place + 1 :]]
    return secret if is_secret_of(encode(other_boxes), context, other_recipients, secret) else None


def is_secret_of(keys: bytes, context: bytes, recipients: Sequence[bytes], secret: bytes) -> bool:
    """Return whether ``secret`` is the secret in the encoded ``keys``, and each recipient's box contains it."""
    return encode_keys(secret, context, recipients) == keys


def open_box(keys: bytes, context: bytes, reader: Identity, validators: Sequence[bytes]) -> bytes | None:
    """Return the secret in the first box that the ``reader`` can open, or None if there is none.

    Use this for updates that a quorum has accepted: it has already checked the boxes of all validators (PRIV-3).

    Args:
        keys: The encoded ``Boxes``.
        context: The same as for ``encode_keys``.
        reader: The private key to try.
        validators: Signing keys in the likely order of the boxes. If the reader is one, its place is tried first.
    """
    try:
        decoded_boxes = decode(Boxes, keys)
    except RemoteProtocolError:
        return None
    shared_secret = reader.agree(decoded_boxes.point)
    if shared_secret is None:
        return None

    likely_place = validators.index(reader.public_key) if reader.public_key in validators else 0
    for box in decoded_boxes.boxes[likely_place:] + decoded_boxes.boxes[:likely_place]:
        secret = _mask(box, shared_secret, decoded_boxes.point, reader.public_key)
        # The point is derived from the secret, so only the true secret gives it again.
        if decoded_boxes.point == compute_point(_derive("BoxScalar", secret + context)):
            return secret
    return None


class UpdateKeys(NamedTuple):
    """The first chunk of an encrypted payload is these parts, one after the other (PRIV-2)."""

    nonce: bytes
    check: bytes
    boxes: bytes


def split_keys(chunk: bytes) -> UpdateKeys:
    """Return the parts of a payload's first chunk. If it is too short, so are they."""
    return UpdateKeys(chunk[:SECRET_BYTES], chunk[SECRET_BYTES : 2 * SECRET_BYTES], chunk[2 * SECRET_BYTES :])


def derive_update_secret(session: bytes, context: bytes, nonce: bytes) -> bytes:
    """Return the secret of the update that ``context`` identifies, from its trainer's session secret."""
    return _derive("UpdateSecret", session + context + nonce)


def compute_check(secret: bytes, context: bytes) -> bytes:
    """Return the public value by which anyone can tell that an update was encrypted with ``secret`` (PRIV-8)."""
    return _derive("SecretCheck", secret + context)


def compute_tag(key: bytes, index: int, data: bytes) -> bytes:
    """Return 16 bytes that are different for other ``data`` with the same 32-byte ``key`` and ``index`` (PRIV-5).

    This is GMAC (NIST SP 800-38D), which takes a fifth of the time of a hash. But the tags must stay as secret as the
    key, because several tags would reveal it.
    """
    return AESGCM(key).encrypt(index.to_bytes(12, "big"), b"", data)


def encrypt_chunk(secret: bytes, context: bytes, index: int, data: bytes) -> bytes:
    """Encrypt chunk ``index``, or decrypt it; both are the same operation (PRIV-4).

    Args:
        secret: The update's secret.
        context: Identifies the update, so that a trainer cannot pass off another trainer's encrypted update as its own.
        index: The chunk's number, which selects its key stream.
        data: The plain or the encrypted chunk.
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
