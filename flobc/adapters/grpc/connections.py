"""Connects a client to several servers, with mutual TLS, retries, failover and health checks.

Certificates can be renewed while services run. The files are replaced one by one, or all at once through a link, as in
a mounted Secret. New connections use the current files; open connections stay as they are.
"""

from __future__ import annotations

import logging
import random
import re
import ssl
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Generic, TypeVar

import grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc

from flobc.adapters.grpc.interceptors import StartDeadline, TracePropagator
from flobc.adapters.grpc.streaming import CLIENT_OPTIONS
from flobc.errors import DataError, FlobcError, TransientError, UsageError
from flobc.ports.http_proxy import HttpProxy

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class TlsSettings:
    """What a node needs for mutual TLS.

    Attributes:
        ca: The PEM file with the certificate of the authority that signs all nodes.
        certificate: The PEM file with the node's own certificate.
        key: The PEM file with its private key.
        proxy: The HTTP proxy through which a client tunnels its TLS connections, if any.
        server_name: The name that a client expects in a server's certificate, if it is not the host of its address.
    """

    ca: Path
    certificate: Path
    key: Path
    proxy: HttpProxy | None = None
    server_name: str | None = None


class TlsFiles:
    """Watches the files of mutual TLS for changes. Thread-safe.

    Raises:
        UsageError: If a file cannot be read at the start.
    """

    def __init__(self, tls: TlsSettings) -> None:
        self._tls = tls
        self.proxy = tls.proxy
        self.server_name = tls.server_name
        self._lock = threading.Lock()
        self._refusal = ""
        self._contents = self._read()

    def renew(self) -> bool:
        """Read the files again. Return whether they changed and can be used.

        While only the certificate or only its key has been replaced, the old pair stays in use.
        """
        with self._lock:
            try:
                contents = self._read()
                if contents == self._contents:
                    self._refusal = ""
                    return False
                # Only to check that the new certificate and key belong together.
                ssl.create_default_context().load_cert_chain(self._tls.certificate, self._tls.key, password="")
            except (UsageError, OSError) as error:
                if str(error) != self._refusal:  # warn once, although each request tries again
                    logger.warning("The renewed certificate %s is not usable yet: %s", self._tls.certificate, error)
                self._refusal = str(error)
                return False

            self._contents = contents
            self._refusal = ""
            logger.info("the certificate %s was renewed", self._tls.certificate)
            return True

    def build_server_credentials(self) -> grpc.ServerCredentials:
        """Return credentials that accept only clients of the same authority. They always use the current files."""
        return grpc.dynamic_ssl_server_credentials(
            self._build_configuration(),
            lambda: self._build_configuration() if self.renew() else None,
            require_client_authentication=True,
        )

    def build_client_credentials(self) -> grpc.ChannelCredentials:
        """Return credentials that accept only servers of the same authority.

        Later changes of the files do not affect them.
        """
        ca, certificate, key = self._contents
        return grpc.ssl_channel_credentials(ca, key, certificate)

    def _build_configuration(self) -> grpc.ServerCertificateConfiguration:
        ca, certificate, key = self._contents
        return grpc.ssl_server_certificate_configuration([(key, certificate)], ca)

    def _read(self) -> list[bytes]:
        """Return the contents of the files: authority, certificate and key."""
        paths = (self._tls.ca, self._tls.certificate, self._tls.key)
        try:
            return [path.read_bytes() for path in paths]
        except OSError as error:
            raise UsageError(
                f"The TLS file {error.filename} cannot be read ({error.strerror}); check the path."
            ) from error


_FIRST_DELAY_S = 0.1
_MAX_DELAY_S = 1.0

S = TypeVar("S")
T = TypeVar("T")


@dataclass(frozen=True)
class Timeouts:
    """How long a client waits, in seconds.

    Attributes:
        call_s: For one answer, and for the start of a stream if there is another server to ask.
        stream_s: For one stream of pieces or blocks. A longer transfer continues in another call.
        retry_s: For unreachable servers, before the caller gets an error.
    """

    call_s: float = 10.0
    stream_s: float = 60.0
    retry_s: float = 5.0


