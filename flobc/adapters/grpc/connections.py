"""Connects a client to several servers, with mutual TLS, retries and health checks.

Certificates can be renewed while services run. The files are replaced one by one, or all at once through a link, as in
a mounted Secret. New connections use the current files; open connections stay as they are.
"""

import logging
import math
import random
import re
import ssl
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc

from flobc.adapters.grpc.interceptors import TracePropagator
from flobc.adapters.grpc.streaming import CLIENT_OPTIONS
from flobc.errors import (
    MAX_QUOTED,
    DataError,
    FlobcError,
    NotFoundError,
    RemoteProtocolError,
    TransientError,
    UsageError,
    VerificationError,
)
from flobc.host.own_servers import find_secret
from flobc.ports.http_proxy import HttpProxy
from flobc.ports.telemetry import NO_PEER_REPORTS, PeerFault, PeerReports, describe_peer_fault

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

    @classmethod
    def from_folder(cls, folder: Path, server_name: str | None = None) -> TlsSettings:
        """Return the files in a folder that names them as a Secret of Kubernetes does."""
        return cls(folder / "ca.crt", folder / "tls.crt", folder / "tls.key", server_name=server_name)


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
_REPORT_AGAIN_S = 60.0
"""A server's fault is reported again after this time, so that a lasting one neither floods the log nor disappears."""

FAILURES = (grpc.RpcError, DataError, NotFoundError, RemoteProtocolError, VerificationError)
"""The errors for which a server is to blame, so that another one is asked."""


@dataclass(frozen=True)
class Timeouts:
    """How long a client waits, in seconds.

    Attributes:
        call_s: For one answer. No server is the only one that is asked for longer.
        stream_s: For one stream of pieces or blocks. A longer transfer continues in another call.
        retry_s: For unreachable servers, before the caller gets an error.
        hedge_s: For one server, before another is asked too. This is longer than a round trip around the world.
        lag_s: For the other servers, after one has sent a block or its head. It covers a TLS handshake, and the second
            that a ledger may take to notice a block.
    """

    call_s: float = 10.0
    stream_s: float = 60.0
    retry_s: float = 5.0
    hedge_s: float = 0.5
    lag_s: float = 2.0


class Failures:
    """Collects why each server last failed to answer the request for ``what``."""

    def __init__(self, what: str) -> None:
        self.what = what
        self._faults: dict[str, tuple[PeerFault, str]] = {}
        self._wrong_answer: FlobcError | None = None
        self._not_found: set[str] = set()

    @property
    def any_not_found(self) -> bool:
        """Whether some server has said that it does not have the item."""
        return bool(self._not_found)

    @property
    def any_unreachable(self) -> bool:
        """Whether some server was unreachable and may answer later."""
        return any(fault == "unreachable" for fault, _ in self._faults.values())

    def is_wrong(self, address: str) -> bool:
        """Return whether a server's answer was wrong."""
        return self.explain(address)[0] == "wrong"

    def explain(self, address: str) -> tuple[PeerFault, str]:
        """Return why a server has given no valid answer, and a sentence about it. Without a failure, it is slow."""
        fault, details = self._faults.get(address, ("slow", f"Another server sent {self.what} first."))
        return fault, f"The request for {self.what} failed ({details})." if fault == "unreachable" else details

    def record(self, address: str, error: Any) -> None:
        """Record one of ``FAILURES``: the server answered wrongly, lacks the item, or was unreachable."""
        code = error.code() if isinstance(error, grpc.RpcError) else None
        if isinstance(error, NotFoundError) or code is grpc.StatusCode.NOT_FOUND:
            self._not_found.add(address)
            self._faults[address] = ("missing", f"It does not have {self.what}.")
        elif code is None:
            self._record_wrong(address, "wrong", f"The answer of {address} for {self.what} is wrong: {error}")
            if isinstance(error, VerificationError):  # it names the height and the rule
                self._wrong_answer = error
        elif code is grpc.StatusCode.UNIMPLEMENTED:
            self._record_wrong(
                address, "wrong", f"{address} answers, but does not serve {self.what}; check the address."
            )
        elif code is grpc.StatusCode.DATA_LOSS:
            details = "".join(filter(str.isprintable, str(error.details())[:MAX_QUOTED]))  # the server wrote them
            self._record_wrong(address, "missing", f"{address} has only a damaged copy of {self.what}: {details}")
        else:
            self._faults[address] = ("unreachable", _describe_failure(error))

    def _record_wrong(self, address: str, fault: PeerFault, sentence: str) -> None:
        self._faults[address] = (fault, sentence)
        self._wrong_answer = DataError(sentence)

    def record_end(self, address: str) -> None:
        """Record that a server ended a stream that should never end."""
        self._faults[address] = ("unreachable", "ended the stream")

    def build_error(self) -> FlobcError:
        """Return the error of a wrong answer, or else a TransientError that names the unreachable servers.

        An earlier wrong answer does not count if all servers that have failed are unreachable now.
        """
        unreachable = [
            f"{name} ({details})" for name, (fault, details) in self._faults.items() if fault == "unreachable"
        ]
        are_all_unreachable = len(unreachable) == len(self._faults)
        if self._wrong_answer is not None and not are_all_unreachable:
            return self._wrong_answer

        return TransientError(
            f"Cannot get {self.what}: no server reachable at {', '.join(unreachable)}; is one running there?",
            delay_s=1.0,
        )


