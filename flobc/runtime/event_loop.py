"""The event loop of a service, and its topics.

Theory of operation: a service has one loop thread and several worker threads. Readers, timers and workers post events
to the loop. Only the loop changes the service's state, so the state needs no locks. After each event, ``step`` starts
what the node has to do next; workers do everything that blocks. An error that a retry cannot fix stops the loop.
"""

import gc
import logging
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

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
from flobc.runtime.problems import ProblemFile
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

    Args:
        prepare_worker: Called once on each worker thread, before its first job.
        workers: The number of worker threads. By default, one for each core.
        metrics: Records the service's metrics. By default, a new registry that is not served.
        tracer: Records the service's spans. By default, nothing is traced.
        directory: The service's data directory, for the file of its problems. By default, none is written.
        certificates: The files whose expiry is watched, as ``list_certificate_files`` returns them.

    Attributes:
        problems: What is wrong with the service.
        connections: Learns when Kafka throttles the service's topics, or a peer fails.
        scheduler: Submits jobs to the workers, and posts events to the loop.
        stopping: Is set as soon as the service must stop. Threads wait for it instead of sleeping.
        failure: The first error that was passed to ``fail``.
        has_failed: Whether ``run`` ended because of ``fail`` or an exception. It is set before ``on_stop`` is called.
        watchdog: Makes the loop fail if a thread hangs. It watches the loop itself; services add their readers.
    """

    def __init__(
        self,
        prepare_worker: Callable[[], None] = lambda: None,
        workers: int | None = None,
        *,
        metrics: Metrics | None = None,
        tracer: Tracer = NO_TRACES,
        directory: Path | None = None,
        certificates: Mapping[str, Path] | None = None,
    ) -> None:
        self.metrics = metrics or Metrics()
        self.tracer = tracer
        self.problems = ProblemFile(directory)
        self.connections = ConnectionMonitor(self.metrics, certificates or {}, self.problems)

        self._executor = ThreadPoolExecutor(workers or available_cores(), "flobc-worker", initializer=prepare_worker)
        self._added_executors: list[ThreadPoolExecutor] = []
        self.scheduler = WallScheduler(self._executor, attended=True, on_job=self._on_job)
        self._busy_since_s: float | None = None

        self.stopping = threading.Event()
        self.failure: FlobcError | None = None
        self.has_failed = False

        self._turns = 0
        self.watchdog = Watchdog(self.stopping, self.fail)
        self.watchdog.watch("The event loop", lambda: self._turns)

    def add_workers(self, kind: str, count: int, prepare_worker: Callable[[], None]) -> None:
        """Run all jobs of one kind on threads of their own, so that they neither delay other jobs nor wait for them.

        Args:
            kind: The kind with which these jobs are submitted.
            count: How many of them run at once.
            prepare_worker: Called once on each of these threads, before its first job.
        """
        executor = ThreadPoolExecutor(count, f"flobc-{kind}", initializer=prepare_worker)
        self._added_executors.append(executor)
        self.scheduler.dedicate(kind, executor)

    def run(self, *, step: Callable[[], None] = lambda: None, on_stop: Callable[[], None] = lambda: None) -> None:
        """Handle events until ``stop`` or ``fail`` is called, then wait for the running jobs.

        Args:
            step: Called after every event, to start what the node has to do next.
            on_stop: Called when the loop has ended. It must release blocked workers, because the loop then waits for
                all workers to finish.

        Raises:
            FlobcError: The first error that was passed to ``fail``. An exception in a job is raised here too.
        """
        gc.collect()
        gc.freeze()  # loaded modules are never freed, so garbage collections can skip them
        gc.set_threshold(max(COLLECT_AFTER, gc.get_threshold()[0]))

        self.watchdog.start()
        try:
            self.scheduler.run_until(lambda: self._take_turn(step))
        finally:
            self.has_failed = self.failure is not None or not self.stopping.is_set()
            self.stopping.set()
            on_stop()
            for executor in (self._executor, *self._added_executors):
                executor.shutdown(wait=True, cancel_futures=True)

        self.raise_failure()

    def stop(self) -> None:
        """Make ``run`` return soon. Other threads may call this, but no signal handler."""
        self.stopping.set()

    def fail(self, error: FlobcError) -> None:
        """Stop the loop, and make ``run`` raise ``error``."""
        self.failure = self.failure or error
        self.stop()

    def raise_failure(self) -> None:
        """Raise the error that was passed to ``fail``, if any."""
        if self.failure is not None:
            raise self.failure

    def repeat(self, work: Callable[[], None], pause_ms: int = WATCH_MS) -> None:
        """Run ``work`` on a worker now, and again ``pause_ms`` after each run ends."""

        def schedule_next(_result: None) -> None:
            self.scheduler.call_later(pause_ms, lambda: self.repeat(work, pause_ms))

        self.scheduler.submit(_WATCH, work, duration_ms=0, done=schedule_next)

    def wait_for(self, what: str, attempt: Callable[[], None]) -> bool:
        """Retry ``attempt`` while it raises TransientError, with increasing delays.

        Args:
            what: The subject of the warning after each failure, such as "Kafka".
            attempt: Runs on the calling thread, so call this only before ``run``.

        Returns:
            False if the loop was stopped before an attempt succeeded.
        """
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

    def wait_for_result[T](self, what: str, attempt: Callable[[], T]) -> T | None:
        """Retry like ``wait_for``, and return the result of ``attempt``, or None if the loop was stopped."""
        results: list[T] = []
        has_succeeded = self.wait_for(what, lambda: results.append(attempt()))
        return results[0] if has_succeeded else None

    def _take_turn(self, step: Callable[[], None]) -> bool:
        """Let the node act on the last event. Return whether the loop must end."""
        self._turns += 1  # the scheduler asks several times a second, even without events
        if not self.stopping.is_set():
            step()
        self._count_busy_time()
        return self.stopping.is_set()

    def _count_busy_time(self) -> None:
        now_s = time.monotonic()
        if self._busy_since_s is not None:
            self.metrics.add("flobc_busy_seconds_total", now_s - self._busy_since_s)
        self._busy_since_s = now_s if self.scheduler.has_jobs(other_than=_WATCH) else None

    def _on_job(self, kind: str, duration_s: float) -> None:
        if kind in _TIMED_JOBS:
            self.metrics.observe("flobc_job_seconds", duration_s, work=kind)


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
    """Wait for Kafka and open the chain's log. The first service creates the topic, and later ones check it.

    Args:
        settings: How to reach Kafka.
        genesis: The chain, whose id is part of the topic's name.
        loop: Waits between the attempts, and records the topic's metrics.

    Returns:
        The topic, or None if the loop stops first.

    Raises:
        UsageError: If Kafka refuses this service, or the topic has another configuration.
    """
    name = get_topic_names(genesis).log
    return _open_topic(settings, name, loop, partitions=1, retention_s=None)


def open_updates(settings: KafkaSettings, genesis: Genesis, loop: EventLoop, *, keep_updates: bool) -> Topic | None:
    """Wait for Kafka and open the updates topic. The first service creates it, and later ones check it.

    Args:
        settings: How to reach Kafka.
        genesis: The chain, whose params say for how long an update may be needed.
        loop: Waits between the attempts, and records the topic's metrics.
        keep_updates: Whether Kafka keeps updates forever. Otherwise it deletes those that no round can need.

    Returns:
        The topic, or None if the loop stops first.

    Raises:
        UsageError: If Kafka refuses this service, or the topic has another configuration.
    """
    name = get_topic_names(genesis).updates
    window_s = None if keep_updates else compute_updates_window_s(genesis.params.sync)
    return _open_topic(settings, name, loop, partitions=UPDATE_PARTITIONS, retention_s=window_s)


def _open_topic(
    settings: KafkaSettings, name: str, loop: EventLoop, *, partitions: int, retention_s: float | None
) -> Topic | None:
    """Wait for Kafka, create or check a topic, and open it. Return None if the loop stops first.

    ``retention_s`` is the time after which Kafka deletes records, or None to keep them forever.
    """
    label = name.rpartition(".")[2]  # "log" or "updates"
    settings = replace(settings, on_throttle=loop.connections.on_throttle)

    def attempt() -> Topic:
        # Only the log needs one order. The records of an update stay in order with any number of partitions.
        ensure_topic(settings, name, partitions, retention_s, is_exact=label == "log")
        return KafkaTopic(settings, name, meter=loop.metrics, label=label, is_lossy=label == "updates")

    return loop.wait_for_result("Kafka", attempt)


def open_topics(settings: KafkaSettings, genesis: Genesis, loop: EventLoop, *, keep_updates: bool) -> Topics | None:
    """Wait for Kafka and open both of the chain's topics.

    Args:
        settings: How to reach Kafka.
        genesis: The chain, whose id is part of the topics' names.
        loop: Waits between the attempts, and records the topics' metrics.
        keep_updates: Whether Kafka keeps updates forever. Otherwise it deletes those that no round can need.

    Returns:
        The topics, or None if the loop stops first.

    Raises:
        UsageError: If Kafka refuses this service, or a topic has another configuration.
    """
    log = open_log(settings, genesis, loop)
    if log is None:
        return None

    updates = open_updates(settings, genesis, loop, keep_updates=keep_updates)
    return None if updates is None else Topics(log, updates)
