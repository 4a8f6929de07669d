"""Read and write topics on separate threads, so that the event loop never blocks."""

import logging
import queue
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from flobc.errors import FlobcError, TransientError
from flobc.ports.scheduler import Scheduler
from flobc.ports.topics import FRAME_BYTES, Entry, Topic
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.messages import UpdateHeader, is_garbage, read_signed
from flobc.protocol.roles.log_divergence import Reading, advance_reading

POLL_S = 0.5
READ_S = 1.0
MAX_WAITING_BATCHES = 8
"""If this many batches wait for the loop, the reader pauses.

This limits a node's memory if attackers flood the topic.
"""
SHORTEST_PAUSE_S = 0.02
"""Shortest pause between two reads of the updates topic. With ten trainers, it saves a tenth of a round's CPU time."""
LONGEST_PAUSE_S = 1.0
UPDATE_S = 0.002
"""About the time that a validator needs for the smallest update."""
LOG_PAUSE_S = 0.000_08
"""For each update of the last block, and each record of a quorum. Four validators need about this long for a phase."""
LOG_PAUSE_ROUND_TRIPS = 1 / 3
"""Kafka answers a waiting read with the first record of a quorum, and the others then cost another round trip. After a
pause of this part of a round trip, the read arrives behind all of them, if the validators are about equally fast."""
LONGEST_LOG_PAUSE_S = 0.1
PAUSE_PART_S = 0.02
"""A pause is computed again after this time, when the loop has seen the batch, and then after twice as long each time.

After a large batch it ends with the first part, because more records may be waiting.
"""
LARGE_BATCH_RECORDS = 500
LARGE_BATCH_BYTES = 8_000_000
"""The records that one read from Kafka returns at most, and half of its bytes."""

logger = logging.getLogger(__name__)


def compute_updates_pause_s(missing: int) -> float:
    """Return the pause between two reads of the updates topic while a round still waits for this many updates.

    A read costs the broker and the validator as much as several small updates do. The pause is no longer than the work
    that the missing updates will need anyway, so it shrinks towards the end of a round.
    """
    return min(max(SHORTEST_PAUSE_S, missing * UPDATE_S), LONGEST_PAUSE_S)


def compute_log_pause_s(state: ChainState, round_trip_s: float) -> float:
    """Return the pause between two reads of the log, so that the validators' records of one phase need few reads."""
    work_s = state.head.header.num_decisions * state.quorum * LOG_PAUSE_S
    distance_s = round_trip_s * LOG_PAUSE_ROUND_TRIPS if state.quorum > 1 else 0
    return min(max(work_s, distance_s), LONGEST_LOG_PAUSE_S)


def merge_garbage(entries: Sequence[Entry]) -> list[Entry]:
    """Return the batch with all garbage records of each partition merged into one record (WIRE-17).

    A megabyte holds over 100,000 tiny records, and rejecting each would cost more than any other flood. The merged
    record takes the place of the last garbage record. It consists of zeros and is as large as the records that it
    replaces, so a flood is still noticed.
    """
    kept_indices = []
    last_indices: dict[int, int] = {}  # of the garbage, by partition
    garbage_bytes: dict[int, int] = defaultdict(int)
    for index, entry in enumerate(entries):
        if is_garbage(entry.value):
            last_indices[entry.partition] = index
            garbage_bytes[entry.partition] += len(entry.value) + FRAME_BYTES
        else:
            kept_indices.append(index)

    merged_entries = {}
    for partition, index in last_indices.items():
        zeros = bytes(garbage_bytes[partition] - FRAME_BYTES)  # the merged record has one frame itself
        merged_entries[index] = replace(entries[index], value=zeros)

    indices = sorted([*kept_indices, *merged_entries])
    return [merged_entries.get(index, entries[index]) for index in indices]


class _SecondReading(NamedTuple):
    start: Reading
    end: int
    done: Callable[[Reading | None], None]


