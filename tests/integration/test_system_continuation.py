"""``flobc ops continue-chain`` replaces a running system by a new chain that trains on."""

from contextlib import closing
from pathlib import Path

import pytest

from flobc.chain.local_system_directory import find_sealed_height
from flobc.chain.readers import open_chain
from flobc.chain.run_directory import load_genesis
from flobc.chain.verification import verify_chain
from flobc.cli.main import main
from flobc.protocol.genesis import get_chain_id
from tests.support.services import TASK
from tests.support.system import whole_system

pytestmark = pytest.mark.slow
OPTIONS = ("--task", TASK, "--trainers", "2", "--validators", "2", "--rounds", "2")


def test_one_command_continues_a_system_from_its_last_model(tmp_path: Path, kafka_address: str) -> None:
    new_root = tmp_path / "new"
    with whole_system(tmp_path / "old", OPTIONS, ledgers=1, kafka=kafka_address) as old:
        old.wait_for_height(2)
        with closing(open_chain(old.root)) as reader:
            last_model = reader.require_block(2).header.model

        try:
            with old.starting_cheaply():
                assert main(["ops", "continue-chain", str(old.root), "--out", str(new_root), "--quiet"]) == 0
            assert not any(old.list_processes().values())

            genesis = load_genesis(new_root)
            assert genesis.salt != load_genesis(old.root).salt
            chain_id = get_chain_id(genesis)
            # The new ledger has the old one's address.
            old.wait_until("a block", lambda: find_sealed_height(new_root, chain_id) == old.read_height() == 1)
            with closing(open_chain(new_root)) as reader:
                report = verify_chain(reader, full=True)
                assert len(reader.require_block(1).accepted) == 2
            assert (genesis.initial_model, report.chain, report.complete) == (last_model, chain_id, True)
        finally:
            main(["down", "--dir", str(new_root), "--quiet"])
