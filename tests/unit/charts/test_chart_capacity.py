"""The genesis Job refuses a model that the release cannot hold, and the values that it prints hold it."""

import copy
import re
from dataclasses import replace
from pathlib import Path

import pytest

from flobc.cli.main import main
from flobc.errors import UsageError
from flobc.learning.tasks.synthetic import TrivialTask
from flobc.ops.capacity import parse_capacity
from flobc.ops.task_image.values import build_values
from flobc.preparation.codec_choice import choose_codec
from flobc.protocol.genesis import ComputedTensor, ModelSpec, TensorSpec
from flobc.protocol.params import ChainParams
from flobc.protocol.sync_schemes import UNBOUNDED_STALENESS
from tests.support.chart import EXAMPLES, Item, list_genesis_arguments, load_values
from tests.support.chart_scripts import build_capacity
from tests.support.selection import slow_except
from tests.unit.ops.test_task_image import WITH_TORCH

PARAMS = ChainParams()
RESNET_18 = 11_200_000
GPT_2 = 124_000_000
SCRIPT = {
    "chain": {"task": "script:train.py"},
    "image": {"references": {"trainer": "mine:1", "validator": "mine:1"}},
    "data": {"existingClaim": "sets"},
}


def limit(memory: str) -> Item:
    return {"resources": {"limits": {"memory": memory}}}


def require_room(values: Item, weights: int, params: ChainParams = PARAMS) -> None:
    model = ModelSpec((TensorSpec("w", (weights,), "float32", "train"),), weights, 65_536)
    parse_capacity(build_capacity(values)).require_room(model, choose_codec(params, weights).params)


def refuse(values: Item, weights: int, params: ChainParams = PARAMS) -> str:
    with pytest.raises(UsageError) as refused:
        require_room(values, weights, params)
    return str(refused.value)


def follow_advice(values: Item, message: str) -> Item:
    """Return the values after the message's ``--set`` options."""
    values = copy.deepcopy(values)
    for key, quantity in re.findall(r"--set (\S+)=(\S+)", message):
        *path, last = re.findall(r"\w+", key)
        place = values
        for name in path:
            place = place[int(name)] if name.isdigit() else place.setdefault(name, {})
        place[last] = quantity
    return values


@pytest.mark.parametrize("name", slow_except(list(EXAMPLES), "default", "production"))
def test_the_examples_hold_the_models_for_which_they_are_meant(name: str) -> None:
    values = load_values(name) | {"fullnameOverride": ""}
    if values.get("genesis", {}).get("create", True):
        require_room(values, {"production": 20_000_000, "kind": 1_000_000}.get(name, RESNET_18))


@pytest.mark.slow
@pytest.mark.parametrize("weights", [RESNET_18, GPT_2])
def test_the_values_of_a_task_image_hold_its_model(weights: int) -> None:
    require_room(build_values("task.py", "mine:1", replace(WITH_TORCH, parameters=weights), trainers=2), weights)


def test_a_tiny_model_needs_hardly_more_memory_than_the_start() -> None:
    roles = {"trainers": "341Mi", "validators": "341Mi", "ledgers": "141Mi", "genesis": "415Mi"}
    resources = {role: {"requests": {"memory": size}, "limits": {"memory": size}} for role, size in roles.items()}
    require_room({role: {"resources": each} for role, each in resources.items()}, 1_000)


def test_the_default_release_holds_what_it_has_trained() -> None:
    require_room({}, 25_000_000)


@pytest.mark.parametrize(
    ("values", "weights"),
    slow_except(
        [
            ({}, GPT_2),
            ({}, 1_000_000_000),
            (SCRIPT, GPT_2),
            ({"validators": {"scorers": 8}}, GPT_2),
            ({"ratio": "100:7", "trainers": {"perPod": 4}}, GPT_2),
        ],
        ({}, GPT_2),
    ),
)
def test_the_printed_values_hold_the_model(values: Item, weights: int) -> None:
    require_room(follow_advice(values, refuse(values, weights)), weights)


