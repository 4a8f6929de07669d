"""The chart knows what the programs in its images accept, and gives them devices that they can use."""

from pathlib import Path
from pkgutil import resolve_name

import pytest

from flobc.chain.run_directory import load_genesis
from flobc.cli.main import main
from flobc.config.parameters import PARAMETERS, expand_arguments
from flobc.ops.k8s_jobs.__main__ import JOBS
from flobc.ops.k8s_jobs.__main__ import main as run_job
from tests.support.chart import get_environment, get_pod, list_genesis_arguments, refuse, render
from tests.support.command_line import parse_parameters
from tests.support.settings import resolve_keywords
from tools.chart_programs import SET_BY_THE_CHART, list_flags


def test_every_option_may_be_given_with_its_default() -> None:
    settings, options = resolve_keywords(), []
    for item in PARAMETERS.values():
        value = item.get(settings)
        if item.flag in list_flags() and item.name != "rounds" and value is not None:
            options += [item.flag, item.kind.show(value)]
    assert len(options) > 45
    arguments = get_pod(render({"chain": {"options": options}}), "r1-flobc-genesis")["containers"][0]["args"]
    assert arguments[-len(options) :] == options


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name, item in PARAMETERS.items() if item.owner])
def test_every_argument_of_a_rule_may_be_given_with_its_default(name: str) -> None:
    item = PARAMETERS[name]
    rule = item.declared.read_if[0].values[0]
    options = [PARAMETERS[item.owner].flag, f"{rule}:{name.partition('.')[2]}={item.kind.show(item.default)}"]
    arguments = get_pod(render({"chain": {"options": options}}), "r1-flobc-genesis")["containers"][0]["args"]
    given = parse_parameters(["ops", "genesis", "--dir", "chain", *arguments])
    assert expand_arguments(given)[name] == item.default


@pytest.mark.parametrize("rounds", [10, 30])
def test_training_may_end_within_the_privacy_budget(rounds: int) -> None:
    assert render({"rounds": rounds, "chain": {"options": ["--dp-epsilon", "8", "--rounds", "30"]}})


def test_the_genesis_job_makes_a_chain_with_secure_aggregation(tmp_path: Path) -> None:
    chain = {"task": "synthetic", "secureAggregation": True}
    arguments = list_genesis_arguments({"ratio": "3:4", "chain": chain, "genesis": {"admission": "allowlist"}})
    assert main(["ops", "genesis", "--dir", str(tmp_path), *arguments]) == 0
    assert load_genesis(tmp_path).params.secure_aggregation


