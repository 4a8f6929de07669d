"""gRPC servers with health checks and reflection. Each server has an event loop on its own thread."""

import asyncio
import contextlib
import logging
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import TYPE_CHECKING

import grpc
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from flobc.adapters.grpc.connections import TlsFiles, TlsSettings
from flobc.adapters.grpc.fair_shares import (
    FLOOD_CALLS,
    MAX_CALLS,
    MAX_HELD_BYTES,
    MAX_UNREAD_CALLS,
    STORE_THREADS,
    CallRates,
    Client,
    FairLimit,
    Shares,
    UnreadCalls,
)
from flobc.adapters.grpc.interceptors import AdmissionInterceptor, TelemetryInterceptor
from flobc.adapters.grpc.servicers import BlobServicer, GetCheckpoint
from flobc.adapters.grpc.streaming import SERVER_OPTIONS
from flobc.adapters.grpc.stubs import BLOBS, add_service
from flobc.errors import UsageError
from flobc.ports.stores import LazyVector, PayloadStore, Readable
from flobc.ports.telemetry import NO_PEER_REPORTS, NO_TRACES, SILENCE, Meter, PeerReports, Tracer
from flobc.protocol.genesis import Genesis

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector

STORE_WAIT_S = 5.0
"""How long ``stop`` waits for running calls to a store."""
_REPORT_AGAIN_S = 10.0
"""At most one client is named in this time, so that a flood of calls does not become a flood of warnings."""

logger = logging.getLogger(__name__)


class ServiceServer:
    """Base class of the servers. A subclass adds the service itself."""

    def __init__(
        self, service: str, tls: TlsSettings | None, meter: Meter, tracer: Tracer, reports: PeerReports
    ) -> None:
        self._reports = reports
        self._next_report_s = 0.0
        self._meter = meter
        self._tracer = tracer
        self._service = service
        self._tls = tls
        self._serving = True
        self._thread: threading.Thread | None = None
        self._loop: asyncio.AbstractEventLoop | None = None

    def start(self, address: str) -> str:
        """Serve on ``host:port`` and return the actual address. Port 0 selects any free port.

        Raises:
            UsageError: If the server is running, the address is not available, or a TLS file cannot be read.
        """
        if self._thread is not None:
            raise UsageError("This server is already running; stop it before you start it again.")

        bound: Future[str] = Future()
        thread = threading.Thread(target=self._run, args=(address, bound), name=f"grpc-{self._service}", daemon=True)
        thread.start()
        bound_address = bound.result()
        self._thread = thread
        return bound_address

    def stop(self, grace_s: float) -> None:
        """Report NOT_SERVING, and wait up to ``grace_s`` for running calls before ending them. No-op if stopped.

        gRPC does not wait until a client has read the last bytes. A slow one gets them from the next server.
        """
        if self._thread is None or self._loop is None:
            return
        asyncio.run_coroutine_threadsafe(self._shut_down(grace_s), self._loop).result()
        # a store call that hangs must not keep the process from ending
        self._thread.join(grace_s + STORE_WAIT_S)
        self._thread = None
        self._loop = None

    def set_serving(self, serving: bool) -> None:
        """Set whether health checks report this service and the whole server as serving. Initially they do."""
        self._serving = serving
        if self._loop is not None:
            asyncio.run_coroutine_threadsafe(self._publish_health(), self._loop).result()

    def _add_to(self, server: grpc.aio.Server) -> None:
        """Add the service to the server."""
        raise NotImplementedError

    def _before_stop(self) -> None:
        """Release waiting calls. The event loop calls this before the server stops."""

    async def _run_in_background(self) -> None:
        """Run in the background until the server stops. A subclass may override this; by default it does nothing."""

    def _run(self, address: str, bound: Future[str]) -> None:
        try:
            asyncio.run(self._serve(address, bound))
        except Exception as error:
            # start() is waiting for the result, so pass every error on to it
            if bound.done():
                raise
            bound.set_exception(error)

    async def _serve(self, address: str, bound: Future[str]) -> None:
        """Start the gRPC server, report its actual address to ``start`` through ``bound``, and wait until it stops."""
        loop = asyncio.get_running_loop()
        # The calls share ``STORE_THREADS``. One more is for the work in the background.
        loop.set_default_executor(ThreadPoolExecutor(STORE_THREADS + 1, f"grpc-{self._service}-store"))
        self._stopped = asyncio.Event()
        self._health = health.aio.HealthServicer()

        # gRPC's own limit for calls is not set, because it would refuse the newest call, whoever has the others.
        shares = Shares(
            calls=FairLimit(MAX_CALLS, self._report_overload),
            memory=FairLimit(MAX_HELD_BYTES, self._report_overload),
            unread=UnreadCalls(MAX_UNREAD_CALLS, self._report_overload),
            rates=CallRates(FLOOD_CALLS, self._report_overload),
        )
        interceptors = (AdmissionInterceptor(shares), TelemetryInterceptor(self._service, self._meter, self._tracer))
        self._server = grpc.aio.server(interceptors=interceptors, options=SERVER_OPTIONS)
        self._add_all(self._server)
        port = self._bind(self._server, address)

        await self._server.start()
        await self._publish_health()
        background_task = asyncio.create_task(self._run_in_background())
        self._loop = loop
        bound.set_result(f"{address.rpartition(':')[0]}:{port}")

        await self._stopped.wait()
        background_task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await background_task

    def _report_overload(self, client: Client) -> None:
        if time.monotonic() >= self._next_report_s:
            self._next_report_s = time.monotonic() + _REPORT_AGAIN_S
            logger.warning("This server is overloaded, so calls may fail; the client %s has the largest share.", client)
            self._reports.on_overload(str(client))

    def _add_all(self, server: grpc.aio.Server) -> None:
        self._add_to(server)
        health_pb2_grpc.add_HealthServicer_to_server(self._health, server)
        names = (self._service, health.SERVICE_NAME, reflection.SERVICE_NAME)
        reflection.enable_server_reflection(names, server)

    def _bind(self, server: grpc.aio.Server, address: str) -> int:
        credentials = None if self._tls is None else TlsFiles(self._tls).build_server_credentials()
        try:
            if credentials is None:
                port: int = server.add_insecure_port(address)
            else:
                port = server.add_secure_port(address, credentials)
        except RuntimeError as error:
            raise UsageError(
                f"Cannot listen on {address}: it is in use, or not an address of this machine; choose another address."
            ) from error
        return port

    async def _publish_health(self) -> None:
        statuses = health_pb2.HealthCheckResponse
        status = statuses.SERVING if self._serving else statuses.NOT_SERVING
        for name in ("", self._service):  # the empty name stands for the whole server
            await self._health.set(name, status)
        # The health service's own status means "the process is alive", not "it is ready".
        await self._health.set(health.SERVICE_NAME, statuses.SERVING)

    async def _shut_down(self, grace_s: float) -> None:
        await self._health.enter_graceful_shutdown()
        self._before_stop()
        # gRPC can drop the end of a finished stream here if the link is slow, so clients resume at another server.
        await self._server.stop(grace_s)
        self._stopped.set()


