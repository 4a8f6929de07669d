"""How full stores are, and when a prediction says that one fills up."""

import logging
import os
from collections.abc import Callable, Iterable
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flobc.adapters.prometheus import Metrics
from flobc.cli.commands.status import describe_stores, find_stores
from flobc.ports.stores import Usage
from flobc.ports.telemetry import SILENCE
from flobc.runtime import disk_usage as subject
from flobc.runtime.disk_usage import (
    DAY_S,
    HORIZON_DAYS,
    SOON_DAYS,
    DiskUsageMonitor,
    Sample,
    UsageRecord,
    add_sample,
    compute_days_left,
    find_records,
    load_records,
    measure_disk,
    measure_redis,
    show_record,
    show_usage,
)
from tests.support.chart import CHART
from tests.support.scraping import scrape

LIMIT = 1_000_000
HOUR_S = 3_600
CHAIN_DAYS = 60


def follow(get_used: Callable[[float], float], days: float, every_s: float = HOUR_S) -> Iterable[tuple[Sample, ...]]:
    """The samples after each measurement of a store that uses ``get_used(day)``."""
    samples: tuple[Sample, ...] = ()
    for number in range(int(days * DAY_S / every_s) + 1):
        now_s = number * every_s
        samples = add_sample(samples, (now_s, int(get_used(now_s / DAY_S))))
        yield samples


def predict(samples: tuple[Sample, ...]) -> float | None:
    return compute_days_left(samples, LIMIT - samples[-1][1])


@pytest.mark.parametrize("full_after_days", [1, 14, 50])
def test_steady_growth_is_predicted_from_half_of_the_limit_on(full_after_days: int) -> None:
    for samples in follow(lambda day: LIMIT * day / full_after_days, full_after_days * 0.99, full_after_days * 600):
        day, left = samples[-1][0] / DAY_S, predict(samples)
        if day < full_after_days * 0.49:
            assert left is None
        elif day > full_after_days * 0.55:
            assert left == pytest.approx(full_after_days - day, rel=0.02)


@given(bound=st.floats(0.01, 0.499), full_after_days=st.floats(0.01, 40), deletes=st.floats(0, 1))
def test_a_store_that_fills_to_half_its_limit_never_causes_an_alarm(
    bound: float, full_after_days: float, deletes: float
) -> None:
    """Its bound is reached within minutes or weeks, and then it deletes much at once or little by little."""

    def get_used(day: float) -> float:
        grown = bound * LIMIT * day / full_after_days
        if day < full_after_days:
            return grown
        return bound * LIMIT * (1 - deletes * (1 - day / full_after_days % 1))

    assert all(predict(samples) is None for samples in follow(get_used, CHAIN_DAYS, 4 * HOUR_S))


def test_a_store_that_begins_to_grow_fast_is_noticed_in_time() -> None:
    """Two quiet weeks say nothing about a leak that fills the store within a day."""
    *_, samples = follow(lambda day: LIMIT * (0.3 + max(0, day - 14) * 0.7), 14.6, 600)
    assert predict(samples) == pytest.approx(0.4, rel=0.05)


def test_a_copied_file_is_no_rate() -> None:
    *_, samples = follow(lambda day: LIMIT * (0.1 if day < 3 else 0.8), 5)
    assert predict(samples) is None


def test_a_store_without_growth_and_a_full_one() -> None:
    *_, samples = follow(lambda day: LIMIT * 0.99, 20)
    assert predict(samples) is None
    assert compute_days_left(samples[-1:], 1) is compute_days_left((), 1) is None
    assert UsageRecord(Usage("redis", 96, 100), samples).days_left == 0
    assert UsageRecord(Usage("redis", 96, 0), samples).days_left is None


def test_few_samples_describe_a_month() -> None:
    samples: tuple[Sample, ...] = ()
    for minute in range(40 * 24 * 60):
        samples = add_sample(samples, (minute * 60.0, minute))
    assert len(samples) < 120
    assert samples[-1][0] - samples[0][0] == pytest.approx(HORIZON_DAYS * DAY_S, rel=0.25)
    assert [times for times, _ in samples] == sorted({times for times, _ in samples})


def test_a_clock_that_is_set_back_leaves_no_sample_from_the_future() -> None:
    assert add_sample(((100.0, 1), (200.0, 2)), (150.0, 3)) == ((100.0, 1), (150.0, 3))


