"""Serve read-only pages to this machine alone: those of a site, or a study's results. The caller gives the content."""

import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import uvicorn
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles

from flobc.errors import FlobcError, NotFoundError, UsageError
from flobc.explorer.app import LOCAL_HOSTS, wrap
from flobc.explorer.login import Site
from flobc.explorer.server import STOP_S, build_config, describe_listener, open_listener
from flobc.explorer.svg_charts import HERE, build_environment
from flobc.ports.telemetry import SILENCE
from flobc.text.formatting import show_text

_DOCUMENT_POLICY = (
    "default-src 'none'; img-src data:; style-src 'unsafe-inline'; form-action 'none'; base-uri 'none'; "
    "frame-ancestors 'none'"
)
"""A results page contains its style and its plots. It loads nothing, and runs no script."""


@dataclass(frozen=True)
class Page:
    """A ``template`` with its ``values``. Their texts are escaped, and their control characters become visible."""

    template: str
    values: Mapping[str, Any]


Resolver = Callable[[str], Page | bytes]
"""Returns the content at a path, which has no leading slash. Bytes are CSV or a self-contained page."""


@contextmanager
def serving_locally(resolve: Resolver, host: str, port: int, password: str | None = None) -> Iterator[str]:
    """Context manager: serve pages, and yield their URL.

    Args:
        resolve: Returns the content at a path. It is called from several threads.
        host: A name of this machine. No other is allowed, because the connection is not encrypted.
        port: The port, or 0 for any free one.
        password: What viewers need, or None for public pages.

    Raises:
        UsageError: If the address is not local, or not free.
    """
    if host not in LOCAL_HOSTS:
        raise UsageError("These pages have no HTTPS, so they stay on this machine; leave --host out, and use ssh -L.")

    with open_listener(f"{host}:{port}") as listener:
        server = uvicorn.Server(build_config(_build_site(resolve, host, password)))
        thread = threading.Thread(target=server.run, args=([listener],), name="flobc-web", daemon=True)
        thread.start()
        try:
            yield describe_listener(listener, host)
        finally:
            server.should_exit = True
            thread.join(2 * STOP_S)


def _build_site(resolve: Resolver, host: str, password: str | None) -> Site:
    """Return the ASGI application that answers each path with the content of ``resolve``, or with an error page."""
    templates = build_environment()
    # Make control characters visible in plain strings only. Markup, a subclass of str, must keep its line breaks.
    templates.finalize = lambda value: show_text(value) if type(value) is str else value

    def answer(request: Request) -> Response:
        path = request.path_params["path"]
        status = 200
        try:
            content = resolve(path)
        except (FlobcError, OSError) as error:
            status = 404 if isinstance(error, NotFoundError) else 503
            content = Page("steward_error.html", {"sentence": str(error)})

        if isinstance(content, Page):
            page = templates.get_template(content.template).render(content.values)
            return HTMLResponse(page, status, {"cache-control": "no-store"})  # findings may quote patients' data
        media_type = "text/csv" if path.endswith(".csv") else "text/html"
        return Response(content, headers={"content-security-policy": _DOCUMENT_POLICY}, media_type=media_type)

    routes: list[Route | Mount] = [
        Mount("/static", StaticFiles(directory=HERE / "static")),
        Route("/{path:path}", answer),
    ]
    return wrap(Starlette(routes=routes), routes, SILENCE, host, password)
