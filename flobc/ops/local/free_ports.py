"""Finds free ports for servers that are about to start.

Servers take seconds until they listen, so probing a port is not enough: two commands could get the same port. Ports
given out in the last two minutes are recorded in a file that all processes of a user share, and are not reused.
"""

import contextlib
import fcntl
import random
import socket
import time
from collections.abc import Iterator, Sequence

from flobc.host.cache_directory import get_cache

_PORTS = (20_000, 32_000)
_RESERVED_S = 120
"""How long a port stays reserved. After this time, its server listens on it or has failed to start."""


def find_free_port(host: str = "127.0.0.1") -> int:
    """Return a port that is free and that was not given out recently.

    It lies below the range of ephemeral ports. Otherwise a client that keeps reconnecting to a stopped server could be
    assigned the server's own port.
    """
    with _reservations() as reserved:
        while True:
            port = random.randrange(*_PORTS)
            if port in reserved:
                continue
            with contextlib.suppress(OSError), socket.socket() as probe:
                probe.bind((host, port))
                reserved[port] = time.time()
                return port


def find_free_addresses(host: str, count: int, existing: Sequence[str] = ()) -> tuple[str, ...]:
    """Return the ``existing`` addresses, followed by free ones as ``HOST:PORT`` until there are ``count``.

    Each new address differs from all others, even if the file of reserved ports cannot be written.
    """
    addresses = list(existing)
    while len(addresses) < count:
        address = f"{host}:{find_free_port(host)}"
        if address not in addresses:
            addresses.append(address)
    return tuple(addresses)


@contextlib.contextmanager
def _reservations() -> Iterator[dict[int, float]]:
    """Context manager: yield the ports that were given out recently, with the times, from the shared file.

    If the file cannot be written, yield an empty dict.
    """
    with contextlib.ExitStack() as stack:
        try:
            path = get_cache() / "ports"
            path.parent.mkdir(parents=True, exist_ok=True)
            file = stack.enter_context(path.open("a+b", buffering=0))
            fcntl.flock(file, fcntl.LOCK_EX)
            file.seek(0)
            reserved = _read(file.read().decode(errors="replace"))
        except OSError, RuntimeError:  # no home directory, a full disk, or a file system without locks
            reserved = {}
            file = None

        yield reserved

        if file is not None:
            with contextlib.suppress(OSError):
                file.truncate(0)
                file.write("".join(f"{port} {given_s}\n" for port, given_s in reserved.items()).encode())


def _read(text: str) -> dict[int, float]:
    """Return the ports in the shared file that are still reserved, each with the time when it was given out."""
    now_s = time.time()
    reserved = {}
    for line in text.splitlines():
        with contextlib.suppress(ValueError):  # a crash may have truncated a line
            port, given_s = line.split()
            if now_s - _RESERVED_S < float(given_s) <= now_s:
                reserved[int(port)] = float(given_s)
    return reserved
