"""A stranger costs one cheap check, and a member a bounded amount in a round. The tests count work, not time."""

import os
from dataclasses import fields, replace
from typing import get_args

import pytest

from flobc.errors import AuthenticationError, RemoteProtocolError
from flobc.protocol.consensus.authentication import (
    LARGE_ALLOWANCE,
    SENDING_RULES,
    SHORT_RECORD_BYTES,
    SMALL_ALLOWANCE,
)
from flobc.protocol.consensus.ballots import MAX_BALLOTS, MAX_LIST_LENGTH
from flobc.protocol.consensus.state_machine import apply_record, take_record
from flobc.protocol.encoding import tagged
from flobc.protocol.identity import Identity
from flobc.protocol.messages import (
    Ballot,
    Evidence,
    Fault,
    Forget,
    Grant,
    Join,
    MaskingKey,
    Presence,
    Record,
    Seal,
    Signed,
    Status,
    UpdateHeader,
    Verdict,
    Vote,
    encode_record,
    get_record_type,
)
from flobc.protocol.roles import validator as rules
from flobc.protocol.roles.duty_types import Publish
from tests.support.dialogue import Chain, build_batch, build_params, build_result, digest, identity
from tests.support.reconfiguration import ChangingChain
from tests.support.work import counting_work

SIGNED_KINDS = [kind for kind in get_args(Record) if issubclass(kind, Signed)]
MEMBERS_KINDS = [kind for kind in SIGNED_KINDS if kind not in (Join, UpdateHeader)]


def forge(kind: type, chain: bytes, sender: bytes, body_bytes: int = 50) -> bytes:
    """A record with a random body and signature, so that no cache knows it."""
    return bytes([get_record_type(kind)]) + chain + sender + os.urandom(body_bytes + 64)


def get_member(chain: Chain, kind: type) -> bytes:
    return (chain.trainers if kind in (Presence, UpdateHeader) else chain.validators)[0].public_key


def refuse(chain: Chain, record: bytes) -> tuple[RemoteProtocolError, dict[str, int]]:
    """Show an invalid record to the chain and to a validator. Return the error and the work of both."""
    with counting_work() as work:
        step = take_record(chain.state, record)
        rules.on_record_refused(rules.ValidatorRole(chain.validators[1].public_key), chain.state, record)
    assert step.broken is not None
    return step.broken, dict(work)


def test_every_kind_has_a_rule_and_its_chain_and_sender_at_fixed_offsets():
    """WIRE-17."""
    assert set(SENDING_RULES) == set(get_args(Record))
    for kind in SIGNED_KINDS:
        names = [field.name for field in fields(kind)]
        assert (names[0], names[1], names[-1]) == ("chain", kind.SENDER, "signature")
        assert SENDING_RULES[kind].senders is not None


@pytest.mark.parametrize("kind", [*MEMBERS_KINDS, Join, UpdateHeader])
def test_a_strangers_record_is_neither_verified_nor_decoded(kind):
    """WIRE-17: an unknown key, another chain, or no room for the fields."""
    chain = Chain(params=build_params(mode="allowlist"))
    stranger = forge(kind, chain.state.chain, identity("stranger").public_key)
    for record in (stranger, forge(kind, digest("other"), get_member(chain, kind)), stranger[:128]):
        error, work = refuse(chain, record)
        assert isinstance(error, AuthenticationError)
        assert (error.claimed_sender, work) == (None, {})


@pytest.mark.parametrize("kind", MEMBERS_KINDS)
def test_a_forged_record_costs_one_signature_check(kind):
    """WIRE-17."""
    chain = Chain()
    error, work = refuse(chain, forge(kind, chain.state.chain, get_member(chain, kind)))
    assert (error.rule, error.claimed_sender, work) == ("WIRE-9", get_member(chain, kind), {"signatures": 1})


@pytest.mark.parametrize("kind", [kind for kind in MEMBERS_KINDS if kind not in (Presence, Forget, MaskingKey)])
def test_a_trainer_is_a_stranger_for_the_records_of_validators(kind):
    """ROUND-1."""
    chain = Chain()
    error, work = refuse(chain, forge(kind, chain.state.chain, chain.trainers[0].public_key))
    assert (error.rule, work) == ("ROUND-1", {})


def test_a_kind_without_lists_is_short_and_the_longest_join_fits():
    """WIRE-17."""
    chain = Chain(params=build_params(mode="invite"))
    error, work = refuse(chain, forge(Grant, chain.state.chain, get_member(chain, Grant), SHORT_RECORD_BYTES - 128))
    assert (error.rule, work) == ("WIRE-11", {})

    secret = identity("secret")
    assert len(chain.join(identity("new"), chain.invite(secret), secret, name="x" * 80)) == 450


def test_a_join_costs_nothing_once_the_round_has_no_free_place():
    """WIRE-17, CHAIN-9."""
    chain = Chain(params=build_params(mode="open", max_joins_per_block=1))
    assert refuse(chain, forge(Join, chain.state.chain, identity("b").public_key))[1] == {"signatures": 1}
    chain.join(identity("a"))
    assert refuse(chain, forge(Join, chain.state.chain, identity("b").public_key))[1] == {}


def test_the_records_in_evidence_are_authenticated_before_they_are_decoded():
    """WIRE-17, CHAIN-12."""
    chain = Chain()
    for kind in SIGNED_KINDS:
        pair = sorted(forge(kind, chain.state.chain, get_member(chain, kind)) for _ in range(2))
        error, work = refuse(chain, encode_record(Evidence(*pair)))
        assert (error.rule, work) == ("CHAIN-12", {"signatures": 1} if kind in (Seal, UpdateHeader) else {})


