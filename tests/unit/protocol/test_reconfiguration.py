"""A certified block changes validators, trainers or params of a running chain (CHAIN-13..CHAIN-18)."""

from dataclasses import replace
from typing import Any

import pytest

from flobc.chain.reconfiguration import describe_progress
from flobc.errors import RemoteProtocolError, UsageError, VerificationError
from flobc.protocol.blocks import Block, CertifiedHeader, Closing, compute_header_digest
from flobc.protocol.consensus.access_grants import count_approvals
from flobc.protocol.consensus.erasure import is_forgotten
from flobc.protocol.consensus.key_rotation import get_next_number, get_recipients
from flobc.protocol.consensus.reconfiguration import MAX_WAITING_BLOCKS, list_unconfirmed, validate_plan
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.identity import Identity
from flobc.protocol.messages import (
    Approve,
    BaseReport,
    Forget,
    Grant,
    ReadingKey,
    Seal,
    Status,
    Timeout,
    UpdateHeader,
    sign,
)
from flobc.protocol.roles import validator as rules
from flobc.protocol.roles.duty_types import BaseEvaluation, EvaluateBase, Publish
from flobc.protocol.roles.light_client import LightClient
from flobc.protocol.roles.log_checkpoint import CheckpointKeeper, resume
from flobc.protocol.roles.reading_key_duties import find_oldest_number
from flobc.protocol.sync_schemes import UNBOUNDED_STALENESS
from tests.support.dialogue import build_joint_params, build_params, digest, identity
from tests.support.reconfiguration import NEWCOMERS, ChangingChain, list_keys
from tests.support.replica import get_duties

STRANGER = identity("stranger")


class EncryptedChain(ChangingChain):
    def __init__(self, **changes: Any) -> None:
        super().__init__(params=build_params(payloads="encrypted", **changes))

    def update(self, trainer: int | Identity, base: int | None = None, k: int = 0, **changes: Any) -> UpdateHeader:
        return super().update(trainer, base, k, num_chunks=2, **changes)

    def announce(self, signer: Identity) -> bytes:
        number = get_next_number(self.state, signer.public_key)
        key = identity("reading key", signer.public_key, number).public_key
        self.say(ReadingKey(self.state.chain, signer.public_key, number, key), signer)
        return key


def grow(chain: ChangingChain, count: int = 3) -> Block:
    return chain.carry_out(chain.build_plan([*chain.validators, *NEWCOMERS[:count]]))


def build_client(chain: ChangingChain) -> LightClient:
    return LightClient(chain.genesis, lambda height: chain.blocks[height - 1].certified_header)


def test_the_old_validators_certify_the_change_and_the_new_ones_the_next_block() -> None:
    """CHAIN-16, CHAIN-17: same chain, next height, and a quorum of seven instead of four."""
    chain = ChangingChain(params=build_joint_params())
    old = chain.state.validators
    chain.play_round()
    change = grow(chain)
    after = chain.play_round()
    assert (change.height, change.header.validators, len(change.certificate)) == (2, old, 3)
    assert change.header.next_configuration == chain.state.configuration
    assert (after.header.chain, after.header.parent) == (change.header.chain, compute_header_digest(change.header))
    assert (after.header.configured_at, len(after.header.validators), len(after.certificate)) == (2, 7, 5)
    assert len(after.body.passes[0].measurements) == 7


def test_a_plan_needs_a_quorum_for_the_same_plan() -> None:
    """CHAIN-14"""
    chain = ChangingChain()
    plan = chain.build_plan(round_timeout_ms=1_000)
    rival = chain.build_plan(round_timeout_ms=2_000)
    for validator, approved in enumerate((plan, plan, rival, rival)):
        chain.approve(validator, approved)
    assert chain.play_round().header.next_configuration is None
    chain.approve(3, plan)
    assert chain.play_round().header.next_configuration == plan.configuration
    assert (chain.state.params.sync.round_timeout_ms, chain.state.core.approvals) == (1_000, {})


