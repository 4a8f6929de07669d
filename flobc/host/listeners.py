"""Listening sockets. The host ``[::]`` means all addresses of both families, also on a machine without IPv6."""

import socket


def choose_host(host: str) -> str:
    """Return the address to bind for the host of a HOST:PORT. An empty host means the same as ``[::]``."""
    host = host.strip("[]") or "::"
    return "0.0.0.0" if host == "::" and not socket.has_dualstack_ipv6() else host


def listen(host: str, port: int, backlog: int | None = None) -> socket.socket:
    """Return a listening TCP socket.

    Args:
        host: The address to bind, as for ``choose_host``.
        port: The port; 0 means any free one.
        backlog: How many connections may wait to be accepted. By default, Python chooses.

    Raises:
        OSError: If the address cannot be bound.
        OverflowError: If the port is out of range.
    """
    host = choose_host(host)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    return socket.create_server((host, port), family=family, backlog=backlog, dualstack_ipv6=host == "::")
