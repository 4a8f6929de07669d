"""``flobc ops continue-chain``: the new genesis, and what the command refuses."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from flobc.adapters.filesystem.stores import FileModels
from flobc.chain.genesis_file import load_genesis_file
from flobc.chain.readers import open_chain
from flobc.cli.main import main
from flobc.errors import UsageError
from flobc.ops.continuation import build_continuation
from flobc.ops.k8s_jobs.first_model import build_first_model
from flobc.protocol.genesis import get_chain_id
from tests.support.dialogue import build_genesis
from tests.support.small_chain import build_chain


def test_the_new_chain_differs_only_in_its_first_model(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    build_chain(tmp_path / "old", rounds=2)
    for name in ("new", "again"):
        assert main(["ops", "continue-chain", str(tmp_path / "old"), "--out", str(tmp_path / name)]) == 0
    assert main(["ops", "continue-chain", str(tmp_path / "old"), "--out", str(tmp_path / "new")]) == 2

    old = open_chain(tmp_path / "old")
    genesis = load_genesis_file(tmp_path / "new" / "genesis")
    assert genesis == replace(old.genesis, initial_model=old.require_block(2).header.model)
    assert get_chain_id(load_genesis_file(tmp_path / "again" / "genesis")) == get_chain_id(genesis)

    # A validator's pod finds the trained model on the data volume.
    monkeypatch.setenv("FLOBC_DATA_DIR", str(tmp_path / "new"))
    (tmp_path / "pod").mkdir()
    build_first_model([str(tmp_path / "new" / "genesis"), str(tmp_path / "pod"), "0"])
    assert FileModels(tmp_path / "pod").get(genesis.initial_model) is not None


@pytest.mark.slow
def test_invalid_continuation_that_would_hide_spent_privacy(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    options = ["--task", "digits", "--trainers", "3", "--rounds", "1", "--dp-epsilon", "8"]
    assert main(["run", "--dir", str(tmp_path / "old"), *options, "--workers", "1", "--quiet"]) == 0

    assert main(["ops", "continue-chain", str(tmp_path / "old"), "--out", str(tmp_path / "new")]) == 2
    assert "--new-privacy-budget" in capsys.readouterr().err
    assert not (tmp_path / "new").exists()


def test_invalid_continuation_of_a_study_without_its_sites() -> None:
    reader = SimpleNamespace(genesis=build_genesis(), study_proof=b"{}")
    with pytest.raises(UsageError, match="--start-from"):
        build_continuation(reader)  # type: ignore[arg-type]
