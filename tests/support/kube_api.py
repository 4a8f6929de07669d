"""A small part of the Kubernetes API over HTTP, for the real client: StatefulSets, pods, ConfigMaps and others.

It keeps objects and counts pods up or down when a test asks for it. It enforces few of a real server's rules.
"""

import base64
import json
import re
import subprocess
import threading
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from unittest.mock import patch
from urllib.parse import parse_qs, urlsplit

from flobc.ops.release_data import DIVISION, Division
from tests.support.kube_forward import forward, send_output

NAMESPACE, RELEASE = "flobc", "lab"
NODE = "node-1"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
MISSING = (404, {"kind": "Status", "code": 404, "message": "not found"})
Objects = dict[str, dict[str, Any]]


def _build_labels(release: str, role: str) -> dict[str, str]:
    chart = "flobc-site" if role == "site" else "flobc"
    labels = {"name": chart, "instance": release, "component": role}
    return {f"app.kubernetes.io/{key}": value for key, value in labels.items()}


@dataclass
class KubeApi:
    """The objects of a namespace by name, what was asked for, and which paths are refused with which status.

    ``ports`` says by pod and port what server stands behind. ``execute`` runs a command for a pod.
    """

    sets: Objects = field(default_factory=dict)
    deployments: Objects = field(default_factory=dict)
    autoscalers: Objects = field(default_factory=dict)
    pods: Objects = field(default_factory=dict)
    config_maps: Objects = field(default_factory=dict)
    secrets: Objects = field(default_factory=dict)
    claims: Objects = field(default_factory=dict)
    calls: list[str] = field(default_factory=list)
    summary: dict[str, Any] = field(default_factory=dict)
    node_metrics: bytes = b""
    refusals: dict[str, int] = field(default_factory=dict)
    patches: list[tuple[str, int]] = field(default_factory=list)
    ports: dict[tuple[str, int], tuple[str, int]] = field(default_factory=dict)
    events: list[dict[str, Any]] = field(default_factory=list)
    execute: Callable[[str, list[str]], subprocess.CompletedProcess[bytes]] | None = None
    objection: str = ""  # why no pod may be created
    address: str = ""

    def add_set(self, role: str, replicas: int, release: str = RELEASE, **environment: str) -> dict[str, Any]:
        """A StatefulSet of the chart, all of its pods ready."""
        name = f"{release}-{role}"
        labels = _build_labels(release, role)
        container = {"name": role, "env": [{"name": key, "value": value} for key, value in environment.items()]}
        volumes = [{"name": "chain", "configMap": {"name": f"{release}-chain"}}]
        self.sets[name] = {
            "metadata": {"name": name, "labels": labels, "generation": 1},
            "spec": {
                "replicas": replicas,
                "selector": {"matchLabels": labels},
                "serviceName": name,
                "template": {"metadata": {"labels": labels}, "spec": {"containers": [container], "volumes": volumes}},
            },
            "status": {"observedGeneration": 1, "replicas": replicas, "readyReplicas": replicas},
        }
        return self.sets[name]

    def add_group(self, name: str, replicas: int) -> None:
        """The StatefulSet of an entry of ``trainers.groups``."""
        group = self.add_set(f"trainer-{name}", replicas)
        group["metadata"]["labels"] |= {"app.kubernetes.io/component": "trainer", "flobc/group": name}

    def add_chain(self, sizes: list[int]) -> None:
        """The ConfigMap in which the genesis Job has recorded shards of these sizes."""
        annotations = {DIVISION: Division(len(sizes), [], sizes).encode()}
        data = {"shards": str(len(sizes)), "partition": "dirichlet:0.5"}
        self.config_maps[f"{RELEASE}-chain"] = {"metadata": {"annotations": annotations}, "data": data}

    def add_autoscaler(self, name: str, target: str) -> None:
        spec = {"scaleTargetRef": {"kind": "StatefulSet", "name": target}, "maxReplicas": 9}
        self.autoscalers[name] = {"metadata": {"name": name}, "spec": spec}

    def add_pod(self, role: str, index: int, release: str = RELEASE, *, ready: bool = True) -> None:
        labels = _build_labels(release, role)
        name = f"{release}-{role}-{index}"
        self.pods[name] = {
            "metadata": {"name": name, "labels": labels, "creationTimestamp": datetime.now(UTC).isoformat()},
            "spec": {"containers": [], "nodeName": NODE},
            "status": {"conditions": [{"type": "Ready", "status": str(ready)}]},
        }
        self.set_state(name, {"running": {}})

    def set_state(self, pod: str, state: dict[str, Any], before: dict[str, Any] | None = None) -> None:
        """Give a pod one container in this state."""
        name = self.pods[pod]["metadata"]["labels"]["app.kubernetes.io/component"]
        status = {"name": name, "image": "", "imageID": "", "ready": False, "restartCount": 0}
        self.pods[pod]["status"]["containerStatuses"] = [status | {"state": state, "lastState": before or {}}]

    def settle(self, role: str, ready: int | None = None) -> None:
        """Bring the pods of a role to where they are to be, or some of them."""
        actual = self.sets[f"{RELEASE}-{role}"]
        wanted = actual["spec"]["replicas"]
        generation = actual["metadata"]["generation"]
        actual["status"] = {"observedGeneration": generation, "replicas": wanted, "readyReplicas": wanted}
        if ready is not None:
            actual["status"]["readyReplicas"] = ready

    def write_kubeconfig(self, path: Path, **context: str) -> Path:
        """A kubeconfig that leads here."""
        context |= {"cluster": "here", "user": "me"}
        named = {"cluster": {"server": self.address}, "user": {}, "context": context}
        data = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "here",
            "clusters": [{"name": "here", "cluster": named["cluster"]}],
            "users": [{"name": "me", "user": named["user"]}],
            "contexts": [{"name": "here", "context": named["context"]}],
        }
        path.write_text(json.dumps(data))
        return path

    def answer(self, path: str, query: dict[str, list[str]]) -> tuple[int, Any]:
        """Status and body of a GET."""
        for part, status in self.refusals.items():
            if part in path:
                return status, {"kind": "Status", "code": status, "message": "no"}

        kinds = {
            f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets": self.sets,
            f"/apis/apps/v1/namespaces/{NAMESPACE}/deployments": self.deployments,
            f"/apis/autoscaling/v2/namespaces/{NAMESPACE}/horizontalpodautoscalers": self.autoscalers,
            f"/api/v1/namespaces/{NAMESPACE}/pods": self.pods,
        }
        if path in kinds:
            wanted = dict(pair.split("=") for pair in query.get("labelSelector", [""])[0].split(",") if pair)
            chosen = [
                each for each in kinds[path].values() if wanted.items() <= each["metadata"].get("labels", {}).items()
            ]
            return 200, {"kind": "List", "items": chosen}

        if path == f"{CORE}/events":
            return 200, {"kind": "List", "items": self.events}
        if path == f"/api/v1/nodes/{NODE}":
            return 200, {"metadata": {"name": NODE}, "status": {"capacity": {"cpu": "4"}}}
        if path == f"/api/v1/nodes/{NODE}/proxy/stats/summary":
            return 200, self.summary
        if path == f"/api/v1/nodes/{NODE}/proxy/metrics/cadvisor":
            return 200, self.node_metrics

        kind, _, name = path.removeprefix(f"{CORE}/").partition("/")
        stored = {"configmaps": self.config_maps, "secrets": self.secrets, "persistentvolumeclaims": self.claims}
        found = stored.get(kind, {}).get(name)
        return MISSING if found is None else (200, found)

    def create_pod(self, pod: dict[str, Any]) -> tuple[int, Any]:
        """Status and body of a POST. The pod stays pending."""
        if self.objection:
            message = f'pods "{pod["metadata"]["name"]}" is forbidden: {self.objection}'
            return 403, {"kind": "Status", "code": 403, "message": message}
        if pod["metadata"]["name"] in self.pods:
            return 409, {"kind": "Status", "code": 409}
        pod["metadata"]["uid"] = str(uuid.uuid4())
        self.pods[pod["metadata"]["name"]] = pod | {"status": {"phase": "Pending"}}
        return 201, pod

    def delete_pod(self, name: str) -> tuple[int, Any]:
        """Status and body of a DELETE. The pod stays until the test removes it, as it would while it stops."""
        if name not in self.pods:
            return MISSING
        self.pods[name]["metadata"]["deletionTimestamp"] = "2030-01-01T00:00:00Z"
        return 200, self.pods[name]

    def patch_config_map(self, name: str, body: Any) -> tuple[int, Any]:
        """Status and body of a PATCH of ``binaryData``."""
        if name not in self.config_maps:
            return MISSING
        merged = self.config_maps[name].get("binaryData", {}) | body["binaryData"]
        data = {key: value for key, value in merged.items() if value is not None}
        if sum(len(base64.b64decode(value)) for value in data.values()) > 1 << 20:
            return 422, {"kind": "Status", "code": 422}
        self.config_maps[name]["binaryData"] = data
        return 200, self.config_maps[name]

    def patch_scale(self, path: str, body: Any) -> tuple[int, Any]:
        """Status and body of a PATCH of ``/scale``."""
        match = re.fullmatch(rf"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/([^/]+)/scale", path)
        if match is None or match[1] not in self.sets:
            return 404, {"kind": "Status", "code": 404}
        if "/scale" in self.refusals:
            return self.refusals["/scale"], {"kind": "Status"}
        each = self.sets[match[1]]
        each["spec"]["replicas"] = body["spec"]["replicas"]
        each["metadata"]["generation"] += 1
        self.patches.append((match[1], body["spec"]["replicas"]))
        return 200, {"metadata": {"name": match[1]}, "spec": body["spec"]}


