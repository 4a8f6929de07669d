"""The keys of a sandbox, which all follow from one seed."""

import hashlib

from flobc.protocol.identity import Identity


def derive_identity(seed: int, role: str, index: int) -> Identity:
    """Return the key pair of a node in a sandbox.

    Anyone who knows the seed can derive this key pair. Never use it for a real party.
    """
    return Identity.from_seed(hashlib.sha256(f"flobc/1/sandbox/{seed}/{role}/{index}".encode()).digest())


def derive_operator(seed: int) -> Identity:
    """Return the operator's key in a sandbox."""
    return derive_identity(seed, "operator", 0)
