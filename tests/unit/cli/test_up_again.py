"""``flobc up`` compares a request with what a stored system has now, and applies or refuses it."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

import flobc
from flobc.adapters.filesystem.key_files import load_key_file
from flobc.chain.local_system_directory import load_plan, save_plan
from flobc.chain.offchain_metadata import find_annotations
from flobc.chain.run_directory import load_genesis
from flobc.cli.main import main
from flobc.ops.local import system
from flobc.preparation.resolve import change_params, resolve
from flobc.protocol.configuration import Configuration
from flobc.protocol.params import set_sizes
from tests.support.small_chain import copy_chain
from tests.support.stopped_system import PLAN, build_stopped_system


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A system that began with 3 trainers and 5 validators, and now has one less of each."""
    run = tmp_path_factory.mktemp("up") / "run"
    settings = {"task": "synthetic:examples=200,features=4", "trainers": 3, "validators": 5, "rounds": 4}
    events = [{"at": "10ms", "what": "remove", "validators": [4]}]
    flobc.run(scenario={"run": settings, "churn": {"events": events}}, directory=run, workers=1)
    root = build_stopped_system(run, run.with_name("system"))
    shutil.copytree(run / "seals", root / "nodes" / "validator-0" / "seals")
    save_plan(root, replace(PLAN, trainers=2, explorer="127.0.0.1:9"))
    return root


@pytest.fixture
def root(stopped: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A copy for which no process starts."""
    for name in ("ensure_server", "start_together", "_wait_until_ready"):
        monkeypatch.setattr(system, name, lambda *_: "127.0.0.1:1")
    return copy_chain(stopped, tmp_path / "system")


def up(root: Path, *options: object) -> int:
    return main(["up", "--dir", str(root), *map(str, options)])


@pytest.mark.parametrize(("flag", "first", "now"), [("--validators", 5, 4), ("--trainers", 3, 2)])
def test_the_present_number_of_nodes_counts(root: Path, capsys, flag: str, first: int, now: int) -> None:
    assert up(root, flag, first) == 2
    assert f"has {flag} {now}, but you asked for {flag} {first}" in capsys.readouterr().err
    assert up(root, flag, now) == 0


def test_the_params_in_force_count(root: Path) -> None:
    genesis = load_genesis(root)
    params = set_sizes(change_params(genesis.params, {"sync": "bap"}), {genesis.trainers[0]: 9})
    stored = {
        "directory": root,
        "purpose": "system",
        "in_force": Configuration(genesis.validators, params, genesis.training),
    }
    resolve({"sync": "bap", "majority_ratio": params.sync.majority_ratio_ppm}, **stored)
    for given, words in (({"sync": "bsp"}, "has --sync bap"), ({"sizes": "0"}, "has --sizes from a plan")):
        with pytest.raises(flobc.UsageError, match=words):
            resolve(given, **stored)


def test_a_system_without_its_blocks_starts_unless_a_plan_may_contradict_the_request(root: Path, capsys) -> None:
    shutil.rmtree(root / "kafka")
    shutil.rmtree(root / "redis")
    assert up(root, "--sync", "bsp") == 2
    assert "cannot be read now to check --sync" in capsys.readouterr().err
    assert up(root) == 0
    shutil.rmtree(root / "nodes" / "validator-0" / "seals")  # as after an interrupted first start
    assert up(root, "--sync", "bsp") == 0


def test_a_system_that_had_an_explorer_can_run_without_it(root: Path) -> None:
    for options in (["--no-explorer"], []):  # the next start remembers it
        assert up(root, *options) == 0
        assert ("explorer", 0) not in load_plan(root).list_nodes()


def test_invalid_budget_in_the_environment(root: Path, capsys, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FLOBC_DP_EPSILON", "1")
    assert up(root) == 2
    assert "FLOBC_DP_EPSILON has no effect" in capsys.readouterr().err
    assert main(["run", "synthetic", "--dir", str(root.with_name("run"))]) == 2
    assert "FLOBC_DP_EPSILON has no effect" in capsys.readouterr().err


def test_a_system_knows_which_nodes_form_a_site(root: Path) -> None:
    new = root.with_name("sites")
    assert up(new, "--task", "synthetic", "--trainers", 2, "--validator-partition", "sites") == 0
    _, site = find_annotations(new).sites
    keys = [load_key_file(new / "nodes" / f"{role}-1" / "key").public_key for role in ("trainer", "validator")]
    assert [site.trainer, site.validator] == keys
