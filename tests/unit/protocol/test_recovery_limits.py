"""Which proofs and pieces of a recovery a log takes, in each of its states (CHAIN-21, CHAIN-53, CHAIN-54)."""

from dataclasses import replace

import pytest

from flobc.protocol.blocks import compute_header_digest
from flobc.protocol.consensus import log_recovery
from flobc.protocol.consensus.log_recovery import (
    RoundProof,
    build_recovery_records,
    is_behind,
    may_send_pieces,
    split_round,
)
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.encoding import decode, encode
from flobc.protocol.messages import ReconfigurationProof, Seal, sign
from flobc.protocol.roles.log_checkpoint import CheckpointKeeper, LockKeeper
from tests.support.dialogue import HEIGHT, WRONG_DIGESTS, build_params, digest
from tests.support.reconfiguration import NEWCOMERS, ChangingChain, list_recovery_records


class Log(ChangingChain):
    """A chain that has block 302. All such chains have the same one."""

    def __init__(self):
        super().__init__(params=build_params("bsp"))
        self.first_state = self.skip_to(HEIGHT).state
        self.play_round()

    def read_stored(self):
        keeper = LockKeeper(self.first_state)
        for step in fold_log(self.first_state, self.log):
            keeper.take(step)
        return keeper.build()

    def advance(self, phase, score=0):
        """Take the next round to this phase, and return the newest stored round. Each score gives another header."""
        steps = [lambda: self.close_round(score=score), self.lock, self.seal_locked]
        for step in steps[: ["open", "closed", "locked", "certified"].index(phase)]:
            step()
        return self.read_stored()

    def offer(self, locked, index=0, **changes):
        sender = self.validators[0]
        self.say(replace(split_round(sender.public_key, locked)[index], **changes), sender)


@pytest.fixture(scope="module")
def rounds():
    """Round 303 as it was locked and as it was certified, and round 304."""
    log = Log()
    locked = log.advance("locked")
    log.seal_locked()
    return {"locked": locked, "certified": log.read_stored(), "next": log.advance("locked")}


@pytest.mark.parametrize(
    ("phase", "needed"),
    [
        ("open", {"locked", "certified", "next"}),
        ("closed", {"locked", "certified", "next"}),
        ("locked", {"certified", "next"}),
        ("certified", {"next"}),
    ],
)
@pytest.mark.parametrize("score", [1000, 2000, 3000])
def test_a_log_takes_only_a_round_that_goes_further_than_its_own(rounds, phase, needed, score):
    """CHAIN-21, CHAIN-22."""
    log = Log()
    log.advance(phase, score)
    before = log.state
    for name, locked in rounds.items():
        log.state = before
        assert is_behind(before, locked) == (name in needed)
        if name not in needed:
            with log.refuses("CHAIN-21", "a round that the log has not reached"):
                log.offer(locked)
            continue

        steps = list(fold_log(before, list_recovery_records(log.validators[0], locked)))
        assert [(step.is_recovery, step.closed is not None) for step in steps[:2]] == [(False, False), (True, True)]
        assert not any(step.is_recovery or step.closed or step.broken for step in steps[2:])
        assert (steps[1].committed, is_behind(steps[-1].after, locked)) == (None, False)


def test_invalid_piece_of_the_round_that_the_log_has_closed_or_passed(rounds):
    """CHAIN-21."""
    log = Log()
    log.offer(rounds["certified"])
    for height in (HEIGHT, HEIGHT + 1):
        with log.refuses("CHAIN-21", f"found height {height}"):
            log.offer(rounds["certified"], index=1, height=height)

    log = Log()
    log.advance("closed")
    with log.refuses("CHAIN-21", "a round that the log has not reached"):
        log.offer(rounds["certified"])


def test_a_restored_round_is_not_replaced_by_an_earlier_one(rounds):
    """CHAIN-21: its readys have not arrived yet, so only the recovery shows how far the log is."""
    log = Log()
    log.lose_log()
    for index in range(2):
        log.offer(rounds["certified"], index)
    other = Log()
    for locked in (other.advance("locked", score=1000), rounds["locked"]):
        with log.refuses("CHAIN-21", "a round that the log has not reached"):
            log.offer(locked)


def test_invalid_first_piece_that_misnames_its_round_or_has_too_many_pieces(rounds):
    """CHAIN-21, CHAIN-54."""
    log = Log()
    log.lose_log()
    misnamed = [{"height": HEIGHT + 1}, {"height": HEIGHT + 3}, *({"header": other} for other in WRONG_DIGESTS)]
    for changes in (*misnamed, {"count": 0}, {"count": 161}):
        with log.refuses("CHAIN-21"):
            log.offer(rounds["locked"], **changes)
    log.offer(rounds["locked"], count=160)
    with log.refuses("CHAIN-21", "at most 160 pieces"):
        log.offer(rounds["locked"], index=1, count=0)


@pytest.mark.parametrize(("extra", "rule"), [(1, "CHAIN-6"), (95, "CHAIN-6"), (2 * 96, "CHAIN-6"), (96, None)])
def test_a_proof_has_whole_signatures_and_at_most_one_for_each_validator(rounds, extra, rule):
    """CHAIN-54."""
    log = Log()
    locked = rounds["certified"]
    proof = decode(RoundProof, split_round(log.validators[0].public_key, locked)[0].data)
    last = sign(replace(locked.certificate[0], validator=log.validators[3].public_key), log.validators[3])
    data = encode(replace(proof, signatures=proof.signatures + (2 * (last.validator + last.signature))[:extra]))
    if rule is None:
        log.offer(locked, data=data)
        return
    with log.refuses(rule, "at most 4 signatures"):
        log.offer(locked, data=data)


@pytest.mark.parametrize("blocks", [1, 2])
def test_invalid_round_whose_parent_has_no_certificate(blocks):
    """CHAIN-54."""
    chain = ChangingChain()
    for _ in range(blocks + 1):
        chain.play_round()
    locked = chain.read_stored()
    chain.lose_log()
    with chain.refuses("CHAIN-21", "a round that a quorum has locked"):
        chain.recover(chain.validators[0], replace(locked, parent=replace(locked.parent, certificate=())))


def test_a_senders_attempts_only_move_forward(rounds):
    """CHAIN-54: it has one for each header, and one more with the certificate."""
    log = Log()
    rivals = [Log().advance("locked", score) for score in (1000, 2000, 3000)]

    def list_attempts():
        return set(log.state.recovery.attempts[log.validators[0].public_key])

    for locked in (rivals[0], rounds["locked"], rounds["certified"], *rivals[1:]):
        log.offer(locked)
        with log.refuses("CHAIN-54", "a new round of this sender"):
            log.offer(locked)
    with log.refuses("CHAIN-54", "a new round of this sender"):
        log.offer(rounds["locked"])
    assert list_attempts() == {compute_header_digest(locked.header) for locked in (*rivals, rounds["locked"])}

    log.offer(rounds["next"])
    assert list_attempts() == {compute_header_digest(rounds["next"].header)}
    with log.refuses("CHAIN-54", "a new round of this sender"):
        log.offer(rounds["certified"])


@pytest.mark.parametrize("num_pieces", [4, 5])
def test_only_the_next_piece_counts_and_only_the_last_one_restores_the_round(rounds, num_pieces, monkeypatch):
    """CHAIN-54."""
    log = Log()
    locked = rounds["locked"]
    content = split_round(log.validators[0].public_key, locked)[1].data
    monkeypatch.setattr(log_recovery, "PIECE_BYTES", len(content) // (num_pieces - 1) + 1)
    for index in range(num_pieces):
        for other in set(range(1, num_pieces)) - {index}:
            with log.refuses("CHAIN-54", "the next piece"):
                log.offer(locked, other)
        assert log.state.closed is None
        log.offer(locked, index)
    assert log.state.closed.height == HEIGHT + 2


def test_a_full_piece_has_255_kib(rounds):
    """CHAIN-21, WIRE-11."""
    pieces = split_round(digest("sender"), replace(rounds["locked"], body=bytes(600 * 1024)))
    assert [len(piece.data) for piece in pieces[1:3]] == [255 * 1024] * 2


def test_a_recovery_drops_the_checkpoint_before_it(rounds):
    """CHAIN-20: the log lacks the records between them."""
    log = Log()
    log.recover(log.validators[0], rounds["next"])
    keeper = CheckpointKeeper()
    heights = []
    for offset, step in enumerate(fold_log(log.first_state, log.log)):
        keeper.take(step, offset)
        heights.append(keeper.last and keeper.last.height)
    assert (HEIGHT + 1 in heights, heights[-1]) == (True, None)


def test_reconfigurations_are_proved_once_in_their_order_and_name_who_may_send_pieces():
    """CHAIN-53, CHAIN-54."""
    log = Log()
    first_validators = log.validators
    for newcomer in NEWCOMERS[:3]:
        log.carry_out(log.build_plan([newcomer]))
    locked = log.read_stored()
    assert locked.senders == (NEWCOMERS[1].public_key, NEWCOMERS[2].public_key)
    assert replace(locked, certificate=()).senders == (NEWCOMERS[1].public_key,)
    proofs = build_recovery_records(NEWCOMERS[2], locked)[:3]

    log = Log()
    for height in (HEIGHT + 3, HEIGHT + 4):
        header = compute_header_digest(locked.reconfigurations[0].header)
        seals = [sign(Seal(log.state.chain, one.public_key, height, header), one) for one in log.validators]
        signatures = [seal.validator + seal.signature for seal in seals]
        for count, words in ((log.state.quorum - 1, "a quorum"), (log.state.quorum, f"a reconfiguration at {height}")):
            with log.refuses("CHAIN-53", words):
                log.send(ReconfigurationProof(height, proofs[0].header, b"".join(signatures[:count])))

    senders = []
    for proof in proofs:
        log.send(proof)
        senders.append([may_send_pieces(log.state, one.public_key) for one in (first_validators[0], *NEWCOMERS[:3])])
        for earlier in (proofs[0], proof):
            with log.refuses("CHAIN-53", "a block that the log has not reached"):
                log.send(earlier)
    assert senders == [[True, True, False, False], [True, True, True, False], [True, False, True, True]]
