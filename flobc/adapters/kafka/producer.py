"""Append records to a topic from any thread. Memory is bounded, and every record either succeeds or fails."""

import contextlib
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, replace

from kafka import KafkaProducer  # type: ignore[import-untyped]
from kafka.errors import KafkaError, MessageSizeTooLargeError, RecordListTooLargeError  # type: ignore[import-untyped]

from flobc.adapters.kafka.connection import (
    MAX_RECORD_BYTES,
    RECORD_OVERHEAD_BYTES,
    KafkaSettings,
    explain_error,
    open_client,
    to_ms,
)
from flobc.adapters.kafka.patches import close_producer_at_once
from flobc.errors import FlobcError, TransientError

_BATCH_BYTES = 900_000
"""Largest size of a batch of records. It has room for several payload chunks, and is below a broker's default limit."""
_IDEMPOTENT = {"enable_idempotence": True}
_PIPELINED = {"enable_idempotence": False, "max_in_flight_requests_per_connection": 64}
"""This many full batches fill a gigabit link with a round trip of 0.4 s."""
_GRACE_S = 2.0
"""The writer waits this much longer for a record than the library, because the library's errors are more precise."""
_RETRY_DELAY_S = 1.0
_LARGE_BYTES = 50_000
_MAX_TIMEOUT_FACTOR = 8
"""A record above ``_LARGE_BYTES`` that fails may only need more time, on a slow link. So each such failure doubles the
timeouts of the next producer, up to this factor. With the defaults, the largest record then needs 13 kB/s."""
_QUICK_RECORDS = 8
"""The timeouts are halved again after this many large records in a row needed less than a quarter of their timeout."""
_TOO_LARGE = (MessageSizeTooLargeError, RecordListTooLargeError)


@dataclass(frozen=True)
class _WaitingRecord:
    """A record that Kafka has not acknowledged yet."""

    key: bytes
    size_bytes: int
    since_s: float
    until_s: float


