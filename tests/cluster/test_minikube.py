"""The guide's commands for minikube.

``make e2e-minikube`` runs this file on minikube. The test node plays its part: it has minikube's label, its API's
port and the memory of its smallest default, and it enforces policies towards the node too.
"""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster.cluster import Cluster
from tests.support.cluster.node_files import NAME
from tests.support.cluster.release import PATIENCE_S, Release
from tests.support.cluster.shell import Shell, opening_shell

RELEASE_BYTES = (2816 - 256) << 20
"""What minikube's own programs leave of 3 GiB, without the request of Grafana, which cannot start on the test node."""
LABEL = "minikube.k8s.io/name"


def find_memory_limit() -> Path:
    """The file that limits all pods of the test node together, in either version of cgroups."""
    files = (Path("/sys/fs/cgroup/kubepods/memory.max"), Path("/sys/fs/cgroup/memory/kubepods/memory.limit_in_bytes"))
    return next(file for file in files if file.exists())


@pytest.fixture(scope="module")
def minikube(cluster: Cluster) -> Iterator[Cluster]:
    if cluster.node is None:
        if not cluster.kubectl("get", "nodes", "--selector", LABEL, "--output", "name"):
            pytest.skip("The cluster of KUBECONFIG is no minikube.")
        yield cluster
        return

    limit = find_memory_limit()
    before = limit.read_text()
    cluster.kubectl("label", "node", NAME, f"{LABEL}=flobc")
    try:
        limit.write_text(str(RELEASE_BYTES))
        yield cluster
    finally:
        limit.write_text(before)
        cluster.kubectl("label", "node", NAME, f"{LABEL}-")


@pytest.fixture(scope="class")
def shell(minikube: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    with opening_shell(minikube, tmp_path_factory.mktemp("bin")) as opened:
        opened.make("up")
        yield opened


class TestTheCommandsOfTheGuide:
    def test_make_up_reaches_block_100(self, shell: Shell) -> None:
        release = shell.release
        release.wait_until("block 100", lambda: release.read_height() >= 100)
        assert [len(release.list_ready(role)) for role in ("trainer", "validator", "prometheus")] == [2, 2, 1]
        assert release.verify()["height"] >= 100
        assert release.count_restarts() == 0

    def test_make_scale_changes_the_ratio(self, shell: Shell) -> None:
        release = shell.release
        shell.make("scale", "TRAINERS=3", "VALIDATORS=1")
        release.wait_until("a block of 3 trainers", lambda: len(release.list_trainers(release.read_height())) == 3)
        assert release.count_restarts() == 0

    def test_invalid_more_nodes_than_fit_are_refused_and_no_process_is_killed(self, shell: Shell) -> None:
        assert "exceeded quota: flobc-minikube" in shell.fail("scale", "TRAINERS=8")
        shell.make("scale", "TRAINERS=2", "VALIDATORS=2")  # its Jobs find room
        assert shell.release.count_restarts() == 0


def test_invalid_a_closed_port_of_the_api_is_named_within_a_minute(minikube: Cluster, tmp_path: Path) -> None:
    release = Release(minikube, "flobc-closed-port", "flobc")
    start_s = time.monotonic()
    try:
        with pytest.raises(RuntimeError, match=r"set networkPolicy\.kubernetesPorts"):
            release.install(tmp_path, {"networkPolicy": {"kubernetesPorts": [443]}}, f"--timeout={PATIENCE_S:.0f}s")
        print(f"\n  refused after {time.monotonic() - start_s:.0f} s", end="")
        assert len(release.list_objects("pods")) == 1, "the Job is not repeated"
    finally:
        minikube.delete_namespace(release.namespace)
