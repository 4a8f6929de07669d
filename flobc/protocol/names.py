"""The names of trainers and validators (CHAIN-50..CHAIN-52).

Theory of operation: the genesis names the first nodes, a plan those that it adds, and a ``Join`` its trainer. A key
keeps its first name for good, and no name passes to another key, not even after a removal.

A node is never refused for a name that is in use, because the first claim could then lock out an honest node, such as a
pod that has lost its key. It gets the name with a number instead: ``trainer-3#2``. So does every trainer that joins
without an invitation, because only that trainer has signed its name. No node can ask for a name with a number. So a
name without one is in the genesis, or is signed by a quorum of validators or by the key of an invitation.
"""

import re
from collections.abc import Collection, Iterable, Mapping

from flobc.errors import UsageError

MAX_NAME_LENGTH = 80
"""A pod's name has up to 63 characters, and the names of its trainers add their numbers."""
OTHER = "other"
"""Metrics use this label for all nodes without their own series, so it is no node's name."""
NUMBER_MARK = "#"

_NAME = re.compile(r"[a-z]([a-z0-9.-]*[a-z0-9])?")
_LIKE_KEY = re.compile(r"[0-9a-f]{8,}")
"""Messages show at least this many digits of a key."""
_LOOK_ALIKES = str.maketrans("lo.", "10-")


def is_valid_name(name: str) -> bool:
    """Return whether a node may ask for this name (CHAIN-50)."""
    is_reserved = name == OTHER or _LIKE_KEY.fullmatch(name) is not None
    return len(name) <= MAX_NAME_LENGTH and _NAME.fullmatch(name) is not None and not is_reserved


def validate_name(name: str) -> None:
    """Check that a node may ask for this name (CHAIN-50).

    Raises:
        UsageError: It may not.
    """
    if not is_valid_name(name):
        raise UsageError(
            f"{name[: MAX_NAME_LENGTH + 1]!r} cannot be a node's name; use up to {MAX_NAME_LENGTH} small letters, "
            f"digits, hyphens and dots, from a letter to a letter or digit, and neither {OTHER!r} nor a key's digits."
        )


def validate_member_names(names: Mapping[bytes, str], roles: Iterable[Collection[bytes]], where: str) -> None:
    """Check the names in a genesis or a plan (CHAIN-50). A party's trainer and validator may share its name.

    Args:
        names: The names by public key.
        roles: For each role, the keys that the genesis or plan may name.
        where: "genesis" or "plan", for messages.

    Raises:
        UsageError: A name is invalid, belongs to another key, or is given twice within a role.
    """
    unmatched_names = dict(names)
    for keys in roles:
        role_names = set()
        for key in keys:
            name = unmatched_names.pop(key, None)
            if name is None:
                continue
            validate_name(name)
            if name in role_names:
                raise UsageError(f"The {where} gives the name {name} to two nodes; give each node its own name.")
            role_names.add(name)

    if unmatched_names:
        raise UsageError(
            f"The {where} names the key {min(unmatched_names).hex()}, but does not add it; leave its name out."
        )


def choose_name(asked: str, taken: Iterable[str], *, is_vouched: bool) -> str:
    """Return the name that a new node gets (CHAIN-51).

    This is the name that was asked for, if someone vouches for it and it looks like no other. Otherwise it gets the
    next free number, as in ``trainer#2``.

    Args:
        asked: The valid name that was asked for.
        taken: The names that the result must neither equal nor look like.
        is_vouched: Whether anyone but the node itself has signed the name.
    """
    taken_shapes = {name.translate(_LOOK_ALIKES) for name in taken}
    shape = asked.translate(_LOOK_ALIKES)
    if is_vouched and shape not in taken_shapes:
        return asked

    number = 2 if shape in taken_shapes else 1
    while f"{shape}{NUMBER_MARK}{number}" in taken_shapes:
        number += 1
    return f"{asked}{NUMBER_MARK}{number}"


def is_numbered(name: str) -> bool:
    """Return whether the chain has added a number to a name, which is then only the node's own claim."""
    return NUMBER_MARK in name


def get_asked_name(name: str) -> str:
    """Return a name without the number that the chain may have added."""
    return name.partition(NUMBER_MARK)[0]
