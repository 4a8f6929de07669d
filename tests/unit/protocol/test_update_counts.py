"""The state counts every update that a trainer published, because each costs privacy (PRIV-16, PRIV-17)."""

from dataclasses import replace

import pytest

from flobc.protocol.params import PrivacyParams
from flobc.protocol.roles import trainer as rules
from flobc.protocol.roles.duty_types import Train
from tests.support.dialogue import Chain, build_params


def count(chain: Chain, trainer: int = 0) -> int:
    return chain.state.core.trainers[chain.trainers[trainer].public_key].updates


def build_chain(noise: int = 0) -> Chain:
    return Chain(params=replace(build_params("bap", max_updates_per_round=3), privacy=PrivacyParams(noise=noise)))


def test_rejected_updates_count():
    chain = build_chain()
    chain.votes(chain.update(0), -900_000, -900_000, -900_000)
    chain.votes(chain.update(1), 0, 0, 0)
    assert (count(chain, 0), count(chain, 1), count(chain, 2)) == (1, 1, 0)


def test_updates_that_the_log_lacks_count():
    """PRIV-16. The header says that two earlier updates came too late."""
    chain = build_chain()
    chain.vote(0, chain.update(0, updates=3))
    assert count(chain) == 3
    chain.vote(1, chain.update(0, updates=3))
    assert count(chain) == 3, "another vote on the same update is no update"


def test_a_trainer_cannot_hide_an_update():
    """PRIV-16. Each header in the log counts, whatever it says."""
    chain = build_chain()
    for k in range(3):
        chain.vote(0, chain.update(0, k=k, updates=1))
    assert count(chain) == 3


def list_trainings(chain: Chain, *signed) -> list[Train]:
    role = rules.TrainerRole(chain.trainers[0].public_key)
    for header in signed:
        role = rules.on_published(role, header)
    return [duty for duty in rules.get_duties(role, chain.state) if isinstance(duty, Train)]


@pytest.mark.parametrize("remembers", [True, False])
def test_the_next_header_continues_the_count(remembers):
    """A trainer that lost its memory continues with the number in the state."""
    chain = build_chain()
    first = chain.update(0, updates=5)
    chain.votes(first, 0, 0, 0)
    actual = list_trainings(chain, first) if remembers else list_trainings(chain)
    assert [duty.updates for duty in actual] == [6]


def test_a_private_trainer_publishes_one_update_per_base():
    """PRIV-17"""
    open_chain = build_chain()
    private = build_chain(noise=1_000_000)
    assert [duty.k for duty in list_trainings(open_chain, open_chain.update(0))] == [1]
    assert list_trainings(private, private.update(0)) == []
