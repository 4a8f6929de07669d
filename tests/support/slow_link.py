"""A slow network link that can fail, and a broker that is reachable both directly and through such a link."""

import socket
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from flobc.ops.local.free_ports import find_free_port
from flobc.ops.local.kafka import NOTHING_MORE, start_kafka
from tests.support.programs import require_kafka

_HOST = "127.0.0.1"
_PIECE_BYTES = 8_192


class SlowLink:
    """Forwards connections to ``target_port``. The rates are in bytes per second, for each connection.

    When ``sent_bytes`` passes an entry of ``cuts``, the link fails for ``outage_s``: nothing passes, and neither side
    notices. Afterwards, all connections that were open have ended.
    """

    def __init__(self, target_port: int) -> None:
        self._target_port = target_port
        self._listener = socket.create_server((_HOST, 0))
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32_768)
        self._sockets: list[socket.socket] = []
        self._is_up = threading.Event()
        self._is_up.set()
        self.address = f"{_HOST}:{self._listener.getsockname()[1]}"
        self.upload_rate = 1e9
        self.download_rate = 1e9
        self.cuts: list[int] = []
        self.outage_s = 0.0
        self.sent_bytes = 0
        self.received_bytes = 0
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        _end(self._listener, *self._sockets)

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                try:
                    far = socket.create_connection((_HOST, self._target_port))
                except OSError:
                    near.close()
                    continue
                self._sockets += [near, far]
                for ends in ((near, far, True), (far, near, False)):
                    threading.Thread(target=self._carry, args=ends, daemon=True).start()

    def _carry(self, source: socket.socket, target: socket.socket, is_upload: bool) -> None:
        with suppress(OSError):
            while data := source.recv(_PIECE_BYTES):
                self._is_up.wait()
                if is_upload:
                    self.sent_bytes += len(data)
                else:
                    self.received_bytes += len(data)
                if is_upload and self.cuts and self.sent_bytes > self.cuts[0]:
                    self._cut()
                # this is the link's speed, not a wait for something
                time.sleep(len(data) / (self.upload_rate if is_upload else self.download_rate))
                target.sendall(data)
        _end(source, target)

    def _cut(self) -> None:
        self.cuts.pop(0)
        self._is_up.clear()
        time.sleep(self.outage_s)
        lost = self._sockets
        self._sockets = []
        _end(*lost)
        self._is_up.set()


def _end(*sockets: socket.socket) -> None:
    for one in sockets:
        with suppress(OSError):
            one.shutdown(socket.SHUT_RDWR)
        one.close()


@contextmanager
def far_kafka(directory: Path) -> Iterator[tuple[str, SlowLink]]:
    """Yield a broker's direct address, and a link to it. Clients that start at the link's address stay on the link."""
    port = find_free_port(_HOST)
    with closing(SlowLink(port)) as link, kafka_behind(directory, port, link.address) as address:
        yield address, link


@contextmanager
def kafka_behind(
    directory: Path, port: int, advertised: str, settings: Mapping[str, str] = NOTHING_MORE
) -> Iterator[str]:
    """Yield the direct address of a broker that also listens at ``port``, which it advertises as ``advertised``.

    That listener is called FAR in ``settings``.
    """
    own = "PLAINTEXT://{host}:{port},CONTROLLER://{host}:{controller_port}"
    more = {
        "listeners": f"{own},FAR://{_HOST}:{port}",
        "advertised.listeners": f"{own},FAR://{advertised}",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,FAR:PLAINTEXT",
        **settings,
    }
    require_kafka(in_container=False)
    kafka = start_kafka(directory, more=more)
    try:
        yield kafka.address
    finally:
        kafka.stop(0)
