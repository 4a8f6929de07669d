"""A release on a company's platform, by values alone.

The node is tainted, the namespace denies all traffic, and a policy demands a label. The objects are applied in the
order of Argo CD. Kafka and Redis run outside the cluster, restricted like managed services. The tests share one
release, and run in their order.
"""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.support.certificates import build_authority
from tests.support.cluster.argo_sync import sync
from tests.support.cluster.cluster import Cluster
from tests.support.cluster.node_files import ADDRESS, NAME
from tests.support.cluster.release import PATIENCE_S, Release
from tests.support.cluster.restrictions import ASSIGNED_USER, CPU_LIMIT, restrict
from tests.support.managed_servers import SCOPE, ManagedServers, managed_servers

NAMESPACE = "flobc-platform"
POOL = "example.org/pool"
OWNER = "example.org/owner"


@dataclass(frozen=True)
class Platform:
    release: Release
    servers: ManagedServers
    folder: Path

    def sync(self, ratio: str) -> list[str]:
        return sync(self.release, self.folder, build_values(self.servers) | {"ratio": ratio})


def build_secret(name: str, entries: dict[str, str]) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": entries}


def build_values(servers: ManagedServers) -> dict[str, Any]:
    """The Secrets are ordinary objects of the release, so they do not exist while the first hooks run."""
    assert servers.ca is not None
    login = {"user": servers.client_id, "existingSecret": "kafka-login"}
    kafka = {
        "address": servers.kafka,
        "topicPrefix": servers.topic_prefix,
        "security": servers.kafka_security,
        "saslMechanism": "OAUTHBEARER",
        "oauth": {"tokenUrl": servers.token_url, "scope": SCOPE},
        "ca": {"existingSecret": "kafka-ca"},
        **dict.fromkeys(("trainer", "validator", "ledger"), login),
    }
    return {
        "commonLabels": {OWNER: "research"},
        "nodeSelector": {POOL: "learning"},
        "tolerations": [{"key": POOL, "value": "learning", "effect": "NoSchedule"}],
        "reconfiguration": {"admissionPolicy": False},
        "kafka": {"mode": "external", "external": kafka, "keepUpdates": True},
        "redis": {"mode": "external", "external": {"address": servers.redis, "existingSecret": "redis-login"}},
        "extraObjects": [
            build_secret("kafka-login", {"password": servers.client_secret}),
            build_secret("kafka-ca", {"ca.crt": servers.ca.read_text()}),
            build_secret("redis-login", {"password": servers.redis_password}),
        ],
        **ASSIGNED_USER,
        **dict.fromkeys(("trainers", "validators", "ledgers", "explorer", "genesis"), CPU_LIMIT),
    }


def write_label_policy(folder: Path) -> Path:
    """A policy that refuses pods, Secrets and ConfigMaps without the owner's label, except Kubernetes' own."""
    head = {"apiVersion": "admissionregistration.k8s.io/v1", "metadata": {"name": NAMESPACE}}
    kinds = ["pods", "secrets", "configmaps"]
    constraints = {
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": NAMESPACE}},
        "resourceRules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": kinds}],
    }
    rule = f"object.metadata.?labels[?'{OWNER}'].hasValue() || object.metadata.?name.orValue('') == 'kube-root-ca.crt'"
    policy = {"matchConstraints": constraints, "validations": [{"expression": rule}]}
    binding = {"policyName": NAMESPACE, "validationActions": ["Deny"]}
    items = [
        head | {"kind": "ValidatingAdmissionPolicy", "spec": policy},
        head | {"kind": "ValidatingAdmissionPolicyBinding", "spec": binding},
    ]
    (folder / "policy.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
    return folder / "policy.json"


@pytest.fixture(scope="module")
def platform(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Platform]:
    if cluster.node is None:
        pytest.skip("This test taints a node, and its servers run on this machine, so it needs the test node.")
    folder = tmp_path_factory.mktemp("platform")
    policy = str(write_label_policy(folder))
    with ExitStack() as stack:
        servers = stack.enter_context(managed_servers(folder, ADDRESS, build_authority(folder / "ca")))
        for verb, mark in (("taint", f"{POOL}=learning:NoSchedule"), ("label", f"{POOL}=learning")):
            cluster.kubectl(verb, "--overwrite", "node", NAME, mark)
            stack.callback(cluster.kubectl, verb, "node", NAME, f"{POOL}-")
        cluster.kubectl("apply", "--filename", policy)
        stack.callback(cluster.kubectl, "delete", "--filename", policy)
        cluster.kubectl("create", "namespace", NAMESPACE)
        stack.callback(cluster.delete_namespace, NAMESPACE)
        restrict(cluster, NAMESPACE, folder)
        yield Platform(Release(cluster, NAMESPACE, "flobc"), servers, folder)


def test_the_first_sync_reaches_block_10(platform: Platform) -> None:
    release = platform.release
    assert platform.sync("2:2") == []
    release.wait_until("block 10", lambda: release.read_height() >= 10)
    assert release.count_restarts() == 0
    with pytest.raises(RuntimeError, match="ValidatingAdmissionPolicy"):
        release.kubectl("create", "configmap", "unlabelled")
    with platform.servers.open_admin() as admin:
        assert [name.startswith(platform.servers.topic_prefix) for name in admin.list_topics()] == [True, True]


def test_the_next_sync_changes_the_ratio_and_prunes_no_key(platform: Platform) -> None:
    release = platform.release
    stored = {item["metadata"]["uid"] for item in release.list_objects("secrets", "configmaps")}
    assert platform.sync("3:1") == []
    assert {item["metadata"]["uid"] for item in release.list_objects("secrets", "configmaps")} == stored
    release.wait_until("a block of 3 trainers", lambda: len(release.list_trainers(release.read_height())) == 3)
    assert len(release.verify()["reconfigurations"]) == 1


def test_the_chain_survives_the_deletion_of_every_pod_and_verifies_in_full(platform: Platform) -> None:
    release = platform.release
    height = release.read_height()
    release.kubectl("delete", "pods", "--all", "--grace-period=1", timeout_s=PATIENCE_S)
    release.wait_for_pods("ledger", 1)
    release.wait_for_blocks()
    report = release.verify_in_full(platform.servers.kafka)
    assert (report["first"], report["complete"]) == (1, True)
    assert report["height"] > height


def test_the_doctor_finds_no_problem(platform: Platform) -> None:
    release = platform.release
    for role, count in (("trainer", 3), ("validator", 1), ("explorer", 1)):
        release.wait_for_pods(role, count)
    where = ("--release", release.release, "-n", NAMESPACE, "--kubeconfig", str(release.cluster.kubeconfig))
    done = subprocess.run(
        [sys.executable, "-m", "flobc.cli.main", "doctor", *where, "--json"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    checks = {each["check"] for each in json.loads(done.stdout)["findings"] if each["level"] == "ok"}
    assert {"Kafka", "Redis", "progress"} <= checks
