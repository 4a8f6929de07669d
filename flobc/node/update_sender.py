"""Send a trainer's updates to the updates topic, over a link of any speed.

Theory of operation: a topic gives up a record that waits too long for its acknowledgement. On a slow link, the last
chunks of a large update would wait longer than that behind the first ones. So the sender keeps only a *window* of
bytes on their way, as TCP does. The window grows while acknowledgements come quickly, and halves when one is slow. An
upload that fails remembers its unacknowledged records, and continues with them when it is sent again.
"""

import itertools
import logging
import queue
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from concurrent.futures import Future, wait
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from flobc.errors import FlobcError, TransientError
from flobc.ports.scheduler import Scheduler
from flobc.ports.topics import Topic

SLOW_S = 2.0
"""A record that waits longer for its acknowledgement halves the window. This is far below the topic's own limit."""
FIRST_WINDOW_BYTES = 256_000
"""The window at the start, and the smallest one. A single record may be larger."""
MAX_WINDOW_BYTES = 64_000_000
_POLL_S = 0.1

logger = logging.getLogger(__name__)


class _Record(NamedTuple):
    value: bytes
    traces: tuple[str, ...]


class Upload:
    """The records of one update or request that the topic has not acknowledged yet, in order.

    Args:
        key: The trainer's public key, which selects the partition.
        records: The records. They are taken one at a time, so an iterator need not hold them all.
        trace: The trace of all records. Only the first record carries it.

    Attributes:
        is_cut_short: Whether ``cancel`` has kept a record from being sent.
        finished: Is set when the topic has acknowledged all that was sent.
    """

    def __init__(self, key: bytes, records: Iterable[bytes], trace: str = "") -> None:
        self.key = key
        traces = itertools.chain([(trace,)], itertools.repeat(()))
        self._unsent = map(_Record, records, traces, strict=False)
        self._returned: deque[_Record] = deque()
        self._is_cancelled = False
        self.is_cut_short = False
        self.finished = threading.Event()

    def cancel(self) -> None:
        """Send no further records, so that the link is free for the next update. Any thread may call this."""
        self._is_cancelled = True

    def take(self) -> _Record | None:
        """Return the next record with its traces, or None if there is none or the upload is cancelled."""
        record = self._returned.popleft() if self._returned else next(self._unsent, None)
        if self._is_cancelled and record is not None:
            self.is_cut_short = True
        return None if self.is_cut_short else record

    def give_back(self, record: _Record) -> None:
        """Make a record the next one again."""
        self._returned.appendleft(record)


@dataclass(frozen=True)
class _InFlight:
    """A record that waits for its acknowledgement. ``record`` is None for the mark after an upload's last record."""

    upload: Upload
    record: _Record | None
    answer: Future[None] | None
    since_s: float

    @property
    def is_acknowledged(self) -> bool:
        """Whether nothing more has to be done for it."""
        return self.answer is None or (self.answer.done() and self.answer.exception() is None)


class UpdateSender:
    """Sends the updates of all trainers of a process. Errors that no retry can fix go to ``on_failure``, on the loop.

    The thread is a daemon, because an append can block longer than a stopping process may wait. Updates that were not
    sent are still in the spools.
    """

    def __init__(
        self, updates: Topic, scheduler: Scheduler, on_failure: Callable[[FlobcError], None] = lambda _: None
    ) -> None:
        self._on_failure = on_failure
        self._updates = updates
        self._scheduler = scheduler
        self._queue: queue.SimpleQueue[tuple[Upload, Callable[[bool], None]] | None] = queue.SimpleQueue()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="flobc-sender", daemon=True)

        # Only that thread uses the following.
        self._unfinished: dict[Upload, Callable[[bool], None]] = {}
        self._in_flight: deque[_InFlight] = deque()
        self._in_flight_bytes = 0
        self._window_bytes = FIRST_WINDOW_BYTES

    def start(self) -> None:
        """Start to send updates."""
        self._thread.start()

    def send(self, upload: Upload, done: Callable[[bool], None]) -> None:
        """Send an upload's records in order, then call ``done`` on the loop.

        ``done`` gets True if all records were acknowledged. Otherwise, send the same upload again to continue it,
        unless it was cancelled.
        """
        self._queue.put((upload, done))

    def stop(self, timeout_s: float) -> None:
        """Stop sending and wait up to ``timeout_s`` for the current append. ``done`` is not called any more."""
        self._stopping.set()
        self._queue.put(None)
        if self._thread.is_alive():
            self._thread.join(timeout_s)

    def _run(self) -> None:
        while not self._stopping.is_set():
            try:
                # The next upload starts before the last one is acknowledged, so that the link does not fall idle.
                if self._in_flight and self._queue.empty():
                    self._await_oldest()
                elif (item := self._queue.get()) is not None:
                    upload, done = item
                    self._unfinished[upload] = done
                    self._append_all(upload)
            except FlobcError as error:
                self._give_up(error)

    def _append_all(self, upload: Upload) -> None:
        """Append an upload's records, each as soon as the window has room."""
        while not self._stopping.is_set():
            if self._in_flight_bytes >= self._window_bytes:
                self._await_oldest()
                continue

            record = upload.take()
            if record is None:  # the upload has no more records, so mark its end
                self._in_flight.append(_InFlight(upload, record=None, answer=None, since_s=time.monotonic()))
                return

            try:
                answer = self._updates.append(upload.key, record.value, record.traces)
            except FlobcError:
                upload.give_back(record)
                raise
            self._in_flight.append(_InFlight(upload, record, answer, time.monotonic()))
            self._in_flight_bytes += len(record.value)

    def _await_oldest(self) -> None:
        """Wait a moment for the oldest record's acknowledgement, and adapt the window to how long that took.

        If the oldest entry marks the end of an upload, the upload is reported as finished instead. If the record has
        failed, its error is raised.
        """
        oldest = self._in_flight[0]
        if oldest.record is None or oldest.answer is None:  # the end of an upload
            self._in_flight.popleft()
            oldest.upload.finished.set()
            done = self._unfinished.pop(oldest.upload)
            self._scheduler.post(partial(done, not oldest.upload.is_cut_short))
            return

        if not wait([oldest.answer], _POLL_S).done:
            return
        oldest.answer.result()  # raises the record's error
        self._in_flight.popleft()

        size_bytes = len(oldest.record.value)
        if time.monotonic() - oldest.since_s > SLOW_S:
            self._window_bytes = max(FIRST_WINDOW_BYTES, self._window_bytes // 2)
        elif self._in_flight_bytes >= self._window_bytes:  # only a full window shows that the link can take more
            self._window_bytes = min(MAX_WINDOW_BYTES, self._window_bytes + size_bytes)
        self._in_flight_bytes -= size_bytes

    def _give_up(self, error: FlobcError) -> None:
        """After an error, return all unacknowledged records to their uploads, and report these uploads as not sent.

        The window starts small again. An error that no retry can fix also goes to ``on_failure``.
        """
        logger.warning("an update could not be sent completely: %s", error)
        if not isinstance(error, TransientError):
            self._scheduler.post(partial(self._on_failure, error))

        while self._in_flight and self._in_flight[0].is_acknowledged:
            self._await_oldest()
        for in_flight in reversed(self._in_flight):
            if in_flight.record is not None:
                in_flight.upload.give_back(in_flight.record)

        self._in_flight.clear()
        self._in_flight_bytes = 0
        self._window_bytes = FIRST_WINDOW_BYTES

        for done in self._unfinished.values():
            if not self._stopping.is_set():
                self._scheduler.post(partial(done, False))
        self._unfinished.clear()
