"""What stands around the chart: skaffold.yaml, ``k8s/`` and the Makefile's targets."""

import functools
import json
import os
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.support.chart import CHART, LOADER, ROOT, find, list_names, list_pods, render, render_example, yaml

SCHEMAS = ROOT / "tests" / "schemas"
"""Schemas of other projects."""


def load_skaffold() -> dict[str, Any]:
    loaded: dict[str, Any] = yaml.load((ROOT / "skaffold.yaml").read_text(), LOADER)
    return loaded


def patch(config: dict[str, Any], profile: dict[str, Any]) -> dict[str, Any]:
    """Return the configuration under a profile, whose patches only add."""
    patched: dict[str, Any] = json.loads(json.dumps(config))
    for change in profile["patches"]:
        place: Any = patched
        *path, last = change["path"].strip("/").split("/")
        for key in path:
            place = place[int(key)] if isinstance(place, list) else place[key]
        assert change["op"] == "add"
        assert last not in place, "a patch must not replace what another one has set"
        place[last] = change["value"]
    return patched


def load_schema(name: str) -> dict[str, Any]:
    text = (SCHEMAS / name).read_text()
    loaded: dict[str, Any] = json.loads(text) if name.endswith(".json") else yaml.safe_load(text)
    return loaded


def test_skaffold_s_file_is_valid_under_every_profile() -> None:
    jsonschema = pytest.importorskip("jsonschema", reason="needs jsonschema")
    checker = jsonschema.Draft7Validator(load_schema("skaffold-v4beta13.json"))
    config = load_skaffold()
    for each in (config, *(patch(config, profile) for profile in config["profiles"])):
        errors = [error.message for error in checker.iter_errors(each)]
        assert not errors, errors[0]


def test_skaffold_builds_what_the_chart_runs_and_sets_only_known_values() -> None:
    config = load_skaffold()
    assert {profile["name"] for profile in config["profiles"]} == {"kind", "dev"}
    roles = {name.removeprefix("flobc-") for name in (each["image"] for each in config["build"]["artifacts"])}
    assert roles == set(yaml.load((CHART / "values.yaml").read_text(), LOADER)["image"]["references"])
    for artifact in config["build"]["artifacts"]:
        assert (ROOT / artifact["docker"]["dockerfile"]).exists()
    schema = json.loads((CHART / "values.schema.json").read_text())
    for each in (config, *(patch(config, profile) for profile in config["profiles"])):
        (release,) = each["deploy"]["helm"]["releases"]
        for key in (*release["setValueTemplates"], *release.get("setValues", {})):
            place = schema
            for part in key.split("."):
                place = place["properties"][part]
        for path in (release["chartPath"], *release.get("valuesFiles", [])):
            assert (ROOT / path).exists()
        render(release.get("setValues", {}))
        assert release["createNamespace"], "skaffold runs Helm before any other deployer"
    functools.reduce(patch, config["profiles"], config)


def test_what_skaffold_verifies_by_may_ask_the_ledgers_and_is_restricted() -> None:
    job = yaml.load((ROOT / "k8s" / "verify-job.yaml").read_text(), LOADER)
    template = job["spec"]["template"]
    allowed = find(render({}, "flobc"), "NetworkPolicy", "flobc-test")["spec"]["podSelector"]["matchLabels"]
    assert allowed.items() <= template["metadata"]["labels"].items()
    assert template["spec"]["securityContext"]["runAsNonRoot"] is True
    assert template["spec"]["containers"][0]["securityContext"]["capabilities"] == {"drop": ["ALL"]}


def test_under_development_a_service_runs_from_a_volume_that_holds_its_image_s_code() -> None:
    for name, labels, pod in list_pods(render_example("development")):
        if labels["app.kubernetes.io/component"] in ("trainer", "validator", "ledger", "explorer"):
            (filler,) = [each for each in pod["initContainers"] if each["name"] == "code"]
            (service,) = pod["containers"]
            assert filler["image"] == service["image"], name
            assert {"name": "code", "mountPath": "/app"} in service["volumeMounts"], name
            assert {"name": "code", "mountPath": "/code"} in filler["volumeMounts"], name


def test_what_operators_take_is_valid() -> None:
    jsonschema = pytest.importorskip("jsonschema", reason="needs jsonschema")
    crd = load_schema("crd-podmonitors.yaml")
    version = next(each for each in crd["spec"]["versions"] if each["name"] == "v1")
    monitor = find(render_example("everything"), "PodMonitor", "r1-flobc")
    jsonschema.validate(monitor, version["schema"]["openAPIV3Schema"])


def test_the_makefile_names_only_existing_files() -> None:
    text = (ROOT / "Makefile").read_text()
    targets = set(re.findall(r"^([a-z-]+):", text, re.MULTILINE))
    assert {"kind-up", "images", "up", "scale", "load", "down", "charts"} <= targets
    for path in re.findall(r"(?:k8s|charts|tools)/[\w./-]+\.(?:yaml|py)", text):
        assert (ROOT / path).exists(), path
    version = yaml.load((CHART / "Chart.yaml").read_text(), LOADER)["appVersion"]
    assert re.search(r"^TAG \?= (.*)$", text, re.MULTILINE).group(1) == version  # type: ignore[union-attr]


