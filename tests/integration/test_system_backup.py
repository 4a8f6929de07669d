"""A system whose machine is lost continues from its backup, and its archive and the live rest are one chain."""

import json
import shutil
from pathlib import Path

import pytest

from flobc import verify
from flobc.chain.local_system_directory import find_sealed_height
from flobc.chain.run_directory import load_genesis
from flobc.cli.main import main
from flobc.protocol.genesis import get_chain_id
from tests.support.system import WholeSystem, running

pytestmark = [pytest.mark.slow, pytest.mark.turn(1)]

OPTIONS = ("--task", "tests.support.paced_task:quick", "--trainers", "2", "--validators", "4", "--round-timeout", "1s")


def archive(system: WholeSystem, place: Path) -> None:
    assert main(["chain", "archive", str(system.root), "--out", str(place), "--quiet"]) == 0


def test_a_lost_system_continues_from_a_copy_of_its_folder(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    system = WholeSystem(tmp_path / "chain", OPTIONS, ledgers=1)
    backup = tmp_path / "backup"
    place = tmp_path / "archive"
    with running(system, system.up):
        system.wait_for_height(5)
        archive(system, place)
        system.kill_in_a_round(*system.list_processes())
        sealed = find_sealed_height(system.root, get_chain_id(load_genesis(system.root)))
        assert sealed >= 5
        assert verify(system.root).height >= sealed - 1  # from the files that the kill has left

        shutil.copytree(system.root, backup)
        shutil.rmtree(system.root)
        backup.rename(system.root)

        system.up()
        system.wait_for_height(sealed + 3)  # the ledger may still lack blocks that were sealed before the kill
        archive(system, place)
        with system.paused(*system.list_names("trainer")):
            capsys.readouterr()
            assert main(["verify", "--json", str(place), str(system.root)]) == 0

        report = json.loads(capsys.readouterr().out)
        assert report["first"] == 1
        assert report["height"] >= sealed + 3
        assert report["complete"]
