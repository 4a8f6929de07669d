"""Measures how full each store is, and predicts how many days are left until it is full.

Theory of operation: every 15 s, each service measures the disk of its own data. A ledger also measures Redis and
Kafka's volumes. The last 30 days of these measurements are in a small file beside the data, so a restart loses nothing,
and ``flobc status`` and ``flobc doctor`` can read them.

The prediction needs no growth rate: **a store is full after the time in which it last grew by as much as is free now.**
So nothing is predicted before the store has grown that much. A store that deletes old data grows only until it has
reached its bound; if its limit is at least twice this bound, it never looks as if it would fill up.
"""

import contextlib
import itertools
import logging
import os
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pydantic import TypeAdapter, ValidationError

from flobc.adapters.filesystem.atomic_files import read_regular, write_atomically
from flobc.errors import DataError, FlobcError
from flobc.ports.stores import Usage
from flobc.ports.telemetry import Meter

if TYPE_CHECKING:  # flobc status reads the records without the extra services
    from flobc.runtime.event_loop import EventLoop

FILE_NAME = "capacity"
"""Name of the file in a service's data directory that keeps its measurements."""
MEASURE_MS = 15_000
"""As often as Prometheus usually scrapes. Updates of a large model fill a gigabyte in less than a minute."""
DAY_S = 86_400
HORIZON_DAYS = 30
"""How far measurements reach back, and so predictions ahead."""
SOON_DAYS = 7
"""With fewer days left, a store needs attention. The alert ``StoreFillsSoon`` uses the same limit."""
_SPACING = 0.25
"""Largest gap between two kept measurements, as a share of their age. Old measurements need no finer resolution."""
_MAX_BYTES = 1 << 20

logger = logging.getLogger(__name__)
Sample = tuple[float, int]
"""Time of a measurement in seconds since 1970, and the used bytes."""


@dataclass(frozen=True)
class UsageRecord:
    """Everything known about one store: its newest usage, and earlier measurements, the newest last."""

    usage: Usage
    samples: tuple[Sample, ...] = ()

    def take(self, usage: Usage) -> UsageRecord:
        """Return the record with a measurement of the present moment."""
        return UsageRecord(usage, add_sample(self.samples, (time.time(), usage.used_bytes)))

    @property
    def days_left(self) -> float | None:
        """Days until the store is full, 0 if it is, or None (see ``compute_days_left``)."""
        if self.usage.is_full:
            return 0.0
        return compute_days_left(self.samples, self.usage.free_bytes) if self.usage.limit_bytes else None


_FILE = TypeAdapter(dict[str, UsageRecord])


def compute_days_left(samples: Sequence[Sample], free_bytes: int) -> float | None:
    """Return in how many days a store is full at its present rate, or None if nothing indicates that it fills up.

    This is the time in which the store last grew by ``free_bytes``. Growth that happened at once, such as a copied
    file, is not a rate and does not count.
    """
    if not samples:
        return None

    now_s, used_now = samples[-1]
    for since_s, used_before in reversed(samples[:-1]):
        growth = used_now - used_before
        if growth < free_bytes:
            continue

        # The growth is steady if between a quarter and three quarters of it had happened after half the time.
        middle_s = (now_s + since_s) / 2
        _, used_halfway = min(samples, key=lambda sample: abs(sample[0] - middle_s))
        is_steady = abs(2 * (used_halfway - used_before) - growth) <= growth / 2
        if is_steady:
            return (now_s - since_s) / DAY_S * free_bytes / growth
    return None


def add_sample(samples: Sequence[Sample], sample: Sample) -> tuple[Sample, ...]:
    """Return the samples with a new one at the end, and without those that are too old or too close to others."""
    now_s, _ = sample
    oldest_s = now_s - HORIZON_DAYS * DAY_S
    recent_samples = [(at_s, used_bytes) for at_s, used_bytes in samples if oldest_s <= at_s < now_s]

    # A sample stays if the gap between its neighbours would be too large for its age.
    kept_samples = recent_samples[:1]
    for (at_s, used_bytes), (next_s, _) in itertools.pairwise([*recent_samples[1:], sample]):
        previous_s, _ = kept_samples[-1]
        if next_s - previous_s > _SPACING * (now_s - at_s):
            kept_samples.append((at_s, used_bytes))
    return (*kept_samples, sample)


def measure_disk(directory: Path) -> Usage:
    """Return the usage of the disk that holds a directory.

    Raises:
        OSError: If the directory does not exist.
    """
    statistics = os.statvfs(directory)
    used_bytes = (statistics.f_blocks - statistics.f_bfree) * statistics.f_frsize
    return Usage("disk", used_bytes, used_bytes + statistics.f_bavail * statistics.f_frsize)


