"""A long network link on this machine: a TCP proxy that delays all bytes and limits their rate.

It loses nothing, and has neither TCP's slow start nor its window. So it shows the round trips of the programs, not
those of the kernel.
"""

import queue
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from flobc.ops.local.launcher import HOST

_READ_BYTES = 1 << 18


class Distance(NamedTuple):
    """The time of a link's round trip, and the rate of each direction of each connection."""

    round_trip_s: float
    bits_per_s: float


class DelayedLink:
    """Forwards connections from its own ``address`` to the ``target`` on this machine, given as HOST:PORT."""

    def __init__(self, target: str, distance: Distance) -> None:
        self._target_port = int(target.rpartition(":")[2])
        self._delay_s = distance.round_trip_s / 2
        self._bytes_per_s = distance.bits_per_s / 8

        self._listener = socket.create_server((HOST, 0))
        self.address = f"{HOST}:{self._listener.getsockname()[1]}"
        _start_thread(self._accept)

    def close(self) -> None:
        """Accept no more connections. Open ones end with their programs."""
        _shut_down(self._listener)
        self._listener.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                _start_thread(self._connect, client)

    def _connect(self, client: socket.socket) -> None:
        """Connect a client to the target, and forward both directions until they end."""
        with suppress(OSError), client, socket.create_connection((HOST, self._target_port)) as server:
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

            upload = _start_thread(self._forward, client, server)
            self._forward(server, client)
            upload.join()

    def _forward(self, source: socket.socket, target: socket.socket) -> None:
        """Copy bytes in one direction until the source ends."""
        in_transit: queue.SimpleQueue[tuple[float, bytes] | None] = queue.SimpleQueue()
        delivery = _start_thread(_deliver, in_transit, target)

        # The link sends one piece after another at its rate. A piece arrives one delay after it was sent.
        busy_until_s = 0.0
        with suppress(OSError):
            while data := source.recv(_READ_BYTES):
                busy_until_s = max(busy_until_s, time.monotonic()) + len(data) / self._bytes_per_s
                in_transit.put((busy_until_s + self._delay_s, data))

        in_transit.put(None)
        delivery.join()


def _deliver(in_transit: queue.SimpleQueue[tuple[float, bytes] | None], target: socket.socket) -> None:
    """Send each queued piece to ``target`` when it is due. None in the queue ends the connection."""
    with suppress(OSError):
        for due_s, data in iter(in_transit.get, None):
            time.sleep(max(0.0, due_s - time.monotonic()))
            target.sendall(data)
    _shut_down(target)


def _shut_down(end: socket.socket) -> None:
    with suppress(OSError):
        end.shutdown(socket.SHUT_RDWR)


def _start_thread(work: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread
