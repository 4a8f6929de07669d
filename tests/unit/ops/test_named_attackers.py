"""In a system, the process that is started as an attacker, the trainer that attacks, and the pages agree."""

import json
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from examples.numpy_task import SoftmaxRegression
from flobc import Examples, UsageError
from flobc.chain.local_system_directory import save_plan
from flobc.chain.offchain_metadata import find_annotations
from flobc.chain.run_directory import load_genesis, load_settings
from flobc.cli.main import main
from flobc.config.parameters import read_values
from flobc.learning.learners.task_adapter import as_workload
from flobc.node.trainer import TrainerSpec, UpdateMaker
from flobc.ops.local import system
from flobc.preparation.data_shards import build_shards
from flobc.preparation.resolve import resolve
from flobc.runtime.settings import load_settings as load_service_settings
from flobc_trainer import experimental
from tests.support.chart import get_environment, get_pod, render
from tests.support.learners import bind
from tests.support.stopped_system import PLAN

SIZES = {"east": 50, "north": 150, "St.\N{NO-BREAK SPACE}Mary": 100}


class AtSites(SoftmaxRegression):
    def load(self, source):
        return replace(super().load(source), groups=np.repeat(list(SIZES), list(SIZES.values())))


def create(root: Path, name: str, partition: str) -> None:
    given = read_values({"attack": f"zero@[{name}]", "partition": partition, "trainers": 3, "validators": 1})
    system.create_system(root, *resolve(given, as_workload(AtSites()), purpose="system"), 1)


def wrap_trainers(environment: Mapping[str, str], monkeypatch) -> list[TrainerSpec]:
    """What the experimental program makes of the trainers 0 to 2, with these variables."""
    for variable, value in environment.items():
        monkeypatch.setenv(variable, value)
    wrap = experimental.build_wrapper(load_service_settings(experimental.ExperimentSettings), print)

    context = SimpleNamespace(seed=0)
    shard = Examples(np.zeros((2, 1), np.float32), np.arange(2))
    return [wrap(TrainerSpec(index, None, bind(AtSites(), shard)), context) for index in range(3)]


def test_slow_trainers_and_the_explorer_agree(tmp_path: Path, monkeypatch) -> None:
    create(tmp_path, "0", "iid")
    settings = load_settings(tmp_path, load_genesis(tmp_path).params)
    plan = replace(PLAN, trainers=3, trainers_per_process=1, slowdowns=("2.5@[1]", "4@0.3"), explorer="localhost:8")
    save_plan(tmp_path, plan)

    launches = []
    monkeypatch.setattr(system, "start_together", lambda started, _: launches.extend(started))
    system.start_nodes(tmp_path, settings, plan, [("explorer", 0), ("trainer", 1)])
    explorer, trainer = (launch.environment for launch in launches)

    makers = [each.maker for each in wrap_trainers(trainer, monkeypatch)]
    assert [getattr(maker, "factor", None) for maker in makers] == [None, 2.5, None]

    described = {"trainer-0": "zero", "trainer-1": "2.5 times slower", "trainer-2": "4 times slower"}
    assert json.loads(explorer["FLOBC_EXPERIMENT"]) == described


def test_all_trainers_of_a_group_s_pod_get_its_attack_and_slowdown(monkeypatch, tmp_path: Path) -> None:
    group = {"name": "bad", "replicas": 1, "attack": "sign_flip:factor=3", "slowdown": 20}
    pod = get_pod(render({"trainers": {"groups": [group]}}), "r1-flobc-trainer-bad")
    assert pod["containers"][0]["command"] == ["python", "-m", experimental.__name__]

    environment = {name: value for name, value in get_environment(pod).items() if value is not None}
    (tmp_path / "password").write_text("generated")
    environment["FLOBC_KAFKA_PASSWORD_FILE"] = str(tmp_path / "password")  # in place of the mounted Secret
    trainers = wrap_trainers(environment | {"FLOBC_INDEX": "0", "FLOBC_SHARDS": "3"}, monkeypatch)
    assert {(trainer.maker.inner.attack.factor, trainer.maker.factor) for trainer in trainers} == {(3, 20)}


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (["--slowdown", "fast"], "must begin with a factor above 1"),
        (["--slowdown", "0.5@[0]"], "must begin with a factor above 1"),
        (["--slowdown", "2@[7]"], "no trainer '7'"),
        (["--slowdown", "2", "--slowdown", "3@[0]"], "the slowdowns need more"),
        (["--slowdown", "2@0.5", "--trainers-per-process", "2"], "would also delay others"),
        (["--attack", "alie@0.3"], "The attack alie needs the updates of honest trainers"),
    ],
)
def test_invalid_experiment_of_a_system(tmp_path: Path, options: list[str], words: str, capsys) -> None:
    assert main(["up", "--dir", str(tmp_path / "chain"), "--task", "synthetic", *options]) == 2
    (sentence,) = capsys.readouterr().err.splitlines()
    assert words in sentence
    assert not list(tmp_path.iterdir())


def test_invalid_slowdown_of_an_existing_genesis_is_not_stored(tmp_path: Path) -> None:
    create(tmp_path, "0", "iid")
    with pytest.raises(UsageError, match="no trainer '7'"):
        system.start_system(tmp_path, 1, print, slowdowns=["2@[7]"])
    assert not (tmp_path / "system.json").exists()


@pytest.mark.parametrize(("name", "partition"), [("0", "iid"), ("0", "groups"), *((site, "groups") for site in SIZES)])
def test_only_the_named_trainer_attacks(tmp_path: Path, monkeypatch, name: str, partition: str) -> None:
    create(tmp_path, name, partition)
    settings = load_settings(tmp_path, load_genesis(tmp_path).params)
    sizes = [len(shard) for shard in build_shards(settings, AtSites()).trainers]
    wanted = sizes.index(SIZES[name]) if name in SIZES else 0
    expected = [index == wanted for index in range(3)]
    plan = replace(PLAN, trainers=3, trainers_per_process=1)

    launches = []
    monkeypatch.setattr(system, "start_together", lambda started, _: launches.extend(started))
    system.start_nodes(tmp_path, settings, plan, [("trainer", index) for index in range(3)])
    assert [launch.program == experimental.__name__ for launch in launches] == expected

    trainers = wrap_trainers(launches[wanted].environment, monkeypatch)
    assert [type(trainer.maker) is not UpdateMaker for trainer in trainers] == expected

    save_plan(tmp_path, plan)
    if partition == "groups":
        assert set(load_genesis(tmp_path).names.values()) == {"east", "north", "st-mary", "validator-0"}
    assert find_annotations(tmp_path).attacks == {system.ensure_key(tmp_path, "trainer", wanted).public_key: "zero"}


@pytest.mark.parametrize(("name", "partition"), [("3", "iid"), ("north", "iid"), ("south", "groups")])
def test_invalid_name_is_refused_before_anything_is_written(tmp_path: Path, name: str, partition: str) -> None:
    with pytest.raises(UsageError, match=f"no trainer '{name}'"):
        create(tmp_path, name, partition)
    assert not list(tmp_path.iterdir())
