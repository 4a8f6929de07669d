"""Connects to Kafka: the settings of a connection, functions that open clients, and translation of their errors."""

import contextlib
import selectors
import ssl
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from kafka import errors  # type: ignore[import-untyped]
from kafka.net.compat import KafkaNetClient  # type: ignore[import-untyped]
from kafka.partitioner import murmur2  # type: ignore[import-untyped]

from flobc.adapters.kafka.patches import (
    LOGIN_REFUSED,
    forbid_topic_creation,
    prepare_library,
    raise_refusals,
    report_throttling,
)
from flobc.adapters.kafka.token_endpoint import TokenEndpoint
from flobc.adapters.kafka.tokens import TokenProvider, get_token_provider
from flobc.errors import DataError, FlobcError, TransientError, UsageError
from flobc.host.own_servers import find_password
from flobc.ports.http_proxy import HttpProxy
from flobc.ports.tls_diagnosis import ask_for_refusal, connect_directly

RECORD_OVERHEAD_BYTES = 256
"""Space for the metadata that Kafka adds: 61 bytes per batch, at most 26 per record, and a margin."""
MAX_RECORD_BYTES = 1024 * 1024 - RECORD_OVERHEAD_BYTES
"""Limit for the size of a record's key and value together. Brokers and their policies usually allow a mebibyte."""
BUNDLED_USER = "flobc"
"""The only user of the brokers that ``flobc up`` and the chart start."""


class SocketSelector(selectors.PollSelector):
    """The selector for the library, which registers a socket again for each read and write.

    With the default selector, this takes four system calls: two for epoll, and two to describe the socket in a
    KeyError.
    """

    def get_key(self, fileobj: Any) -> selectors.SelectorKey:
        """Return the key of a registered socket, even if it is closed.

        Raises:
            KeyError: If the socket is not registered.
        """
        descriptor = fileobj if isinstance(fileobj, int) else fileobj.fileno()
        return super().get_key(fileobj if descriptor < 0 else descriptor)


@dataclass(frozen=True)
class KafkaSettings:
    """How to connect to Kafka. ``repr`` does not show passwords.

    Attributes:
        address: ``host:port``, or several separated by commas.
        client_id: The name of this client in the brokers' logs and quotas.
        connect_timeout_s: The longest wait for the first broker's answer.
        request_timeout_s: The longest wait for one answer.
        delivery_timeout_s: The longest time until an appended record is acknowledged, including all retries. It must
            be at least ``request_timeout_s``.
        append_timeout_s: How long ``append`` may block while ``max_waiting_bytes`` wait for acknowledgement.
        max_waiting_bytes: The most bytes that may wait for acknowledgement.
        security_protocol: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL.
        sasl_mechanism: The kind of login, in Kafka's spelling, or None.
        sasl_username: The user for mechanisms with a password.
        sasl_password: That user's password.
        tls_ca_file: The CAs that may sign a broker's certificate, or None for the system's.
        tls_certificate_file: This client's certificate, for mutual TLS.
        tls_key_file: The private key of that certificate.
        fetch_wait_s: How long a broker holds a reader's request while it has no records. After a ``seek``, the reader
            first waits for this answer.
        proxy: The HTTP proxy through which all connections go, if any.
        linger_s: How long an appended record waits for further ones, which then share a request.
        token_source: For OAUTHBEARER, the endpoint that issues tokens, or a file that holds one.
        sasl_extensions: For OAUTHBEARER, names with values that accompany the token.
        topic_prefix: What precedes the name of every topic.
        on_throttle: Called in the library's thread with the seconds for which a quota pauses a connection.
    """

    address: str
    client_id: str = "flobc"
    connect_timeout_s: float = 10
    request_timeout_s: float = 10
    delivery_timeout_s: float = 30
    append_timeout_s: float = 30
    max_waiting_bytes: int = 64_000_000
    security_protocol: str = "PLAINTEXT"
    sasl_mechanism: str | None = None
    sasl_username: str | None = None
    sasl_password: str | None = field(default=None, repr=False)
    tls_ca_file: Path | None = None
    tls_certificate_file: Path | None = None
    tls_key_file: Path | None = None
    fetch_wait_s: float = 0.5
    proxy: HttpProxy | None = None
    linger_s: float = 0
    token_source: TokenEndpoint | Path | None = None
    sasl_extensions: tuple[tuple[str, str], ...] = ()
    topic_prefix: str = ""
    on_throttle: Callable[[float], None] | None = field(default=None, repr=False, compare=False)

    @property
    def token_provider(self) -> TokenProvider | None:
        """The provider of tokens for OAUTHBEARER, or None."""
        return None if self.token_source is None else get_token_provider(self.token_source, self.sasl_extensions)

    def with_bundled_login(self, password: str | None) -> KafkaSettings:
        """Return the settings for a bundled broker with this password. None, or a security of their own, keeps them."""
        if password is None or self.security_protocol != "PLAINTEXT":
            return self
        return replace(
            self,
            security_protocol="SASL_PLAINTEXT",
            sasl_mechanism="PLAIN",
            sasl_username=BUNDLED_USER,
            sasl_password=password,
        )

    def get_topic(self, name: str) -> str:
        """Return the name under which Kafka knows a topic."""
        return self.topic_prefix + name

    def build_options(self) -> dict[str, Any]:
        """Return the options that every kind of client takes."""
        return {
            "bootstrap_servers": [address.strip() for address in self.address.split(",")],
            "client_id": self.client_id,
            "bootstrap_timeout_ms": to_ms(self.connect_timeout_s),
            "request_timeout_ms": to_ms(self.request_timeout_s),
            "reconnect_backoff_max_ms": 1000,  # the default of 30 s would delay a node after an outage
            "selector": SocketSelector,
            "proxy_url": self.proxy and self.proxy.url,
            "security_protocol": self.security_protocol,
            "sasl_mechanism": self.sasl_mechanism,
            "sasl_plain_username": self.sasl_username,
            "sasl_plain_password": self.sasl_password,
            "sasl_oauth_token_provider": self.token_provider,
            "ssl_cafile": self.tls_ca_file and str(self.tls_ca_file),
            "ssl_certfile": self.tls_certificate_file and str(self.tls_certificate_file),
            "ssl_keyfile": self.tls_key_file and str(self.tls_key_file),
        }


