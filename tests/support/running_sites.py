"""Real sites: processes of ``flobc site run`` in separate directories, and the commands that talk to them."""

import json
import os
import pty
import random
import shlex
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from flobc.adapters.detached_processes import DetachedProcess
from flobc.studies.site.overview import Overview, StudyView
from flobc_site.sandbox import find_sandbox_problem
from tests.support.costs import count_system
from tests.support.programs import find_program
from tests.support.warm_python import warm_up

ROOT = Path(__file__).resolve().parents[2]
PATIENCE_S = 900
"""Four sites start two studies in a minute on an idle machine with two cores."""
_PORTS = (12_000, 20_000)
"""Below the ports that nodes choose for themselves."""


def require_programs() -> None:
    """Skip the test on a machine that cannot run a site with a sandbox."""
    find_program("redis-server")
    find_program("bwrap")
    if problem := find_sandbox_problem():
        pytest.skip(problem)


def find_free_ports(count: int) -> int:
    """Return the first of this many consecutive free ports."""
    while True:
        first = random.SystemRandom().randrange(*_PORTS)
        with suppress(OSError), ExitStack() as probes:
            for port in range(first, first + count):
                probes.enter_context(socket.socket()).bind(("127.0.0.1", port))
            return first


class RunningSites:
    """The sites in the directories of ``folder``, which is also the working directory of all commands."""

    def __init__(self, folder: Path) -> None:
        count_system()
        self.folder = folder
        self.is_warm = True
        """Whether commands skip their imports. Sites never do."""
        self.processes: dict[str, DetachedProcess] = {}
        self._commands: dict[str, tuple[str, Mapping[str, str]]] = {}
        first = {"PATH": Path(sys.executable).parent, "PYTHONPATH": ROOT}
        self._environment = {
            name: os.pathsep.join(filter(None, [str(path), os.environ.get(name)])) for name, path in first.items()
        }

    def run(self, command: str, answer: str = "", code: int = 0) -> str:
        """Execute a command in a terminal, type the ``answer``, and return all that it prints."""
        keyboard, terminal = pty.openpty()
        try:
            os.write(keyboard, f"{answer}\n".encode())
            done = subprocess.run(
                warm_up(command) if self.is_warm else command,
                shell=True,
                cwd=self.folder,
                env=os.environ | self._environment,
                stdin=terminal,
                capture_output=True,
                text=True,
                timeout=PATIENCE_S,
                check=False,
            )
        finally:
            os.close(keyboard)
            os.close(terminal)
        assert done.returncode == code, f"{command}\n{done.stdout}{done.stderr}\n{self.describe()}"
        return done.stdout + done.stderr

    def ask(self, command: str) -> dict:
        """Return a command's JSON."""
        return json.loads(self.run(f"{command} --json --quiet").splitlines()[0])

    def start(self, name: str, command: str = "", secrets: Mapping[str, str] | None = None) -> None:
        """Start a site with this command, or as before, and return when it has read the board."""
        if command:
            self._commands[name] = (command, secrets or {})
        command, secrets = self._commands[name]
        process = DetachedProcess(name, self.folder / f"{name}.pid", self.folder / f"{name}.log")
        self.processes[name] = process
        (self.folder / name / "public" / "overview.json").unlink(missing_ok=True)
        process.start(
            ["sh", "-c", f"cd {shlex.quote(str(self.folder))} && exec {command}"], self._environment | secrets
        )
        process.wait_until(lambda: (overview := self.read(name)) is not None and overview.has_board, PATIENCE_S)

    def read(self, name: str) -> Overview | None:
        path = self.folder / name / "public" / "overview.json"
        return Overview.model_validate_json(path.read_bytes()) if path.exists() else None

    def wait_for(self, name: str, study: str, condition: Callable[[StudyView], object] = lambda _: True) -> StudyView:
        """Return a site's view of a study once it meets the condition."""
        until_s = time.monotonic() + PATIENCE_S
        while (view := self.read(name).find_study(study)) is None or not condition(view):
            assert time.monotonic() < until_s, self.describe()
            assert view is None or view.stage not in ("failed", "cancelled") or condition(view), self.describe()
            time.sleep(0.1)
        return view

    def describe(self) -> str:
        """Return the ends of all logs, for a failed assertion."""
        paths = sorted(
            (
                *self.folder.glob("*.log"),
                *self.folder.glob("*/logs/*/*"),
                *self.folder.glob(str(Path("*", "*", "*", "work", "*.log"))),
            )
        )
        return "\n".join(f"{path}:\n{path.read_text(errors='replace')[-1500:]}" for path in paths)


@contextmanager
def running_sites(folder: Path) -> Iterator[RunningSites]:
    sites = RunningSites(folder)
    try:
        yield sites
    finally:
        for process in sites.processes.values():
            process.ask_to_end()
        for process in sites.processes.values():
            process.stop(60)
