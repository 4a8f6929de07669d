"""Connects to the Kubernetes API, translates its errors, and forwards ports of pods."""

import contextlib
import json
import re
import select
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

import urllib3
from kubernetes import client, config
from kubernetes.client.exceptions import ApiException
from kubernetes.config.config_exception import ConfigException
from kubernetes.stream import portforward

from flobc.errors import FlobcError, TransientError, UsageError

TIMEOUT_S = 15.0
RETRY_S = 2.0
PARTY = "flobc/party"
GROUP = "flobc/group"
INSTANCE = "app.kubernetes.io/instance"
COMPONENT = "app.kubernetes.io/component"
"""The labels on all objects of the chart: the release and the role."""
RELEASE_RIGHTS = "`flobc docs kubernetes`"
LOAD_RIGHTS = "`flobc docs load-tests`"
SITE_RIGHTS = "`flobc docs sites-on-kubernetes`"
_TRANSIENT = (409, 429, 500, 502, 503, 504)
_OWN_NAMESPACE = Path("/var/run/secrets/kubernetes.io/serviceaccount/namespace")
_HANDSHAKE = re.compile(r"Handshake status (\d+) (\w+)")


@dataclass(frozen=True)
class Cluster:
    """The parts of the Kubernetes API that FLoBC uses, and the namespace that ``kubectl`` would use by default.

    The fields have the type Any, because the library declares every field of its own types as optional.
    """

    apps: Any
    core: Any
    autoscaling: Any
    namespace: str

    def copy_core(self) -> Any:
        """Return a new client of the core API. The library changes a client when it opens a websocket with it."""
        return client.CoreV1Api(client.ApiClient(self.core.api_client.configuration))

    def list_pods(self, namespace: str, selector: str, rights: str = LOAD_RIGHTS) -> list[Any]:
        """Return the pods with the labels in ``selector``. It fails like ``translating_errors``."""
        with translating_errors(f"list the pods of {namespace}", rights):
            pods = self.core.list_namespaced_pod(namespace, label_selector=selector, _request_timeout=TIMEOUT_S)
        return list(pods.items)


def connect(kubeconfig: str | None = None, context: str | None = None) -> Cluster:
    """Return the cluster that ``kubectl`` would use, or the one in which this process runs.

    The first request opens the connection.

    Args:
        kubeconfig: The path of a kubeconfig, or None for the one that KUBECONFIG or the home directory has.
        context: A context in it, or None for its current one.

    Raises:
        UsageError: If there is no valid configuration.
    """
    try:
        settings, namespace = _load(kubeconfig, context)
    except (ConfigException, OSError, ValueError, TypeError) as error:
        raise UsageError(
            f"There is no valid configuration for a cluster ({' '.join(str(error).split())}); give --kubeconfig FILE "
            "or set KUBECONFIG."
        ) from error

    settings.retries = 1  # callers retry themselves
    settings.safe_chars_for_path_param = "/"  # keep slashes in proxied paths instead of %2F
    api = client.ApiClient(settings)
    return Cluster(client.AppsV1Api(api), client.CoreV1Api(api), client.AutoscalingV2Api(api), namespace)


def _load(kubeconfig: str | None, context: str | None) -> tuple[client.Configuration, str]:
    """Return the client's settings and the default namespace."""
    settings = client.Configuration()
    try:
        config.load_kube_config(kubeconfig, context, client_configuration=settings)
    except ConfigException:
        if kubeconfig is not None or context is not None:
            raise
        config.load_incluster_config(client_configuration=settings)
        return settings, _OWN_NAMESPACE.read_text().strip()

    contexts, current_context = config.list_kube_config_contexts(kubeconfig)
    chosen_context: Any = next((entry for entry in contexts if entry["name"] == context), current_context)
    return settings, chosen_context["context"].get("namespace") or "default"


