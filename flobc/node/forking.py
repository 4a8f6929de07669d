"""Continue in a copy of this process, which has all its objects at once."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import time
import traceback
import warnings
from collections.abc import Callable
from multiprocessing import Pipe
from multiprocessing.connection import Connection
from typing import NoReturn


class ForkedProcess:
    """A copy of this process that calls ``work`` and ends.

    Whatever it prints goes to stderr. Ctrl-C does not reach it, so ``work`` has to notice when its parent ends.
    """

    _POLL_S = 0.01

    def __init__(self, work: Callable[[], None]) -> None:
        with warnings.catch_warnings():
            # Python warns because other threads may hold locks. A worker uses nothing that these threads use.
            warnings.simplefilter("ignore", DeprecationWarning)
            self.pid = os.fork()
        if self.pid == 0:
            _work_alone(work)
        self._code: int | None = None

    def wait(self, timeout: float | None = None) -> int:
        """Wait until the process has ended, and return its exit code. **Raises** subprocess.TimeoutExpired."""
        start_s = time.monotonic()
        while self._code is None:
            try:
                ended, status = os.waitpid(self.pid, 0 if timeout is None else os.WNOHANG)
            except ChildProcessError:  # nobody knows the exit code if the system was told to ignore SIGCHLD
                ended = self.pid
                status = 0
            if ended:
                self._code = os.waitstatus_to_exitcode(status)
            elif timeout is not None and time.monotonic() - start_s > timeout:
                raise subprocess.TimeoutExpired("worker", timeout)
            else:
                time.sleep(self._POLL_S)
        return self._code

    def kill(self) -> None:
        """End the process at once."""
        with contextlib.suppress(ProcessLookupError):
            os.kill(self.pid, signal.SIGKILL)


def fork_with_connection(serve: Callable[[Connection], None]) -> tuple[ForkedProcess, Connection]:
    """Return a copy of this process that calls ``serve``, and a connection to it.

    If this process closes the connection or ends, the copy ends when it next uses the connection.
    """
    here, there = Pipe()

    def work() -> None:
        here.close()  # otherwise the copy would keep the connection open itself
        with contextlib.suppress(EOFError, OSError):
            serve(there)

    process = ForkedProcess(work)
    there.close()
    return process, here


def _work_alone(work: Callable[[], None]) -> NoReturn:
    """Call ``work`` in a new process, and end the process without running anything that its parent has planned."""
    code = 1
    try:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        os.setsid()  # Ctrl-C must reach only the parent; the worker ends with it
        os.dup2(2, 1)  # what a task prints must not mix with the parent's output
        work()
        code = 0
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(code)
