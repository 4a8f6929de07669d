"""Starts a script with the site's launcher, exchanges messages with it, and says why it ended."""

import fcntl
import logging
import math
import os
import re
import shutil
import signal
import subprocess
import tempfile
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO

import numpy as np
import psutil

from flobc.errors import DataError, UsageError
from flobc.learning.frameworks.script import entry
from flobc.learning.frameworks.script.fork_server import Fork, ForkServer
from flobc.learning.frameworks.script.messages import (
    LOCK,
    STOP,
    VECTOR,
    Message,
    Reply,
    Request,
    choose_pause_s,
    receive,
)
from flobc.learning.task_api.stopping import get_max_steps, should_stop
from flobc.learning.task_api.task import Vector

_KEPT_LINES = 2000
"""Enough for the tracebacks of eight ranks, and what led to them."""
_LONGEST_LINE = 2000
_STOP_S = 5.0
"""A launcher gets this long to stop its ranks, which may be on other machines."""
_SILENT_S = 300.0
"""A start or a round of a large model may take this long. After that, the script may hang or wait for a machine."""
_HUNG_S = 1800.0
"""The time after which gloo too gives up a collective."""
_HUNG_FACTOR = 20
"""A script hangs only if it is also silent this many times longer than its slowest answer to such a request took."""
_NO_LOOP_CAUSE = "it ended before a loop that was given to flobc.federate began"
_ERROR = re.compile(r"(?P<rank>\[rank\d+\]: )?(?P<text>[\w.]*(Error|Exception|\.py: error): .+)")
_LAUNCHER_ERROR = re.compile(r"ChildFailedError|CalledProcessError|SignalException")
_SIGNAL = re.compile(r"Signal \d+ \((SIG(?!TERM|ABRT)\w+)\) received")
"""How torchrun reports a killed rank. The two other signals are mostly a consequence of that."""

logger = logging.getLogger("flobc.script")


class ScriptEndedError(DataError):
    """A script has ended, although its node still needed it."""


class LoopFinishedError(DataError):
    """A script has reached its regular end before it answered."""


class _Output:
    """A script's last lines, and the time of the newest."""

    def __init__(self) -> None:
        self.lines: deque[str] = deque(maxlen=_KEPT_LINES)
        self.newest_s = -math.inf

    def forward(self, output: IO[str], name: str) -> None:
        with output:
            while read := output.readline(_LONGEST_LINE):
                line = read.rstrip()
                if line:
                    self.lines.append(line)
                    self.newest_s = time.monotonic()
                    logger.info("%s: %s", name, line)


