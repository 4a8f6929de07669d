"""What the chart's Jobs ask of the Kubernetes API: they store ConfigMaps and Secrets, and scale workloads.

Commands and sites tell a refusal from an outage (``client.py``). A Job does not: every failure is transient, and
Kubernetes runs the whole Job again. So no single request is retried.
"""

import base64
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

import urllib3
from kubernetes import client
from kubernetes.client.exceptions import ApiException, NotFoundException

from flobc.errors import TransientError, UsageError

SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
KEEP = {
    "helm.sh/resource-policy": "keep",
    "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
    "argocd.argoproj.io/compare-options": "IgnoreExtraneous",
}
"""Annotations of what a Job stores. Argo CD may take each object with the release's label for one of its own. It would
then prune the keys, or call the release out of sync forever, because no manifest contains them."""
RETRY_S = 1.0
_TIMEOUT_S = 30
_MERGE_PATCH = "application/merge-patch+json"  # the library's default is a strategic merge patch
_SCALE_MANAGER = "flobc-scale"

Kind = Literal["configmaps", "secrets"]


@dataclass(frozen=True)
class StoredObject:
    """The contents of a ConfigMap or Secret."""

    entries: Mapping[str, bytes]
    annotations: Mapping[str, str]


class NamespaceClient:
    """Reads, stores and scales objects in one namespace, with the pod's service account.

    Every method raises TransientError if Kubernetes does not answer or refuses the request.

    Args:
        address: The URL of the API server.
        namespace: The namespace of all objects.
        labels: The labels of the objects that ``create`` stores.
        report: Called with one line about each stored or scaled object. The line never contains a value.
    """

    def __init__(self, address: str, namespace: str, labels: Mapping[str, str], report: Callable[[str], None]) -> None:
        self._namespace = namespace
        self._labels = dict(labels)
        self._report = report

        api = _build_api_client(address)
        self._core: Any = client.CoreV1Api(api)
        self._apps: Any = client.AppsV1Api(api)

    def find(self, kind: Kind, name: str) -> StoredObject | None:
        """Return an object, or None if it does not exist."""
        read = self._core.read_namespaced_config_map if kind == "configmaps" else self._core.read_namespaced_secret
        stored = self._read(read, name)
        if stored is None:
            return None

        if kind == "configmaps":
            texts = {key: text.encode() for key, text in (stored.data or {}).items()}
            entries = _decode(stored.binary_data or {}) | texts
        else:
            entries = _decode(stored.data or {})
        return StoredObject(entries, stored.metadata.annotations or {})

    def get(self, kind: Kind, name: str) -> StoredObject:
        """Return an object.

        Raises:
            UsageError: If it does not exist.
        """
        stored = self.find(kind, name)
        if stored is None:
            raise UsageError(f"There is no {name} among the {kind} of {self._namespace}; restore it and upgrade again.")
        return stored

    def create(
        self,
        kind: Kind,
        name: str,
        entries: Mapping[str, bytes],
        annotations: Mapping[str, str] | None = None,
        *,
        texts: Mapping[str, str] | None = None,
        immutable: bool = True,
    ) -> None:
        """Store a new object, which outlives the release.

        Args:
            kind: Whether it is a ConfigMap or a Secret.
            name: A name that no object of this kind has yet.
            entries: Its binary entries.
            annotations: Its annotations beside ``KEEP``.
            texts: Further entries of a ConfigMap. A pod's variables can refer only to these.
            immutable: Whether Kubernetes refuses to change the entries. Annotations can always change.
        """
        metadata = {"name": name, "labels": self._labels, "annotations": {**KEEP, **(annotations or {})}}
        body: dict[str, object] = {"apiVersion": "v1", "metadata": metadata, "immutable": immutable}
        if kind == "configmaps":
            body |= {"kind": "ConfigMap", "binaryData": _encode(entries)}
            if texts:
                body["data"] = dict(texts)
            create = self._core.create_namespaced_config_map
        else:
            body |= {"kind": "Secret", "data": _encode(entries)}
            create = self._core.create_namespaced_secret

        with _failing_transiently():
            create(self._namespace, body, _request_timeout=_TIMEOUT_S)
        self._report(f"stored {kind.removesuffix('s')} {name}")

    def ensure_claim(self, claim: Mapping[str, Any]) -> None:
        """Create a PersistentVolumeClaim that outlives the release, unless one with its name exists."""
        name = claim["metadata"]["name"]
        if self._read(self._core.read_namespaced_persistent_volume_claim, name) is not None:
            return

        body = {**claim, "metadata": {**claim["metadata"], "annotations": KEEP}}
        with _failing_transiently():
            self._core.create_namespaced_persistent_volume_claim(self._namespace, body, _request_timeout=_TIMEOUT_S)
        self._report(f"stored claim {name}")

    def add_entries(self, secret: str, entries: Mapping[str, bytes]) -> None:
        """Add entries to a Secret that is not immutable."""
        self._patch(self._core.patch_namespaced_secret, secret, {"data": _encode(entries)})
        self._report(f"added {', '.join(entries)} to secret {secret}")

    def annotate(self, config_map: str, annotations: Mapping[str, str | None]) -> None:
        """Set annotations of a ConfigMap, all at once. None removes one."""
        self._patch(
            self._core.patch_namespaced_config_map, config_map, {"metadata": {"annotations": dict(annotations)}}
        )

    def get_replicas(self, stateful_set: str) -> int:
        """Return the desired number of pods of a StatefulSet, or 0 if it does not exist."""
        scale = self._read(self._apps.read_namespaced_stateful_set_scale, stateful_set)
        if scale is None:
            return 0
        return int(scale.spec.replicas or 0)  # Kubernetes omits a 0

    def set_replicas(self, resource: str, count: int) -> None:
        """Set the number of pods of ``statefulsets/NAME`` or ``deployments/NAME``."""
        kind, _, name = resource.partition("/")
        patch_scale = {
            "statefulsets": self._apps.patch_namespaced_stateful_set_scale,
            "deployments": self._apps.patch_namespaced_deployment_scale,
        }[kind]

        self._patch(patch_scale, name, {"spec": {"replicas": count}}, field_manager=_SCALE_MANAGER)
        self._report(f"{resource} has {count} pods")

    def _read(self, request: Callable[..., Any], name: str) -> Any:
        """Return the library's model of an object, or None if it does not exist."""
        with _failing_transiently():
            try:
                return request(name, self._namespace, _request_timeout=_TIMEOUT_S)
            except NotFoundException:
                return None

    def _patch(self, request: Callable[..., Any], name: str, body: dict[str, Any], **options: str) -> None:
        with _failing_transiently():
            request(name, self._namespace, body, _content_type=_MERGE_PATCH, _request_timeout=_TIMEOUT_S, **options)


