"""What a ledger's stores have beside those of a run: the oldest blocks can be deleted, and there are checkpoints."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from flobc.adapters.redis.stores import LedgerStores
from flobc.ports.stores import ModelEntry
from flobc.protocol.consensus.state import build_initial_state, compute_state_digest
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.merkle import compute_step_digest
from flobc.protocol.roles.log_checkpoint import Checkpoint, CheckpointKeeper
from tests.contract.test_block_store import build_chain
from tests.support.dialogue import Chain


@pytest.fixture
def stores(ledger_stores: Callable[[], LedgerStores]) -> LedgerStores:
    return ledger_stores()


def build_checkpoint() -> Checkpoint:
    chain, keeper = Chain(), CheckpointKeeper(b"log")
    for _ in range(3):
        chain.play_round()
    for offset, step in enumerate(fold_log(build_initial_state(chain.genesis), chain.log), 1):
        keeper.take(step, offset)
    assert keeper.newest is not None
    return keeper.newest


def test_only_the_oldest_block_is_dropped(ledger_stores: Callable[[], LedgerStores], stores: LedgerStores) -> None:
    """Several ledgers delete at the same time, and the second deletion changes nothing."""
    blocks = build_chain(4)
    assert stores.blocks.first == 1
    for block in blocks[:3]:
        stores.blocks.append(block)

    stores.blocks.drop(2)
    assert (stores.blocks.first, stores.blocks.get(2)) == (1, blocks[1])

    for height in (1, 1, 2):
        stores.blocks.drop(height)
    assert stores.blocks.append(blocks[3])
    for opened in (stores.blocks, ledger_stores().blocks):
        assert (opened.first, opened.height) == (3, 4)
        assert [opened.get(height) for height in range(6)] == [None, None, None, blocks[2], blocks[3], None]


def test_a_store_without_a_block_begins_anywhere(stores: LedgerStores) -> None:
    blocks = build_chain(6)
    stores.blocks.begin(blocks[2].header)
    assert (stores.blocks.first, stores.blocks.height, stores.blocks.get(3)) == (4, 3, None)
    assert not stores.blocks.append(blocks[4])
    assert stores.blocks.append(blocks[3])
    assert (stores.blocks.first, stores.blocks.height, stores.blocks.get(4)) == (4, 4, blocks[3])


def test_a_store_that_is_behind_keeps_no_block_before_a_gap(stores: LedgerStores) -> None:
    blocks = build_chain(6)
    for block in blocks[:2]:
        stores.blocks.append(block)
    stores.blocks.begin(blocks[1].header)
    assert stores.blocks.get(1) == blocks[0], "it has this block already"
    stores.blocks.begin(blocks[4].header)
    assert stores.blocks.append(blocks[5])
    assert (stores.blocks.first, stores.blocks.height) == (6, 6)
    assert [stores.blocks.get(height) for height in range(1, 7)] == [None] * 5 + [blocks[5]]


def test_states_are_dropped(stores: LedgerStores) -> None:
    name = compute_state_digest(b"state")
    stores.states.put(name, b"state")
    for _ in range(2):
        stores.states.drop(name)
    assert stores.states.get(name) is None


def test_checkpoints_by_height(ledger_stores: Callable[[], LedgerStores], stores: LedgerStores) -> None:
    checkpoint = build_checkpoint()
    later = replace(checkpoint, block=replace(checkpoint.block, header=replace(checkpoint.block.header, height=10)))
    for item in (later, checkpoint, checkpoint):
        stores.checkpoints.put(item)
    opened = ledger_stores().checkpoints
    assert opened.list_heights() == [checkpoint.height, 10]
    assert (opened.get(checkpoint.height), opened.get(10), opened.get(5)) == (checkpoint, later, None)
    opened.drop(checkpoint.height)
    assert stores.checkpoints.list_heights() == [10]


def test_steps_are_kept_by_digest_until_they_are_unwanted(ledger_stores: Callable[[], LedgerStores]) -> None:
    steps = {compute_step_digest(step): step for step in (b"a", bytes(range(256)) * 5_000)}
    small, large = steps
    for name, step in steps.items():
        assert ledger_stores().steps.get(name) is None
        ledger_stores().steps.put(name, step)
    ledger_stores().steps.keep_only(frozenset({large}))
    store = ledger_stores().steps
    assert (store.has(small), store.get(small), store.has(large), store.get(large)) == (False, None, True, steps[large])


def test_the_index_of_models_is_in_the_order_of_heights(ledger_stores: Callable[[], LedgerStores]) -> None:
    entries = [ModelEntry(height, (bytes([height]) * 32,), None) for height in (9, 10, 11)]
    for entry in (*reversed(entries), entries[1]):
        ledger_stores().index.put(entry)
    assert ledger_stores().index.list_entries() == entries
    for below in (1, 10):
        ledger_stores().index.drop(below)
    assert ledger_stores().index.list_entries() == entries[1:]
