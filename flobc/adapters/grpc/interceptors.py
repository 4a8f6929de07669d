"""Interceptors: every call gets a fair share of its server, and is counted, timed and connected to its trace."""

import asyncio
import time
from collections import namedtuple
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any
from urllib.parse import unquote

import grpc
from google.protobuf.message import DecodeError

from flobc.adapters.grpc.fair_shares import Client, ShareExceeded, Shares, serving
from flobc.adapters.grpc.streaming import MAX_MESSAGE_BYTES, ReaderStalled, hold_answer, send
from flobc.errors import MAX_QUOTED
from flobc.ports.telemetry import NO_SPAN, Meter, Tracer, get_current_trace, read_traceparent, spanning

Answer = Callable[[Any, Any], Awaitable[Any]]
"""A gRPC handler: takes a request and its context, and returns the answer."""


class AdmissionInterceptor(grpc.aio.ServerInterceptor):  # type: ignore[misc]  # the library has no types
    """Charges every call to its client, also health checks and reflection (CHAIN-59).

    gRPC starts the handler of a single request only when that request has arrived, and sends a single answer after the
    handler has ended. A client need neither send the one nor read the other. So each handler is offered as one that
    reads and writes streams, and so lasts as long as its call. Clients see no difference.
    """

    def __init__(self, shares: Shares) -> None:
        self._shares = shares

    async def intercept_service(
        self, continuation: Callable[[Any], Awaitable[Any]], handler_call_details: grpc.HandlerCallDetails
    ) -> Any:
        """Return the method's handler, wrapped so that its calls count from their first byte to their last."""
        handler = await continuation(handler_call_details)
        if handler is None:
            return None

        async def admitted(requests: AsyncIterator[bytes], context: grpc.aio.ServicerContext) -> None:
            try:
                await self._serve(handler, requests, context)
            except grpc.aio.InternalError:
                # A write fails if its client has just left, as in each hedged request. gRPC would log a traceback.
                raise asyncio.CancelledError from None

        return grpc.stream_stream_rpc_method_handler(admitted, response_serializer=handler.response_serializer)

    async def _serve(self, handler: Any, requests: AsyncIterator[bytes], context: grpc.aio.ServicerContext) -> None:
        """Answer a call within its client's share, or end it with the reason."""
        client = _identify(context)
        self._shares.rates.note(client, time.monotonic())

        # By default, gRPC sends the metadata with the first message. If that write is cancelled, it can send no status.
        await context.send_initial_metadata(())

        try:
            self._shares.unread.require_room(client)
            with serving(self._shares, client):
                async with self._shares.calls.hold(client, 1):
                    await _answer(handler, requests, context)
                    return
        except (ShareExceeded, ReaderStalled) as error:
            status = (grpc.StatusCode.RESOURCE_EXHAUSTED, str(error))
        except DecodeError:
            status = (grpc.StatusCode.INVALID_ARGUMENT, "The request is no valid message of this call.")

        # Sending the status can block behind an unread message. So it happens outside the ``except`` clauses, in which
        # the error's traceback would keep the whole answer in memory.
        with self._shares.unread.count(client):
            await context.abort(*status)


def _identify(context: grpc.aio.ServicerContext) -> Client:
    """Return a call's client. The authority has signed its certificate's names."""
    names = b",".join(context.peer_identities() or ()).decode(errors="replace")
    host, _, port = unquote(context.peer()).partition(":")[2].rpartition(":")  # such as ipv4:10.0.0.1:50000
    return Client("".join(filter(str.isprintable, names[:MAX_QUOTED])), host, port)


async def _answer(handler: Any, requests: AsyncIterator[bytes], context: grpc.aio.ServicerContext) -> None:
    """Read and decode a call's request, run its handler, and send the answers that it does not send itself."""
    if handler.request_streaming:  # only reflection, whose handler yields its answers
        decoded = (handler.request_deserializer(data) async for data in requests)
        async for response in handler.stream_stream(decoded, context):
            await send(context, response)
        return

    data = await anext(aiter(requests), None)
    if data is None:
        await context.abort(grpc.StatusCode.INVALID_ARGUMENT, "The call has no request; send exactly one.")

    request = handler.request_deserializer(data)
    if handler.response_streaming:
        await handler.unary_stream(request, context)
        return

    response = await handler.unary_unary(request, context)
    async with hold_answer(response.ByteSize(), message_bytes=MAX_MESSAGE_BYTES):
        await send(context, response)