def test_a_plan_that_loses_its_quorum_is_cancelled() -> None:
    """CHAIN-14"""
    chain = ChangingChain()
    plan = chain.build_plan([*chain.validators, NEWCOMERS[0]])
    chain.confirm(plan)
    chain.approve(0, None)
    assert (chain.state.core.scheduled, chain.state.incoming) == (None, ())
    assert all(chain.play_round().header.next_configuration is None for _ in range(6))
    chain.approve(3, plan)
    assert list_unconfirmed(chain.state) == (NEWCOMERS[0].public_key,), "its confirmation was for the cancelled plan"


def test_invalid_an_approval_cannot_be_repeated() -> None:
    """CHAIN-13, CHAIN-14: neither after its withdrawal, nor after the plan was carried out and undone."""
    chain = ChangingChain()
    plan = chain.build_plan(round_timeout_ms=1_000)
    approval = chain.approve(0, plan)
    chain.approve(0, None)
    with chain.refuses("CHAIN-14"):
        chain.send(approval)
    chain.carry_out(plan)
    chain.carry_out(chain.build_plan(round_timeout_ms=60_000))
    with chain.refuses("CHAIN-13"):
        chain.send(approval)


def test_invalid_only_validators_approve() -> None:
    """CHAIN-14, CHAIN-15: an incoming validator only confirms the plan that adds it."""
    chain = ChangingChain()
    plan = chain.build_plan([*chain.validators, NEWCOMERS[0]])
    with chain.refuses("ROUND-1"):
        chain.approve(NEWCOMERS[0], plan)
    chain.schedule(plan)
    with chain.refuses("CHAIN-15"):
        chain.approve(NEWCOMERS[0], chain.build_plan(NEWCOMERS))
    with chain.refuses("ROUND-1"):
        chain.timeout(NEWCOMERS[0])


@pytest.mark.parametrize(
    ("changes", "sentence"),
    [
        ({}, "changes nothing"),
        ({"validators": []}, "at least one validator"),
        ({"validators": [identity("trainer", 0)]}, "both validator and trainer"),
        ({"admitted": [identity("validator", 0)]}, "both validator and trainer"),
        ({"removed": [STRANGER]}, "is not a trainer that the plan can remove"),
        ({"removed": [identity("trainer", index) for index in range(3)]}, "would admit nobody"),
        ({"codec": "float32"}, "codec of a chain cannot change"),
        ({"payloads": "encrypted"}, "encryption of a chain cannot change"),
        ({"noise": 1}, "differential privacy of a chain cannot change"),
        ({"min_updates": 100}, "No round would ever close"),
        ({"max_trainers": 2}, "would have 3 trainers"),
        ({"mode": "invite"}, "needs the operator's key"),
        ({"round_timeout_ms": 0}, "round.timeout"),
    ],
)
def test_invalid_plan_is_never_scheduled(changes: dict[str, Any], sentence: str) -> None:
    """CHAIN-13"""
    chain = ChangingChain()
    plan = chain.build_plan(**changes)
    with pytest.raises(UsageError, match=sentence):
        validate_plan(chain.state, plan)
    with pytest.raises(RemoteProtocolError, match="CHAIN-13"):
        chain.schedule(plan)
    assert chain.state.core.scheduled is None


def test_a_validator_that_never_starts_does_not_stop_the_chain() -> None:
    """CHAIN-15: with four wrong keys in force, no quorum would be left."""
    chain = ChangingChain(params=build_params("bsp"))
    plan = chain.build_plan([*chain.validators, *NEWCOMERS])
    chain.schedule(plan)
    for newcomer in NEWCOMERS[:-1]:
        chain.approve(newcomer, plan)
    assert all(chain.play_round().header.next_configuration is None for _ in range(3))
    assert list_unconfirmed(chain.state) == (NEWCOMERS[-1].public_key,)
    chain.approve(NEWCOMERS[-1], plan)
    assert chain.play_round().header.next_configuration == plan.configuration