def _build_api_client(address: str) -> client.ApiClient:
    settings = client.Configuration(host=address, retries=False)
    authority = SERVICE_ACCOUNT / "ca.crt"
    if authority.exists():
        settings.ssl_ca_cert = str(authority)

    # The kubelet replaces the token before it expires, so it is read again for each request.
    _read_token(settings)
    settings.refresh_api_key_hook = _read_token  # type: ignore[assignment]  # the library declares only None

    # A Job may wait for minutes between two requests, and it could not retry one on a connection that has died.
    return client.ApiClient(settings, header_name="Connection", header_value="close")


def _read_token(settings: client.Configuration) -> None:
    token = SERVICE_ACCOUNT / "token"
    if token.exists():
        settings.api_key["BearerToken"] = f"Bearer {token.read_text().strip()}"


@contextmanager
def _failing_transiently() -> Iterator[None]:
    try:
        yield
    except (ApiException, urllib3.exceptions.HTTPError, OSError) as error:
        message = f"Kubernetes did not accept the request ({_describe(error)}); this Job tries again."
        raise TransientError(message, RETRY_S) from error


def _describe(error: Exception) -> str:
    """Return the reason in one line. The library's own text has the whole answer, which may quote a Secret."""
    if not isinstance(error, ApiException):
        return str(error)
    if error.status:
        return f"HTTP Error {error.status}: {error.reason}"
    return " ".join(str(error.reason).split())  # a failure of TLS


def _encode(entries: Mapping[str, bytes]) -> dict[str, str]:
    return {key: base64.b64encode(value).decode() for key, value in entries.items()}


def _decode(entries: Mapping[str, str]) -> dict[str, bytes]:
    return {key: base64.b64decode(value) for key, value in entries.items()}
