"""With network policies off, a pod without the release's Secrets gets nothing. An upgrade gives old releases theirs."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from flobc.version import __version__
from tests.support import without_secret
from tests.support.cluster.cluster import Cluster
from tests.support.cluster.previous import PREVIOUS_TAG
from tests.support.cluster.release import CHART, LIGHT_TASK, PATIENCE_S, Release

OPEN_NETWORK = {"ratio": "1:1", "chain": {"task": LIGHT_TASK}, "networkPolicy": {"enabled": False}}
SECRETS = ("kafka-password", "redis-password", "explorer-password", "grpc-certificate")
WAIT = ("--wait", f"--timeout={PATIENCE_S:.0f}s")


@pytest.fixture
def release(cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[Release]:
    made = Release(cluster, f"flobc-passwords-{getattr(request, 'param', 'new')}", "flobc")
    try:
        yield made
    finally:
        cluster.delete_namespace(made.namespace)


def list_addresses(release: Release, brokers: int = 1) -> dict[str, str]:
    def name(role: str, pod: str = "") -> str:
        return f"{pod}flobc-{role}.{release.namespace}.svc"

    validator = name("validator", "flobc-validator-0.")
    addresses = {
        **dict.fromkeys(("read-kafka", "write-kafka"), f"{name('kafka')}:9092"),
        **dict.fromkeys(("read-redis", "write-redis"), f"{name('redis')}:6379"),
        "ledger": f"{name('ledger')}:7000",
        "validator": f"{validator}:7000",
        "explorer": f"{name('explorer')}:80",
        "phase": f"{validator}:9100",
    }
    # The controller of a single broker listens only inside its pod.
    return addresses | ({"controller": f"{name('kafka', 'flobc-kafka-0.')}:9093"} if brokers > 1 else {})


def list_open(release: Release, addresses: dict[str, str]) -> Any:
    """What a pod of the same namespace can do that mounts no Secret."""
    assert not release.list_objects("networkpolicies")
    release.wait_for_pods("explorer", 1)
    image = release.kubectl("get", "deployment/flobc-ledger", "--output", "jsonpath={..containers[0].image}")
    arguments = [f"{kind}={address}" for kind, address in addresses.items()]
    program = Path(without_secret.__file__).read_text()
    release.kubectl("run", "other", f"--image={image}", "--restart=Never", "--command", "--", "sleep", "3600")
    try:
        release.kubectl("wait", "--for=condition=Ready", "pod/other", "--timeout=5m", timeout_s=PATIENCE_S)
        return json.loads(release.kubectl("exec", "other", "--", "python", "-c", program, *arguments, timeout_s=300))
    finally:
        release.kubectl("delete", "pod", "other", "--grace-period=1")


def ask(release: Release, *words: str) -> Any:
    """Run a command that is given nothing but the release's name."""
    where = ("--release", release.release, "-n", release.namespace, "--kubeconfig", str(release.cluster.kubeconfig))
    command = [sys.executable, "-m", "flobc.cli.main", *words, *where, "--json"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads(done.stdout)


def test_a_new_release_serves_only_those_who_have_its_secrets(release: Release, tmp_path: Path) -> None:
    release.install(tmp_path, OPEN_NETWORK, *WAIT)
    release.wait_for_blocks()
    assert list_open(release, list_addresses(release)) == []

    secrets = {name: release.read_secret(name) for name in SECRETS}
    assert "Succeeded" in release.test()
    assert ask(release, "verify")["chain"] == release.verify()["chain"]
    assert ask(release, "doctor")["problems"] == 0
    with release.forward("service/flobc-explorer", 80) as address:
        assert httpx.get(
            f"http://{address}/genesis", params={"token": secrets["explorer-password"]["password"]}
        ).is_success

    commands = subprocess.run(["ps", "-eww", "-o", "args"], capture_output=True, text=True, check=True).stdout
    logs = release.kubectl("logs", "--selector", "app.kubernetes.io/instance=flobc", "--tail=-1")
    assert not any(entries["password"] in commands + logs for entries in secrets.values() if "password" in entries)

    pods = {role: release.list_ready(role) for role in ("kafka", "redis", "ledger")}
    release.upgrade(tmp_path, OPEN_NETWORK, *WAIT)
    assert {name: release.read_secret(name) for name in SECRETS} == secrets
    assert {role: release.list_ready(role) for role in pods} == pods
    assert release.count_restarts() == 0


@pytest.mark.parametrize(
    ("release", "brokers", "ratios"), [("one", 1, ("3:2", "3:3")), ("three", 3, ("1:1", "1:1"))], indirect=["release"]
)
def test_an_upgrade_closes_the_previous_release_and_continues_its_chain(
    release: Release, brokers: int, ratios: tuple[str, str], previous_chart: Path, tmp_path: Path
) -> None:
    """With one broker, the same upgrade changes the ratio, which a Job approves at the servers without passwords."""
    values = OPEN_NETWORK | {"ratio": ratios[0], "kafka": {"bundled": {"replicas": brokers}}}
    addresses = list_addresses(release, brokers)
    release.chart = previous_chart
    release.defaults = {}
    release.install(tmp_path, values | {"image": {"tag": PREVIOUS_TAG}}, *WAIT)
    release.wait_for_blocks()
    assert list_open(release, addresses) == list(addresses)
    before = ask(release, "verify")

    release.chart = CHART
    changes = {"image": {"tag": __version__}, "rest": False, "ratio": ratios[1]}
    release.upgrade(tmp_path, changes, "--reset-then-reuse-values", *WAIT)
    release.wait_for_blocks()
    assert list_open(release, addresses) == []

    after = ask(release, "verify", "--head", before["head"])
    assert (after["chain"], ask(release, "status")["validators"]) == (before["chain"], int(ratios[1].partition(":")[2]))
    assert after["height"] > before["height"]
    assert "Succeeded" in release.test()
