"""Find out why a server refuses a TLS connection. Client libraries often report only that the connection was closed."""

import socket
import ssl
from collections.abc import Callable

CONNECT_S = 5.0
ANSWER_S = 3.0
"""How long a server may take to reject our certificate. If it accepts the certificate, it sends nothing."""
_CERTIFICATE_REFUSAL_ALERTS = ("CERTIFICATE", "UNKNOWN_CA", "HANDSHAKE_FAILURE", "ACCESS_DENIED", "DECRYPT_ERROR")
"""TLS alerts which mean that the server rejected our certificate.

Other alerts may be temporary errors of the server.
"""


def connect_directly(address: str) -> socket.socket:
    """Return a connection to ``host:port``.

    Raises:
        OSError: If the server is unreachable.
        ValueError: If the port is not a number.
    """
    host, _, port = address.rpartition(":")
    return socket.create_connection((host.strip("[]"), int(port)), CONNECT_S)


def ask_for_expiry(
    address: str,
    context: ssl.SSLContext,
    connect: Callable[[str], socket.socket] = connect_directly,
    server_name: str | None = None,
) -> float | None:
    """Ask a server when its certificate expires.

    Args:
        address: The server's ``host:port``.
        context: The CAs to trust, and our own certificate.
        connect: Opens the connection, for example through a proxy.
        server_name: The name in the server's certificate. By default, the host of ``address``.

    Returns:
        The time in seconds since 1970, or None if no TLS connection is made.
    """
    host = server_name or _get_host(address)
    try:
        with (
            connect(address.strip()) as tcp_socket,
            context.wrap_socket(tcp_socket, server_hostname=host) as tls_socket,
        ):
            certificate = tls_socket.getpeercert() or {}
            return ssl.cert_time_to_seconds(str(certificate.get("notAfter")))
    except OSError, ValueError:
        return None


def _get_host(address: str) -> str:
    host, _, _ = address.strip().rpartition(":")
    return host.strip("[]")


def ask_for_refusal(
    address: str, context: ssl.SSLContext, connect: Callable[[str], socket.socket] = connect_directly
) -> str | None:
    """Find out why a server refuses a TLS connection.

    Args:
        address: The server's ``host:port``.
        context: The CAs to trust, and our own certificate.
        connect: Opens the connection, for example through a proxy.

    Returns:
        The reason as a phrase, or None if the server accepts the connection or cannot be reached.
    """
    host = _get_host(address)
    try:
        with (
            connect(address.strip()) as tcp_socket,
            context.wrap_socket(tcp_socket, server_hostname=host) as tls_socket,
        ):
            # With TLS 1.3, a server checks our certificate only after our half of the handshake. Its answer would
            # be lost if we sent anything in the meantime.
            tls_socket.settimeout(ANSWER_S)
            tls_socket.recv(1)
    except ssl.SSLCertVerificationError as error:
        return f"its certificate is not trusted: {error.verify_message}"
    except ssl.SSLError as error:
        if any(word in str(error.reason) for word in _CERTIFICATE_REFUSAL_ALERTS):
            return f"it rejects our certificate: {error.reason}"
    except OSError, ValueError:
        pass
    return None
