"""Starts the scripts of a run as forks of one process that has imported torch, which saves seconds and shares memory.

Theory of operation: the node sends the server two descriptors for each script: its output, and a socket. The
server forks a watcher, which reads the command from the socket, forks the script, and answers with its process id and
later its exit code. The server runs no code of the script, and ends when the node closes its connection.

The fork server of ``multiprocessing`` would get the node's variables, with its passwords, and import its main module.
"""

import gc
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import weakref
from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import IO

from flobc.host.process_memory import skip_last_collection
from flobc.learning.frameworks.script import entry


class Fork:
    """A script's process, with those members of ``subprocess.Popen`` that a node needs."""

    def __init__(self, pid: int, answers: IO[str], output: int) -> None:
        self.pid = pid
        self.stdout = os.fdopen(output, encoding="utf-8", errors="replace")
        self._code: int | None = None
        self._waiter = threading.Thread(target=self._read_code, args=(answers,), daemon=True)
        self._waiter.start()

    def _read_code(self, answers: IO[str]) -> None:
        with answers:
            self._code = int(answers.readline() or -signal.SIGKILL)

    def poll(self) -> int | None:
        """Return the exit code, or None while the process runs."""
        return self._code

    def wait(self, timeout_s: float | None = None) -> None:
        """Wait until the process has ended, or the time is over."""
        self._waiter.join(timeout_s)

    def terminate(self) -> None:
        """Send SIGTERM."""
        with suppress(ProcessLookupError):
            os.kill(self.pid, signal.SIGTERM)


class ForkServer:
    """A server that imports torch with this ``environment``. It ends with ``close``, this object or this process."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._connection, server_end = socket.socketpair()
        with server_end:
            process = subprocess.Popen(
                [sys.executable, "-P", "-m", __name__],
                stdin=server_end.fileno(),
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,  # if it fails, scripts start without it and show the error
                # An import that asks for a GPU must not start CUDA, which does not survive a fork.
                env={**environment, "PYTORCH_NVML_BASED_CUDA_CHECK": "1"},
                start_new_session=True,
            )
        self.close = weakref.finalize(self, _stop, os.getpid(), process, self._connection)

    def start(self, arguments: Sequence[str], directory: Path, environment: Mapping[str, str]) -> Fork | None:
        """Let the server fork a process that runs ``entry`` with this command line.

        Return None if the server has ended.
        """
        output, script_output = os.pipe()
        our_end, watcher_end = socket.socketpair()
        try:
            # Our copies are closed at once, so that reading ends when the other side has ended.
            with watcher_end, os.fdopen(script_output, "wb"):
                socket.send_fds(self._connection, [b"."], [script_output, watcher_end.fileno()])

            our_end.sendall(json.dumps([arguments, str(directory), environment]).encode() + b"\n")
            watcher_replies = our_end.makefile()
            return Fork(int(watcher_replies.readline()), watcher_replies, output)
        except OSError, ValueError:  # without a server, sending fails, or the reply is empty and so no number
            os.close(output)
            return None
        finally:
            our_end.close()


def _stop(owner: int, process: subprocess.Popen[bytes], connection: socket.socket) -> None:
    if os.getpid() == owner:
        connection.close()
        process.kill()
        process.wait()


def _import_libraries() -> None:
    gc.disable()
    import_module("flobc.learning.frameworks.script.torch_loop")
    torch = import_module("torch")
    torch.optim.SGD([torch.zeros(1)])  # the first optimizer imports the compiler, which takes as long as torch
    gc.freeze()  # a collection in a fork would copy all pages with these objects
    gc.enable()
    skip_last_collection()


def _serve() -> list[int]:
    """Fork once for each request of the node. This function returns in each fork, and at last in the server.

    A fork gets the two file descriptors of its request. The server gets an empty list when the node has closed the
    connection.
    """
    signal.signal(signal.SIGCHLD, lambda *_: _reap())
    with socket.socket(fileno=os.dup(0)) as connection:
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        while True:
            _, descriptors, _, _ = socket.recv_fds(connection, bufsize=1, maxfds=2)
            if not descriptors or os.fork() == 0:
                break
            for descriptor in descriptors:
                os.close(descriptor)

    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    return descriptors


def _reap() -> None:
    """Collect ended watchers. Ignoring their signal instead would hide the scripts' CPU time from ``time``."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _become_script(output: int, channel: int) -> None:
    """Read the node's command from the socket ``channel``, and fork once more.

    The parent is the watcher: it sends the node the child's process id and later its exit code, and then exits. The
    child runs the script, and prints to the descriptor ``output``.
    """
    with socket.socket(fileno=channel) as node_socket, node_socket.makefile() as request:
        sys.argv, directory, environment = json.loads(request.readline())
        child_pid = os.fork()
        if child_pid != 0:
            with suppress(OSError):  # the node was killed
                node_socket.sendall(b"%d\n" % child_pid)
                node_socket.sendall(b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(child_pid, 0)[1]))
            os._exit(0)

    os.setsid()
    os.dup2(output, 1)
    os.dup2(output, 2)
    os.close(output)
    # The server's streams remember that their files could seek, which a pipe cannot.
    sys.stdout = os.fdopen(1, "w", buffering=1, closefd=False)
    sys.stderr = os.fdopen(2, "w", buffering=1, errors="backslashreplace", closefd=False)

    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    entry.main()


if __name__ == "__main__":
    _import_libraries()
    if received := _serve():
        _become_script(*received)
