"""Each node has one name, which no other node can take (CHAIN-50..CHAIN-52)."""

from dataclasses import replace

import pytest

from flobc.chain.reconfiguration import Changes, build_plan, describe_plan
from flobc.errors import RemoteProtocolError, UsageError
from flobc.protocol.consensus.node_names import get_names
from flobc.protocol.consensus.reconfiguration import validate_plan
from flobc.protocol.consensus.state_proofs import StateTree, read_state_proof
from flobc.protocol.encoding import compute_digest, encode
from flobc.protocol.genesis import get_chain_id, validate_genesis
from flobc.protocol.messages import Join, countersigning_bytes
from flobc.protocol.names import MAX_NAME_LENGTH, is_valid_name
from tests.support.dialogue import Chain, build_genesis, build_params, identity
from tests.support.reconfiguration import NEWCOMERS, ChangingChain

SECRET = identity("invitation")
INVALID = (
    "",
    "Lab",
    "7up",
    "lab-",
    "lab 1",
    "lab\n",
    "lab#2",
    "l\N{CYRILLIC SMALL LETTER A}b",
    "<b>",
    "other",
    "eb65fc03",
    "x" * (MAX_NAME_LENGTH + 1),
)


def join(chain: Chain, label: object, name: str) -> str:
    """Let a new key join, with an invitation if the chain needs one. Return the name that it gets."""
    signer = identity("joiner", label)
    is_invited = chain.state.params.admission.mode == "invite"
    chain.join(signer, chain.invite(SECRET, max_joins=100) if is_invited else None, SECRET, name)
    return chain.state.get_name(signer.public_key)


def test_the_longest_pod_has_a_name_for_each_of_its_trainers():
    """CHAIN-50."""
    assert is_valid_name(f"{'p' * 61}-0.{2**32 - 1}")


@pytest.mark.parametrize("name", INVALID)
def test_invalid_name_in_a_genesis_a_join_or_a_plan(name):
    """CHAIN-50."""
    chain = ChangingChain(params=build_params(mode="open"))
    with pytest.raises(UsageError, match="cannot be a node's name"):
        validate_genesis(replace(chain.genesis, names={chain.genesis.trainers[0]: name}))
    with pytest.raises(RemoteProtocolError, match="CHAIN-50"):
        join(chain, 0, name)
    plan = replace(chain.build_plan(admitted=NEWCOMERS[:1]), names={NEWCOMERS[0].public_key: name})
    with pytest.raises(RemoteProtocolError, match="cannot be a node's name"):
        chain.schedule(plan)


def test_a_genesis_gives_a_name_once_in_each_role_and_only_to_members():
    """CHAIN-50."""
    genesis = build_genesis()
    party = replace(genesis, names={genesis.trainers[0]: "north", genesis.validators[0]: "north"})
    validate_genesis(party)
    assert get_chain_id(party) != get_chain_id(genesis)
    with pytest.raises(UsageError, match="north to two nodes"):
        validate_genesis(replace(genesis, names=dict.fromkeys(genesis.trainers[:2], "north")))
    with pytest.raises(UsageError, match="does not add it"):
        validate_genesis(replace(genesis, names={SECRET.public_key: "north"}))


def test_an_invited_trainer_gets_a_free_name_and_else_a_number():
    """CHAIN-51."""
    chain = Chain(params=build_params(mode="invite"))
    asked = ("pod-3", "pod-3", "pod-3", "trainer-0", "validator-0", "trainer-l", "trainer.2", "p0d-3")
    assert [join(chain, label, name) for label, name in enumerate(asked)] == [
        "pod-3",
        "pod-3#2",
        "pod-3#3",
        "trainer-0#2",
        "validator-0#2",
        "trainer-l#2",
        "trainer.2#2",
        "p0d-3#4",
    ]
    assert chain.state.get_name(chain.genesis.trainers[0]) == "trainer-0"


def test_a_claim_that_only_its_trainer_has_signed_occupies_no_name():
    """CHAIN-51."""
    chain = ChangingChain(params=build_params(mode="open"))
    assert [join(chain, label, "lab") for label in range(2)] == ["lab#1", "lab#2"]
    lab = NEWCOMERS[0].public_key
    chain.carry_out(build_plan(chain.state, Changes(add_trainers=[lab], names={lab: "lab"}), chain.state.params))
    assert chain.state.get_name(lab) == "lab"


def test_invalid_countersignature_for_another_name():
    """CHAIN-50."""
    chain = Chain(params=build_params(mode="invite"))
    signer = identity("joiner")
    vouched = SECRET.sign(countersigning_bytes(chain.state.chain, signer.public_key, SECRET.public_key, "lab"))
    with pytest.raises(RemoteProtocolError, match="countersignature"):
        chain.say(Join(chain.state.chain, signer.public_key, "clinic", chain.invite(SECRET), vouched), signer)


def test_a_removed_member_keeps_its_name():
    """CHAIN-51, CHAIN-52."""
    chain = ChangingChain(params=build_params(mode="invite"))
    assert join(chain, "first", "lab") == "lab"
    first = identity("joiner", "first")
    chain.carry_out(chain.build_plan(removed=[first]))
    assert join(chain, "second", "lab") == "lab#2"

    renaming = replace(chain.build_plan(admitted=[first]), names={first.public_key: "clinic"})
    chain.carry_out(renaming)
    assert chain.state.get_name(first.public_key) == "lab"


def test_a_trainer_cannot_take_the_name_of_a_later_validator_or_stop_a_plan():
    """CHAIN-51."""
    chain = ChangingChain(params=build_params(mode="invite"))
    validator, trainer = (node.public_key for node in NEWCOMERS[:2])
    changes = Changes([validator], add_trainers=[trainer], names={validator: "validator-4", trainer: "lab"})
    plan = build_plan(chain.state, changes, chain.state.params)
    assert describe_plan(chain.state, plan)["names"] == {validator.hex(): "validator-4", trainer.hex(): "lab"}

    join(chain, 0, "validator-4")
    join(chain, 1, "lab")
    chain.carry_out(plan)
    assert (chain.state.get_name(validator), chain.state.get_name(trainer)) == ("validator-4", "lab#2")


def test_invalid_plan_that_renames_a_member_or_leaves_a_new_one_unnamed():
    """CHAIN-50."""
    chain = ChangingChain()
    state = chain.state
    for key in (state.validators[0], chain.genesis.trainers[0]):
        with pytest.raises(UsageError, match="does not add it"):
            validate_plan(state, replace(chain.build_plan(round_timeout_ms=1_000), names={key: "lab"}))
    with pytest.raises(UsageError, match="needs a name"):
        build_plan(state, Changes(add_trainers=[NEWCOMERS[0].public_key]), state.params)


def test_a_trainer_is_sent_only_its_own_name():
    """CHAIN-47, CHAIN-52."""
    chain = ChangingChain(params=build_params(mode="invite"))
    for label in ("north", "south", "west"):
        join(chain, label, f"lab-{label}")
    core = chain.state.core
    assert len(get_names(chain.genesis, core)) == 4 + 3 + 3
    assert b"trainer-0" not in encode(core), "the founders' names cost a round nothing"

    own = identity("joiner", "north").public_key
    proof = StateTree(core).prove([own])
    header = replace(chain.state.head.header, summary=compute_digest(proof.summary))
    assert read_state_proof(proof, header, [own]).names == {own: "lab-north"}
    assert b"lab-south" not in encode(proof)