def measure_redis(info: dict[str, Any]) -> Usage:
    """Return the usage of Redis's memory from its answer to INFO."""
    return Usage("redis", int(info.get("used_memory", 0)), int(info.get("maxmemory", 0)))


class DiskUsageMonitor:
    """The records of a service's stores, in metrics and in a file. Its methods run on one worker at a time."""

    def __init__(self, meter: Meter, directory: Path) -> None:
        self._meter = meter
        self._directory = directory
        self._records = load_records(directory)
        self._full: set[str] = set()
        for record in self._records.values():
            self._set_metrics(record)  # a full store may not answer after a restart, and its alert must not end then

    def note(self, usages: Iterable[Usage]) -> None:
        """Add measurements of the present moment."""
        for usage in usages:
            record = self._records.get(usage.store, UsageRecord(usage)).take(usage)
            self._records[usage.store] = record
            self._set_metrics(record)
            self._log_change(usage)

    def watch(self, loop: EventLoop, *measures: Callable[[], Iterable[Usage]]) -> None:
        """Measure the disk of the data directory, and other stores, every ``MEASURE_MS`` on a worker."""

        def measure_all() -> None:
            for measure in (lambda: [measure_disk(self._directory)], *measures):
                try:
                    self.note(measure())
                except (FlobcError, OSError) as error:
                    logger.debug("Cannot measure a store: %s", error)
            self.save()

        loop.repeat(measure_all, MEASURE_MS)

    def save(self) -> None:
        """Write all records to the file."""
        with contextlib.suppress(OSError):  # the disk may be the store that is full
            write_atomically(self._directory / FILE_NAME, [_FILE.dump_json(self._records)], fsync=False)

    def _set_metrics(self, record: UsageRecord) -> None:
        usage = record.usage
        days_left = record.days_left
        self._meter.set("flobc_store_used_bytes", usage.used_bytes, store=usage.store)
        self._meter.set("flobc_store_limit_bytes", usage.limit_bytes, store=usage.store)
        self._meter.set("flobc_store_days_left", HORIZON_DAYS if days_left is None else days_left, store=usage.store)

    def _log_change(self, usage: Usage) -> None:
        """Log when a store becomes full, and when it has room again."""
        was_full = usage.store in self._full
        if usage.is_full and not was_full:
            self._full.add(usage.store)
            logger.error(
                "The store %s is full: %s used. What has to be written there waits until it has more room.",
                usage.store,
                show_usage(usage),
            )
        elif was_full and not usage.is_full:
            self._full.remove(usage.store)
            logger.info("The store %s has room again: %s used.", usage.store, show_usage(usage))


def load_records(directory: Path) -> dict[str, UsageRecord]:
    """Return what a service last measured, by store. A missing or damaged file counts as empty."""
    try:
        data = read_regular(directory / FILE_NAME, _MAX_BYTES)
        return {} if data is None else _FILE.validate_json(data)
    except (DataError, OSError, ValidationError) as error:
        logger.debug("Cannot read earlier measurements: %s", error)
        return {}


def find_records(root: Path) -> dict[str, UsageRecord]:
    """Return the newest record of each store that any service of a local system has measured."""
    records: dict[str, UsageRecord] = {}
    for directory in sorted((root / "nodes").glob("*")):
        for store, record in load_records(directory).items():
            if not record.samples:
                continue
            if store not in records or records[store].samples[-1] < record.samples[-1]:
                records[store] = record
    return records


_GIB = 1 << 30
_MIB = 1 << 20


def show_usage(usage: Usage) -> str:
    """Return used and limit as text, for example ``12.3 of 250.0 GiB``."""
    largest = max(usage.used_bytes, usage.limit_bytes)
    size, unit = (_GIB, "GiB") if largest >= _GIB else (_MIB, "MiB")
    limit = f" of {usage.limit_bytes / size:.1f}" if usage.limit_bytes else ""
    return f"{usage.used_bytes / size:.1f}{limit} {unit}"


def show_record(record: UsageRecord) -> str:
    """Return a store's usage and its days left as text."""
    days_left = record.days_left
    if not record.usage.limit_bytes:
        forecast = "no limit"
    elif days_left is None:
        forecast = "does not fill up soon"
    elif days_left == 0:
        forecast = "is full"
    else:
        forecast = f"full in {days_left:.1f} days at this rate"
    return f"{show_usage(record.usage)} used, {forecast}"
