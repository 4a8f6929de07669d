"""A namespace as a platform team hands it out: restricted pods, a quota, and no traffic that is not allowed."""

import json
from pathlib import Path
from typing import Any

from tests.support.cluster.cluster import Cluster

USER = 1_000_660_000
"""An id from a range that OpenShift assigns. No image has a name for it."""
ASSIGNED_USER = {"podSecurityContext": {"runAsUser": USER, "runAsGroup": 0, "fsGroup": USER}}
CPU_LIMIT = {"resources": {"limits": {"cpu": "2"}}}
"""Under a quota for ``limits.cpu``, Kubernetes refuses every container that has none."""
QUOTA = {"requests.cpu": "4", "requests.memory": "8Gi", "limits.cpu": "40", "limits.memory": "40Gi", "pods": "20"}


def restrict(cluster: Cluster, namespace: str, folder: Path) -> None:
    """Restrict a namespace that exists. Pods that run already may stay."""
    cluster.kubectl("label", "--overwrite", "namespace", namespace, "pod-security.kubernetes.io/enforce=restricted")
    deny = {"podSelector": {}, "policyTypes": ["Ingress", "Egress"]}
    items: list[dict[str, Any]] = [
        {"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "team"}, "spec": {"hard": QUOTA}},
        {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "deny"}, "spec": deny},
    ]
    file = folder / "restrictions.json"
    file.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
    cluster.kubectl("apply", "--namespace", namespace, "--filename", str(file))
