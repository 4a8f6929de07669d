"""A small client for the Kubernetes API, limited to one namespace.

It uses only the standard library, because the images do not contain the ``kubernetes`` package.
"""

from __future__ import annotations

import base64
import json
import os
import ssl
import urllib.error
import urllib.request
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from flobc.errors import TransientError, UsageError

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
DEFAULT_ADDRESS = "https://kubernetes.default.svc"
KEEP = {
    "helm.sh/resource-policy": "keep",
    "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
    "argocd.argoproj.io/compare-options": "IgnoreExtraneous",
}
"""Annotations of what a Job stores. Argo CD may take each object with the release's label for one of its own. It would
then prune the keys, or call the release out of sync forever, because no manifest contains them."""
ANSWER_S = 30
RETRY_S = 1.0

Kind = Literal["configmaps", "secrets"]


@dataclass(frozen=True)
class StoredObject:
    """The contents of a ConfigMap or Secret."""

    entries: Mapping[str, bytes]
    annotations: Mapping[str, str]


class NamespaceClient:
    """Reads, stores and scales objects in the namespace given by the environment.

    Every method **raises** TransientError when Kubernetes does not answer or refuses the request.
    """

    def __init__(self) -> None:
        self._namespace = os.environ["NAMESPACE"]
        self._address = os.environ.get("KUBERNETES_API", DEFAULT_ADDRESS)
        authority = ACCOUNT / "ca.crt"
        self._tls = ssl.create_default_context(cafile=str(authority) if authority.exists() else None)

    def find(self, kind: Kind, name: str) -> StoredObject | None:
        """Return an object, or None when it does not exist."""
        stored = self._ask("GET", f"api/v1/namespaces/{self._namespace}/{kind}/{name}", may_miss=True)
        if stored is None:
            return None
        encoded = stored.get("binaryData" if kind == "configmaps" else "data") or {}
        entries = {key: base64.b64decode(value) for key, value in encoded.items()}
        if kind == "configmaps":
            entries |= {key: value.encode() for key, value in (stored.get("data") or {}).items()}
        return StoredObject(entries, stored["metadata"].get("annotations") or {})

    def get(self, kind: Kind, name: str) -> StoredObject:
        """Return an object. **Raises** UsageError when it does not exist."""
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
        """Store a new object with the release's labels. It outlives the release.

        ``texts`` are further entries of a ConfigMap. A pod's variables can refer only to these.
        """
        labels = {"app.kubernetes.io/name": "flobc", "app.kubernetes.io/instance": os.environ["INSTANCE"]}
        labels |= json.loads(os.environ.get("COMMON_LABELS", "{}"))
        body: dict[str, object] = {
            "apiVersion": "v1",
            "kind": "ConfigMap" if kind == "configmaps" else "Secret",
            "metadata": {"name": name, "labels": labels, "annotations": {**KEEP, **(annotations or {})}},
            "binaryData" if kind == "configmaps" else "data": _encode(entries),
            "immutable": immutable,
        }
        if texts:
            body["data"] = texts
        self._ask("POST", f"api/v1/namespaces/{self._namespace}/{kind}", body)
        print(f"stored {kind[:-1]} {name}")

    def add_entries(self, secret: str, entries: Mapping[str, bytes]) -> None:
        """Add entries to a Secret that is not immutable."""
        self._ask("PATCH", f"api/v1/namespaces/{self._namespace}/secrets/{secret}", {"data": _encode(entries)})
        print(f"added {', '.join(entries)} to secret {secret}")

    def annotate(self, config_map: str, annotations: Mapping[str, str | None]) -> None:
        """Set annotations of a ConfigMap, all at once. None removes one."""
        path = f"api/v1/namespaces/{self._namespace}/configmaps/{config_map}"
        self._ask("PATCH", path, {"metadata": {"annotations": annotations}})

    def get_replicas(self, resource: str) -> int:
        """Return the desired number of pods of ``statefulsets/NAME``, or 0 if it does not exist."""
        scale = self._ask("GET", f"apis/apps/v1/namespaces/{self._namespace}/{resource}/scale", may_miss=True)
        return 0 if scale is None else int(scale["spec"].get("replicas", 0))

    def set_replicas(self, resource: str, count: int) -> None:
        """Set the number of pods of ``statefulsets/NAME`` or ``deployments/NAME``."""
        path = f"apis/apps/v1/namespaces/{self._namespace}/{resource}/scale?fieldManager=flobc-scale"
        self._ask("PATCH", path, {"spec": {"replicas": count}})
        print(f"{resource} has {count} pods")

    def _ask(
        self, method: str, path: str, body: Mapping[str, object] | None = None, *, may_miss: bool = False
    ) -> dict[str, Any] | None:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"{self._address}/{path}", data, {"Content-Type": kind}, method=method)
        token = ACCOUNT / "token"
        if token.exists():
            request.add_header("Authorization", f"Bearer {token.read_text().strip()}")
        try:
            with urllib.request.urlopen(request, timeout=ANSWER_S, context=self._tls) as answer:
                parsed: dict[str, Any] = json.load(answer)
                return parsed
        except OSError as error:
            if may_miss and isinstance(error, urllib.error.HTTPError) and error.code == 404:
                return None
            raise TransientError(
                f"Kubernetes did not accept the request ({error}); this Job tries again.", RETRY_S
            ) from error


def _encode(entries: Mapping[str, bytes]) -> dict[str, str]:
    return {key: base64.b64encode(value).decode() for key, value in entries.items()}


def set_scale(arguments: Sequence[str]) -> None:
    """Set the numbers of pods for ``scaling: external``, but only those that changed since the Job's last run.

    Each argument is RESOURCE/NAME=COUNT. A ratio in place of COUNT sets its first number if either number changed.
    """
    client = NamespaceClient()
    applied = client.get("configmaps", os.environ["APPLIED"]).annotations
    for argument in arguments:
        resource, _, wanted = argument.partition("=")
        if applied.get(resource) != wanted:
            client.set_replicas(resource, int(wanted.partition(":")[0]))
            client.annotate(os.environ["APPLIED"], {resource: wanted})
