"""A trainer's own part of the state, and what a ledger cannot make it believe (CHAIN-47)."""

from dataclasses import replace

import pytest

from flobc.errors import RemoteProtocolError
from flobc.protocol.consensus.state_proofs import StateLeaf, StateTree, read_state_proof
from flobc.protocol.encoding import decode, encode
from flobc.protocol.messages import Fault, Vote
from flobc.protocol.roles.trainer import TrainerRole, choose_residual, get_duties
from tests.support.dialogue import Chain, build_batch, build_params, identity


@pytest.fixture(scope="module")
def chain():
    """After one block. Of the drawn trainers, some were accepted and one is pending."""
    made = Chain(trainers=10, params=build_params("bap", participation_ppm=600_000))
    late, *others = (at for at, trainer in enumerate(made.trainers) if trainer.public_key in made.state.core.samples[0])
    made.vote(0, made.update(late))
    made.close_round(*others)
    core = made.state.core
    made.commit()
    made.state = replace(made.state, core=core)
    assert made.state.core.pending
    return made


def test_each_trainer_decides_with_its_part_as_with_the_whole_state(chain):
    state = chain.state
    tree = StateTree(state.core)
    outcomes = set()
    for trainer in (*chain.trainers, *(identity("stranger", number) for number in range(20))):
        key = trainer.public_key
        own = replace(state, core=read_state_proof(tree.prove([key]), state.head.header, [key]))
        assert len(own.core.trainers) <= 1
        duties = get_duties(TrainerRole(key), own)
        residual = choose_residual(own, [chain.update(trainer, 0)])
        assert (duties, residual) == (
            get_duties(TrainerRole(key), state),
            choose_residual(state, [chain.update(trainer, 0)]),
        )
        outcomes.add((bool(duties), residual is None))
    assert len(outcomes) > 2


def test_invalid_proofs_that_hide_or_change_an_entry(chain):
    tree = StateTree(chain.state.core)
    keys = [trainer.public_key for trainer in chain.trainers]
    true = tree.prove([keys[4]])
    (own,) = true.leaves
    (before,) = tree.prove([keys[3]]).leaves
    for forged in (
        replace(true, leaves=()),
        tree.prove(keys[:4] + keys[5:]),
        replace(true, leaves=(replace(own, leaf=encode(replace(decode(StateLeaf, own.leaf), entry=None))),)),
        replace(true, leaves=(replace(before, leaf=encode(replace(decode(StateLeaf, before.leaf), next_key=None))),)),
        replace(true, summary=replace(true.summary, core=replace(true.summary.core, recipients={0: (keys[0],)}))),
    ):
        with pytest.raises(RemoteProtocolError, match="CHAIN-47"):
            read_state_proof(forged, chain.state.head.header, [keys[4]])


def test_ten_times_the_trainers_add_a_few_hashes_to_a_proof():
    def measure(trainers):
        chain = Chain(validators=1, trainers=trainers, params=build_params("ssp"))
        validator = chain.validators[0]
        headers = tuple(map(chain.update, chain.trainers))
        votes = [Vote(header.update_id, 0, Fault.NONE, 1) for header in headers]
        chain.say(build_batch(chain.state, validator.public_key, headers, votes), validator)
        block = chain.commit()
        return len(encode(block.certified_header) + encode(StateTree(chain.state.core).prove([headers[0].trainer])))

    assert measure(250) - measure(25) == 3 * 32
