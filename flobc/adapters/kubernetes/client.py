"""Connects to the Kubernetes API, translates its errors, and forwards ports of pods."""

from __future__ import annotations

import contextlib
import re
import select
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Self

import urllib3
from kubernetes import client, config
from kubernetes.client.exceptions import ApiException
from kubernetes.config.config_exception import ConfigException
from kubernetes.stream import portforward

from flobc.errors import FlobcError, TransientError, UsageError

TIMEOUT_S = 15.0
RETRY_S = 2.0
INSTANCE = "app.kubernetes.io/instance"
COMPONENT = "app.kubernetes.io/component"
"""The labels on all objects of the chart: the release and the role."""
LOAD_RIGHTS = "`flobc docs load-tests`"
SITE_RIGHTS = "`flobc docs sites-on-kubernetes`"
_PASSING = (409, 429, 500, 502, 503, 504)


@dataclass(frozen=True)
class Cluster:
    """The parts of the Kubernetes API that FLoBC uses.

    The fields have the type Any, because the library declares every field of its own types as optional.
    """

    apps: Any
    core: Any
    autoscaling: Any


def connect(kubeconfig: str | None = None, context: str | None = None) -> Cluster:
    """Return the cluster that ``kubectl`` would use, or the one in which this process runs.

    The first request opens the connection. **Raises** UsageError when there is no valid configuration.
    """
    try:
        settings = _load(kubeconfig, context)
    except (ConfigException, OSError, ValueError, TypeError) as error:
        raise UsageError(
            f"There is no valid configuration for a cluster ({' '.join(str(error).split())}); give --kubeconfig FILE "
            "or set KUBECONFIG."
        ) from error
    settings.retries = 1  # callers retry themselves
    settings.safe_chars_for_path_param = "/"  # keep slashes in proxied paths instead of %2F
    api = client.ApiClient(settings)
    return Cluster(client.AppsV1Api(api), client.CoreV1Api(api), client.AutoscalingV2Api(api))


def _load(kubeconfig: str | None, context: str | None) -> client.Configuration:
    settings = client.Configuration()
    try:
        config.load_kube_config(kubeconfig, context, client_configuration=settings)
    except ConfigException:
        if kubeconfig is not None or context is not None:
            raise
        config.load_incluster_config(client_configuration=settings)
    return settings


@contextmanager
def in_our_words(what: str, rights: str = LOAD_RIGHTS) -> Iterator[None]:
    """Translate the API's errors. ``rights`` is the page that lists the required rights.

    **Raises** TransientError when a retry may help, otherwise UsageError.
    """
    try:
        yield
    except ApiException as error:
        reason = f"{error.status} {error.reason}"
        if error.status in _PASSING or not error.status:
            raise TransientError(f"The cluster could not {what} ({reason}); try again later.", RETRY_S) from error
        if error.status in (401, 403):
            raise UsageError(
                f"You are not allowed to {what} in this cluster ({reason}); {rights} lists the required rights."
            ) from error
        raise UsageError(f"The cluster refused to {what} ({reason}); check with kubectl.") from error
    except (urllib3.exceptions.HTTPError, OSError) as error:
        raise TransientError(
            f"Cannot reach the cluster to {what} ({type(error).__name__}); is the kubeconfig correct?",
            RETRY_S,
        ) from error


def require_ledgers(cluster: Cluster, namespace: str, release: str) -> None:
    """Check that a release with ledgers exists. **Raises** UsageError, TransientError."""
    with in_our_words(f"list the Deployments of {namespace}"):
        listed = cluster.apps.list_namespaced_deployment(
            namespace, label_selector=f"{INSTANCE}={release},{COMPONENT}=ledger", _request_timeout=TIMEOUT_S
        ).items
    if not listed:
        raise UsageError(
            f"There is no release {release} with ledgers in namespace {namespace}; see: helm list --all-namespaces"
        )


_HOST = "127.0.0.1"
_PIECE_BYTES = 1 << 16
_POLL_S = 0.5
_CONNECT = re.compile(r"CONNECT (?P<pod>[\w-]+)[\w.-]*:(?P<port>\d{1,5}) HTTP/1\.[01]\r\n", re.ASCII)


