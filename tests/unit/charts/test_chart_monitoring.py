"""Which pods are monitored, and by which labels dashboards and alerts know them."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from flobc.adapters.detached_processes import is_port_open
from flobc.adapters.redis.client import RedisClient
from flobc.adapters.redis.settings import RedisSettings
from flobc.errors import UsageError
from flobc.ops.local.free_ports import find_free_port
from flobc.runtime.disk_usage import measure_redis
from tests.support.chart import Item, find, get_pod, list_names, render, render_example, render_files, yaml
from tests.support.programs import describe_missing
from tests.support.prometheus import run_promtool
from tests.support.waiting import wait_until

MEMORY_BYTES = 64 * 2**20
STATEFUL = ("trainer", "validator", "kafka", "redis")


def build_target(name: str, template: Item, port: Item, *, phase: str = "Running") -> Item:
    """Return what Prometheus finds for a port of a pod in the list of the Kubernetes API; all are not ready."""
    labels = template["metadata"]["labels"].items()
    description = {f"label_{re.sub('[^a-z]', '_', key)}": value for key, value in labels}
    description |= {"name": name, "phase": phase, "ready": "false", "container_port_name": port["name"]}
    return {
        "targets": [f"10.0.0.1:{port['containerPort']}"],
        "labels": {f"__meta_kubernetes_pod_{key}": value for key, value in description.items()},
    }


def discover(items: list[Item]) -> list[Item]:
    """Return what is found of one pod of every role, and of a trainer that has ended."""
    actual = []
    for role in ("trainer", "validator", "ledger", "explorer", "kafka", "redis", "prometheus", "grafana"):
        kind, suffix = ("StatefulSet", "0") if role in STATEFUL else ("Deployment", "6d5f-x2x")
        template = find(items, kind, f"r1-flobc-{role}")["spec"]["template"]
        ports = [port for container in template["spec"]["containers"] for port in container["ports"]]
        actual += [build_target(f"r1-flobc-{role}-{suffix}", template, port) for port in ports]
        if role == "trainer":
            actual += [build_target("r1-flobc-trainer-1", template, port, phase="Failed") for port in ports]
    return actual


@pytest.mark.slow
def test_the_bundled_prometheus_names_every_service_by_its_pod(tmp_path: Path) -> None:
    """Ready or not: alerts are about pods that are not."""
    items = render_example("everything")
    config: Item = yaml.safe_load(find(items, "ConfigMap", "r1-flobc-prometheus")["data"]["prometheus.yml"])
    (job,) = config["scrape_configs"]
    selector = "app.kubernetes.io/name=flobc,app.kubernetes.io/instance=r1"
    assert job.pop("kubernetes_sd_configs") == [
        {"role": "pod", "namespaces": {"names": ["prod"]}, "selectors": [{"role": "pod", "label": selector}]}
    ]

    # Debian's Prometheus cannot ask Kubernetes, so it reads the same from a file.
    (tmp_path / "pods.json").write_text(json.dumps(discover(items)))
    job["file_sd_configs"] = [{"files": [str(tmp_path / "pods.json")]}]
    path = tmp_path / "prometheus.yml"
    path.write_text(yaml.safe_dump({"scrape_configs": [job]}))
    text = run_promtool("check", "service-discovery", "--timeout=2s", str(path), job["job_name"])

    targets = [target["labels"] for target in json.loads(text) if target["labels"]]
    assert {(target["job"], target["instance"]) for target in targets} == {
        ("trainer", "r1-flobc-trainer-0"),
        ("validator", "r1-flobc-validator-0"),
        ("ledger", "r1-flobc-ledger-6d5f-x2x"),
        ("explorer", "r1-flobc-explorer-6d5f-x2x"),
    }
    for target in targets:
        assert (target["namespace"], target["release"]) == ("prod", "r1")
        assert target["__address__"] == "10.0.0.1:9100"


def test_the_bundled_prometheus_may_list_pods_and_nothing_else() -> None:
    items = render_example("everything")
    assert find(items, "Role", "r1-flobc-prometheus")["rules"] == [
        {"apiGroups": [""], "resources": ["pods"], "verbs": ["list", "watch"]}
    ]
    source = find(items, "ConfigMap", "r1-flobc-grafana")["data"]["source.yaml"]
    assert yaml.safe_load(source)["datasources"][0]["url"] == "http://r1-flobc-prometheus.prod.svc:9090"


def test_the_operator_s_prometheus_gives_the_same_labels() -> None:
    """It sets the namespace itself."""
    monitor = find(render_example("everything"), "PodMonitor", "r1-flobc")["spec"]
    assert monitor["jobLabel"] == "app.kubernetes.io/component"
    (endpoint,) = monitor["podMetricsEndpoints"]
    assert endpoint["relabelings"] == [
        {"targetLabel": "instance", "sourceLabels": ["__meta_kubernetes_pod_name"]},
        {"targetLabel": "release", "replacement": "r1"},
    ]


def test_the_notes_say_how_to_open_grafana_and_prometheus() -> None:
    values: Item = {"monitoring": {"bundled": {"enabled": True}}}
    notes = render_files(values)["NOTES.txt"]
    services = list_names(render(values), "Service")
    for role, port in (("grafana", 3000), ("prometheus", 9090)):
        assert f"r1-flobc-{role}" in services
        assert f"kubectl -n prod port-forward service/r1-flobc-{role} {port}\n" in notes
    assert "WARNING" not in notes
    assert "grafana" not in render_files({})["NOTES.txt"]


def test_the_bundled_redis_tells_its_limit_to_dashboards_and_alerts(tmp_path: Path) -> None:
    """Without a limit, no alert can tell when it is full."""
    if shutil.which("redis-server") is None:  # the chart's command names it, so Valkey is no substitute
        pytest.skip(describe_missing("redis-server"))
    port = find_free_port("127.0.0.1")
    (container,) = get_pod(render({}), "r1-flobc-redis")["containers"]
    (tmp_path / "password").write_text("generated")
    command = container["command"][2].replace("--dir /data", f"--dir {tmp_path} --bind 127.0.0.1 --port {port}")
    command = command.replace("/secrets/redis", str(tmp_path))
    server = subprocess.Popen(["sh", "-c", command], env={**os.environ, "MEMORY_BYTES": str(MEMORY_BYTES)})
    client = RedisClient(RedisSettings("test", port=port, password="generated"))
    try:
        wait_until(lambda: is_port_open("127.0.0.1", port))
        with pytest.raises(UsageError, match="refuses"):
            RedisClient(RedisSettings("test", port=port)).call("GET", "test-0")
        for number in range(60):
            client.call("SET", f"test-{number}", bytes(500_000))
        usage = measure_redis(client.get_info())
    finally:
        server.terminate()
        server.wait()
    assert usage.limit_bytes == MEMORY_BYTES / 2
    assert usage.used_bytes / usage.limit_bytes > 0.9
