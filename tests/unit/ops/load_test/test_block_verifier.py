"""A load test verifies each new block once, and no old one."""

from dataclasses import replace

import pytest

from flobc.errors import VerificationError
from flobc.ops.load_test.block_verifier import BlockVerifier
from flobc.protocol.blocks import EMPTY_BODY, Block
from tests.support.memory_peers import MemoryLedgerPeer
from tests.support.served_chain import ServedChain


class Ledger(MemoryLedgerPeer):
    """Notes which blocks are requested, and changes the fields of block 4."""

    def __init__(self, **changes: object) -> None:
        served = ServedChain()
        served.grow(5)
        super().__init__(served.genesis, served.blocks, served.states, served.models)
        self.genesis = served.genesis
        self.requested: list[int] = []
        self._changes = changes

    def get_block(self, height: int) -> Block | None:
        self.requested.append(height)
        block = super().get_block(height)
        return replace(block, **self._changes) if block and height == 4 else block  # type: ignore[arg-type]


def test_each_block_after_the_start_is_read_once() -> None:
    ledger = Ledger()
    with BlockVerifier(ledger.genesis, ledger, 2, lambda: 5) as verifier:
        for height in (4, 5, 5):
            verifier.catch_up(height)
        assert verifier.decisions.height == 5
        assert verifier.decisions.list_trainers(3, 5)
        assert verifier.check_model()
    assert sorted(ledger.requested) == [2, 3, 4, 5]


def test_a_member_is_found_by_its_name_and_a_stranger_by_its_key() -> None:
    ledger = Ledger()
    trainer = ledger.genesis.trainers[0]
    with BlockVerifier(ledger.genesis, ledger, 2, lambda: 5) as verifier:
        assert verifier.find_name(trainer) == ledger.genesis.names[trainer]
        assert verifier.find_name(bytes(32)) == "00000000"


@pytest.mark.parametrize(("changes", "rule"), [({"certificate": ()}, "CHAIN-6"), ({"body": EMPTY_BODY}, "CHAIN-7")])
def test_invalid_block(changes: dict[str, object], rule: str) -> None:
    """CHAIN-6, CHAIN-7."""
    ledger = Ledger(**changes)
    with BlockVerifier(ledger.genesis, ledger, 2, lambda: 5) as verifier:
        with pytest.raises(VerificationError, match=f"height 4 breaks {rule}"):
            verifier.catch_up(5)
        assert verifier.decisions.height == 3
