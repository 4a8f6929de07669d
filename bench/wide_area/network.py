"""A wide area network on one machine: a network namespace for each organisation, and one for a router between them.

Each organisation has a veth pair to the router, and ``tbf`` limits its rate in both directions. The hub, which runs the
servers, has no limit. The router delays every packet by half the round trip: with netem if the kernel has it, and
otherwise with ``delay_line.py``. This needs Linux, root, and the programs ``ip``, ``tc`` and ``ss``.
"""

from __future__ import annotations

import ctypes
import os
import re
import socket
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path

from bench.run import BenchError

HUB = "hub"
ROUTER = "router"
CLONE_NEWNET = 0x40000000
QUEUE_PACKETS = 30_000
BURST = "80kb"
"""A little more than the largest segment. With less, ``tbf`` would split each segment into packets."""
PROBE_S = 2.0
TOLERANCE = 0.25
"""How far the measured round trip and rate may be from the requested ones, as a share."""


@dataclass(frozen=True)
class Link:
    """The link of each organisation. Its buffer holds the data of one round trip."""

    rate_mbit_s: float = 100
    round_trip_ms: float = 100
    congestion_control: str = "cubic"


@dataclass(frozen=True)
class Traffic:
    """The payload bytes of TCP sockets."""

    sent_bytes: int
    received_bytes: int


class Loopback:
    """All organisations on this machine's loopback device."""

    def get_host(self, organisation: str) -> str:
        return "127.0.0.1"

    def enter(self, organisation: str) -> AbstractContextManager[None]:
        return nullcontext()


@dataclass(frozen=True)
class Network:
    """The namespaces of some organisations. ``open_network`` creates them."""

    organisations: tuple[str, ...]

    def get_host(self, organisation: str) -> str:
        return f"10.77.{self.organisations.index(organisation)}.2"

    def get_namespace(self, organisation: str) -> str:
        return f"flobc-{os.getpid()}-{organisation}"

    @contextmanager
    def enter(self, organisation: str) -> Iterator[None]:
        """Context manager: sockets and processes that this thread creates belong to the organisation."""
        with open("/proc/thread-self/ns/net") as own, open(f"/run/netns/{self.get_namespace(organisation)}") as other:
            _set_namespace(other.fileno())
            try:
                yield
            finally:
                _set_namespace(own.fileno())

    def execute(self, organisation: str, *commands: str) -> str:
        """Run commands in an organisation, and return the output of the last one. **Raises** BenchError."""
        with self.enter(organisation):
            return [_execute(command) for command in commands][-1]

    def count_traffic(self, organisation: str) -> Traffic:
        """Return the bytes of an organisation's open sockets so far, including those between its own processes."""
        return parse_traffic(self.execute(organisation, "ss -tinH"))

    def count_link_bytes(self, organisation: str) -> int:
        """Return the bytes on an organisation's link so far, both ways. Closed sockets and headers count too."""
        with self.enter(organisation):
            fields = Path("/proc/thread-self/net/dev").read_text(encoding="utf-8").partition("wan:")[2].split()
        return int(fields[0]) + int(fields[8])


def parse_traffic(text: str) -> Traffic:
    """Return the sums in the output of ``ss -ti``. Bytes that were sent again count once."""
    return Traffic(
        *(sum(map(int, re.findall(rf"\b{field}:(\d+)", text))) for field in ("bytes_acked", "bytes_received"))
    )


@contextmanager
def open_network(organisations: Sequence[str], link: Link) -> Iterator[Network]:
    """Context manager: create a network of the hub and these organisations. **Raises** BenchError."""
    network = Network((HUB, *organisations))
    with ExitStack() as cleanup:
        for name in (ROUTER, *network.organisations):
            _execute(f"ip netns add {network.get_namespace(name)}")
            cleanup.callback(_execute, f"ip netns delete {network.get_namespace(name)}")
        with network.enter(ROUTER):
            for name, value in (("ip_forward", 1), ("conf/all/rp_filter", 0), ("conf/default/rp_filter", 0)):
                Path("/proc/sys/net/ipv4", name).write_text(str(value), encoding="utf-8")
        uses_netem = _has_netem(network)
        if not uses_netem:
            cleanup.enter_context(_run_delay_line(network, link))
        for name in network.organisations:
            _connect(network, name, link, uses_netem)
        yield network


def _has_netem(network: Network) -> bool:
    try:
        network.execute(ROUTER, "tc qdisc add dev lo root netem delay 1ms", "tc qdisc delete dev lo root")
    except BenchError:
        return False
    return True


