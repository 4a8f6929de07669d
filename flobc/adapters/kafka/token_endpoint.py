"""Where a client gets its access tokens. Settings import this, so it needs no OAuth library."""

import re
import ssl
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

from flobc.errors import UsageError
from flobc.ports.http_proxy import HttpProxy

BEARER_TOKEN = re.compile(r"[A-Za-z0-9._~+/-]+=*")
"""The form of a bearer token (RFC 6750, section 2.1)."""
RETRY_DELAY_S = 1.0


@dataclass(frozen=True)
class TokenEndpoint:
    """An OAuth server's token endpoint, and this client's credentials.

    Attributes:
        url: The endpoint, with HTTP or HTTPS.
        client_id: The name under which the server knows this client.
        client_secret: The client's password. Neither ``repr`` nor any message shows it.
        scope: The scopes to ask for, separated by spaces, or None for the server's default.
        ca_file: A PEM file with CAs that TLS trusts beside the system's.
        proxy: The HTTP proxy through which requests tunnel, if any.
    """

    url: str
    client_id: str
    client_secret: str = field(repr=False)
    scope: str | None = None
    ca_file: Path | None = None
    proxy: HttpProxy | None = None

    @property
    def address(self) -> str:
        """The server's ``host:port``.

        Raises:
            ValueError: If the URL has an invalid port.
        """
        parts = urlsplit(self.url)
        host = parts.hostname or ""
        if ":" in host:  # IPv6
            host = f"[{host}]"

        default_port = 443 if self.has_tls else 80
        return f"{host}:{parts.port or default_port}"

    @property
    def has_tls(self) -> bool:
        """Whether the URL uses HTTPS."""
        return urlsplit(self.url).scheme == "https"

    def build_context(self) -> ssl.SSLContext:
        """Return the TLS context for the server.

        Raises:
            UsageError: If the CA's file is invalid.
        """
        context = ssl.create_default_context()
        try:
            if self.ca_file is not None:
                context.load_verify_locations(self.ca_file)
        except OSError as error:
            raise UsageError(
                f"The CA {self.ca_file} cannot be used ({error.strerror or error}); give a readable PEM file."
            ) from error
        return context
