"""Grants: who else may read the updates of some blocks (PRIV-11).

The state contains only the newest approval of each validator, so it cannot grow. A grant is in force while the newest
approvals of a quorum are equal. The log keeps all earlier ones.
"""

from dataclasses import replace

from flobc.errors import RemoteProtocolError
from flobc.protocol.consensus.key_rotation import require_encryption
from flobc.protocol.consensus.state import ChainState, GrantEntry
from flobc.protocol.identity import validate_public_key
from flobc.protocol.messages import Grant


def apply_grant(state: ChainState, record: Grant) -> ChainState:
    """Store a validator's approval that an auditor may read some blocks. It replaces the previous one (PRIV-11).

    Raises:
        RemoteProtocolError: Updates are not encrypted, the number is not the next one, a block does not exist, or the
            auditor's key is not acceptable.
    """
    core = state.core
    previous_grant = core.grants.get(record.validator)
    next_number = 1 if previous_grant is None else previous_grant.number + 1

    require_encryption(state, "PRIV-11")
    if record.number != next_number:
        raise RemoteProtocolError(
            "PRIV-11", expected=f"approval {next_number} of this validator", actual=f"number {record.number}"
        )
    if not 1 <= record.first <= record.last <= core.height:
        actual = f"blocks {record.first} to {record.last}"
        raise RemoteProtocolError("PRIV-11", expected=f"blocks from 1 to {core.height}", actual=actual)
    validate_public_key(record.auditor)

    entry = GrantEntry(next_number, record.auditor, record.first, record.last)
    return replace(state, core=replace(core, grants={**core.grants, record.validator: entry}))


def count_approvals(state: ChainState, auditor: bytes, first: int, last: int) -> int:
    """Return how many validators in force approve that the ``auditor`` reads the blocks ``first`` to ``last``."""
    approved = (auditor, first, last)
    entries = [entry for key, entry in state.core.grants.items() if key in state.validators]
    return sum((entry.auditor, entry.first, entry.last) == approved for entry in entries)