def find_partition(key: bytes, partitions: int) -> int:
    """Return the partition that Kafka's own clients would choose for ``key``."""
    return int(murmur2(key) & 0x7FFFFFFF) % partitions


def to_ms(duration_s: float) -> int:
    """Return a duration in whole milliseconds, the unit of Kafka's client."""
    return max(0, round(duration_s * 1000))


def build_context(settings: KafkaSettings) -> ssl.SSLContext:
    """Return the TLS context for connections.

    Raises:
        UsageError: If a certificate or key cannot be read or used.
    """
    options = settings.build_options()
    names = [name for name in (options["ssl_cafile"], options["ssl_certfile"], options["ssl_keyfile"]) if name]

    try:
        context = ssl.create_default_context(cafile=options["ssl_cafile"])
        if options["ssl_certfile"]:
            # with an empty password, an encrypted key is an error; without one, OpenSSL would ask on the terminal
            context.load_cert_chain(options["ssl_certfile"], options["ssl_keyfile"], "")
    except OSError as error:
        raise UsageError(
            f"The TLS files {', '.join(names)} for Kafka cannot be used ({error.strerror or error}); give readable PEM "
            "files, and a certificate with its own key."
        ) from error
    return context


def find_refusal(settings: KafkaSettings) -> str | None:
    """Return the reason why TLS connections fail, or None. None can also mean that no server is reachable.

    Raises:
        UsageError: If a certificate or key cannot be read or used.
    """
    context = build_context(settings)
    connect = connect_directly if settings.proxy is None else settings.proxy.connect

    for address in settings.address.split(","):
        refusal = ask_for_refusal(address, context, connect)
        if refusal:
            return refusal
    return None


_RETRY_DELAY_S = 1.0
_MAX_ATTEMPTS = 3
_REFUSED_ERRORS = (
    errors.AuthorizationError,
    *LOGIN_REFUSED,
    errors.KafkaConfigurationError,
)
_UNSUITABLE_ERRORS = (
    errors.MessageSizeTooLargeError,
    errors.RecordListTooLargeError,
    errors.InvalidTopicError,
    errors.InvalidConfigurationError,
    errors.InvalidPartitionsError,
    errors.PolicyViolationError,
)
_GONE_ERRORS = (errors.OffsetOutOfRangeError, errors.LogTruncationError, errors.NoOffsetForPartitionError)
_BROKEN_ERRORS = (errors.CorruptRecordError, errors.UnsupportedCodecError)


