"""A chain continues on a log that has lost its records (CHAIN-21, CHAIN-22)."""

from dataclasses import replace

import pytest

from flobc.protocol.consensus import log_recovery
from flobc.protocol.consensus.log_recovery import LockedRound, build_recovery_records, split_round
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.consensus.state_machine import MAX_RECORD_BYTES, fold_log
from flobc.protocol.encoding import encode
from flobc.protocol.messages import ReconfigurationProof, RecoveryPiece, encode_record
from flobc.protocol.roles import validator as rules
from flobc.protocol.roles.duty_types import Publish
from flobc.protocol.roles.log_checkpoint import CheckpointKeeper
from flobc.runtime.log_start_position import find_start
from tests.support.dialogue import build_joint_params, build_params, digest, identity
from tests.support.memory_topics import MemoryBroker
from tests.support.reconfiguration import NEWCOMERS, ChangingChain, list_recovery_records


def lock_next(chain: ChangingChain) -> LockedRound:
    chain.close_round()
    return chain.lock()


@pytest.mark.parametrize("blocks", [0, 2])
def test_the_chain_continues_with_the_same_block_and_the_same_state(blocks: int) -> None:
    """CHAIN-21: also if the block was certified on the lost log, there by another quorum."""
    chain = ChangingChain(params=build_joint_params())
    for _ in range(blocks):
        chain.play_round()
    locked = lock_next(chain)
    certified = chain.seal_locked()
    trust = chain.state.core.trust
    chain.lose_log()
    chain.recover(chain.validators[1], locked)
    again = chain.seal_locked([1, 2, 3])
    assert (again.header, again.body, chain.state.core.trust) == (certified.header, certified.body, trust)
    assert chain.play_round().height == blocks + 2
    steps = list(fold_log(build_initial_state(chain.genesis), chain.log))
    assert [step.is_recovery for step in steps].count(True) == 1
    assert [step.committed.height for step in steps if step.committed] == [blocks + 1, blocks + 2]


def test_a_new_log_learns_which_members_have_joined() -> None:
    """CHAIN-17, CHAIN-21: none of the validators is in the genesis."""
    chain = ChangingChain(params=build_params("bsp"))
    first = chain.validators[0]
    chain.carry_out(chain.build_plan(NEWCOMERS))
    locked = lock_next(chain)
    chain.lose_log()
    proof, *records = list_recovery_records(NEWCOMERS[0], locked)
    with chain.refuses("ROUND-1"):
        chain.send(records[0])

    chain.send(proof)
    without_certificate = replace(locked, parent=replace(locked.parent, certificate=()))
    for sender, forged in ((first, locked), (NEWCOMERS[0], without_certificate)):
        with chain.refuses("CHAIN-21"):
            chain.say(split_round(sender.public_key, forged)[0], sender)
    for record in records:
        chain.send(record)
    assert chain.seal_locked().header == locked.header


def test_a_log_moves_only_forward() -> None:
    """CHAIN-21: a slow validator's older round does no harm before the newest, and is refused after it."""
    chain = ChangingChain()
    older = lock_next(chain)
    chain.seal_locked()
    newest = lock_next(chain)
    for locked in (older, newest):
        with chain.refuses("CHAIN-21"):
            chain.recover(chain.validators[0], locked)
    chain.lose_log()
    chain.recover(chain.validators[3], older)
    for record in list_recovery_records(chain.validators[0], newest)[:2]:
        chain.send(record)
    for locked in (older, newest):
        with chain.refuses("CHAIN-21"):
            chain.recover(chain.validators[1], locked)
    for ready in newest.readys:
        chain.send(ready)
    assert chain.seal_locked().header == newest.header


@pytest.mark.parametrize("replaces_all", [False, True])
def test_validators_that_the_last_block_removed_are_not_needed(replaces_all: bool) -> None:
    """CHAIN-21, CHAIN-22: those that remain are no quorum of the old validators."""
    chain = ChangingChain(7, params=build_params("bsp"))
    remaining = NEWCOMERS if replaces_all else chain.validators[:4]
    block = chain.carry_out(chain.build_plan(remaining))
    stored = chain.read_stored()
    chain.lose_log()
    with chain.refuses("CHAIN-53" if replaces_all else "CHAIN-21"):
        chain.recover(remaining[0], replace(stored, certificate=stored.certificate[1:]))
    chain.recover(remaining[0], stored)
    assert chain.state.head == block
    assert chain.play_round().height == block.height + 1


