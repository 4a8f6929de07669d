"""Connects a Job to its own namespace. Only the Jobs that need Kubernetes import this, because the library is large."""

import json
import os
from collections.abc import Mapping

from flobc.adapters.kubernetes.namespace import NamespaceClient

_DEFAULT_ADDRESS = "https://kubernetes.default.svc"


def open_namespace(labels: Mapping[str, str] | None = None) -> NamespaceClient:
    """Return a client for the namespace in the Job's environment, which gives new objects these labels."""
    address = os.environ.get("KUBERNETES_API", _DEFAULT_ADDRESS)
    return NamespaceClient(address, os.environ["NAMESPACE"], labels or {}, report=print)


def read_labels() -> dict[str, str]:
    """Return the labels of the objects that a Job stores for its release."""
    labels = {"app.kubernetes.io/name": "flobc", "app.kubernetes.io/instance": os.environ["INSTANCE"]}
    common: dict[str, str] = json.loads(os.environ.get("COMMON_LABELS", "{}"))
    return labels | common
