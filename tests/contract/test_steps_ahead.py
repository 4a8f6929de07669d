"""CHAIN-65: states come with their blocks and steps before them, and no liar gains anything by that."""

import queue
import threading
from collections.abc import Iterator
from functools import partial
from types import SimpleNamespace
from typing import Any

import grpc
import numpy as np
import pytest

from flobc.adapters.grpc import ledger_server
from flobc.adapters.grpc.generated import ledger_pb2
from flobc.adapters.grpc.resumable_downloads import Downloads, StepDownload
from flobc.adapters.grpc.streaming import PIECE_BYTES
from flobc.node.light_follower import LightFollower
from flobc.node.model_download import ModelUpdater
from flobc.ports.ledger_client import OnPiece
from flobc.ports.step_prefetch import StepPrefetch
from flobc.protocol.merkle import compute_step_digest
from tests.contract.test_hostile_ledgers import BLOCKS, CHAIN, PATIENT, Blocks, Ledgers, ledgers
from tests.support.dialogue import digest
from tests.support.served_chain import drop_body
from tests.support.stepped_chain import SteppedChain
from tests.support.waiting import PATIENCE_S, finish, start, wait_until

__all__ = ["ledgers"]

STEP = np.random.default_rng(0).bytes(3 * PIECE_BYTES)
DIGEST = compute_step_digest(STEP)
KEYS = CHAIN.genesis.trainers[:1]


class Validators:
    """Send the pieces of ``first_answer`` at once, and the checked ``step`` when the test lets them."""

    def __init__(self, first_answer: bytes = STEP, step: bytes | None = STEP) -> None:
        self._first_answer = memoryview(first_answer)
        self._step = step
        self.may_finish = threading.Event()

    def get_step(self, digest: bytes, size_bytes: int, on_piece: OnPiece) -> bytes | None:
        for index, start_at in enumerate(range(0, size_bytes, PIECE_BYTES)):
            on_piece(index, self._first_answer[start_at : start_at + PIECE_BYTES])
        self.may_finish.wait(PATIENCE_S)
        return self._step


def lock_step(ledgers: Ledgers, address: str, height: int, step: bytes, validators: Any) -> None:
    """Let a ledger begin to fetch a step, and return when its server knows of it."""
    ledgers.stack.callback(validators.may_finish.set)
    prefetch = StepPrefetch(validators, height, step, len(STEP), ledgers.servers[address].relay_step)
    wait_until(lambda: prefetch.pieces)


def add_block(ledgers: Ledgers, address: str, blocks: Blocks) -> None:
    blocks.height += 1
    ledgers.servers[address].notify(blocks.height)


@pytest.mark.parametrize(
    ("validators", "expected"),
    [(Validators(), STEP), (Validators(first_answer=bytes(len(STEP))), None), (Validators(step=None), None)],
    ids=["honest", "the first validator lies", "the download fails"],
)
def test_a_ledger_forwards_a_step_while_it_arrives_and_is_never_wrong(
    ledgers: Ledgers, validators: Validators, expected: bytes | None
) -> None:
    relaying = ledgers.serve(Blocks(1))
    lock_step(ledgers, relaying, 2, DIGEST, validators)
    client = ledgers.connect(relaying, ledgers.serve(Blocks(1)), timeouts=PATIENT)
    indices: list[int] = []

    step = start(client.get_step, DIGEST, len(STEP), lambda index, _: indices.append(index))
    wait_until(lambda: indices == [0, 1])
    assert not step.done(), "the last piece waits for the ledger's own check"
    validators.may_finish.set()

    assert finish(step.result) == expected
    assert ledgers.reports.left == []