class BlobServer(ServiceServer):
    """Serves a validator's payloads, models and steps.

    Args:
        genesis: The chain's genesis, which gives the size of a model's chunks.
        payloads: The payloads of updates, by update id.
        models: The models by digest.
        tls: The files for mutual TLS, or None for plain connections.
        meter: Where to record the metrics ``flobc_grpc_*``.
        tracer: Starts a span for each call that comes with a trace.
        get_checkpoint: Returns the validator's newest checkpoint, or None.
        steps: The encoded steps by digest, or None if the chain has none.
        may_read: Decides on a request for a model, given its digest and credential. It runs on the server's thread.
        reports: Learns which clients fill the server.
    """

    def __init__(
        self,
        genesis: Genesis,
        payloads: PayloadStore,
        models: Readable[Vector | LazyVector],
        tls: TlsSettings | None = None,
        meter: Meter = SILENCE,
        tracer: Tracer = NO_TRACES,
        get_checkpoint: GetCheckpoint = lambda: None,
        *,
        steps: Readable[bytes] | None = None,
        may_read: Callable[[bytes, bytes], bool] = lambda _digest, _credential: True,
        reports: PeerReports = NO_PEER_REPORTS,
    ) -> None:
        super().__init__(BLOBS.full_name, tls, meter, tracer, reports)
        # Each start has a new event loop, and so needs a new servicer.
        self._build_servicer = partial(BlobServicer, genesis, payloads, models, steps, get_checkpoint, may_read)

    def _add_to(self, server: grpc.aio.Server) -> None:
        add_service(BLOBS, self._build_servicer(), server)
