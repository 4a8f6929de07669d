"""The keys of a run in one process, which all follow from one seed."""

import hashlib

from flobc.protocol.identity import Identity

SEEDED_SALT = hashlib.sha256(b"flobc/1/sandbox").digest()
"""The salt of a chain whose keys follow from a seed. So its exports and models cannot claim to hide the updates."""
SEEDED_NOISE_SALT = hashlib.sha256(b"flobc/1/sandbox/noise").digest()
"""The salt of a chain whose noise follows from a seed too. So they cannot claim differential privacy either."""


def derive_identity(seed: int, role: str, index: int) -> Identity:
    """Return the key pair of a node of a run in one process.

    Anyone who knows the seed can derive this key pair. Never use it for a real party.

    Args:
        seed: The run's seed.
        role: What the key is for, such as ``trainer`` or ``validator``.
        index: The node's number within its role, from 0.
    """
    return Identity.from_seed(hashlib.sha256(f"flobc/1/sandbox/{seed}/{role}/{index}".encode()).digest())


def derive_operator(seed: int) -> Identity:
    """Return the operator's key of a run in one process."""
    return derive_identity(seed, "operator", 0)
