"""Record metrics and serve them to Prometheus."""

import contextlib
import re
import threading
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, get_args
from wsgiref.simple_server import WSGIServer
from wsgiref.types import StartResponse, WSGIEnvironment

from prometheus_client import (
    CollectorRegistry,
    Counter,
    Gauge,
    Histogram,
    PlatformCollector,
    ProcessCollector,
    make_wsgi_app,
    start_http_server,
)

from flobc.adapters.prometheus.metric_definitions import CATALOGUE, Phase
from flobc.errors import UsageError
from flobc.host.listeners import choose_host
from flobc.ports.telemetry import Meter

_KINDS = {"counter": Counter, "gauge": Gauge, "histogram": Histogram}
_PHASE = re.compile(rf"(?P<ratio>[0-9]{{1,7}}:[0-9]{{1,7}}) (?P<phase>{'|'.join(get_args(Phase))})")


class Metrics(Meter):
    """The metrics of one service. All names must be in ``CATALOGUE``. Thread-safe.

    A gauge is exported only after it was set. Otherwise a trainer would export ``flobc_redis_up`` as 0, like a ledger
    whose Redis is down.
    """

    def __init__(self) -> None:
        self._registry = CollectorRegistry()
        ProcessCollector(registry=self._registry)
        PlatformCollector(registry=self._registry)
        self._export = make_wsgi_app(self._registry)

        self._metrics: dict[str, Any] = {}
        for metric in CATALOGUE:
            options: dict[str, Any] = {"labelnames": metric.labels}
            # A gauge is registered only when it gets its first value.
            options["registry"] = None if metric.kind == "gauge" else self._registry
            if metric.kind == "histogram":
                options["buckets"] = metric.buckets
            self._metrics[metric.name] = _KINDS[metric.kind](metric.name, metric.help, **options)

        self._series: dict[tuple[object, ...], Any] = {}
        self._unset_gauges = {metric.name for metric in CATALOGUE if metric.kind == "gauge"}
        self._showing = threading.Lock()
        self._changing_phase = threading.Lock()
        self._phase_file: Path | None = None
        self._server: WSGIServer | None = None

    def serve(self, address: str, phase_file: Path | None = None) -> str:
        """Serve the metrics at HOST:PORT, path /metrics, and return the actual address.

        The path /ready answers 200 while ``flobc_ready`` is 1, and 503 otherwise. The port only reads: the phase of a
        load test comes from ``phase_file``, so only those who may write the service's files can set it.

        Raises:
            UsageError: If the address is invalid or in use.
        """
        self._phase_file = phase_file
        host, _, port = address.rpartition(":")
        try:
            self._server, _thread = start_http_server(int(port), choose_host(host), self._registry)
        except (OSError, ValueError, OverflowError) as error:
            raise UsageError(f"Cannot serve metrics at {address} ({error}); choose another HOST:PORT.") from error

        self._server.set_app(self._answer)
        return f"{host}:{self._server.server_port}"

    def _answer(self, request: WSGIEnvironment, start: StartResponse) -> Iterable[bytes]:
        """Answer an HTTP request: /ready for readiness, or else the metrics."""
        if request["PATH_INFO"] == "/ready":
            (family,) = self._metrics["flobc_ready"].collect()
            start("200 OK" if family.samples[0].value else "503 Service Unavailable", [])
            return [b""]

        with self._changing_phase:
            self._read_phase()
            return list(self._export(request, start))

    def _read_phase(self) -> None:
        """Export the phase of a load test with the time of its announcement, or none."""
        self.clear("flobc_load_test_phase_timestamp_seconds")
        if self._phase_file is None:
            return

        with contextlib.suppress(OSError):  # no load test has run
            if match := _PHASE.fullmatch(self._phase_file.read_text(errors="replace").strip()):
                self.set(
                    "flobc_load_test_phase_timestamp_seconds", self._phase_file.stat().st_mtime, **match.groupdict()
                )

    def close(self) -> None:
        """Stop serving."""
        if self._server is not None:
            self._server.shutdown()
            self._server.server_close()
            self._server = None

    def add(self, name: str, amount: float = 1, **labels: str) -> None:
        """Add to a counter or a gauge."""
        self._find(name, labels).inc(amount)
        if name in self._unset_gauges:
            self._register_gauge(name)

    def set(self, name: str, value: float, **labels: str) -> None:
        """Set a gauge."""
        self._find(name, labels).set(value)
        if name in self._unset_gauges:
            self._register_gauge(name)

    def clear(self, name: str) -> None:
        """Remove all series of a gauge that has labels."""
        for key in [key for key in list(self._series) if key[0] == name]:
            del self._series[key]
        self._metrics[name].clear()

    def observe(self, name: str, value: float, **labels: str) -> None:
        """Add a value to a histogram."""
        self._find(name, labels).observe(value)

    @contextlib.contextmanager
    def time_job(self, job: str) -> Iterator[None]:
        """Context manager: measure how long a job takes, and count the job if it fails."""
        start_s = time.monotonic()
        try:
            yield
        except Exception:
            self.add("flobc_job_failures_total", work=job)
            raise
        self.observe("flobc_job_seconds", time.monotonic() - start_s, work=job)

    def _register_gauge(self, name: str) -> None:
        with self._showing:
            if name in self._unset_gauges:
                self._registry.register(self._metrics[name])
                self._unset_gauges.discard(name)

    def _find(self, name: str, labels: dict[str, str]) -> Any:
        """Return the series with these labels. It is cached, because the library checks the labels at every call."""
        if not labels:
            return self._metrics[name]

        key = (name, *labels.items())
        series = self._series.get(key)
        if series is None:
            series = self._metrics[name].labels(**labels)
            self._series[key] = series
        return series
