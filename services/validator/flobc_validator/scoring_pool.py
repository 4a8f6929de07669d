"""A validator's worker processes. They compute, so that the service's own process stays responsive.

Each trainer belongs to one worker, which opens, checks and keeps its updates.
"""

import contextvars
import threading
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import CancelledError, ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import psutil

from flobc.adapters.prometheus import Metrics
from flobc.errors import TransientError
from flobc.host.process_pool import PoolFactory, ProcessPool, WorkerDied
from flobc.ports.telemetry import get_current_trace
from flobc.protocol.genesis import Genesis
from flobc.protocol.messages import UpdateHeader
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.settings import ValidatorSettings
from flobc_validator import worker_jobs
from flobc_validator.worker_jobs import RETRY_S

REMEMBERED_ROUNDS = 3
"""A worker learns with its next job which updates were settled in up to this many rounds, and evicts them.

A worker that was idle for more rounds misses some of them, and evicts them when its caches are full.
"""


class ScoringPool:
    """Runs the functions of ``worker_jobs`` in processes, each with its own task, shard and engine. Thread-safe.

    If a worker ends unexpectedly, a new one replaces it, and its job raises TransientError, so that the node repeats
    it. When the service stops, the workers are killed. This is safe, because each file that they write is either
    complete or ignored.

    Args:
        settings: Say how many workers to start, and where they find the shard and the stores.
        genesis: The chain, which names the task.
        metrics: Records how long each job takes.
        pools: Builds the workers.
    """

    def __init__(self, settings: ValidatorSettings, genesis: Genesis, metrics: Metrics, pools: PoolFactory) -> None:
        self._settings = settings
        self._genesis = genesis
        self._metrics = metrics
        self._pools = pools

        self._lock = threading.Lock()  # for the next four fields
        self._workers = [self._build_pool() for _ in range(settings.scorers)]
        self._worker_of: dict[bytes, int] = {}  # by trainer
        self._settled = [deque[frozenset[bytes]](maxlen=REMEMBERED_ROUNDS) for _ in self._workers]
        self.is_closed = False

    def drop_updates(self, updates: Collection[bytes]) -> None:
        """Make the workers evict these updates from their caches."""
        with self._lock:
            for settled in self._settled:
                settled.append(frozenset(updates))

    def drop_sessions(self) -> None:
        """Wait until each worker has forgotten the session secrets of deleted reading keys, or has ended (PRIV-7)."""
        with suppress(TransientError):
            self.call_all(worker_jobs.drop_sessions)

    def list_workers(self) -> list[int]:
        """Return the process ids of the workers."""
        with self._lock:
            return [pid for pool in self._workers for pid in pool.list_pids()]

    def close(self) -> None:
        """Kill the workers."""
        with self._lock:
            self.is_closed = True
            for pool in self._workers:
                pool.kill()

    def divide(self, headers: Sequence[UpdateHeader]) -> dict[int, list[int]]:
        """Return, for each worker, the positions in ``headers`` of the updates that belong to that worker.

        All updates of a trainer belong to the same worker. New trainers are assigned to the workers in turn.
        """
        positions_by_worker: dict[int, list[int]] = {}
        with self._lock:
            for position, header in enumerate(headers):
                worker = self._worker_of.setdefault(header.trainer, len(self._worker_of) % len(self._workers))
                positions_by_worker.setdefault(worker, []).append(position)
        return positions_by_worker

    def map[T](
        self, work: Callable[..., list[T]], items: Sequence[object], headers: Sequence[UpdateHeader], argument: object
    ) -> list[T]:
        """Divide ``items`` among the workers, and return one result for each item, in the order of the items.

        Args:
            work: The job. Each worker calls it with the list of its own items, and with ``argument``.
            items: One item for each update.
            headers: The header of each item's update, whose trainer determines the worker.
            argument: A value that all workers get.
        """
        positions_by_worker = self.divide(headers)
        jobs = {
            worker: ([items[position] for position in positions], argument)
            for worker, positions in positions_by_worker.items()
        }

        results: dict[int, T] = {}
        for positions, worker_results in zip(positions_by_worker.values(), self.call_each(work, jobs), strict=True):
            results.update(zip(positions, worker_results, strict=True))
        return [results[position] for position in range(len(items))]

    def call_all[T](self, work: Callable[[], T]) -> list[T]:
        """Run a job without arguments on every worker at the same time."""
        return self.call_each(work, dict.fromkeys(range(len(self._workers)), ()))

    def call_each[T](self, work: Callable[..., T], arguments: Mapping[int, tuple[object, ...]]) -> list[T]:
        """Run a job on each of these workers at the same time, and return the results in the same order."""
        calls = [
            partial(self.call, work, *worker_arguments, worker=worker) for worker, worker_arguments in arguments.items()
        ]
        if len(calls) <= 1:
            return [call() for call in calls]

        with ThreadPoolExecutor(len(calls)) as threads:
            futures = [threads.submit(contextvars.copy_context().run, call) for call in calls]
        return [future.result() for future in futures]

    def call[T](self, work: Callable[..., T], *arguments: object, worker: int = 0) -> T:
        """Run a job on one worker, which first evicts the updates that were settled since its last job."""
        with self._lock:
            pool = self._workers[worker]
            settled_updates = tuple(self._settled[worker])
            self._settled[worker].clear()
            if self.is_closed:
                raise TransientError("The scoring processes are closed.", RETRY_S)

        try:
            with self._metrics.time_job(work.__name__):
                result: T = pool.call(worker_jobs.run, get_current_trace(), settled_updates, work, *arguments)
                return result
        except (WorkerDied, CancelledError) as error:
            self._replace(pool)
            raise TransientError("A scoring process ended unexpectedly; a new one replaces it.", RETRY_S) from error

    def _replace(self, broken: ProcessPool) -> None:
        with self._lock:
            if broken in self._workers and not self.is_closed:
                broken.kill()
                self._workers[self._workers.index(broken)] = self._build_pool()

    def _build_pool(self) -> ProcessPool:
        return self._pools.build(1, partial(worker_jobs.begin, self._settings, self._genesis))


def watch_workers(list_workers: Callable[[], Sequence[int]], loop: EventLoop) -> None:
    """Poll the CPU time and memory of a validator's scoring processes, because these processes serve no metrics."""
    counted_s: dict[int, float] = {}

    def poll() -> None:
        resident_bytes = 0
        for pid in list_workers():
            cpu_s, memory_bytes = read_usage(pid)
            loop.metrics.add("flobc_workers_cpu_seconds_total", max(0.0, cpu_s - counted_s.get(pid, 0.0)))
            counted_s[pid] = cpu_s
            resident_bytes += memory_bytes
        loop.metrics.set("flobc_workers_resident_bytes", resident_bytes)

    loop.repeat(poll)


def read_usage(pid: int) -> tuple[float, int]:
    """Return a process's CPU seconds and resident bytes; zeros if it has ended."""
    try:
        process = psutil.Process(pid)
        with process.oneshot():
            times = process.cpu_times()
            return times.user + times.system, process.memory_info().rss
    except psutil.NoSuchProcess:
        return 0.0, 0
