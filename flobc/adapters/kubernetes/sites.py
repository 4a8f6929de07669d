"""How commands reach a site that is a Helm release.

Requests wait in two ConfigMaps, one key each. The site serves its folder ``public`` over HTTP on its pod's loopback
address, which only a port-forward reaches. So Kubernetes' RBAC decides who may read and who may ask.
"""

from __future__ import annotations

import base64
import http.client
import io
import math
import os
import shutil
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import BinaryIO
from urllib.parse import quote, unquote

from kubernetes.client.exceptions import ApiException

from flobc.adapters.kubernetes.client import RETRY_S, SITE_RIGHTS, TIMEOUT_S, Cluster, PodForward, in_our_words
from flobc.adapters.kubernetes.study_pods import CACHE_S
from flobc.errors import NotFoundError, TransientError, UsageError
from flobc.ports.sites import Queue, SiteClient

FILES_PORT = 8090
_PIECE_BYTES = 1 << 16


class ConfigMapInbox:
    """The port ``Inbox`` on Kubernetes. Commands also use it, to add requests."""

    def __init__(
        self, cluster: Cluster, namespace: str, release: str, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._core = cluster.core
        self._namespace = namespace
        self._release = release
        self._clock = clock
        self._cached: dict[Queue, tuple[dict[str, bytes], float]] = {}

    def read_all(self, queue: Queue) -> Mapping[str, bytes]:
        """Return the requests in a queue by name. A new request may appear a second late."""
        requests, read_s = self._cached.get(queue, ({}, -math.inf))
        if self._clock() - read_s >= CACHE_S:
            name = self._get_name(queue)
            with in_our_words(f"read the ConfigMap {name}", SITE_RIGHTS):
                found = self._core.read_namespaced_config_map(name, self._namespace, _request_timeout=TIMEOUT_S)
            requests = {key: base64.b64decode(value) for key, value in (found.binary_data or {}).items()}
            self._cached[queue] = (requests, self._clock())
        return dict(requests)

    def add(self, queue: Queue, name: str, request: bytes) -> None:
        """Add a request. **Raises** TransientError if the queue is full."""
        self._patch(queue, name, base64.b64encode(request).decode())

    def remove(self, queue: Queue, name: str) -> None:
        """Remove a request, if it exists."""
        self._patch(queue, name, None)

    def _patch(self, queue: Queue, key: str, value: str | None) -> None:
        """Change one key, so that concurrent writers do not overwrite each other's."""
        name = self._get_name(queue)
        self._cached.pop(queue, None)
        with in_our_words(f"change the ConfigMap {name}", SITE_RIGHTS):
            try:
                self._core.patch_namespaced_config_map(
                    name, self._namespace, {"binaryData": {key: value}}, _request_timeout=TIMEOUT_S
                )
            except ApiException as error:
                if error.status != HTTPStatus.UNPROCESSABLE_ENTITY:
                    raise
                full = f"The waiting requests would exceed the 1 MiB of the ConfigMap {name}; try again later."
                raise TransientError(full, RETRY_S) from error

    def _get_name(self, queue: Queue) -> str:
        return f"{self._release}-site-{queue}"


class _ReleaseClient:
    def __init__(self, inbox: ConfigMapInbox, address: str, release: str) -> None:
        self._inbox = inbox
        self._address = address
        self._release = release

    def read(self, name: str) -> bytes | None:
        content = io.BytesIO()
        return content.getvalue() if self._download(name, content) else None

    def copy(self, name: str, out: Path) -> None:
        partial = out.with_name(f".{out.name}.partial")
        try:
            with partial.open("wb") as file:
                if not self._download(name, file):
                    raise NotFoundError(f"The site of release {self._release} has no file {name}.")
            partial.replace(out)
        except OSError as error:
            raise UsageError(f"Cannot write {out} ({error.strerror}); choose another place.") from error
        finally:
            partial.unlink(missing_ok=True)

    def submit(self, queue: Queue, name: str, request: bytes) -> None:
        self._inbox.add(queue, name, request)

    def retract(self, queue: Queue, name: str) -> None:
        self._inbox.remove(queue, name)

    def _download(self, name: str, out: BinaryIO) -> bool:
        """Write a file to ``out``, and return whether it exists."""
        with closing(http.client.HTTPConnection(self._address, timeout=2 * TIMEOUT_S)) as connection:
            with self._explaining_loss():
                connection.request("GET", f"/{quote(name)}")
                response = connection.getresponse()
            if response.status != HTTPStatus.OK:
                return False
            missing_bytes = int(response.headers["Content-Length"])
            while missing_bytes:
                with self._explaining_loss():
                    if not (piece := response.read(_PIECE_BYTES)):
                        raise http.client.IncompleteRead(piece)
                out.write(piece)
                missing_bytes -= len(piece)
        return True

    @contextmanager
    def _explaining_loss(self) -> Iterator[None]:
        try:
            yield
        except (OSError, http.client.HTTPException) as error:
            raise TransientError(
                f"The pod {self._release}-site-0 does not answer; is it ready, and may you forward its ports?", RETRY_S
            ) from error


@contextmanager
def open_site_client(cluster: Cluster, namespace: str, release: str) -> Iterator[SiteClient]:
    """Connect to a release of the site's chart. **Raises** FlobcError if its pod is missing or not ready."""
    with PodForward(cluster, namespace, release, "site", FILES_PORT) as forward:
        yield _ReleaseClient(ConfigMapInbox(cluster, namespace, release), forward.address, release)


@contextmanager
def serving_files(folder: Path, port: int = FILES_PORT) -> Iterator[int]:
    """Serve the files below a folder on the loopback address, read-only. Yield the port."""

    class Handler(BaseHTTPRequestHandler):
        # The client closes the connection. If the server did, a port-forward could drop the last bytes.
        protocol_version = "HTTP/1.1"
        timeout = 10 * TIMEOUT_S

        def do_GET(self) -> None:
            file = _open_below(folder, unquote(self.path).lstrip("/"))
            with file or io.BytesIO() as content, suppress(ConnectionError):
                self.send_response(HTTPStatus.OK if file else HTTPStatus.NOT_FOUND)
                self.send_header("Content-Length", str(os.fstat(file.fileno()).st_size if file else 0))
                self.end_headers()
                shutil.copyfileobj(content, self.wfile)

        def log_message(self, *arguments: object) -> None:
            """Log nothing, because commands poll."""

    with ThreadingHTTPServer(("127.0.0.1", port), Handler) as server:
        threading.Thread(target=server.serve_forever, name="flobc-files", daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


def _open_below(folder: Path, name: str) -> BinaryIO | None:
    """Open a regular file, unless its name or a link leads out of the folder."""
    try:
        path = (folder / name).resolve(strict=True)
        return path.open("rb") if path.is_relative_to(folder.resolve()) and path.is_file() else None
    except (OSError, ValueError, RuntimeError):  # missing, a null character, or a loop of links
        return None
