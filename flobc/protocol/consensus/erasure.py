"""Requests to forget updates, and which of them each validator has carried out (PRIV-9, PRIV-10).

**Theory of operation.** A trainer can have its own updates forgotten, and a quorum of validators can have all updates
forgotten. A request names a base height: it concerns the updates whose base is lower. Requests are numbered, so a
validator confirms all requests up to a number with one small record. The state contains one request of each member, so
it cannot grow without limit.
"""

from __future__ import annotations

from dataclasses import replace

from flobc.errors import RemoteProtocolError
from flobc.protocol.consensus.key_rotation import require_encryption
from flobc.protocol.consensus.state import ChainState, CoreState, ForgetEntry
from flobc.protocol.messages import Forget, Forgotten
from flobc.protocol.sync_schemes import get_oldest_base


def apply_forget(state: ChainState, record: Forget) -> ChainState:
    """Add a member's request to forget updates (PRIV-9).

    Raises:
        RemoteProtocolError: Updates are not encrypted, the sender is not a member, or the request concerns updates of
            later blocks or no more updates than the sender's last one.
    """
    core = state.core
    require_encryption(state, "PRIV-9")
    if not _is_trainer(core, record.member) and record.member not in state.validators:
        raise RemoteProtocolError("PRIV-9", "a trainer or validator of this chain", record.member.hex()[:12])

    last = core.forgets.get(record.member)
    minimum = 1 if last is None else last.before + 1
    if not minimum <= record.before <= core.height + 1:
        raise RemoteProtocolError("PRIV-9", f"a base height from {minimum} to {core.height + 1}", str(record.before))

    entry = ForgetEntry(record.before, number=_get_newest_request(core) + 1)
    return replace(state, core=replace(core, forgets={**core.forgets, record.member: entry}))


def apply_forgotten(state: ChainState, record: Forgotten) -> ChainState:
    """Note that a validator has carried out all requests up to a number (PRIV-10).

    Raises:
        RemoteProtocolError: There is no such request, or the validator has confirmed it before.
    """
    core = state.core
    minimum = core.forgotten.get(record.validator, 0) + 1
    newest = _get_newest_request(core)
    if not minimum <= record.number <= newest:
        raise RemoteProtocolError("PRIV-10", f"a request from {minimum} to {newest}", str(record.number))

    return replace(state, core=replace(core, forgotten={**core.forgotten, record.validator: record.number}))


def _get_newest_request(core: CoreState) -> int:
    """Return the number of the newest request to forget updates, or 0 if there is none."""
    return max((entry.number for entry in core.forgets.values()), default=0)


def get_forgotten_before(state: ChainState, member: bytes) -> int:
    """Return the base height below which the updates of a trainer must be forgotten; 0 if there was no request.

    For a validator, this is the height below which all updates must be forgotten.
    """
    own = state.core.forgets.get(member) if _is_trainer(state.core, member) else None
    return max(0 if own is None else own.before, get_agreed_height(state))


def _is_trainer(core: CoreState, key: bytes) -> bool:
    """Return whether a key is that of a trainer. A trainer that was removed can still have its updates forgotten."""
    return key in core.trainers or key in core.removed


def get_agreed_height(state: ChainState) -> int:
    """Return the greatest height below which a quorum of validators wants all updates to be forgotten.

    What a quorum of earlier validators wanted stays in force.
    """
    forgets = state.core.forgets
    heights = sorted((forgets[key].before for key in state.validators if key in forgets), reverse=True)
    agreed = heights[state.quorum - 1] if len(heights) >= state.quorum else 0
    return max(state.core.forgotten_before, agreed)


def is_forgotten(state: ChainState, trainer: bytes, base_height: int) -> bool:
    """Return whether a trainer's updates from this base must be forgotten (PRIV-9)."""
    return base_height < get_forgotten_before(state, trainer)


def count_forgetting(core: CoreState) -> tuple[int, int]:
    """Return how many members had updates forgotten, and how many validators have carried out all requests."""
    newest = _get_newest_request(core)
    return len(core.forgets), sum(number == newest for number in core.forgotten.values())


def get_settled_before(state: ChainState, validator: bytes) -> int:
    """Return the base height below which no update is in use, and this validator has no reading key any more."""
    entries = state.core.reading_keys.get(validator, ())
    if not entries:
        return 0

    # The closed round may still wait for its certificate. Its updates were allowed one block earlier.
    oldest = get_oldest_base(state.params.sync, max(0, state.core.height - 1))
    return min(entries[0].from_height, oldest)


def find_due_request(state: ChainState, validator: bytes) -> int:
    """Return the number up to which this validator can carry out all requests now; 0 if there is none (PRIV-10)."""
    core = state.core
    if not core.forgets:  # this runs after every record
        return 0

    settled = get_settled_before(state, validator)
    agreed = get_agreed_height(state)
    waiting = []
    for member, entry in core.forgets.items():
        # A validator's request takes effect only as far as a quorum agrees.
        before = entry.before if _is_trainer(core, member) else min(entry.before, agreed)
        if before > settled:
            waiting.append(entry.number)

    return min(waiting) - 1 if waiting else _get_newest_request(core)