class Failures:
    """Collects the reasons why servers did not answer a request. Each server is asked once."""

    def __init__(self, what: str) -> None:
        self._what = what
        self._unreachable: list[str] = []
        self._wrong_answer: DataError | None = None
        self.any_not_found = False

    @property
    def any_unreachable(self) -> bool:
        """Whether some server was unreachable and may answer later."""
        return bool(self._unreachable)

    def record(self, address: str, error: grpc.RpcError | DataError) -> None:
        """Record why a server gave no valid answer: it answered wrongly, lacks the item, or was unreachable."""
        if isinstance(error, DataError):
            self._wrong_answer = DataError(f"The answer of {address} for {self._what} is wrong: {error}")
        elif error.code() is grpc.StatusCode.UNIMPLEMENTED:
            self._wrong_answer = DataError(f"{address} answers, but does not serve {self._what}; check the address.")
        elif error.code() is grpc.StatusCode.NOT_FOUND:
            self.any_not_found = True
        elif error.code() is grpc.StatusCode.DATA_LOSS:
            self._wrong_answer = DataError(f"{address} has only a damaged copy of {self._what}: {error.details()}")
        else:
            self._unreachable.append(f"{address} ({_describe_failure(error)})")

    def record_end(self, address: str) -> None:
        """Record that a server ended a stream that should never end."""
        self._unreachable.append(f"{address} (ended the stream)")

    def build_error(self) -> FlobcError:
        """Return a DataError if an answer was wrong, or a TransientError if no server was reachable."""
        if self._wrong_answer is not None:
            return self._wrong_answer
        addresses = ", ".join(self._unreachable)
        return TransientError(
            f"Cannot get {self._what}: no server reachable at {addresses}; is one running there?", delay_s=1.0
        )


def _describe_failure(error: grpc.RpcError) -> str:
    """Return why a server did not answer: the status code, and hints if TLS seems to be the reason."""
    code = str(error.code().name)
    details = str(error.details())
    if error.code() is grpc.StatusCode.CANCELLED:
        return f"{code}, no answer in time"

    refusal = re.search(r"HTTP proxy returned response code \d+", details)
    if refusal:
        return f"{code}, the {refusal[0]}; check its user and password, and whether it allows this host and port"
    if re.search("Hostname Verification Check failed|is not in peer certificate", details):
        return f"{code}, its certificate does not name this host"
    if "handshake failed" in details:
        reason = details.partition("OPENSSL_internal:")[2].removesuffix(": OK") or "handshake failed"
        return f"{code}, no TLS connection: {reason}; check CA and address, and whether the server uses TLS"
    if "Socket closed" in details or "Connection reset" in details:
        return f"{code}, the server closed the connection; check whether it requires TLS, or another certificate"
    return code


class Retry:
    """Waits between attempts, with exponential backoff and jitter.

    Gives up when attempts have failed for ``patience_s``.
    """

    def __init__(self, patience_s: float, closed: threading.Event) -> None:
        self._patience_s = patience_s
        self._closed = closed
        self.reset()

    def reset(self) -> None:
        """Forget earlier failures, because a server has answered."""
        self._delay_s = _FIRST_DELAY_S
        self._until_s: float | None = None

    def pause(self) -> bool:
        """Wait before the next attempt. Return False if the time for attempts is over, or the client is closed."""
        now_s = time.monotonic()
        if self._until_s is None:
            self._until_s = now_s + self._patience_s

        delay_s = self._delay_s * random.uniform(0.5, 1.0)
        if now_s + delay_s > self._until_s:
            return False

        self._delay_s = min(2 * self._delay_s, _MAX_DELAY_S)
        return not self._closed.wait(delay_s)


Addresses = Sequence[str] | Callable[[], Sequence[str]]
"""Servers as HOST:PORT, or a function that returns the current ones. It is called before each request."""


