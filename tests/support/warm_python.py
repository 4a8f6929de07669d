"""A launcher for scripts that forks them from a process which has imported their libraries, to save seconds each."""

# ruff: noqa: PLC0415 - each process imports only what it needs

import json
import os
import signal
import socket
import sys
from contextlib import contextmanager, suppress


@contextmanager
def warm_python(*modules):
    """Yield the words of a command that behaves like ``python``."""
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


def serve(modules):
    import gc
    import pkgutil
    import runpy
    import traceback

    for name in modules:
        pkgutil.resolve_name(name)
    gc.freeze()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    listener = socket.socket(fileno=0)
    while (client := listener.accept()[0]) and os.fork():
        client.close()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    (output,) = socket.recv_fds(client, 1, 1)[1]
    sys.argv, folder, environment = json.loads(client.makefile().readline())
    os.dup2(output, 1)
    os.dup2(output, 2)
    sys.stdout.reconfigure(line_buffering=True)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    sys.path.insert(0, os.path.dirname(sys.argv[0]))
    end = os._exit
    os._exit = lambda code: (report(client, code), end(code))
    try:
        runpy.run_path(sys.argv[0], run_name="__main__")
    except BaseException:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


def report(client, code):
    with suppress(OSError):
        client.send(b"1" if code else b"0")


def ask(address, arguments):
    client = socket.socket(socket.AF_UNIX)
    client.connect(address)
    socket.send_fds(client, [b"."], [1])
    client.sendall(json.dumps([arguments, os.getcwd(), dict(os.environ)]).encode() + b"\n")
    if not (code := client.recv(1)):
        os.kill(os.getpid(), signal.SIGKILL)
    sys.exit(int(code))


if __name__ == "__main__":
    serve(sys.argv[2:]) if sys.argv[1] == "serve" else ask(sys.argv[1], sys.argv[2:])
