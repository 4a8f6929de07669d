"""``flobc ops continue-chain``: the new genesis, and what the command refuses."""

import hashlib
from dataclasses import replace
from pathlib import Path

import pytest

from flobc.chain.genesis_file import load_genesis_file
from flobc.chain.readers import open_chain
from flobc.cli.main import main
from flobc.protocol.blocks import compute_header_digest
from flobc.protocol.encoding import tagged
from flobc.protocol.genesis import get_chain_id
from tests.support.small_chain import build_chain
from tests.support.study_chain import export_study


def test_the_new_chain_differs_only_in_its_first_model_and_commits_to_the_old_head(tmp_path: Path) -> None:
    build_chain(tmp_path / "old", rounds=2)
    for name in ("new", "again"):
        assert main(["ops", "continue-chain", str(tmp_path / "old"), "--out", str(tmp_path / name)]) == 0
    assert main(["ops", "continue-chain", str(tmp_path / "old"), "--out", str(tmp_path / "new")]) == 2

    old = open_chain(tmp_path / "old")
    genesis = load_genesis_file(tmp_path / "new" / "genesis")
    head = old.require_block(2).header
    commitment = hashlib.sha256(tagged("Continuation", compute_header_digest(head))).digest()
    assert genesis == replace(old.genesis, initial_model=head.model, salt=old.genesis.salt[:8] + commitment[8:])
    assert get_chain_id(load_genesis_file(tmp_path / "again" / "genesis")) == get_chain_id(genesis)


@pytest.mark.slow
def test_invalid_continuation_that_would_hide_spent_privacy(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    options = ["--task", "digits", "--trainers", "3", "--rounds", "1", "--dp-epsilon", "8"]
    assert main(["run", "--dir", str(tmp_path / "old"), *options, "--workers", "1", "--quiet"]) == 0

    assert main(["ops", "continue-chain", str(tmp_path / "old"), "--out", str(tmp_path / "new")]) == 2
    assert "--new-privacy-budget" in capsys.readouterr().err
    assert not (tmp_path / "new").exists()


def test_invalid_continuation_of_a_study_without_its_sites(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    export_study(tmp_path / "study.flobc.zip", height=1)
    assert main(["ops", "continue-chain", str(tmp_path / "study.flobc.zip"), "--out", str(tmp_path / "new")]) == 2
    assert "flobc study propose relapse-2 --start-from relapse --dataset patients --rounds 2" in capsys.readouterr().err
