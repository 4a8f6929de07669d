"""How commands reach a site that is a Helm release.

Requests wait in two ConfigMaps, one key each. The site serves its folder ``public`` over HTTP on its pod's loopback
address, which only a port-forward reaches. So Kubernetes' RBAC decides who may read and who may ask.
"""

import base64
import http.client
import itertools
import math
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote

from kubernetes.client import AuthenticationV1Api, V1SelfSubjectReview
from kubernetes.client.exceptions import ApiException

from flobc.adapters.kubernetes.client import RETRY_S, SITE_RIGHTS, TIMEOUT_S, Cluster, PodForward, translating_errors
from flobc.adapters.kubernetes.study_pods import CACHE_S
from flobc.errors import NotFoundError, TransientError, UsageError
from flobc.ports.sites import Queue, SiteClient

FILES_PORT = 8090
PIECE_BYTES = 1 << 20
"""Large files are requested in pieces. The Kubernetes library's port-forward has no backpressure: it appends all that
arrives to one buffer."""
_MAX_WHOLE_BYTES = 1 << 26
"""A larger file is served only in pieces, so that no request can exhaust the site's memory."""


class ConfigMapInbox:
    """The port ``Inbox`` on Kubernetes. Commands also use it, to add requests.

    Args:
        cluster: The cluster of the site.
        namespace: The namespace of the site's release.
        release: The name of that release, with which the names of its ConfigMaps begin.
        clock: Returns seconds, for the age of cached requests.
    """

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
            with translating_errors(f"read the ConfigMap {name}", SITE_RIGHTS):
                config_map = self._core.read_namespaced_config_map(name, self._namespace, _request_timeout=TIMEOUT_S)
            requests = {key: base64.b64decode(value) for key, value in (config_map.binary_data or {}).items()}
            self._cached[queue] = (requests, self._clock())
        return dict(requests)

    def find_owner(self, queue: Queue, name: str) -> None:
        """Return None, because only the cluster's audit log says who has changed a ConfigMap."""

    def read_user(self) -> str:
        """Return the name by which the cluster knows this client, or an empty text."""
        with translating_errors("ask for the user's name", SITE_RIGHTS), suppress(ApiException):
            api = AuthenticationV1Api(self._core.api_client)
            review: Any = api.create_self_subject_review(V1SelfSubjectReview(), _request_timeout=TIMEOUT_S)
            return str(review.status.user_info.username)
        return ""

    def add(self, queue: Queue, name: str, request: bytes) -> None:
        """Add a request.

        Raises:
            TransientError: If the queue is full.
        """
        self._patch(queue, name, base64.b64encode(request).decode())

    def remove(self, queue: Queue, name: str) -> None:
        """Remove a request, if it exists."""
        self._patch(queue, name, None)

    def _patch(self, queue: Queue, key: str, value: str | None) -> None:
        """Change one key, so that concurrent writers do not overwrite each other's."""
        name = self._get_name(queue)
        self._cached.pop(queue, None)

        with translating_errors(f"change the ConfigMap {name}", SITE_RIGHTS):
            try:
                self._core.patch_namespaced_config_map(
                    name, self._namespace, {"binaryData": {key: value}}, _request_timeout=TIMEOUT_S
                )
            except ApiException as error:
                if error.status != HTTPStatus.UNPROCESSABLE_ENTITY:
                    raise
                message = f"The waiting requests would exceed the 1 MiB of the ConfigMap {name}; try again later."
                raise TransientError(message, RETRY_S) from error

    def _get_name(self, queue: Queue) -> str:
        return f"{self._release}-site-{queue}"


