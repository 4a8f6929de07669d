"""The chain of compose.yaml is made from public keys alone."""

import runpy
from pathlib import Path

from flobc.adapters.filesystem.stores import FileModels
from flobc.chain.run_directory import load_genesis
from tests.support.chart import ROOT
from tests.support.dialogue import identity


def test_the_genesis_has_the_published_keys_and_admits_invited_trainers(tmp_path: Path) -> None:
    validators = [f"validator-{index}" for index in range(4)]
    keys = {name: identity(name).public_key for name in (*validators, "trainer-0", "trainer-1", "operator")}
    for name, key in keys.items():
        (tmp_path / name).write_text(key.hex() + "\n")
    out = tmp_path / "chain"
    write_chain = runpy.run_path(str(ROOT / "compose" / "genesis.py"))["write_chain"]
    write_chain("synthetic:examples=50", tmp_path / "operator", tmp_path, out)
    genesis = load_genesis(out)
    assert genesis.validators == tuple(sorted(keys[name] for name in validators))
    assert genesis.trainers == (keys["trainer-0"],)
    assert (genesis.params.admission.mode, genesis.params.admission.operator) == ("invite", keys["operator"])
    assert FileModels(out / "initial").get(genesis.initial_model) is not None
    assert not (out / "nodes").exists()