TIGHT: dict[str, tuple[Item, str]] = {
    "genesis.tmpSize": ({"genesis": {"tmpSize": "40Mi"}}, "the genesis Job's /tmp"),
    "genesis.resources.limits.memory": ({"genesis": limit("412Mi")}, "the genesis Job's memory"),
    "trainers.resources.limits.memory": ({"trainers": limit("340Mi")}, "a trainer's memory"),
    "trainers.groups[1].resources.limits.memory": (
        {"trainers": {"groups": [{"name": "a", "replicas": 1}, {"name": "b", "replicas": 1, **limit("340Mi")}]}},
        "a trainer's memory",
    ),
    "trainers.storage": ({"trainers": {"storage": "1Gi", "perPod": 12}}, "a trainer's volume"),
    "validators.resources.limits.memory": ({"validators": limit("500Mi")}, "a validator's memory"),
    "validators.storage": ({"validators": {"storage": "128Mi"}}, "a validator's volume"),
    "ledgers.resources.limits.memory": ({"ledgers": limit("192Mi")}, "a ledger's memory"),
    "redis.bundled.resources.limits.memory": ({"redis": {"bundled": limit("256Mi")}}, "Redis's memory"),
    "redis.bundled.storage": ({"redis": {"bundled": {"storage": "320Mi", **limit("320Mi")}}}, "Redis's volume"),
    "kafka.bundled.storage": ({"kafka": {"keepUpdates": True}, "rounds": 5_000}, "Kafka's volume"),
}


@pytest.mark.parametrize("key", slow_except(list(TIGHT), "trainers.groups[1].resources.limits.memory"))
def test_invalid_limit_is_named_alone_with_its_key(key: str) -> None:
    values, resource = TIGHT[key]
    message = refuse(values, RESNET_18)
    assert re.findall(r"[:;] ([^:;]+) has ", message) == [resource]
    assert f"--set {key}=" in message
    require_room(follow_advice(values, message), RESNET_18)


def test_the_chains_own_codec_counts() -> None:
    values = {"ratio": "12:4"}
    require_room(values, 20_000_000)
    assert "with the codec float32" in refuse(values, 20_000_000, replace(PARAMS, codec="float32"))


def test_trainers_in_one_pod_each_need_memory() -> None:
    assert "a trainer's memory" in refuse({"trainers": {"perPod": 16, "storage": "100Gi"}}, 25_000_000)


def test_further_updates_need_room_in_kafka() -> None:
    values = {"ratio": "4:4", "rounds": 100, "kafka": {"keepUpdates": True, "bundled": {"storage": "2Gi"}}}
    require_room(values, RESNET_18)
    assert "Kafka's volume" in refuse(values, RESNET_18, replace(PARAMS, sync=replace(PARAMS.sync, scheme="ssp")))


def test_no_limit_on_staleness_refuses_no_small_model() -> None:
    require_room({}, 1_000, replace(PARAMS, sync=replace(PARAMS.sync, scheme="bap", max_staleness=UNBOUNDED_STALENESS)))


@pytest.mark.slow
def test_external_servers_are_not_checked() -> None:
    message = refuse(load_values("external"), 1_000_000_000)
    assert "kafka" not in message.lower()
    assert "redis" not in message.lower()


def test_invalid_model_is_refused_before_it_is_computed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The first model alone could exceed the Job's memory, and Kubernetes would then kill it without a word."""
    monkeypatch.setattr(TrivialTask, "initial_vector", None)
    values = {"chain": {"task": f"synthetic:parameters={GPT_2}"}, "genesis": {"admission": "open"}}
    arguments = [*list_genesis_arguments(values), "--capacity", build_capacity(values)]
    assert main(["ops", "genesis", "--dir", str(tmp_path), *arguments]) == 2
    assert "cannot hold" in capsys.readouterr().err


def test_invalid_release_without_room_for_the_computed_tensors() -> None:
    tensors = (TensorSpec("w", (10,), "float32", "train"), TensorSpec("table", (30_000_000,), "float32", "frozen"))
    model = ModelSpec(tensors, 10, 65_536, (ComputedTensor("table", b"", is_stored=True),))
    capacity = parse_capacity(build_capacity({"genesis": {"tmpSize": "64Mi"}}))
    with pytest.raises(UsageError, match=r"--set genesis\.tmpSize=256Mi"):
        capacity.require_room(model, choose_codec(PARAMS, 10).params)