def test_new_validators_can_read_every_update_that_they_may_have_to_judge() -> None:
    """CHAIN-15, CHAIN-16, PRIV-6: so the change drops no update. They can read no update from before the plan."""
    chain = EncryptedChain(max_staleness=3, min_attendance_ppm=0)
    chain.play_round()
    plan = chain.build_plan([*chain.validators, *NEWCOMERS[:3]])
    chain.confirm(plan)
    key = chain.announce(NEWCOMERS[0])
    chain.play_round()
    assert key not in get_recipients(chain.state, 1)
    while chain.state.configured_at == 0:
        chain.play_round(0, 1)
    assert chain.state.configured_at == 5
    for base in range(2, 6):
        assert key in get_recipients(chain.state, base)
        assert len(get_recipients(chain.state, base)) == 7
    late = chain.update(2, base=2)
    chain.fix_updates(late)
    assert [item.update for item in chain.commit().accepted] == [late.update_id]


def test_with_unbounded_staleness_the_plan_waits_for_a_limited_time() -> None:
    """CHAIN-16, CHAIN-18: updates that the new validators cannot read are then too old."""
    chain = ChangingChain(params=build_params(max_staleness=UNBOUNDED_STALENESS))
    change = chain.carry_out(chain.build_plan([*chain.validators, NEWCOMERS[0]]), 0, 1)
    assert change.height == 1 + MAX_WAITING_BLOCKS
    with chain.refuses("ROUND-5"):
        chain.vote(0, chain.update(2, base=0))
    chain.vote(0, chain.update(2, base=1))


def test_a_validator_that_has_left_neither_votes_nor_reads() -> None:
    """CHAIN-18, PRIV-6, PRIV-7: and it deletes its last key when no update needs it."""
    chain = EncryptedChain(max_staleness=1)
    leaving = chain.validators[3]
    key = chain.announce(leaving)
    chain.play_round()
    pending = chain.update(2)
    chain.vote(3, pending)
    chain.vote(0, pending)

    change = chain.carry_out(chain.build_plan(chain.validators[:3]), 0, 1)
    assert list(chain.state.core.pending[pending.update_id].votes) == [chain.validators[0].public_key]
    assert key in get_recipients(chain.state, change.height - 1), "the others still check this box"
    assert key not in get_recipients(chain.state, change.height)
    with chain.refuses("ROUND-1"):
        chain.timeout(leaving)

    assert find_oldest_number(chain.state, leaving.public_key) == 1
    chain.play_round(0, 1)
    chain.play_round(0, 1)
    assert find_oldest_number(chain.state, leaving.public_key) > 1

    chain.schedule(chain.build_plan([*chain.validators, leaving]))
    with chain.refuses("PRIV-6"):
        chain.say(ReadingKey(chain.state.chain, leaving.public_key, 1, key), leaving)


def test_invalid_only_readys_and_seals_count_while_the_change_waits_for_its_certificate() -> None:
    """CHAIN-16: a vote of the old validators must not count in the new validators' round."""
    chain = ChangingChain()
    chain.confirm(chain.build_plan(chain.validators[:3]))
    chain.close_round(0, 1)
    with chain.refuses("CHAIN-16"):
        chain.vote(3, chain.update(2))
    role = rules.on_scored(rules.ValidatorRole(chain.validators[0].public_key), [])
    assert not rules.get_last_duties(role, chain.state)
    chain.commit()
    chain.vote(0, chain.update(2, base=0))


def test_a_chain_without_enough_updates_is_repaired_at_its_deadline() -> None:
    """CHAIN-16: the block uses no update, because ``min_updates`` may keep a single one from being revealed."""
    chain = ChangingChain(params=build_params(min_updates=3, min_attendance_ppm=0))
    chain.votes(chain.update(0), 0, 0, 0)
    chain.expire()
    assert chain.state.closed is None
    chain.confirm(chain.build_plan(min_updates=1))
    block = chain.commit(chain.genesis.initial_model)
    assert (block.header.closing, block.body.decisions) == (Closing.RECONFIGURATION, ())
    chain.expire()
    assert len(chain.commit().accepted) == 1


