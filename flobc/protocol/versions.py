"""The version of the protocol. A release reads only chains of its own version (CHAIN-31)."""

PROTOCOL_VERSION = 11
"""Raise it with each change of a rule that can change a block (CHAIN-31). tests/chains pins this version's rules."""


def has_other_version(data: bytes) -> bool:
    """Return whether these bytes begin like a genesis of another protocol version. Each version may change the rest.

    Only versions up to 255 count, because other bytes are more likely no genesis at all.
    """
    return len(data) >= 2 and data[0] == 0 and data[1] not in (0, PROTOCOL_VERSION)
