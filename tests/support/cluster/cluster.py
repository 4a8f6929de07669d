"""The Kubernetes that tests run on: the one of KUBECONFIG, else one node started here, with FLoBC's images in it.

Usage: python -m tests.support.cluster.cluster        (starts the node, updates its images, prints its kubeconfig)
"""

import json
import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support.cluster.binaries import find_binaries
from tests.support.cluster.engine import Engine, build_images, find_engine
from tests.support.cluster.node import REGISTRY, Node

VALUES_VARIABLE = "FLOBC_TEST_VALUES"
"""Names a values file for every release, such as one that says where the images are; for a cluster of one's own."""

REGISTRY_VARIABLE = "FLOBC_TEST_REGISTRY"
"""Names a registry to which tests push the images of tasks; for a cluster of one's own."""

KEEP_VARIABLE = "FLOBC_TEST_KEEP"
"""When set, the node that the tests started is left running."""


@dataclass(frozen=True)
class Cluster:
    """How to speak with a cluster, and with which Helm; ``node`` is the one that was started here, if it was."""

    kubeconfig: Path
    helms: dict[str, str]
    node: Node | None = None

    def kubectl(self, *arguments: str, timeout_s: float = 120, check: bool = True) -> str:
        """Run kubectl and return what it prints. Raises RuntimeError with its output if it fails."""
        return _run([*self.build_kubectl(), *arguments], timeout_s, check)

    def build_kubectl(self) -> list[str]:
        return ["kubectl", "--kubeconfig", str(self.kubeconfig)]

    def build_environment(self, folder: Path, **programs: str) -> dict[str, str]:
        """The environment of a user's shell for this cluster. ``folder`` gets links to Helm and ``programs``."""
        for name, path in {"helm": self.helms[max(self.helms)], **programs}.items():
            (folder / name).symlink_to(path)
        # Otherwise a make in a test would inherit the ARGS of the make that runs the tests. With MAKELEVEL, it
        # would also end its output with "Leaving directory".
        own = {name: value for name, value in os.environ.items() if name not in ("MAKEFLAGS", "MAKELEVEL", "ARGS")}
        return own | {"KUBECONFIG": str(self.kubeconfig), "PATH": f"{folder}{os.pathsep}{os.environ['PATH']}"}

    def read(self, *arguments: str) -> dict[str, Any]:
        """What ``kubectl get`` finds."""
        actual: dict[str, Any] = json.loads(self.kubectl("get", *arguments, "--output", "json"))
        return actual

    def delete_namespace(self, name: str) -> None:
        """Delete a namespace, and return when its pods have ended. The rest takes long, and hinders no other test."""
        self.kubectl("delete", "namespace", name, "--ignore-not-found", "--wait=false")
        self.kubectl("delete", "pods", "--all", "--namespace", name, "--grace-period=1", timeout_s=600)

    def helm(self, *arguments: str, program: str = "", timeout_s: float = 600, check: bool = True) -> str:
        """Run Helm, the newest unless another is named, and return what it prints. Raises RuntimeError."""
        client = self.helms[program or max(self.helms)]
        return _run([client, "--kubeconfig", str(self.kubeconfig), *arguments], timeout_s, check)


def find_obstacle() -> str:
    """Why there is no cluster for tests on this machine; empty when there is one."""
    if os.environ.get("KUBECONFIG"):
        absent = [name for name in ("kubectl", "helm") if shutil.which(name) is None]
        return f"{' and '.join(absent)} missing on the PATH" if absent else ""
    if os.geteuid() != 0:
        return "no KUBECONFIG is set, and starting a node needs root"
    absent = [*Node().find_missing(), *(name for name in ("docker",) if shutil.which(name) is None)]
    absent += [] if find_binaries().helms else ["helm"]
    if absent:
        return f"no KUBECONFIG is set, and for a node {', '.join(absent)} missing (docs/development/test-cluster.md)"
    return ""


def start_cluster() -> Cluster:
    """The cluster, ready for releases. What was started for it ends with ``stop_cluster``."""
    given = os.environ.get("KUBECONFIG")
    if given:
        return Cluster(Path(given), {"helm": str(shutil.which("helm"))})
    node = Node()
    engine = find_engine()
    if engine is None:
        raise RuntimeError("No Docker engine answers here and none can be started; set DOCKER_HOST.")
    images = build_images(engine)
    node.start()
    load_images(engine, node, images)
    engine.stop()  # its memory is worth more to the pods
    return Cluster(node.kubeconfig, find_binaries().helms, node)


def stop_cluster(cluster: Cluster) -> None:
    """End the node if it was started here and nobody wants it kept."""
    if cluster.node is not None and not os.environ.get(KEEP_VARIABLE):
        cluster.node.stop()


def load_images(engine: Engine, node: Node, images: list[str]) -> None:
    """Copy images into the node under their own names. Its registry transfers only the layers that changed."""
    for image in images:
        pushed = f"{REGISTRY}/{image}"
        engine.run("tag", image, pushed)
        engine.run("push", "--quiet", pushed)
        node.pull(pushed, f"docker.io/{image}" if "/" in image else f"docker.io/library/{image}")


def _run(command: list[str], timeout_s: float, check: bool) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=timeout_s, check=False)
    if check and done.returncode:
        raise RuntimeError(
            f"{' '.join(command)} failed with {done.returncode}: {done.stderr[-3000:]}{done.stdout[-500:]}"
        )
    return done.stdout


if __name__ == "__main__":
    if obstacle := find_obstacle():
        sys.exit(f"A cluster cannot be started here: {obstacle}.")
    print(start_cluster().kubeconfig)