def test_a_removed_trainer_stays_out_until_a_plan_admits_it() -> None:
    """CHAIN-9, CHAIN-18, PRIV-16: the others keep their trust, and its spent privacy is not forgotten."""
    chain = ChangingChain(params=build_joint_params(mode="open"))
    gone = chain.trainers[2]
    chain.play_round()
    chain.confirm(chain.build_plan(removed=[gone]))
    control = ChangingChain(params=build_joint_params(mode="open"))
    control.play_round()
    for each in (chain, control):
        each.play_round()
    assert [chain.trust(0), chain.trust(1)] == [control.trust(0), control.trust(1)]
    assert chain.state.core.removed == {gone.public_key: 2}
    with chain.refuses("ROUND-5"):
        chain.vote(0, chain.update(gone))
    with chain.refuses("CHAIN-9"):
        chain.join(gone)
    chain.carry_out(chain.build_plan(admitted=[gone]), 0, 1)
    assert chain.state.core.trainers[gone.public_key].updates == 2
    assert chain.state.core.trust.entries[gone.public_key].probation


@pytest.mark.parametrize("old", ["penalty", "flobc", "none"])
@pytest.mark.parametrize("new", ["penalty", "flobc", "none"])
def test_the_chain_continues_with_any_trust_policy_and_other_trainers(old: str, new: str) -> None:
    """CHAIN-18"""
    chain = ChangingChain(params=build_params("bsp", policy=old))
    chain.play_round()
    chain.carry_out(chain.build_plan(admitted=[STRANGER], removed=[chain.trainers[2]], policy=new))
    assert tuple(chain.state.core.trust.entries) == list_keys([*chain.trainers[:2], STRANGER])
    assert len(chain.play_round(0, 1).accepted) == 2


def test_invalid_leave_from_before_a_trainer_was_removed_and_admitted_again() -> None:
    """SYNC-22"""
    chain = ChangingChain()
    leave = chain.announce(2, Status.STOPPED)
    chain.carry_out(chain.build_plan(removed=[chain.trainers[2]]), 0, 1)
    chain.carry_out(chain.build_plan(admitted=[chain.trainers[2]]), 0, 1)
    with chain.refuses("SYNC-22"):
        chain.send(leave)


def test_invalid_join_that_would_break_the_scheduled_plan() -> None:
    """CHAIN-9"""
    chain = ChangingChain(params=build_params(mode="open"))
    chain.schedule(chain.build_plan([*chain.validators, NEWCOMERS[0]], max_trainers=4))
    with chain.refuses("CHAIN-9"):
        chain.join(NEWCOMERS[0])
    chain.join(STRANGER)
    with chain.refuses("CHAIN-9"):
        chain.join(identity("one too many"))


def test_updates_that_were_too_old_do_not_come_back_with_a_wider_window() -> None:
    """CHAIN-18: their headers and reading keys are forgotten, so a copy could not be told from the original."""
    chain = ChangingChain(params=build_params(max_staleness=1))
    chain.play_round(0, 1)
    chain.play_round(0, 1)
    chain.carry_out(chain.build_plan(max_staleness=10), 0, 1)
    with chain.refuses("ROUND-5"):
        chain.vote(0, chain.update(2, base=1))
    chain.vote(0, chain.update(2, base=2))


def test_other_scoring_drops_the_votes_from_before() -> None:
    """CHAIN-18"""
    chain = ChangingChain()
    chain.vote(0, chain.update(2))
    chain.carry_out(chain.build_plan(metric="accuracy"), 0, 1)
    assert not chain.state.core.pending


def test_what_a_quorum_had_forgotten_stays_forgotten_and_its_grants_end() -> None:
    """CHAIN-18, PRIV-9, PRIV-11"""
    chain = EncryptedChain(scheme="bsp")
    chain.play_round()
    for signer in chain.validators[:3]:
        chain.say(Forget(chain.state.chain, signer.public_key, 1), signer)
        chain.say(Grant(chain.state.chain, signer.public_key, 1, STRANGER.public_key, 1, 1), signer)
    chain.carry_out(chain.build_plan(NEWCOMERS))
    assert is_forgotten(chain.state, chain.trainers[0].public_key, 0)
    assert count_approvals(chain.state, STRANGER.public_key, 1, 1) == 0


