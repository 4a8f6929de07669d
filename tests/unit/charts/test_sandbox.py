"""The values with which a release is a sandbox: the chain's rules, groups of trainers, and what the notes say."""

import json
import re
from pathlib import Path

import pytest

from flobc.preparation.resolve import resolve
from tests.support.chart import (
    ROOT,
    SANDBOX,
    Item,
    find,
    get_environment,
    get_pod,
    list_genesis_arguments,
    refuse,
    render,
    render_files,
    yaml,
)
from tests.support.command_line import parse_parameters

NOISY = {"name": "noisy", "replicas": 2, "attack": "gaussian:std=0.05"}
SLOW = {"name": "slow", "replicas": 1, "slowdown": 4}


def list_trainer_sets(items: list[Item]) -> dict[str, tuple[int, int | None]]:
    """The first pod's number and the replicas of each StatefulSet of trainers."""
    sets = (item for item in items if item["kind"] == "StatefulSet" and "trainer" in item["metadata"]["name"])
    return {
        item["metadata"]["name"].removeprefix("r1-flobc-"): (
            item["spec"].get("ordinals", {"start": 0})["start"],
            item["spec"].get("replicas"),
        )
        for item in sets
    }


def test_the_three_rules_reach_the_chain() -> None:
    chain = {"trust": "flobc", "sync": "ssp", "roundTimeout": "1.5s", "options": ["--codec", "sign"]}
    given = parse_parameters(["ops", "genesis", "--dir", "chain", *list_genesis_arguments({"chain": chain})])
    expected = {"trust": "flobc", "sync": "ssp", "round_timeout": 1500, "codec": "sign"}
    assert expected.items() <= given.items()


@pytest.mark.parametrize(
    "values",
    [
        {"chain": {"trust": "mine:policy", "sync": "folder/mine.py:scheme:wait=2"}},
        {"chain": {"trust": "installed"}, "image": {"references": {"validator": "mine:1"}}},
        {"trainers": {"groups": [NOISY | {"attack": "mine:Drift:size=2"}]}},
    ],
)
def test_names_of_plug_ins_are_valid(values: Item) -> None:
    assert render(values)


@pytest.mark.parametrize(
    ("values", "words"),
    [
        ({"chain": {"trust": "penalti"}}, "chain.trust is penalti, which does not exist; use one of flobc, none"),
        ({"chain": {"sync": "sspp"}}, "chain.sync is sspp, which does not exist"),
        ({"chain": {"trust": "penalty:rate=1"}}, "penalty has no option rate"),
        ({"chain": {"roundTimeout": "30"}}, "chain/roundTimeout"),
        ({"chain": {"roundTimeout": "300ms"}, "trainers": {"minIntervalMs": 1000}}, "raise chain.roundTimeout"),
        ({"chain": {"sync": "ssp", "options": ["--sync=bsp"]}}, "chain.sync is ssp, but chain.options contains --sync"),
        ({"chain": {"roundTimeout": "9s", "options": ["--round-timeout", "9s"]}}, "contains --round-timeout too"),
        ({"trainers": {"groups": [NOISY | {"attack": "noise"}]}}, "is noise, which does not exist; use one of"),
        ({"trainers": {"groups": [NOISY | {"attack": "noise:std=1"}]}}, "is noise, which does not exist"),
        ({"trainers": {"groups": [NOISY | {"attack": "gaussian:sd=1"}]}}, "gaussian has no option sd; use std"),
        ({"trainers": {"groups": [NOISY | {"attack": "alie"}]}}, "is alie, which needs the updates of honest trainers"),
        ({"trainers": {"groups": [NOISY | {"attack": "nan@0.5"}]}}, "all trainers of a group attack"),
        ({"trainers": {"groups": [SLOW | {"slowdown": 1}]}}, "slowdown"),
        ({"trainers": {"groups": [SLOW], "perPod": 2}}, "gives slow a slowdown, but the trainers of a pod share"),
        (
            {"trainers": {"groups": [NOISY, SLOW]}, "ratio": "2:4"},
            "has 3 pods, but ratio 2:4 gives only 2",
        ),
        ({"trainers": {"groups": [NOISY], "replicas": 1}}, "but trainers.replicas gives only 1"),
        ({"trainers": {"groups": [NOISY, NOISY]}}, "contains noisy twice"),
        ({"trainers": {"groups": [NOISY | {"name": "default"}]}}, "contains the name default"),
        (
            {"trainers": {"groups": [SLOW | {"resources": {"requests": {"memory": "4Gi"}}}]}},
            "trainers.groups[slow].resources.limits.memory is 2Gi, but the pod requests 4Gi",
        ),
    ],
)
def test_invalid_rule_or_group(values: Item, words: str) -> None:
    assert words in refuse(values)


