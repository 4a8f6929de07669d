"""A newcomer's first install: the README's commands, and ``helm install`` without any value.

``make e2e-kind`` runs this file on kind with the real images. The tests of the README's commands share one release, and
run in their order.
"""

import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest
from kubernetes.utils import parse_quantity

from tests.support import slow_uploads
from tests.support.cluster.cluster import Cluster
from tests.support.cluster.release import PATIENCE_S, Release
from tests.support.cluster.shell import Shell, opening_shell
from tests.support.dashboards import DASHBOARDS
from tests.support.images import IMAGES
from tests.support.prometheus import Prometheus

BLOCKS = 1000
SAMPLE_S = 10
"""A kubelet renews its statistics about so often."""
MIB = 1 << 20
PLAN = f"""\
name: A short load test
steps: [{{trainers: 2, validators: 1}}, {{trainers: 3, validators: 1}}]
repeats: 1
warm_up: {{rounds: 2}}
measure: {{rounds: 5}}
drain: {{quiet_s: 2, timeout_s: {PATIENCE_S:.0f}}}
ready_timeout_s: {PATIENCE_S:.0f}
"""


def fill_in(expression: str) -> str:
    """Set the variables that a dashboard sets in the browser."""
    return expression.replace("$namespace", "flobc").replace("$release", "flobc")


def list_targets(dashboard: dict[str, Any]) -> list[dict[str, Any]]:
    return [target for panel in dashboard["panels"] for target in panel.get("targets", ())]


def ask_grafana(grafana: httpx.Client, target: dict[str, Any]) -> bool:
    """Send a panel's query as the browser does, and return whether it has data. Grafana sets $__rate_interval."""
    query = target | {"expr": fill_in(target["expr"]), "datasource": {"type": "prometheus", "uid": "prometheus"}}
    query |= {"intervalMs": 5000, "maxDataPoints": 1000}
    answer = grafana.post("/api/ds/query", json={"from": "now-30m", "to": "now", "queries": [query]})
    assert answer.status_code == httpx.codes.OK, f"{target['expr']}: {answer.text}"
    result = answer.json()["results"][target["refId"]]
    assert "error" not in result, target["expr"]
    return any(any(frame["data"]["values"]) for frame in result.get("frames", ()))


