"""Requests to forget updates, and which of them each validator has carried out (PRIV-9, PRIV-10).

Theory of operation: a trainer can have its own updates forgotten, and a quorum of validators can have all updates
forgotten. A request names a base height: it concerns the updates whose base is lower. Requests are numbered, so a
validator confirms all requests up to a number with one small record. The state contains one request of each member, so
it cannot grow without limit.
"""

import hashlib
from dataclasses import replace

from flobc.errors import RemoteProtocolError
from flobc.protocol.consensus.key_rotation import require_encryption
from flobc.protocol.consensus.state import ChainState, CoreState, ForgetEntry
from flobc.protocol.encoding import tagged
from flobc.protocol.messages import Forget, Forgotten
from flobc.protocol.sync_schemes import get_oldest_base


def apply_forget(state: ChainState, record: Forget) -> ChainState:
    """Add a member's request to forget updates (PRIV-9).

    Raises:
        RemoteProtocolError: Updates are not encrypted, or the request concerns updates of later blocks or no more
            updates than the sender's last one.
    """
    core = state.core
    require_encryption(state, "PRIV-9")

    previous_request = core.forgets.get(record.member)
    min_height = 1 if previous_request is None else previous_request.before + 1
    if not min_height <= record.before <= core.height + 1:
        raise RemoteProtocolError(
            "PRIV-9", expected=f"a base height from {min_height} to {core.height + 1}", actual=str(record.before)
        )

    entry = ForgetEntry(record.before, number=_get_newest_request(core) + 1)
    return replace(state, core=replace(core, forgets={**core.forgets, record.member: entry}))


def apply_forgotten(state: ChainState, record: Forgotten) -> ChainState:
    """Note that a validator has carried out all requests up to a number (PRIV-10).

    Raises:
        RemoteProtocolError: There is no such request, the record names other requests than this log has, or the
            validator has confirmed them before.
    """
    core = state.core
    first_unconfirmed = core.forgotten.get(record.validator, 0) + 1
    newest_request = _get_newest_request(core)
    if not first_unconfirmed <= record.number <= newest_request:
        raise RemoteProtocolError(
            "PRIV-10", expected=f"a request from {first_unconfirmed} to {newest_request}", actual=str(record.number)
        )
    if record.requests != compute_requests_digest(core, record.number):
        raise RemoteProtocolError("PRIV-10", expected="the digest of this log's requests", actual="another")

    return replace(state, core=replace(core, forgotten={**core.forgotten, record.validator: record.number}))


def compute_requests_digest(core: CoreState, number: int) -> bytes:
    """Return the digest of the state's requests up to this number: who asked, and for which height (PRIV-10)."""
    requests = [
        member + entry.before.to_bytes(8, "big")
        for member, entry in sorted(core.forgets.items())
        if entry.number <= number
    ]
    return hashlib.sha256(tagged("ForgetRequests", b"".join(requests))).digest()


def _get_newest_request(core: CoreState) -> int:
    """Return the number of the newest request to forget updates, or 0 if there is none."""
    return max((entry.number for entry in core.forgets.values()), default=0)


def get_forgotten_before(state: ChainState, member: bytes) -> int:
    """Return the base height below which the updates of a trainer must be forgotten; 0 if there was no request.

    For a validator, this is the height below which all updates must be forgotten.
    """
    own_request = state.core.forgets.get(member) if _is_trainer(state.core, member) else None
    return max(0 if own_request is None else own_request.before, get_agreed_height(state))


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
    """Return the base height below which this validator can forget updates; 0 if it has announced no reading key.

    Below this height, no round uses an update any more, and the validator no longer has the key that decrypts it.
    """
    entries = state.core.reading_keys.get(validator, ())
    if not entries:
        return 0

    # The closed round may still wait for its certificate. Its updates were allowed one block earlier.
    oldest_base = get_oldest_base(state.params.sync, max(0, state.core.height - 1))
    return min(entries[0].from_height, oldest_base)


def find_due_request(state: ChainState, validator: bytes) -> int:
    """Return the highest number up to which this validator can carry out all requests to forget updates (PRIV-10).

    A request must wait while it covers updates that are still in use or readable. The result is 0 if there is no
    request, or if the first one must wait.
    """
    core = state.core
    if not core.forgets:  # this runs after every record
        return 0

    settled_height = get_settled_before(state, validator)
    agreed_height = get_agreed_height(state)
    waiting_requests = []
    for member, entry in core.forgets.items():
        # A validator's request takes effect only as far as a quorum agrees.
        requested_height = entry.before if _is_trainer(core, member) else min(entry.before, agreed_height)
        if requested_height > settled_height:
            waiting_requests.append(entry.number)

    return min(waiting_requests) - 1 if waiting_requests else _get_newest_request(core)
