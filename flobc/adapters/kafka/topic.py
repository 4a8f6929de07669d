"""A topic in Kafka. Readers keep their positions themselves, without a consumer group.

The library gives up an answer that is not complete within its timeout, and then requests the same records again. On a
slow link it would do so forever. So if bytes arrive for a whole timeout but no records do, the reader opens a consumer
that requests less at a time and waits twice as long. Timeouts stay short on fast links, where they are needed to notice
a broker that hangs.
"""

import contextlib
import logging
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import replace
from typing import Any, Self

from kafka import KafkaConsumer, TopicPartition  # type: ignore[import-untyped]
from kafka.errors import KafkaConnectionError, LogTruncationError, OffsetOutOfRangeError, RequestTimedOutError  # type: ignore[import-untyped]

from flobc.adapters.kafka.admin import delete_records, refuse_other_prefix
from flobc.adapters.kafka.connection import (
    MAX_RECORD_BYTES,
    KafkaSettings,
    find_partition,
    open_client,
    to_ms,
    translating_errors,
)
from flobc.adapters.kafka.download_progress import DownloadProgress
from flobc.adapters.kafka.patches import (
    empty_foreign_batches,
    follow_new_leaders,
    get_topic_id,
    read_traces,
    write_traces,
)
from flobc.adapters.kafka.producer import RecordWriter
from flobc.errors import DataError, FlobcError, LogLostError, TransientError
from flobc.ports.telemetry import SILENCE, Meter
from flobc.ports.topics import Entry, is_same_topic, require_entry

_FETCH_BYTES = 16 * MAX_RECORD_BYTES
"""Size of an answer. A reader gets one per round trip. One partition may fill it, because an update uses only one."""
_SLOW_FETCH_BYTES = MAX_RECORD_BYTES // 2
"""Size of an answer on a slow link. A broker sends one batch of records even if the batch is larger."""
_MAX_TIMEOUT_FACTOR = 32
"""Largest factor for a reader's timeout. With the defaults, the largest batch then needs 4 kB/s."""
_SLOW_LINK_RECHECK_S = 600.0
"""After this time a reader halves its extended timeout, to find out whether the link has become faster."""
_MISSING_TOPIC_DELAY_S = 1.0
_CLOSE_MS = 1_000
_ACKNOWLEDGED_S = 5.0
"""How long the end of a ``with`` block waits for records that are still on their way."""
_PAUSE_S = 5.0
"""After a pause of this length between two reads, check whether the topic was deleted and created again."""
_SILENCE_S = 1.0
"""If nothing arrives for this long, check whether Kafka is reachable."""

logger = logging.getLogger(__name__)


