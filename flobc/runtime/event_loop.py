"""The event loop of a service, and its topics.

Theory of operation: a service has one loop thread and several worker threads. Readers, timers and workers post events
to the loop. Only the loop changes the service's state, so the state needs no locks. After each event, ``step`` starts
what the node has to do next; workers do everything that blocks. An error that a retry cannot fix stops the loop.
"""

from __future__ import annotations

import gc
import logging
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace

from flobc.adapters.kafka import KafkaSettings, KafkaTopic, ensure_topic
from flobc.adapters.prometheus import Metrics
from flobc.errors import FlobcError, TransientError
from flobc.node.retention import compute_updates_window_s
from flobc.node.schedulers import WallScheduler
from flobc.numerics.thread_pool import available_cores
from flobc.ports.telemetry import NO_TRACES, Tracer
from flobc.ports.topics import Topic, get_topic_names
from flobc.protocol.genesis import Genesis
from flobc.runtime.connection_monitor import ConnectionMonitor
from flobc.runtime.watchdog import Watchdog

UPDATE_PARTITIONS = 8
WATCH_MS = 5_000
FIRST_RETRY_S = 0.25
LONGEST_RETRY_S = 5.0
_WATCH = "watch"
"""The kind of repeated jobs. They mostly wait for servers, so they do not count as busy time."""
COLLECT_AFTER = 10_000
"""New objects between two garbage collections. With Python's 700, they take a sixth of the time for a large round."""
_TIMED_JOBS = frozenset(("train", "spool", "store", "snapshot"))
"""Kinds of jobs whose duration the loop measures. Other code measures the other kinds."""

logger = logging.getLogger(__name__)


class EventLoop:
    """A service's event loop and workers.

    ``run`` returns after a call of ``stop``, and raises an error after a permanent failure.

    - ``step``: called after every event; starts what the node has to do next.
    - ``on_stop``: functions that are called when the loop has ended. They must release blocked workers, because the
      service then waits for all workers to finish.
    - ``failure``: the first error that was passed to ``fail``.
    - ``has_failed``: whether ``run`` ended because of ``fail`` or an exception. It is set before ``on_stop``.
    - ``watchdog``: makes the loop fail if a thread hangs. It watches the loop itself; services add their readers.
    - ``metrics``, ``tracer``: record what the service does.
    - ``connections``: learns when Kafka throttles the service's topics.
    """

    def __init__(self, prepare_worker: Callable[[], None] = lambda: None, workers: int | None = None) -> None:
        self._executor = ThreadPoolExecutor(workers or available_cores(), "flobc-worker", initializer=prepare_worker)
        self.scheduler = WallScheduler(self._executor, attended=True)
        self.stopping = threading.Event()
        self.step: Callable[[], None] = lambda: None
        self.metrics = Metrics()
        self.connections = ConnectionMonitor(self.metrics, {})
        self.tracer: Tracer = NO_TRACES
        self.scheduler.on_job = self._on_job
        self.on_stop: list[Callable[[], None]] = []
        self.failure: FlobcError | None = None
        self.has_failed = False
        self._turns = 0
        self._busy_since_s: float | None = None
        self.watchdog = Watchdog(self.stopping, self.fail)
        self.watchdog.watch("The event loop", lambda: self._turns)

    def run(self) -> None:
        """Handle events. **Raises** the FlobcError that was passed to ``fail``, and any exception in a job."""
        gc.collect()
        gc.freeze()  # loaded modules are never freed, so garbage collections can skip them
        gc.set_threshold(max(COLLECT_AFTER, gc.get_threshold()[0]))
        self.watchdog.start()
        try:
            self.scheduler.run_until(self._is_finished)
        finally:
            self.has_failed = self.failure is not None or not self.stopping.is_set()
            self.stopping.set()
            for end in self.on_stop:
                end()
            self._executor.shutdown(wait=True, cancel_futures=True)
        self.raise_failure()

    def raise_failure(self) -> None:
        """Raise the error that was passed to ``fail``, if any."""
        if self.failure is not None:
            raise self.failure

    def _on_job(self, kind: str, duration_s: float) -> None:
        if kind in _TIMED_JOBS:
            self.metrics.observe("flobc_job_seconds", duration_s, work=kind)

    def _is_finished(self) -> bool:
        self._turns += 1  # the scheduler asks several times a second, even without events
        if not self.stopping.is_set():
            self.step()
        self._count_busy_time()
        return self.stopping.is_set()

    def _count_busy_time(self) -> None:
        now_s = time.monotonic()
        if self._busy_since_s is not None:
            self.metrics.add("flobc_busy_seconds_total", now_s - self._busy_since_s)
        self._busy_since_s = now_s if self.scheduler.has_jobs(other_than=_WATCH) else None

    def stop(self) -> None:
        """Make ``run`` return soon. Other threads may call this, but no signal handler."""
        self.stopping.set()

    def fail(self, error: FlobcError) -> None:
        """Stop the loop, and make ``run`` raise ``error``."""
        self.failure = self.failure or error
        self.stop()

    def repeat(self, work: Callable[[], None], pause_ms: int = WATCH_MS) -> None:
        """Run ``work`` on a worker now, and again ``pause_ms`` after each run ends."""
        self.scheduler.submit(
            _WATCH, work, 0, lambda _: self.scheduler.call_later(pause_ms, lambda: self.repeat(work, pause_ms))
        )

    def wait_for(self, what: str, attempt: Callable[[], None]) -> bool:
        """Retry ``attempt`` while it raises TransientError, with increasing delays. Return False if the loop stops."""
        delay_s = FIRST_RETRY_S
        while not self.stopping.is_set():
            try:
                attempt()
            except TransientError as error:
                logger.warning("%s is not ready: %s", what, error)
                self.stopping.wait(delay_s)
                delay_s = min(2 * delay_s, LONGEST_RETRY_S)
            else:
                return True
        return False


