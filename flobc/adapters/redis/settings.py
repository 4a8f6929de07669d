"""How to reach Redis. Every service reads such settings, but only ledgers need to import Redis's client."""

import re
from dataclasses import dataclass, field, replace
from pathlib import Path
from urllib.parse import unquote, urlsplit

from flobc.errors import UsageError

DEFAULT_PORT = 6379
SENTINEL_PORT = 26379
_URL = re.compile(
    r"redis(?P<tls>s)?(?P<sentinel>\+sentinel)?://(?:(?P<login>[^/?#]*)@)?(?P<hosts>[^/?#]+)(?P<path>[^?#]*)"
)
_SERVER_FORM = "redis[s]://[user:password@]host[:port][/database]"
_SENTINEL_FORM = "redis[s]+sentinel://[user:password@]host[:port],host[:port].../master[/database]"


@dataclass(frozen=True)
class RedisSettings:
    """How to connect to a server, and the prefix of this chain's keys. ``repr`` does not show passwords.

    Attributes:
        prefix: Precedes every key. It contains the chain id, so that chains can share a server.
        host: The server's name or IP address, without brackets.
        port: The server's port.
        user: The ACL user, or None for the default one.
        password: That user's password, if the server requires one.
        database: The number of the database.
        tls: Whether connections use TLS, also those to Sentinels.
        tls_ca: A file with trusted authorities, or None for the system's.
        tls_certificate: The client's own certificate, for mutual TLS.
        tls_key: The private key of that certificate.
        connect_timeout_s: How long opening a connection may take.
        timeout_s: How long a command waits for the server to send or accept data.
        sentinels: Hosts and ports of Sentinels. With them, ``host`` and ``port`` are not used: each new connection asks
            the Sentinels for the current master.
        master: The name under which the Sentinels watch the server.
        sentinel_password: The password of the Sentinels, if they require one.

    Raises:
        UsageError: If the prefix is empty, or a TLS file is missing.
    """

    prefix: str
    host: str = "127.0.0.1"
    port: int = DEFAULT_PORT
    user: str | None = None
    password: str | None = field(default=None, repr=False)
    database: int = 0
    tls: bool = False
    tls_ca: Path | None = None
    tls_certificate: Path | None = None
    tls_key: Path | None = None
    connect_timeout_s: float = 2.0
    timeout_s: float = 5.0
    sentinels: tuple[tuple[str, int], ...] = ()
    master: str = ""
    sentinel_password: str | None = field(default=None, repr=False)

    def __post_init__(self) -> None:
        if not self.prefix:
            raise UsageError("The Redis key prefix is empty, so chains would overwrite one another; use the chain id.")
        for path in (self.tls_ca, self.tls_certificate, self.tls_key):
            if path is not None and not path.is_file():
                raise UsageError(f"There is no TLS file {path} for Redis; check the path.")

    @property
    def address(self) -> str:
        """Host and port, or those of the Sentinels and the master's name, for messages."""
        if self.sentinels:
            return f"{','.join(show_address(*sentinel) for sentinel in self.sentinels)}/{self.master}"
        return show_address(self.host, self.port)

    @classmethod
    def from_url(cls, url: str, prefix: str) -> RedisSettings:
        """Return the settings of an address in one of these forms. ``rediss`` instead of ``redis`` means TLS.

        - ``host[:port]``
        - ``redis://[user:password@]host[:port][/database]``
        - ``redis+sentinel://[user:password@]host[:port],host[:port].../master[/database]``

        Raises:
            UsageError: If it has none of them. The message does not quote the URL, which may include a password.
        """
        try:
            return cls._parse(url if "://" in url else f"redis://{url}", prefix)
        except ValueError:
            form = _SENTINEL_FORM if "+sentinel://" in url else _SERVER_FORM
            raise UsageError(f"The Redis address is not of the form {form}; correct it.") from None

    @classmethod
    def _parse(cls, url: str, prefix: str) -> RedisSettings:
        """Return the settings in a URL with a scheme, or raise ValueError if it is malformed."""
        match = _URL.fullmatch(url)
        if match is None:
            raise ValueError("not a Redis URL")

        master = ""
        database = match["path"].strip("/")
        if match["sentinel"]:
            master, _, database = database.partition("/")
            if not master:
                raise ValueError("no master")
        if database and not database.isdecimal():
            raise ValueError("a wrong database")

        user, _, password = (match["login"] or "").partition(":")
        settings = cls(
            prefix=prefix,
            user=unquote(user) or None,
            password=unquote(password) or None,
            database=int(database or 0),
            tls=bool(match["tls"]),
        )

        if match["sentinel"]:
            sentinels = tuple(_parse_address(each, SENTINEL_PORT) for each in match["hosts"].split(","))
            return replace(settings, sentinels=sentinels, master=unquote(master))
        host, port = _parse_address(match["hosts"], DEFAULT_PORT)
        return replace(settings, host=host, port=port)


def _parse_address(address: str, default_port: int) -> tuple[str, int]:
    """Return host and port, or raise ValueError."""
    parts = urlsplit(f"//{address.strip()}")
    if not parts.hostname or "," in address:
        raise ValueError("no single host")
    return parts.hostname, parts.port or default_port


def show_address(host: str, port: int) -> str:
    """Return HOST:PORT, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