def open_client[Client](kind: Callable[..., Client], settings: KafkaSettings, **options: Any) -> Client:
    """Return a connected client of the library. ``kind`` is its class, and ``options`` override the settings.

    Raises:
        TransientError: If Kafka does not answer.
        UsageError: If Kafka, the proxy or the token endpoint refuses the connection.
    """
    prepare_library()
    if settings.proxy is None:  # behind a proxy, 127.0.0.1 is another machine
        settings = settings.with_bundled_login(find_password("kafka", settings.address))

    # Try the files and the token first: in the library's thread, their errors would be lost.
    has_tls = settings.security_protocol.endswith("SSL")
    if has_tls:
        build_context(settings)
    if settings.token_provider is not None:
        settings.token_provider.get_token()

    try:
        return _open_past_hung_broker(kind, settings, options)
    except TransientError as error:
        # The library reports a refusal by the proxy or by TLS like an outage, so ask them directly.
        if settings.proxy is not None:
            settings.proxy.require_tunnel(settings.address.split(","))
        refusal = find_refusal(settings) if has_tls else None
        if refusal is None:
            raise
        raise UsageError(
            f"Cannot connect by TLS to Kafka at {settings.address}: {refusal}; correct CA, certificate and key."
        ) from error


def _open_past_hung_broker[Client](
    client_class: Callable[..., Client], settings: KafkaSettings, options: Mapping[str, Any]
) -> Client:
    """Open a client, even if one of several brokers accepts connections but never answers.

    The library would spend all its time on that broker. So each attempt leaves out other addresses.
    """
    addresses = settings.build_options()["bootstrap_servers"]
    num_attempts = min(len(addresses), _MAX_ATTEMPTS)
    if num_attempts == 1:
        return _open_client(client_class, settings, options)

    def open_without(left_out: int) -> Client:
        servers = [address for index, address in enumerate(addresses) if index % num_attempts != left_out]
        bootstrap = {"bootstrap_servers": servers, "bootstrap_timeout_ms": to_ms(settings.connect_timeout_s / 2)}
        return _open_client(client_class, settings, {**options, **bootstrap})

    for left_out in range(num_attempts - 1):
        with contextlib.suppress(TransientError):
            return open_without(left_out)
    return open_without(num_attempts - 1)


def _open_client[Client](
    client_class: Callable[..., Client], settings: KafkaSettings, options: Mapping[str, Any]
) -> Client:
    """Open one client of class ``client_class``, with connections that report refused logins and throttling."""
    network_clients: list[Any] = []

    def open_connections(**configs: Any) -> Any:
        client = KafkaNetClient(**configs)
        network_clients.append(client)
        raise_refusals(client)
        forbid_topic_creation(client)
        if settings.on_throttle is not None:
            report_throttling(client, settings.on_throttle)
        return client

    with translating_errors(settings, "connect"):
        try:
            return client_class(kafka_client=open_connections, **{**settings.build_options(), **options})
        except BaseException:
            # A constructor that fails leaves its thread and sockets open, which would add up while Kafka is away.
            for client in network_clients:
                with contextlib.suppress(Exception):
                    client.close()
            raise


@contextlib.contextmanager
def translating_errors(settings: KafkaSettings, what: str) -> Iterator[None]:
    """Context manager: translate the library's errors with ``explain_error``."""
    try:
        yield
    except errors.KafkaError as error:
        raise explain_error(error, settings, what) from error


def explain_error(error: BaseException, settings: KafkaSettings, what: str) -> FlobcError:
    """Translate an error of the library to a FlobcError. Its message says what failed, why, and what to do.

    Missing or broken records become DataError, permanent refusals UsageError, and everything else TransientError.
    """
    reason = _describe(error)
    server = f"Kafka at {settings.address}"

    if isinstance(error, _GONE_ERRORS):
        return DataError(
            f"Cannot {what}: {server} no longer has the next record ({reason}); start from a newer "
            "certified block, or restore the topic."
        )
    if isinstance(error, _BROKEN_ERRORS):
        return DataError(f"Cannot {what}: a record at {server} is broken ({reason}); restore the topic.")

    if isinstance(error, _REFUSED_ERRORS) or "AuthorizationFailedError" in reason:
        # if a producer has no right to write, the library raises a general error, and only its text says why
        login = "user, password" if settings.token_source is None else "token, SASL extensions"
        return UsageError(
            f"Cannot {what}: {server} refuses it ({reason}); correct the {login}, topic prefix or access rights."
        )
    if isinstance(error, _UNSUITABLE_ERRORS):
        return UsageError(f"Cannot {what}: {server} rejects it ({reason}); correct the topic's name or settings.")

    return TransientError(f"Cannot {what} now: {server} failed ({reason}); trying again.", _RETRY_DELAY_S)


def _describe(error: BaseException) -> str:
    if isinstance(error, errors.OffsetOutOfRangeError) and error.args and isinstance(error.args[0], dict):
        places = (f"partition {partition.partition}, offset {offset}" for partition, offset in error.args[0].items())
        return "; ".join(places)
    return str(error).strip().rstrip(".") or type(error).__name__
