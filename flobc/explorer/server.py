"""The explorer's web server, on its own thread."""

import asyncio
import logging
import socket
import ssl
import threading
from pathlib import Path

import uvicorn
from anyio import to_thread

from flobc.errors import UsageError
from flobc.explorer.app import TimeoutH11Protocol, build_site, get_max_connections
from flobc.explorer.login import Site
from flobc.explorer.state import Explorer
from flobc.host.listeners import listen

BACKLOG = 2_048


def open_listener(address: str) -> socket.socket:
    """Return a socket that listens on HOST:PORT; port 0 means any free port.

    Raises:
        UsageError: If the address is malformed or not available.
    """
    host, _, port = address.rpartition(":")
    try:
        return listen(host, int(port), BACKLOG)
    except (OSError, ValueError, OverflowError) as error:
        raise UsageError(f"Cannot serve pages at {address} ({error}); choose another HOST:PORT.") from error


def describe_listener(listener: socket.socket, host: str, *, is_secure: bool = False) -> str:
    """Return the URL of the pages; an empty ``host`` becomes localhost."""
    scheme = "https" if is_secure else "http"
    return f"{scheme}://{host or 'localhost'}:{listener.getsockname()[1]}"


STOP_S = 3.0
"""When the server stops, it waits this long for open responses to finish."""
IDLE_TIMEOUT_S = 30
"""Time after which an idle connection is closed.

Viewers read a page for some time before they request the next page.
"""
CERTIFICATE_POLL_S = 30.0
"""Interval at which the certificate's files are checked for changes."""
THREADS = 16
"""Number of threads that read from the source and from files. Each has its own connection to the index."""

logger = logging.getLogger(__name__)


def build_config(site: Site, files: tuple[Path, Path] | None = None) -> uvicorn.Config:
    """Return the server's settings and limits. ``files`` are a certificate and its key."""
    return uvicorn.Config(
        site,
        log_config=None,
        access_log=False,
        server_header=False,
        lifespan="on",
        http=TimeoutH11Protocol,
        limit_concurrency=get_max_connections(),
        ws="none",
        backlog=BACKLOG,
        timeout_keep_alive=IDLE_TIMEOUT_S,
        timeout_graceful_shutdown=int(STOP_S),
        ssl_certfile=None if files is None else files[0],
        ssl_keyfile=None if files is None else files[1],
    )


class WebServer:
    """Serves one explorer on its own thread until it is stopped. Viewers need the ``password``, if there is one."""

    def __init__(self, explorer: Explorer, files: tuple[Path, Path] | None = None, password: str | None = None) -> None:
        self._password = password
        self._explorer = explorer
        self._files = files
        self._server: uvicorn.Server | None = None
        self._thread: threading.Thread | None = None

    def start(self, address: str) -> str:
        """Follow the chain, serve it on HOST:PORT, and return the URL of the pages. Port 0 means any free port.

        Raises:
            UsageError: If the address is not available or the certificate cannot be read.
        """
        return self.start_on(open_listener(address), address.rpartition(":")[0])

    def start_on(self, listener: socket.socket, host: str) -> str:
        """Like ``start``, but use a socket that already listens. ``host`` is the host name for the URL."""
        try:
            config = build_config(build_site(self._explorer, host, self._password), self._files)
            config.load()
        except (OSError, ValueError) as error:
            listener.close()
            raise UsageError(f"Cannot use FLOBC_WEB_CERTIFICATE or FLOBC_WEB_KEY ({error}); correct them.") from error

        self._server = uvicorn.Server(config)
        self._thread = threading.Thread(target=self._run, args=(listener,), name="flobc-web", daemon=True)
        self._thread.start()
        self._explorer.start()
        return describe_listener(listener, host, is_secure=self._files is not None)

    def stop(self) -> None:
        """End all streams and responses, and stop following the chain."""
        self._explorer.hub.close()
        if self._server is not None and self._thread is not None:
            self._server.should_exit = True
            self._thread.join(2 * STOP_S)
        self._explorer.close()

    async def _reload_certificates(self, context: ssl.SSLContext, files: tuple[Path, Path]) -> None:
        """Reload the certificate and its key whenever their files change, until cancelled. New connections use them."""
        loaded_contents: list[bytes] = [path.read_bytes() for path in files]
        while True:
            await asyncio.sleep(CERTIFICATE_POLL_S)
            try:
                contents = [path.read_bytes() for path in files]
                if contents != loaded_contents:
                    context.load_cert_chain(*files, password="")  # or OpenSSL would prompt for one
                    loaded_contents = contents
            except OSError as error:
                logger.warning("Cannot load the renewed certificate %s yet: %s", files[0], error)

    def _run(self, listener: socket.socket) -> None:
        """Run the server's event loop on this thread until it stops. With TLS, also watch for renewed certificates."""

        async def serve(server: uvicorn.Server) -> None:
            to_thread.current_default_thread_limiter().total_tokens = THREADS

            context = server.config.ssl
            reload_task = None
            if self._files is not None and context is not None:
                reload_task = asyncio.create_task(self._reload_certificates(context, self._files))

            await server.serve([listener])
            if reload_task is not None:
                reload_task.cancel()

        if self._server is not None:
            asyncio.run(serve(self._server))
