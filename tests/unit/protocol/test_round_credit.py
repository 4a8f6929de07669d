"""What a closing round hands to the trust policy."""

import pytest

from flobc.protocol.messages import Fault
from flobc.protocol.trust import TRUST_ONE, WEIGHT_ONE
from tests.support.dialogue import Chain, build_params

GOOD = 100_000


def test_a_fault_counts_even_beside_an_accepted_update():
    """TRUST-12, TRUST-21: a good update in the same round does not buy off a faulty one."""
    chain = Chain(params=build_params(majority_ratio_ppm=1_000_000, accept_tolerance=100_000))
    chain.faults(chain.update(0, k=0), *[Fault.NON_FINITE] * 3)
    chain.votes(chain.update(0, k=1), GOOD, GOOD, GOOD)
    chain.close_round(1, 2)
    assert chain.trust(0) == 0
    assert chain.trust(1) == chain.trust(2) > chain.trust(0)


def test_a_superseded_update_counts_for_nothing():
    """ROUND-11, TRUST-12: of two accepted updates the newer one is used and credited, the other left alone."""
    params = build_params(majority_ratio_ppm=1_000_000, accept_tolerance=100_000)
    once = Chain(params=params)
    twice = Chain(params=params)
    twice.votes(twice.update(0, k=0), -90_000, -90_000, -90_000)
    for chain in (once, twice):
        chain.votes(chain.update(0, k=1), GOOD, GOOD, GOOD)
        chain.close_round(1, 2)
        chain.commit()
    assert (0, "SUPERSEDED") in twice.outcomes()
    assert [twice.trust(i) for i in range(3)] == [once.trust(i) for i in range(3)]


@pytest.mark.parametrize("policy", ["flobc", "penalty"])
def test_a_convicted_trainer_counts_as_one_fault_whatever_else_it_sent(policy):
    """ROUND-12, TRUST-7, TRUST-21."""
    chain = Chain(params=build_params(policy=policy, majority_ratio_ppm=1_000_000, accept_tolerance=100_000))
    chain.votes(chain.update(0, k=1), GOOD, GOOD, GOOD)
    chain.send(chain.evidence(chain.update(0, norm=1), chain.update(0, norm=2)))
    chain.close_round(1, 2)
    assert chain.trust(0) == 0
    if policy == "flobc":
        assert chain.trust(1) == chain.trust(2) == TRUST_ONE // 2


@pytest.mark.parametrize("scoring", ["alone", "none"])
def test_without_joint_scoring_trust_and_weight_return_after_a_fault(scoring):
    """TRUST-12, TRUST-20, TRUST-21: an accepted update counts, although its trainer's trust gives it no weight."""
    chain = Chain(params=build_params("bsp", scoring=scoring, probation_rounds=1))
    chain.faults(chain.update(0), *[Fault.NON_FINITE] * 3)
    chain.play_round(1, 2, score=0)
    assert chain.play_round(score=0).body.decisions[0].weight == 0
    assert chain.trust(0) == 1_500_000
    assert [item.weight for item in chain.play_round(score=0).accepted] == [WEIGHT_ONE // 3] * 3


def test_scored_alone_one_accepted_update_makes_up_for_a_rejection():
    """TRUST-20."""
    chain = Chain(params=build_params("bsp"))
    chain.votes(chain.update(0), *[-900_000] * 3)
    chain.play_round(1, 2)
    trust = [chain.trust(0)]
    for _ in range(3):
        chain.play_round()
        trust.append(chain.trust(0))
    assert trust == [0, 1_500_000, 2_000_000, 2_000_000]
