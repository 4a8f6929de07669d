"""A system whose machine is lost continues from its backup, and its archive and the live rest are one chain."""

from __future__ import annotations

import json
import shutil
import stat
from pathlib import Path

import pytest

from flobc.cli.main import main
from tests.support.system import WholeSystem, running

pytestmark = pytest.mark.slow

OPTIONS = ("--task", "tests.support.paced_task:quick", "--trainers", "2", "--validators", "4", "--round-timeout", "1s")
USAGE = 2


def archive(system: WholeSystem, place: Path) -> None:
    assert main(["chain", "archive", str(system.root), "--out", str(place), "--quiet"]) == 0


def test_a_lost_system_continues_from_its_backup(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    system = WholeSystem(tmp_path / "chain", OPTIONS, ledgers=1)
    backup, place = tmp_path / "backups" / "chain.tar", tmp_path / "archive"
    with running(system, system.up):
        system.wait_for_height(5)
        archive(system, place)
        assert main(["ops", "backup", "--dir", str(system.root), "--out", str(backup)]) == USAGE
        assert "is running" in capsys.readouterr().err
        assert not backup.exists()

        system.kill_in_a_round(*system.list_processes())
        assert main(["ops", "backup", "--dir", str(system.root), "--out", str(backup), "--json"]) == 0
        sealed = json.loads(capsys.readouterr().out)["sealed"]
        assert sealed >= 5
        assert stat.S_IMODE(backup.stat().st_mode) == stat.S_IRUSR | stat.S_IWUSR
        shutil.rmtree(system.root)

        assert main(["ops", "restore", str(backup), "--dir", str(system.root)]) == USAGE
        assert "must never seal these heights again" in capsys.readouterr().err
        assert not system.root.exists()
        assert main(["ops", "restore", str(backup), "--dir", str(system.root), "--latest"]) == 0
        system.up()
        system.wait_for_blocks(3)
        archive(system, place)
        with system.paused(*system.list_names("trainer")):
            capsys.readouterr()
            assert main(["verify", "--json", str(place), str(system.root)]) == 0
        report = json.loads(capsys.readouterr().out)
        assert report["first"] == 1
        assert report["height"] >= sealed + 3
        assert report["complete"]