class PodForward:
    """Forwards a local port to a ready pod of a role, as ``kubectl port-forward`` does; use it as a context manager.

    It selects a pod for each connection, so clients can reconnect after a pod was replaced. With ``index``, it
    selects only the pod at that position in a StatefulSet, which need not be ready yet.
    """

    def __init__(
        self, cluster: Cluster, namespace: str, release: str, role: str, port: int, index: int | None = None
    ) -> None:
        self._index = index
        self._cluster = cluster
        self._namespace = namespace
        self._release = release
        self._role = role
        self._port = port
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
            self._list_ready()  # fail early when the release has no such pod
        self._thread.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self._stopped.set()
        self._thread.join()
        self._listener.close()

    def _accept(self) -> None:
        while not self._stopped.is_set():
            try:
                near, _ = self._listener.accept()
            except TimeoutError:
                continue
            threading.Thread(target=self._carry, args=(near,), daemon=True).start()

    def _carry(self, near: socket.socket) -> None:
        """Copy bytes in both directions until one side closes. Without a ready pod, close the client's connection."""
        with near, contextlib.suppress(FlobcError, OSError):
            pod = self._select_pod(near)
            # portforward() patches its API client for the websocket, so it needs one of its own
            core = client.CoreV1Api(client.ApiClient(self._cluster.core.api_client.configuration))
            with in_our_words(f"reach a {self._role}"):
                forward = portforward(
                    core.connect_get_namespaced_pod_portforward, pod, self._namespace, ports=str(self._port)
                )
            far = forward.socket(self._port)
            try:
                _pass_both_ways(near, far, self._stopped)
            finally:
                far.close()
                forward.close()

    def _select_pod(self, near: socket.socket) -> str:
        return self._list_ready()[0]

    def _list_ready(self) -> list[str]:
        pods = list_pods(self._cluster, self._namespace, self._release, self._role)
        if self._index is not None:  # the first ordinal need not be 0
            pods.sort(key=lambda pod: (len(pod.metadata.name), pod.metadata.name))
            pods = pods[self._index : self._index + 1]
        ready = [pod.metadata.name for pod in pods if _is_ready(pod)]
        if not ready:
            raise TransientError(f"No {self._role} of release {self._release} is ready; check its pods.", _POLL_S)
        return ready


class PodProxy(PodForward):
    """An HTTP proxy (CONNECT) to one port of a role's pods. The first label of the requested host names the pod.

    Kafka's clients need it: brokers send them to names that only the cluster can resolve.
    """

    def _select_pod(self, near: socket.socket) -> str:
        near.settimeout(TIMEOUT_S)
        request = b""
        while not request.endswith(b"\r\n\r\n") and (piece := near.recv(_PIECE_BYTES - len(request))):
            request += piece
        near.settimeout(None)
        match = _CONNECT.match(request.decode(errors="replace"))
        if match is None or int(match["port"]) != self._port or match["pod"] not in self._list_ready():
            near.sendall(b"HTTP/1.1 502 Bad Gateway\r\n\r\n")
            raise TransientError(f"The request names no ready {self._role} of release {self._release}.", _POLL_S)
        near.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
        return match["pod"]


def list_pods(cluster: Cluster, namespace: str, release: str, role: str) -> list[Any]:
    """Return the pods of a role in a release. **Raises** UsageError, TransientError."""
    with in_our_words(f"list the pods of {namespace}", SITE_RIGHTS if role == "site" else LOAD_RIGHTS):
        selector = f"{INSTANCE}={release},{COMPONENT}={role}"
        return list(
            cluster.core.list_namespaced_pod(namespace, label_selector=selector, _request_timeout=TIMEOUT_S).items
        )


def _is_ready(pod: Any) -> bool:
    conditions = pod.status.conditions or ()
    is_leaving = pod.metadata.deletion_timestamp is not None
    return not is_leaving and any(each.type == "Ready" and each.status == "True" for each in conditions)


def _pass_both_ways(near: socket.socket, far: socket.socket, stopped: threading.Event) -> None:
    others = {near: far, far: near}
    while not stopped.is_set():
        readable, _, _ = select.select(list(others), [], [], _POLL_S)
        for each in readable:
            data = each.recv(_PIECE_BYTES)
            if not data:
                return
            others[each].sendall(data)
