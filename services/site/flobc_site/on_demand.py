"""Starts a study's explorer when someone opens it. Most studies end without a visitor."""

import logging
import socket
import threading
from dataclasses import replace

from flobc.adapters.detached_processes import is_port_open
from flobc.errors import FlobcError
from flobc.host.listeners import listen
from flobc.ops.local.free_ports import find_free_port
from flobc.ops.local.launcher import HOST, Launch
from flobc.runtime.settings import ServerSettings, build_variables
from flobc_site.tunnels import Tunnels

_START_S = 120.0
"""A start takes about two seconds, but a training may leave it little of the processor."""

logger = logging.getLogger(__name__)


class OnDemandServer:
    """Forwards clients to a service, and starts the service for a client that finds it stopped."""

    def __init__(self, launch: Launch) -> None:
        self._launch = launch
        self._tunnels = Tunnels()
        self._starting = threading.Lock()
        self._is_closed = False
        self._port = 0

    def listen(self, address: str) -> str:
        """Accept clients at HOST:PORT, and return this address with the actual port.

        Raises:
            OSError: If the address is not available.
        """
        host, _, port = address.rpartition(":")
        listener = listen(host, int(port))
        self._tunnels.forward(listener, self._connect)
        return f"{host}:{listener.getsockname()[1]}"

    def close(self) -> None:
        """End all connections, and start the service no more. The caller stops it."""
        self._tunnels.close()
        with self._starting:
            self._is_closed = True

    def _connect(self) -> socket.socket:
        """Return a new connection to the service. If the service does not run, start it and wait until it listens."""
        process = self._launch.process
        try:
            with self._starting:
                if process.pid is None and not self._is_closed:
                    self._port = find_free_port(HOST)
                    address = build_variables(ServerSettings, listen=f"{HOST}:{self._port}")
                    replace(self._launch, environment={**self._launch.environment, **address}).start_alone()
            process.wait_until(lambda: is_port_open(HOST, self._port), _START_S)
        except FlobcError as error:
            logger.warning("%s", error)
            raise ConnectionRefusedError from error
        return socket.create_connection((HOST, self._port))