def test_a_node_follows_then_prepares_then_votes() -> None:
    """CHAIN-15: an incoming validator confirms only when it has evaluated a model."""
    chain = ChangingChain(params=build_params("bsp"))
    newcomer = NEWCOMERS[0]
    role = rules.on_payloads_complete(rules.ValidatorRole(newcomer.public_key), chain.state, [chain.update(0)])
    assert get_duties(role, chain.state) == ()
    plan = chain.build_plan([*chain.validators, newcomer])
    chain.schedule(plan)
    assert get_duties(role, chain.state) == (EvaluateBase(0, chain.genesis.initial_model),)
    role = rules.on_evaluated(role, BaseEvaluation(chain.genesis.initial_model, BaseReport(0, 1, 1)))
    confirmation = Approve(chain.state.chain, newcomer.public_key, 3, plan)  # the third record scheduled it
    assert get_duties(role, chain.state) == (Publish(confirmation),)
    chain.say(confirmation, newcomer)
    assert get_duties(role, chain.state) == ()
    chain.play_round()
    role = rules.on_timer_expired(role, Timeout(chain.state.chain, role.key, 2, 0))
    assert Publish(Timeout(chain.state.chain, newcomer.public_key, 2, 0)) in get_duties(role, chain.state)


@pytest.fixture(scope="module")
def replaced() -> ChangingChain:
    """Blocks 2 and 4 change the validators, so that none of the genesis is left. Block 6 is the head."""
    chain = ChangingChain(params=build_params("bsp"))
    chain.play_round()
    grow(chain, 4)
    chain.play_round()
    chain.carry_out(chain.build_plan(NEWCOMERS))
    chain.play_round()
    chain.play_round()
    return chain


def forge(chain: ChangingChain, block: Block, signers: list[bytes], **changes: Any) -> CertifiedHeader:
    header = replace(block.header, **changes)
    seals = (Seal(header.chain, key, header.height, compute_header_digest(header)) for key in sorted(signers))
    return CertifiedHeader(header, tuple(sign(seal, chain.known[seal.validator]) for seal in seals))


def test_a_light_client_fetches_only_the_reconfigurations(replaced: ChangingChain) -> None:
    """CHAIN-17"""
    asked: list[int] = []

    def find(height: int) -> CertifiedHeader:
        asked.append(height)
        return replaced.blocks[height - 1].certified_header

    client = LightClient(replaced.genesis, find)
    head = replaced.blocks[-1]
    client.jump(head.header, head.certificate)
    assert asked == [4, 2]
    assert client.build_state(head, replaced.state.core).configuration == replaced.state.configuration
    for block in replaced.blocks:
        client.require_certified(block.header, block.certificate)
    assert asked == [4, 2]


def test_invalid_validators_that_have_left_certify_nothing(replaced: ChangingChain) -> None:
    """CHAIN-17: not for a client that has seen them leave, even if all of them sign."""
    client = build_client(replaced)
    client.jump(replaced.blocks[4].header, replaced.blocks[4].certificate)
    first = replaced.genesis.validators
    for changes in ({}, {"validators": first}, {"validators": first, "configured_at": 0}):
        forged = forge(replaced, replaced.blocks[5], list(first), model=digest("other"), **changes)
        with pytest.raises(VerificationError, match=r"CHAIN-(6|17)"):
            client.accept(forged.header, forged.certificate)


def test_invalid_validators_cannot_appoint_themselves(replaced: ChangingChain) -> None:
    """CHAIN-17: not by naming themselves, a block without a plan, or a block that only they have sealed."""
    keys = list_keys(NEWCOMERS)
    coup = forge(replaced, replaced.blocks[3], list(keys), validators=keys, configured_at=0)
    for configured_at, find in ((0, None), (1, replaced.blocks[0].certified_header), (4, coup), (4, None), (9, None)):
        forged = forge(replaced, replaced.blocks[5], list(keys), configured_at=configured_at)
        client = LightClient(replaced.genesis, lambda _, find=find: find)
        with pytest.raises(VerificationError, match="CHAIN-17"):
            client.jump(forged.header, forged.certificate)
        assert not client.reconfigurations