def _describe_failure(error: grpc.RpcError) -> str:
    """Return why a server did not answer: the status code, and hints if TLS seems to be the reason."""
    code = str(error.code().name)
    details = str(error.details())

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


class _ReconnectingStub:
    """A service's stub for one address, whose channel can be replaced. ``Connections`` locks the methods."""

    def __init__(self, open_channel: Callable[[], grpc.Channel], build_stub: Callable[[grpc.Channel], Any]) -> None:
        self._open_channel = open_channel
        self._build_stub = build_stub
        self._channels: list[grpc.Channel] = []
        self.connect()

    def __getattr__(self, method: str) -> Any:
        return getattr(self._stub, method)

    def connect(self) -> None:
        """Open a channel for new calls. The replaced channel stays open for its running calls until the next time."""
        for old_channel in self._channels[:-1]:
            old_channel.close()

        new_channel = self._open_channel()
        self._channels = [*self._channels[-1:], new_channel]
        self._stub = self._build_stub(new_channel)

    def close(self) -> None:
        for channel in self._channels:
            channel.close()


class ServerCalls:
    """The stub of the server at ``address`` for one attempt. Another thread can cancel the attempt's streams."""

    def __init__(self, address: str, stub: Any) -> None:
        self.address = address
        self.is_cancelled = False
        self._stub = stub
        self._streams: list[Any] = []

    def __getattr__(self, method: str) -> Callable[..., Any]:
        """Return a method of the service, which takes a request and the keyword ``timeout``."""
        return partial(self._call, method)

    def _call(self, name: str, request: Any, *, timeout: float) -> Any:
        """Call a method of the service. If it returns a stream, remember the stream so that ``cancel`` can end it."""
        method = getattr(self._stub, name)  # not cached, because the stub may have reconnected
        result = method(request, timeout=timeout)

        if isinstance(method, grpc.UnaryStreamMultiCallable):
            running_streams = [stream for stream in self._streams if not stream.done()]
            self._streams = [*running_streams, result]
            if self.is_cancelled:
                result.cancel()
        return result

    def cancel(self) -> None:
        """End the running streams, and all later ones. A call with a single answer ends at its deadline."""
        self.is_cancelled = True
        for stream in self._streams:
            stream.cancel()

    def has_caused(self, error: Any) -> bool:
        """Return whether an attempt's error comes from ``cancel``."""
        return self.is_cancelled and isinstance(error, grpc.RpcError) and error.code() is grpc.StatusCode.CANCELLED