@pytest.fixture(scope="class")
def shell(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    with opening_shell(cluster, tmp_path_factory.mktemp("bin")) as opened:
        opened.make_up()
        yield opened


class TestTheCommandsOfTheReadme:
    def test_make_up_reaches_block_10_and_names_the_explorer(self, shell: Shell) -> None:
        release = shell.release
        release.wait_until("block 10", lambda: release.read_height() >= 10)
        with release.forward("service/flobc-explorer", shell.pages["service/flobc-explorer"]) as address:
            page = f"http://{address}/blocks/10?token={shell.token}"
            release.wait_until(page, lambda: httpx.get(page, timeout=PATIENCE_S).is_success)
        assert release.count_restarts() == 0

    def test_the_log_outlives_kafka_s_pod_and_the_chain_verifies_in_full(self, shell: Shell) -> None:
        release = shell.release
        height = release.read_height()
        release.kubectl("delete", "pod", "flobc-kafka-0", timeout_s=PATIENCE_S)
        release.wait_for_pods("kafka", 1)
        release.wait_for_blocks()
        report = release.verify_in_full("flobc-kafka.flobc.svc:9092")
        assert (report["first"], report["complete"]) == (1, True)
        assert report["height"] > height >= 10

    def test_kafka_survives_a_thousand_slow_uploads_and_the_chain_continues(self, shell: Shell) -> None:
        release = shell.release
        restarts = release.count_restarts()
        arguments = ("flobc-kafka.flobc.svc:9092", "/secrets/kafka/password", "1000")
        program = ("python", "-c", Path(slow_uploads.__file__).read_text(), *arguments)
        completed = release.kubectl("exec", "flobc-trainer-0", "-c", "trainer", "--", *program, timeout_s=PATIENCE_S)
        assert completed.strip() == "1000"
        release.wait_for_blocks()
        assert release.count_restarts() == restarts

    def test_make_scale_changes_the_ratio(self, shell: Shell) -> None:
        release = shell.release
        shell.make("scale", "TRAINERS=6", "VALIDATORS=2")
        release.wait_until("a block of 6 trainers", lambda: len(release.list_trainers(release.read_height())) == 6)
        assert len(release.list_ready("validator")) == 2
        assert len(release.verify()["reconfigurations"]) == 1

    def test_prometheus_answers_the_queries_of_each_dashboard(self, shell: Shell, tmp_path: Path) -> None:
        with shell.release.forward("service/flobc-prometheus", 9090) as address:
            prometheus = Prometheus(address, tmp_path, {})
            roles = ("trainer", "validator", "ledger", "explorer")
            expected = {pod: "up" for role in roles for pod in shell.release.list_ready(role)}
            shell.release.wait_until("every service is scraped", lambda: prometheus.read_targets() == expected)
            for path in DASHBOARDS:
                queries = [fill_in(target["expr"]) for target in list_targets(json.loads(path.read_text()))]
                answers = [prometheus.query(query.replace("$__rate_interval", "1m")) for query in queries]
                assert any(answers), path.name

    def test_grafana_answers_the_queries_of_each_dashboard(self, shell: Shell) -> None:
        node = shell.release.cluster.node
        if node is not None and f"docker.io/{IMAGES['grafana'].image}" not in node.list_images():
            pytest.skip("Grafana's image cannot be downloaded, and it has no stand-in.")
        shell.release.wait_for_pods("grafana", 1)
        with (
            shell.release.forward("service/flobc-grafana", shell.pages["service/flobc-grafana"]) as address,
            httpx.Client(base_url=f"http://{address}", timeout=PATIENCE_S) as grafana,
        ):
            for path in DASHBOARDS:
                dashboard = json.loads(path.read_text())
                served = grafana.get(f"/api/dashboards/uid/{dashboard['uid']}").raise_for_status().json()["dashboard"]
                assert len(list_targets(served)) == len(list_targets(dashboard))
                answers = [ask_grafana(grafana, target) for target in list_targets(served)]
                assert any(answers), path.name

    def test_make_load_writes_a_report(self, shell: Shell, tmp_path: Path) -> None:
        (tmp_path / "plan.yaml").write_text(PLAN)
        printed = shell.make("load", f"PLAN={tmp_path}/plan.yaml", f"ARGS=--out {tmp_path}/out")
        assert "The steps did comparable work" in printed
        assert "turning the backstop off" in printed.splitlines()[-1]
        assert "A short load test" in (tmp_path / "out" / "report.md").read_text()

    def test_make_down_keeps_the_chain_for_the_next_make_up(self, shell: Shell) -> None:
        release = shell.release
        before = release.verify()
        shell.make("down")
        release.wait_until("no pod is left", lambda: not release.list_objects("pods"))
        shell.make_up("--set ratio=6:2")  # the chain has two validators now
        again = Release(release.cluster, "flobc", "flobc")  # its Services have new addresses
        again.wait_until("further blocks", lambda: again.read_height() > before["height"])
        again.wait_for_blocks()
        assert again.verify()["chain"] == before["chain"]


@pytest.fixture
def release(cluster: Cluster) -> Iterator[Release]:
    default = Release(cluster, "flobc-default", "flobc")
    yield default
    cluster.delete_namespace(default.namespace)


def read_statistics(release: Release) -> list[dict[str, Any]]:
    """What the kubelets have measured of each pod."""
    nodes = [node["metadata"]["name"] for node in release.cluster.read("nodes")["items"]]
    summaries = [release.kubectl("get", "--raw", f"/api/v1/nodes/{node}/proxy/stats/summary") for node in nodes]
    pods = [pod for summary in summaries for pod in json.loads(summary)["pods"]]
    return [pod for pod in pods if pod["podRef"]["namespace"] == release.namespace]


def test_the_default_release_needs_no_more_memory_than_it_requests(release: Release, tmp_path: Path) -> None:
    start_s = time.time()
    release.install(tmp_path, {})
    release.wait_for_blocks(1)
    samples = []

    def is_finished() -> bool:
        time.sleep(SAMPLE_S)
        samples.append(read_statistics(release))
        return release.read_height() >= BLOCKS

    release.wait_until(f"block {BLOCKS}", is_finished, 3 * PATIENCE_S)
    cores = sum(pod["cpu"]["usageCoreNanoSeconds"] for pod in samples[-1]) / 1e9 / (time.time() - start_s)
    used = [{pod["podRef"]["name"]: pod["memory"]["workingSetBytes"] // MIB for pod in pods} for pods in samples]
    peak = max(used, key=lambda by_pod: sum(by_pod.values()))
    containers = [container for pod in release.list_objects("pods") for container in pod["spec"]["containers"]]
    requested_mib = sum(parse_quantity(container["resources"]["requests"]["memory"]) for container in containers) / MIB
    arrivals = release.read_arrivals()
    print(
        f"\n  first block after {arrivals[1] - start_s:.0f} s, block {BLOCKS} after {arrivals[BLOCKS] - start_s:.0f} s;"
        f" {cores:.2f} cores on average; at most {sum(peak.values())} of {requested_mib} MiB: {peak}",
        end="",
    )
    assert len(peak) >= len(containers)
    assert sum(peak.values()) <= requested_mib
    assert release.count_restarts() == 0
    assert release.verify()["height"] >= BLOCKS