class TelemetryInterceptor(grpc.aio.ServerInterceptor):  # type: ignore[misc]  # the library has no types
    """Measures every call of one service. A call that comes with a trace also gets a span.

    Health checks and reflection are separate services. They are not measured, because no node waits for them.
    """

    def __init__(self, service: str, meter: Meter, tracer: Tracer) -> None:
        self._service = service
        self._meter = meter
        self._tracer = tracer

    async def intercept_service(
        self, continuation: Callable[[Any], Awaitable[Any]], handler_call_details: grpc.HandlerCallDetails
    ) -> Any:
        """Return the method's handler, wrapped so that its calls are measured."""
        handler = await continuation(handler_call_details)
        service, _, method = handler_call_details.method.strip("/").partition("/")
        if handler is None or service != self._service:
            return handler

        name = f"{service.rpartition('.')[2]}/{method}"
        trace = _read_trace(handler_call_details.invocation_metadata)
        kind = "unary_stream" if handler.response_streaming else "unary_unary"
        return handler._replace(**{kind: self._observe(name, trace, getattr(handler, kind))})

    def _observe(self, name: str, trace: str, answer: Answer) -> Answer:
        """Return the handler ``answer``, wrapped to record the call's metrics, and a span if the call has a trace."""

        async def observed(request: Any, context: grpc.aio.ServicerContext) -> Any:
            start_s = time.monotonic()
            self._meter.add("flobc_grpc_requests_open", method=name)

            code = "CANCELLED"  # the default, because a call whose client disconnected ends without a status
            try:
                with spanning(self._tracer.start(name, trace) if trace else NO_SPAN):
                    response = await answer(request, context)
                code = "OK"
                return response
            except grpc.aio.AbortError:
                code = _read_code(context)
                raise
            except ShareExceeded, ReaderStalled:
                code = "RESOURCE_EXHAUSTED"
                raise
            except grpc.aio.InternalError:  # a write to a client that has just left
                raise
            except Exception:
                code = "UNKNOWN"
                raise
            finally:
                self._meter.add("flobc_grpc_requests_open", -1, method=name)
                self._meter.add("flobc_grpc_requests_total", method=name, code=code)
                self._meter.observe("flobc_grpc_request_seconds", time.monotonic() - start_s, method=name)

        return observed


def _read_code(context: grpc.aio.ServicerContext) -> str:
    """Return the name of the status with which a call ended; the library stores only its number."""
    status = context.code()
    return next((code.name for code in grpc.StatusCode if status in (code, code.value[0])), "UNKNOWN")


TRACE_KEY = "traceparent"


class _Details(
    namedtuple("_Details", ("method", "timeout", "metadata", "credentials", "wait_for_ready", "compression")),
    grpc.ClientCallDetails,  # type: ignore[misc]  # the library has no types
):
    """The details of a call, such as its metadata. The library's own class cannot be created with changed details."""


class TracePropagator(grpc.UnaryUnaryClientInterceptor, grpc.UnaryStreamClientInterceptor):  # type: ignore[misc]
    """Sends the current trace to the server. Calls without a trace are unchanged."""

    def intercept_unary_unary(self, continuation: Callable[..., Any], details: Any, request: Any) -> Any:
        """Start the call, and add the current trace to its metadata."""
        return continuation(_add_trace(details), request)

    intercept_unary_stream = intercept_unary_unary


def _add_trace(details: Any) -> Any:
    trace = get_current_trace()
    if not trace:
        return details
    metadata = (*(details.metadata or ()), (TRACE_KEY, trace))
    return _Details(
        details.method, details.timeout, metadata, details.credentials, details.wait_for_ready, details.compression
    )


def _read_trace(metadata: Any) -> str:
    values = (value for key, value in metadata or () if key == TRACE_KEY)
    value = next(values, "")
    return read_traceparent(value.encode(errors="replace") if isinstance(value, str) else value)
