"""The web application: routes, security headers, error pages, and limits for connections and streams."""

import asyncio
import contextlib
import resource
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Any

import h11
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response, StreamingResponse
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles
from uvicorn.protocols.http.h11_impl import H11Protocol

from flobc.errors import FlobcError, TransientError, VerificationError
from flobc.explorer.login import Site, require_login
from flobc.explorer.request_handlers import Pages
from flobc.explorer.state import Explorer
from flobc.explorer.svg_charts import HERE
from flobc.explorer.training_page import TrainingPages
from flobc.ports.telemetry import Meter

HEADERS_TIMEOUT_S = 10.0
"""Time limit for receiving a request's headers, and for the first byte on a new connection."""
BODY_TIMEOUT_S = 90.0
"""Time limit for a request's body. It is long, because a viewer may upload a file over a slow connection."""
MAX_CONNECTIONS = 2_000
MAX_STREAMS = 1_000
MAX_STREAMS_EACH = 400
"""Limits for live streams: in total and per address. Viewers behind a proxy share an address, so its limit is high."""


def get_max_connections() -> int:
    """Return the limit for open connections: at most half of the files that this process may open."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return MAX_CONNECTIONS if soft == resource.RLIM_INFINITY else min(MAX_CONNECTIONS, soft // 2)


class TimeoutH11Protocol(H11Protocol):
    """HTTP/1.1 with time limits: closes connections of clients that send their requests too slowly."""

    _deadline: asyncio.TimerHandle | None = None
    _awaited_state: Any = None

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Accept a connection.

        Abort it if there are so many connections that even answers with status 503 cost too much.
        """
        super().connection_made(transport)
        if self.limit_concurrency is not None and len(self.connections) > self.limit_concurrency * 5 // 4:
            transport.abort()
        else:
            self._set_deadline()

    def data_received(self, data: bytes) -> None:
        """Receive bytes. If they complete a part of a request, start the time limit of the next part."""
        super().data_received(data)
        self._set_deadline()

    def on_response_complete(self) -> None:
        """Continue with the next request, part of which may already have arrived."""
        super().on_response_complete()
        if self.conn.trailing_data[0]:
            self._set_deadline()

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel the time limit and release the connection."""
        super().connection_lost(exc)
        self._clear_deadline()

    def _set_deadline(self) -> None:
        """Start the time limit for a part of a request at its first byte. Later bytes do not extend the time limit."""
        client_state = self.conn.their_state
        if client_state is self._awaited_state:
            return

        self._clear_deadline()
        # In the state IDLE, the server waits for a request's headers. In SEND_BODY, it waits for the body.
        limit_s = {h11.IDLE: HEADERS_TIMEOUT_S, h11.SEND_BODY: BODY_TIMEOUT_S}.get(client_state)
        if limit_s is not None:
            self._awaited_state = client_state
            self._deadline = self.loop.call_later(limit_s, self.transport.abort)

    def _clear_deadline(self) -> None:
        self._awaited_state = None
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None


class ConnectionLimiter:
    """Counts live streams in total and by address. Its methods must all be called on the same event loop."""

    def __init__(self) -> None:
        self._streams_by_address: Counter[str] = Counter()

    def take(self, address: str) -> bool:
        """Return whether another stream is allowed for an address; if so, the caller must later call ``leave``."""
        if self._streams_by_address.total() >= MAX_STREAMS or self._streams_by_address[address] >= MAX_STREAMS_EACH:
            return False
        self._streams_by_address[address] += 1
        return True

    def leave(self, address: str) -> None:
        """Release a stream's place."""
        self._streams_by_address[address] -= 1
        self._streams_by_address += Counter()  # removes addresses without streams


class EventStream(StreamingResponse):
    """Server-sent events that release their place in ``ConnectionLimiter`` when the stream ends for any reason."""

    def __init__(self, stream: AsyncIterator[bytes], limiter: ConnectionLimiter, address: str) -> None:
        # x-accel-buffering: a proxy must not buffer the stream, which would delay events
        super().__init__(stream, headers={"x-accel-buffering": "no"}, media_type="text/event-stream")
        self._limiter = limiter
        self._address = address

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """Send events until the viewer disconnects or the stream ends."""
        try:
            await super().__call__(scope, receive, send)
        finally:
            self._limiter.leave(self._address)


OTHER = "other"
"""Label for unknown paths; arbitrary paths as labels would create unlimited time series."""
STREAM = b"text/event-stream"

POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)
"""With these headers, browsers load only files of this explorer, and run no inline scripts."""
HEADERS = {
    "content-security-policy": POLICY,
    "x-content-type-options": "nosniff",
    "referrer-policy": "no-referrer",
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "cache-control": "no-cache",
}
LOCAL_HOSTS = ("127.0.0.1", "localhost")
_ENCODED_HEADERS = [(name.encode(), value.encode()) for name, value in HEADERS.items()]


