"""Reading keys: which key of each validator opens an update (PRIV-6, PRIV-7).

Theory of operation: a validator announces a new reading key now and then. The key holds for updates whose base is
one of the next blocks. The block's header commits to the state with this key, so a trainer that starts from the block
and the validators that judge its update know the same keys. A key leaves the state when no update can need it any
more. Its owner then deletes the private key, and no attacker can open the old updates with it again.

A validator that never announced a key reads with its signing key. So trainers never have to wait for an announcement.

The *recipients* of an update are the validators and the incoming validators at its base (CHAIN-15). So a new validator
cannot read earlier updates, and a validator that has left cannot read later ones.
"""

from dataclasses import replace

from flobc.errors import RemoteProtocolError
from flobc.protocol.consensus.state import ChainState, CoreState, ReadingKeyEntry
from flobc.protocol.identity import validate_public_key
from flobc.protocol.messages import ReadingKey
from flobc.protocol.sync_schemes import get_oldest_base

MAX_READING_KEYS = 8
"""How many keys of one validator the state can contain. An honest validator needs at most three."""


def require_encryption(state: ChainState, rule: str) -> None:
    """Check that the chain's updates are encrypted.

    Raises:
        RemoteProtocolError: They are not. The error names ``rule``.
    """
    if state.params.payloads != "encrypted":
        raise RemoteProtocolError(
            rule, expected="a chain with encrypted updates", actual="one whose updates anyone can read"
        )


def get_recipients(state: ChainState, base_height: int) -> tuple[bytes, ...]:
    """Return the reading key of each recipient, in ascending order of validator, for updates from this base (PRIV-6).

    The result is the same at all nodes whose open round follows the block of ``base_height`` or a later one, as long as
    the base is allowed.
    """
    recipients = state.core.recipients
    since = max((height for height in recipients if height <= base_height), default=min(recipients))
    return tuple(_get_reading_key(state.core, validator, base_height) for validator in recipients[since])


def _get_reading_key(core: CoreState, validator: bytes, base_height: int) -> bytes:
    """Return a validator's newest reading key that holds for this base, or else its signing key."""
    for entry in reversed(core.reading_keys.get(validator, ())):
        if entry.from_height <= base_height:
            return entry.key
    return validator


def get_next_number(state: ChainState, validator: bytes) -> int:
    """Return the number of a validator's next reading key (PRIV-6).

    A validator announces at most one key per block. So if it has left and returns, its numbers are higher than before.
    """
    entries = state.core.reading_keys.get(validator, ())
    return entries[-1].number + 1 if entries else state.configured_at + 1


def apply_reading_key(state: ChainState, record: ReadingKey) -> ChainState:
    """Add a validator's new reading key. It holds from the next block that closes (PRIV-6).

    Raises:
        RemoteProtocolError: Updates are not encrypted, the number is not the next one, the key is not acceptable, or
            the validator announces too many keys.
    """
    core = state.core
    announced_keys = core.reading_keys.get(record.validator, ())
    next_number = get_next_number(state, record.validator)

    require_encryption(state, "PRIV-6")
    if record.number != next_number:
        raise RemoteProtocolError(
            "PRIV-6", expected=f"reading key {next_number} of this validator", actual=f"number {record.number}"
        )
    has_announced_this_round = bool(announced_keys) and announced_keys[-1].from_height > core.height
    if len(announced_keys) >= MAX_READING_KEYS or has_announced_this_round:
        raise RemoteProtocolError(
            "PRIV-6", expected=f"one reading key per block and {MAX_READING_KEYS} at a time", actual="one more"
        )
    validate_public_key(record.key)

    entry = ReadingKeyEntry(next_number, record.key, from_height=core.height + 1)
    return replace(
        state, core=replace(core, reading_keys={**core.reading_keys, record.validator: (*announced_keys, entry)})
    )


def update_recipients(state: ChainState, core: CoreState, validators: tuple[bytes, ...]) -> CoreState:
    """Return ``core`` with the validators for which the next round's updates are encrypted (PRIV-7).

    These *recipients* are the next round's validators and those of a scheduled plan. Lists of recipients and reading
    keys that no update can need any more are dropped.

    Args:
        state: The state in which a round closes.
        core: The core state after this round.
        validators: The validators of the next round.
    """
    # This is the window of the closing round, not of the next one: validators still have to aggregate its updates.
    oldest_base = get_oldest_base(state.params.sync, state.core.height)
    recipients = _drop_replaced_recipients(core.recipients, oldest_base)

    planned_validators = () if core.scheduled is None else core.scheduled.plan.configuration.validators
    next_recipients = tuple(sorted({*validators, *planned_validators}))
    if recipients[max(recipients)] != next_recipients:
        recipients[core.height] = next_recipients

    readers = set().union(*recipients.values())
    reading_keys = {
        validator: _drop_replaced_keys(entries, oldest_base)
        for validator, entries in core.reading_keys.items()
        if validator in readers
    }
    return replace(core, recipients=recipients, reading_keys=reading_keys)


def _drop_replaced_recipients(
    recipients: dict[int, tuple[bytes, ...]], oldest_base: int
) -> dict[int, tuple[bytes, ...]]:
    """Drop the recipients of each height before the one that holds for the oldest base that an update may have."""
    since = max((height for height in recipients if height <= oldest_base), default=0)
    return {height: keys for height, keys in recipients.items() if height >= since}


def _drop_replaced_keys(entries: tuple[ReadingKeyEntry, ...], oldest_base: int) -> tuple[ReadingKeyEntry, ...]:
    """Drop each key whose successor already holds for the oldest base that an update may have. The newest stays."""
    replaced = sum(successor.from_height <= oldest_base for successor in entries[1:])
    return entries[replaced:]
