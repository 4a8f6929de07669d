"""Three site releases in one namespace run two studies in a row, without ``helm upgrade``.

The namespace has a quota and default-deny policies. Commands have only the rights of the chart's Roles.
Each site's claim holds a second data set beside the first.
"""

import base64
import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import pytest
import yaml

from flobc.adapters.filesystem.key_files import generate_password
from flobc.adapters.kubernetes import connect
from flobc.adapters.kubernetes.sites import open_site_client
from flobc.errors import TransientError
from flobc.studies.site.overview import OVERVIEW, Overview
from tests.support.cluster.cluster import Cluster
from tests.support.cluster.engine import ROOT
from tests.support.cluster.release import CHART, PATIENCE_S, Release
from tests.support.cluster.restrictions import ASSIGNED_USER, CPU_LIMIT, restrict
from tests.support.images import IMAGES
from tests.support.instruction_sets import OTHER_INSTRUCTION_SET

NAMESPACE = "flobc-sites"
KAFKA_SECRET = "board-flobc-kafka-password"
SITES = ("north", "south", "west")
SITE_CHART = ROOT / "charts" / "flobc-site"
SITE_VALUES_VARIABLE = "FLOBC_TEST_SITE_VALUES"
"""Names a values file for every site, such as one that says where the image is; for a cluster of one's own."""
TASK = ROOT / "tests" / "support" / "cluster" / "probing_task.py"
ROUNDS = 6
HELD_HEIGHT = 2
OTHER_DATA = "rows of the second data set"
SMALL = {"resources": {"requests": {"cpu": "20m", "memory": "128Mi"}, "limits": {"cpu": "2"}}}
REACH = """
import os, socket, sys
from flobc.ports.http_proxy import HttpProxy
from flobc.ports.tls_diagnosis import connect_directly

def ask_name_server(host):
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(5)
        client.sendto(bytes.fromhex("0001 0100 0001 0000 0000 0000 0474657374 00 0001 0001"), (host, 53))  # A of "test"
        client.recv(512)

way, address = sys.argv[1:]
ways = {"directly": connect_directly, "dns": ask_name_server}
try:
    (ways.get(way) or HttpProxy.from_url(os.environ["FLOBC_HTTP_PROXY"]).connect)(address)
    print("reached")
except OSError:
    pass
"""


@dataclass(frozen=True)
class Federation:
    """The sites' directories in ``folder``, and their releases. ``kafka`` also stands for the namespace."""

    folder: Path
    id: str
    kafka: Release

    def ask(self, site: str, role: str, *words: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run a command for a site's release, as one of its two roles."""
        where = ("--release", site, "-n", NAMESPACE, "--kubeconfig", f"{site}-{role}.kubeconfig")
        return run_flobc(self.folder, *words, *where, check=check)

    def read_overview(self, site: str) -> Overview | None:
        cluster = connect(str(self.folder / f"{site}-researcher.kubeconfig"))
        try:
            with open_site_client(cluster, NAMESPACE, site) as client:
                data = client.read(OVERVIEW)
        except TransientError:
            return None
        return None if data is None else Overview.model_validate_json(data)

    def read_height(self, site: str, study: str) -> int:
        overview = self.read_overview(site)
        view = overview and overview.find_study(study)
        return (view and view.progress and view.progress.height) or 0

    def has_model(self, site: str, study: str) -> bool:
        overview = self.read_overview(site)
        view = overview and overview.find_study(study)
        assert not view or view.stage != "failed", view
        return bool(view and view.files)

    def list_study_pods(self) -> dict[str, str]:
        """The uid of each pod of a study, by its name."""
        selector = ("--selector", "app.kubernetes.io/component=study")
        pods = self.kafka.cluster.read("pods", "--namespace", NAMESPACE, *selector)["items"]
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in pods}

    def run_at(self, site: str, *command: str) -> str:
        return self.kafka.kubectl("exec", f"{site}-site-0", "--", *command)

    def wait_until(self, what: str, is_so: Any) -> None:
        try:
            print(f"\n  {what}: {self.kafka.wait_until(what, is_so):.0f} s", end="", flush=True)
        except BaseException:
            for pod in (*(f"{site}-site-0" for site in SITES), *self.list_study_pods()):
                print(f"\n--- {pod}\n{self.kafka.kubectl('logs', pod, '--tail=20', check=False)}")
            raise

    def finish(self, study: str) -> None:
        """Wait for a study's end, and verify the results of each site."""
        self.wait_until(f"{study} finished", lambda: all(self.has_model(site, study) for site in SITES))
        for site in SITES:
            self.ask(site, "researcher", "study", "export", study, "--out", f"{study}-{site}", "--wait")
            report = run_flobc(self.folder, "verify", f"{study}-{site}", "--federation", self.id).stdout
            assert re.search(f"reports signed by +{', '.join(SITES)}", report), report
        self.wait_until("its pods are gone", lambda: not self.list_study_pods())