class KafkaTopic:
    """Reads and appends records of an existing Kafka topic. Implements the port ``flobc.ports.topics.Topic``.

    Reading starts at the oldest record, unless ``seek`` is called. The connection for reading is opened at once. The
    connection for writing is opened at the first ``append``. Callbacks of a future run in a thread of Kafka's client
    and must not block.

    Args:
        settings: How to connect, and the prefix of the topic's name.
        name: The topic's name without the prefix.
        meter: Where to record the metrics ``flobc_kafka_*``.
        label: The topic's name in those metrics.
        is_lossy: Whether this topic may lose and repeat records. If so, deleted records are skipped, and a topic that
            was created again is read from its start. If not, both are errors, because a complete log must not miss any
            record. Only a lossy topic is written without waiting for each batch.

    Raises:
        TransientError: If Kafka does not answer, or the topic does not exist yet.
        UsageError: If access is refused, or the topic exists only under another prefix.
    """

    def __init__(
        self, settings: KafkaSettings, name: str, meter: Meter = SILENCE, label: str = "", *, is_lossy: bool = False
    ) -> None:
        self._meter = meter
        self._label = label
        for what in ("publish", "read"):  # start at 0, because Prometheus's increase() misses the first sample
            meter.add(f"flobc_kafka_{what}_errors_total", 0, topic=label)
        meter.add("flobc_kafka_throttled_seconds_total", 0, topic=label)

        self._name = name
        self._topic = settings.get_topic(name)
        self._report_throttle = settings.on_throttle
        self._paused_until_s = 0.0
        self._settings = replace(settings, on_throttle=self._on_reader_throttle)
        self._is_lossy = is_lossy

        self._timeout_factor = 1  # above 1 on a slow link
        self._opened_s = time.monotonic()
        self._download = DownloadProgress()
        self._consumer = _open_consumer(self._settings, self._download)
        try:
            self._partitions = self._list_partitions()
        except BaseException:
            self._consumer.close()
            raise
        self.topic_id = get_topic_id(self._consumer, self._topic)
        self._consumer.assign(self._partitions)

        now_s = time.monotonic()
        self._last_contact_s = now_s  # the last sign that Kafka is reachable
        self._polled_s = now_s
        self._counted_s = now_s  # the last count of the partitions
        self._waiting_since_s: float | None = None  # since when unread records exist, but do not arrive
        self._has_replaced_consumer = False
        self._is_receiving = False
        self._newest_ms = 0

        self._next_offsets: dict[int, int] = {}
        self.seek({})  # to the oldest record of every partition

        self._writer = RecordWriter(replace(settings, on_throttle=self._on_throttle), self._topic, may_repeat=is_lossy)

    def _on_throttle(self, pause_s: float) -> None:
        self._meter.add("flobc_kafka_throttled_seconds_total", pause_s, topic=self._label)
        if self._report_throttle is not None:
            self._report_throttle(pause_s)

    def _on_reader_throttle(self, pause_s: float) -> None:
        self._paused_until_s = max(self._paused_until_s, time.monotonic()) + pause_s
        self._on_throttle(pause_s)

    @property
    def partitions(self) -> int:
        """The topic's number of partitions."""
        return len(self._partitions)

    @property
    def is_receiving(self) -> bool:
        """Whether records were on their way when the last ``read`` returned none."""
        return self._is_receiving

    def find_partition(self, key: bytes) -> int:
        """Return the partition that belongs to ``key``."""
        return find_partition(key, self.partitions)

    def append(self, key: bytes, value: bytes, traces: Sequence[str] = ()) -> Future[None]:
        """Append a record to the partition of ``key``. ``traces`` become headers of the record."""
        require_entry(key, value, MAX_RECORD_BYTES)

        start_s = time.monotonic()
        try:
            future = self._writer.append(self.find_partition(key), key, value, write_traces(traces))
        except FlobcError:
            self._meter.add("flobc_kafka_publish_errors_total", topic=self._label)
            raise

        future.add_done_callback(lambda done: self._on_answer(done, start_s, len(key) + len(value)))
        return future

    def _on_answer(self, future: Future[None], start_s: float, size_bytes: int) -> None:
        if future.exception() is not None:
            self._meter.add("flobc_kafka_publish_errors_total", topic=self._label)
            return
        self._meter.observe("flobc_kafka_publish_seconds", time.monotonic() - start_s, topic=self._label)
        self._meter.add("flobc_kafka_sent_bytes_total", size_bytes, topic=self._label)

    def read(self, timeout_s: float) -> list[Entry]:
        """Return the next records, or none after ``timeout_s``.

        Raises:
            TransientError: If Kafka is unreachable. This takes at most a few request timeouts more than ``timeout_s``.
            LogLostError: If the topic is not lossy, and Kafka has deleted it or its next records.
            FlobcError: If records cannot arrive in this process, which must then be restarted.
        """
        try:
            entries = self._read(timeout_s)
        except TransientError:
            self._meter.add("flobc_kafka_read_errors_total", topic=self._label)
            raise

        lag_records, age_s = self.measure_lag()
        self._meter.set("flobc_kafka_lag_records", lag_records, topic=self._label)
        self._meter.set("flobc_kafka_lag_seconds", age_s, topic=self._label)
        if entries:
            size_bytes = sum(len(entry.value) for entry in entries)
            self._meter.add("flobc_kafka_received_records_total", len(entries), topic=self._label)
            self._meter.add("flobc_kafka_received_bytes_total", size_bytes, topic=self._label)
        return entries

    def _read(self, timeout_s: float) -> list[Entry]:
        """Poll the consumer once, and return its records. If there are none, check whether Kafka still answers."""
        # After a while with an extended timeout, try half of it, because the link may have become faster.
        if (
            self._timeout_factor > 1
            and not self._is_receiving
            and time.monotonic() - self._opened_s > _SLOW_LINK_RECHECK_S
        ):
            self._reopen(self._timeout_factor // 2)

        begun_s = time.monotonic()
        with translating_errors(self._settings, f"read {self._topic}"):
            self._follow_partitions()
            records_by_partition = self._poll(timeout_s)
        self._download.on_poll(begun_s, has_records=bool(records_by_partition))
        self._is_receiving = self._download.is_receiving

        if not self._check_topic_id():
            return []
        if not records_by_partition:
            self._check_silence()
            return []

        self._note_sign_of_life()
        self._has_replaced_consumer = False
        self._newest_ms = max(records[-1].timestamp for records in records_by_partition.values())

        entries = []
        for partition, records in records_by_partition.items():
            self._next_offsets[partition.partition] = records[-1].offset + 1
            for record in records:
                value = record.value or b""  # a record without a value is not ours; the caller rejects it as empty
                entries.append(Entry(partition.partition, record.offset, value, read_traces(record.headers)))
        return entries

    def _check_silence(self) -> None:
        """Find out why a poll returned nothing, and open another consumer if this one is stuck.

        The library does not tell an empty topic from an unreachable Kafka, so after a long silence this asks Kafka.

        Raises:
            TransientError: If Kafka does not answer.
            LogLostError: If the topic was deleted, unless it is one that may lose records.
            FlobcError: If a second consumer is stuck too.
        """
        if self._is_receiving:
            self._note_sign_of_life()
            self._adapt_to_link()
        elif time.monotonic() < self._paused_until_s:  # a quota explains the silence
            self._note_sign_of_life()
        elif time.monotonic() - self._last_contact_s > _SILENCE_S:
            try:
                self._probe_for_unread_records()
            except TransientError:
                # A deleted topic fails in the same way as one that has no leader for a moment. Retrying would not bring
                # it back, so check that the topic still exists.
                if not self._is_lossy:
                    self.require_unchanged()
                raise

    def _note_sign_of_life(self) -> None:
        self._last_contact_s = time.monotonic()
        self._waiting_since_s = None

    def _follow_partitions(self) -> None:
        """Also read the partitions that an operator has added, because a writer that starts later uses them.

        A complete log keeps its one partition, because its records need one order.
        """
        if not self._is_lossy or time.monotonic() - self._counted_s < _PAUSE_S:
            return

        self._counted_s = time.monotonic()
        num_partitions = len(self._consumer.partitions_for_topic(self._topic))
        if num_partitions > self.partitions:
            self._partitions = [TopicPartition(self._topic, number) for number in range(num_partitions)]
            self._consumer.assign(self._partitions)
            self.seek(self._next_offsets)

    def _poll(self, timeout_s: float) -> dict[TopicPartition, list[Any]]:
        """Return the consumer's next records by partition. The result is empty if Kafka has deleted them."""
        if time.monotonic() - self._polled_s > _PAUSE_S:
            self._update_metadata()

        try:
            records_by_partition: dict[TopicPartition, list[Any]] = self._consumer.poll(to_ms(timeout_s))
        except (OffsetOutOfRangeError, LogTruncationError) as error:
            if self._check_topic_id():
                self._skip_deleted_records(error)
            return {}
        finally:
            self._polled_s = time.monotonic()
        return records_by_partition

    def _skip_deleted_records(self, error: OffsetOutOfRangeError | LogTruncationError) -> None:
        """Continue at the oldest record of each partition that the error names. Only a lossy topic may do that."""
        partitions = error.divergent_offsets if isinstance(error, LogTruncationError) else error.args[0]
        if not self._is_lossy:
            number = next(iter(partitions)).partition
            raise LogLostError(
                f"Kafka at {self._settings.address} no longer has the next records of {self._topic} "
                f"(partition {number}, offset {self._next_offsets.get(number, 0)})."
            ) from error

        logger.info("Kafka deleted unread records of %s; continuing at the oldest one.", self._topic)
        for partition in partitions:
            self._consumer.seek_to_beginning(partition)
            self._next_offsets.pop(partition.partition, None)

    def _update_metadata(self) -> None:
        """Ask for the topic's leaders and its id, because the topic may have been created again."""
        try:
            self._consumer.topics()
        except RequestTimedOutError, KafkaConnectionError:
            # The library asks a random broker of those that it knew last. It may choose one that hangs many times, and
            # never returns to the configured addresses if all are gone.
            self._reopen(self._timeout_factor)

    def _check_topic_id(self) -> bool:
        """Compare the topic's current id with the known one, and adopt a new id. Return whether the id is unchanged.

        A new id means that the topic was deleted and created again. A lossy topic is then read from its first record.

        Raises:
            LogLostError: If the topic was replaced although it must be complete.
        """
        topic_id = get_topic_id(self._consumer, self._topic)
        if not topic_id or topic_id == self.topic_id:
            return True

        if self.topic_id:
            if not self._is_lossy:
                raise self._build_loss()
            logger.warning("The topic %s was deleted and made again; reading it from its first record.", self._topic)
            self._partitions = self._list_partitions()  # it may have fewer now
            self._consumer.assign(self._partitions)
            self.seek({})
        self.topic_id = topic_id
        return False

    def require_unchanged(self) -> None:
        """Check that this is still the topic that was opened.

        Raises:
            LogLostError: If it was deleted, even if another one has its name now.
            TransientError: If Kafka does not answer.
        """
        with translating_errors(self._settings, f"find {self._topic}"):
            names = self._consumer.topics()  # also updates the topic's id
        if self._topic not in names or not is_same_topic(self.topic_id, get_topic_id(self._consumer, self._topic)):
            raise self._build_loss()

    def _build_loss(self) -> LogLostError:
        return LogLostError(
            f"The topic {self._topic} at {self._settings.address} was deleted since this node opened it."
        )

    def _adapt_to_link(self) -> None:
        """If an answer has been arriving for a whole timeout, continue with smaller answers and twice the timeout.

        Raises:
            FlobcError: If even the longest timeout is too short.
        """
        timeout_s = self._timeout_factor * self._settings.request_timeout_s
        if self._download.duration_s < timeout_s:
            return
        if self._timeout_factor >= _MAX_TIMEOUT_FACTOR:
            raise FlobcError(
                f"For {timeout_s:.0f} s, bytes of {self._topic} have arrived from Kafka at {self._settings.address}, "
                "but no complete record; check the speed of the link, and restart the process."
            )

        logger.warning(
            "The link from Kafka is slow; reading %s in smaller parts, with %.0f s for each.",
            self._topic,
            2 * timeout_s,
        )
        self._reopen(2 * self._timeout_factor)

    def _reopen(self, timeout_factor: int) -> None:
        """Continue with a new consumer, whose timeout is ``timeout_factor`` times the usual one."""
        old_consumer = self._consumer
        download = DownloadProgress()
        self._consumer = _open_consumer(self._settings, download, timeout_factor)
        self._download = download
        self._timeout_factor = timeout_factor
        self._opened_s = time.monotonic()
        self._last_contact_s = self._opened_s

        self._consumer.assign(self._partitions)
        self.seek(self._next_offsets)

        with contextlib.suppress(Exception):  # it may be broken, and is no longer needed
            old_consumer.close(autocommit=False, timeout_ms=_CLOSE_MS)

    def _probe_for_unread_records(self) -> None:
        """Ask Kafka whether there are unread records, and replace a consumer that does not receive them.

        The consumer is replaced when such records have waited for two request timeouts.

        Raises:
            FlobcError: If a second consumer receives nothing either. Some faults of the library affect the whole
                process, so it must end and be restarted.
            TransientError: If Kafka does not answer.
        """
        unread_ends = {number: end for number, end in self.ends().items() if end > self._next_offsets.get(number, 0)}
        starts = self.starts() if unread_ends else {}
        if all(end <= starts[number] for number, end in unread_ends.items()):  # no unread record exists any more
            self._waiting_since_s = None
            self._has_replaced_consumer = False
            return

        if self._waiting_since_s is None:
            self._waiting_since_s = time.monotonic()
        if time.monotonic() - self._waiting_since_s < 2 * self._settings.request_timeout_s:
            return

        if self._has_replaced_consumer:
            raise FlobcError(
                f"This process cannot read {self._topic} from Kafka at {self._settings.address} any more. Two "
                "consumers in a row received none of the waiting records; restart the process."
            )
        logger.warning("The waiting records of %s do not arrive; opening another consumer.", self._topic)
        self._has_replaced_consumer = True
        self._waiting_since_s = None
        self._reopen(self._timeout_factor)

    def measure_lag(self) -> tuple[int, float]:
        """Return the number of records that wait to be read, and the age in seconds of the last record that was read.

        This sends no request. The number comes from Kafka's latest answers, which contain the end of each partition.
        The age is 0 if no record waits. The age compares the clocks of two machines, so it may be wrong by some
        seconds.
        """
        num_unread = 0
        for partition in self._partitions:
            end = self._consumer.highwater(partition)
            if end is not None:
                num_unread += max(0, end - self._next_offsets.get(partition.partition, 0))

        if not num_unread or not self._newest_ms:
            return num_unread, 0.0
        return num_unread, max(0.0, time.time() - self._newest_ms / 1000)

    def seek(self, positions: Mapping[int, int]) -> None:
        """Continue reading at these offsets (see ``Topic.seek``).

        Raises:
            DataError: If a partition does not exist, or an offset is negative.
        """
        for number, offset in positions.items():
            if not 0 <= number < self.partitions or offset < 0:
                raise DataError(
                    f"Cannot read {self._topic} from offset {offset} of partition {number}. The topic has "
                    f"{self.partitions} partitions, and offsets start at 0. Use positions that were taken "
                    "in this topic."
                )

        self._next_offsets = dict(positions)
        for partition in self._partitions:
            if partition.partition in positions:
                self._consumer.seek(partition, positions[partition.partition])
            else:
                self._consumer.seek_to_beginning(partition)

    def ends(self) -> dict[int, int]:
        """Return the offset after the last record, by partition.

        Raises:
            TransientError: If Kafka does not answer, or a partition has no leader.
            UsageError: If access is refused.
        """
        ends = self._ask_for_offsets(self._consumer.end_offsets, f"read the end of {self._topic}")
        self._last_contact_s = time.monotonic()
        return ends

    def starts(self) -> dict[int, int]:
        """Return the offset of the oldest available record, by partition. It fails like ``ends``."""
        return self._ask_for_offsets(self._consumer.beginning_offsets, f"read the beginning of {self._topic}")

    def _ask_for_offsets(self, ask: Callable[..., Mapping[TopicPartition, int]], what: str) -> dict[int, int]:
        try:
            with translating_errors(self._settings, what):
                offsets = ask(self._partitions, to_ms(self._settings.request_timeout_s))
        except KeyError as error:  # the library's answer if only some partitions have a leader
            raise TransientError(
                f"Cannot {what} now: a partition has no leader, because a Kafka broker at {self._settings.address} "
                "is away; trying again.",
                _MISSING_TOPIC_DELAY_S,
            ) from error
        return {partition.partition: offset for partition, offset in offsets.items()}

    def forget(self, positions: Mapping[int, int]) -> None:
        """Delete all records before these offsets. Kafka frees the space when a whole segment is deleted."""
        delete_records(self._settings, self._name, positions)

    def close(self, timeout_s: float) -> None:
        """Wait until appended records are acknowledged, then close all connections."""
        self._writer.close(timeout_s)
        self._consumer.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close(_ACKNOWLEDGED_S)

    def _list_partitions(self) -> list[TopicPartition]:
        with translating_errors(self._settings, f"find {self._topic}"):
            partitions: set[int] | None = self._consumer.partitions_for_topic(self._topic)
            if not partitions:
                refuse_other_prefix(self._settings, self._name, self._consumer.topics())

        if not partitions:
            raise TransientError(
                f"Kafka at {self._settings.address} has no topic {self._topic} yet. The first validator creates it "
                "when it starts; trying again.",
                _MISSING_TOPIC_DELAY_S,
            )
        return [TopicPartition(self._topic, number) for number in range(len(partitions))]


def read_newest(settings: KafkaSettings, name: str, count: int) -> list[tuple[float, bytes]]:
    """Return the last records of a topic with one partition, oldest first.

    Args:
        settings: How to connect, and the prefix of the topic's name.
        name: The topic's name without the prefix.
        count: The most records to go back.

    Returns:
        For each record, the time at which the broker appended it, in seconds since 1970, and its value.

    Raises:
        TransientError: If Kafka does not answer.
    """
    name = settings.get_topic(name)
    partition = TopicPartition(name, 0)
    timeout_ms = to_ms(settings.request_timeout_s)

    with (
        contextlib.closing(_open_consumer(settings, DownloadProgress())) as consumer,
        translating_errors(settings, f"read {name}"),
    ):
        consumer.assign([partition])
        end = consumer.end_offsets([partition], timeout_ms)[partition]
        position = max(end - count, consumer.beginning_offsets([partition], timeout_ms)[partition])
        consumer.seek(partition, position)

        newest_records: list[tuple[float, bytes]] = []
        while position < end:
            records = consumer.poll(timeout_ms).get(partition)
            if not records:
                raise TransientError(f"The newest records of {name} do not arrive.", _MISSING_TOPIC_DELAY_S)
            newest_records += [(record.timestamp / 1000, record.value or b"") for record in records]
            position = records[-1].offset + 1
        return newest_records


def _open_consumer(settings: KafkaSettings, download: DownloadProgress, timeout_factor: int = 1) -> KafkaConsumer:
    """Return a consumer without a group, whose received bytes ``download`` counts.

    ``timeout_factor`` multiplies its timeout. A factor above 1 is for a slow link, and also makes the answers smaller.
    """
    consumer = open_client(
        KafkaConsumer,
        replace(settings, request_timeout_s=timeout_factor * settings.request_timeout_s),
        selector=lambda: download.selector,
        group_id=None,
        enable_auto_commit=False,
        auto_offset_reset="none",
        fetch_max_wait_ms=to_ms(settings.fetch_wait_s),
        fetch_max_bytes=_FETCH_BYTES if timeout_factor == 1 else _SLOW_FETCH_BYTES,
        max_partition_fetch_bytes=_FETCH_BYTES,
        metrics_enabled=False,
    )
    empty_foreign_batches(consumer)
    follow_new_leaders(consumer)
    return consumer