def test_the_kind_values_fit_four_processors_and_eight_gibibytes() -> None:
    millicores = mebibytes = 0.0
    for item in render_example("kind"):
        if item["kind"] in ("StatefulSet", "Deployment"):
            for container in item["spec"]["template"]["spec"]["containers"]:
                requests, limits = container["resources"]["requests"], container["resources"]["limits"]
                millicores += item["spec"]["replicas"] * float(requests["cpu"].removesuffix("m"))
                mebibytes += item["spec"]["replicas"] * float(limits["memory"].removesuffix("Mi"))
    assert millicores <= 3000
    assert mebibytes <= 8192 - 512  # what Kubernetes itself takes


STAND_IN = """#!/bin/sh
echo "$(basename "$0") $*" >> "$CALLS"
case "$(basename "$0") $*" in
"docker image inspect"*) test -e "$CALLS.built" ;;
"docker build"*) touch "$CALLS.built" ;;
"docker info --format"*) echo "${MEMORY:-8000000000}" ;;
"kind version") echo "kind v${KIND:-0.34.0} go1.27.1 linux/amd64" ;;
"minikube image ls"*) test -n "${FULL_DISK:-}" || grep "minikube image load" "$CALLS" ;;
"minikube start"*) touch "$CALLS.minikube" ;;
"kubectl get nodes --selector minikube.k8s.io/name"*) if test -e "$CALLS.minikube"; then echo node/flobc; fi ;;
*"--until 1") exit "${BLOCKS:-0}" ;;
esac
"""


def make(folder: Path, *targets: str, **variables: str) -> tuple[subprocess.CompletedProcess[str], list[str]]:
    """Run make with stand-ins for the programs that change clusters; returns what they were asked for as well."""
    for name in ("docker", "kind", "minikube", "kubectl", "helm", "skaffold"):
        (folder / name).write_text(STAND_IN)
        (folder / name).chmod(0o755)
    calls = folder / "calls"
    calls.write_text("")
    environment = {"PATH": f"{folder}:{os.environ['PATH']}", "CALLS": str(calls), **variables}
    done = subprocess.run(["make", *targets], cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    return done, calls.read_text().splitlines()


def test_one_command_leads_from_the_sources_to_a_running_chain(tmp_path: Path) -> None:
    done, calls = make(tmp_path, "kind-up", "up")
    assert done.returncode == 0, done.stderr

    steps = [
        "docker build",
        "kind create cluster",
        "kind load",
        "kubectl apply",
        "helm upgrade",
        "kubectl -n flobc exec",
    ]
    places = [next(place for place, call in enumerate(calls) if call.startswith(step)) for step in steps]
    assert places == sorted(places)

    loaded = next(call for call in calls if call.startswith("kind load"))
    for role in ("ledger", "explorer", "validator", "trainer"):
        assert any(call.startswith("docker build") and f"-t flobc-{role}:" in call for call in calls)
        assert f" flobc-{role}:" in loaded

    services = list_names(render({"monitoring": {"bundled": {"enabled": True}}}, "flobc"), "Service")
    forwarded = set(re.findall(r"port-forward service/([\w-]+)", done.stdout))
    assert forwarded == {"flobc-explorer", "flobc-grafana"}
    assert forwarded <= services

    _, again = make(tmp_path, "kind-up")
    assert not any(call.startswith("docker build") for call in again), "images that are there are used"


@pytest.mark.parametrize("program", ["kind", "minikube"])
def test_each_kind_of_cluster_gets_the_images_and_its_own_values(program: str, tmp_path: Path) -> None:
    done, calls = make(tmp_path, f"{program}-up", "up")
    assert done.returncode == 0, done.stderr
    (loaded,) = [call for call in calls if call.startswith(program) and " load " in call]
    assert loaded.count(" flobc-") == 4
    assert f"-f k8s/values-{program}.yaml" in next(call for call in calls if call.startswith("helm upgrade"))


def test_an_image_that_minikube_has_not_loaded_is_named(tmp_path: Path) -> None:
    done, _ = make(tmp_path, "minikube-up", FULL_DISK="yes")
    assert done.returncode != 0
    assert "minikube has not loaded flobc-ledger:" in done.stderr


def test_invalid_a_kind_whose_network_stalls_is_refused_before_any_build(tmp_path: Path) -> None:
    done, calls = make(tmp_path, "kind-up", KIND="0.32.0")
    assert done.returncode != 0
    assert "needs kind 0.33 or newer" in done.stderr
    assert not any(call.startswith(("docker build", "kind create")) for call in calls)


def test_an_engine_with_little_memory_is_reported(tmp_path: Path) -> None:
    assert "3.7 GiB" in make(tmp_path, "kind-up", MEMORY="4000000000")[0].stderr
    assert make(tmp_path, "kind-up")[0].stderr == ""


def test_the_test_on_kind_removes_its_own_cluster_also_after_a_failure(tmp_path: Path) -> None:
    done, calls = make(tmp_path, "e2e-kind", f"VENV={tmp_path}")  # without a Python, so the tests fail
    assert done.returncode != 0
    assert f"{tmp_path}/bin/python" in done.stderr
    named = [call for call in calls if call.startswith("kind") and "--name" in call]
    assert [call.split()[1] for call in named] == ["create", "load", "delete"]
    assert all("--name flobc-e2e" in call for call in named)


def test_a_chain_that_does_not_begin_is_reported(tmp_path: Path) -> None:
    done, _ = make(tmp_path, "up", BLOCKS="1")
    assert done.returncode != 0
    assert "kubectl -n flobc get pods" in done.stderr
    assert "http://" not in done.stdout
