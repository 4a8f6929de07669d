"""When a validator announces a reading key, deletes old private keys, and forgets updates (PRIV-7, PRIV-10)."""

from flobc.protocol.consensus.erasure import compute_requests_digest, find_due_request
from flobc.protocol.consensus.key_rotation import MAX_READING_KEYS, get_next_number
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.messages import Forgotten, ReadingKey
from flobc.protocol.roles.duty_types import Duty, ForgetUpdates, Publish
from flobc.protocol.sync_schemes import get_oldest_base

KEY_BLOCKS = 16
"""For how many blocks a validator announces the same reading key, unless updates may be late by more blocks."""


def find_due_number(state: ChainState, validator: bytes, own_newest_key: bytes) -> int | None:
    """Return the number of the reading key that a validator has to announce now, or None if no new key is due.

    A validator changes its key every ``KEY_BLOCKS`` blocks, once no update needs the key before the current one.

    ``own_newest_key`` is the newest reading key whose private key the validator has. If it is not the announced one,
    the validator has lost its keys, and announces a new one at once.
    """
    if state.params.payloads != "encrypted":
        return None
    announced_keys = state.core.reading_keys.get(validator, ())
    if not announced_keys:
        return get_next_number(state, validator)

    height = state.core.height
    last_announced = announced_keys[-1]
    has_announced_this_round = last_announced.from_height > height
    if has_announced_this_round or len(announced_keys) == MAX_READING_KEYS:
        return None

    # All validators change at the same heights, because each change begins a new session for every trainer (PRIV-2).
    is_from_earlier_period = last_announced.from_height < height - height % KEY_BLOCKS
    covers_all_bases = last_announced.from_height <= get_oldest_base(state.params.sync, height)
    is_lost = last_announced.key != own_newest_key
    if (is_from_earlier_period and covers_all_bases) or is_lost:
        return last_announced.number + 1
    return None


def get_reading_duties(
    state: ChainState, validator: bytes, own_newest_key: bytes, carried_out: Forgotten | None
) -> list[Duty]:
    """Return the duties to announce a reading key, and to carry out and confirm requests to forget updates.

    Args:
        state: The chain's newest state.
        validator: The public key of a validator that is in force or incoming.
        own_newest_key: The newest reading key whose private key it has.
        carried_out: Names the requests that it has carried out last, if any since its start. After a restart, it
            carries out all requests again, because its secrets may have been restored from a backup.
    """
    duties: list[Duty] = []
    key_number = find_due_number(state, validator, own_newest_key)
    if key_number is not None:  # the key is left empty, because the node creates and stores it just before publishing
        duties.append(Publish(ReadingKey(state.chain, validator, key_number, key=b"")))
    if validator not in state.validators:  # an incoming validator has nothing to forget
        return duties

    due_request = find_due_request(state, validator)
    if not due_request:
        return duties

    confirmation = Forgotten(state.chain, validator, due_request, compute_requests_digest(state.core, due_request))
    if confirmation != carried_out:
        duties.append(ForgetUpdates(confirmation))
    elif due_request > state.core.forgotten.get(validator, 0):
        duties.append(Publish(confirmation))
    return duties


def find_oldest_number(state: ChainState, validator: bytes) -> int:
    """Return the number of the oldest reading key that an update may still need. All older ones can be deleted.

    If the validator has left and is not a recipient any more, this is above the numbers of all its keys.
    """
    entries = state.core.reading_keys.get(validator, ())
    return entries[0].number if entries else get_next_number(state, validator)
