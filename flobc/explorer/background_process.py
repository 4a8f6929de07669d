"""Run the explorer as a background process beside a run (``flobc run --web``)."""

import os
import signal
import socket
import threading
from pathlib import Path

from flobc.chain.offchain_metadata import find_annotations
from flobc.chain.readers import open_chain
from flobc.chain.run_directory import is_run_directory
from flobc.explorer.login import build_link
from flobc.explorer.server import WebServer, describe_listener, open_listener
from flobc.explorer.state import Explorer
from flobc.host.process_pool import Process, start_process
from flobc.learning.user_code.plugins import load_own_rules

HOST = "127.0.0.1"
NICENESS = 10
"""Low priority, so that pages do not slow down training."""
POLL_S = 0.1
STOP_S = 10.0


class BackgroundExplorer:
    """Serves a run's directory as web pages on this machine, until ``stop`` or the end of this process.

    Attributes:
        address: The link to the first page, with the password.

    Raises:
        UsageError: If the port is not available.
    """

    def __init__(self, port: int, password: str) -> None:
        self._password = password
        self._listener = open_listener(f"{HOST}:{port}")
        self.address = build_link(describe_listener(self._listener, HOST), password)
        self._process: Process | None = None
        self._child_end, self._parent_end = socket.socketpair()

    def start(self, root: Path) -> None:
        """Serve the run in ``root`` as soon as it exists."""
        self._process = start_process(_serve, root, self._password, self._listener, self._child_end)
        self._listener.close()
        self._child_end.close()

    def wait(self) -> None:
        """Wait until the explorer ends. Without ``stop``, it ends only after an error."""
        if self._process is not None:
            self._process.join()

    def stop(self) -> None:
        """Stop the explorer and delete its index."""
        self._listener.close()
        self._child_end.close()
        self._parent_end.close()

        if self._process is not None:
            self._process.join(STOP_S)
            if self._process.is_alive():
                self._process.kill()
                self._process.join()


def _serve(root: Path, password: str, listener: socket.socket, child_end: socket.socket) -> None:
    """Run the explorer until the run's process ends or closes its end of the socket pair."""
    for signal_number in (signal.SIGTERM, signal.SIGHUP):
        # Signals to the process group reach this process too, but only the run's process decides when to stop.
        signal.signal(signal_number, signal.SIG_IGN)
    os.nice(NICENESS)

    parent_ended = threading.Event()
    threading.Thread(target=_wait_for_parent, args=(child_end, parent_ended), name="flobc-parent", daemon=True).start()
    while not is_run_directory(root):
        if parent_ended.wait(POLL_S):
            return

    reader = open_chain(root)
    load_own_rules(reader.genesis.params)  # this process belongs to the run
    server = WebServer(Explorer(reader, is_trusted=True, annotations=find_annotations(root)), password=password)
    server.start_on(listener, HOST)
    try:
        parent_ended.wait()
    finally:
        server.stop()


def _wait_for_parent(child_end: socket.socket, is_over: threading.Event) -> None:
    """Wait until the run's process closes the socket pair or ends, then set ``is_over``."""
    child_end.recv(1)
    is_over.set()
