"""A block of empty items takes little on the wire and much in memory: it is refused before it is decoded."""

import tracemalloc
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from flobc.adapters.grpc import Timeouts, ledger_client
from flobc.adapters.grpc.clients import require_block_layout
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.errors import DataError
from flobc.protocol.blocks import EMPTY_BODY, Backstop, Block, Body, CountedVotes, ScoringPass
from flobc.protocol.encoding import encode
from flobc.protocol.messages import Evidence, Measurement
from tests.support.dialogue import Chain, build_joint_params
from tests.support.explored import ExploredChain
from tests.support.made_chain import MadeChain
from tests.support.waiting import PATIENCE_S

MANY = 200_000
PATIENCE = Timeouts(call_s=PATIENCE_S, stream_s=PATIENCE_S, retry_s=0.2)


@pytest.fixture(scope="module")
def simulation() -> Iterator[ExploredChain]:
    simulation = ExploredChain()
    simulation.grow(3)
    simulation.open()
    yield simulation
    simulation.shut()


def with_body(**changes: object) -> Callable[[Block], Block]:
    return lambda block: replace(block, body=replace(block.body, **changes))  # type: ignore[arg-type]


LIES = {
    "votes": with_body(votes=(CountedVotes(()),) * MANY),
    "evidence": with_body(evidence=(Evidence(b"", b""),) * MANY),
    "only votes": lambda block: replace(block, body=Body((), (), (CountedVotes(()),) * MANY, ())),
    "passes": with_body(passes=(ScoringPass(Backstop.NONE, (), {}),) * MANY),
    "weights": with_body(passes=(ScoringPass(Backstop.NONE, (0,) * MANY, {}),)),
    "scores": with_body(passes=(ScoringPass(Backstop.NONE, (), {bytes(32): Measurement(0, 0, (0,) * MANY)}),)),
    "filled losses": with_body(
        passes=(ScoringPass(Backstop.NONE, (), {bytes(32): Measurement(0, 0, filled_losses=(0,) * 3)}),)
    ),
    "headers": with_body(headers=()),
    "count": lambda block: replace(block, header=replace(block.header, num_decisions=7)),
}


@pytest.mark.parametrize("lie", list(LIES))
def test_a_block_of_many_empty_items_is_refused_before_it_is_decoded(simulation: ExploredChain, lie: str) -> None:
    """CHAIN-7: decisions, headers and votes are as many as the header counts."""
    block = simulation.blocks.get(2)
    assert block is not None
    data = encode(LIES[lie](block))
    tracemalloc.start()
    with pytest.raises(DataError):
        require_block_layout(data)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < 1 << 20


def test_a_client_refuses_it(simulation: ExploredChain, monkeypatch: pytest.MonkeyPatch) -> None:
    ledger = LedgerClient([simulation.address], timeouts=PATIENCE)
    try:
        simulation.blocks.lies[3] = LIES["votes"]
        with pytest.raises(DataError, match="differ in number"):
            ledger.get_block(3)
        monkeypatch.setattr(ledger_client, "MAX_BLOCK_BYTES", 1000)
        with pytest.raises(DataError, match="above the 1000 that are accepted"):
            ledger.get_block(2)
    finally:
        ledger.close()


def test_honest_blocks_pass_whatever_they_hold_and_cut_ones_never() -> None:
    chain = MadeChain()
    chain.grow(1)
    block = chain.blocks.get(1)
    assert block is not None
    bare = replace(block, header=replace(block.header, loss=None, metric=None), certificate=())
    with_evidence = replace(block, body=replace(block.body, evidence=(Evidence(bytes(200), bytes(300)),)))
    for honest in (block, bare, with_evidence, replace(block, body=EMPTY_BODY), *list_simulation_blocks()):
        require_block_layout(encode(honest))
    data = encode(with_evidence)
    for end in range(0, len(data) - 500, 97):
        with pytest.raises(DataError):
            require_block_layout(data[:end])


def test_a_block_with_passes_and_evidence_passes_and_a_cut_one_never() -> None:
    """JOINT-10."""
    chain = Chain(params=build_joint_params())
    chain.send(chain.evidence(chain.update(0, k=1, norm=1), chain.update(0, k=1, norm=2)))
    chain.fix_updates()
    chain.assess({2: -1.0}, model=9.0)
    chain.assess(model=9.0)
    chain.assess()
    block = chain.commit()
    assert (len(block.body.passes), len(block.body.evidence)) == (3, 1)
    data = encode(block)
    require_block_layout(data)
    for end in range(0, len(data) - 8, 13):
        with pytest.raises(DataError):
            require_block_layout(data[:end])


def list_simulation_blocks() -> list[Block]:
    simulation = ExploredChain()
    simulation.grow(3)
    return simulation.chain.blocks