@dataclass(frozen=True)
class Topics:
    """The chain's two topics."""

    log: Topic
    updates: Topic

    def close(self, timeout_s: float) -> None:
        """Wait until sent records are acknowledged, then close both topics."""
        self.log.close(timeout_s)
        self.updates.close(timeout_s)


def open_log(settings: KafkaSettings, genesis: Genesis, loop: EventLoop) -> Topic | None:
    """Wait for Kafka and return the chain's log, or None if the loop stops. **Raises** UsageError.

    The first service creates the topic. Later services check its configuration.
    """
    name, _ = get_topic_names(genesis)
    return _open_topic(settings, name, 1, None, loop)


def open_updates(settings: KafkaSettings, genesis: Genesis, loop: EventLoop, *, keep_updates: bool) -> Topic | None:
    """Wait for Kafka and return the updates topic, or None if the loop stops. **Raises** UsageError.

    Without ``keep_updates``, Kafka deletes old updates.
    """
    _, name = get_topic_names(genesis)
    window_s = None if keep_updates else compute_updates_window_s(genesis.params.sync)
    return _open_topic(settings, name, UPDATE_PARTITIONS, window_s, loop)


def _open_topic(
    settings: KafkaSettings, name: str, partitions: int, retention_s: float | None, loop: EventLoop
) -> Topic | None:
    label = name.rpartition(".")[2]
    settings = replace(settings, on_throttle=loop.connections.on_throttle)
    opened: list[Topic] = []

    def attempt() -> None:
        # Only the log needs one order. The records of an update stay in order with any number of partitions.
        ensure_topic(settings, name, partitions, retention_s, is_exact=label == "log")
        opened.append(KafkaTopic(settings, name, meter=loop.metrics, label=label, is_lossy=label == "updates"))

    return opened[0] if loop.wait_for("Kafka", attempt) else None


def open_topics(settings: KafkaSettings, genesis: Genesis, loop: EventLoop, *, keep_updates: bool) -> Topics | None:
    """Wait for Kafka and return both of the chain's topics, or None if the loop stops. **Raises** UsageError."""
    log = open_log(settings, genesis, loop)
    updates = None if log is None else open_updates(settings, genesis, loop, keep_updates=keep_updates)
    return None if log is None or updates is None else Topics(log, updates)
