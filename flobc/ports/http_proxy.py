"""An HTTP proxy through which clients open tunnels to their servers (CONNECT)."""

import base64
import http.client
import re
import socket
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass, field

from flobc.errors import TransientError, UsageError
from flobc.ports.tls_diagnosis import CONNECT_S

_WORD = r"[\w.~!$&'()*+,;=-]+"
"""Characters that a URL allows in a user or password as they are. Kafka's client does not decode any others."""
_URL = re.compile(rf"http://(?:({_WORD}:{_WORD})@)?([\w.-]+|\[[0-9a-fA-F:]+\]):(\d{{1,5}})/?", re.ASCII)
_RETRY_DELAY_S = 1.0
_REFUSED = re.compile(r"Tunnel connection failed: (40[1357].*)")


@dataclass(frozen=True)
class HttpProxy:
    """A proxy's ``host:port``, and its ``user:password`` if it requires a login. ``repr`` does not show the login."""

    address: str
    login: str | None = field(default=None, repr=False)

    @classmethod
    def from_url(cls, url: str) -> HttpProxy:
        """Return the proxy at ``http://[user:password@]host:port``.

        Raises:
            UsageError: If the URL has another form. The message does not quote it, because it may have a password.
        """
        match = _URL.fullmatch(url)
        if match is None or int(match[3]) > 0xFFFF:
            raise UsageError(
                "The address of the HTTP proxy is not of the form http://[user:password@]host:port, with only letters, "
                "digits and -._~!$&'()*+,;= in user and password; correct it."
            )

        login, host, port = match.groups()
        return cls(f"{host}:{port}", login)

    @property
    def url(self) -> str:
        """The URL for libraries, which contains the password."""
        return f"http://{self.address}" if self.login is None else f"http://{self.login}@{self.address}"

    def connect(self, server: str) -> socket.socket:
        """Return a tunnel to ``server`` (``host:port``).

        Raises:
            OSError: If the proxy is unreachable, refuses the tunnel, or does not answer in HTTP.
        """
        headers = {"Host": server}
        if self.login is not None:
            headers["Proxy-Authorization"] = f"Basic {base64.b64encode(self.login.encode()).decode()}"

        with closing(http.client.HTTPConnection(self.address, timeout=CONNECT_S)) as connection:
            try:
                connection.set_tunnel(server, headers=headers)
                connection.connect()
            except http.client.HTTPException as error:
                raise OSError(f"no valid HTTP: {error!r}") from error
            tunnel: socket.socket = connection.sock.dup()
            return tunnel

    def require_tunnel(self, servers: Sequence[str]) -> None:
        """Check that the proxy opens a tunnel to one of these servers. Client libraries do not say why it does not.

        Args:
            servers: One or more addresses (``host:port``). If all fail, the error names the last.

        Raises:
            UsageError: If the proxy refuses the login or the server.
            TransientError: If the proxy or the server is unreachable.
        """
        for server in map(str.strip, servers):
            try:
                self.connect(server).close()
            except OSError as error:
                reason = str(error)
            else:
                return

        self.raise_refusal(server, reason)
        raise TransientError(
            f"Cannot reach {server} through the HTTP proxy at {self.address} ({reason}); trying again.", _RETRY_DELAY_S
        )

    def raise_refusal(self, server: str, reason: str) -> None:
        """Raise an error if a failure of ``connect`` was a refusal by the proxy.

        Args:
            server: The address to which the tunnel was to lead.
            reason: The text of the error that ``connect`` raised.

        Raises:
            UsageError: If the proxy answered with the status 401, 403, 405 or 407.
        """
        if refusal := _REFUSED.match(reason):
            raise UsageError(
                f"The HTTP proxy at {self.address} refuses a tunnel to {server} ({refusal[1]}); correct its user and "
                "password, or ask its operator to allow CONNECT to this host and port."
            )
