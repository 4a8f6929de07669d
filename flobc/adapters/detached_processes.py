"""Start, find and stop background processes that continue after the command that started them has ended."""

import contextlib
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from flobc.errors import FlobcError, UsageError
from flobc.host.process_ids import read_pid, write_pid

_POLL_S = 0.05
_BUSY_SHARE = 0.05
"""A process that uses this share of a core works. One that only waits and answers health checks uses less."""
_ASK_S = 20.0
_STOP_S = 30.0
_LAST_LINES_BYTES = 2000


@dataclass(frozen=True)
class DetachedProcess:
    """A process in its own session.

    Attributes:
        name: What messages call the process.
        pid_file: The file with its id and its start time.
        log: The file to which its output is appended.
    """

    name: str
    pid_file: Path
    log: Path

    @property
    def pid(self) -> int | None:
        """The id of the running process, or None."""
        return read_pid(self.pid_file)

    def start(self, command: Sequence[str], environment: Mapping[str, str] | None = None) -> int:
        """Start the process and return its id. ``environment`` is added to this process's variables.

        Raises:
            UsageError: If it is already running or cannot be started.
        """
        with self._open_log() as log:
            try:
                child = subprocess.Popen(
                    list(command),
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=subprocess.STDOUT,
                    start_new_session=True,
                    env=None if environment is None else {**os.environ, **environment},
                )
            except OSError as error:
                raise UsageError(f"Cannot start {self.name} ({command[0]}): {error.strerror}.") from error
        return self._record(child.pid)

    def fork(self) -> int:
        """Start the process as a copy of this one. Like ``os.fork``, return its id here and 0 in the copy.

        Raises:
            UsageError: If it is already running.
        """
        with self._open_log() as log, open(os.devnull, "rb") as no_input:
            pid = os.fork()
            if pid:
                return self._record(pid)

            os.setsid()
            for number, file in enumerate((no_input, log, log)):  # stdin, stdout and stderr
                os.dup2(file.fileno(), number)
        return 0

    def _open_log(self) -> BinaryIO:
        """Open the log for a new start, or raise UsageError if the process is already running."""
        if self.pid is not None:
            raise UsageError(f"{self.name} is already running (process {self.pid}); stop it first.")
        self.log.parent.mkdir(parents=True, exist_ok=True)
        return self.log.open("ab")

    def _record(self, pid: int) -> int:
        write_pid(self.pid_file, pid)
        return pid

    def wait_until(self, is_ready: Callable[[], bool], timeout_s: float, *, while_busy: bool = False) -> None:
        """Wait until the process is ready.

        Args:
            is_ready: The function that is polled until it returns True.
            timeout_s: How long to wait.
            while_busy: Whether to wait for another ``timeout_s`` as long as the process or its children work, for
                example to load a large model.

        Raises:
            FlobcError: If the process ends, or takes too long and is stopped. The message has its log's last lines.
        """
        deadline_s = time.monotonic() + timeout_s
        cpu_s = self._measure_cpu_s() if while_busy else 0.0

        while not is_ready():
            # At the deadline, a process that has used enough CPU time since the last deadline gets another period.
            if while_busy and time.monotonic() > deadline_s:
                previous_cpu_s = cpu_s
                cpu_s = self._measure_cpu_s()
                if cpu_s - previous_cpu_s >= _BUSY_SHARE * timeout_s:
                    deadline_s = time.monotonic() + timeout_s

            if self.pid is None or time.monotonic() > deadline_s:
                outcome = "ended" if self.pid is None else f"was not ready after {timeout_s:.0f} s"
                self.stop(timeout_s=5)
                raise FlobcError(f"{self.name} {outcome}; its log {self.log} ends with: {self.read_last_lines()}")
            time.sleep(_POLL_S)

    def _measure_cpu_s(self) -> float:
        """Return the CPU seconds of the process and its running children so far, or 0 if it has ended."""
        import psutil  # noqa: PLC0415 - every reader of a chain loads this module

        pid = self.pid
        total_s = 0.0
        if pid is not None:
            with contextlib.suppress(psutil.Error):
                process = psutil.Process(pid)
                for member in (process, *process.children(recursive=True)):
                    times = member.cpu_times()
                    total_s += times.user + times.system
        return total_s

    def ask_to_end(self) -> None:
        """Ask the process to end, without waiting for it."""
        pid = self.pid
        if pid is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)

    def stop(self, timeout_s: float = _STOP_S) -> bool:
        """Ask the process to end, and kill it after ``timeout_s``. Return whether it ended by itself."""
        has_ended = self._signal(signal.SIGTERM, timeout_s)
        if not has_ended:
            self._signal(signal.SIGKILL, timeout_s)
        self.pid_file.unlink(missing_ok=True)
        return has_ended

    def kill(self) -> None:
        """Kill the process, as in a crash."""
        self._signal(signal.SIGKILL, timeout_s=10)

    def read_last_lines(self) -> str:
        """Return the last lines of the process's output, as one line."""
        return " | ".join(read_log_tail(self.log, _LAST_LINES_BYTES)[-6:]) or "(nothing)"

    def _signal(self, number: signal.Signals, timeout_s: float) -> bool:
        """Send a signal, and return whether the process ends within ``timeout_s``."""
        pid = self.pid
        if pid is None:
            return True

        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)

        until_s = time.monotonic() + timeout_s
        while time.monotonic() < until_s:
            with contextlib.suppress(ChildProcessError):
                os.waitpid(pid, os.WNOHANG)  # required if it is our own child, which would otherwise remain as a zombie
            if self.pid is None:
                return True
            time.sleep(_POLL_S)
        return False


