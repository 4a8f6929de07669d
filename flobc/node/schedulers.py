"""Two schedulers: one with a virtual clock, for reproducible runs, and one with the real clock.

On the virtual clock, jobs still run on several threads, but their results enter the loop in the order of their virtual
times. So a run's log does not depend on the speed of the machine.
"""

import contextvars
import heapq
import itertools
import queue
import time
from collections import Counter
from collections.abc import Callable, Collection
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any, NamedTuple

HANDOVER_S = 0.0005
"""Jobs that need less CPU time than this run on the loop itself, because passing them to a thread would take longer."""


@dataclass(eq=False)
class _Job:
    """A job whose result is due at a virtual time. ``future`` is None if the loop itself will run it."""

    kind: str
    work: Callable[[], Any]
    future: Future[Any] | None


class VirtualScheduler:
    """A discrete-event loop. Events at the same time are handled in the order of their submission.

    Workers take the job that is due first, because the loop waits for its result. If the last job of a kind was short,
    the loop itself runs the next jobs of that kind when they are due.

    Args:
        executor: Runs the jobs.
        waiting: The kinds of jobs that the loop never runs itself. They wait for other processes, so they would block
            the loop for long, although they need little CPU time here.
    """

    def __init__(self, executor: ThreadPoolExecutor, waiting: Collection[str] = ()) -> None:
        self._executor = executor
        self._waiting = waiting

        self._now_ms = 0
        self._order = itertools.count()
        # Both are ordered by due time, and then by the order of submission. A timer is an event without a job.
        self._events: list[tuple[int, int, _Job | None, Callable[..., None]]] = []
        self._jobs: queue.PriorityQueue[tuple[int, int, _Job]] = queue.PriorityQueue()
        self._cpu_s: dict[str, float] = {}

    @property
    def now_ms(self) -> int:
        """The virtual time."""
        return self._now_ms

    def submit[T](self, kind: str, work: Callable[[], T], duration_ms: int, done: Callable[[T], None]) -> None:
        """Schedule a job; its result arrives after ``duration_ms`` of virtual time."""
        # A job is short if the last one of its kind was. The first job of a kind always goes to a worker.
        is_short = kind not in self._waiting and self._cpu_s.get(kind, HANDOVER_S) < HANDOVER_S
        job = _Job(kind, work, None if is_short else Future())

        due_ms = self._now_ms + duration_ms
        order = next(self._order)
        heapq.heappush(self._events, (due_ms, order, job, done))

        if not is_short:
            self._jobs.put((due_ms, order, job))
            self._executor.submit(self._do_next)

    def _do_next(self) -> None:
        _, _, job = self._jobs.get_nowait()
        assert job.future is not None
        try:
            job.future.set_result(self._do(job))
        except BaseException as error:
            job.future.set_exception(error)

    def _do(self, job: _Job) -> Any:
        start_s = time.thread_time()
        try:
            return job.work()
        finally:
            self._cpu_s[job.kind] = time.thread_time() - start_s

    def call_later(self, delay_ms: int, callback: Callable[[], None]) -> None:
        """Call ``callback`` after ``delay_ms`` of virtual time."""
        heapq.heappush(self._events, (self._now_ms + delay_ms, next(self._order), None, callback))

    def post(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` at the current virtual time. Do not call this from other threads."""
        self.call_later(0, callback)

    def run_until(self, finished: Callable[[], bool]) -> bool:
        """Handle events in the order of virtual time, until ``finished`` returns True.

        An exception in a job is raised here.

        Returns:
            False if no event is left before that. Otherwise True.
        """
        while not finished():
            if not self._events:
                return False

            self._now_ms, _, job, callback = heapq.heappop(self._events)
            if job is None:  # a timer
                callback()
            elif job.future is None:  # a short job, which the loop runs itself
                callback(self._do(job))
            else:
                callback(job.future.result())
        return True


class _Timer(NamedTuple):
    due_ms: int
    order: int
    callback: Callable[[], None]


class WallScheduler:
    """A loop on the real clock. Results are handled as they arrive, so two runs differ.

    Args:
        executor: Runs the jobs.
        attended: Whether the loop keeps waiting for other threads' ``post`` even if it has no job or timer.
        on_job: Called on the worker after each job, with its kind and its duration in seconds.
    """

    _POLL_S = 0.2  # longest delay of Ctrl-C on platforms where it cannot interrupt a blocked queue

    def __init__(
        self,
        executor: ThreadPoolExecutor,
        *,
        attended: bool = False,
        on_job: Callable[[str, float], None] = lambda _kind, _duration_s: None,
    ) -> None:
        self._executor = executor
        self._dedicated_executors: dict[str, ThreadPoolExecutor] = {}
        self._attended = attended
        self._on_job = on_job

        self._start_s = time.monotonic()
        self._order = itertools.count()
        self._timers: list[_Timer] = []  # a heap
        self._ready: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self._running: Counter[str] = Counter()

    @property
    def now_ms(self) -> int:
        """Milliseconds since the scheduler was created."""
        return int((time.monotonic() - self._start_s) * 1000)

    def dedicate(self, kind: str, executor: ThreadPoolExecutor) -> None:
        """Run all later jobs of this kind in their own executor."""
        self._dedicated_executors[kind] = executor

    def has_jobs(self, other_than: str) -> bool:
        """Return whether a job of another kind was submitted, and its result has not been handled yet."""
        return self._running.total() > self._running[other_than]

    def submit[T](self, kind: str, work: Callable[[], T], duration_ms: int, done: Callable[[T], None]) -> None:
        """Start a job now; its result is handled as soon as it is ready."""
        self._running[kind] += 1

        def do() -> T:
            start_s = time.monotonic()
            try:
                return work()
            finally:
                self._on_job(kind, time.monotonic() - start_s)

        def finish(future: Future[T]) -> None:
            self._running[kind] -= 1
            done(future.result())

        context = contextvars.copy_context()  # the job belongs to the trace in which it was submitted
        job_future = self._dedicated_executors.get(kind, self._executor).submit(context.run, do)
        job_future.add_done_callback(lambda future: self.post(lambda: finish(future)))

    def post(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` on the loop as soon as possible. Any thread may call this."""
        self._ready.put(callback)

    def call_later(self, delay_ms: int, callback: Callable[[], None]) -> None:
        """Call ``callback`` after ``delay_ms`` of real time."""
        heapq.heappush(self._timers, _Timer(self.now_ms + delay_ms, next(self._order), callback))

    def run_until(self, finished: Callable[[], bool]) -> bool:
        """Handle results and timers as they arrive, until ``finished`` returns True.

        Returns:
            False if no job or timer is left before that, unless the scheduler is ``attended``. Otherwise True.
        """
        while not finished():
            if not (self._running.total() or self._timers or self._attended):
                return False

            wait_s = self._POLL_S
            if self._timers:
                wait_s = min(wait_s, max(0.0, (self._timers[0].due_ms - self.now_ms) / 1000))

            try:
                callback = self._ready.get(timeout=wait_s)
            except queue.Empty:
                pass
            else:
                callback()
            self._fire_timers()
        return True

    def _fire_timers(self) -> None:
        while self._timers and self._timers[0].due_ms <= self.now_ms:
            heapq.heappop(self._timers).callback()
