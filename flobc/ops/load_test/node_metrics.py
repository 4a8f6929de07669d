"""Uses the metrics ports of nodes to read how long they compute."""

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from functools import partial

from flobc.adapters.prometheus.scraping import read_metric
from flobc.errors import TransientError
from flobc.ops.local.system import Say
from flobc.ports.scaler import ScaledRole

OpenMetrics = Callable[[ScaledRole, int], AbstractContextManager[Sequence[str]]]
"""Yields the metrics addresses of the first processes of a role, at most this many; none if one of them is unknown."""
BusyReadings = list[tuple[float, float]]
"""For each process, the time of the reading and its busy seconds so far."""
_READERS = 8
"""Processes that are read at once. Through the Kubernetes API, each request opens a tunnel and mostly waits."""


def read_busy(addresses: Sequence[str], say: Say) -> BusyReadings:
    """Return how long each process has computed so far, with the time of the reading.

    If any process does not answer, say so and return no readings, because that process might be the busiest.
    """

    def read(address: str) -> tuple[float, float]:
        busy_s = read_metric(address, "flobc_busy_seconds_total")
        return time.monotonic(), busy_s

    try:
        with ThreadPoolExecutor(_READERS) as threads:
            return list(threads.map(read, addresses))
    except TransientError as error:
        say(f"The time spent computing is not measured. {error}")
        return []


def read_min_interval(trainers: Sequence[str]) -> float | None:
    """Return the longest of the trainers' minimum intervals between rounds in seconds, or None if it is unknown."""
    try:
        with ThreadPoolExecutor(_READERS) as threads:
            return max(threads.map(partial(read_metric, name="flobc_min_interval_seconds"), trainers), default=None)
    except TransientError:
        return None


def compute_busy_share(before: BusyReadings, after: BusyReadings) -> float | None:
    """Return the share of the time in which the busiest process computed; None without readings or after a reset."""
    if not before or not after:
        return None
    shares = [
        (busy_s - earlier_s) / (stop_s - start_s)
        for (start_s, earlier_s), (stop_s, busy_s) in zip(before, after, strict=True)
    ]
    # The counter advances only with a service's events, so it can be slightly ahead of the time between two readings.
    return None if min(shares) < 0 else min(1.0, max(shares))