@contextmanager
def serving_api() -> Iterator[KubeApi]:
    """An API without objects that listens on this machine."""
    api = KubeApi()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            parts = urlsplit(self.path)
            pod = re.fullmatch(rf"/api/v1/namespaces/{NAMESPACE}/pods/([^/]+)/(portforward|exec)", parts.path)
            query = parse_qs(parts.query)
            if pod is None or pod[2] in api.refusals:
                return self._reply(*api.answer(parts.path, query))
            if pod[2] == "exec" and api.execute is not None:
                return send_output(self, api.execute(pod[1], query["command"]))
            port = int(query["ports"][0])
            return forward(self, port, api.ports[pod[1], port])

        def do_PATCH(self) -> None:
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            path = urlsplit(self.path).path
            if path.startswith(f"{CORE}/configmaps/"):
                return self._reply(*api.patch_config_map(path.rpartition("/")[2], body))
            return self._reply(*api.patch_scale(path, body))

        def do_POST(self) -> None:
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            if urlsplit(self.path).path == f"{CORE}/configmaps":
                return self._reply(201, api.config_maps.setdefault(body["metadata"]["name"], body))
            return self._reply(*api.create_pod(body))

        def do_DELETE(self) -> None:
            self._reply(*api.delete_pod(urlsplit(self.path).path.rpartition("/")[2]))

        def _reply(self, status: int, body: Any) -> None:
            api.calls.append(self.command)
            data = body if isinstance(body, bytes) else json.dumps(body).encode()
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(data)))
            self.end_headers()
            self.wfile.write(data)

        def log_message(self, *arguments: object) -> None:
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    api.address = f"http://127.0.0.1:{server.server_address[1]}"
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.02})
    thread.start()
    try:
        with patch("flobc.adapters.kubernetes.client._POLL_S", 0.05):  # closing a forward waits for one poll
            yield api
    finally:
        server.shutdown()
        thread.join()
        server.server_close()
