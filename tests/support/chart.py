"""The chart, rendered: by the real Helm of a wheel, without a cluster."""

import functools
import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from flobc.ops.k8s_jobs.genesis import list_first_options
from flobc.ops.k8s_jobs.release_values import parse_release_values

# Helm is written in Go, whose garbage collector would take a third of the time of each rendering.
os.environ.setdefault("GOGC", "800")
helm = pytest.importorskip("helm_python", reason="needs helm-python-sdk")
yaml = pytest.importorskip("yaml", reason="needs pyyaml")

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "charts" / "flobc"
EXAMPLES = {path.name.removesuffix("-values.yaml"): path for path in sorted((CHART / "ci").glob("*-values.yaml"))} | {
    "kind": ROOT / "k8s" / "values-kind.yaml",
    "minikube": ROOT / "k8s" / "values-minikube.yaml",
    "production": CHART / "values-production.yaml",
}
"""Values files that are tried: those beside the chart, and those of ``k8s/``."""
SANDBOX = sorted((ROOT / "k8s" / "sandbox").glob("*.yaml"))

LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
"""libyaml is ten times faster, but PyYAML may have been built without it."""
Item = dict[str, Any]
JOBS = ("genesis", "reconfiguration", "check", "scale", "secrets", "archive", "test")


@functools.cache
def load_chart() -> Any:
    return helm.Chart.load(str(CHART))


@functools.cache
def _render_once(values: str, name: str, namespace: str) -> dict[str, str]:
    return load_chart().render(json.loads(values), name=name, namespace=namespace)


def render_files(values: Item, name: str = "r1", namespace: str = "prod") -> dict[str, str]:
    """Return what each template becomes, or raise HelmError for values that are refused."""
    actual = _render_once(json.dumps(values, sort_keys=True), name, namespace)
    return {path.removeprefix("flobc/templates/"): text for path, text in actual.items()}


def render(values: Item, name: str = "r1") -> list[Item]:
    """Return every object."""
    files = render_files(values, name)
    texts = [text for path, text in files.items() if path.endswith(".yaml")]
    return [item for text in texts for item in yaml.load_all(text, LOADER) if item]


@functools.cache
def render_example(name: str) -> list[Item]:
    """Return every object of a values file that is tried."""
    return render(load_values(name))


def load_values(name: str) -> Item:
    values: Item = yaml.safe_load(EXAMPLES[name].read_text())
    return values


def find(items: list[Item], kind: str, name: str) -> Item:
    return next(item for item in items if (item["kind"], item["metadata"]["name"]) == (kind, name))


def list_names(items: list[Item], kind: str) -> set[str]:
    return {item["metadata"]["name"] for item in items if item["kind"] == kind}


def list_pods(items: list[Item]) -> Iterator[tuple[str, Item, Item]]:
    """Name, labels and spec of every pod, a Job's and a test's included."""
    for item in items:
        spec = item.get("spec", {})
        spec = spec["jobTemplate"]["spec"] if item["kind"] == "CronJob" else spec
        if "template" in spec:
            template = spec["template"]
            yield item["metadata"]["name"], template["metadata"]["labels"], template["spec"]
        elif item["kind"] == "Pod":
            yield item["metadata"]["name"], item["metadata"]["labels"], item["spec"]


def get_pod(items: list[Item], name: str) -> Item:
    return next(pod for actual, _, pod in list_pods(items) if actual == name)


def get_environment(pod: Item) -> dict[str, Any]:
    return {entry["name"]: entry.get("value") for entry in pod["containers"][0].get("env", [])}


def list_genesis_arguments(values: Item) -> list[str]:
    """The options with which the genesis Job of an install calls ``flobc ops genesis``, except the operator's key."""
    job = get_pod(render(values), "r1-flobc-genesis")
    return [*job["containers"][0]["args"], *list_first_options(parse_release_values(get_environment(job)["VALUES"]))]


def refuse(values: Item) -> str:
    """Return why values are refused. Fails where they are not."""
    with pytest.raises(helm.HelmError) as refused:
        render(values)
    return str(refused.value)


def list_validator_addresses(items: list[Item], name: str = "r1-flobc") -> list[str]:
    """The addresses that validators and ledgers read from their mounted file."""
    addresses: str = find(items, "ConfigMap", f"{name}-addresses")["data"]["validators"]
    return addresses.split(",")