def test_groups_are_a_part_of_the_ratio_and_take_the_first_numbers() -> None:
    values = {"trainers": {"groups": [NOISY, SLOW]}}
    groups = {"trainer-noisy": (0, 2), "trainer-slow": (2, 1)}
    assert list_trainer_sets(render(values | {"ratio": "7:3"})) == groups | {"trainer": (3, 4)}
    assert list_trainer_sets(render(values)) == groups | {"trainer": (3, 0)}

    scaled = render(values | {"ratio": "7:3", "scaling": "external"})
    assert list_trainer_sets(scaled) == groups | {"trainer": (3, None)}
    assert "statefulsets/r1-flobc-trainer=4:3:3" in get_pod(scaled, "r1-flobc-scale")["containers"][0]["args"]


def test_no_selector_finds_the_pods_of_another_group() -> None:
    items = render({"ratio": "4:1", "trainers": {"groups": [NOISY, SLOW]}})
    specs = [find(items, "StatefulSet", f"r1-flobc-{name}")["spec"] for name in list_trainer_sets(items)]
    for spec in specs:
        selector = spec["selector"]["matchLabels"].items()
        assert [other for other in specs if selector <= other["template"]["metadata"]["labels"].items()] == [spec]


def test_only_the_group_gets_its_gpu_and_its_placement() -> None:
    spot, gpu = {"key": "spot", "operator": "Exists"}, {"key": "gpu", "operator": "Exists"}
    group = {"name": "gpu", "replicas": 1, "resources": {"limits": {"nvidia.com/gpu": 1}}, "tolerations": [gpu]}
    group |= {"nodeSelector": {"pool": "gpu"}, "runtimeClassName": "nvidia"}
    trainers = {"groups": [group], "tolerations": [spot], "nodeSelector": {"pool": "cpu", "zone": "a"}}
    items = render({"ratio": "3:1", "trainers": trainers})
    own, other = get_pod(items, "r1-flobc-trainer-gpu"), get_pod(items, "r1-flobc-trainer")

    assert own["containers"][0]["resources"]["limits"] == {"memory": "2Gi", "nvidia.com/gpu": 1}
    assert (own["nodeSelector"], own["tolerations"]) == ({"pool": "gpu", "zone": "a"}, [spot, gpu])
    assert (own["runtimeClassName"], get_environment(own)["FLOBC_DEVICE"]) == ("nvidia", "cuda")
    assert own["containers"][0]["command"] == ["python", "-m", "flobc_trainer"], "it is no experiment"

    assert other == get_pod(render({"ratio": "3:1", "trainers": trainers | {"groups": []}}), "r1-flobc-trainer")


def test_notes_and_explorer_mark_an_experiment() -> None:
    values = {"ratio": "5:1", "trainers": {"groups": [NOISY, SLOW]}}
    notes = render_files(values)["NOTES.txt"]
    assert 'EXPERIMENT: the 2 pod(s) r1-flobc-trainer-noisy-N run with "gaussian:std=0.05"' in notes
    assert json.loads(get_environment(get_pod(render(values), "r1-flobc-explorer"))["FLOBC_EXPERIMENT"]) == {
        "r1-flobc-trainer-noisy-0": "gaussian:std=0.05",
        "r1-flobc-trainer-noisy-1": "gaussian:std=0.05",
        "r1-flobc-trainer-slow-2": "4 times slower",
    }

    assert "EXPERIMENT" not in render_files({})["NOTES.txt"]
    assert "FLOBC_EXPERIMENT" not in get_environment(get_pod(render({}), "r1-flobc-explorer"))


@pytest.mark.slow
@pytest.mark.parametrize("path", SANDBOX, ids=lambda path: path.stem)
def test_the_values_of_the_sandbox_give_a_chain_and_their_page_has_their_commands(path: Path) -> None:
    arguments = list_genesis_arguments(yaml.safe_load(path.read_text()))
    resolve(parse_parameters(["ops", "genesis", "--dir", "chain", *arguments]), purpose="system")

    commands = re.findall(r"(?m)^#   (.+)$", path.read_text())
    assert "\n".join(commands) in (ROOT / "docs" / "operate" / "choose-values.md").read_text()
    assert commands[0] == f'make up ARGS="-f k8s/sandbox/{path.name}"'


PARTIES = [{"name": name, "volume": {"configMap": {"name": name}}} for name in ("north", "south", "east")]


@pytest.mark.parametrize(
    ("data", "words"),
    [
        ({}, "The trainers divide all training data into 2 shard(s). Scaling keeps these"),
        ({"shards": 10}, "WARNING: 8 of 10 shards, with 80 % of the training examples, have no trainer."),
        ({"shards": 10, "partition": "dirichlet:0.5"}, "WARNING: 8 of 10 shards have no trainer."),
        ({"shards": 1}, "2 trainers share 1 shard(s)"),
        ({"parties": PARTIES}, "WARNING: the data of 1 of 3 parties has no trainer."),
    ],
)
def test_the_notes_say_how_much_data_has_no_trainer(data: Item, words: str) -> None:
    assert words in render_files({"ratio": "2:1", "data": data})["NOTES.txt"]
