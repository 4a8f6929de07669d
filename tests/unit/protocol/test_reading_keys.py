"""Reading keys change, and all nodes agree which of them open an update (PRIV-6, PRIV-7)."""

import dataclasses

import pytest

from flobc.protocol.consensus.key_rotation import MAX_READING_KEYS, get_recipients
from flobc.protocol.encoding import decode, encode
from flobc.protocol.messages import ReadingKey, decode_record, encode_record
from flobc.protocol.roles.reading_key_duties import KEY_BLOCKS, find_due_number, find_oldest_number
from tests.support.dialogue import Chain, identity
from tests.support.secretive_chain import SecretiveChain


def test_a_key_holds_from_the_next_block_on():
    """PRIV-6: block 1 names the key for updates from there; updates from block 0 need the old one."""
    chain = SecretiveChain()
    signing = tuple(one.public_key for one in chain.validators)
    chain.announce(1, 1)
    chain.close_round(0, 1, 2)
    chain.announce(2, 1)  # too late for block 1, whose state is fixed
    chain.commit()
    first = identity("reading", 1, 1).public_key
    second = identity("reading", 2, 1).public_key
    assert get_recipients(chain.state, 0) == signing
    assert get_recipients(chain.state, 1) == (signing[0], first, signing[2], signing[3])
    chain.play_round()
    assert get_recipients(chain.state, 1) == (signing[0], first, signing[2], signing[3])
    assert get_recipients(chain.state, 2) == (signing[0], first, second, signing[3])


def test_all_nodes_know_the_same_recipients():
    """PRIV-6: a trainer that knows only the state in a block's header, and any validator that is ahead of it."""
    chain = SecretiveChain(max_staleness=3)
    expected: dict[int, tuple[bytes, ...]] = {}
    for height in range(12):
        for validator in range(4):
            if height % (validator + 1) == 0:
                entries = chain.state.core.reading_keys.get(chain.validators[validator].public_key, ())
                chain.announce(validator, entries[-1].number + 1 if entries else 1)
        chain.close_round()
        header_state = dataclasses.replace(chain.state, core=decode(type(chain.state.core), encode(chain.state.core)))
        expected[height + 1] = get_recipients(header_state, height + 1)
        chain.commit()
        for base in range(max(1, height - 2), height + 2):
            assert get_recipients(chain.state, base) == expected[base]


@pytest.mark.parametrize(("scheme", "window"), [("bsp", 0), ("bap", 2)])
def test_a_key_is_forgotten_when_no_update_needs_it(scheme: str, window: int):
    """PRIV-7: only then may its owner delete the private key."""
    chain = SecretiveChain(scheme, max_staleness=2)
    validator = chain.validators[0].public_key
    chain.announce(0, 1)
    for _ in range(5):
        chain.play_round()
    chain.announce(0, 2)  # for updates from block 6 on
    oldest = {}
    for _ in range(6):
        chain.close_round()
        oldest[chain.state.core.height] = find_oldest_number(chain.state, validator)
        chain.commit()
    # Block 6 + window + 1 is the last one that may use an update from block 5.
    last = 6 + window
    assert {height for height, number in oldest.items() if number == 1} == set(range(6, last + 1))
    assert oldest[last + 1] == 2


def test_invalid_announcements():
    """PRIV-6: an old one again, another number, an invalid key, a second one before the next block."""
    chain = SecretiveChain()
    first = chain.announce(0, 1)
    with chain.refuses("PRIV-6"):
        chain.send(first)
    with chain.refuses("PRIV-6"):
        chain.announce(0, 2)
    with chain.refuses("PRIV-6"):
        chain.announce(1, 2)
    with chain.refuses("WIRE-13"):
        chain.announce(1, 1, key=bytes(32))
    chain.play_round()
    chain.announce(0, 2)
    with chain.refuses("PRIV-6"):
        chain.send(first)


def test_invalid_announcements_of_others():
    """ROUND-1, WIRE-9: no other key can replace a validator's key, so that it reads nothing any more."""
    chain = SecretiveChain()
    record = decode_record(chain.announce(0, 1))
    assert isinstance(record, ReadingKey)
    with chain.refuses("WIRE-9"):
        chain.send(encode_record(dataclasses.replace(record, validator=chain.validators[1].public_key)))
    with chain.refuses("ROUND-1"):
        chain.say(dataclasses.replace(record, validator=chain.trainers[0].public_key), chain.trainers[0])


def test_invalid_reading_keys_of_an_open_chain():
    """PRIV-6"""
    chain = Chain()
    with chain.refuses("PRIV-6"):
        chain.say(ReadingKey(chain.state.chain, chain.validators[0].public_key, 1, bytes(32)), chain.validators[0])
    assert find_due_number(chain.state, chain.validators[0].public_key, b"") is None


def test_the_state_holds_a_limited_number_of_keys():
    """PRIV-6: even if updates may be late without limit, and a validator announces as often as it can."""
    chain = SecretiveChain(max_staleness=2**31 - 1)
    for number in range(1, MAX_READING_KEYS + 1):
        chain.announce(0, number)
        chain.play_round()
    with chain.refuses("PRIV-6"):
        chain.announce(0, MAX_READING_KEYS + 1)
    assert chain.due(0, b"lost") is None


def test_when_a_validator_announces_a_key():
    """PRIV-7: at once, then every KEY_BLOCKS blocks, and whenever it has lost its private keys."""
    chain = SecretiveChain(max_staleness=2)
    key = identity("reading", 0, 1).public_key
    assert chain.due(0, b"") == 1
    chain.announce(0, 1)
    assert chain.due(0, key) is None
    assert chain.due(0, b"") is None  # the chain would refuse it
    due = []
    for _ in range(KEY_BLOCKS):
        chain.play_round()
        due.append(chain.due(0, key))
        assert chain.due(0, b"another key") == 2
    assert due == [None] * (KEY_BLOCKS - 1) + [2]