def test_pieces_that_are_taken_back_are_dropped_and_count_as_no_progress() -> None:
    class NotFound(grpc.RpcError):
        def code(self) -> grpc.StatusCode:
            return grpc.StatusCode.NOT_FOUND

    def send(step: bytes, first: int) -> Iterator[Any]:
        yield ledger_pb2.GetStepResponse(contents={"size_bytes": len(STEP)})
        for start_at in range(first * PIECE_BYTES, len(step), PIECE_BYTES):
            yield ledger_pb2.GetStepResponse(piece=step[start_at : start_at + PIECE_BYTES])
        if step != STEP:
            raise NotFound

    downloads = Downloads(partial(StepDownload, DIGEST, len(STEP)))
    with pytest.raises(NotFound):
        downloads.run("ledger", partial(send, bytes(PIECE_BYTES)))
    assert downloads.count_bytes("ledger") == 0
    assert downloads.run("ledger", partial(send, STEP)) == STEP


def test_a_false_announcement_is_reported_and_the_next_ledger_is_heard_instead(ledgers: Ledgers) -> None:
    blocks = Blocks(1)
    liar, honest = ledgers.serve(blocks), ledgers.serve(blocks)
    announced: queue.SimpleQueue[tuple[int, bytes]] = queue.SimpleQueue()
    client = ledgers.connect(liar, honest, timeouts=PATIENT)
    followed = client.follow_as_trainer(2, KEYS, lambda *announcement: announced.put(announcement))

    for height, heard_step in ((2, digest("false")), (3, BLOCKS[2].header.model_step)):
        block = start(next, followed)
        lock_step(ledgers, liar, height, digest("false"), Validators())
        lock_step(ledgers, honest, height, BLOCKS[height - 1].header.model_step, Validators())
        assert announced.get(timeout=PATIENCE_S) == (height, heard_step)

        add_block(ledgers, honest, blocks)
        assert finish(block.result).block == drop_body(BLOCKS[height - 1])
        assert ledgers.reports.left == [(liar, "wrong")]
    assert announced.empty()


@pytest.mark.parametrize("keys", [KEYS, ()], ids=["a proof", "the whole state"])
def test_a_trainer_needs_no_request_for_the_state_of_a_new_block(ledgers: Ledgers, keys: tuple[bytes, ...]) -> None:
    blocks = Blocks(1)
    address = ledgers.serve(blocks)
    client: Any = ledgers.connect(address)
    scheduler: Any = SimpleNamespace(post=lambda work: work())
    follower = LightFollower(CHAIN.genesis, client, scheduler, keys)
    ledgers.stack.callback(follower.stop, 0)
    follower.start()
    wait_until(lambda: follower.caught_up)

    client.get_state = client.get_state_proof = lambda *_: None
    add_block(ledgers, address, blocks)
    wait_until(lambda: follower.state.height == 2)
    assert KEYS[0] in follower.state.core.trainers


def test_a_large_state_is_not_attached(ledgers: Ledgers, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ledger_server, "MAX_ATTACHED_BYTES", 10)
    assert finish(next, ledgers.connect(ledgers.serve()).follow_as_trainer(5, (), print)).state == b""


def test_invalid_attached_state_names_its_ledger(ledgers: Ledgers) -> None:
    blocks = Blocks(4)
    liar = ledgers.serve(states={BLOCKS[4].header.state: b"forged"})
    honest = ledgers.serve(blocks)
    followed = start(next, ledgers.connect(liar, honest, timeouts=PATIENT).follow_as_trainer(5, (), print))
    wait_until(lambda: (liar, "wrong") in ledgers.reports.left)

    add_block(ledgers, honest, blocks)
    assert finish(followed.result).state == CHAIN.states.get(BLOCKS[4].header.state)


@pytest.mark.parametrize("announced", ["the step", "another step"])
def test_a_step_is_fetched_once_and_used_only_if_its_block_names_it(announced: str) -> None:
    chain: Any = SteppedChain()
    updater = ModelUpdater(chain.genesis, chain)
    parent = chain.headers[0]
    updater.get(parent)
    header = chain.grow()

    if announced == "the step":
        updater.prefetch_step(parent, header.model_step)
        wait_until(lambda: chain.sent == ["model", "step"])
    else:
        updater.prefetch_step(parent, digest("false"))

    np.testing.assert_array_equal(updater.get(header), chain.vectors[header.model])
    assert chain.sent == ["model", "step"]
