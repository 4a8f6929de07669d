"""Connects to Redis, adds the chain's prefix to keys, translates errors, and checks the server's settings."""

import ssl
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Protocol

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from redis.sentinel import MasterNotFoundError

from flobc.adapters.redis.settings import RedisSettings, show_address
from flobc.errors import FlobcError, StoreFullError, TransientError, UsageError
from flobc.host.own_servers import find_password
from flobc.ports.telemetry import SILENCE, Meter
from flobc.ports.tls_diagnosis import ask_for_refusal


def find_refusal(settings: RedisSettings) -> str | None:
    """Return the reason why TLS connections fail, or None. None can also mean that no server is reachable."""
    try:
        context = ssl.create_default_context(cafile=settings.tls_ca)
        if settings.tls_certificate is not None:
            context.load_cert_chain(settings.tls_certificate, settings.tls_key, "")  # never ask for a password
    except OSError as error:
        return str(error)

    for host, port in settings.sentinels or [(settings.host, settings.port)]:
        refusal = ask_for_refusal(show_address(host, port), context)
        if refusal:
            return refusal
    return None


def _build_transport_options(settings: RedisSettings) -> dict[str, Any]:
    """Return the library's options that apply to servers and to Sentinels."""
    options: dict[str, Any] = {
        "socket_connect_timeout": settings.connect_timeout_s,
        "socket_timeout": settings.timeout_s,
        "socket_read_size": _READ_SIZE_BYTES,
        # No automatic retries: a repeated compare-and-set would report that another client was faster.
        "retry": Retry(NoBackoff(), 0),
        "protocol": 2,
    }

    if settings.tls:
        options |= {
            "ssl": True,
            "ssl_ca_certs": _name_file(settings.tls_ca),
            "ssl_certfile": _name_file(settings.tls_certificate),
            "ssl_keyfile": _name_file(settings.tls_key),
        }
    return options


def _name_file(path: Path | None) -> str | None:
    return None if path is None else str(path)


RETRY_DELAY_S = 1.0
_READ_SIZE_BYTES = 1 << 18
_SCANNED_KEYS = 1_000
_OLDEST_VERSION = (6, 2)
_OTHER_MODES = {
    "cluster": "runs in cluster mode, which cannot write a block and its state together; use a server without it.",
    "sentinel": "is a Sentinel, which stores nothing; give it as redis+sentinel://HOST:PORT,HOST:PORT/MASTER.",
}
_OUT_OF_MEMORY = "command not allowed when used memory"
"""The server's error contains this text if a write exceeds maxmemory, also in transactions and scripts."""


class _PinnedClient:
    """A client with one connection, which it does not replace while ``has_begun`` is set."""

    def __init__(self, open_client: Callable[..., Any]) -> None:
        self.has_begun = False
        self.redis = open_client(redis_connect_func=self._log_in)

    def _log_in(self, connection: Any) -> None:
        if self.has_begun:
            raise redis.ConnectionError("the connection ended between two writes that belong together")
        connection.on_connect()


class RedisCommands(Protocol):
    """What the stores need: a ``RedisClient``, or ``StoredKeys`` for reading a stopped server's files.

    Attributes:
        address: Where the keys are, for messages.
    """

    address: str

    def key(self, *parts: object) -> str:
        """Return a key with the chain's prefix."""

    def call(self, *command: Any) -> Any:
        """Run one command and return its answer."""

    def write_together(self, commands: Sequence[Sequence[Any]]) -> None:
        """Run commands that take effect together or not at all."""

    def prepare(self, script: str) -> Callable[[Sequence[str], Sequence[Any]], Any]:
        """Return a function that runs a Lua script atomically, given keys and arguments."""

    def on_one_connection(self) -> AbstractContextManager[None]:
        """Return a context manager in which this thread's commands stay in order."""