def test_parameters_that_the_chart_sets_are_refused_as_options() -> None:
    for name in SET_BY_THE_CHART:
        assert "at '/chain/options/0': value must be one of '--" in refuse(
            {"chain": {"options": [PARAMETERS[name].flag, "1"]}}
        )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "named"),
    [
        (["--sync", "sspp"], "--sync"),
        (["--codec=int4"], "--codec"),
        (["--codec"], "--codec"),
        (["sync=ssp"], "sync=ssp"),
        (["--round-timeout", "60 seconds"], "--round-timeout"),
        (["--round-timeout", "0s"], "--round-timeout"),
        (["--majority-ratio", "150%"], "--majority-ratio"),
        (["--min-updates", "0"], "--min-updates"),
        (["--learning-rate", "fast"], "--learning-rate"),
        (["--epochs", "2", "--steps", "10"], "steps"),
        (["--rounds", "10"], "--rounds"),
        (["--dp-epsilon", "8"], "--rounds"),
    ],
)
def test_invalid_values_of_options_are_refused_by_the_genesis_job_s_command(
    options: list[str], named: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The schema knows only the options' names. The Job is a hook, so it fails before Helm creates a service."""
    items = render({"chain": {"task": "synthetic", "options": options}})
    arguments = get_pod(items, "r1-flobc-genesis")["containers"][0]["args"]
    assert main(["ops", "genesis", "--dir", str(tmp_path / "chain"), *arguments]) == 2
    (sentence,) = capsys.readouterr().err.splitlines()
    assert named in sentence


@pytest.mark.parametrize("text", ["5s", "5", "0.5min", "5 s"])
def test_a_time_may_be_written_as_on_the_command_line(text: str) -> None:
    assert PARAMETERS["round_timeout"].kind.parse(text if text[-1].isalpha() else f"{text}s")
    assert render({"chain": {"options": ["--round-timeout", text]}})


@pytest.mark.parametrize(
    ("resource", "device"),
    [
        ("nvidia.com/gpu", "cuda"),
        ("nvidia.com/gpu.shared", "cuda"),
        ("nvidia.com/mig-1g.10gb", "cuda"),
        ("example.org/modem", None),
    ],
)
def test_a_pod_with_a_gpu_uses_it(resource: str, device: str | None) -> None:
    """A GPU that is asked for and left alone is the dearest kind of idle."""
    limits = {"limits": {"memory": "8Gi", resource: 1}}
    items = render({"trainers": {"resources": limits}})
    assert get_environment(get_pod(items, "r1-flobc-trainer")).get("FLOBC_DEVICE") == device
    assert "FLOBC_DEVICE" not in get_environment(get_pod(items, "r1-flobc-validator"))


@pytest.mark.parametrize(
    ("trainers", "expected"),
    [
        ({}, {"valueFrom": {"resourceFieldRef": {"resource": "requests.cpu"}}}),
        ({"resources": {"limits": {"cpu": 4}}}, {"valueFrom": {"resourceFieldRef": {"resource": "limits.cpu"}}}),
        ({"resources": {"limits": {"cpu": 4}}, "perPod": 4}, {"value": "1"}),
        ({"extraEnv": [{"name": "OMP_NUM_THREADS", "value": "3"}]}, {"value": "3"}),
    ],
)
def test_a_trainer_gets_a_thread_for_each_core_of_its_pod(trainers: dict, expected: dict) -> None:
    (container,) = get_pod(render({"trainers": trainers}), "r1-flobc-trainer")["containers"]
    entries = [entry for entry in container["env"] if entry["name"] == "OMP_NUM_THREADS"]
    assert entries == [{"name": "OMP_NUM_THREADS", **expected}]


def test_a_device_that_an_operator_names_counts() -> None:
    """And is there once, because Helm 4 refuses a variable that is there twice."""
    own = {"resources": {"limits": {"nvidia.com/gpu": 1}}, "extraEnv": [{"name": "FLOBC_DEVICE", "value": "auto"}]}
    (container,) = get_pod(render({"trainers": own}), "r1-flobc-trainer")["containers"]
    assert [entry["value"] for entry in container["env"] if entry["name"] == "FLOBC_DEVICE"] == ["auto"]


def test_settings_that_the_chart_sets_are_refused_elsewhere() -> None:
    message = refuse({"ledgers": {"extraEnv": [{"name": "FLOBC_LISTEN", "value": "0.0.0.0:1"}]}})
    assert "at '/ledgers/extraEnv/0/name': value must be one of 'FLOBC_" in message
    assert "FLOBC_LISTEN" not in message


def test_what_kubernetes_takes_is_taken() -> None:
    exists = {"matchExpressions": [{"key": "team", "operator": "Exists"}]}
    near = {"weight": 5, "podAffinityTerm": {"topologyKey": "zone", "labelSelector": exists}}
    role = {
        "affinity": {
            "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [exists]}},
            "podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [near]},
        },
        "tolerations": [{"operator": "Exists"}, {"key": "gpu", "value": "yes", "effect": "NoExecute"}],
        "extraEnv": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": "a", "key": "b"}}}],
        "extraVolumes": [{"name": "sets", "nfs": {"server": "nfs", "path": "/"}}],
        "extraVolumeMounts": [{"name": "sets", "mountPath": "/data/sets", "readOnly": True}],
    }
    peers = [{"podSelector": {}}, {"namespaceSelector": exists}, {"ipBlock": {"cidr": "10.0.0.0/8", "except": []}}]
    assert render({"trainers": role, "networkPolicy": {"peers": peers}})


@pytest.mark.parametrize("name", JOBS)
def test_every_job_names_a_function(name: str) -> None:
    assert callable(resolve_name(f"flobc.ops.k8s_jobs.{JOBS[name]}"))


@pytest.mark.parametrize("arguments", [["build-first-model", "genesis"], []])
def test_invalid_job_that_this_release_lacks(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert run_job(arguments) == 2, "Kubernetes must not retry it"
    assert "use a chart and images of the same release" in capsys.readouterr().err
