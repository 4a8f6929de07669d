"""Following a chain: when each block came, how long nothing may come, and a chain that breaks."""

import dataclasses
from collections.abc import Iterator

import pytest

from flobc.chain.readers.remote_ledgers import LedgerReader
from flobc.errors import TransientError, VerificationError
from flobc.ops.load_test.delivery_check import BlockArrivals
from flobc.protocol.blocks import Block, compute_header_digest
from tests.support.memory_peers import MemoryLedgerPeer
from tests.support.served_chain import ServedChain
from tests.support.waiting import PATIENCE_S


@pytest.fixture
def served() -> ServedChain:
    return ServedChain()


def open_ledger(served: ServedChain, kind: type[MemoryLedgerPeer] = MemoryLedgerPeer) -> LedgerReader:
    peer = kind(served.genesis, served.blocks, served.states, served.models)
    return LedgerReader(["memory"], None, served.genesis, peer)


def test_arriving_blocks_are_recorded_in_order(served: ServedChain) -> None:
    served.grow(2)
    with BlockArrivals(open_ledger(served)) as watch:
        assert watch.height == 2
        blocks = served.grow(3)
        watch.wait(lambda _: watch.height == 5, "five", PATIENCE_S)
        seen = watch.list_blocks(4)
    assert [block.height for block in seen] == [4, 5]
    assert [block.digest for block in seen] == [compute_header_digest(block.header) for block in blocks[1:]]
    assert [block.decided for block in seen] == [block.header.num_decisions for block in blocks[1:]]
    assert seen[0].at_s <= seen[1].at_s


def test_waiting_for_a_stalled_chain_times_out(served: ServedChain) -> None:
    with BlockArrivals(open_ledger(served)) as watch:
        with pytest.raises(TransientError, match="No block arrived for 0 s after block 0 while waiting for a wonder"):
            watch.wait(lambda _: False, "a wonder", 0.05)
        watch.wait_for_silence(0.05, PATIENCE_S)


def test_a_condition_that_never_holds_times_out_although_blocks_arrive(served: ServedChain) -> None:
    with BlockArrivals(open_ledger(served)) as watch:
        served.grow()
        with pytest.raises(TransientError, match="Timed out after 0 s waiting for a wonder, although blocks arrived"):
            watch.wait(lambda _: served.grow() == [], "a wonder", PATIENCE_S, 0.05)


class Liar(MemoryLedgerPeer):
    """A ledger whose third block is not the child of its second one."""

    def follow(self, height: int) -> Iterator[Block]:
        for block in super().follow(height):
            header = dataclasses.replace(block.header, parent=bytes(32)) if block.height == 3 else block.header
            yield dataclasses.replace(block, header=header)


def test_a_block_that_does_not_follow_ends_the_watch(served: ServedChain) -> None:
    """CHAIN-8."""
    served.grow(1)
    with BlockArrivals(open_ledger(served, Liar)) as watch:
        served.grow(3)
        with pytest.raises(VerificationError, match="height 3 breaks CHAIN-8"):
            watch.wait(lambda _: False, "nothing", PATIENCE_S)
        assert watch.height == 2


def test_waiting_for_silence_times_out_while_blocks_arrive(served: ServedChain) -> None:
    class Busy(MemoryLedgerPeer):
        def follow(self, height: int) -> Iterator[Block]:
            for block in super().follow(height):
                yield block
                served.grow()

    served.grow()
    with BlockArrivals(open_ledger(served, Busy)) as watch:
        served.grow()
        with pytest.raises(TransientError, match=r"Blocks still arrived .*drain.timeout_s"):
            watch.wait_for_silence(PATIENCE_S, 0.1)
