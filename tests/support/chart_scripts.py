"""What the chart's pods run beside the services, run here, against as much of Kubernetes' API as they ask for."""

import base64
import contextlib
import json
import os
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from tests.support.chart import Item, get_environment, get_pod, render
from tests.support.warm_python import lasting_python

ROOT = Path(__file__).resolve().parents[2]
ENROL = ROOT / "charts" / "flobc" / "files" / "enrol.sh"
_JOB_MODULES = ("flobc.ops.k8s_jobs.genesis", "flobc.cli.commands.ops", "tests.support.warm_kernels")


class Api:
    """Creates and shows ConfigMaps and Secrets as Kubernetes' API does; ``refuses`` names objects it does not take."""

    def __init__(self) -> None:
        self.objects: dict[str, dict[str, Any]] = {}
        self.refuses: set[str] = set()
        self.patches: dict[str, tuple[str | None, dict[str, Any]]] = {}
        self.requests: list[tuple[str, str | None]] = []  # the path with its query, and the header Authorization
        self.after_failure: dict[str, dict[str, Any]] = {}
        self.output = ""
        self.volume = tempfile.TemporaryDirectory()  # that of the first validator
        api = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                actual = api.objects.get(self.path)
                self._answer(404 if actual is None else 200, actual or {})

            def do_POST(self) -> None:
                item = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                path = f"{self.path}/{item['metadata']['name']}"
                if path in api.objects or item["metadata"]["name"] in api.refuses:
                    self._answer(409 if path in api.objects else 503, {})
                else:
                    api.objects[path] = item
                    self._answer(201, item)

            def do_PATCH(self) -> None:
                body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                path = self.path.partition("?")[0]
                api.patches[path] = (self.headers["Content-Type"], body)
                if path in api.objects:
                    api.objects[path] = merge_patch(api.objects[path], body)
                self._answer(200, {})

            def _answer(self, code: int, body: dict[str, Any]) -> None:
                api.requests.append((self.path, self.headers["Authorization"]))
                data = json.dumps(body).encode()
                self.send_response(code)
                self.send_header("Content-Length", str(len(data)))
                self.end_headers()
                self.wfile.write(data)

            def log_message(self, *_: object) -> None:
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.server.serve_forever, args=(0.02,), daemon=True).start()

    def get_entries(self, kind: str, name: str) -> dict[str, bytes]:
        item = self.objects[f"/api/v1/namespaces/prod/{kind}/{name}"]
        data = item["binaryData" if kind == "configmaps" else "data"]
        return {key: base64.b64decode(value) for key, value in data.items()}


def merge_patch(stored: Any, patch: Any) -> Any:
    """The result of a JSON merge patch (RFC 7386)."""
    if not isinstance(patch, dict):
        return patch
    merged = (stored or {}) | {key: merge_patch((stored or {}).get(key), value) for key, value in patch.items()}
    return {key: value for key, value in merged.items() if value is not None}


@contextlib.contextmanager
def serve_api() -> Iterator[Api]:
    served = Api()
    yield served
    served.server.shutdown()
    served.server.server_close()
    served.volume.cleanup()


def run_job(api: Api, job: str, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    environment = os.environ | {
        "KUBERNETES_API": f"http://127.0.0.1:{api.server.server_port}",
        "NAMESPACE": "prod",
        "INSTANCE": "r1",
        "COMMON_LABELS": '{"example.org/owner": "research"}',
        "PYTHONPATH": str(ROOT),
        **variables,
        "MODELS": f"{api.volume.name}/models",
    }
    command = [*lasting_python(*_JOB_MODULES), "-P", "-m", "flobc.ops.k8s_jobs", job, *arguments]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def build_job_values(values: Item) -> str:
    """The variable VALUES of the chart's Jobs."""
    return get_environment(get_pod(render(values), "r1-flobc-genesis"))["VALUES"]


def build_capacity(values: Item) -> str:
    """The variable CAPACITY of the genesis Job."""
    return get_environment(get_pod(render(values), "r1-flobc-genesis"))["CAPACITY"]


def run_genesis_job(api: Api, values: Item, name: str = "") -> subprocess.CompletedProcess[str]:
    """Run a Job with the arguments and variables that the chart gives it.

    By default, that is ``first-model`` for a new release, and otherwise ``genesis``. Both refuse the same values, so
    one is enough for most tests.
    """
    is_new = "/api/v1/namespaces/prod/configmaps/r1-flobc-chain" not in api.objects
    job = get_pod(render(values), f"r1-flobc-{name or ('first-model' if is_new else 'genesis')}")
    (container,) = job["containers"]
    return run_job(api, container["command"][-1], *container["args"], **get_environment(job))


def enrol(
    folder: Path,
    role: str,
    index: int,
    per_pod: int = 1,
    **variables: str,
) -> subprocess.CompletedProcess[str]:
    places = {name.upper(): str(folder / name) for name in ("data", "chain", "keys", "invitation")}
    environment = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": str(ROOT),
        "FLOBC_INDEX": str(index),
        "PER_POD": str(per_pod),
        **places,
        **variables,
    }
    command = ["sh", str(ENROL), role]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def mount(folder: Path, entries: dict[str, bytes]) -> None:
    """Lay out entries as Kubernetes mounts them: links to files in a folder beside."""
    (folder / "..data").mkdir(parents=True)
    for name, content in entries.items():
        (folder / "..data" / name).write_bytes(content)
        (folder / name).symlink_to(Path("..data") / name)


def store(api: Api, kind: str, name: str, entries: dict[str, bytes]) -> None:
    data = {key: base64.b64encode(value).decode() for key, value in entries.items()}
    field = "binaryData" if kind == "configmaps" else "data"
    api.objects[f"/api/v1/namespaces/prod/{kind}/{name}"] = {"metadata": {"name": name}, field: data}
