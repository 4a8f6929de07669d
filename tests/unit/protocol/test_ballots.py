"""Votes that name an update by its place in a list (ROUND-20)."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flobc.protocol.messages import Fault, Vote, encode_record
from tests.support.dialogue import Chain, build_batch, build_params, read_votes


def cast(chain, validator, listed, voted, score=0):
    """Return a batch that lists the updates of some trainers, and votes on some."""
    votes = [Vote(chain.update(trainer).update_id, score, Fault.NONE, 1) for trainer in voted]
    return build_batch(chain.state, chain.validators[validator].public_key, tuple(map(chain.update, listed)), votes)


def count_votes(chain):
    pending = chain.state.core.pending
    updates = [chain.update(trainer).update_id for trainer in chain.trainers]
    return [len(pending[update].votes) if update in pending else 0 for update in updates]


@given(st.dictionaries(st.integers(0, 5), st.tuples(st.integers(-1, 1), st.sampled_from(Fault), st.integers(0, 2))))
def test_any_votes_on_several_lists_are_read_as_they_were_cast(verdicts):
    chain = Chain(trainers=6)
    for listed in ((3, 0), (1, 2)):
        chain.say(cast(chain, 0, listed, listed), chain.validators[0])
    votes = [Vote(chain.update(trainer).update_id, *verdict) for trainer, verdict in verdicts.items()]
    batch = build_batch(chain.state, bytes(32), (chain.update(5), chain.update(2), chain.update(4)), votes)
    assert sorted(read_votes(chain.state, batch), key=repr) == sorted(votes, key=repr)


def test_a_vote_on_a_listed_update_takes_one_byte():
    chain = Chain(trainers=50)
    chain.say(cast(chain, 0, range(50), range(50)), chain.validators[0])
    few, many = (len(encode_record(cast(chain, 1, (), range(count)))) for count in (1, 50))
    assert many - few == 49


def test_a_ballot_counts_for_no_other_update_in_a_split_log():
    """The first validator lists the updates in another order in each of two logs."""
    ours = Chain()
    theirs = Chain()
    for chain, order in ((ours, (0, 1)), (theirs, (1, 0))):
        chain.say(cast(chain, 0, order, order), chain.validators[0])
    record = ours.say(cast(ours, 1, (), [0]), ours.validators[1])
    with theirs.refuses("ROUND-5"):
        theirs.send(record)


def test_lists_that_overlap_give_one_vote_for_each_validator_and_update():
    chain = Chain()
    chain.say(cast(chain, 0, (0, 1), (0, 1)), chain.validators[0])
    twice = cast(chain, 1, (1, 1, 2), (1, 2))
    chain.say(replace(twice, ballots=twice.ballots * 2 + cast(chain, 1, (), [1], 1000).ballots), chain.validators[1])
    assert count_votes(chain) == [1, 2, 1]
    assert {vote.score for item in chain.state.core.pending.values() for vote in item.votes.values()} == {0}


def test_a_late_ballot_counts_for_the_updates_that_are_still_pending():
    chain = Chain(params=build_params("bap"))
    chain.say(cast(chain, 0, (0, 1, 2), (0, 1, 2)), chain.validators[0])
    late = cast(chain, 3, (), (0, 1, 2))
    for validator in (1, 2):
        chain.say(cast(chain, validator, (), (0, 1)), chain.validators[validator])
    assert chain.state.closed is not None
    chain.say(late, chain.validators[3])
    assert count_votes(chain) == [0, 0, 2]


@pytest.mark.parametrize("choices", [b"", b"\0", b"\2", b"\0\1"])
def test_invalid_choices_are_no_votes(choices):
    chain = Chain()
    batch = cast(chain, 0, [0], [0])
    with chain.refuses("ROUND-5"):
        chain.say(replace(batch, ballots=(replace(batch.ballots[0], choices=choices),)), chain.validators[0])
