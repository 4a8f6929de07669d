"""An update counts whatever other trainers publish, also if they copy its payload."""

import pytest

from flobc.protocol.trust import WEIGHT_ONE
from tests.support.dialogue import Chain, build_params

GOOD = 100_000
ATTACKERS = range(3)
HONEST = range(3, 7)
"""The fewest honest trainers of ten that the broker must let through."""


def get_weights(chain: Chain) -> dict[int, int]:
    """Return the weight of each trainer that has one in the newest block."""
    keys = [trainer.public_key for trainer in chain.trainers]
    return {keys.index(item.trainer): item.weight for item in chain.blocks[-1].body.decisions if item.weight}


@pytest.mark.parametrize(("scheme", "num_copies"), [("bsp", 1), ("ssp", 2), ("bap", 2)])
def test_copies_that_come_first_leave_the_honest_trainers_their_majority(scheme, num_copies):
    """ROUND-11, SYNC-30: where a trainer may send several updates, the attack itself supersedes its copies."""
    chain = Chain(trainers=10, params=build_params(scheme, majority_ratio_ppm=700_000, min_attendance_ppm=666_666))
    originals = [chain.update(trainer) for trainer in HONEST]

    for attacker in ATTACKERS:
        for k in range(num_copies):
            root = originals[(attacker * num_copies + k) % len(originals)].payload_root
            chain.votes(chain.update(attacker, k=k, payload_root=root), GOOD, GOOD, GOOD)
        if scheme != "bsp":
            chain.votes(chain.update(attacker, k=num_copies), GOOD, GOOD, GOOD)
    for original in originals:
        chain.votes(original, GOOD, GOOD, GOOD)
    while chain.state.closed is None:
        chain.expire()
    chain.commit()

    assert get_weights(chain) == dict.fromkeys([*ATTACKERS, *HONEST], WEIGHT_ONE // 7)


def test_a_copy_in_an_earlier_block_does_not_displace_the_original():
    """ROUND-11."""
    chain = Chain(params=build_params("bap"))
    original = chain.update(0)
    chain.votes(chain.update(1, payload_root=original.payload_root), GOOD, GOOD, GOOD)
    chain.close_round(2)
    chain.commit()

    chain.votes(original, GOOD, GOOD, GOOD)
    chain.play_round(2)
    assert get_weights(chain).keys() == {0, 2}