class RedisClient:
    """A pool of connections, opened at first use. Thread-safe.

    All methods raise TransientError if the server is unreachable or full, and UsageError if it refuses the login.

    Args:
        settings: How to reach the server or its Sentinels, and the prefix of the chain's keys.
        meter: Where to record the durations and errors of commands.

    Attributes:
        address: The server's address for messages, without a password.
        prefix: What ``key`` puts before each key.
    """

    def __init__(self, settings: RedisSettings, meter: Meter = SILENCE) -> None:
        self._meter = meter
        self._settings = settings
        self.address = settings.address
        self.prefix = settings.prefix
        self._user = settings.user or "default"

        transport = _build_transport_options(settings)
        password = settings.password or find_password("redis", settings.address)
        options = {"db": settings.database, "username": settings.user, "password": password, **transport}
        self._sentinels: list[Any] = []  # Any, because the library's type annotations are incomplete
        if settings.sentinels:
            sentinel_options = {"password": settings.sentinel_password, **transport}
            sentinel: Any = redis.Sentinel(settings.sentinels, sentinel_kwargs=sentinel_options)
            self._sentinels = list(sentinel.sentinels)
            self._open_client: Callable[..., Any] = partial(sentinel.master_for, settings.master, **options)
        else:
            self._open_client = partial(redis.Redis, settings.host, settings.port, **options)

        self._pool = self._open_client()
        self._idle_clients: list[_PinnedClient] = []
        self._thread = threading.local()

    @property
    def _pinned_client(self) -> _PinnedClient | None:
        return getattr(self._thread, "pinned_client", None)

    @property
    def _redis(self) -> Any:
        return self._pool if self._pinned_client is None else self._pinned_client.redis

    @contextmanager
    def on_one_connection(self) -> Iterator[None]:
        """Context manager: send this thread's commands over one connection. If it breaks, all further commands fail.

        This keeps dependent writes in order across a failover. A failover can lose the old master's newest writes,
        although it has acknowledged them. But a replica applies writes in order, so if the new master has a write of
        this connection, it also has all earlier ones. Reconnecting in between would break this guarantee.
        """
        if self._pinned_client is not None:  # a nested use shares the outer connection
            yield
            return

        try:
            pinned_client = self._idle_clients.pop()
        except IndexError:
            pinned_client = _PinnedClient(self._open_client)

        self._thread.pinned_client = pinned_client
        try:
            yield
        finally:
            self._thread.pinned_client = None
            pinned_client.has_begun = False
            self._idle_clients.append(pinned_client)

    def key(self, *parts: object) -> str:
        """Return a key with the chain's prefix."""
        return ":".join([self.prefix, *map(str, parts)])

    def call(self, *command: Any) -> Any:
        """Send one command and return its answer."""
        with self._measuring(str(command[0])):
            return self._redis.execute_command(*command)

    def write_together(self, commands: Sequence[Sequence[Any]]) -> None:
        """Send commands that take effect together or not at all (MULTI).

        A server without free memory rejects even reads that are sent like this.
        """
        with self._measuring("MULTI"), self._redis.pipeline(transaction=True) as pipeline:
            for command in commands:
                pipeline.execute_command(*command)
            pipeline.execute()

    def prepare(self, script: str) -> Callable[[Sequence[str], Sequence[Any]], Any]:
        """Return a function that runs a Lua script atomically, given keys and arguments."""
        prepared = self._pool.register_script(script)

        def run(keys: Sequence[str], arguments: Sequence[Any]) -> Any:
            with self._measuring("EVALSHA"):
                return prepared(keys=list(keys), args=list(arguments), client=self._redis)

        return run

    def get_info(self) -> dict[str, Any]:
        """Return the server's information about itself (INFO)."""
        with self._measuring("INFO"):
            return dict(self._redis.info())

    def forget_all(self) -> int:
        """Delete all keys with the chain's prefix and return their number."""
        num_deleted = 0
        cursor = "0"
        while True:
            cursor, keys = self.call("SCAN", cursor, "MATCH", self.key("*"), "COUNT", _SCANNED_KEYS)
            if keys:
                self.call("UNLINK", *keys)
                num_deleted += len(keys)
            if int(cursor) == 0:  # the scan is complete
                return num_deleted

    def close(self) -> None:
        """Close all connections."""
        self._pool.close()
        for pinned_client in self._idle_clients:
            pinned_client.redis.close()
        for sentinel in self._sentinels:
            sentinel.close()

    @contextmanager
    def _measuring(self, command: str) -> Iterator[None]:
        """Context manager: measure a command and translate the library's errors."""
        start_s = time.monotonic()
        try:
            with self._translating_errors():
                yield
        except FlobcError:
            self._meter.add("flobc_redis_errors_total")
            raise
        finally:
            if self._pinned_client is not None:
                self._pinned_client.has_begun = True
        self._meter.observe("flobc_redis_command_seconds", time.monotonic() - start_s, command=command.lower())

    @contextmanager
    def _translating_errors(self) -> Iterator[None]:
        """Context manager: turn the library's errors into UsageError for refusals, and TransientError for outages."""
        try:
            yield
        except (redis.AuthenticationError, redis.exceptions.NoPermissionError) as error:
            raise UsageError(
                f"Redis at {self.address} refuses the user {self._user} ({error}); check its password and permissions."
            ) from error
        except redis.ReadOnlyError as error:
            raise _build_replica_error(self.address) from error
        except redis.RedisError as error:
            is_unreachable = isinstance(error, redis.ConnectionError)
            refusal = find_refusal(self._settings) if is_unreachable and self._settings.tls else None
            if refusal is not None:
                raise UsageError(
                    f"No TLS connection to Redis at {self.address} ({refusal}); correct CA, certificate and key."
                ) from error

            if isinstance(error, MasterNotFoundError):
                raise self._explain_missing_master() from None  # the library's text may contain passwords

            if _OUT_OF_MEMORY in str(error):
                raise StoreFullError(
                    f"Redis at {self.address} has no room left: it has reached its maxmemory; raise that setting.",
                    RETRY_DELAY_S,
                ) from error
            raise TransientError(
                f"Redis at {self.address} cannot be used now ({error}); check that it runs and has room.", RETRY_DELAY_S
            ) from error

    def _explain_missing_master(self) -> FlobcError:
        """Ask the Sentinels why they name no master, because the library reports all causes in the same way."""
        master_names: set[str] = set()
        for sentinel in self._sentinels:
            try:
                master_names.update(sentinel.sentinel_masters())
            except redis.AuthenticationError as error:
                return UsageError(
                    f"The Sentinels at {self.address} refuse the login ({error}); correct "
                    "FLOBC_REDIS_SENTINEL_PASSWORD_FILE."
                )
            except redis.RedisError:
                continue

        if master_names and self._settings.master not in master_names:
            return UsageError(
                f"The Sentinels at {self.address} watch no master of this name, only "
                f"{', '.join(sorted(master_names))}; correct the address."
            )

        cause = "its master is down, and no replica has taken over yet" if master_names else "no Sentinel answers"
        return TransientError(f"Redis at {self.address} cannot be used now: {cause}; trying again.", RETRY_DELAY_S)


