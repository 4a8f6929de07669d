"""A release under an assigned user id, with a quota and default-deny policies, operated only with ``--release``."""

import json
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.cluster.cluster import Cluster
from tests.support.cluster.release import PATIENCE_S, Release
from tests.support.cluster.restrictions import ASSIGNED_USER, CPU_LIMIT, USER, restrict

NAMESPACE = "flobc-restricted"
VALUES: dict[str, Any] = {
    "ratio": "2:1",
    "scaling": "external",
    **ASSIGNED_USER,
    **dict.fromkeys(("trainers", "validators", "ledgers", "explorer", "genesis"), CPU_LIMIT),
    "kafka": {"bundled": CPU_LIMIT, "keepUpdates": True},
    "redis": {"bundled": CPU_LIMIT},
}
PORTS = {
    "trainer": [9100],
    "validator": [7000, 9100],
    "ledger": [7000, 9100],
    "explorer": [8080, 9100],
    "kafka": [9092],
    "redis": [6379],
}


@pytest.fixture(scope="module")
def release(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Release]:
    folder = tmp_path_factory.mktemp("restricted")
    cluster.kubectl("create", "namespace", NAMESPACE)
    try:
        restrict(cluster, NAMESPACE, folder)
        installed = Release(cluster, NAMESPACE, "flobc")
        installed.install(folder, VALUES, f"--timeout={PATIENCE_S:.0f}s")
        installed.wait_for_blocks()
        yield installed
    finally:
        cluster.delete_namespace(NAMESPACE)


def build_command(release: Release, *words: str) -> list[str]:
    where = ("--release", release.release, "-n", NAMESPACE, "--kubeconfig", str(release.cluster.kubeconfig))
    return [sys.executable, "-m", "flobc.cli.main", *words, *where, "--json"]


def ask(release: Release, *words: str, code: int | None = 0) -> Any:
    done = subprocess.run(build_command(release, *words), capture_output=True, text=True, check=False)
    assert code in (None, done.returncode), done.stdout + done.stderr
    assert "Traceback" not in done.stderr
    return json.loads(done.stdout)


def list_problems(release: Release) -> dict[str, str]:
    findings = ask(release, "doctor", code=None)["findings"]
    return {each["check"]: each["message"] for each in findings if each["level"] == "problem"}


def test_the_release_trains_and_changes_its_ratio(release: Release) -> None:
    chain = ask(release, "status")["chain_id"]
    for trainers, validators in ((3, 2), (1, 1)):
        release.set_values(f"ratio={trainers}:{validators}")
        release.wait_until(
            f"a block of {trainers} trainers",
            lambda trainers=trainers: len(release.list_trainers(release.read_height())) == trainers,
        )
        status = ask(release, "status")
        assert (status["chain_id"], status["validators"]) == (chain, validators)
    assert release.count_restarts() == 0
    assert ask(release, "verify")["chain"] == chain
    assert "Succeeded" in release.test()


@pytest.mark.parametrize("role", PORTS)
def test_a_pod_has_the_assigned_user_and_listens_on_both_address_families(release: Release, role: str) -> None:
    release.wait_until(f"a ready {role}", lambda: bool(release.list_ready(role)))
    run = ("exec", next(iter(release.list_ready(role))), "--container", role, "--")
    assert int(release.kubectl(*run, "bash", "-c", "echo $EUID")) == USER
    for host in ("127.0.0.1", "::1"):
        for port in PORTS[role]:
            release.kubectl(*run, "bash", "-c", f"exec 3<>/dev/tcp/{host}/{port}")


def test_commands_read_the_chain(release: Release, tmp_path: Path) -> None:
    assert ask(release, "chain", "blocks", "--height", "2")["height"] == 2
    assert ask(release, "chain", "contribution")["contributions"]
    assert ask(release, "model", "export", "--out", str(tmp_path / "model"))["height"] >= 3
    assert ask(release, "chain", "report", "--out", str(tmp_path / "report"))["height"] >= 3
    archived = ask(release, "chain", "archive", "--out", str(tmp_path / "archive"))["height"]
    assert ask(release, "verify", str(tmp_path / "archive"))["height"] >= archived >= 3
    assert ask(release, "chain", "export", "--out", str(tmp_path / "chain.flobc.zip"))["height"] >= 3
    with subprocess.Popen(build_command(release, "explorer", "--port", "0"), stdout=subprocess.PIPE) as explorer:
        try:
            assert explorer.stdout is not None
            address = json.loads(explorer.stdout.readline())["address"]
            with urllib.request.urlopen(address) as page:
                assert b"FLoBC" in page.read()
        finally:
            explorer.kill()


def test_the_doctor_finds_a_quota_that_is_used_up_and_a_missing_kafka(release: Release) -> None:
    release.wait_until("a healthy release", lambda: not list_problems(release))
    checks = {each["check"] for each in ask(release, "doctor")["findings"] if each["level"] == "ok"}
    assert {"Kafka", "Redis", "progress", "heads", "active validators", "validator pods"} <= checks
    release.kubectl("patch", "resourcequota", "team", "--patch", '{"spec": {"hard": {"pods": "1"}}}')
    release.kill("flobc-kafka-0")
    release.wait_until("the reason", lambda: "exceeded quota" in list_problems(release).get("kafka pods", ""))
    assert "Kafka" in list_problems(release)
