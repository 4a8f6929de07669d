"""A release of the chart on a real cluster that tests may hurt, and see what becomes of its chain."""

import base64
import contextlib
import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from flobc.adapters.grpc import Timeouts, TlsSettings
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.errors import TransientError
from flobc.protocol.blocks import Block
from tests.support.cluster.cluster import VALUES_VARIABLE, Cluster
from tests.support.cluster.engine import ROOT

CHART = ROOT / "charts" / "flobc"
PATIENCE_S = 600.0
"""For what must happen; a busy machine is not a failing test."""
POLL_S = 1.0
"""Each look starts kubectl, which takes processor time from the pods."""
LIGHT_TASK = "synthetic:parameters=1000,training_ms=500"
"""For tests that are not about learning. It needs no torch, and leaves the processors to the pods that start."""
MOVING_BLOCKS = 3
"""This many more blocks show that the chain has not merely finished what was under way."""
_FORWARD = re.compile(r"Forwarding from 127\.0\.0\.1:(\d+)")
_PATIENCE = Timeouts(retry_s=2)


class Release:
    """``helm install NAME`` in a namespace; ``name`` is also what its objects' names begin with."""

    def __init__(self, cluster: Cluster, namespace: str, name: str, helm: str = "") -> None:
        self.cluster = cluster
        self.namespace = namespace
        self.release = name
        self.name = name if "flobc" in name else f"{name}-flobc"
        self.chart = CHART
        self.defaults: dict[str, Any] = {"rest": False}  # most tests expect further blocks at any time
        self._helm = helm
        self._ledger_host = ""
        self._tls_folder: TemporaryDirectory[str] | None = None
        self._in = ("--namespace", namespace)

    def install(self, folder: Path, values: dict[str, Any], *options: str) -> None:
        """Install and return when Helm does, which waits for nothing."""
        self._run_helm(folder, values, "install", "--create-namespace", *options)

    def upgrade(self, folder: Path, values: dict[str, Any], *options: str) -> None:
        self._run_helm(folder, values, "upgrade", *options)

    def render(self, folder: Path, values: dict[str, Any]) -> str:
        """``helm template``, without the pods of ``helm test``."""
        return self._run_helm(folder, values, "template", "--skip-tests")

    def set_values(self, *settings: str, timeout_s: float = PATIENCE_S) -> None:
        """``helm upgrade --reuse-values --set ...``. Raises RuntimeError with Helm's output if that fails."""
        options = ["--reuse-values", f"--timeout={timeout_s:.0f}s", *(f"--set={setting}" for setting in settings)]
        self.cluster.helm("upgrade", self.release, str(self.chart), *self._in, *options, program=self._helm)

    def read_revision(self) -> int:
        printed = self.cluster.helm("status", self.release, *self._in, "--output", "json", program=self._helm)
        return int(json.loads(printed)["version"])

    def read_arrivals(self) -> dict[int, float]:
        """When the ledger certified each block, in seconds since 1970, from its log."""
        printed = self.kubectl("logs", f"deployment/{self.name}-ledger", "--timestamps")
        return {
            int(match[2]): datetime.fromisoformat(match[1]).timestamp()
            for match in re.finditer(r"^(\S+) .*block (\d+) is certified", printed, re.MULTILINE)
        }

    def count_restarts(self) -> int:
        pods = self.list_objects("pods")
        return sum(status["restartCount"] for pod in pods for status in pod["status"].get("containerStatuses", ()))

    def rollback(self, revision: int) -> None:
        self.cluster.helm("rollback", self.release, str(revision), *self._in, program=self._helm)

    def test(self) -> str:
        """``helm test`` with the logs of its pods. Raises RuntimeError with them if it fails."""
        return self.cluster.helm("test", self.release, *self._in, "--logs", "--timeout", "5m", program=self._helm)

    def uninstall(self) -> str:
        self._ledger_host = ""
        self._tls_folder = None
        return self.cluster.helm("uninstall", self.release, *self._in, program=self._helm)

    def kubectl(self, *arguments: str, timeout_s: float = 120, check: bool = True) -> str:
        return self.cluster.kubectl(*self._in, *arguments, timeout_s=timeout_s, check=check)

    def list_objects(self, *kinds: str) -> list[dict[str, Any]]:
        """The release's objects of these kinds, by its label."""
        command = (",".join(kinds), *self._in, "--selector", f"app.kubernetes.io/instance={self.release}")
        actual: list[dict[str, Any]] = self.cluster.read(*command)["items"]
        return actual

    def read_secret(self, suffix: str) -> dict[str, str]:
        """The entries of the Secret NAME-SUFFIX; none if it does not exist."""
        printed = self.kubectl("get", "secret", f"{self.name}-{suffix}", "--ignore-not-found", "--output", "json")
        entries = json.loads(printed)["data"] if printed else {}
        return {key: base64.b64decode(value).decode() for key, value in entries.items()}

    def find_tls(self) -> TlsSettings | None:
        """A copy of the release's generated certificate, once it has one."""
        if self._tls_folder is None:
            if not (files := self.read_secret("grpc-certificate")):
                return None
            self._tls_folder = TemporaryDirectory()
            for name, text in files.items():
                Path(self._tls_folder.name, name).write_text(text)
        return TlsSettings.from_folder(Path(self._tls_folder.name), f"{self.name}-ledger.{self.namespace}.svc")

    def build_tls_variables(self) -> dict[str, str]:
        """The variables with which a command is let in at the address of ``reach_ledger``."""
        tls = self.find_tls()
        if tls is None:
            return {}
        values = {"CA": tls.ca, "CERTIFICATE": tls.certificate, "KEY": tls.key, "SERVER_NAME": tls.server_name}
        return {f"FLOBC_GRPC_{name}": str(value) for name, value in values.items()}

    def list_ready(self, role: str) -> dict[str, str]:
        """The role's pods that are ready and not about to end, by name, with their numbers."""
        return {
            pod["metadata"]["name"]: pod["metadata"]["uid"]
            for pod in self.list_objects("pods")
            if pod["metadata"]["labels"].get("app.kubernetes.io/component") == role
            and "deletionTimestamp" not in pod["metadata"]
            and any(c["type"] == "Ready" and c["status"] == "True" for c in pod["status"].get("conditions", ()))
        }

    def get_replicas(self, role: str) -> int:
        actual: int = self.cluster.read(f"statefulset/{self.name}-{role}", *self._in)["spec"]["replicas"]
        return actual

    def scale_trainers(self, count: int) -> None:
        """Change the number through the API alone, as an operator or an autoscaler does."""
        self.scale("trainer", count)

    def scale(self, role: str, count: int) -> None:
        """Change a role's number through the API alone."""
        self.kubectl("scale", f"statefulset/{self.name}-{role}", f"--replicas={count}")

    def kill(self, pod: str) -> None:
        """End a pod at once, with no time to say good-bye."""
        self.kubectl("delete", "pod", pod, "--grace-period=0", "--force", "--wait=false")

    def wait_until(self, what: str, is_so: Callable[[], bool], timeout_s: float = PATIENCE_S) -> float:
        """Wait for a condition and return how long it took in seconds; fails with what the cluster says of itself."""
        start_s = time.monotonic()
        while not is_so():
            if time.monotonic() - start_s > timeout_s:
                pytest.fail(f"{what}: not after {timeout_s:.0f} s\n{self.describe()}")
            time.sleep(POLL_S)
        return time.monotonic() - start_s

    def wait_for_pods(self, role: str, count: int) -> float:
        return self.wait_until(f"{count} {role} pods ready", lambda: len(self.list_ready(role)) == count)

    def wait_for_blocks(self, count: int = MOVING_BLOCKS, timeout_s: float = PATIENCE_S) -> float:
        """Wait for this many more blocks, and return how long it took in seconds."""
        height = max(self.read_height(), 0)
        return self.wait_until(f"block {height + count}", lambda: self.read_height() >= height + count, timeout_s)

    def read_height(self) -> int:
        """The height at the release's ledgers, or -1 while none answers."""
        try:
            head = self.ask(LedgerClient.get_head)
        except TransientError, RuntimeError:
            return -1
        return 0 if head is None else head.height

    def list_trainers(self, height: int) -> set[bytes]:
        """The trainers whose updates a block decided."""
        block: Block | None = self.ask(lambda client: client.get_block(height))
        return set() if block is None else {header.trainer for header in block.body.headers}

    def ask(self, question: Callable[[LedgerClient], Any]) -> Any:
        """Ask one ledger. Raises TransientError or RuntimeError when none answers."""
        with (
            self.reach_ledger() as address,
            contextlib.closing(LedgerClient((address,), self.find_tls(), _PATIENCE)) as client,
        ):
            return question(client)

    @contextmanager
    def reach_ledger(self) -> Iterator[str]:
        """A ledger's address on this machine. Raises RuntimeError when no ledger's pod runs."""
        if self.cluster.node is not None:  # its Services are reachable from here, and a forwarded port is slow
            if not self._ledger_host:
                self._ledger_host = self.cluster.read(f"service/{self.name}-ledger", *self._in)["spec"]["clusterIP"]
            yield f"{self._ledger_host}:7000"
            return
        with self.forward(f"service/{self.name}-ledger", 7000) as address:
            yield address

    @contextmanager
    def forward(self, target: str, port: int) -> Iterator[str]:
        """``kubectl port-forward`` from a free port, whose address it yields. Raises RuntimeError."""
        command = [*self.cluster.build_kubectl(), *self._in, "port-forward", target, f":{port}"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
            try:
                assert process.stdout is not None
                match = _FORWARD.search(process.stdout.readline())
                if match is None:
                    raise RuntimeError(f"no pod of {target} can be asked")
                yield f"127.0.0.1:{match[1]}"
            finally:
                process.kill()

    def verify(self, *options: str) -> dict[str, Any]:
        """What ``flobc verify`` says of the chain; a chain that does not hold is a failed test."""
        with self.reach_ledger() as address:
            command = [sys.executable, "-m", "flobc.cli.main", "verify", address, *options, "--json"]
            environment = os.environ | self.build_tls_variables()
            run = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
        assert run.returncode == 0, run.stderr
        report: dict[str, Any] = json.loads(run.stdout)
        return report

    def verify_in_full(self, kafka: str) -> dict[str, Any]:
        """What ``flobc verify --full`` says of an archive with all updates of Kafka's log (``kafka.keepUpdates``)."""
        flobc = ("exec", f"{self.name}-validator-0", "--container", "validator", "--", "flobc")  # only it can decrypt
        servers = (f"{self.name}-ledger.{self.namespace}.svc:7000", "--kafka", kafka, "--genesis", "/data/genesis")
        self.kubectl(*flobc, "chain", "archive", *servers, "--payloads", "--out", "/data/all", timeout_s=PATIENCE_S)
        options = ("--full", "--secrets", "/data/secrets", "--json")
        report: dict[str, Any] = json.loads(self.kubectl(*flobc, "verify", "/data/all", *options, timeout_s=PATIENCE_S))
        return report

    def describe(self) -> str:
        """Pods, the newest events, and the end of the log of each pod that is not ready."""
        printed = [self.kubectl("get", "pods", "--output", "wide", check=False)]
        printed.append(self.kubectl("get", "events", "--sort-by=.lastTimestamp", check=False)[-4000:])
        for pod in self.list_objects("pods"):
            name = pod["metadata"]["name"]
            printed.append(f"--- {name}\n{self.kubectl('logs', name, '--all-containers', '--tail=8', check=False)}")
        return "\n".join(printed)

    def _run_helm(self, folder: Path, values: dict[str, Any], verb: str, *options: str) -> str:
        file = folder / f"{self.release}.json"  # JSON is YAML too
        file.write_text(json.dumps(self.defaults | values))
        given = os.environ.get(VALUES_VARIABLE)
        files = [item for path in (given, file) if path for item in ("--values", str(path))]
        command = [verb, self.release, str(self.chart), *self._in, *files, *options]
        return self.cluster.helm(*command, program=self._helm)