def test_every_checkpoint_leads_to_the_same_state(replaced: ChangingChain) -> None:
    """CHAIN-20: also that of a block that reconfigures. Without its reconfigurations, it proves nothing."""
    keeper = CheckpointKeeper()
    checkpoints = {}
    for offset, step in enumerate(fold_log(build_initial_state(replaced.genesis), replaced.log), 1):
        keeper.take(step, offset)
        if keeper.last is not None:
            checkpoints[keeper.last.height] = keeper.last
    assert len(checkpoints) == 6
    for checkpoint in checkpoints.values():
        *_, last = fold_log(resume(replaced.genesis, checkpoint), replaced.log[checkpoint.offset :])
        assert last.after == replaced.state
    with pytest.raises(VerificationError, match="CHAIN-17"):
        resume(replaced.genesis, replace(checkpoints[6], reconfigurations=checkpoints[6].reconfigurations[1:]))


def convict(chain: ChangingChain, index: int) -> None:
    signer = chain.validators[index]
    chain.send(
        chain.evidence(*(sign(Seal(chain.state.chain, signer.public_key, 1, digest(n)), signer) for n in (1, 2)))
    )


@pytest.mark.parametrize("is_convicted_later", [False, True])
def test_invalid_plan_whose_quorum_needs_a_convicted_validator(is_convicted_later: bool) -> None:
    """CHAIN-13: no update would ever be decided, and no deadline would ever pass."""
    chain = ChangingChain()
    chain.play_round()
    plan = chain.build_plan(chain.validators[:3])
    if is_convicted_later:
        chain.confirm(plan)
    convict(chain, 0)
    assert chain.state.core.scheduled is None
    if not is_convicted_later:
        chain.approve(1, plan)
        chain.approve(2, plan)
    with chain.refuses("CHAIN-13"):
        chain.approve(3, plan)


def test_invalid_confirmation_from_an_earlier_time_when_the_plan_was_scheduled() -> None:
    """CHAIN-15: the new validator may have been stopped since."""
    chain = ChangingChain()
    plan = chain.build_plan([*chain.validators, NEWCOMERS[0]])
    chain.schedule(plan)
    confirmation = chain.approve(NEWCOMERS[0], plan)
    chain.approve(0, None)
    chain.approve(0, plan)
    with chain.refuses("CHAIN-15"):
        chain.send(confirmation)
    chain.approve(NEWCOMERS[0], plan)


def test_a_plan_that_names_a_plugin_is_valid_without_its_code() -> None:
    """CHAIN-32, CHAIN-33: a node without the code agrees on the plan, and stops when a round needs the rule."""
    chain = ChangingChain()
    name = "unknown:policy#" + 64 * "0"
    chain.carry_out(chain.build_plan(policy=name))
    assert chain.state.params.trust.policy == name
    with pytest.raises(UsageError, match="allow it with --allow-rule unknown:policy "):
        chain.play_round()


def test_the_operator_learns_what_a_plan_waits_for() -> None:
    chain = ChangingChain()
    plan = chain.build_plan([*chain.validators, NEWCOMERS[0]])
    for validator in range(3):
        assert describe_progress(chain.state, plan).startswith(f"{validator} of the 3 validators")
        chain.approve(validator, plan)
    assert f"the new validators {plan.names[NEWCOMERS[0].public_key]}" in describe_progress(chain.state, plan)
    assert describe_progress(chain.state, chain.build_plan(round_timeout_ms=1_000)).startswith("0 of the 3")
    chain.approve(NEWCOMERS[0], plan)
    assert "waits for the blocks" in describe_progress(chain.state, plan)


@pytest.mark.parametrize(("training", "noise"), [("", (100, 10**7)), ('{"learning_rate": 0.001}', (0, 0))])
def test_only_a_plan_that_changes_the_training_forgets_the_noise(training: str, noise: tuple[int, int]) -> None:
    """AGG-W10, JOINT-6"""
    chain = ChangingChain(params=build_joint_params())
    chain.play_round()
    plan = chain.build_plan(round_timeout_ms=77_000)
    chain.carry_out(replace(plan, configuration=replace(plan.configuration, training=training)))
    assert (chain.state.core.noise_norm, chain.state.core.noise_level) == noise