class ScriptProcess:
    """One run of a script, with all its ranks. It ends with ``close``, with this object or with this process.

    The script's output becomes records of the log.

    Args:
        name: What messages call this run.
        launcher: The command that runs a Python file, such as the interpreter or torchrun with its options.
        script: The script's path and its arguments.
        environment: All variables of the new process.
        seeding: How the default generators are seeded before the script runs.
        server: If it runs, it forks the script, and the launcher is not used.

    Attributes:
        folder: The private folder through which node and script talk.
        delay: While an answer is overdue, a sentence about that. Otherwise it is empty.

    Raises:
        UsageError: The launcher cannot be started.
    """

    def __init__(
        self,
        name: str,
        launcher: Sequence[str],
        script: Sequence[str],
        environment: Mapping[str, str],
        seeding: entry.Seeding,
        *,
        server: ForkServer | None = None,
    ) -> None:
        self._name = name
        self._next_warning_s = _SILENT_S
        self._slowest_s: dict[str, float] = {}
        self.delay = ""
        self._output = _Output()

        # The node holds this lock while it needs the script. A thread of the script waits for the lock, and ends the
        # script when it gets it. So no script outlives its node.
        self.folder = Path(tempfile.mkdtemp(prefix="flobc-script-"))
        lock = (self.folder / LOCK).open("wb")
        fcntl.lockf(lock, fcntl.LOCK_EX)  # unlike flock, a fork of this process does not inherit it

        arguments = [entry.__file__, str(self.folder), seeding, *script]
        directory = _choose_directory(self.folder)
        fork = None if server is None else server.start(arguments, directory, environment)
        try:
            self._launcher = fork or subprocess.Popen(
                [*launcher, *arguments],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                cwd=directory,
                env=environment,
                encoding="utf-8",
                errors="replace",
                start_new_session=True,  # Ctrl-C is for the node, which may still finish its round
            )
        except OSError as error:
            lock.close()
            shutil.rmtree(self.folder)
            raise UsageError(
                f"The launcher {launcher[0]} cannot be started ({error.strerror}); correct FLOBC_LAUNCHER."
            ) from error

        self._reader = threading.Thread(target=self._output.forward, args=(self._launcher.stdout, name), daemon=True)
        self._reader.start()
        self.close = weakref.finalize(self, _stop, os.getpid(), self._launcher, lock, self.folder)

    @property
    def is_open(self) -> bool:
        """Whether ``close`` has not been called yet, by the node or after the script's end was noticed."""
        return self.close.alive

    def ask(self, request: Request, vector: Vector) -> Reply:
        """Hand a request and its model, of shape (D,), to the script, and wait for its reply.

        If the calling thread's training is stopped meanwhile, the script replies after its current step.

        Raises:
            DataError: The script has ended, as for :meth:`wait_for`.
        """
        (self.folder / STOP).unlink(missing_ok=True)
        vector.tofile(self.folder / VECTOR)
        request.send(self.folder)

        slowest_s = self._slowest_s.get(request.action)
        if request.action == "finish":
            limit_s = _HUNG_S
        elif slowest_s is None:  # nothing says how long the first answer should take
            limit_s = math.inf
        else:
            limit_s = max(_HUNG_S, _HUNG_FACTOR * slowest_s)

        started_s = time.monotonic()
        reply = self.wait_for(Reply, limit_s)
        duration_s = time.monotonic() - started_s
        if not should_stop(reply.steps):  # a stopped training is no measure
            self._slowest_s[request.action] = max(slowest_s or 0, duration_s)
        return reply

    def read_vector(self) -> Vector:
        """Return the model that belongs to the script's last message, float32 of shape (D,)."""
        return np.fromfile(self.folder / VECTOR, np.float32)

    def wait_for[M: Message](self, kind: type[M], limit_s: float = math.inf) -> M:
        """Return the next message. A script that prints nothing for ``limit_s`` meanwhile is ended.

        Raises:
            LoopFinishedError: The script has reached its regular end.
            ScriptEndedError: It has failed or hung, and a new start may help.
            DataError: It was stopped, or FLoBC has refused what it does.
        """
        started_s = time.monotonic()
        while (exit_code := self._launcher.poll()) is None:
            with suppress(FileNotFoundError):  # another thread has closed this object
                if (message := receive(kind, self.folder)) is not None:
                    self.delay = ""
                    return message
                if get_max_steps() == 0:
                    (self.folder / STOP).touch()

            silent_s = time.monotonic() - max(started_s, self._output.newest_s)
            if silent_s > limit_s:
                raise self._end(lambda _: f"FLoBC ended it, because it hung for {limit_s:.0f} s without any output")
            waited_s = time.monotonic() - started_s
            if waited_s > self._next_warning_s:
                self._report_delay(waited_s)
            time.sleep(choose_pause_s(waited_s))

        if exit_code != 0 or not self.is_open:
            raise self._end(lambda lines: find_cause(lines, exit_code))
        # The script has ended regularly. If the node was waiting for its description, its loop has never begun.
        if kind is not Reply:
            raise LoopFinishedError(str(self._end(lambda _: _NO_LOOP_CAUSE)))

        self.delay = ""
        self.close()
        raise LoopFinishedError(f"The loop of {self._name} has no steps left.")

    def _report_delay(self, waited_s: float) -> None:
        self._next_warning_s *= 2  # so a script that is merely slow soon causes no more warnings
        self.delay = f"{self._name} has not answered for more than {waited_s:.0f} s; see its output in the log."
        logger.warning("%s It last said: %s", self.delay, self._output.lines[-1] if self._output.lines else "nothing")

    def _end(self, explain: Callable[[Sequence[str]], str]) -> DataError:
        """End all ranks, save their output to a log file, and return the error for the caller to raise.

        ``explain`` finds the cause in the lines of output. The error is a ``ScriptEndedError`` if a new start may help,
        and a plain DataError if the script was stopped on purpose or FLoBC has refused what it does.
        """
        self.delay = ""
        if not self.is_open:
            return DataError(f"{self._name} was stopped.")
        self.close()
        self._reader.join(_STOP_S)

        lines = list(self._output.lines)
        with tempfile.NamedTemporaryFile("w", encoding="utf-8", prefix="flobc-", suffix=".log", delete=False) as log:
            log.writelines(f"{line}\n" for line in lines)

        cause = explain(lines)
        # If FLoBC has refused what the script does, starting it again would only hide that error.
        is_refused = any(f"flobc.errors.UsageError: {cause}" in line for line in lines)
        message = f"{self._name} has stopped ({cause}); its log is {log.name}."
        return DataError(message) if is_refused else ScriptEndedError(message)


