"""Connects a sandbox, whose network has only a loopback device, with the site.

Theory of operation: a socket stays in the network in which it was created, whichever process holds it. So
``sandbox_entry.py`` creates sockets in the sandbox, and sends them to the site. The site serves its proxy on such a
listener, and reaches the study's servers through the others. Sockets only ever leave the sandbox, because code could
connect one of the machine's network anywhere.
"""

import itertools
import json
import logging
import os
import socket
import sys
import threading
from contextlib import suppress
from functools import partial

from flobc.errors import UsageError
from flobc.host.listeners import listen
from flobc.ops.local.launcher import HOST
from flobc.ports.sites import METRICS_ROLES, PORTS, PROXY_PORT, Assignment
from flobc.ports.tls_diagnosis import connect_directly
from flobc.studies.site.study_folder import NodePlan, StudyFolder
from flobc_site import sandbox_entry
from flobc_site.proxy import SiteProxy
from flobc_site.tunnels import Tunnels

_COUNTERS_BYTES = 4096

logger = logging.getLogger(__name__)


class SandboxNetwork:
    """The connections of one sandbox.

    Attributes:
        inner: The socket that the sandbox must inherit.
        entry: The words that must precede the command in the sandbox.
        environment: Variables for that command.

    Raises:
        UsageError: If a port of the study is taken.
    """

    def __init__(self, assignment: Assignment, proxy: SiteProxy) -> None:
        self._assignment = assignment
        self._proxy = proxy
        self._tunnels = Tunnels()
        self._channel, self.inner = socket.socketpair()
        self._channel_lock = threading.Lock()
        self._has_entered = threading.Event()
        self._counters_descriptor: int | None = None
        self._num_unrouted = 0

        try:
            plan = None if assignment.is_job else StudyFolder(assignment.folder).read_plan()
            servers = _list_servers(plan) if plan else {}
            forwarded_ports = {name: self._forward_port(name, *address) for name, address in servers.items()}

            # Nodes use no proxy for this host, so validators of other sites on this machine need ports in the sandbox.
            other_validators = plan.other_validators if plan else ()
            local_validator_ports = [port for host, port in map(_split_address, other_validators) if host == HOST]

            used_ports = {*local_validator_ports, *forwarded_ports.values()}
            proxy_port = next(port for port in itertools.count(PROXY_PORT) if port not in used_ports)
            self.environment = proxy.admit(assignment, f"{HOST}:{proxy_port}") | {PORTS: json.dumps(forwarded_ports)}
        except BaseException:
            self._has_entered.set()
            self.close()
            raise

        ports = ",".join(map(str, (proxy_port, *local_validator_ports)))
        self.entry = [sys.executable, "-I", "-S", sandbox_entry.__file__, str(self.inner.fileno()), ports]
        threading.Thread(
            target=self._receive_sandbox_sockets, args=(local_validator_ports,), name="flobc-sandbox", daemon=True
        ).start()

    def report_unrouted(self) -> None:
        """Report new attempts to reach an IPv4 address directly. The kernel counts them, without the address."""
        if self._counters_descriptor is None:
            return

        names, values, *_ = map(bytes.split, os.pread(self._counters_descriptor, _COUNTERS_BYTES, 0).splitlines())
        count = int(values[names.index(b"OutNoRoutes")])
        if count > self._num_unrouted:
            self._proxy.report(self._assignment, "was refused a connection without the site's proxy; review its code")
        self._num_unrouted = count

    def close(self) -> None:
        """Free the ports of a sandbox that has ended."""
        self._tunnels.close()
        self._channel.shutdown(socket.SHUT_RDWR)
        self._has_entered.wait()
        self.report_unrouted()
        if self._counters_descriptor is not None:
            os.close(self._counters_descriptor)
        with self._channel_lock:
            self._channel.close()
        self.inner.close()

    def _forward_port(self, name: str, host: str, port: int) -> int:
        """Forward a port of the machine to the same port in the sandbox, and return it. 0 means any free one."""
        try:
            listener = listen(host, port)
        except (OSError, OverflowError) as error:
            raise UsageError(f"The site cannot listen on {host}:{port} for the {name} ({error}).") from error
        port = int(listener.getsockname()[1])
        logger.info("the study %s has its %s on %s:%d", self._assignment.name, name, host, port)
        self._tunnels.forward(listener, partial(self._connect, port))
        return port

    def _receive_sandbox_sockets(self, local_validator_ports: list[int]) -> None:
        """Receive the descriptors that ``sandbox_entry.py`` sends before any code of the study runs, and serve them.

        They arrive in this order: the file with the kernel's network counters, the listener for the proxy, and a
        listener for each port of another site's validator on this machine.
        """
        with suppress(OSError):  # the sandbox did not start, and its log says why
            self._counters_descriptor = self._receive_descriptor()
            self._tunnels.serve(socket.socket(fileno=self._receive_descriptor()), self._proxy.handle)
            for port in local_validator_ports:
                listener = socket.socket(fileno=self._receive_descriptor())
                self._tunnels.forward(listener, partial(connect_directly, f"{HOST}:{port}"))
        self._has_entered.set()

    def _connect(self, port: int) -> socket.socket:
        """Return a connection to a port in the sandbox. Sending one byte asks the sandbox for an unconnected socket."""
        self._has_entered.wait()
        with self._channel_lock:
            self._channel.sendall(b".")
            descriptor = self._receive_descriptor()

        try:  # the study's code may have sent any other descriptor
            with socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as sandbox_socket:
                sandbox_socket.connect((HOST, port))
                return sandbox_socket.dup()
        finally:
            os.close(descriptor)

    def _receive_descriptor(self) -> int:
        _, descriptors, _, _ = socket.recv_fds(self._channel, 1, 1)
        if not descriptors:
            raise ConnectionAbortedError
        os.set_inheritable(descriptors[0], False)
        return descriptors[0]


def _list_servers(plan: NodePlan) -> dict[str, tuple[str, int]]:
    """Return the host and port at which this machine offers each server of a study. Port 0 means any free port.

    The keys are the servers' names in the variable ``PORTS``.
    """
    servers = {"validator": _split_address(plan.listen)} if plan.listen else {}
    if metrics_address := plan.environment.get("FLOBC_METRICS"):
        host, first_port = _split_address(metrics_address)
        for offset, role in enumerate(METRICS_ROLES):
            if plan.listen or role != "validator":
                servers[f"{role} metrics"] = (host, first_port + offset if first_port else 0)
    return servers | {"ledger": (HOST, 0), "explorer": (HOST, 0)}


def _split_address(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    if not port.isdecimal():
        raise UsageError(f"The address {address} is not of the form HOST:PORT; correct it.")
    return host, int(port)