@dataclass(frozen=True)
class LocalServer(DetachedProcess):
    """A server that FLoBC started on this machine.

    Attributes:
        address: The ``host:port`` for its clients.
        container: The name of its container, if it runs in Docker. Killing only the process ``docker run`` would leave
            the container running.
    """

    address: str
    container: str | None = None

    def _signal(self, number: signal.Signals, timeout_s: float) -> bool:
        if number is signal.SIGKILL and self.container is not None:
            ask("docker", "kill", self.container)
        return super()._signal(number, timeout_s)


def read_log_tail(log: Path, size_bytes: int) -> list[str]:
    """Return the lines in the last bytes of a log, of which the first may be incomplete; none if it is unreadable."""
    try:
        with log.open("rb") as file:
            file.seek(max(0, log.stat().st_size - size_bytes))
            return file.read().decode(errors="replace").splitlines()
    except OSError:
        return []


def ask(*command: str, timeout_s: float = _ASK_S) -> str:
    """Return a command's output, or an empty string if it fails. Stderr is included: java prints its version there."""
    try:
        run = subprocess.run(command, capture_output=True, text=True, timeout=timeout_s, check=False)
    except OSError, subprocess.TimeoutExpired:
        return ""
    return "" if run.returncode else run.stdout + run.stderr


def is_port_open(host: str, port: int) -> bool:
    """Return whether a program listens on this port."""
    with contextlib.suppress(OSError), socket.create_connection((host, port), timeout=1):
        return True
    return False


def require_free_port(name: str, host: str, port: int, timeout_s: float) -> None:
    """Check that no program listens on a port.

    Args:
        name: What the message calls the server that needs the port.
        host: The address on which that server will listen.
        port: Its TCP port.
        timeout_s: How long to repeat the check, because a killed server holds its port a moment longer.

    Raises:
        UsageError: If the port is still in use then.
    """
    until_s = time.monotonic() + timeout_s
    while is_port_open(host, port):
        if time.monotonic() > until_s:
            raise UsageError(
                f"{name} cannot listen at {host}:{port}: another program uses this port; stop it or choose "
                "another port."
            )
        time.sleep(_POLL_S)
