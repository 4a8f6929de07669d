"""A user's shell in the repository, for the make targets that install the release ``flobc``."""

import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from tests.support.cluster.cluster import Cluster
from tests.support.cluster.engine import ROOT
from tests.support.cluster.release import PATIENCE_S, Release


@dataclass
class Shell:
    """``pages`` has the port of each Service whose pages ``make up`` has named.

    ``token`` is the password in the link to the explorer that it has printed.
    """

    release: Release
    environment: dict[str, str]
    pages: dict[str, int] = field(default_factory=dict)
    token: str = ""

    def make(self, *words: str) -> str:
        done = self._run(*words)
        assert done.returncode == 0, f"{done.stdout}{done.stderr}\n{self.release.describe()}"
        return done.stdout

    def fail(self, *words: str) -> str:
        """Return the message of a target that must fail."""
        done = self._run(*words)
        assert done.returncode != 0, done.stdout
        return done.stderr

    def make_up(self, *options: str) -> None:
        # A full verification needs all updates, and the tests expect further blocks at any time.
        printed = self.make("up", f"ARGS=--set kafka.keepUpdates=true,rest=false {' '.join(options)}")
        self.pages = {name: int(port) for name, port in re.findall(r"port-forward (\S+) (?:\d+:)?(\d+)", printed)}
        self.token = re.findall(r"/\?token=(\w+)", printed)[0]

    def _run(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = ["make", *words, f"VENV={sys.prefix}"]
        return subprocess.run(command, cwd=ROOT, env=self.environment, capture_output=True, text=True, check=False)


@contextmanager
def opening_shell(cluster: Cluster, programs: Path) -> Iterator[Shell]:
    """Yield a shell with Helm in the empty folder ``programs``, and delete the namespace afterwards."""
    if cluster.kubectl("get", "namespace", "flobc", "--ignore-not-found"):
        pytest.fail("This test would delete the namespace flobc, which exists; use another cluster.")
    try:
        yield Shell(Release(cluster, "flobc", "flobc"), cluster.build_environment(programs))
    finally:
        cluster.delete_namespace("flobc")
        cluster.kubectl("wait", "--for=delete", "namespace/flobc", "--timeout=10m", timeout_s=PATIENCE_S)