def run_flobc(folder: Path, *words: str, check: bool = True) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "flobc.cli.main", *words]
    run = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    assert not check or run.returncode == 0, run.stderr
    return run


def apply(release: Release, folder: Path, *items: dict[str, Any]) -> None:
    (folder / "objects.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
    release.kubectl("apply", "--filename", str(folder / "objects.json"))


def start_kafka(release: Release, folder: Path) -> None:
    """Start only the Kafka of the other chart, with one password for all sites."""
    templates = ("--show-only", "templates/kafka.yaml", "--show-only", "templates/accounts.yaml")
    text = release.cluster.helm("template", release.release, str(CHART), "--namespace", NAMESPACE, *templates)
    pods = {"matchLabels": {"app.kubernetes.io/component": "kafka"}}
    allow = {"podSelector": pods, "policyTypes": ["Ingress", "Egress"], "ingress": [{}], "egress": [{}]}
    policy = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "kafka"}}
    release.kubectl("create", "secret", "generic", KAFKA_SECRET, f"--from-literal=password={generate_password()}")
    apply(release, folder, *filter(None, yaml.safe_load_all(text)), policy | {"spec": allow})


def write_table(path: Path, seed: int) -> None:
    features = np.random.default_rng(seed).normal(size=(500, 3))
    rows = [f"{a:.4f},{b:.4f},{c:.4f},{int(a + b > 0)}" for a, b, c in features]
    path.write_text("\n".join(["a,b,c,label", *rows, ""]))