def test_a_copy_of_an_old_ready_does_not_undo_a_correction():
    """ROUND-13, ROUND-27: nor does it cost a proposal, or use up the allowance."""
    chain = Chain()
    chain.close_round()
    wrong = chain.ready(0, digest("wrong"))
    chain.ready(0, digest("right"))
    for _ in range(2 * SMALL_ALLOWANCE):
        assert refuse(chain, wrong)[1] == {"decodes": 1}

    chain.ready(0, digest("third"))
    chain.ready(1, digest("right"))
    chain.ready(2, digest("right"))
    assert chain.state.closed.locked.header.model == digest("right")


def test_a_validator_has_few_readys_in_a_round_and_sends_no_more():
    """ROUND-27: they count as one validator's, and the next round has a new allowance."""
    chain = Chain()
    chain.close_round()
    for number in range(SMALL_ALLOWANCE):
        chain.ready(3, digest(number))
    with chain.refuses("ROUND-27"):
        chain.ready(3, digest("more"))
    assert chain.state.closed.locked is None

    result = build_result(chain.state.closed, digest("more"))
    for validator, is_sent in ((2, True), (3, False)):
        role = rules.ValidatorRole(chain.validators[validator].public_key)
        role = rules.on_aggregated(role, chain.state.closed, result)
        assert any(isinstance(duty, Publish) for duty in rules.get_first_duties(role, chain.state)) == is_sent

    chain.commit()
    chain.close_round()
    assert not chain.state.used_allowances, "a node that starts from this checkpoint must have the same state"
    chain.ready(3, digest("more"))


def test_requests_with_rising_numbers_end_at_the_allowance():
    """ROUND-27: for each kind and sender apart."""
    chain = ChangingChain(params=build_params(payloads="encrypted", liveness_rounds=100))
    for _ in range(SMALL_ALLOWANCE + 1):
        chain.fix_updates(*(chain.update(trainer, num_chunks=2) for trainer in range(3)))
        chain.commit()
    plan = chain.build_plan(round_timeout_ms=1234)

    def forget(index, number):
        signer = chain.trainers[index]
        chain.say(Forget(chain.state.chain, signer.public_key, number), signer)

    def grant(index, number):
        signer = chain.validators[index]
        chain.say(Grant(chain.state.chain, signer.public_key, number, signer.public_key, 1, 1), signer)

    def announce(index, number):
        chain.announce(index, Status.STOPPED if number % 2 else Status.PRESENT)

    for send, allowance in (
        (forget, SMALL_ALLOWANCE),
        (grant, SMALL_ALLOWANCE),
        (lambda index, number: chain.approve(index, plan if number % 2 else None), LARGE_ALLOWANCE),
        (announce, LARGE_ALLOWANCE),
    ):
        for number in range(1, allowance + 1):
            send(0, number)
        with chain.refuses("ROUND-27"):
            send(0, allowance + 1)
        send(1, 1)

    role = rules.ValidatorRole(chain.validators[0].public_key)
    role = rules.on_presence(role, chain.state, chain.build_presence(0, Status.STOPPED))
    assert role.presences
    assert not any(isinstance(duty, Publish) for duty in rules.get_last_duties(role, chain.state))


def test_one_validator_cannot_make_nodes_check_the_keys_of_a_plan():
    """CHAIN-14: the approval that completes a quorum does."""
    chain = ChangingChain()
    plan = chain.build_plan(admitted=[Identity.from_seed(os.urandom(32)) for _ in range(20)])
    with counting_work() as work:
        chain.approve(0, plan)
        chain.approve(1, plan)
        assert work["keys"] == 0
        chain.approve(2, plan)
    assert work["keys"] >= 20


def test_a_batch_of_forged_headers_costs_one_check_of_a_header():
    """ROUND-28."""
    chain = Chain()
    headers = tuple(replace(chain.update(0, norm=norm), signature=os.urandom(64)) for norm in range(10))
    votes = [Vote(header.update_id, 0, Fault.NONE, 0) for header in headers]
    with counting_work() as work, chain.refuses("ROUND-28"):
        chain.say(build_batch(chain.state, chain.validators[0].public_key, headers, votes), chain.validators[0])
    assert work["signatures"] == 1


def test_a_batch_has_limited_ballots_and_verdicts():
    """ROUND-28."""
    chain = Chain()
    batch = chain.build_vote(0, chain.update(0))
    verdicts = (Verdict(0, Fault.NONE, 0),) * MAX_LIST_LENGTH
    full = (Ballot(digest("list"), verdicts, b""), *[Ballot(digest("list"), (), b"")] * (MAX_BALLOTS - 1))

    for padding in ((*full, full[1]), (Ballot(digest("list"), (*verdicts, verdicts[0]), b""),)):
        with chain.refuses("ROUND-28"):
            chain.say(replace(batch, ballots=(*batch.ballots, *padding)), chain.validators[0])
    chain.say(replace(batch, ballots=(*batch.ballots, *full)), chain.validators[0])


def test_an_unknown_code_in_a_list_of_treatments_is_rejected():
    """WIRE-4: such a list is read in one step."""
    chain = Chain()
    chain.close_round()
    before = chain.state
    ready = chain.ready(0, digest("model"))
    result = chain.state.closed.readys[chain.validators[0].public_key][0].result

    count = len(result.treatments).to_bytes(4, "big")
    changed = ready.replace(count + bytes(result.treatments), count + b"\x08" * len(result.treatments))
    signature = chain.validators[0].sign(tagged("Ready", changed[1:-64]))
    with pytest.raises(RemoteProtocolError, match="WIRE-4"):
        apply_record(before, changed[:-64] + signature)