class RecordWriter:
    """Sends records to a topic's partitions through one producer at a time.

    If a record fails, its producer is closed, and all other records that wait there fail too. Otherwise the producer
    might accept nothing more, or its retries might overtake records that the caller sends again. A separate thread
    watches deadlines, because the library ignores its own deadlines while it requests a producer id.

    If a record is above the broker's size limit, the library reports this error for every waiting record. Only the
    largest of them fails permanently. The others fail with TransientError, so that the caller sends them again.

    With idempotence, the library sends a partition's next batch only after the last one is acknowledged. This allows
    90 Mbit/s at a round trip of 80 ms, on any link. Without it, many batches are on their way, but the library's retry
    of one can repeat it, or put it behind later ones. A record that has overtaken one with its key therefore fails.

    Args:
        settings: How to connect, and how long to wait.
        topic: The topic's name, with its prefix.
        may_repeat: Whether readers ignore copies of a record, so that the writer needs no idempotence.
    """

    def __init__(self, settings: KafkaSettings, topic: str, *, may_repeat: bool = False) -> None:
        self._settings = settings
        self._topic = topic
        self._may_repeat = may_repeat

        self._sending = threading.Lock()  # held to open, use or close a producer; never by the library's thread

        self._changed = threading.Condition()  # guards the fields below; never held during a blocking call
        self._waiting: dict[Future[None], _WaitingRecord] = {}
        self._waiting_bytes = 0
        self._failure: FlobcError | None = None
        self._too_large_bytes: int | None = None
        self._closed = False
        self._timeout_factor = 1
        self._quick_records = 0
        self._has_lost_large_record = False

        self._producer: KafkaProducer | None = None
        self._watchdog: threading.Thread | None = None

    def append(
        self, partition: int, key: bytes, value: bytes, headers: Sequence[tuple[str, bytes]] = ()
    ) -> Future[None]:
        """Send a record and return its future (see ``Topic.append``).

        Raises:
            TransientError: If Kafka does not answer, or too many bytes wait for it for too long.
            UsageError: If Kafka refuses this user or the record.
        """
        deadline_s = time.monotonic() + self._settings.append_timeout_s
        future: Future[None] = Future()
        future.set_running_or_notify_cancel()  # a record on its way cannot be cancelled

        with self._reserve_turn(deadline_s):
            producer = self._open()
            overhead_bytes = RECORD_OVERHEAD_BYTES * (1 + len(headers))
            self._add(future, key, len(key) + len(value) + overhead_bytes, deadline_s)
            try:
                library_future = producer.send(
                    self._topic, value=value, key=key, partition=partition, headers=list(headers)
                )
            except (KafkaError, ValueError) as error:
                raise self._fail(future, error) from error

            # Before the next record is sent, so that the callbacks run in the order of the acknowledgements.
            library_future.add_callback(lambda _: self._acknowledge(future, key))
            library_future.add_errback(lambda error: self._fail(future, error))
        return future

    def close(self, timeout_s: float) -> None:
        """Wait up to ``timeout_s`` for acknowledgements, then give up the remaining records."""
        until_s = time.monotonic() + timeout_s
        with self._changed:
            self._changed.wait_for(lambda: not self._waiting or self._failure is not None, timeout_s)
            self._closed = True
            self._failure = self._failure or self._build_failure("the topic was closed before Kafka acknowledged it")
            self._changed.notify_all()

        if self._watchdog is not None:
            self._watchdog.join(max(1.0, until_s - time.monotonic()))

    @property
    def _what(self) -> str:
        return f"append to {self._topic}"

    @contextlib.contextmanager
    def _reserve_turn(self, until_s: float) -> Iterator[None]:
        """Context manager: hold the lock ``_sending``, or raise TransientError if it is not free by ``until_s``."""
        if not self._sending.acquire(timeout=max(0.0, until_s - time.monotonic())):
            raise self._build_failure("other threads blocked it for too long")
        try:
            yield
        finally:
            self._sending.release()

    def _open(self) -> KafkaProducer:
        """Return the current producer, or open a new one. The caller must hold ``_sending``."""
        if self._closed:
            raise self._build_failure("the topic is closed here")
        if self._failure is not None:
            self._give_up()
        self._shorten_timeouts()

        if self._producer is None:
            self._producer = open_client(
                KafkaProducer,
                replace(self._settings, request_timeout_s=self._timeout_factor * self._settings.request_timeout_s),
                acks="all",
                linger_ms=to_ms(self._settings.linger_s),
                batch_size=_BATCH_BYTES,
                max_request_size=2 * MAX_RECORD_BYTES,
                max_block_ms=to_ms(self._settings.request_timeout_s),
                delivery_timeout_ms=to_ms(self._timeout_factor * self._settings.delivery_timeout_s),
                metrics_enabled=False,
                **(_PIPELINED if self._may_repeat else _IDEMPOTENT),
            )

        if self._watchdog is None:
            self._watchdog = threading.Thread(target=self._watch, name=f"{self._topic} writer", daemon=True)
            self._watchdog.start()
        return self._producer

    def _shorten_timeouts(self) -> None:
        """Halve extended timeouts if recent large records were quick and no record waits.

        With long timeouts, a broker that hangs is noticed late. The producer is closed, so that the next one gets the
        new timeouts. The caller must hold ``_sending``.
        """
        with self._changed:
            if self._timeout_factor == 1 or self._quick_records < _QUICK_RECORDS or self._waiting:
                return
            self._timeout_factor //= 2
            self._quick_records = 0
        self._close_producer()

    def _close_producer(self) -> None:
        if self._producer is not None:
            close_producer_at_once(self._producer, self._settings.request_timeout_s)
            self._producer = None

    def _add(self, future: Future[None], key: bytes, size_bytes: int, until_s: float) -> None:
        """Wait until there is room for a record, then add the record to the waiting ones."""
        with self._changed:
            has_room = self._changed.wait_for(
                lambda: self._failure is not None or self._has_room(size_bytes), max(0.0, until_s - time.monotonic())
            )
            if self._failure is not None:
                raise self._failure
            if not has_room:
                raise self._build_failure(f"{self._waiting_bytes} bytes already wait for acknowledgement")

            now_s = time.monotonic()
            deadline_s = now_s + self._timeout_factor * self._settings.delivery_timeout_s + _GRACE_S
            self._waiting[future] = _WaitingRecord(key, size_bytes, since_s=now_s, until_s=deadline_s)
            self._waiting_bytes += size_bytes
            if len(self._waiting) == 1:
                self._changed.notify_all()  # tell the watching thread about the new deadline

    def _has_room(self, size_bytes: int) -> bool:
        """Return whether a record may be sent. One that is above the limit by itself goes alone."""
        return not self._waiting or self._waiting_bytes + size_bytes <= self._settings.max_waiting_bytes

    def _acknowledge(self, future: Future[None], key: bytes) -> None:
        """Complete a record's future. It fails if an earlier record with its key still waits for its retry."""
        with self._changed:
            oldest = next((waiting for waiting, record in self._waiting.items() if record.key == key), future)
        self._settle(future, None if oldest is future else self._build_failure("a record overtook an earlier one"))

    def _fail(self, future: Future[None], error: BaseException) -> FlobcError:
        """Make a record's future fail, because the library reported an error. Return the translated error."""
        failure = explain_error(error, self._settings, self._what)

        # The library reports "too large" for all waiting records. Only the largest of them can be blamed, so the others
        # get a transient error and are sent again.
        if isinstance(error, _TOO_LARGE):
            with self._changed:
                if self._too_large_bytes is None:
                    self._too_large_bytes = max((record.size_bytes for record in self._waiting.values()), default=0)
                failed_record = self._waiting.get(future)
                if failed_record is not None and failed_record.size_bytes < self._too_large_bytes:
                    failure = self._build_failure("it waited behind a record that is too large")

        self._settle(future, failure)
        return failure

    def _settle(self, future: Future[None], failure: FlobcError | None) -> None:
        """Complete a record's future with ``failure``, or with success if it is None. No-op if it is no longer waiting.

        A failure also becomes the writer's failure, upon which the producer is closed.
        """
        with self._changed:
            record = self._waiting.pop(future, None)
            if record is None:
                return
            self._waiting_bytes -= record.size_bytes

            # Large records show how fast the link is, and so decide whether the timeouts grow or shrink.
            if record.size_bytes > _LARGE_BYTES:
                self._has_lost_large_record |= isinstance(failure, TransientError)
                is_quick = (
                    time.monotonic() - record.since_s < self._timeout_factor * self._settings.request_timeout_s / 4
                )
                self._quick_records = self._quick_records + 1 if is_quick else 0

            # The other waiting records will get the writer's failure, which must not be the permanent "too large".
            if failure is not None and self._too_large_bytes is not None:
                self._failure = self._failure or self._build_failure("it waited behind a record that is too large")
            self._failure = self._failure or failure
            self._changed.notify_all()

        _finish(future, failure)

    def _watch(self) -> None:
        """Close the producer when a record failed or is overdue, and when the writer is closed."""
        while True:
            self._wait_for_failure()

            with self._sending:
                if self._failure is not None:  # ``append`` may have dealt with it meanwhile
                    self._give_up()
                if self._closed:
                    return

    def _wait_for_failure(self) -> None:
        """Wait until there is a failure. If the oldest record misses its deadline, that is one."""
        with self._changed:
            while self._failure is None:
                oldest_record = next(iter(self._waiting.values()), None)
                now_s = time.monotonic()
                if oldest_record is None:
                    self._changed.wait()
                elif now_s < oldest_record.until_s:
                    self._changed.wait(oldest_record.until_s - now_s)
                else:
                    self._failure = self._build_failure("it was not acknowledged in time")
                    self._has_lost_large_record = oldest_record.size_bytes > _LARGE_BYTES

    def _give_up(self) -> None:
        """Close the producer, fail its waiting records, and choose the timeouts of the next producer.

        The timeouts double if a large record was lost, and are reset otherwise. The caller must hold ``_sending``.
        """
        self._close_producer()

        with self._changed:
            failure = self._failure
            self._failure = None
            self._too_large_bytes = None

            self._timeout_factor = (
                min(_MAX_TIMEOUT_FACTOR, 2 * self._timeout_factor) if self._has_lost_large_record else 1
            )
            self._has_lost_large_record = False
            self._quick_records = 0

            lost_futures = self._waiting
            self._waiting = {}
            self._waiting_bytes = 0
            self._changed.notify_all()

        # Outside the lock, because a future runs its callbacks.
        for future in lost_futures:
            _finish(future, failure)

    def _build_failure(self, reason: str) -> TransientError:
        return TransientError(
            f"Cannot {self._what}: {reason} (Kafka at {self._settings.address}); trying again.", _RETRY_DELAY_S
        )


def _finish(future: Future[None], failure: FlobcError | None) -> None:
    if failure is None:
        future.set_result(None)
    else:
        future.set_exception(failure)
