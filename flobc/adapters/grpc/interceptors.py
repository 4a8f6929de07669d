"""Interceptors: every call is counted, timed and connected to its trace, and a stream must start in time."""

from __future__ import annotations

import threading
import time
from collections import namedtuple
from collections.abc import Awaitable, Callable
from typing import Any

import grpc

from flobc.ports.telemetry import NO_SPAN, Meter, Tracer, get_current_trace, read_traceparent, spanning

Answer = Callable[[Any, Any], Awaitable[Any]]
"""A gRPC handler: takes a request and its context, and returns the answer."""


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


KEY = "traceparent"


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


class StartDeadline(grpc.UnaryStreamClientInterceptor):  # type: ignore[misc]  # the library has no types
    """Cancels a stream if the server has not sent its initial metadata after ``timeout_s``.

    A stream's own deadline must allow for a large transfer. Without this one, a frozen server would use up all of it,
    because its kernel keeps the connection open.
    """

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s

    def intercept_unary_stream(self, continuation: Callable[..., Any], details: Any, request: Any) -> Any:
        """Start the call, and return it when the server has answered or the call has ended."""
        call = continuation(details, request)
        if details.timeout is None or details.timeout > self._timeout_s:
            timer = threading.Timer(self._timeout_s, call.cancel)
            timer.daemon = True
            timer.start()
            try:
                call.initial_metadata()
            finally:
                timer.cancel()
        return call


def _add_trace(details: Any) -> Any:
    trace = get_current_trace()
    if not trace:
        return details
    metadata = (*(details.metadata or ()), (KEY, trace))
    return _Details(
        details.method, details.timeout, metadata, details.credentials, details.wait_for_ready, details.compression
    )


def _read_trace(metadata: Any) -> str:
    values = (value for key, value in metadata or () if key == KEY)
    value = next(values, "")
    return read_traceparent(value.encode(errors="replace") if isinstance(value, str) else value)
