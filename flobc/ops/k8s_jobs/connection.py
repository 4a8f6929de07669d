"""Connects a Job to its own namespace. Only the Jobs that need Kubernetes import this, because the library is large."""

import json
import os
import socket
from collections.abc import Mapping
from urllib.parse import urlsplit

from flobc.adapters.kubernetes.namespace import NamespaceClient
from flobc.errors import TransientError, UsageError
from flobc.ops.polling import POLL_S, wait_until

_DEFAULT_ADDRESS = "https://kubernetes.default.svc"
PATIENCE_S = 25.0
"""A new pod's network works within seconds. A last attempt may add 20 s, if the name servers do not answer."""
_CONNECT_S = 5.0


def open_namespace(labels: Mapping[str, str] | None = None) -> NamespaceClient:
    """Return a client for the namespace in the Job's environment, which gives new objects these labels.

    Raises:
        UsageError: If the Job cannot reach the Kubernetes API. Further pods would only repeat that for many minutes.
    """
    address = os.environ.get("KUBERNETES_API", _DEFAULT_ADDRESS)
    try:
        wait_until(lambda: _try_connection(address), "the Kubernetes API", PATIENCE_S)
    except TransientError as error:
        raise UsageError(str(error)) from error
    return NamespaceClient(address, os.environ["NAMESPACE"], labels or {}, report=print)


def _try_connection(address: str) -> None:
    """Raise TransientError with the value that lets the release's NetworkPolicies pass this connection."""
    url = urlsplit(address)
    try:
        socket.create_connection((url.hostname, url.port or 443), _CONNECT_S).close()
    except ConnectionError:
        return  # the API is restarting, so Kubernetes retries the Job; a policy would have dropped the packets
    except socket.gaierror as error:
        raise TransientError(
            f"no name server knows {url.hostname}; set networkPolicy.dnsPorts to the port at which their pods listen.",
            POLL_S,
        ) from error
    except OSError as error:
        # Policies see the port behind the Service, which a pod cannot know.
        raise TransientError(
            f"{url.hostname} does not answer ({error}); set networkPolicy.kubernetesPorts to the port that "
            "`kubectl get endpointslice kubernetes -n default` shows.",
            POLL_S,
        ) from error


def read_labels() -> dict[str, str]:
    """Return the labels of the objects that a Job stores for its release."""
    labels = {"app.kubernetes.io/name": "flobc", "app.kubernetes.io/instance": os.environ["INSTANCE"]}
    common: dict[str, str] = json.loads(os.environ.get("COMMON_LABELS", "{}"))
    return labels | common