class Connections:
    """Holds one gRPC stub for each server's address. The server that answered last is asked first. Thread-safe.

    Args:
        addresses: The servers. If a function returns none later, the earlier ones stay.
        build_stub: Returns the service's stub for a channel.
        tls: The files for mutual TLS, or None for plain connections.
        timeouts: How long to wait for answers and for unreachable servers.
        reports: Learns which servers were left, and why. They are logged in any case.

    Attributes:
        patience_s: By kind of request, how long the last trials suggest to wait before another server is asked too.
        late: The addresses of the servers that have missed the last request to all.
        ignored_until_height: By address, up to which block a ledger's announcements of steps are ignored.

    Raises:
        UsageError: If there is no address, or a TLS file cannot be read.
    """

    def __init__(
        self,
        addresses: Addresses,
        build_stub: Callable[[grpc.Channel], Any],
        tls: TlsSettings | None,
        timeouts: Timeouts,
        reports: PeerReports = NO_PEER_REPORTS,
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
        self._stubs: list[tuple[str, _ReconnectingStub]] = []
        self._previous_stubs: list[tuple[str, _ReconnectingStub]] = []
        self._reconnected_s: dict[str, float] = {}
        self._open_channels()
        self._first_index = 0

        self.patience_s: dict[str, float] = {}
        self.late: set[str] = set()
        self.ignored_until_height: dict[str, int] = {}
        self._reports = reports
        self._reported_s: dict[tuple[str, PeerFault], float] = {}

    @property
    def addresses(self) -> tuple[str, ...]:
        """The servers of the last request."""
        return self._addresses

    @property
    def closed(self) -> bool:
        """Whether ``close`` was called."""
        return self._closed.is_set()

    def close(self) -> None:
        """End all running calls and close the connections."""
        with self._opening:
            self._closed.set()
            for _, stub in self._stubs + self._previous_stubs:
                stub.close()

    def _open_channels(self) -> None:
        """Open a new channel to each address.

        The previous channels stay open for the calls that are running on them. The next call of this method closes
        them.
        """
        with self._opening:
            if self.closed:
                return

            for _, stub in self._previous_stubs:
                stub.close()
            self._previous_stubs = self._stubs

            self._stubs = [
                (address, _ReconnectingStub(partial(_open_channel, address, self._files), self._build_stub))
                for address in self._addresses
            ]

    def list_servers(self) -> list[tuple[str, Any]]:
        """Return each address with its stub, starting with the server that answered last.

        If the addresses or the TLS files have changed, new channels are opened first.
        """
        addresses = tuple(self._list_addresses()) or self._addresses
        is_renewed = self._files is not None and self._files.renew()
        if is_renewed or addresses != self._addresses:
            self._addresses = addresses
            self._open_channels()

        stubs = self._stubs
        first_index = self._first_index % len(stubs)
        return stubs[first_index:] + stubs[:first_index]

    def get_stub(self, address: str) -> Any:
        """Return the current stub of one of the ``addresses``."""
        return dict(self.list_servers())[address]

    def reconnect(self, address: str) -> None:
        """Open a new connection to an address whose server has failed or is silent (CHAIN-58).

        The new connection may reach another replica, because a load balancer chooses one for each connection. Failures
        come in bursts, so an address is reconnected at most once in ``Timeouts.retry_s``.
        """
        with self._opening:
            now_s = time.monotonic()
            stub = dict(self._stubs).get(address)
            is_recent = now_s < self._reconnected_s.get(address, -math.inf) + self.timeouts.retry_s
            if stub is not None and not is_recent and not self.closed:
                self._reconnected_s[address] = now_s
                stub.connect()

    def prefer(self, address: str) -> None:
        """Ask this server first from now on."""
        self._first_index = next((index for index, (name, _) in enumerate(self._stubs) if name == address), 0)

    def report(self, address: str, fault: PeerFault, details: str) -> None:
        """Log and report that the client uses other servers instead of this one.

        Reports are rate-limited for each server and fault. ``details`` is a sentence for the log.
        """
        if len(self._addresses) == 1:  # there is no other server, so the caller gets the error itself
            return

        now_s = time.monotonic()
        last_report_s = self._reported_s.get((address, fault), -math.inf)
        if now_s < last_report_s + _REPORT_AGAIN_S:
            return

        self._reported_s[address, fault] = now_s
        level = logging.INFO if fault == "missing" else logging.WARNING  # honest servers differ in what they have
        logger.log(level, "%s %s", describe_peer_fault(address, fault), details)
        self._reports.on_server_left(address, fault)

    def start_retry(self) -> Retry:
        """Return a new backoff."""
        return Retry(self.timeouts.retry_s, self._closed)


def _open_channel(address: str, files: TlsFiles | None) -> Any:
    """Return a channel that passes traces on. Without ``files``, it uses TLS only with this user's own system."""
    if files is None and (folder := find_secret("grpc", address)) is not None:
        files = TlsFiles(TlsSettings.from_folder(folder))

    if files is None:
        channel = grpc.insecure_channel(address, options=CLIENT_OPTIONS)
    else:
        options: dict[str, int | str] = dict(CLIENT_OPTIONS)
        if files.proxy is not None:
            options |= {"grpc.enable_http_proxy": 1, "grpc.http_proxy": files.proxy.url}
        if files.server_name is not None:
            options["grpc.default_authority"] = files.server_name
        channel = grpc.secure_channel(address, files.build_client_credentials(), options=list(options.items()))

    return grpc.intercept_channel(channel, TracePropagator())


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