def find_cause(lines: Sequence[str], code: int) -> str:
    """Return why a launcher failed: the signal of a rank, or the last error of the rank that failed first.

    >>> find_cause(["[rank1]: KeyError: 'age'", "[rank0]: RuntimeError: Connection closed by peer"], 1)
    "KeyError: 'age'"
    """
    if code < 0:
        return f"it was killed by {signal.Signals(-code).name}"
    for line in lines:
        if signal_match := _SIGNAL.search(line):
            return f"a rank was killed by {signal_match[1]}"

    matches = (_ERROR.match(line) for line in lines if not _LAUNCHER_ERROR.search(line))
    errors = [match for match in matches if match]
    if not errors:
        return f"exit status {code}, after: {lines[-1]}" if lines else f"exit status {code}"

    last_error = [match for match in errors if match["rank"] == errors[0]["rank"]][-1]
    return re.sub(r"^flobc\.errors\.\w+: ", "", last_error["text"]).rstrip(".")


def _choose_directory(folder: Path) -> Path:
    """Return a writable working directory for a script, which may write checkpoints there.

    That is the current directory if possible. In an image or a study it is read-only; the result is then a new
    directory in ``folder``, with a link to each entry of the current one.
    """
    current_directory = Path.cwd()
    if os.access(current_directory, os.W_OK):
        return current_directory

    writable_directory = folder / "work"
    writable_directory.mkdir()
    for path in current_directory.iterdir():
        (writable_directory / path.name).symlink_to(path)
    return writable_directory


def _stop(owner_pid: int, launcher: subprocess.Popen[str] | Fork, lock: IO[bytes], folder: Path) -> None:
    """End the launcher and its ranks, first with SIGTERM and then with SIGKILL, and remove the folder."""
    if os.getpid() != owner_pid:  # a fork has inherited the finalizer
        return

    ranks = []
    if launcher.poll() is None:
        with suppress(psutil.Error):
            ranks = psutil.Process(launcher.pid).children(recursive=True)  # torchrun gives each its own session
        launcher.terminate()
        with suppress(subprocess.TimeoutExpired):
            launcher.wait(_STOP_S)

    with suppress(OSError):
        os.killpg(launcher.pid, signal.SIGKILL)
    for rank in ranks:
        with suppress(psutil.Error):
            rank.kill()
    launcher.wait()

    lock.close()
    shutil.rmtree(folder, ignore_errors=True)
