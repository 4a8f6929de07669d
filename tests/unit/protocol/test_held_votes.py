"""Votes may wait for one another, but no round may wait for them (ROUND-21)."""

import pytest

from flobc.protocol.blocks import Closing
from flobc.protocol.messages import BaseReport, Timeout, VoteBatch, compute_update_id, decode_record
from flobc.protocol.roles import validator as rules
from flobc.protocol.roles.duty_types import BaseEvaluation, Duty
from flobc.protocol.sync_schemes import SCHEMES
from tests.support import replica as support
from tests.support.dialogue import Chain, build_params
from tests.support.replica import Replica, run


def judge(chain: Chain, *trainers: int) -> rules.ValidatorRole:
    """The last validator's role after it scored these trainers' updates and sent no vote."""
    headers = [chain.update(trainer) for trainer in trainers]
    height = chain.state.height
    role = rules.on_evaluated(
        rules.ValidatorRole(chain.validators[-1].public_key), BaseEvaluation(b"", BaseReport(height, 10**6, 0))
    )
    role = rules.on_payloads_complete(role, chain.state, headers)
    return rules.on_scored(role, [rules.build_score_vote(compute_update_id(item), 0, 1) for item in headers])


@pytest.mark.parametrize(("scheme", "enough"), [("bsp", 5), ("ssp", 5), ("bap", 3)])
def test_votes_are_due_when_the_validator_has_judged_what_the_round_waits_for(scheme: str, enough: int) -> None:
    chain = Chain(trainers=5, params=build_params(scheme))
    actual = [rules.are_votes_due(judge(chain, *range(judged)), chain.state) for judged in range(1, 6)]
    assert actual == [judged >= enough for judged in range(1, 6)]


def test_votes_are_due_when_the_timer_has_expired() -> None:
    """ROUND-17: they must be in the log before the Timeout that may close the round."""
    chain = Chain(params=build_params("bsp"))
    role = judge(chain, 0)
    assert not rules.are_votes_due(role, chain.state)
    assert rules.are_votes_due(rules.on_timer_expired(role, Timeout(chain.state.chain, role.key, 1, 0)), chain.state)
    chain.expire()
    assert rules.are_votes_due(role, chain.state)


@pytest.mark.parametrize("lists", [False, True])
def test_votes_are_due_when_the_log_lists_updates_that_this_validator_lacks(lists: bool) -> None:
    chain = Chain(params=build_params("bsp"))
    role = judge(chain, 0)
    chain.vote(0, chain.update(1))
    assert not rules.are_votes_due(role, chain.state, lists=lists)
    chain.vote(0, chain.update(2))
    assert rules.are_votes_due(role, chain.state, lists=lists) is lists
    chain.vote(0, chain.update(0))
    assert rules.are_votes_due(role, chain.state, lists=lists)


def test_the_sealers_of_the_last_block_list_in_turn() -> None:
    chain = Chain()
    turns = []
    for _ in range(3):
        chain.play_round()
        turns.append([rules.find_turn(chain.state, key) for key in chain.state.validators])
    assert turns == [[2, 0, 1, 3], [1, 2, 0, 3], [0, 1, 2, 3]]


def test_votes_for_the_next_round_are_due_while_the_last_block_is_sealed() -> None:
    """ROUND-16: the seal that certifies a block can then close the next round at once."""
    chain = Chain(trainers=5, params=build_params("bap", majority_ratio_ppm=400_000))
    chain.close_round(0, 1)
    assert chain.state.closed is not None
    assert not rules.are_votes_due(judge(chain, 2), chain.state)
    assert rules.are_votes_due(judge(chain, 2, 3), chain.state)


def test_a_vote_that_comes_after_its_round_is_not_due() -> None:
    """Its header was forgotten when the block was certified."""
    chain = Chain(trainers=2, params=build_params("bsp"))
    late = judge(chain, 0, 1)
    chain.play_round(0, 1)
    votes = list(late.updates.votes.values())
    role = rules.on_scored(rules.forget_old(late, chain.state), votes)
    assert rules.build_vote_batch(role, chain.state) is None
    assert not rules.are_votes_due(role, chain.state)


@pytest.mark.slow
@pytest.mark.parametrize("silent", [0, 1])
@pytest.mark.parametrize("absent", [0, 1])
@pytest.mark.parametrize("scheme", SCHEMES)
def test_rounds_close_as_if_no_vote_had_waited(
    monkeypatch: pytest.MonkeyPatch, scheme: str, absent: int, silent: int
) -> None:
    """With a validator or a trainer that never speaks, too. There are fewer records, and as many decisions."""

    def play() -> tuple[Closing, int, int, int]:
        chain = Chain(trainers=5, params=build_params(scheme))
        log = []
        members = list(enumerate(chain.validators))[silent:]
        replicas = [Replica(index, signer, chain.genesis, log, lambda *_: 100_000) for index, signer in members]
        for trainer in range(5 - absent):
            for replica in replicas:
                replica.deliver(chain.update(trainer))
                replica.step()
        assert run(replicas, lambda state: state.height == 1)
        header = replicas[0].state.head.header
        batches = sum(isinstance(decode_record(record), VoteBatch) for record in log)
        return header.closing, header.step, header.num_decisions, batches

    def hold(role: rules.ValidatorRole, state: rules.ChainState) -> tuple[Duty, ...]:
        scoring = rules.find_scoring_duties(role, state)
        last = rules.get_last_duties(role, state, may_vote=rules.are_votes_due(role, state))
        return (*rules.get_first_duties(role, state), *scoring, *last)

    *expected, batches = play()
    monkeypatch.setattr(support, "get_duties", hold)
    *actual, fewer = play()
    assert actual == expected
    assert fewer < batches
