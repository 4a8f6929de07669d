"""What the salt of a genesis says about its chain (CHAIN-61).

A genesis has no other field for it. The first 8 bytes mark a chain whose secrets follow from a seed. The rest can
commit to the header of an earlier chain, whose model this one begins with.
"""

import hashlib

from flobc.chain.seeded_keys import SEEDED_NOISE_SALT, SEEDED_SALT
from flobc.protocol.encoding import tagged

_MARK_BYTES = 8
_START_MARK = b"from"


def has_seeded_keys(salt: bytes) -> bool:
    """Return whether a chain's keys follow from a seed, although its noise does not."""
    return salt.startswith(SEEDED_SALT[:_MARK_BYTES])


def has_seeded_noise(salt: bytes) -> bool:
    """Return whether a chain's keys and noise follow from a seed."""
    return salt.startswith(SEEDED_NOISE_SALT[:_MARK_BYTES])


def has_earlier_model(salt: bytes) -> bool:
    """Return whether a chain began with ``--start-from``, so that its first model may have seen its test set."""
    return salt[_MARK_BYTES:].startswith(_START_MARK)


def mark_seeded_noise(salt: bytes) -> bytes:
    """Return the salt for the same chain if its noise follows from a seed too."""
    return SEEDED_NOISE_SALT[:_MARK_BYTES] + salt[_MARK_BYTES:] if has_earlier_model(salt) else SEEDED_NOISE_SALT


def compute_start_salt(salt: bytes, head: bytes) -> bytes:
    """Return the salt of a chain that begins with the model of the header ``head``, and would else have ``salt``."""
    return (salt[:_MARK_BYTES] + _START_MARK + _commit(head))[: len(salt)]


def compute_continuation_salt(salt: bytes, head: bytes) -> bytes:
    """Return the salt of a chain that continues one with this salt and this newest header, with the same keys."""
    if has_earlier_model(salt):  # what that model has seen is still in this one
        return compute_start_salt(salt, head)
    if has_seeded_keys(salt) or has_seeded_noise(salt):
        return salt[:_MARK_BYTES] + _commit(head)[_MARK_BYTES:]
    return _commit(head)


def _commit(head: bytes) -> bytes:
    return hashlib.sha256(tagged("Continuation", head)).digest()
