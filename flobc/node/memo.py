"""A cache for the results of pure functions, which is bounded in bytes and shared by threads."""

import threading
from collections import OrderedDict
from collections.abc import Callable
from concurrent.futures import Future


class _Known[V]:
    """A finished result. The cache stores this instead of a ``Future``, whose lock and condition take more memory."""

    __slots__ = ("_value",)

    def __init__(self, value: V) -> None:
        self._value = value

    def result(self) -> V:
        return self._value


class ByteBoundedMemo[V]:
    """LRU cache for the results of a pure function.

    If several threads need the same result, one thread computes it and the others wait.

    Args:
        limit_bytes: Results are evicted while their sizes add up to more than this.
        measure: Returns the size of a result. With ``lambda _: 1``, the limit is a number of results.
        minimum: This many results stay even if they exceed the limit, so that the cache also works for very large
            models.
    """

    def __init__(self, limit_bytes: int, measure: Callable[[V], int], minimum: int = 2) -> None:
        self._limit_bytes = limit_bytes
        self._measure = measure
        self._minimum = minimum

        self._lock = threading.Lock()
        self._entries: OrderedDict[bytes, Future[V] | _Known[V]] = OrderedDict()
        self._sizes: dict[bytes, int] = {}
        self._held_bytes = 0

    def get(self, key: bytes, compute: Callable[[], V]) -> V:
        """Return the cached result for ``key``. If there is none, call ``compute`` and cache its result.

        If ``compute`` raises an exception, all threads that wait for this result get the exception.
        """
        with self._lock:
            entry = self._entries.get(key)
            if entry is None:
                future = self._entries[key] = Future[V]()
            self._entries.move_to_end(key)
        if entry is not None:
            return entry.result()

        # Outside the lock, so that other threads can compute other results meanwhile.
        try:
            value = compute()
        except BaseException as error:
            with self._lock:
                self._entries.pop(key, None)
            future.set_exception(error)
            raise

        future.set_result(value)
        with self._lock:
            self._hold(key, value)
        return value

    def __contains__(self, key: bytes) -> bool:
        return key in self._entries

    def put(self, key: bytes, value: V) -> None:
        """Add a result that the caller already knows. If the cache has a result for ``key``, keep that one."""
        with self._lock:
            if key not in self._entries:
                self._entries[key] = _Known(value)
                self._hold(key, value)

    def drop(self, is_obsolete: Callable[[bytes], bool]) -> None:
        """Evict the finished results for which ``is_obsolete`` returns True."""
        with self._lock:
            for key in [key for key in self._sizes if is_obsolete(key)]:
                self._forget(key)

    def clear(self) -> None:
        """Evict all finished results."""
        self.drop(lambda _: True)

    def _hold(self, key: bytes, value: V) -> None:
        """Count a finished result's size, and evict the least recently used results while the limit is exceeded."""
        size = self._measure(value)
        self._held_bytes += size
        self._sizes[key] = size

        while self._held_bytes > self._limit_bytes and len(self._sizes) > self._minimum:
            oldest_finished = next(key for key in self._entries if key in self._sizes)
            self._forget(oldest_finished)

    def _forget(self, key: bytes) -> None:
        del self._entries[key]
        self._held_bytes -= self._sizes.pop(key)
