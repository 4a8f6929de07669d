"""Scaling a whole system on real servers, and load tests of such systems: measured, interrupted, resumed."""

import json
import math
import os
import re
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from flobc.adapters.filesystem.key_files import load_key_file
from flobc.chain.local_system_directory import load_plan
from flobc.chain.readers import open_chain
from flobc.cli.main import main
from flobc.ops.load_test.calibration import fit_costs
from flobc.ops.load_test.measurement import MEASUREMENTS, load_measurements
from flobc.ops.local.system import INVITATION
from tests.support import warm_launcher
from tests.support.costs import count_system
from tests.support.programs import require_kafka, require_redis
from tests.support.system import PATIENCE_S, WholeSystem, running, whole_system

pytestmark = [pytest.mark.slow, pytest.mark.turn(2)]

ROOT = Path(__file__).resolve().parents[2]
TASK = "synthetic:parameters=1000,training_ms=200,scoring_ms=20"
OPTIONS = ("--task", TASK, "--trainers", "2", "--validators", "1", "--sync", "bsp", "--round-timeout", "5s")
PLAN = """
name: quick
steps: [{trainers: 1, validators: 1}, {trainers: 2, validators: 1}]
repeats: 1
warm_up: {rounds: 1}
measure: {rounds: 3}
drain: {quiet_s: 2}
ready_timeout_s: 120
"""
SYSTEM = f'system: {{task: "{TASK}", sync: bsp, round_timeout: 5s}}'


def list_running(system: WholeSystem) -> list[str]:
    return sorted(name for name, pid in system.list_processes().items() if pid is not None and "trainer" in name)


def wait_for_trainers(system: WholeSystem, count: int, capsys: pytest.CaptureFixture[str]) -> None:
    """Wait for a block that decides an update of this many trainers."""

    def read_newest() -> dict[str, Any]:
        height = system.read_height()
        capsys.readouterr()
        assert main(["chain", "blocks", str(system.root), "--height", str(height), "--json"]) == 0
        return dict(json.loads(capsys.readouterr().out))

    system.wait_for_blocks(1)
    system.wait_until(f"a block with {count} updates", lambda: len(read_newest()["accepted"]) == count)