class Connections(Generic[S]):
    """Holds one gRPC stub for each server's address. The server that answered last is asked first. Thread-safe.

    Args:
        addresses: The servers. If a function returns none later, the earlier ones stay.
        build_stub: Returns the service's stub for a channel.
        tls: The files for mutual TLS, or None for plain connections.
        timeouts: How long to wait for answers and for unreachable servers.

    Raises:
        UsageError: If there is no address, or a TLS file cannot be read.
    """

    def __init__(
        self,
        addresses: Addresses,
        build_stub: Callable[[grpc.Channel], S],
        tls: TlsSettings | None,
        timeouts: Timeouts,
    ) -> None:
        self._list_addresses = addresses if callable(addresses) else lambda: addresses
        self._addresses = tuple(self._list_addresses())
        if not self._addresses:
            raise UsageError("There is no address to connect to; name at least one host:port.")

        self.timeouts = timeouts
        self._build_stub = build_stub
        self._files = None if tls is None else TlsFiles(tls)

        self._opening = threading.Lock()
        self._closed = threading.Event()
        self._channels: list[Any] = []
        self._previous_channels: list[Any] = []
        self._open_channels()
        self._first_index = 0

    @property
    def closed(self) -> bool:
        """Whether ``close`` was called."""
        return self._closed.is_set()

    def close(self) -> None:
        """End all running calls and close the connections."""
        with self._opening:
            self._closed.set()
            for channel in self._channels + self._previous_channels:
                channel.close()

    def _open_channels(self) -> None:
        """Open a new channel to each address.

        The previous channels stay open for the calls that are running on them. The next call of this method closes
        them.
        """
        with self._opening:
            if self.closed:
                return

            for channel in self._previous_channels:
                channel.close()
            self._previous_channels = self._channels

            addresses = self._addresses
            # Giving up on a stream that is slow to start makes sense only if there is another server to ask.
            deadlines = [StartDeadline(self.timeouts.call_s)] if len(addresses) > 1 else []
            self._channels = [_open_channel(address, self._files, *deadlines) for address in addresses]
            self._stubs = [
                (address, self._build_stub(channel)) for address, channel in zip(addresses, self._channels, strict=True)
            ]

    def in_turn(self) -> Iterator[tuple[str, S]]:
        """Yield each address with its stub, starting with the server that answered last.

        If the addresses or the TLS files have changed, new channels are opened first.
        """
        addresses = tuple(self._list_addresses()) or self._addresses
        is_renewed = self._files is not None and self._files.renew()
        if is_renewed or addresses != self._addresses:
            self._addresses = addresses
            self._open_channels()

        stubs = self._stubs
        first_index = self._first_index
        for index in range(len(stubs)):
            if self.closed:
                return
            yield stubs[(first_index + index) % len(stubs)]

    def prefer(self, address: str) -> None:
        """Ask this server first from now on."""
        self._first_index = next((index for index, (name, _) in enumerate(self._stubs) if name == address), 0)

    def distrust(self) -> None:
        """Ask the current first server last from now on."""
        self._first_index = (self._first_index + 1) % len(self._stubs)

    def start_retry(self) -> Retry:
        """Return a new backoff."""
        return Retry(self.timeouts.retry_s, self._closed)

    def ask(self, what: str, attempt: Callable[[S], T], progress: Callable[[], int] = lambda: 0) -> T | None:
        """Ask one server after the other, and return the first valid answer.

        Args:
            what: The requested item, for messages.
            attempt: The function that asks one server. If it raises a gRPC error or DataError, the next one is asked.
            progress: A function that returns how much has been downloaded. While this grows, the retries continue.

        Returns:
            The answer, or None if no server gives a valid one and at least one says that it does not have the item.

        Raises:
            DataError: If all answers were wrong.
            TransientError: If no server answered in time, or the client was closed.
        """
        retry = self.start_retry()
        while not self.closed:
            failures = Failures(what)
            progress_before = progress()
            for address, stub in self.in_turn():
                try:
                    answer = attempt(stub)
                except (grpc.RpcError, DataError) as error:
                    failures.record(address, error)
                    if isinstance(error, DataError):  # the caller never learns of this if another server answers
                        logger.warning("The answer of %s for %s is wrong: %s", address, what, error)
                else:
                    self.prefer(address)
                    return answer

            if self.closed:
                break
            if failures.any_not_found:
                return None

            if progress() > progress_before:
                retry.reset()
            if not failures.any_unreachable or not retry.pause():
                raise failures.build_error()

        raise TransientError(f"The client was closed before it got {what}; open another one.", _MAX_DELAY_S)


def _open_channel(address: str, files: TlsFiles | None, *interceptors: Any) -> Any:
    """Return a channel that passes traces on. It uses mutual TLS with ``files``, and no TLS if ``files`` is None."""
    if files is None:
        channel = grpc.insecure_channel(address, options=CLIENT_OPTIONS)
    else:
        options: dict[str, int | str] = dict(CLIENT_OPTIONS)
        if files.proxy is not None:
            options |= {"grpc.enable_http_proxy": 1, "grpc.http_proxy": files.proxy.url}
        if files.server_name is not None:
            options["grpc.default_authority"] = files.server_name
        channel = grpc.secure_channel(address, files.build_client_credentials(), options=list(options.items()))

    return grpc.intercept_channel(channel, TracePropagator(), *interceptors)


ANSWER_S = 2.0


def is_serving(address: str, tls: TlsSettings | None = None) -> bool:
    """Return whether the server at ``host:port`` answers and reports that it is serving.

    Raises:
        UsageError: If a TLS file cannot be read.
    """
    with _open_channel(address, None if tls is None else TlsFiles(tls)) as channel:
        try:
            answer = health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest(), timeout=ANSWER_S)
        except grpc.RpcError:
            return False
    return bool(answer.status == health_pb2.HealthCheckResponse.SERVING)
