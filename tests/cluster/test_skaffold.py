"""The commands at the top of skaffold.yaml, with the real skaffold in a copy of the repository."""

import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml

from tests.support.cluster.cluster import Cluster
from tests.support.cluster.engine import ROOT, find_engine, provide_torch
from tests.support.cluster.node import REGISTRY
from tests.support.cluster.release import PATIENCE_S, Release

pytestmark = pytest.mark.skipif(shutil.which("skaffold") is None, reason="There is no skaffold on the PATH.")

RUN, VERIFY, DEV = re.findall(r"(?m)^#   (skaffold .*)$", (ROOT / "skaffold.yaml").read_text())
ROLES = ("ledger", "explorer", "validator", "trainer")
BUILD_S = 3 * PATIENCE_S


@dataclass(frozen=True)
class Checkout:
    """A copy of the repository, and a shell's environment in it."""

    folder: Path
    environment: dict[str, str]
    release: Release

    @property
    def log(self) -> Path:
        return self.folder.with_suffix(".log")

    def start(self, line: str) -> subprocess.Popen[bytes]:
        with self.log.open("w") as log:
            command = ["bash", "-o", "pipefail", "-c", line]
            return subprocess.Popen(command, cwd=self.folder, env=self.environment, stdout=log, stderr=log)

    def run(self, line: str) -> str:
        code = self.start(line).wait(BUILD_S)
        assert code == 0, f"{self.log.read_text()[-4000:]}\n{self.release.describe()}"
        return self.log.read_text()


def copy_repository(folder: Path, build_arguments: dict[str, str]) -> None:
    listed = subprocess.run(["git", "ls-files", "-z"], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    for name in filter(None, listed.split("\0")):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, folder / name, follow_symlinks=False)
    if build_arguments:
        config = yaml.safe_load((folder / "skaffold.yaml").read_text())
        for artifact in config["build"]["artifacts"]:
            artifact["docker"] |= {"network": "host", "buildArgs": build_arguments}
        (folder / "skaffold.yaml").write_text(yaml.safe_dump(config))


@pytest.fixture
def checkout(cluster: Cluster, tmp_path: Path) -> Iterator[Checkout]:
    if cluster.kubectl("get", "namespace", "flobc", "--ignore-not-found"):
        pytest.fail("This test would delete the namespace flobc, which exists; use another cluster.")
    engine = find_engine()
    assert engine is not None, "skaffold needs a Docker engine."
    # skaffold keeps its state in this test's folder, and does not contact its makers.
    (tmp_path / "config").write_text("global: {collect-metrics: false, update-check: false}")
    settings = {"SKAFFOLD_CONFIG": f"{tmp_path}/config", "SKAFFOLD_CACHE_FILE": f"{tmp_path}/cache"}
    if cluster.node is not None:
        settings |= {"SKAFFOLD_DEFAULT_REPO": REGISTRY, "SKAFFOLD_PROFILE": "kind"}
    environment = engine.environment | cluster.build_environment(tmp_path, docker=engine.client) | settings
    try:
        with provide_torch() as build_arguments:
            copy_repository(tmp_path / "checkout", build_arguments)
            yield Checkout(tmp_path / "checkout", environment, Release(cluster, "flobc", "flobc"))
    finally:
        engine.stop()
        cluster.delete_namespace("flobc")
        cluster.kubectl("wait", "--for=delete", "namespace/flobc", "--timeout=10m", timeout_s=PATIENCE_S)


def test_run_installs_a_chain_that_verify_accepts(checkout: Checkout) -> None:
    checkout.run(RUN)
    checkout.release.wait_for_blocks()
    assert checkout.release.verify()["chain"][:8] in checkout.run(VERIFY)


def test_dev_runs_each_change_in_the_same_pods_and_uninstalls_at_the_end(checkout: Checkout) -> None:
    release = checkout.release
    source = checkout.folder / "flobc" / "version.py"  # every service imports it
    original = source.read_text()
    dev = checkout.start(f"exec {DEV}")

    def wait_for_output(text: str, count: int, timeout_s: float = PATIENCE_S) -> None:
        def has_ended_or_said() -> bool:
            return dev.poll() is not None or checkout.log.read_text().count(text) >= count

        release.wait_until(f"skaffold says {text!r}", has_ended_or_said, timeout_s)
        assert dev.poll() is None, checkout.log.read_text()[-4000:]

    def list_services() -> dict[str, str]:
        named = [pod["metadata"] for pod in release.list_objects("pods")]
        return {pod["name"]: pod["uid"] for pod in named if pod["labels"]["app.kubernetes.io/component"] in ROLES}

    def have_all_logged(text: str) -> bool:
        return all(text in release.kubectl("logs", pod) for pod in pods)

    try:
        wait_for_output("Watching for changes", 1, BUILD_S)
        release.wait_for_blocks()
        pods = list_services()
        # The first change crashes every service, and the second one repairs them.
        for number, statement in enumerate(("raise SystemExit('change 1')", "print('change 2')"), start=1):
            source.write_text(f"{original}{statement}\n")
            wait_for_output("Watching for changes", number + 1)
            release.wait_until(f"change {number} runs", lambda number=number: have_all_logged(f"change {number}"))
        release.wait_for_pods("ledger", 1)
        release.wait_for_blocks()
        assert list_services() == pods
    finally:
        dev.send_signal(signal.SIGINT)
        dev.wait(PATIENCE_S)
    assert not release.list_objects("statefulsets", "deployments")