def test_trainers_go_come_back_and_join(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """CHAIN-9: a trainer beyond the genesis gets a key and joins by invitation; each is stopped and started at will.

    SYNC-23, SYNC-24: no deadline can pass, so the chain continues only if SIGTERM makes a trainer leave.
    """
    root = tmp_path / "chain"
    operator = tmp_path / "operator"
    assert main(["ops", "member", "keygen", str(operator), "--quiet"]) == 0
    admission = ["--admission", "invite", "--operator", load_key_file(operator).public_key.hex()]
    options = [*OPTIONS, "--round-timeout", "3600s", *admission, "--quiet"]
    assert main(["ops", "genesis", "--dir", str(root), *options]) == 0

    system = WholeSystem(root, options=(), ledgers=1)
    with running(system, system.up):
        wait_for_trainers(system, 2, capsys)
        assert main(["ops", "scale", "--trainers", "1", "--dir", str(root), "--quiet"]) == 0
        assert list_running(system) == ["trainer-0"]
        wait_for_trainers(system, 1, capsys)
        assert main(["status", str(root), "--json"]) == 0
        notices = json.loads(capsys.readouterr().out)["notices"]
        assert [row["cause"] for row in notices if row["kind"] == "absent"] == ["stopped"]

        assert main(["ops", "scale", "--trainers", "3", "--dir", str(root), "--quiet"]) == 2
        assert "flobc ops member invite" in capsys.readouterr().err

        invitation = ["--genesis", str(root), "--key", str(operator), "--until-height", "9999"]
        assert main(["ops", "member", "invite", *invitation, "--out", str(root / INVITATION), "--quiet"]) == 0
        assert main(["ops", "scale", "--trainers", "3", "--dir", str(root), "--quiet"]) == 0
        assert list_running(system) == ["trainer-0", "trainer-1", "trainer-2"]
        wait_for_trainers(system, 3, capsys)

        system.restart()  # knows of the third
        assert load_plan(root).trainers == 3
        assert main(["verify", str(root), "--full", "--quiet"]) == 0

        system.down()
        capsys.readouterr()
        assert main(["ops", "scale", "--trainers", "2", "--dir", str(root), "--quiet"]) == 2
        assert f"is not running; start it with: flobc up --dir {root}" in capsys.readouterr().err
        assert list_running(system) == []


def test_a_load_test_measures_and_resumes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Up and down on one chain; no update is lost or counted twice (ROUND-12); what is measured stays."""
    plan, out = tmp_path / "plan.yaml", tmp_path / "out"
    plan.write_text(PLAN.replace("repeats: 1", "repeats: 2").replace("2, validators: 1", "2, validators: 2") + SYSTEM)
    command = ["ops", "load-test", str(plan), "--out", str(out), "--json", "--quiet"]
    require_kafka()
    require_redis()
    count_system()
    monkeypatch.setattr("flobc.ops.local.system.start_together", warm_launcher.start_together)

    assert main(command) == 0
    data = json.loads(capsys.readouterr().out)
    assert [point["ratio"] for point in data["points"]] == ["1:1", "2:2"]
    assert data["conclusion"].startswith("At 2:2, ")
    assert data["comparable"]
    assert data["time_spent_s"]["measurements"] > 0

    lines = (out / MEASUREMENTS).read_text().splitlines()
    members = [re.findall(r"chain (\w+), with (\d) trainers? and (\d) ", line)[0] for line in lines]
    assert members == [(members[0][0], count, count) for count in "2211"]
    for line in map(json.loads, lines):
        assert len(line["round_s"]) >= 3
        assert line["decided"] == len(line["round_s"]) * line["trainers"]
        assert min(line["round_s"]) >= 0.2 + 0.02 * line["trainers"]
        assert " 0 lost" in line["checks"]["updates"]
        assert (line["passes"], line["shortened"]) == (len(line["round_s"]), 0)
        assert all(line["busy_share"][role] > 0 for role in ("trainer", "validator"))
        assert line["cores"]["trainer"] > 0
        assert line["settings"].startswith("task synthetic")
        assert "sync bsp" in line["settings"]
    assert fit_costs(load_measurements(out), math.inf).training_s > 0

    (out / MEASUREMENTS).write_text("\n".join([lines[0], *lines[2:], ""]))
    assert main(command) == 0
    again = (out / MEASUREMENTS).read_text().splitlines()
    assert again[0] == lines[0]
    assert len(again) == 4
    assert {path.name for path in out.glob("*.png")} == {"rounds.png", "throughput.png"}


def read_max_regression(system: WholeSystem) -> int:
    with closing(open_chain(system.root)) as reader:
        return reader.find_configuration().params.scoring.max_regression_ppm


def test_an_interrupted_load_test_leaves_a_system_as_it_was(tmp_path: Path) -> None:
    plan, out = tmp_path / "plan.yaml", tmp_path / "out"
    plan.write_text(PLAN.replace("measure: {rounds: 3}", "measure: {seconds: 600}"))
    with whole_system(tmp_path / "chain", OPTIONS, ledgers=1) as system:
        system.wait_for_blocks(1)
        max_regression_ppm = read_max_regression(system)
        assert max_regression_ppm > 0

        command = [sys.executable, "-m", "flobc.cli.main", "ops", "load-test", str(plan), "--out", str(out)]
        run = subprocess.Popen(
            [*command, "--dir", str(system.root)],
            cwd=ROOT,
            env={**os.environ, "PYTHONPATH": str(ROOT)},
            stderr=subprocess.PIPE,
            text=True,
        )
        assert run.stderr is not None
        messages = []
        for line in run.stderr:
            messages.append(line)
            if "measuring" in line:
                assert list_running(system) == ["trainer-0"]
                assert read_max_regression(system) == 0
                run.send_signal(signal.SIGINT)

        assert run.wait(PATIENCE_S) == 130, messages
        assert "Restoring 2 trainers ...\n" in messages
        assert list_running(system) == ["trainer-0", "trainer-1"]
        assert read_max_regression(system) == max_regression_ppm
        system.wait_for_blocks(1)