def build_site(explorer: Explorer, host: str, password: str | None) -> Site:
    """Return the ASGI application of an explorer, as for ``wrap``. The caller starts and closes the explorer."""
    pages = Pages(explorer)
    training = TrainingPages(explorer)
    limiter = ConnectionLimiter()

    async def events(request: Request) -> Response:
        address = "" if request.client is None else request.client.host
        if not limiter.take(address):
            raise HTTPException(503, "Too many viewers have live updates; reload the page instead.")
        return EventStream(explorer.hub.stream(), limiter, address)

    @contextlib.asynccontextmanager
    async def lifespan(_: Starlette) -> AsyncIterator[None]:
        task = asyncio.create_task(explorer.hub.run())
        yield
        task.cancel()

    routes: list[Route | Mount] = [
        Route("/", pages.overview),
        Route("/health", pages.health),
        Route("/blocks", pages.blocks),
        Route("/blocks.csv", training.blocks_csv),
        Route("/updates.csv", training.updates_csv),
        Route("/blocks/{height}", pages.block),
        Route("/blocks/{height}/bytes", pages.block_bytes),
        Route("/genesis", pages.genesis),
        Route("/updates/{update}", pages.update),
        Route("/updates/{update}/bytes", pages.update_bytes),
        Route("/trainers", pages.trainers),
        Route("/trainers/{key}", pages.trainer),
        Route("/contribution", pages.contribution),
        Route("/validators", pages.validators),
        Route("/validators/{key}", pages.validator),
        Route("/training", training.page),
        Route("/training/compare", training.compare, methods=["POST"]),
        Route("/models/{height}.{kind}", training.model),
        Route("/search", pages.search),
        Route("/summary", pages.summary),
        Route("/verify", pages.verification),
        Route("/verify", pages.verify_again, methods=["POST"]),
        Route("/events", events),
        Route("/healthz", pages.alive),
        Route("/readyz", pages.ready),
        Mount("/static", StaticFiles(directory=HERE / "static")),
    ]

    error_page = _build_error_page(explorer)
    handlers: Any = {HTTPException: error_page, FlobcError: error_page}
    site = Starlette(routes=routes, lifespan=lifespan, exception_handlers=handlers)
    return wrap(site, routes, explorer.meter, host, password)


def wrap(site: Site, routes: Sequence[Route | Mount], meter: Meter, host: str, password: str | None) -> Site:
    """Return the application with security headers on every answer, including streams and errors.

    Args:
        site: The ASGI application. The headers that it sets itself take precedence.
        routes: Its routes, whose paths label the metrics.
        meter: Counts and times each answer.
        host: The host on which it is served. If that is local, requests for other names are refused, because any web
            site can point its own name at this machine (DNS rebinding).
        password: What viewers need, or None for public pages.
    """
    if password is not None:
        site = require_login(site, password)
    if host in LOCAL_HOSTS:
        site = TrustedHostMiddleware(site, LOCAL_HOSTS)
    paths_by_endpoint = {route.app if isinstance(route, Mount) else route.endpoint: route.path for route in routes}

    async def answer(scope: Any, receive: Any, send: Any) -> None:
        start_s = time.monotonic()
        is_measured = False

        async def send_and_count(message: Any) -> None:
            nonlocal is_measured
            headers = [*message.get("headers", ())]
            page = paths_by_endpoint.get(scope.get("endpoint"), OTHER)

            if message["type"] == "http.response.start":
                missing_headers = [(name, value) for name, value in _ENCODED_HEADERS if name not in dict(headers)]
                await send({**message, "headers": headers + missing_headers})
                meter.add("flobc_web_requests_total", page=page, status=str(message["status"]))
                # A stream stays open, so only the time to its start is measured.
                has_ended = any(name == b"content-type" and STREAM in value for name, value in headers)
            else:
                await send(message)
                has_ended = not message.get("more_body", False)

            if has_ended and not is_measured:
                is_measured = True
                meter.observe("flobc_web_request_seconds", time.monotonic() - start_s, page=page)

        await site(scope, receive, send_and_count if scope["type"] == "http" else send)

    return answer


def _build_error_page(explorer: Explorer) -> Callable[[Request, Exception], Awaitable[Response]]:
    async def answer(request: Request, error: Exception) -> Response:
        status, sentence = describe_error(error)
        headers = {"retry-after": "2"} if status == 503 else None
        # A page fetches itself until the source is back. A download would then arrive again and again.
        is_passing = status == 503 and request.method == "GET" and "." not in request.url.path
        if isinstance(error, VerificationError):  # a proxy's own 502 must not make the browser's check say BROKEN
            headers = {"x-invalid-data": "yes"}
        page = explorer.render("error.html", status=status, sentence=sentence, is_passing=is_passing)
        return HTMLResponse(page, status, headers)

    return answer


def describe_error(error: Exception) -> tuple[int, str]:
    """Return an error's status code and a message for the viewer."""
    if isinstance(error, HTTPException):
        if error.detail in ("Not Found", "Method Not Allowed"):  # Starlette's own texts
            return error.status_code, "There is no such page; start at the overview."
        return error.status_code, error.detail
    if isinstance(error, TransientError):
        return 503, str(error)
    if isinstance(error, VerificationError):
        return 502, f"The source serves invalid data: {error}"
    return 502, str(error)
