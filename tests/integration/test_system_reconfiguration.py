"""A whole system with a validator replaced: the old one's validators approve, ``flobc up`` starts the new one."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from flobc.adapters.filesystem.key_files import load_key_file
from flobc.chain.run_directory import load_genesis, load_genesis_file
from flobc.cli.commands.verify import verify_parent
from flobc.cli.main import main
from flobc.protocol.consensus.state import build_initial_state
from tests.support.system import PATIENCE_S, VALIDATORS, WholeSystem, whole_system

pytestmark = pytest.mark.slow

MOVING_BLOCKS = 2


def approve_all(root: Path, plan: Path, place: Path) -> list[str]:
    """Every validator but the last approves; the options that name their approvals."""
    options = []
    for index in range(VALIDATORS - 1):
        node, out = root / "nodes" / f"validator-{index}", place / f"approval-{index}"
        where = ["--genesis", str(root / "genesis"), "--node-dir", str(node), "--key", str(node / "key")]
        assert main(["reconfigure", "approve", str(plan), *where, "--out", str(out), "--yes", "--quiet"]) == 0
        options += ["--approval", str(out)]
    return options


def test_a_chain_whose_kafka_is_lost_continues_from_a_ledger(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    root = tmp_path / "chain"
    plan = str(tmp_path / "plan")
    out = str(tmp_path / "next")
    with whole_system(root) as system:
        system.wait_for_blocks(MOVING_BLOCKS)
        with system.paused(*system.list_names("trainer")):
            (height, _), *_ = system.wait_for_agreement()
            for name in (*system.list_names("validator"), "kafka"):
                system.kill(name)
        ledger = system.plan.ledgers[0]
        assert main(["model", "export", ledger, "--out", str(tmp_path / "model.safetensors"), "--quiet"]) == 0
        assert main(["reconfigure", "propose", ledger, "--out", plan, "--quiet"]) == 0
        approvals = approve_all(root, Path(plan), tmp_path)
        assert main(["reconfigure", "assemble", ledger, "--plan", plan, *approvals, "--out", out, "--json"]) == 0
        assert json.loads(capsys.readouterr().out.splitlines()[-1])["start"] == height
        successor = load_genesis_file(Path(out) / "genesis")
        assert verify_parent(ledger, successor), "the ledger has the block that the successor continues"


def test_a_replaced_validator_and_the_same_model(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """CHAIN-14 to CHAIN-18 on real servers: stopped, approved, assembled, started, verified."""
    root, plan, out = tmp_path / "chain", tmp_path / "plan", tmp_path / "next"
    key = tmp_path / "newcomer"
    assert main(["member", "keygen", str(key), "--quiet"]) == 0
    added = load_key_file(key).public_key.hex()
    with whole_system(root) as system:
        system.wait_for_blocks(MOVING_BLOCKS)
        gone = load_key_file(root / "nodes" / f"validator-{VALIDATORS - 1}" / "key").public_key.hex()
        change = ["--add-validator", added, "--remove-validator", gone]
        assert main(["reconfigure", "propose", str(root), "--out", str(plan), *change, "--quiet"]) == 0
        node = root / "nodes" / "validator-0"
        where = ["--genesis", str(root / "genesis"), "--node-dir", str(node), "--key", str(node / "key")]
        assert (
            main(["reconfigure", "approve", str(plan), *where, "--out", str(tmp_path / "early"), "--yes", "--quiet"])
            == 2
        )
        assert "stop it and approve again" in capsys.readouterr().err
        for index in range(VALIDATORS):
            assert system.get_process(f"validator-{index}").stop(PATIENCE_S)
        approvals = approve_all(root, plan, tmp_path)
        command = ["reconfigure", "assemble", str(root), "--plan", str(plan), *approvals, "--node-key", str(key)]
        assert main([*command, "--out", str(out), "--json", "--quiet"]) == 0
        start = json.loads(capsys.readouterr().out.splitlines()[-1])["start"]
        assert start >= MOVING_BLOCKS
        assert main(["verify", str(root), "--quiet"]) == 0
    genesis = load_genesis(out)
    old_trust = build_initial_state(genesis).core.trust
    assert len(old_trust.entries) == len(genesis.trainers)
    successor = WholeSystem(out)
    try:
        assert main(["up", "--dir", str(out), "--no-explorer", "--quiet"]) == 0
        successor.wait_for_blocks(MOVING_BLOCKS)
        assert main(["verify", "--full", str(out), "--parent", str(root / "genesis"), "--json"]) == 0
        actual = json.loads(capsys.readouterr().out.splitlines()[-1])
        assert (actual["start"], actual["reconfiguration"]) == (start, "verified")
    finally:
        successor.down()


def test_more_and_then_fewer_validators_by_one_line(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """CHAIN-13 to CHAIN-18 by ``flobc ops scale``; every chain of the three verifies, and names its parent."""
    root, more, fewer = (tmp_path / name for name in ("chain", "more", "fewer"))
    try:
        with whole_system(root) as system:
            system.wait_for_blocks(MOVING_BLOCKS)
            where = ["--dir", str(root), "--successor", str(more)]
            assert main(["ops", "scale", "--validators", str(VALIDATORS + 1), *where]) == 0
            assert f"{VALIDATORS + 1} validators run" in capsys.readouterr().out
            assert main(["ops", "scale", "--validators", str(VALIDATORS + 1), *where]) == 2
            assert "already a genesis" in capsys.readouterr().err
        WholeSystem(more).wait_for_blocks(MOVING_BLOCKS)
        assert (
            main(["ops", "scale", "--validators", str(VALIDATORS), "--dir", str(more), "--successor", str(fewer)]) == 0
        )
        WholeSystem(fewer).wait_for_blocks(MOVING_BLOCKS)
        capsys.readouterr()
        for parent, child, count in ((root, more, VALIDATORS + 1), (more, fewer, VALIDATORS)):
            assert len(load_genesis(child).validators) == count
            assert set(load_genesis(child).trainers) == set(load_genesis(parent).trainers)
        assert main(["verify", "--full", str(fewer), "--parent", str(more / "genesis"), "--json"]) == 0
        assert json.loads(capsys.readouterr().out.splitlines()[-1])["reconfiguration"] == "verified"
        assert set(load_genesis(fewer).validators) == set(load_genesis(root).validators)
    finally:
        for each in (more, fewer):
            if (each / "system.json").exists():
                WholeSystem(each).down()