class _ReleaseClient:
    def __init__(self, inbox: ConfigMapInbox, address: str, release: str) -> None:
        self._inbox = inbox
        self._address = address
        self._release = release

    def read(self, name: str) -> bytes | None:
        with self._connect() as connection:  # in one request, because the site may replace the file at any time
            return self._get(connection, f"/{quote(name)}")

    def has_ended(self) -> bool:
        return False  # the site's own process serves its files, so reading fails without it

    def copy(self, name: str, out: Path) -> None:
        """Download a file that the site has published to ``out``, which appears only when it is complete."""
        partial_path = out.with_name(f".{out.name}.partial")
        try:
            with partial_path.open("wb") as file:
                file.writelines(self._read_pieces(name))
            partial_path.replace(out)
        except OSError as error:
            raise UsageError(f"Cannot write {out} ({error.strerror}); choose another place.") from error
        finally:
            partial_path.unlink(missing_ok=True)

    def get_user(self) -> str:
        return self._inbox.read_user()

    def submit(self, queue: Queue, name: str, request: bytes) -> None:
        self._inbox.add(queue, name, request)

    def retract(self, queue: Queue, name: str) -> None:
        self._inbox.remove(queue, name)

    def _read_pieces(self, name: str) -> Iterator[bytes]:
        with self._connect() as connection:
            for number in itertools.count():
                piece = self._get(connection, f"/{quote(name)}?piece={number}")
                if piece is None:
                    raise NotFoundError(f"The site of release {self._release} has no file {name}.")
                yield piece
                if len(piece) < PIECE_BYTES:
                    return

    def _connect(self) -> closing[http.client.HTTPConnection]:
        return closing(http.client.HTTPConnection(self._address, timeout=4 * TIMEOUT_S))

    def _get(self, connection: http.client.HTTPConnection, target: str) -> bytes | None:
        """Return the body of the site's answer to a GET request, or None if its status is not 200."""
        try:
            connection.request("GET", target)
            response = connection.getresponse()
            content = response.read()
        except (OSError, http.client.HTTPException) as error:
            raise TransientError(
                f"The pod {self._release}-site-0 does not answer; is it ready, and may you forward its ports?", RETRY_S
            ) from error
        return content if response.status == HTTPStatus.OK else None


@contextmanager
def open_site_client(cluster: Cluster, namespace: str, release: str) -> Iterator[SiteClient]:
    """Context manager: connect to a site through a port-forward.

    Args:
        cluster: The cluster of the site.
        namespace: The namespace of the site's release.
        release: The name of that release.

    Raises:
        TransientError: If the site's pod is missing or not ready.
        UsageError: If this user may not forward its ports.
    """
    with PodForward(cluster, namespace, release, "site", FILES_PORT) as forward:
        yield _ReleaseClient(ConfigMapInbox(cluster, namespace, release), forward.address, release)


@contextmanager
def serving_files(folder: Path, port: int = FILES_PORT) -> Iterator[int]:
    """Serve the files below a folder on the loopback address, read-only. Yield the port."""

    class Handler(BaseHTTPRequestHandler):
        # The client closes the connection. If the server did, a port-forward could drop the last bytes.
        protocol_version = "HTTP/1.1"
        timeout = 10 * TIMEOUT_S
        disable_nagle_algorithm = True

        def do_GET(self) -> None:
            name, _, piece = self.path.partition("?piece=")
            content = _read_below(folder, unquote(name).lstrip("/"), piece)
            with suppress(ConnectionError):
                self.send_response(HTTPStatus.NOT_FOUND if content is None else HTTPStatus.OK)
                self.send_header("Content-Length", str(len(content or b"")))
                self.end_headers()
                self.wfile.write(content or b"")

        def log_message(self, *arguments: object) -> None:
            """Log nothing, because commands poll."""

    with ThreadingHTTPServer(("127.0.0.1", port), Handler) as server:
        threading.Thread(target=server.serve_forever, name="flobc-files", daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


def _read_below(folder: Path, name: str, piece: str) -> bytes | None:
    """Return the file ``name`` in ``folder``: all of it if ``piece`` is empty, or else the piece with this number.

    Returns None if it is not a regular file, if its name or a link leaves the folder, or if it is too large to be
    served whole.
    """
    try:
        path = (folder / name).resolve(strict=True)
        if not (path.is_relative_to(folder.resolve()) and path.is_file()):
            return None

        with path.open("rb") as file:
            if piece:
                file.seek(int(piece) * PIECE_BYTES)
                return file.read(PIECE_BYTES)
            return file.read() if path.stat().st_size <= _MAX_WHOLE_BYTES else None
    except OSError, ValueError, RuntimeError:  # missing, a null character or no number, or a loop of links
        return None