def check_server(client: RedisClient) -> None:
    """Check that the server takes writes and keeps its data: an AOF or a replica, no eviction, version 6.2 or newer.

    Raises:
        UsageError: If a setting is wrong. The message has the command that fixes it.
        TransientError: If Redis is unreachable, or is a replica.
    """
    info = client.get_info()
    mode = str(info.get("redis_mode", info.get("server_mode")))  # Valkey has the second name
    if mode in _OTHER_MODES:
        raise UsageError(f"Redis at {client.address} {_OTHER_MODES[mode]}")
    if info.get("role") == "slave":
        raise _build_replica_error(client.address)

    version = str(info.get("redis_version", "0.0"))
    if _parse_version(version) < _OLDEST_VERSION:
        raise UsageError(f"Redis at {client.address} has version {version}, but 6.2 or newer is required; upgrade it.")

    # An active replication backlog counts like a replica, so that a ledger can start while a failover has left the
    # master alone. A master keeps its backlog for an hour after its last replica has gone, and a promoted replica has
    # a backlog too.
    if not (info.get("aof_enabled") or info.get("connected_slaves") or info.get("repl_backlog_active")):
        why = "has appendonly no and no replica, so a crash would lose certified blocks; add a replica, or"
        raise _build_setting_error(client, why, "appendonly yes")

    policy = str(info.get("maxmemory_policy"))
    if policy != "noeviction" and not policy.startswith("volatile-"):  # these evict only keys that expire; ours do not
        why = f"has maxmemory-policy {policy}, so it would drop parts of blocks and models when memory runs short;"
        raise _build_setting_error(client, f"{why} set noeviction at its provider, or", "maxmemory-policy noeviction")


def _build_setting_error(client: RedisClient, why: str, setting: str) -> UsageError:
    has_sentinels = "/" in client.address  # then the master's address is not known here
    address = "MASTER:PORT" if has_sentinels else client.address
    host, _, port = address.rpartition(":")
    return UsageError(
        f"Redis at {client.address} {why} fix it with: redis-cli -h {host.strip('[]')} -p {port} CONFIG SET {setting}"
    )


def _build_replica_error(address: str) -> TransientError:
    """Return the error for a server that takes no writes. It is transient, because a failover may be under way."""
    return TransientError(
        f"Redis at {address} is a read-only replica, so ledgers cannot write; give them an address that always leads "
        "to the master, such as redis+sentinel://HOST:PORT,HOST:PORT/MASTER.",
        RETRY_DELAY_S,
    )


def _parse_version(text: str) -> tuple[int, ...]:
    return tuple(int(part) for part in text.split(".")[:2] if part.isdecimal())
