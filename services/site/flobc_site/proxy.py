"""The HTTP proxy through which studies and jobs open all their connections.

Theory of operation:
- *In*: CONNECT requests. Each study or job has its own login, which ends when it stops.
- *Out*: tunnels to the hosts in the policy, and for a study also to its validators, to Kafka's brokers and to their
  token endpoint. TLS passes through unchanged. Any other request becomes a problem of the site.
- *Why it is safe*: a sandbox or a pod has no other route, not even to DNS. The proxy compares a name before it resolves
  it, so a refused name never leaves the site.
"""

import base64
import http.client
import logging
import math
import re
import resource
import secrets
import socket
import threading
import time
import urllib.request
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from typing import NamedTuple

from flobc.adapters.kafka import KafkaSettings, TokenEndpoint, list_brokers
from flobc.errors import FlobcError, UsageError
from flobc.ports.http_proxy import HttpProxy
from flobc.ports.sites import Assignment
from flobc.ports.tls_diagnosis import connect_directly
from flobc.studies.rules.allowed_hosts import is_allowed
from flobc.studies.site.directory import SiteDirectory
from flobc.studies.site.study_folder import StudyFolder
from flobc.study_proof.federation import FederationFile
from flobc_site.board_link import find_kafka_access
from flobc_site.tunnels import Tunnels

BROKERS_S = 5.0
"""The shortest time between two questions for Kafka's brokers, so that refused requests cannot flood Kafka."""
REFUSAL_TTL_S = 24 * 3600
"""How long a refusal stays a problem. It outlasts its study, which may have failed because of it."""
MAX_REPORTED = 5
"""The refusals of one study that are named, so that code cannot flood the log."""
_REQUEST_S = 30.0
_MAX_LINE_BYTES = 1024
_CONNECT = re.compile(rb"CONNECT ([\w.:\[\]-]{1,253}):(\d{1,5}) HTTP/1\.[01]\r?\n")

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class _Client:
    """A study or a job. ``authorization`` is the header with its login."""

    assignment: Assignment
    authorization: bytes
    validators: frozenset[str]
    tunnels: Tunnels = field(default_factory=Tunnels)


class _Refusal(NamedTuple):
    """When a request was last refused, and the ``address`` that the policy would have to allow."""

    address: str
    at_s: float