def test_a_certified_round_replaces_an_abandoned_one_of_the_same_height() -> None:
    """CHAIN-21: Kafka is lost twice, and the only validator that stored the first round is away in between."""
    chain = ChangingChain()
    chain.play_round()
    first = chain.read_stored()
    chain.close_round(0, 1)
    abandoned = chain.lock()
    chain.lose_log()
    chain.recover(chain.validators[1], first)
    chain.close_round(1, 2)
    uncertified = chain.lock()
    block = chain.seal_locked([1, 2, 3])
    certified = chain.read_stored()
    chain.lose_log()
    chain.recover(chain.validators[0], abandoned)
    with chain.refuses("CHAIN-21"):
        chain.recover(chain.validators[1], uncertified)
    assert log_recovery.is_behind(chain.state, certified)
    chain.recover(chain.validators[1], certified)
    assert chain.state.head == block


@pytest.mark.parametrize("loses_end", [False, True])
def test_a_checkpoint_is_not_trusted_if_other_records_have_taken_its_offsets(loses_end: bool) -> None:
    """CHAIN-20, CHAIN-21: the topic keeps its id, and grows again while a node is away."""
    chain = ChangingChain()
    for _ in range(5):
        chain.play_round()
    keeper = CheckpointKeeper()
    steps = list(fold_log(build_initial_state(chain.genesis), chain.log))
    for offset, step in enumerate(steps, 1):
        keeper.take(step, offset)
    if loses_end:
        stored = chain.read_stored()
        chain.log, chain.state = chain.log[:20], steps[19].after
        chain.recover(chain.validators[0], stored)
    for _ in range(6):
        chain.play_round()
    log = MemoryBroker().open("log", 1)
    for record in chain.log:
        log.append(b"", record)
    start = find_start(chain.genesis, log, keeper.newest, lambda: None)
    assert (start.offset == 0) is loses_end
    assert list(fold_log(start.state, chain.log[start.offset :]))[-1].after.head == chain.state.head


def test_invalid_round_that_no_quorum_has_locked() -> None:
    """CHAIN-21"""
    chain = ChangingChain()
    chain.play_round()
    locked = lock_next(chain)
    chain.lose_log()
    for forged in (
        replace(locked, readys=locked.readys[:2]),
        replace(locked, readys=(*locked.readys[:2], locked.readys[1])),
        replace(locked, header=replace(locked.header, model=digest("other"))),
        replace(locked, parent=build_initial_state(chain.genesis).head.certified_header),
    ):
        with chain.refuses("CHAIN-21"):
            chain.recover(chain.validators[0], forged)


@pytest.mark.parametrize("part", ["body", "core", "parent"])
def test_false_content_is_decoded_once_and_does_not_stop_an_honest_validator(part: str) -> None:
    """CHAIN-54: a validator with a genuine proof has one attempt."""
    chain = ChangingChain()
    first = chain.play_round()
    chain.play_round()
    locked = lock_next(chain)
    false_parts = {
        "body": encode(first.body),
        "core": encode(replace(chain.state.core, muted=(digest("key"),))),
        "parent": first.certified_header,
    }
    chain.lose_log()

    proof, content, *_ = list_recovery_records(chain.validators[0], replace(locked, **{part: false_parts[part]}))
    chain.send(proof)
    chain.send(content)
    assert (chain.state.closed, chain.state.core.position) == (None, 0)
    for record in (proof, content, *list_recovery_records(chain.validators[0], locked)[:2]):
        with chain.refuses("CHAIN-54"):
            chain.send(record)

    chain.recover(chain.validators[1], locked)
    assert chain.seal_locked().header == locked.header