class TopicReader:
    """Reads a topic on its own thread and passes batches of records to the loop.

    While the topic is unreachable, the reader retries. After each batch, it pauses, so that more records arrive with
    the next one. Fewer, larger batches need less CPU time on both sides.

    Args:
        topic: The topic, which no other thread may read.
        scheduler: The loop on which ``take`` and ``on_failure`` are called.
        take: Gets each batch of records, after ``merge_garbage``.
        on_failure: Gets an error that no retry can fix. The reader then ends.
        get_pause_s: Returns how long to pause. It is called on the reader's thread, also during the pause, which it
            can so shorten.
        times_round_trips: Whether to measure ``round_trip_s``.
    """

    def __init__(
        self,
        topic: Topic,
        scheduler: Scheduler,
        take: Callable[[list[Entry]], None],
        on_failure: Callable[[FlobcError], None],
        get_pause_s: Callable[[], float] = lambda: 0,
        *,
        times_round_trips: bool = False,
    ) -> None:
        self._topic = topic
        self._scheduler = scheduler
        self._take = take
        self._on_failure = on_failure
        self._get_pause_s = get_pause_s
        self._times_round_trips = times_round_trips
        self._round_trips_s: list[float] = []
        self._small_batches = 0

        self._on_ends: Callable[[Mapping[int, int]], None] | None = None
        self._room = threading.Semaphore(MAX_WAITING_BATCHES)
        self._stopping = threading.Event()
        self._generation = 0  # how often the reader was rewound
        self._reads = 0
        self._is_reading = False
        self._choose: Callable[[], Mapping[int, int]] = dict
        self._positions: dict[int, int] = {}  # the next offsets, by partition
        self._second_reading: _SecondReading | None = None
        self._thread = threading.Thread(target=self._run, name="flobc-reader", daemon=True)

    @property
    def round_trip_s(self) -> float:
        """The shortest time that a request to the topic has taken, or 0 if none was timed."""
        return min(self._round_trips_s, default=0.0)

    def get_progress(self) -> int | None:
        """Return the number of the running attempt to read, or None between two attempts. Any thread may call this."""
        return self._reads if self._is_reading else None

    def start(self, positions: Mapping[int, int], on_ends: Callable[[Mapping[int, int]], None] | None = None) -> None:
        """Start to read at these offsets.

        Before any record, ``on_ends`` is called on the loop with the topic's end offsets.
        """
        self._seek(positions)
        self._on_ends = on_ends
        self._thread.start()

    def rewind(self, choose: Callable[[], Mapping[int, int]]) -> None:
        """Read again from earlier offsets, and drop batches that are still waiting for the loop.

        Call this on the loop, before or after ``start``. Before its next read, the reading thread calls ``choose``,
        which returns the offsets by partition. It may raise the same errors as the topic.
        """
        self._choose = choose
        self._generation += 1

    def read_again(self, start: Reading, end: int, done: Callable[[Reading | None], None]) -> None:
        """Have the reading thread read a part of the log again, without passing its records to ``take``.

        Args:
            start: The reading to continue.
            end: The offset before which to stop.
            done: Called on the loop with the resulting reading, or with None if the log begins after ``start``. Do not
                request another reading before that.
        """
        self._second_reading = _SecondReading(start, end, done)

    def stop(self, timeout_s: float) -> None:
        """Stop reading, if it has begun. Batches already read are still delivered if the loop keeps running."""
        self._stopping.set()
        self._room.release()
        if self._thread.is_alive():
            self._thread.join(timeout_s)

    def _run(self) -> None:
        """Read batches and post them to the loop, until ``stop`` is called or an error occurs that no retry can fix."""
        generation = 0  # the number of the last rewind that this thread has carried out
        while not self._stopping.is_set():
            try:
                if self._on_ends is not None:
                    self._scheduler.post(partial(self._on_ends, self._topic.ends()))
                    self._on_ends = None

                newest_generation = self._generation  # read once, because the loop may rewind again during the seek
                if generation != newest_generation:
                    self._seek(self._choose())
                    generation = newest_generation
                if self._second_reading is not None:
                    self._answer(self._second_reading)

                entries = self._read()
            except TransientError as error:
                logger.warning("%s", error)
                self._stopping.wait(error.delay_s)
                continue
            except FlobcError as error:
                self._scheduler.post(partial(self._on_failure, error))
                return
            except Exception:
                if not self._stopping.is_set():
                    raise
                logger.debug("the topic was closed during a read that outlasted the stop", exc_info=True)
                return

            if entries:
                self._positions.update((entry.partition, entry.offset + 1) for entry in entries)
                self._room.acquire()  # blocks while too many batches wait for the loop
                self._scheduler.post(partial(self._deliver, generation, merge_garbage(entries)))
                self._pause(entries)

    def _seek(self, positions: Mapping[int, int]) -> None:
        self._topic.seek(positions)
        self._positions = dict(positions)

    def _read_second_time(self, start: Reading, end: int) -> Reading | None:
        """Continue ``start`` up to the offset ``end``, and then seek back. Return None if the log begins later."""
        # The log has only partition 0.
        if start.offset < self._topic.starts().get(0, 0):
            return None

        reading = start
        self._topic.seek({0: start.offset})
        try:
            # If the log has become shorter than ``end``, the reading ends early, and so differs.
            while reading.offset < end:
                log_end = self._topic.ends().get(0, 0)
                if log_end < end or self._stopping.is_set():
                    break

                for entry in self._read():
                    if reading.offset < end:
                        reading = advance_reading(reading, entry.offset, entry.value)
        finally:
            self._topic.seek(self._positions)
        return reading

    def _answer(self, request: _SecondReading) -> None:
        """Carry out a request of ``read_again``, and post the result to the loop. After an error, the request stays."""
        try:
            reading = self._read_second_time(request.start, request.end)
        except TransientError:
            self._topic.require_unchanged()  # asking for a deleted topic's offsets only times out, again and again
            raise

        if not self._stopping.is_set():  # an interrupted reading proves nothing
            self._second_reading = None
            self._scheduler.post(partial(request.done, reading))

    def _pause(self, entries: list[Entry]) -> None:
        """Wait for ``get_pause_s`` seconds after a batch, so that the next read returns more records.

        The wait has parts of doubling length, and the pause is computed again after each. After a large batch, it ends
        with the first part, because more records may be waiting.
        """
        start_s = time.monotonic()
        size_bytes = sum(len(entry.value) for entry in entries)
        is_large_batch = len(entries) >= LARGE_BATCH_RECORDS or size_bytes >= LARGE_BATCH_BYTES
        if self._times_round_trips and not is_large_batch:
            self._time_round_trip()

        part_s = PAUSE_PART_S
        while (left_s := start_s + self._get_pause_s() - time.monotonic()) > 0:
            if self._stopping.wait(min(left_s, part_s)) or is_large_batch:
                return
            part_s *= 2

    def _time_round_trip(self) -> None:
        """Measure the round trip to the broker after the small batches number 1, 2, 4, 8 and so on.

        Right after a batch, no read is pending at the broker that could delay the measurement. Each measurement delays
        the next read, so they become rarer. They never stop, because the first ones fall into the busy start-up.
        """
        self._small_batches += 1
        is_power_of_two = self._small_batches.bit_count() == 1
        if is_power_of_two:
            start_s = time.monotonic()
            with suppress(FlobcError):  # the next read reports it
                self._topic.ends()
                self._round_trips_s.append(time.monotonic() - start_s)

    def _read(self) -> list[Entry]:
        self._reads += 1
        self._is_reading = True
        try:
            return self._topic.read(POLL_S)
        finally:
            self._is_reading = False

    def _deliver(self, generation: int, entries: list[Entry]) -> None:
        """Pass a batch to ``take``, unless it was read before the last rewind."""
        self._room.release()
        if generation == self._generation:
            self._take(entries)


