"""Who can have updates forgotten, and when a validator may say that it has done so (PRIV-9, PRIV-10)."""

import pytest

from flobc.protocol.consensus.erasure import compute_requests_digest, find_due_request, is_forgotten
from flobc.protocol.messages import Forget, Forgotten
from flobc.protocol.roles.duty_types import ForgetUpdates, Publish
from flobc.protocol.roles.reading_key_duties import get_reading_duties
from tests.support.dialogue import Chain, identity
from tests.support.secretive_chain import SecretiveChain


def list_forgotten(chain: SecretiveChain, bases: int = 6) -> list[list[int]]:
    """For each trainer, the bases from which its updates are to be forgotten."""
    keys = [trainer.public_key for trainer in chain.trainers]
    return [[base for base in range(bases) if is_forgotten(chain.state, key, base)] for key in keys]


def play(chain: Chain, rounds: int) -> None:
    for _ in range(rounds):
        chain.play_round()


def test_a_trainer_has_its_own_updates_forgotten():
    """PRIV-9"""
    chain = SecretiveChain()
    play(chain, 3)
    chain.forget(1, 2)
    assert list_forgotten(chain) == [[], [0, 1], []]
    chain.forget(1, 4)
    assert list_forgotten(chain) == [[], [0, 1, 2, 3], []]


def test_all_updates_are_forgotten_as_far_as_a_quorum_asks():
    """PRIV-9: three of four; the fourth could otherwise destroy what proves its faults."""
    chain = SecretiveChain()
    play(chain, 5)
    for validator, before in enumerate((5, 3)):
        chain.forget(validator, before, role="validator")
        assert list_forgotten(chain) == [[], [], []]
    chain.forget(2, 1, role="validator")
    assert list_forgotten(chain) == [[0]] * 3
    chain.forget(3, 6, role="validator")
    assert list_forgotten(chain) == [[0, 1, 2]] * 3


def test_invalid_requests():
    """PRIV-9: of strangers, for updates of later blocks, or for nothing new; so no old request can be repeated."""
    chain = SecretiveChain()
    play(chain, 2)
    request = chain.forget(0, 2)
    for before in (0, 1, 2, 4):
        with chain.refuses("PRIV-9"):
            chain.forget(0, before)
    with chain.refuses("PRIV-9"):
        chain.send(request)
    stranger = identity("stranger")
    with chain.refuses("PRIV-9"):
        chain.say(Forget(chain.state.chain, stranger.public_key, 1), stranger)
    with chain.refuses("WIRE-9"):
        chain.say(Forget(chain.state.chain, chain.trainers[1].public_key, 1), chain.trainers[2])
    with Chain().refuses("PRIV-9"):
        open_chain = Chain()
        open_chain.say(Forget(open_chain.state.chain, open_chain.trainers[0].public_key, 1), open_chain.trainers[0])


@pytest.mark.parametrize("staleness", [1, 3])
def test_a_validator_forgets_when_its_keys_are_gone(staleness: int):
    """PRIV-10: before that, it could open the updates again; and the open round may still use them."""
    chain = SecretiveChain(max_staleness=staleness)
    validator = chain.validators[0].public_key
    chain.announce(0, 1)
    play(chain, 4)
    chain.forget(0, 3)
    play(chain, 12)
    assert find_due_request(chain.state, validator) == 0, "it still has the key for updates from block 1 on"

    chain.announce(0, 2)
    waited = 0
    while not find_due_request(chain.state, validator):
        chain.play_round()
        waited += 1
    assert waited == staleness + 2

    newest = identity("reading", 0, 2).public_key
    confirmation = Forgotten(chain.state.chain, validator, 1, compute_requests_digest(chain.state.core, 1))
    assert get_reading_duties(chain.state, validator, newest, carried_out=None) == [ForgetUpdates(confirmation)]
    assert get_reading_duties(chain.state, validator, newest, carried_out=confirmation) == [Publish(confirmation)]

    chain.confirm(0, 1)
    assert get_reading_duties(chain.state, validator, newest, carried_out=confirmation) == []
    duties = get_reading_duties(chain.state, validator, newest, carried_out=None)
    assert duties == [ForgetUpdates(confirmation)], "after a restart, because its directory may come from a backup"


@pytest.mark.parametrize(("trainer", "before"), [(1, 1), (0, 2)])
def test_a_confirmation_does_not_count_for_the_request_of_that_number_on_another_log(trainer, before):
    """PRIV-10."""
    chain, other = SecretiveChain(), SecretiveChain()
    play(chain, 1)
    play(other, 1)
    chain.forget(0, 1)
    other.forget(trainer, before)

    confirmation = chain.confirm(0, 1)
    with other.refuses("PRIV-10"):
        other.send(confirmation)


def test_a_later_request_does_not_delay_earlier_ones():
    """PRIV-10: otherwise a trainer that asks at each block would keep all others from being forgotten."""
    chain = SecretiveChain(max_staleness=1)
    validator = chain.validators[0].public_key
    chain.announce(0, 1)
    play(chain, 2)
    chain.forget(0, 2)
    chain.announce(0, 2)
    play(chain, 4)
    chain.forget(1, chain.state.height)
    assert find_due_request(chain.state, validator) == 1


def test_invalid_confirmations():
    """PRIV-10: of a request that does not exist, and the same one again."""
    chain = SecretiveChain()
    with chain.refuses("PRIV-10"):
        chain.confirm(0, 1)
    chain.forget(0, 1)
    chain.confirm(0, 1)
    for number in (0, 1, 2):
        with chain.refuses("PRIV-10"):
            chain.confirm(0, number)
