"""When a validator announces a reading key, deletes old private keys, and forgets updates (PRIV-7, PRIV-10)."""

from __future__ import annotations

from flobc.protocol.consensus.erasure import find_due_request
from flobc.protocol.consensus.key_rotation import MAX_READING_KEYS, get_next_number
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.messages import Forgotten, ReadingKey
from flobc.protocol.roles.duty_types import Duty, ForgetUpdates, Publish
from flobc.protocol.sync_schemes import get_oldest_base

KEY_BLOCKS = 16
"""For how many blocks a validator announces the same reading key, unless updates may be late by more blocks."""


def find_due_number(state: ChainState, validator: bytes, newest: bytes) -> int | None:
    """Return the number of the reading key that a validator has to announce now, or None.

    ``newest`` is the newest reading key whose private key the validator has. If it is not the announced one, the
    validator has lost its keys, and announces a new one at once.
    """
    if state.params.payloads != "encrypted":
        return None
    entries = state.core.reading_keys.get(validator, ())
    if not entries:
        return get_next_number(state, validator)

    height = state.core.height
    last = entries[-1]
    if last.from_height > height or len(entries) == MAX_READING_KEYS:
        return None

    # All validators change at the same heights, because each change begins a new session for every trainer (PRIV-2).
    is_from_earlier_period = last.from_height < height - height % KEY_BLOCKS
    covers_all_bases = last.from_height <= get_oldest_base(state.params.sync, height)
    is_lost = last.key != newest
    if (is_from_earlier_period and covers_all_bases) or is_lost:
        return last.number + 1
    return None


def get_reading_duties(state: ChainState, validator: bytes, newest: bytes, forgotten: int) -> list[Duty]:
    """Return the duties to announce a reading key, and to carry out and confirm requests to forget updates.

    Args:
        state: The chain's newest state.
        validator: The public key of a validator that is in force or incoming.
        newest: The newest reading key whose private key it has.
        forgotten: The number of the newest request that it has carried out since its start. After a restart, it carries
            out all requests again, because its secrets may have been restored from a backup.
    """
    duties: list[Duty] = []
    number = find_due_number(state, validator, newest)
    if number is not None:
        duties.append(Publish(ReadingKey(state.chain, validator, number, key=b"")))
    if validator not in state.validators:  # an incoming validator has nothing to forget
        return duties

    request = find_due_request(state, validator)
    confirmed = state.core.forgotten.get(validator, 0)
    if request > forgotten:
        duties.append(ForgetUpdates(request))
    elif forgotten > confirmed:
        duties.append(Publish(Forgotten(state.chain, validator, forgotten)))
    return duties


def find_oldest_number(state: ChainState, validator: bytes) -> int:
    """Return the number of the oldest reading key that an update may still need. All older ones can be deleted.

    If the validator has left and is not a recipient any more, this is above the numbers of all its keys.
    """
    entries = state.core.reading_keys.get(validator, ())
    return entries[0].number if entries else get_next_number(state, validator)
