"""A stand-in for the program ``python`` that forks from a process which has imported the libraries, to save seconds.

The command is a small client. It hands its arguments, folder, variables and standard streams to the fork, passes on
signals, and ends as the fork does. Use a real interpreter to test imports, variables that are read at import, or the
tree of processes.
"""

# ruff: noqa: PLC0415 - each process imports only what it needs

import functools
import json
import os
import signal
import socket
import sys
from contextlib import ExitStack, contextmanager, suppress

_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_COMMAND_MODULES = (
    *(f"flobc.cli.commands.{name}" for name in ("chain", "doctor", "federation", "model", "site", "study", "verify")),
    "flobc.cli.run_execution",
    "flobc.cli.study_proposal",
    "flobc.learning.tasks.own_data",
    "flobc.ops.doctor.examination",
    "flobc.studies.results.tables",
    "flobc.studies.site.study_export",
    "numba",
    "sklearn.metrics",
)


@contextmanager
def warm_python(*modules):
    """Yield the words of a command that behaves like ``python``, with a script or with ``-P -m``."""
    import subprocess
    import tempfile

    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(address := f"{folder}/socket")
        listener.listen()
        command = [sys.executable, "-P", __file__, "serve", *modules]
        environment = os.environ | {"KERAS_BACKEND": "torch", "OMP_NUM_THREADS": "1"}
        with subprocess.Popen(command, stdin=listener, env=environment) as server:
            listener.close()
            try:
                yield [sys.executable, "-IS", __file__, address]
            finally:
                server.kill()


@functools.cache
def lasting_python(*modules):
    """Return the words of a ``warm_python`` that all tests of this process share."""
    import atexit

    stack = ExitStack()
    atexit.register(stack.close)
    return tuple(stack.enter_context(warm_python(*modules)))


def warm_flobc():
    """Return the words of a command that behaves like ``flobc``."""
    return (*lasting_python(*_COMMAND_MODULES), "-P", "-m", "flobc.cli.main")


def warm_up(command):
    """Return a shell command that uses ``warm_flobc``, if its first word is ``flobc``."""
    import shlex

    program, _, arguments = command.partition(" ")
    return f"{shlex.join(warm_flobc())} {arguments}" if program == "flobc" else command


def serve(modules):
    import atexit
    import gc
    import pkgutil

    code = 1

    @atexit.register  # first, so that it runs last
    def exit_quickly():
        """Freeing the modules would copy most of the shared memory, which takes longer than most commands."""
        with suppress(OSError, ValueError):
            sys.stdout.flush()
            sys.stderr.flush()
        os._exit(code)

    sys.path.append(os.path.abspath(f"{__file__}/../../.."))  # for the modules of tests
    gc.disable()
    for name in modules:
        pkgutil.resolve_name(name)
    gc.freeze()
    gc.enable()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    with socket.socket(fileno=os.dup(0)) as listener:
        while (client := listener.accept()[0]) and os.fork():
            client.close()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    os.setsid()  # Linux divides the processor among sessions, and each service has its own
    streams = socket.recv_fds(client, 1, 3)[1]
    requests = client.makefile()
    arguments, folder, environment = json.loads(requests.readline())
    if program := os.fork():
        supervise(program, client, requests)
    requests.close()
    client.close()
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    try:
        run(arguments, folder, environment)
        code = 0
    except SystemExit as ending:
        if ending.code is None or isinstance(ending.code, int):
            code = ending.code or 0
        raise


def supervise(program, client, requests):
    """Send the client's signals to the program, and the program's exit code to the client."""
    import threading

    def pass_on_signals():
        with suppress(OSError):
            for number in requests:
                os.kill(program, int(number))
            os.kill(program, signal.SIGKILL)

    threading.Thread(target=pass_on_signals, daemon=True).start()
    with suppress(OSError):
        client.send(b"%d" % os.waitstatus_to_exitcode(os.waitpid(program, 0)[1]))
    os._exit(0)


def run(arguments, folder, environment):
    import runpy

    # The server's own objects remember whether their files could seek.
    sys.stdin = os.fdopen(0, closefd=False)
    sys.stdout = os.fdopen(1, "w", buffering=1, closefd=False)
    sys.stderr = os.fdopen(2, "w", buffering=1, errors="backslashreplace", closefd=False)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    sys.path[:0] = filter(None, environment.get("PYTHONPATH", "").split(os.pathsep))
    if arguments[:2] == ["-P", "-m"]:
        sys.argv = arguments[2:]
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    else:
        sys.argv = arguments
        sys.path.insert(0, os.path.dirname(sys.argv[0]))
        runpy.run_path(sys.argv[0], run_name="__main__")


def ask(address, arguments):
    client = socket.socket(socket.AF_UNIX)
    client.connect(address)
    socket.send_fds(client, [b"."], [0, 1, 2])
    client.sendall(json.dumps([arguments, os.getcwd(), dict(os.environ)]).encode() + b"\n")
    for number in _SIGNALS:
        signal.signal(number, lambda received, _: client.send(b"%d\n" % received))
    code = int(client.recv(16))
    for number in _SIGNALS:
        signal.signal(number, signal.SIG_DFL)
    if code < 0:
        signal.raise_signal(-code)
    sys.exit(code)


if __name__ == "__main__":
    serve(sys.argv[2:]) if sys.argv[1] == "serve" else ask(sys.argv[1], sys.argv[2:])