def test_a_large_round_comes_in_pieces_that_may_be_lost_and_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    """CHAIN-21, CHAIN-54: the sender's next try completes it, and the broker's replays do not reset it."""
    chain = ChangingChain()
    sender = chain.validators[0]
    full = RecoveryPiece(chain.state.chain, sender.public_key, 1, 0, 2, bytes(log_recovery.PIECE_BYTES))
    assert len(encode_record(full)) <= MAX_RECORD_BYTES
    monkeypatch.setattr(log_recovery, "PIECE_BYTES", 500)
    chain.play_round()
    older = list_recovery_records(sender, chain.read_stored())
    locked = lock_next(chain)
    records = list_recovery_records(sender, locked)
    assert len(split_round(sender.public_key, locked)) > 4
    chain.lose_log()

    log = [*older[:2], *records[:2], *records[3:], *older, *records]
    steps = list(fold_log(chain.state, log))
    assert [step.after.closed.height for step in steps if step.is_recovery] == [2]
    assert steps[-1].after.closed.locked.header == locked.header


def test_a_restored_round_is_not_replaced_by_another_of_its_height_before_its_readys_arrive() -> None:
    """CHAIN-21: only a certificate decides between two locked rounds."""
    chain = ChangingChain()
    chain.close_round(0, 1)
    first = chain.lock()
    chain.lose_log()
    chain.close_round(1, 2)
    second = chain.lock()
    chain.lose_log()

    for record in list_recovery_records(chain.validators[0], first)[:2]:
        chain.send(record)
    with chain.refuses("CHAIN-21"):
        chain.recover(chain.validators[1], second)


@pytest.mark.parametrize("is_member", [False, True])
def test_invalid_pieces_without_a_proof_are_never_stored(is_member: bool) -> None:
    """CHAIN-54: so a wrong last piece has nothing to decode."""
    chain = ChangingChain()
    chain.play_round()
    sender = chain.validators[0] if is_member else identity("stranger", 0)
    unlocked = replace(chain.read_stored(), header=replace(chain.state.head.header, height=9))
    proof = split_round(sender.public_key, unlocked)[0]

    with chain.refuses("CHAIN-21" if is_member else "ROUND-1"):
        chain.say(proof, sender)
    for index in (1, 2):
        with chain.refuses("CHAIN-54" if is_member else "ROUND-1"):
            chain.say(replace(proof, index=index, count=3, data=bytes(log_recovery.PIECE_BYTES)), sender)


def test_invalid_proofs_of_a_reconfiguration() -> None:
    """CHAIN-53: a header that no known validator has sealed is refused before it is decoded."""
    chain = ChangingChain(params=build_params("bsp"))
    ordinary = chain.play_round()
    chain.carry_out(chain.build_plan(NEWCOMERS))
    chain.carry_out(chain.build_plan(NEWCOMERS[:3]))
    first, second, *_ = build_recovery_records(NEWCOMERS[0], lock_next(chain))
    with chain.refuses("CHAIN-53"):
        chain.send(second)
    chain.lose_log()

    seals = b"".join(seal.validator + seal.signature for seal in ordinary.certificate)
    for forged in (
        second,
        replace(first, header=bytes(200_000)),
        replace(first, height=first.height + 1),
        replace(first, signatures=b""),
        replace(first, signatures=first.signatures[:-96]),
        replace(first, signatures=first.signatures[:-1] + bytes([first.signatures[-1] ^ 1])),
        ReconfigurationProof(1, encode(ordinary.header), seals),
    ):
        with chain.refuses("CHAIN-53"):
            chain.send(forged)
    with chain.refuses("CHAIN-6"):
        chain.send(replace(first, signatures=first.signatures * 500))

    chain.send(first)
    with chain.refuses("CHAIN-53"):
        chain.send(first)
    chain.send(second)
    assert chain.state.validators == chain.genesis.validators


def test_a_validator_repeats_its_seal_without_the_payloads() -> None:
    """CHAIN-22: they may have been lost with Kafka."""
    chain = ChangingChain()
    locked = lock_next(chain)
    seal = chain.seal_locked().certificate[0]
    chain.lose_log()
    chain.recover(chain.validators[0], locked)
    assert Publish(seal) in rules.get_first_duties(rules.build_role(chain.genesis, seal.validator, seal), chain.state)
