"""In a system, the process that is started as an attacker, the trainer that attacks, and the pages agree."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from examples.numpy_task import SoftmaxRegression
from flobc import UsageError
from flobc.chain.local_system_directory import save_plan
from flobc.chain.offchain_metadata import find_annotations
from flobc.chain.run_directory import load_genesis, load_settings
from flobc.config.parameters import read_values
from flobc.ops.local import attacker, system
from flobc.preparation.data_shards import build_shards
from flobc.preparation.resolve import resolve
from tests.support.stopped_system import PLAN

SIZES = {"east": 50, "north": 150, "St.\N{NO-BREAK SPACE}Mary": 100}


class AtSites(SoftmaxRegression):
    def load(self, source):
        return replace(super().load(source), groups=np.repeat(list(SIZES), list(SIZES.values())))


def create(root: Path, name: str, partition: str) -> None:
    given = read_values({"attack": f"zero@[{name}]", "partition": partition, "trainers": 3, "validators": 1})
    system.create_system(root, *resolve(given, AtSites(), purpose="system"), 1)


@pytest.mark.parametrize(("name", "partition"), [("0", "iid"), ("0", "groups"), *((site, "groups") for site in SIZES)])
def test_only_the_named_trainer_attacks(tmp_path: Path, monkeypatch, name: str, partition: str) -> None:
    create(tmp_path, name, partition)
    settings = load_settings(tmp_path, load_genesis(tmp_path).params)
    sizes = [len(shard) for shard in build_shards(settings, AtSites()).trainers]
    wanted = sizes.index(SIZES[name]) if name in SIZES else 0
    expected = [index == wanted for index in range(3)]
    plan = replace(PLAN, trainers=3)

    launches = []
    monkeypatch.setattr(system, "start_together", lambda started, _: launches.extend(started))
    system.start_nodes(tmp_path, settings, plan, [("trainer", index) for index in range(3)])
    assert [launch.program == attacker.__name__ for launch in launches] == expected

    wraps = []
    monkeypatch.setattr(attacker, "run_trainer", lambda _settings, _loop, wrap: wraps.append(wrap))
    monkeypatch.setattr(attacker, "build_attacker", lambda *_: "attacker")
    attacker.run_attacker(SimpleNamespace(genesis=Path(launches[wanted].environment["FLOBC_GENESIS"])), None)
    learning = SimpleNamespace(engine=SimpleNamespace(task=AtSites()))
    assert [wraps[0](SimpleNamespace(index=index), learning) == "attacker" for index in range(3)] == expected

    save_plan(tmp_path, plan)
    if partition == "groups":
        assert set(load_genesis(tmp_path).names.values()) == {"east", "north", "st-mary", "validator-0"}
    assert find_annotations(tmp_path).attacks == {system.ensure_key(tmp_path, "trainer", wanted).public_key: "zero"}


@pytest.mark.parametrize(("name", "partition"), [("3", "iid"), ("north", "iid"), ("south", "groups")])
def test_invalid_name_is_refused_before_anything_is_written(tmp_path: Path, name: str, partition: str) -> None:
    with pytest.raises(UsageError, match=f"no trainer '{name}'"):
        create(tmp_path, name, partition)
    assert not list(tmp_path.iterdir())
