"""The one account of a chain's health."""

from pathlib import Path

import pytest

from flobc.analysis.health import PulseMeter, compute_stall_s, describe_lack, judge_health
from flobc.ports.pulse import STOPPED, Pulse
from flobc.protocol.params import ChainParams
from tests.support.dialogue import Chain
from tests.support.explored import ExploredChain

PARAMS = ChainParams()


@pytest.mark.parametrize(
    ("pulse", "rounds", "is_converged", "state"),
    [
        (Pulse(lacks="a vote", age_s=5, round_s=1), None, False, "training"),
        (Pulse(lacks="a vote", age_s=7, round_s=1), None, False, "waiting"),
        (Pulse(lacks="a vote", age_s=100, round_s=60), None, False, "training"),
        (Pulse(lacks="a vote", age_s=110, round_s=60), None, False, "waiting"),
        (Pulse(lacks="a vote", age_s=1, round_s=1), None, True, "converged"),
        (Pulse(lacks="a vote", age_s=900, is_quiet=True), None, True, "converged"),
        (Pulse(lacks="a vote", age_s=900), None, True, "waiting"),
        (Pulse(lacks="a vote", age_s=900), 200, False, "finished"),
        (Pulse(lacks="a vote", age_s=900, is_over=True), None, False, "finished"),
        (Pulse(age_s=900), None, False, "training"),
        (Pulse(lacks="a vote", age_s=1), None, False, "unknown"),
        (Pulse(), None, False, "unknown"),
        (STOPPED, 201, True, "stopped"),
    ],
)
def test_states(pulse, rounds, is_converged, state):
    health = judge_health(pulse, PARAMS, 200, rounds, is_converged=is_converged)
    assert health.state == state
    assert (health.round_s is not None) == (pulse.round_s is not None and state != "waiting"), (
        "a rate is right or absent"
    )


def test_a_chain_stalls_when_its_alert_says_so():
    rules = (Path(__file__).parents[3] / "charts/flobc/files/rules/chain.yaml").read_text()
    assert "block_age_seconds:min > 60 + 5 * max by (namespace, release) (flobc_round_timeout_seconds)" in rules
    limit_s = 60 + 5 * PARAMS.sync.round_timeout_ms / 1000
    assert compute_stall_s(PARAMS) == limit_s
    stalls = [
        judge_health(Pulse(lacks="a vote", age_s=limit_s + more), PARAMS, 3, None, is_converged=False)
        for more in (0, 1)
    ]
    assert [health.is_stalled for health in stalls] == [False, True]


def test_a_round_names_the_validators_whose_votes_it_lacks():
    chain = Chain(trainers=4)
    chain.votes(chain.update(0), 100_000)
    lack = describe_lack(chain.state)
    named = [chain.state.get_name(key) in lack for key in chain.state.validators]
    assert lack.startswith("round 1 lacks the votes of ")
    assert sorted(named) == [False, True, True, True]


def test_the_pulse_has_the_age_of_the_newest_block_and_the_usual_round():
    now_s = [0.0]
    meter = PulseMeter(lambda: now_s[0])
    explored = ExploredChain()
    meter.add(explored.chain.state)
    for time_s in (2, 4, 6, 60, 62):
        now_s[0] = time_s
        explored.grow()
        meter.add(explored.chain.state)
    now_s[0] = 70
    meter.add(explored.chain.state)
    assert (meter.read().age_s, meter.read().round_s) == (8, 2)