class _Outgoing(NamedTuple):
    key: bytes
    value: bytes
    traces: Sequence[str]
    future: Future[None]


class Outbox:
    """Appends records to a topic in order, on its own thread.

    ``Topic.append`` blocks during backpressure and while no broker is reachable, so it must not run on the event loop.
    The queue here is unbounded, so callers must limit it by waiting for the futures.
    """

    def __init__(self, topic: Topic) -> None:
        self._topic = topic
        self._waiting: queue.SimpleQueue[_Outgoing | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="flobc-outbox", daemon=True)
        self._thread.start()

    def append(self, key: bytes, value: bytes, traces: Sequence[str] = ()) -> Future[None]:
        """Queue a record for ``Topic.append``, and return at once. The future also gets the errors of that call."""
        future: Future[None] = Future()
        self._waiting.put(_Outgoing(key, value, traces, future))
        return future

    def stop(self, timeout_s: float) -> None:
        """Wait up to ``timeout_s`` until all queued records are appended, and then stop."""
        self._waiting.put(None)
        self._thread.join(timeout_s)

    def _run(self) -> None:
        while (item := self._waiting.get()) is not None:
            try:
                answer = self._topic.append(item.key, item.value, item.traces)
            except FlobcError as error:
                item.future.set_exception(error)
            else:
                answer.add_done_callback(partial(_copy_outcome, item.future))


