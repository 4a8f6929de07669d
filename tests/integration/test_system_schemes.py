"""Ten rounds on real servers under each scheme: one head at all nodes, verified, exported and replayed."""

import re
from collections.abc import Sequence
from pathlib import Path

import pytest

from flobc.chain.readers import ChainReader, open_chain
from flobc.cli.main import main
from flobc.protocol.blocks import compute_header_digest
from tests.support.chain_replay import replay
from tests.support.system import WholeSystem, whole_system
from tests.support.system_logs import read_heads_by_height

pytestmark = pytest.mark.slow

ROUNDS = 10
LEDGERS = 2
MEMBERS = ("--trainers", "6", "--validators", "4", "--round-timeout", "5s")
SHOWN_DIGITS = 16
ROUND_S = 120.0
"""On two busy cores, ten rounds of Fashion-MNIST have taken more than 400 s."""


@pytest.mark.parametrize(
    ("task", "scheme"),
    [
        ("tests.support.paced_task:quick", "bap"),
        *(pytest.param("digits", scheme, marks=pytest.mark.soak) for scheme in ("bsp", "ssp", "bap")),
    ],
)
def test_ten_rounds_end_with_one_head(task: str, scheme: str, tmp_path: Path, kafka_address: str) -> None:
    """CHAIN-10, ROUND-15, ROUND-16: every reader of the log has the same chain, as processes or in one."""
    run_rounds(tmp_path, ("--task", task, "--sync", scheme, *MEMBERS), kafka_address)


@pytest.mark.soak
@pytest.mark.parametrize("scheme", ["bsp", "ssp", "bap"])
def test_ten_rounds_of_fashion_mnist_end_with_one_head(scheme: str, tmp_path: Path, kafka_address: str) -> None:
    run_rounds(tmp_path, ("--task", "fashion-mnist", "--sync", scheme, *MEMBERS), kafka_address)


def run_rounds(place: Path, options: Sequence[str], kafka_address: str) -> None:
    with whole_system(place / "chain", options, LEDGERS, kafka=kafka_address) as system:
        system.wait_for_height(ROUNDS, ROUNDS * ROUND_S)
        export = place / "chain.zip"
        with system.paused(*system.list_names("trainer")):
            system.wait_for_agreement()
            root = str(system.root)
            assert main(["chain", "export", root, "--out", str(export), "--readable", "--quiet"]) == 0
            for path in (root, str(export)):
                assert main(["verify", "--full", path, "--quiet"]) == 0
        exported = open_chain(export)
        try:
            require_one_head(system, exported)
            require_replay(exported)
        finally:
            exported.close()  # type: ignore[attr-defined]


def require_one_head(system: WholeSystem, reader: ChainReader) -> None:
    """Every node's own head is the exported one, at each height from its start to the last."""
    expected = {}
    for height in range(1, reader.height + 1):
        block = reader.block(height)
        assert block is not None
        expected[height] = compute_header_digest(block.header).hex()[:SHOWN_DIGITS]
    assert len(expected) >= ROUNDS
    for name in system.list_names("validator", "ledger"):
        log = system.get_process(name).log
        system.wait_until(f"{name} at the end", lambda log=log: reader.height in read_heads_by_height(log))
        heads = read_heads_by_height(log)
        # A quorum does not wait for the last validator to start, which then logs only the later blocks.
        caught_up = re.search(r"caught up at height (\d+)", log.read_text())
        for height in range(int(caught_up[1]) + 1 if caught_up else 1, reader.height + 1):
            assert heads.get(height) == expected[height], name


def require_replay(reader: ChainReader) -> None:
    """The code of a run in one process makes the same blocks and the same models of the same log and payloads."""
    blocks, models = replay(reader)
    for height in range(1, reader.height + 1):
        stored = reader.block(height)
        assert stored is not None
        assert models[height] == stored.header.model
        assert blocks[height - 1] == stored