@contextmanager
def _run_delay_line(network: Network, link: Link) -> Iterator[None]:
    """Context manager: run the delay line. The router's table 1 leads to it."""
    program = Path(__file__).with_name("delay_line.py")
    command = [sys.executable, "-I", str(program), "delay", str(link.round_trip_ms / 2000)]
    with network.enter(ROUTER):
        process = subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True)
    with process:
        try:
            if process.stdout is None or not process.stdout.readline():
                raise BenchError("Packets cannot be delayed: this kernel has neither netem nor TUN devices.")
            os.setpriority(os.PRIO_PROCESS, process.pid, -20)  # busy cores must not lengthen the delay
            network.execute(
                ROUTER, f"ip link set dev delay txqueuelen {QUEUE_PACKETS} up", "ip route add default dev delay table 1"
            )
            yield
        finally:
            process.kill()


def _connect(network: Network, organisation: str, link: Link, uses_netem: bool) -> None:
    """Create an organisation's link. Its device is ``wan``, and the router's end has the organisation's name."""
    host = network.get_host(organisation)
    gateway = f"{host.removesuffix('.2')}.1"
    detour = f"ip rule add iif {organisation} table 1"  # codespell:ignore iif
    netem = f"tc qdisc add dev {organisation} root handle 1: netem limit {QUEUE_PACKETS}"
    network.execute(
        ROUTER,
        f"ip link add name {organisation} type veth peer name wan netns {network.get_namespace(organisation)}",
        f"ip address add {gateway}/24 dev {organisation}",
        f"ip link set dev {organisation} up",
        f"{netem} delay {link.round_trip_ms / 2}ms" if uses_netem else detour,
    )
    network.execute(
        organisation,
        "ip link set lo up",
        f"ip address add {host}/24 dev wan",
        "ip link set wan up",
        f"ip route add default via {gateway} congctl {link.congestion_control}",
    )
    if organisation != HUB:
        limit = f"tbf rate {link.rate_mbit_s}mbit burst {BURST} latency {link.round_trip_ms}ms"
        network.execute(organisation, f"tc qdisc add dev wan root {limit}")
        network.execute(ROUTER, f"tc qdisc add dev {organisation} {'parent 1:1' if uses_netem else 'root'} {limit}")


def measure_link(link: Link) -> dict[str, float]:
    """Return the round trip and the rates that TCP gets. **Raises** BenchError if they are not those of ``link``."""
    with open_network(["one", "other"], link) as network:
        measured = {
            "round_trip_ms": 1000 * statistics.median(_measure_round_trip_s(network, "one", "other") for _ in range(5)),
            "up_mbit_s": _measure_rate_mbit_s(network, "one", HUB),
            "down_mbit_s": _measure_rate_mbit_s(network, HUB, "other"),
        }
    for name, value in measured.items():
        expected = link.round_trip_ms if name == "round_trip_ms" else link.rate_mbit_s
        if abs(value / expected - 1) > TOLERANCE:
            raise BenchError(f"The links have {name} {value:.0f} instead of {expected:g}; use a quiet machine.")
    return measured


@contextmanager
def _open_connection(network: Network, client: str, server: str) -> Iterator[tuple[socket.socket, socket.socket]]:
    with network.enter(server):
        listener = socket.create_server((network.get_host(server), 0))
    with listener:
        with network.enter(client):
            near = socket.create_connection(listener.getsockname(), timeout=10)
        with near, listener.accept()[0] as far:
            yield near, far


def _measure_round_trip_s(network: Network, client: str, server: str) -> float:
    with _open_connection(network, client, server) as (near, far):
        start_s = time.monotonic()
        near.sendall(b"?")
        far.sendall(far.recv(1))
        near.recv(1)
        return time.monotonic() - start_s


def _measure_rate_mbit_s(network: Network, sender: str, receiver: str) -> float:
    """Return the rate of a bulk transfer after TCP's slow start."""
    with _open_connection(network, sender, receiver) as (near, far):
        end_s = time.monotonic() + 2 * PROBE_S

        def send() -> None:
            while time.monotonic() < end_s:
                near.sendall(bytes(2**16))
            near.shutdown(socket.SHUT_WR)

        threading.Thread(target=send, daemon=True).start()
        size_bytes = 0
        while data := far.recv(2**20):
            if end_s - PROBE_S < time.monotonic() <= end_s:
                size_bytes += len(data)
        return size_bytes * 8 / PROBE_S / 1e6


def _set_namespace(descriptor: int) -> None:
    # os.setns needs Python 3.12
    if ctypes.CDLL(None, use_errno=True).setns(descriptor, CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "cannot enter a network namespace")


def _execute(command: str) -> str:
    try:
        return subprocess.run(command.split(), capture_output=True, text=True, check=True).stdout
    except FileNotFoundError as error:
        raise BenchError(f"There is no program {error.filename}; install iproute2.") from error
    except subprocess.CalledProcessError as error:
        raise BenchError(f"'{command}' failed ({error.stderr.strip()}); links need Linux and root.") from error
