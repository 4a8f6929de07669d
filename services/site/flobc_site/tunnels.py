"""Accepts connections, and copies bytes between two sockets. Each direction of a connection has a thread."""

import logging
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

MAX_CONNECTIONS = 512
"""Per listener and client address. Enough for three nodes that each connect to a hundred validators and to Kafka."""
_PIECE_BYTES = 1 << 20
"""Large, because a thread waits for the interpreter's lock twice per piece."""
_RETRY_S = 0.1

logger = logging.getLogger(__name__)


class Tunnels:
    """Listeners and connections that end together. Any thread may call the methods."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._sockets: set[socket.socket] = set()
        self._connection_counts: Counter[tuple[socket.socket, str]] = Counter()
        self._is_closed = False

    def serve(self, listener: socket.socket, handle: Callable[[socket.socket], None]) -> None:
        """Take over a listener, and call ``handle`` in a new thread for each client. It may raise OSError."""
        with self._lock:
            self._sockets.add(listener)  # already here, so that its port is free after any later ``close``
        threading.Thread(target=self._accept, args=(listener, handle), name="flobc-listener", daemon=True).start()

    def forward(self, listener: socket.socket, connect: Callable[[], socket.socket]) -> None:
        """Take over a listener, and join each client with a new connection of ``connect``."""
        self.serve(listener, lambda client: self.join(client, connect()))

    def join(self, client: socket.socket, server: socket.socket) -> None:
        """Copy bytes both ways until one side ends, and close both (RFC 9110, 9.3.6).

        Raises:
            OSError: If a socket is already closed, or ``close`` was called.
        """
        with server, self._tracking(client), self._tracking(server):
            for side in (client, server):
                side.settimeout(None)
                side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                side.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)

            reply_thread = threading.Thread(target=_copy, args=(server, client), name="flobc-tunnel", daemon=True)
            reply_thread.start()
            _copy(client, server)
            reply_thread.join()

    def close(self) -> None:
        """End all listeners and tunnels, and refuse later ones."""
        with self._lock:
            self._is_closed = True
            _shut_down(*self._sockets)

    @contextmanager
    def _tracking(self, tracked_socket: socket.socket) -> Iterator[None]:
        """Context manager: register a socket so that ``close`` can shut it down, and close the socket on exit."""
        with tracked_socket:
            try:
                with self._lock:
                    if self._is_closed:
                        raise ConnectionAbortedError
                    self._sockets.add(tracked_socket)
                yield
            finally:
                with self._lock:
                    self._sockets.discard(tracked_socket)

    def _accept(self, listener: socket.socket, handle: Callable[[socket.socket], None]) -> None:
        """Accept clients until ``close`` is called. Only the first error is logged, and no error ends the loop."""
        has_warned = False
        with suppress(ConnectionAbortedError), self._tracking(listener):
            while not self._is_closed:
                try:
                    self._accept_one(listener, handle)
                except (OSError, RuntimeError) as error:  # such as a lack of descriptors or threads
                    if not (has_warned or self._is_closed):
                        logger.warning("the site drops connections at port %d: %s", listener.getsockname()[1], error)
                    has_warned = True
                    if not isinstance(error, ConnectionError):
                        time.sleep(_RETRY_S)

    def _accept_one(self, listener: socket.socket, handle: Callable[[socket.socket], None]) -> None:
        """Accept one client and handle it in a new thread, unless its host already has ``MAX_CONNECTIONS``."""
        client, (host, *_) = listener.accept()

        def run() -> None:
            try:
                with client, suppress(OSError):  # the client sees that its connection ends, and reports it
                    handle(client)
            finally:
                with self._lock:
                    self._connection_counts -= Counter([(listener, host)])

        with self._lock:
            if self._connection_counts[listener, host] >= MAX_CONNECTIONS:
                client.close()
                raise ConnectionRefusedError(f"{host} already has {MAX_CONNECTIONS}")
            threading.Thread(target=run, name="flobc-tunnel", daemon=True).start()
            self._connection_counts[listener, host] += 1


def _copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while piece := source.recv(_PIECE_BYTES):
            target.sendall(piece)
    _shut_down(source, target)


def _shut_down(*sockets: socket.socket) -> None:
    """Wake the threads that wait for these sockets, which ``close`` would not do."""
    for each in sockets:
        with suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)
