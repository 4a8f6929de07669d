"""A node that starts from a checkpoint reaches the same state as one that reads the whole log."""

from contextlib import suppress
from dataclasses import replace

import pytest

from flobc.errors import RemoteProtocolError, VerificationError
from flobc.protocol.consensus.state import ChainState, build_initial_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.encoding import decode, encode
from flobc.protocol.roles.log_checkpoint import Checkpoint, CheckpointKeeper, resume
from tests.support.dialogue import Chain, build_params, fingerprint, identity


def play(scheme: str) -> Chain:
    chain = Chain(params=build_params(scheme, mode="open", max_staleness=2))
    chain.join(identity("newcomer"))
    for number in range(6):
        chain.report(0, loss=10 - number)
        if number in (1, 3):
            with suppress(RemoteProtocolError):  # an update that some schemes no longer take
                chain.vote(3, chain.update(2, k=1))
        chain.play_round(0, 1)
    chain.vote(3, chain.update(0))
    return chain


def read(chain: Chain, start: ChainState, records: list[bytes]) -> tuple[ChainState, list[Checkpoint]]:
    """The last state, and every checkpoint that was handed out, in order."""
    keeper = CheckpointKeeper(b"log")
    actual = []
    state = start
    for offset, step in enumerate(fold_log(start, records), 1):
        state = step.after
        keeper.take(step, offset)
        if keeper.newest is not None and (not actual or actual[-1] is not keeper.newest):
            actual.append(keeper.newest)
    return state, actual


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["bsp", "ssp", "bap"])
def test_a_log_without_its_beginning_gives_the_same_state(scheme: str) -> None:
    """CHAIN-20."""
    chain = play(scheme)
    records = [record for good in chain.log for record in (good, b"junk", good)]
    whole, checkpoints = read(chain, build_initial_state(chain.genesis), records)
    assert [item.height for item in checkpoints] == list(range(1, chain.state.height))
    for checkpoint in checkpoints:
        received = decode(Checkpoint, encode(checkpoint))
        state, _ = read(chain, resume(chain.genesis, received), records[received.offset :])
        assert fingerprint(state) == fingerprint(whole)


@pytest.mark.slow
def test_a_wrong_offset_certifies_no_further_block() -> None:
    """CHAIN-20: the next header's log digest shows that a record was left out or read twice."""
    chain = play("bap")
    _, checkpoints = read(chain, build_initial_state(chain.genesis), chain.log)
    checkpoint = checkpoints[2]
    for offset in range(len(chain.log)):
        state, _ = read(chain, resume(chain.genesis, checkpoint), chain.log[offset:])
        is_right = fingerprint(state) == fingerprint(chain.state)
        assert is_right or state.height <= checkpoint.height
        assert is_right or offset != checkpoint.offset


def test_invalid_checkpoints_prove_nothing() -> None:
    """CHAIN-20: everything but the offset is checked."""
    chain = play("bap")
    _, checkpoints = read(chain, build_initial_state(chain.genesis), chain.log)
    good = checkpoints[2]
    other = checkpoints[1]
    stranger = play("bsp")
    _, strange = read(stranger, build_initial_state(stranger.genesis), stranger.log)
    for forged, why in (
        (replace(good, core=other.core), "CHAIN-20"),
        (replace(good, block=replace(good.block, body=other.block.body)), "CHAIN-7"),
        (replace(good, block=replace(good.block, certificate=good.block.certificate[1:])), "CHAIN-6"),
        (replace(good, certificate=()), "CHAIN-6"),
        (replace(good, parent=other.parent, certificate=other.certificate), "CHAIN-8"),
        (strange[2], "CHAIN-1"),
    ):
        with pytest.raises(VerificationError, match=why):
            resume(chain.genesis, forged)