@contextmanager
def translating_errors(what: str, rights: str = LOAD_RIGHTS) -> Iterator[None]:
    """Context manager: translate the API's errors.

    Args:
        what: The action, as it would follow "could not".
        rights: The page that lists the required rights.

    Raises:
        TransientError: If a retry may help.
        UsageError: If the cluster refuses the request.
    """
    try:
        yield
    except ApiException as error:
        status, reason = _read_status(error)
        if status in _TRANSIENT or status == 0:  # 0: there was no HTTP answer
            raise TransientError(f"The cluster could not {what} ({reason}); try again later.", RETRY_S) from error

        objection = _find_objection(error)
        if objection:
            raise UsageError(f"The cluster refused to {what} ({objection}); ask its operators.") from error
        if status in (401, 403):
            raise UsageError(
                f"You are not allowed to {what} in this cluster ({reason}); {rights} lists the required rights."
            ) from error
        raise UsageError(f"The cluster refused to {what} ({reason}); check with kubectl.") from error
    except (urllib3.exceptions.HTTPError, OSError) as error:
        raise TransientError(
            f"Cannot reach the cluster to {what} ({type(error).__name__}); is the kubeconfig correct?",
            RETRY_S,
        ) from error


def _read_status(error: ApiException) -> tuple[int, str]:
    """Return the HTTP status as a number and in words. For a websocket, the library has it only in its message."""
    handshake = _HANDSHAKE.match(error.reason or "")
    if handshake and not error.status:
        return int(handshake[1]), f"{handshake[1]} {handshake[2]}"
    return error.status or 0, f"{error.status} {error.reason}"


def _find_objection(error: ApiException) -> str | None:
    """Return why a quota or a policy has refused an object. Kubernetes answers 403 then, as for missing rights."""
    with contextlib.suppress(ValueError, TypeError, KeyError):
        _, is_forbidden, objection = json.loads(error.body or "")["message"].partition(" is forbidden: ")
        if is_forbidden and not objection.startswith("User "):
            return str(objection)
    return None


_HOST = "127.0.0.1"
_PIECE_BYTES = 1 << 16
_POLL_S = 0.5
_CONNECT = re.compile(r"CONNECT (?P<pod>[\w-]+)[\w.-]*:(?P<port>\d{1,5}) HTTP/1\.[01]\r\n", re.ASCII)


class PodForward:
    """Forwards a local port to a ready pod of a role, as ``kubectl port-forward`` does; use it as a context manager.

    It selects a pod for each connection, so clients can reconnect after a pod was replaced.

    Args:
        cluster: The cluster of the release.
        namespace: The namespace of the release.
        release: The name of the Helm release.
        role: The component label of the pods, such as "ledger".
        port: The port in the pod.
        index: Selects only the pod at this position in a StatefulSet, which need not be ready yet.
    """

    def __init__(
        self, cluster: Cluster, namespace: str, release: str, role: str, port: int, index: int | None = None
    ) -> None:
        self._cluster = cluster
        self._namespace = namespace
        self._release = release
        self._role = role
        self._port = port
        self._index = index
        self._rights = SITE_RIGHTS if role == "site" else RELEASE_RIGHTS
        self._pod: str | None = None

        self._listener = socket.create_server((_HOST, 0))
        self._listener.settimeout(_POLL_S)
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._accept, name="flobc-forward", daemon=True)

    @property
    def address(self) -> str:
        """The local address for clients."""
        return f"{_HOST}:{self._listener.getsockname()[1]}"

    def __enter__(self) -> Self:
        if self._index is None:
            # Connect once now, to report a missing pod or right. Later, a client would see only a closed connection.
            with self._connect(self._list_ready()[0]):
                pass
        self._thread.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self._stopped.set()
        # A dummy connection wakes the thread from ``accept`` at once. Waiting for its timeout would slow down a load
        # test, which closes a forward for each pod after every measurement.
        with contextlib.suppress(OSError):
            socket.create_connection(self._listener.getsockname(), _POLL_S).close()
        self._thread.join()
        self._listener.close()

    def _accept(self) -> None:
        """Accept local connections until the forward is stopped, and serve each of them in its own thread."""
        while not self._stopped.is_set():
            try:
                local, _ = self._listener.accept()
            except TimeoutError:
                continue
            if self._stopped.is_set():
                local.close()
                return

            # An answer comes in several pieces. Nagle's algorithm would hold each back for a delayed ACK, up to 40 ms.
            local.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=self._forward, args=(local,), daemon=True).start()

    def _forward(self, local: socket.socket) -> None:
        """Copy bytes in both directions until one side closes. Without a ready pod, close the client's connection."""
        with local, contextlib.suppress(FlobcError, OSError), self._connect(self._select_pod(local)) as remote:
            _copy_both_ways(local, remote, self._stopped)

    @contextmanager
    def _connect(self, pod: str) -> Iterator[socket.socket]:
        with translating_errors(f"forward a port of the pod {pod}", self._rights):
            request = self._cluster.copy_core().connect_get_namespaced_pod_portforward
            forward = portforward(request, pod, self._namespace, ports=str(self._port))

        with contextlib.closing(forward):
            try:
                yield forward.socket(self._port)
            finally:
                _drain(forward.socket(self._port))

    def _select_pod(self, local: socket.socket) -> str:
        if self._index is None:
            return self._list_ready()[0]
        # A StatefulSet's pod keeps its name, and listing the pods costs more than the request that follows.
        self._pod = self._pod or self._list_ready()[0]
        return self._pod

    def _list_ready(self) -> list[str]:
        """Return the names of the role's ready pods, or raise TransientError if there is none.

        If the forward has an ``index``, only the pod at that position is considered.
        """
        selector = f"{INSTANCE}={self._release},{COMPONENT}={self._role}"
        pods = self._cluster.list_pods(self._namespace, selector, self._rights)
        if self._index is not None:  # the first ordinal need not be 0
            pods.sort(key=lambda pod: (len(pod.metadata.name), pod.metadata.name))
            pods = pods[self._index : self._index + 1]

        ready_names = [pod.metadata.name for pod in pods if is_ready(pod)]
        if not ready_names:
            doctor = f"flobc doctor --release {self._release} -n {self._namespace}"
            raise TransientError(f"No {self._role} of release {self._release} is ready; see why: {doctor}", _POLL_S)
        return ready_names