def _copy_outcome(future: Future[None], answer: Future[None]) -> None:
    error = answer.exception()
    if error is None:
        future.set_result(None)
    else:
        future.set_exception(error)


def find_last_headers(
    updates: Topic, chain: bytes, trainers: Collection[bytes], stopping: threading.Event
) -> dict[bytes, UpdateHeader]:
    """Search the updates topic for the last update that each of these trainers signed (ROUND-2).

    Anyone may write to this topic, so only headers with a valid signature count.

    Args:
        updates: The topic, whose read position this moves.
        chain: The chain's id. Headers of other chains are ignored.
        trainers: The trainers' public keys.
        stopping: Ends the search early when it is set.

    Returns:
        The header with the highest (base height, k), for each trainer that has one.

    Raises:
        TransientError: While the topic is unreachable.
        DataError: If records disappear while they are being read.
    """
    ends = updates.ends()
    starts = updates.starts()
    trainer_partitions = {updates.find_partition(trainer) for trainer in trainers}
    # The trainers' partitions are read from their beginning, and all others are skipped.
    updates.seek({partition: end for partition, end in ends.items() if partition not in trainer_partitions})

    unread_partitions = {partition for partition in trainer_partitions if ends[partition] > starts[partition]}
    if unread_partitions:
        num_records = sum(ends[partition] - starts[partition] for partition in unread_partitions)
        logger.info("searching %d records of the updates topic for the last signed update", num_records)

    headers: dict[bytes, UpdateHeader] = {}
    while unread_partitions and not stopping.is_set():
        entries = updates.read(READ_S)
        if not entries and not updates.is_receiving:
            unread_partitions -= _find_deleted(updates, unread_partitions, ends)

        for entry in entries:
            if entry.offset + 1 >= ends.get(entry.partition, 0):
                unread_partitions.discard(entry.partition)

            header = read_signed(entry.value, UpdateHeader, chain, trainers)
            if header is None:
                continue

            highest_header = headers.get(header.trainer)
            is_higher = highest_header is None or (header.base_height, header.k) > (
                highest_header.base_height,
                highest_header.k,
            )
            if is_higher:
                headers[header.trainer] = header
    return headers


def _find_deleted(updates: Topic, partitions: set[int], ends: Mapping[int, int]) -> set[int]:
    """Return those of the partitions whose records up to ``ends`` have all been deleted meanwhile."""
    starts = updates.starts()
    deleted = {partition for partition in partitions & starts.keys() if starts[partition] >= ends[partition]}
    if deleted:
        logger.warning("the newest records in partitions %s of the updates topic were deleted", sorted(deleted))
    return deleted