def test_what_was_measured_survives_a_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The alert of a full store stays, even if that store does not answer any more."""
    now = [1e9]
    monkeypatch.setattr(subject.time, "time", lambda: now[0])
    before = DiskUsageMonitor(SILENCE, tmp_path)
    for used in (0, 30, 60):
        before.note([Usage("redis", used, 100)])
        now[0] += DAY_S
    before.save()
    metrics = Metrics()
    after = DiskUsageMonitor(metrics, tmp_path)
    labels = (("store", "redis"),)
    assert scrape(metrics)["flobc_store_used_bytes", labels] == 60
    assert scrape(metrics)["flobc_store_limit_bytes", labels] == 100
    assert scrape(metrics)["flobc_store_days_left", labels] == pytest.approx(2 * 40 / 60)
    after.note([Usage("redis", 0, 100)])
    assert scrape(metrics)["flobc_store_days_left", labels] == HORIZON_DAYS


def test_a_store_is_logged_once_when_full_and_once_when_it_has_room(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    capacity = DiskUsageMonitor(SILENCE, tmp_path)
    with caplog.at_level(logging.INFO):
        for used in (50, 96, 97, 40, 41):
            capacity.note([Usage("kafka-1", used << 20, 100 << 20), Usage("redis", used, 0)])
    assert [record.getMessage() for record in caplog.records] == [
        "The store kafka-1 is full: 96.0 of 100.0 MiB used. What has to be written there waits until it has more room.",
        "The store kafka-1 has room again: 40.0 of 100.0 MiB used.",
    ]


@pytest.mark.parametrize("damage", [b"", b"{", b'{"disk": 3}', b"\xff"])
def test_a_damaged_file_costs_only_the_past(tmp_path: Path, damage: bytes) -> None:
    (tmp_path / subject.FILE_NAME).write_bytes(damage)
    assert load_records(tmp_path) == {}
    DiskUsageMonitor(SILENCE, tmp_path).save()


def test_the_newest_measurement_of_all_services_counts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for number, used in enumerate((30, 10, 20)):
        monkeypatch.setattr(subject.time, "time", lambda number=number: 1e9 - abs(number - 1))
        node = tmp_path / "nodes" / str(number)
        node.mkdir(parents=True)
        capacity = DiskUsageMonitor(SILENCE, node)
        capacity.note([Usage("redis", used, 100)])
        capacity.save()
    actual = find_records(tmp_path)
    assert actual["redis"].usage.used_bytes == 10


def test_the_disk_that_a_system_shares_with_its_kafka_has_one_size(tmp_path: Path) -> None:
    node = tmp_path / "nodes" / "ledger-0"
    node.mkdir(parents=True)
    monitor = DiskUsageMonitor(SILENCE, node)
    monitor.note([Usage("disk", 10, 100), Usage("kafka", 15, 105), Usage("redis", 1, 8)])
    monitor.save()

    def read_sizes():
        return {name: record.usage.limit_bytes for name, record in find_stores(tmp_path).items()}

    assert read_sizes() == {"disk": 100, "kafka": 105, "redis": 8}  # a Kafka elsewhere has its own disk
    (tmp_path / "kafka" / "data").mkdir(parents=True)
    assert read_sizes() == {"disk": 100, "kafka": 100, "redis": 8}


def test_a_disk_is_measured_as_df_does(tmp_path: Path) -> None:
    usage, actual = measure_disk(tmp_path), os.statvfs(tmp_path)
    assert usage.free_bytes == pytest.approx(actual.f_bavail * actual.f_frsize, rel=0.01)


def test_texts() -> None:
    assert show_usage(measure_redis({"used_memory": 3 << 20, "maxmemory": 0})) == "3.0 MiB"
    assert show_usage(Usage("disk", 3 << 30, 250 << 30)) == "3.0 of 250.0 GiB"
    assert show_record(UsageRecord(Usage("disk", 3 << 30, 250 << 30))) == "3.0 of 250.0 GiB used, does not fill up soon"
    growing = UsageRecord(Usage("disk", 60, 100), ((0, 0), (DAY_S, 30), (2 * DAY_S, 60)))
    assert show_record(growing).endswith("used, full in 1.3 days at this rate")
    assert show_record(UsageRecord(Usage("disk", 96, 100))).endswith("used, is full")
    assert show_record(UsageRecord(Usage("redis", 3 << 20, 0))) == "3.0 MiB used, no limit"


@pytest.mark.parametrize(("free", "limit", "is_full"), [(5, 100, True), (6, 100, False), (2 << 30, 1 << 40, False)])
def test_the_last_gibibytes_of_a_large_disk_are_room_enough(free: int, limit: int, is_full: bool) -> None:
    assert Usage("disk", limit - free, limit).is_full == is_full
    assert not Usage("redis", limit, 0).is_full


def test_the_status_has_the_numbers_of_each_store() -> None:
    records = {"redis": UsageRecord(Usage("redis", 10, 0)), "disk": UsageRecord(Usage("disk", 96, 100))}
    assert describe_stores(records) == {
        "stores": {
            "redis": {"used_bytes": 10, "limit_bytes": None, "days_left": None},
            "disk": {"used_bytes": 96, "limit_bytes": 100, "days_left": 0.0},
        }
    }
    assert describe_stores({}) == {}


def test_the_alert_and_the_doctor_warn_at_the_same_time() -> None:
    rules = (CHART / "files" / "rules" / "servers.yaml").read_text()
    assert f"(flobc:store_days_left:min > 0) < {SOON_DAYS}\n" in rules