class SiteProxy:
    """Implements the port ``Proxy``.

    Args:
        directory: The site's files. The proxy reads the policy's ``hosts`` anew for each request.
        get_kafka: Returns how the site itself reaches Kafka.
        ask_brokers: Returns the addresses of the brokers that Kafka advertises.
        clock: Returns a monotonic time in seconds.
    """

    def __init__(
        self,
        directory: SiteDirectory,
        get_kafka: Callable[[], KafkaSettings],
        ask_brokers: Callable[[KafkaSettings], Iterable[str]] = list_brokers,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._directory = directory
        self._get_kafka = get_kafka
        self._ask_brokers = ask_brokers
        self._clock = clock
        self._clients: dict[str, _Client] = {}

        self._brokers_lock = threading.Lock()
        self._brokers: frozenset[str] = frozenset()
        self._brokers_asked_s = -math.inf

        self._refusals_lock = threading.Lock()
        self._refusals: dict[tuple[str, str], _Refusal] = {}  # by the subject and the predicate of its sentence

    def admit(self, assignment: Assignment, address: str) -> dict[str, str]:
        """Give a study or a job a new login for the proxy at ``address``, and return the variables that carry it."""
        self.dismiss(assignment.name)
        self._get_kafka()  # so that an error reaches the caller, and not a thread

        login = f"study:{secrets.token_hex(16)}"
        validators = () if assignment.is_job else StudyFolder(assignment.folder).read_plan().other_validators
        authorization = b"Basic " + base64.b64encode(login.encode())
        self._clients[assignment.name] = _Client(assignment, authorization, frozenset(map(_normalize, validators)))

        url = HttpProxy(address, login).url
        standard_variables = {"https_proxy": url, "http_proxy": url, "no_proxy": "127.0.0.1,localhost"}
        return {
            "FLOBC_HTTP_PROXY": url,
            **standard_variables,
            **{name.upper(): value for name, value in standard_variables.items()},
        }

    def dismiss(self, name: str) -> None:
        """End an assignment's access to the proxy."""
        if client := self._clients.pop(name, None):
            client.tunnels.close()

    def list_refusals(self) -> list[str]:
        """Return a sentence for each recent refusal. Drop refusals that have expired or that the policy now allows."""
        with self._refusals_lock:
            allowed_hosts = self._load_hosts() if self._refusals else ()
            self._refusals = {
                sentence_parts: refusal
                for sentence_parts, refusal in self._refusals.items()
                if self._clock() < refusal.at_s + REFUSAL_TTL_S and not is_allowed(refusal.address, allowed_hosts)
            }
            return [f"{subject} {predicate}." for subject, predicate in self._refusals]

    def report(self, assignment: Assignment, predicate: str, address: str = "") -> None:
        """Record a refusal as a sentence whose subject is the study or job, and whose rest is ``predicate``.

        The refusal is listed until it expires, or until the policy allows ``address``.
        """
        subject = _describe(assignment)
        with self._refusals_lock:
            reported_predicates = [
                sentence_parts[1] for sentence_parts in self._refusals if sentence_parts[0] == subject
            ]
            if len(reported_predicates) >= MAX_REPORTED and predicate not in reported_predicates:
                predicate = "was refused further connections"
            self._refusals[subject, predicate] = _Refusal(address, self._clock())

    def handle(self, connection: socket.socket) -> None:
        """Answer one request, and return when its tunnel has ended.

        Raises:
            OSError: If the client's connection breaks.
        """
        address, authorization = _read_request(connection)
        clients = list(self._clients.values())
        client = next(
            (candidate for candidate in clients if secrets.compare_digest(candidate.authorization, authorization)), None
        )

        if client is None:
            _answer(connection, "407 Proxy Authentication Required", 'Proxy-Authenticate: Basic realm="site"')
        elif address is None:
            self.report(client.assignment, "was refused a request that is not a valid CONNECT, such as one for http://")
            _answer(connection, "405 The site's proxy only opens tunnels; use https://", "Allow: CONNECT")
        else:
            self._open_tunnel(client, connection, address)

    def _open_tunnel(self, client: _Client, connection: socket.socket, address: str) -> None:
        """Connect a client with ``address`` until one side ends, or answer 403 (not allowed) or 502 (unreachable)."""
        try:
            server = self._connect_if_allowed(client, address)
        except (FlobcError, OSError, UnicodeError) as error:  # the last one for a name that DNS cannot encode
            reason = " ".join(str(error).split())
            if isinstance(error, UsageError):  # nodes report by themselves that a server is down
                self.report(client.assignment, f"cannot reach {address}: {reason.rstrip('.')}")
            _answer(connection, f"502 The site cannot reach {address} ({reason})")
            return

        if server is None:
            self.report(client.assignment, _describe_refusal(address), address)
            _answer(connection, f"403 To allow {address}, add it to hosts in site.yaml")
            return

        with server:
            connection.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            client.tunnels.join(connection, server)

    def _connect_if_allowed(self, client: _Client, address: str) -> socket.socket | None:
        """Return a connection to ``address``, or None if the client may not connect there.

        Every client may reach the policy's hosts. A study may also reach its validators and Kafka's brokers. Kafka is
        asked for its brokers only if the address matches nothing else.
        """
        kafka = self._get_kafka()
        is_study = not client.assignment.is_job
        brokers = {*map(_normalize, _list_addresses(kafka)), *self._brokers} if is_study else ()

        if address in client.validators or address in brokers:
            return _connect_through(kafka.proxy, address)
        if is_allowed(address, self._load_hosts()):
            return _connect_through(kafka.proxy or _find_web_proxy(address), address)
        if is_study and address in self._refresh_brokers():
            return _connect_through(kafka.proxy, address)
        return None

    def _refresh_brokers(self) -> frozenset[str]:
        """Ask Kafka for its brokers, at most every ``BROKERS_S`` seconds, and return all that it has ever advertised.

        A broker that is down stays in the set, because nodes still try to reach it.
        """
        with self._brokers_lock:
            if self._clock() >= self._brokers_asked_s + BROKERS_S:
                with suppress(FlobcError):  # the site reports that it cannot reach the board
                    advertised = set(map(_normalize, self._ask_brokers(self._get_kafka())))
                    for broker in sorted(advertised - self._brokers):
                        logger.info("studies may connect to %r, which Kafka advertises as a broker", broker)
                        self._brokers |= {broker}
                        self._forget_refusals(broker)
                self._brokers_asked_s = self._clock()
            return self._brokers

    def _forget_refusals(self, address: str) -> None:
        """Drop the studies' refusals for an address that has turned out to be a new Kafka broker."""
        with self._refusals_lock:
            for client in list(self._clients.values()):
                if not client.assignment.is_job:
                    self._refusals.pop((_describe(client.assignment), _describe_refusal(address)), None)

    def _load_hosts(self) -> tuple[str, ...]:
        try:
            return self._directory.load_policy().hosts
        except UsageError:  # the site reports it; the operator may have meant to take a host away
            return ()


def build_proxy(directory: SiteDirectory, federation: FederationFile) -> SiteProxy:
    """Return a site's proxy. Also raise this process's limit of open files, because each tunnel takes two."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(ValueError, OSError):  # macOS refuses its own hard limit
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))

    @cache  # not before the first study, when the site has checked the federation and locked its directory
    def get_kafka() -> KafkaSettings:
        name = directory.load_secrets().name
        return find_kafka_access(federation, name, directory.root).build_kafka(f"site-{name}")

    return SiteProxy(directory, get_kafka)


def _list_addresses(kafka: KafkaSettings) -> list[str]:
    addresses = kafka.address.split(",")
    if isinstance(kafka.token_source, TokenEndpoint):
        addresses.append(kafka.token_source.address)
    return addresses


def _describe(assignment: Assignment) -> str:
    return "A job for a study" if assignment.is_job else f"The study {assignment.name}"


def _describe_refusal(address: str) -> str:
    return f"was refused a connection to {address}; if it needs one, add this address to hosts in site.yaml"


def _read_request(connection: socket.socket) -> tuple[str | None, bytes]:
    """Return the address of a CONNECT, or None for another request, and the header with the login."""
    connection.settimeout(_REQUEST_S)
    with connection.makefile("rb", buffering=1) as file:  # a larger buffer would take the tunnel's first bytes
        match = _CONNECT.fullmatch(file.readline(_MAX_LINE_BYTES))
        try:
            authorization = http.client.parse_headers(file).get("Proxy-Authorization", "")
        except http.client.HTTPException as error:
            raise ConnectionAbortedError from error

    address = _normalize(b":".join(match.groups()).decode()) if match else None
    return address, authorization.encode()


def _answer(connection: socket.socket, status: str, *headers: str) -> None:
    lines = (f"HTTP/1.1 {status}", *headers, "Content-Length: 0", "Connection: close", "", "")
    connection.sendall("\r\n".join(lines).encode("ascii", "replace"))


def _normalize(address: str) -> str:
    """Return ``host:port`` in lower case, with brackets only around an IPv6 address."""
    host, _, port = address.strip().lower().rpartition(":")
    host = host.strip("[]")
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _find_web_proxy(address: str) -> HttpProxy | None:
    """Return the proxy that the site's variables ``https_proxy`` and ``no_proxy`` choose, or None."""
    url = urllib.request.getproxies().get("https")
    return None if url is None or urllib.request.proxy_bypass(address) else HttpProxy.from_url(url)


def _connect_through(upstream: HttpProxy | None, address: str) -> socket.socket:
    """Return a connection. Raise UsageError if the upstream proxy refuses it, and OSError for any other failure."""
    if upstream is None:
        return connect_directly(address)
    try:
        return upstream.connect(address)
    except OSError as error:
        upstream.raise_refusal(address, str(error))
        raise
