"""A real Kubernetes of one node on this machine, from plain programs, for tests; needs root and Debian's packages.

Usage: python -m tests.support.cluster.node up|down|load ARCHIVE...

The packages are etcd-server containerd runc containernetworking-plugins iptables conntrack iproute2 gcc openssl
docker-registry; the Kubernetes programs come from ``binaries.py``.
"""

import hashlib
import json
import shutil
import ssl
import subprocess
import sys
import tarfile
import tempfile
import urllib.request
from pathlib import Path
from typing import IO

import grpc

from flobc.adapters.detached_processes import DetachedProcess
from tests.support.cluster.binaries import KUBERNETES_PROGRAMS, Binaries, find_binaries
from tests.support.cluster.node_files import ADDRESS, API_PORT, NAME, PAUSE_IMAGE, PODS, SERVICES, write_files
from tests.support.cluster.policies import CHAINS, JUMPS, apply_table, build_table

STATE = Path("/var/tmp/flobc-kubernetes")
PROGRAMS = ("etcd", "containerd", "runc", "iptables", "conntrack", "ip", "gcc", "openssl", "kubectl", "docker-registry")
REGISTRY = "localhost:15000"
"""The node's image registry. Docker and containerd speak plain HTTP with ``localhost``."""
_START_S = 180
_STOP_S = 30
_ETCD = "http://127.0.0.1:12379"
_ETCD_PEER = "http://127.0.0.1:12380"
_STARTED = ("etcd", "apiserver", "controllers", "scheduler", "containerd", "kubelet", "proxy", "names", "storage")
# Pods reach nothing beyond this machine. Otherwise, packets for a Service that the node does not know yet would leave
# it, and if another host answered, the connection would stay with that host.
# The second rule is for the tests themselves, which connect to Services while kube-proxy replaces its rules.
_FIREWALL = (
    ("mangle", "FORWARD", "-s", PODS, "!", "-d", PODS, "-j", "DROP"),
    ("filter", "OUTPUT", "-d", SERVICES, "-j", "REJECT"),
)