def fill_claim(release: Release, folder: Path, site: str) -> None:
    """Create a site's claim with two data sets. A real site has this claim already."""
    name = f"{site}-data"
    write_table(folder / f"{site}.csv", SITES.index(site))
    data = {"patients.csv": (folder / f"{site}.csv").read_text(), "other.csv": OTHER_DATA}

    container = {
        "name": "copy",
        "image": IMAGES["redis"].image,
        "command": ["sh", "-c", "cp /from/* /to"],
        "volumeMounts": [{"name": "from", "mountPath": "/from"}, {"name": "to", "mountPath": "/to"}],
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    user = {"runAsNonRoot": True, "runAsUser": 10001, "fsGroup": 10001, "seccompProfile": {"type": "RuntimeDefault"}}
    volumes = [
        {"name": "from", "configMap": {"name": name}},
        {"name": "to", "persistentVolumeClaim": {"claimName": name}},
    ]
    pod = {"restartPolicy": "Never", "securityContext": user, "containers": [container], "volumes": volumes}
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    parts = {"ConfigMap": {"data": data}, "PersistentVolumeClaim": {"spec": claim}, "Pod": {"spec": pod}}
    objects = [{"apiVersion": "v1", "kind": kind, "metadata": {"name": name}} | parts[kind] for kind in parts]

    apply(release, folder, *objects)
    succeeded = "--for=jsonpath={.status.phase}=Succeeded"
    release.kubectl("wait", succeeded, f"pod/{name}", f"--timeout={PATIENCE_S:.0f}s", timeout_s=PATIENCE_S)


def create_site(folder: Path, site: str) -> None:
    datasets = [f"--dataset={name}=claim:{site}-data/{name}.csv" for name in ("patients", "other")]
    run_flobc(folder, "site", "init", site, *datasets, "--address", f"{site}-site.{NAMESPACE}.svc:7000")
    policy = yaml.safe_load((folder / site / "site.yaml").read_text())
    policy["datasets"]["patients"]["approve"] = [{"code": "none", "min_sites": 3}]
    (folder / site / "site.yaml").write_text(yaml.safe_dump(policy))


def install(federation: Federation, site: str, verb: str = "install") -> None:
    folder = federation.folder
    login = [{"name": "FLOBC_KAFKA_USER", "value": "flobc"}, {"name": "FLOBC_KAFKA_SASL_MECHANISM", "value": "PLAIN"}]
    small = {"site": SMALL | {"extraEnv": login}, "studies": SMALL | {"redis": CPU_LIMIT}}
    (folder / "small.json").write_text(json.dumps(small | {"kafka": {"existingSecret": KAFKA_SECRET}} | ASSIGNED_USER))
    files = [folder / site / "site.yaml", folder / site / "secrets.json", folder / "small.json"]
    values = [f"--values={path}" for path in (*files, os.environ.get(SITE_VALUES_VARIABLE)) if path]
    given = ("--set-file", f"federation={folder / 'oncology.json'}", "--set", f"id={federation.id}")
    federation.kafka.cluster.helm(verb, site, str(SITE_CHART), "--namespace", NAMESPACE, *values, *given)


def write_kubeconfig(release: Release, folder: Path, site: str, role: str) -> None:
    """Write the kubeconfig of an account that has only one of a site's Roles."""
    name = f"{site}-{role}"
    release.kubectl("create", "serviceaccount", name)
    release.kubectl("create", "rolebinding", name, f"--role={site}-site-{role}", f"--serviceaccount={NAMESPACE}:{name}")
    config = json.loads(release.kubectl("config", "view", "--minify", "--flatten", "--output", "json"))
    config["users"][0]["user"] = {"token": release.kubectl("create", "token", name, "--duration=4h").strip()}
    (folder / f"{name}.kubeconfig").write_text(json.dumps(config))


@pytest.fixture(scope="module")
def federation(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Federation]:
    folder = tmp_path_factory.mktemp("sites")
    kafka = Release(cluster, NAMESPACE, "board")
    cluster.kubectl("create", "namespace", NAMESPACE)
    try:
        start_kafka(kafka, folder)
        for site in SITES:
            create_site(folder, site)
            fill_claim(kafka, folder, site)
        restrict(cluster, NAMESPACE, folder)

        cards = [f"{site}/{site}.card" for site in SITES]
        address = f"sasl_plaintext://{kafka.name}-kafka.{NAMESPACE}.svc:9092"
        founded = run_flobc(folder, "federation", "new", "oncology", *cards, "--kafka", address)
        made = Federation(folder, founded.stdout.strip(), kafka)

        for site in SITES:
            install(made, site)
            for role in ("researcher", "steward"):
                write_kubeconfig(kafka, folder, site, role)
        made.wait_until(
            "three sites have read the board",
            lambda: all(overview and overview.has_board for overview in map(made.read_overview, SITES)),
        )
        yield made
    finally:
        cluster.delete_namespace(NAMESPACE)


def propose(federation: Federation, study: str, *words: str) -> str:
    terms = ("--dataset", "patients", "--purpose", "A test", "--rounds", str(ROUNDS), "--data", "north.csv")
    return federation.ask("north", "researcher", "study", "propose", study, *words, *terms).stdout.strip()


def check_network(federation: Federation, pod: str) -> None:
    """A study's pod of south reaches neither Kafka nor DNS by itself, although the site's pod does."""

    def reaches(source: str, way: str, address: str) -> bool:
        return "reached" in federation.kafka.kubectl("exec", source, "--", "python", "-c", REACH, way, address)

    kafka = f"{federation.kafka.name}-kafka.{NAMESPACE}.svc"
    kafka_ip = federation.run_at("south", "python", "-c", f"import socket; print(socket.gethostbyname({kafka!r}))")
    name_server = federation.run_at("south", "grep", "^nameserver", "/etc/resolv.conf").split()[1]
    for way, address in (("directly", f"{kafka_ip.strip()}:9092"), ("dns", name_server)):
        assert reaches("south-site-0", way, address)
        assert not reaches(pod, way, address)
    assert reaches(pod, "proxy", f"{kafka}:9092")
    assert not [problem for problem in federation.read_overview("south").problems if "refused" in problem]
    metrics = "127.0.0.1:9100"
    assert reaches("south-site-0", "directly", metrics)
    assert not reaches(pod, "proxy", metrics)
    federation.wait_until(
        "south reports the refusal", lambda: metrics in " ".join(federation.read_overview("south").problems)
    )


def test_a_table_without_code_runs_under_standing_consent(federation: Federation) -> None:
    """The proposer has another instruction set than the sites, and so draws another first model (STUDY-34)."""
    with patch.dict(os.environ, OTHER_INSTRUCTION_SET):
        propose(federation, "table", "--label", "label")
    federation.finish("table")
    assert "study table of the release west" in federation.ask("west", "researcher", "status").stdout
    assert json.loads(federation.ask("west", "researcher", "verify", "table", "--json").stdout)["height"] == ROUNDS
    federation.ask("west", "steward", "doctor")
    terms = ("--dataset", "patients", "--purpose", "A test", "--start-from", "table", "--rounds", "0")
    federation.ask("north", "researcher", "study", "propose", "again", *terms)
    federation.ask("north", "researcher", "study", "export", "again", "--out", "again", "--wait")
    first, second = (
        (federation.folder / name / "tables/performance.csv").read_text() for name in ("table-north", "again")
    )
    assert "AUC" in first
    assert first == second, "a job measures the same test rows as the supervisor"
    federation.wait_until("the jobs' pods are gone", lambda: not federation.list_study_pods())


def test_approved_code_sees_only_its_data_and_resumes_after_its_site_was_deleted(federation: Federation) -> None:
    shutil.copy(TASK, federation.folder / "task.py")
    approve = ("study", "approve", "code", "--digest", propose(federation, "code", "task.py"))
    refused = federation.ask("north", "researcher", *approve, check=False)
    assert "You are not allowed to change the ConfigMap north-site-decisions" in refused.stderr
    assert not federation.list_study_pods()
    for site in SITES:
        federation.wait_until(f"{site} knows it", lambda site=site: federation.read_overview(site).find_study("code"))
        federation.ask(site, "steward", *approve)
    federation.wait_until(f"block {HELD_HEIGHT}", lambda: federation.read_height("south", "code") >= HELD_HEIGHT)

    assert "south-steward" in federation.ask("south", "steward", "site", "log", "--study", "code").stdout
    pod = "south-site-study-code"
    check_network(federation, pod)

    before = federation.list_study_pods()
    federation.kafka.kill("south-site-0")
    federation.wait_until(
        "south has a new pod", lambda: federation.list_study_pods().get(pod) not in (None, before[pod])
    )
    assert federation.read_height("north", "code") < ROUNDS
    for site in SITES:
        federation.run_at(site, "touch", "/site/studies/code/work/continue")
    federation.finish("code")

    for site in SITES:
        federation.wait_until(
            f"{site} has kept the logs", lambda site=site: "code" in federation.run_at(site, "ls", "/site/logs")
        )
        probe = json.loads(federation.run_at(site, "cat", "/site/logs/code/probe.log"))
        own = probe["files"]["/study/data/train/patients/patients.csv"]
        assert own == (federation.folder / f"{site}.csv").read_text()[:4096]
        key = json.loads((federation.folder / site / "secrets.json").read_text())["secrets"]["key"]
        token_start = base64.b64encode(b'{"alg"').decode()
        for secret in (key, OTHER_DATA, token_start):
            assert [path for path, content in probe["files"].items() if secret in content] == []
        assert [path for path in probe["files"] if Path(path).name in ("secrets.json", "state.json", "token")] == []
        assert probe["writable"] == ["/study/work"]
    assert {Release(federation.kafka.cluster, NAMESPACE, site).read_revision() for site in SITES} == {1}


def test_a_command_copies_a_large_file(federation: Federation) -> None:
    federation.run_at("west", "sh", "-c", "head -c 100000001 /dev/urandom >/site/public/large")
    cluster = connect(str(federation.folder / "west-researcher.kubeconfig"))
    start_s = time.monotonic()
    with open_site_client(cluster, NAMESPACE, "west") as client:
        client.copy("large", federation.folder / "large")
    print(f"\n  100 MB copied: {time.monotonic() - start_s:.0f} s", end="", flush=True)
    digest = hashlib.sha256((federation.folder / "large").read_bytes()).hexdigest()
    assert federation.run_at("west", "sha256sum", "/site/public/large").startswith(digest)


def test_an_upgrade_keeps_waiting_requests_and_changes_the_policy(federation: Federation) -> None:
    release = federation.kafka
    release.kubectl("patch", "configmap", "west-site-decisions", "--patch", '{"data": {"unread": "kept"}}')
    policy = federation.folder / "west" / "site.yaml"
    policy.write_text(policy.read_text().replace("slots: 2", "slots: 3"))
    install(federation, "west", "upgrade")
    federation.wait_until("west has three slots", lambda: getattr(federation.read_overview("west"), "slots", 0) == 3)
    assert release.cluster.read("configmap/west-site-decisions", "--namespace", NAMESPACE)["data"] == {"unread": "kept"}


def test_invalid_upgrade_that_would_end_a_study_changes_no_pod(federation: Federation) -> None:
    """STUDY-16. In place of an image of a later release, the site's state gets a running study of an earlier one."""
    release = federation.kafka
    age = (
        "import json; state = json.load(open('/site/kept.json')); "
        "state['participations'][0].update(protocol=1, end=None); json.dump(state, open('/site/state.json', 'w'))"
    )
    pod = ("pod/south-site-0", "--namespace", NAMESPACE)
    before = release.cluster.read(*pod)["metadata"]["uid"]
    policy = federation.folder / "south" / "site.yaml"
    policy.write_text(policy.read_text().replace("slots: 2", "slots: 3"))
    federation.run_at("south", "cp", "/site/state.json", "/site/kept.json")
    federation.run_at("south", "python", "-c", age)
    with pytest.raises(RuntimeError, match="south-site-upgrade"):
        install(federation, "south", "upgrade")
    assert "while it runs table, so nothing was changed" in release.kubectl("logs", "job/south-site-upgrade")
    assert release.cluster.read(*pod)["metadata"]["uid"] == before
    federation.run_at("south", "cp", "/site/kept.json", "/site/state.json")
    install(federation, "south", "upgrade")
    federation.wait_until("south has three slots", lambda: getattr(federation.read_overview("south"), "slots", 0) == 3)
