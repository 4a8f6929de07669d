"""LedgerPeer: what a ledger replica holds, in process and over gRPC."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from itertools import islice

import numpy as np
import pytest

from flobc.adapters.grpc import Timeouts
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.grpc.ledger_server import LedgerServer
from flobc.errors import DataError, TransientError, UsageError
from flobc.ports.ledger_client import MAX_KEYS, LedgerPeer
from flobc.protocol.blocks import Block
from flobc.protocol.consensus.state_proofs import read_state_proof
from flobc.protocol.roles.light_client import LightClient
from tests.support.dialogue import digest
from tests.support.memory_peers import MemoryLedgerPeer
from tests.support.served_chain import Flaky, ServedChain, build_model, drop_body
from tests.support.waiting import PATIENCE_S

PATIENCE = Timeouts(call_s=PATIENCE_S, stream_s=PATIENCE_S, retry_s=0.3)


@dataclass
class Ledger:
    """A peer and the stores that it reads, which may fail."""

    stores: ServedChain
    blocks: Flaky
    states: Flaky
    models: Flaky
    peer: LedgerPeer


@pytest.fixture(params=["memory", "grpc"])
def ledger(request: pytest.FixtureRequest) -> Iterator[Ledger]:
    stores = ServedChain()
    flaky = (Flaky(stores.blocks), Flaky(stores.states), Flaky(stores.models))
    if request.param == "memory":
        peer: LedgerPeer = MemoryLedgerPeer(stores.genesis, *flaky)
        yield Ledger(stores, *flaky, peer)
        peer.close()
        return
    server = LedgerServer(stores.genesis, *flaky)
    peer = LedgerClient([server.start("127.0.0.1:0")], timeouts=PATIENCE)
    yield Ledger(stores, *flaky, peer)
    peer.close()
    server.stop(0)


def test_holds_only_the_genesis_at_first(ledger: Ledger) -> None:
    assert ledger.peer.get_head() is None
    assert ledger.peer.get_best() is None
    assert [ledger.peer.get_block(height) for height in (-1, 0, 1, 2**64)] == [None] * 4


def test_the_head_is_certified_and_has_no_body(ledger: Ledger) -> None:
    for height in (1, 2):
        (block,) = ledger.stores.grow()
        head = ledger.peer.get_head()
        assert head == drop_body(block)
        assert head is not None
        assert head.height == height
        chain = ledger.stores.chain.state
        LightClient(chain.genesis).require_certified(head.header, head.certificate)


def test_returns_blocks_with_their_bodies(ledger: Ledger) -> None:
    blocks = ledger.stores.grow(3)
    assert [ledger.peer.get_block(height) for height in range(5)] == [None, *blocks, None]
    assert all(block.body.decisions for block in blocks)


@pytest.mark.slow
@pytest.mark.parametrize("start", [1, 3])
def test_follows_from_a_height_on(ledger: Ledger, start: int) -> None:
    blocks = ledger.stores.grow(3)
    followed = ledger.peer.follow(start)
    expected = [drop_body(block) for block in blocks[start - 1 :]]
    assert list(islice(followed, len(expected))) == expected
    (new,) = ledger.stores.grow()
    assert next(followed) == drop_body(new)


@pytest.mark.slow
def test_follows_from_a_height_that_is_not_there_yet(ledger: Ledger) -> None:
    with ThreadPoolExecutor(1) as executor:
        first = executor.submit(lambda: next(ledger.peer.follow(2)))
        blocks = ledger.stores.grow(2)
        assert first.result(PATIENCE_S) == drop_body(blocks[1])


def test_closing_ends_a_running_follow(ledger: Ledger) -> None:
    ledger.stores.grow()
    seen, began = [], threading.Event()

    def follow() -> None:
        for block in ledger.peer.follow(1):
            seen.append(block)
            began.set()

    thread = threading.Thread(target=follow)
    thread.start()
    assert began.wait(PATIENCE_S)
    ledger.peer.close()
    thread.join(PATIENCE_S)
    assert not thread.is_alive()
    assert len(seen) == 1


def test_invalid_start_to_follow_from(ledger: Ledger) -> None:
    with pytest.raises(UsageError, match="first block is block 1"):
        next(ledger.peer.follow(0))


def test_returns_states_by_digest(ledger: Ledger) -> None:
    (block,) = ledger.stores.grow()
    state = ledger.peer.get_state(block.header.state)
    assert state is not None
    assert state == ledger.stores.states.get(block.header.state)
    assert ledger.peer.get_state(digest("state")) is None
    assert ledger.peer.get_state(b"short") is None


def test_proves_a_part_of_a_state(ledger: Ledger) -> None:
    """CHAIN-47."""
    (block,) = ledger.stores.grow()
    own = ledger.stores.genesis.trainers[1]
    proof = ledger.peer.get_state_proof(block.header, [own])
    assert proof is not None
    assert list(read_state_proof(proof, block.header, [own]).trainers) == [own]
    many = [digest(number) for number in range(MAX_KEYS)]
    read_state_proof(ledger.peer.get_state_proof(block.header, many), block.header, many)
    assert ledger.peer.list_notices(many * 2) == []
    assert ledger.peer.get_state_proof(replace(block.header, state=digest("state")), [own]) is None


def test_returns_models_by_digest(ledger: Ledger) -> None:
    (block,) = ledger.stores.grow()
    for number, name in enumerate([ledger.stores.genesis.initial_model, block.header.model]):
        actual = ledger.peer.get_model(name)
        assert actual is not None
        assert actual.dtype == np.float32
        np.testing.assert_array_equal(actual, build_model(number))
    assert ledger.peer.get_model(digest("model")) is None
    assert ledger.peer.get_model(b"short") is None


def test_many_ask_at_once(ledger: Ledger) -> None:
    blocks = ledger.stores.grow(2)

    def ask(number: int) -> Block | None:
        model = ledger.peer.get_model(blocks[number % 2].header.model)
        assert model is not None
        return ledger.peer.get_block(1 + number % 2)

    with ThreadPoolExecutor(8) as executor:
        assert list(executor.map(ask, range(24))) == blocks * 12


def test_a_wrong_model_is_never_accepted(ledger: Ledger) -> None:
    (block,) = ledger.stores.grow()
    wrong = build_model(1)
    wrong[-1] += 1
    ledger.stores.models.put(block.header.model, wrong)
    with pytest.raises(DataError, match=block.header.model.hex()[:12]):
        ledger.peer.get_model(block.header.model)


@pytest.mark.slow
def test_an_outage_of_a_store_is_a_transient_error(ledger: Ledger) -> None:
    blocks = ledger.stores.grow()
    for flaky in (ledger.blocks, ledger.states, ledger.models):
        flaky.error = TransientError("the store is away", 0.1)
    for ask in (
        ledger.peer.get_head,
        lambda: ledger.peer.get_block(1),
        lambda: next(ledger.peer.follow(1)),
        lambda: ledger.peer.get_state(blocks[0].header.state),
        lambda: ledger.peer.get_model(blocks[0].header.model),
    ):
        with pytest.raises(TransientError):
            ask()
    for flaky in (ledger.blocks, ledger.states, ledger.models):
        flaky.error = None
    assert ledger.peer.get_block(1) == blocks[0]
    assert ledger.peer.get_head() == drop_body(blocks[0])


def test_a_damaged_block_is_a_data_error(ledger: Ledger) -> None:
    ledger.stores.grow()
    ledger.blocks.error = DataError("the file is damaged")
    with pytest.raises(DataError):
        ledger.peer.get_block(1)