class Node:
    """The node and its control plane. It outlives the process that starts it."""

    def __init__(self, root: Path = STATE, binaries: Binaries | None = None) -> None:
        self.root = root
        self.binaries = binaries or find_binaries()

    @property
    def kubeconfig(self) -> Path:
        return self.root / "admin.kubeconfig"

    @property
    def containerd(self) -> list[str]:
        """The command that speaks with the node's containerd."""
        return ["ctr", "--address", str(self.root / "run" / "containerd.sock"), "--namespace", "k8s.io"]

    def find_missing(self) -> list[str]:
        """Return the names of the programs that a node needs and that are not installed."""
        built = [name for name in self.binaries.missing if name in KUBERNETES_PROGRAMS]
        return [*built, *(name for name in PROGRAMS if shutil.which(name) is None)]

    def start(self) -> None:
        """Start each part that is not running yet, and wait until the node is ready for pods."""
        write_files(self.root)
        self._add_network()

        self._start_registry()
        self._start_control_plane()

        self._start("containerd", "containerd", "-c", f"{self.root}/containerd.toml")
        self._get("containerd").wait_until(self._serves_pods, _START_S)
        self._load_pause_image()

        self._start_node()
        self._get("kubelet").wait_until(self._is_ready, _START_S)

        for name, module in (("names", "dns"), ("storage", "storage"), ("policies", "policies")):
            arguments = [f"tests.support.cluster.{module}", str(self.kubeconfig), str(self.root)]
            self._start(name, sys.executable, "-m", *arguments)

    def stop(self) -> None:
        """End everything that belongs to the node, pods first. Images stay for the next time."""
        everything = ["deploy,sts,ds,job,pod", "--all", "--all-namespaces", "--grace-period=1", "--timeout=60s"]
        _succeeds([*self._kubectl(), "delete", *everything], 90)

        for name in ("registry", "policies", "storage", "names", "proxy", "kubelet"):
            self._get(name).stop(_STOP_S)
        proxy = self.binaries.folder / "kube-proxy"
        if proxy.exists():
            _succeeds([str(proxy), f"--config={self.root}/proxy.yaml", "--cleanup"], 60)

        # Containers outlive containerd, so they must end first.
        listed = subprocess.run([*self.containerd, "tasks", "ls", "-q"], capture_output=True, text=True, check=False)
        for task in listed.stdout.split():
            _succeeds([*self.containerd, "tasks", "kill", "--signal", "SIGKILL", task])
        for name in reversed(_STARTED):
            self._get(name).stop(_STOP_S)

        mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()]
        for path in sorted((path for path in mounts if path.startswith(f"{self.root}/")), reverse=True):
            _succeeds(["umount", "--lazy", path])
        self._remove_network()

        self.kubeconfig.unlink(missing_ok=True)  # its address is no longer this machine's
        for folder in ("etcd", "kubelet", "volumes"):
            shutil.rmtree(self.root / folder, ignore_errors=True)

    def load(self, archive: IO[bytes] | None) -> None:
        """Make the images of an archive (``docker save``) known to the node."""
        subprocess.run([*self.containerd, "images", "import", "-"], stdin=archive, check=True, capture_output=True)

    def pull(self, image: str, name: str) -> None:
        """Fetch an image from the node's registry, and give it a second name."""
        for command in (["pull", "--plain-http", image], ["tag", "--force", image, name]):
            done = subprocess.run([*self.containerd, "images", *command], capture_output=True, text=True, check=False)
            if done.returncode:
                raise RuntimeError(f"ctr images {' '.join(command)} failed: {done.stderr[-2000:]}")

    def list_images(self) -> list[str]:
        held = subprocess.run([*self.containerd, "images", "ls", "-q"], capture_output=True, text=True, check=True)
        return held.stdout.split()

    def _kubectl(self) -> list[str]:
        return ["kubectl", "--kubeconfig", str(self.kubeconfig)]

    def _get(self, name: str) -> DetachedProcess:
        return DetachedProcess(name, self.root / "run" / f"{name}.pid", self.root / "log" / f"{name}.log")

    def _start(self, name: str, program: str, *arguments: str) -> None:
        process = self._get(name)
        if process.pid is None:
            built = self.binaries.folder / program
            process.start([str(built) if built.exists() else program, *arguments])

    def _add_network(self) -> None:
        listed = subprocess.run(["ip", "addr", "show", "dev", "lo"], capture_output=True, text=True, check=True).stdout
        if f"{ADDRESS}/32" not in listed:
            subprocess.run(["ip", "addr", "add", f"{ADDRESS}/32", "dev", "lo"], check=True)

        if self._get("policies").pid is None:
            apply_table(build_table([]))
        for table, *rule in (*_FIREWALL, *JUMPS):
            if not _succeeds(["iptables", "-t", table, "-C", *rule]):
                subprocess.run(["iptables", "-t", table, "-I", *rule], check=True)

    def _remove_network(self) -> None:
        for table, *rule in (*_FIREWALL, *JUMPS):
            _succeeds(["iptables", "-t", table, "-D", *rule])
        for chain in CHAINS.values():
            for action in ("--flush", "--delete-chain"):
                _succeeds(["iptables", "-t", "mangle", action, chain])

        _succeeds(["ip", "link", "delete", "flobc-pods"])
        _succeeds(["ip", "addr", "delete", f"{ADDRESS}/32", "dev", "lo"])

    def _start_registry(self) -> None:
        storage = {"filesystem": {"rootdirectory": str(self.root / "registry")}}
        settings = {"version": "0.1", "storage": storage, "http": {"addr": REGISTRY}}
        (self.root / "registry.yaml").write_text(json.dumps(settings))
        self._start("registry", "docker-registry", "serve", str(self.root / "registry.yaml"))

    def _start_control_plane(self) -> None:
        pki = self.root / "pki"
        serving = [f"--listen-client-urls={_ETCD}", f"--advertise-client-urls={_ETCD}"]
        peers = [f"--listen-peer-urls={_ETCD_PEER}", f"--initial-advertise-peer-urls={_ETCD_PEER}"]
        peers.append(f"--initial-cluster=default={_ETCD_PEER}")
        self._start("etcd", "etcd", "--unsafe-no-fsync", f"--data-dir={self.root}/etcd", *serving, *peers)

        self._start(
            "apiserver",
            "kube-apiserver",
            f"--etcd-servers={_ETCD}",
            f"--bind-address={ADDRESS}",
            f"--advertise-address={ADDRESS}",
            f"--secure-port={API_PORT}",
            f"--tls-cert-file={pki}/apiserver.crt",
            f"--tls-private-key-file={pki}/apiserver.key",
            f"--client-ca-file={pki}/ca.crt",
            f"--token-auth-file={pki}/tokens.csv",
            "--authorization-mode=Node,RBAC",
            f"--service-cluster-ip-range={SERVICES}",
            "--allow-privileged=true",
            "--kubelet-preferred-address-types=InternalIP",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-key-file={pki}/sa.pub",
            f"--service-account-signing-key-file={pki}/sa.key",
            f"--kubelet-client-certificate={pki}/apiserver.crt",
            f"--kubelet-client-key={pki}/apiserver.key",
            f"--kubelet-certificate-authority={pki}/ca.crt",
        )
        self._get("apiserver").wait_until(self._answers, _START_S)

        alone = ["--bind-address=127.0.0.1", "--leader-elect=false"]
        signing = [f"--service-account-private-key-file={pki}/sa.key", f"--root-ca-file={pki}/ca.crt"]
        settings = [f"--kubeconfig={self.root}/controllers.kubeconfig", "--use-service-account-credentials=true"]
        self._start("controllers", "kube-controller-manager", *settings, *alone, *signing)
        self._start("scheduler", "kube-scheduler", f"--kubeconfig={self.root}/scheduler.kubeconfig", *alone)

    def _start_node(self) -> None:
        self._start(
            "kubelet",
            "kubelet",
            f"--kubeconfig={self.root}/kubelet.kubeconfig",
            f"--config={self.root}/kubelet.yaml",
            f"--root-dir={self.root}/kubelet",
            f"--cert-dir={self.root}/kubelet/pki",
            f"--hostname-override={NAME}",
            f"--node-ip={ADDRESS}",
        )
        self._start("proxy", "kube-proxy", f"--config={self.root}/proxy.yaml")

    def _answers(self) -> bool:
        request = urllib.request.Request(
            f"https://{ADDRESS}:{API_PORT}/readyz", headers={"Authorization": "Bearer admin-token"}
        )
        tls = ssl.create_default_context(cafile=str(self.root / "pki" / "ca.crt"))
        try:
            with urllib.request.urlopen(request, timeout=2, context=tls) as answer:
                return bool(answer.status == 200)
        except OSError:
            return False

    def _serves_pods(self) -> bool:
        """Whether containerd answers the kubelet, which ends at once if it does not.

        containerd answers ``ctr`` some seconds earlier.
        """
        with grpc.insecure_channel(f"unix://{self.root}/run/containerd.sock") as channel:
            try:
                channel.unary_unary("/runtime.v1.RuntimeService/Version")(b"", timeout=5)
            except grpc.RpcError:
                return False
        return True

    def _is_ready(self) -> bool:
        path = 'jsonpath={.status.conditions[?(@.type=="Ready")].status}'
        command = [*self._kubectl(), "get", "node", NAME, "--output", path]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout == "True"

    def _load_pause_image(self) -> None:
        """The process that holds a pod's network open, made here: a loop that waits and reaps."""
        if PAUSE_IMAGE in self.list_images():
            return
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            (folder / "pause.c").write_text(_PAUSE)
            compiling = ["gcc", "-static", "-Os", "-s", "-o", f"{folder}/pause", f"{folder}/pause.c"]
            subprocess.run(compiling, check=True)

            with tarfile.open(folder / "layer.tar", "w") as layer:
                layer.add(folder / "pause", "pause")
            digest = hashlib.sha256((folder / "layer.tar").read_bytes()).hexdigest()
            config = {
                "architecture": "amd64",
                "os": "linux",
                "config": {"Entrypoint": ["/pause"]},
                "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
            }
            manifest = [{"Config": "config.json", "RepoTags": [PAUSE_IMAGE], "Layers": ["layer.tar"]}]
            (folder / "config.json").write_text(json.dumps(config))
            (folder / "manifest.json").write_text(json.dumps(manifest))

            with tarfile.open(folder / "image.tar", "w") as image:
                for part in ("manifest.json", "config.json", "layer.tar"):
                    image.add(folder / part, part)
            with (folder / "image.tar").open("rb") as archive:
                self.load(archive)


_PAUSE = """\
#include <signal.h>
#include <sys/wait.h>
#include <unistd.h>
static void end(int number) { _exit(0); }
static void reap(int number) { while (waitpid(-1, 0, WNOHANG) > 0); }
int main(void) { signal(SIGTERM, end); signal(SIGINT, end); signal(SIGCHLD, reap); for (;;) pause(); }
"""


def _succeeds(command: list[str], timeout_s: float = 20) -> bool:
    try:
        return subprocess.run(command, capture_output=True, check=False, timeout=timeout_s).returncode == 0
    except OSError, subprocess.TimeoutExpired:
        return False


def main(arguments: list[str]) -> int:
    """Run the command, and return the exit code."""
    node = Node()

    match arguments:
        case ["up"]:
            if missing := ", ".join(node.find_missing()):
                message = f"A node cannot be started here: {missing} missing; see docs/development/test-cluster.md."
                print(message, file=sys.stderr)
                return 2
            node.start()
            print(node.kubeconfig)
        case ["down"]:
            node.stop()
        case ["load", *archives]:
            for name in archives:
                with Path(name).open("rb") as archive:
                    node.load(archive)
        case _:
            print(__doc__, file=sys.stderr)
            return 2
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
