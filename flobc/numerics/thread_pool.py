"""A small thread pool for kernels that release the GIL.

Work is split into ranges of coordinates whose results are independent. So the number of threads affects the time, but
never the result. Numba's own ``prange`` is not used, because its default threading layer aborts the process if two
Python threads enter it at once.
"""

import os
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager, suppress

from flobc.host.cgroups import list_core_limits

# With fewer coordinates, passing work to a thread (about 30 us) costs more than it saves.
INLINE_COORDINATES = 1 << 16
# Ranges start at multiples of this, which keeps cache lines and kernel tiles whole.
ALIGNMENT = 4096
# There are more ranges than threads, so that one delayed thread does not determine the total time.
RANGES_PER_THREAD = 4
# A few float32 arrays of this many coordinates stay in the processor's cache from one operation to the next.
TILE_COORDINATES = 1 << 17


def available_cores() -> int:
    """Return how many cores this process may use. More threads than its container's quota would only be throttled."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else (os.cpu_count() or 1)
    return min([cores, *list_core_limits()])


class _Pool:
    """The process's thread pool, created at its first use and again after a fork."""

    def __init__(self) -> None:
        self.threads = available_cores()
        self.reset()

    def parallel(self) -> bool:
        """Return whether the calling thread should use the pool.

        The pool's own threads must not use it, because they would deadlock.
        """
        return self.threads > 1 and not getattr(_inside, "inline", False)

    def reset(self) -> None:
        self._lock = threading.Lock()
        self._executor: ThreadPoolExecutor | None = None

    def executor(self) -> ThreadPoolExecutor:
        with self._lock:
            if self._executor is None:
                self._executor = ThreadPoolExecutor(self.threads, "flobc-numerics", initializer=run_inline)
            return self._executor


_inside = threading.local()
_pool = _Pool()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_pool.reset)


def run_inline() -> None:
    """Run all later numerics of the calling thread in this thread, not in the pool.

    Call this in the worker threads of another pool, because they already run in parallel.
    """
    _inside.inline = True


@contextmanager
def inline(wanted: bool = True) -> Iterator[None]:
    """Context manager: run numerics in the calling thread, not in the pool. With ``wanted=False``, use the pool."""
    before = getattr(_inside, "inline", False)
    _inside.inline = wanted
    try:
        yield
    finally:
        _inside.inline = before


def spread() -> AbstractContextManager[None]:
    """Context manager: use the pool, even in a thread that called ``run_inline``.

    Use this for a job that runs alone.
    """
    return inline(False)


def for_each[Item, Result](items: Iterable[Item], function: Callable[[Item], Result]) -> list[Result]:
    """Return ``[function(item) for item in items]``, computed by the calling thread and the pool together.

    Each thread takes the next item until none is left, so no thread has to wake another one for each item. If several
    calls fail, the exception for the first failed item is raised.
    """
    work = list(items)
    if len(work) < 2 or not _pool.parallel():
        return [function(item) for item in work]

    loop = _SharedLoop(work, function)
    helpers = [_pool.executor().submit(loop.take_items) for _ in range(min(_pool.threads, len(work)) - 1)]
    with closing(loop):
        try:
            with inline():
                loop.take_items()
        finally:
            loop.waiting.clear()  # after Ctrl-C, the helpers end their current items only
            for helper in helpers:
                if not helper.cancel():  # the pool may be busy with the items of other callers
                    helper.result()

        if loop.errors:
            raise loop.errors[min(loop.errors)]
        return [loop.results[index] for index in range(len(work))]


class _SharedLoop[Item, Result]:
    """The items of one ``for_each``, and their results and errors by place."""

    def __init__(self, work: list[Item], function: Callable[[Item], Result]) -> None:
        self.waiting = deque((index, function, item) for index, item in enumerate(work))
        self.results: dict[int, Result] = {}
        self.errors: dict[int, Exception] = {}

    def take_items(self) -> None:
        """Compute items until none is left or one has failed."""
        with suppress(IndexError):  # no item is left
            while not self.errors:
                index, function, item = self.waiting.popleft()
                try:
                    self.results[index] = function(item)
                except Exception as error:  # the caller raises it, after all earlier items have ended
                    self.errors[index] = error

    def close(self) -> None:
        """Release results and errors, which may hold whole models.

        Cancelled helpers refer to this object while they are in the pool's queue, and so do the errors' tracebacks.
        """
        self.results.clear()
        self.errors.clear()


def split_range(size: int, unit: int = ALIGNMENT) -> list[tuple[int, int]]:
    """Return ranges ``(start, stop)`` that cover ``[0, size)``: several if it is worthwhile to use several threads.

    Ranges start at multiples of ``unit``.
    """
    if size < INLINE_COORDINATES or not _pool.parallel():
        return [(0, size)]

    parts = _pool.threads * RANGES_PER_THREAD
    width = -(-size // (parts * unit)) * unit
    return [(start, min(start + width, size)) for start in range(0, size, width)]


def split_into_tiles(size: int, unit: int = 1) -> list[tuple[int, int]]:
    """Return ranges ``(start, stop)`` that cover ``[0, size)``, and whose numbers fit into the processor's cache.

    Ranges start at multiples of ``unit``. They do not depend on the number of threads.
    """
    width = max(1, TILE_COORDINATES // unit) * unit
    return [(start, min(start + width, size)) for start in range(0, size, width)]


def for_each_range[Result](size: int, function: Callable[[int, int], Result], unit: int = ALIGNMENT) -> list[Result]:
    """Call ``function(start, stop)`` for the ranges of ``split_range``, in parallel."""
    return for_each(split_range(size, unit), lambda part: function(*part))