class PodProxy(PodForward):
    """An HTTP proxy (CONNECT) to one port of a role's pods. The first label of the requested host names the pod.

    Kafka's clients need it: brokers send them to names that only the cluster can resolve.
    """

    def _select_pod(self, local: socket.socket) -> str:
        """Read and answer the client's CONNECT request, and return the name of the pod that it asks for."""
        local.settimeout(TIMEOUT_S)
        request = b""
        while not request.endswith(b"\r\n\r\n"):
            piece = local.recv(_PIECE_BYTES - len(request))
            if not piece:
                break
            request += piece
        local.settimeout(None)

        match = _CONNECT.match(request.decode(errors="replace"))
        if match is None or int(match["port"]) != self._port or match["pod"] not in self._list_ready():
            local.sendall(b"HTTP/1.1 502 Bad Gateway\r\n\r\n")
            raise TransientError(f"The request names no ready {self._role} of release {self._release}.", _POLL_S)

        local.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
        return match["pod"]


def is_ready(pod: Any) -> bool:
    """Return whether a pod is ready, and not about to end."""
    conditions = pod.status.conditions or ()
    is_leaving = pod.metadata.deletion_timestamp is not None
    return not is_leaving and any(condition.type == "Ready" and condition.status == "True" for condition in conditions)


def _drain(remote: socket.socket) -> None:
    """Let the library's thread close its end first. It prints a traceback if ours is closed with unread bytes."""
    remote.settimeout(_POLL_S)
    with contextlib.suppress(OSError):
        remote.shutdown(socket.SHUT_WR)
        while remote.recv(_PIECE_BYTES):
            pass


def _copy_both_ways(local: socket.socket, remote: socket.socket, stopped: threading.Event) -> None:
    """Pass the bytes of each socket to the other one, until one of them closes or ``stopped`` is set."""
    destinations = {local: remote, remote: local}
    while not stopped.is_set():
        readable, _, _ = select.select(list(destinations), [], [], _POLL_S)
        for source in readable:
            data = source.recv(_PIECE_BYTES)
            if not data:
                return
            destinations[source].sendall(data)
