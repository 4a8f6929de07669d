"""Measure which share of a round's CPU time is spent on tracing.

The program counts the spans of a round, and multiplies their number by the measured cost of one span. This cost
includes writing the span to a file. Tracing also decodes records to find out to which update they belong. The time for
this is added. The services run as in ``bench_metrics``, and each writes its spans to a file.

The exit code is 1 if tracing takes more than 1 % of a round.
"""

from __future__ import annotations

import functools
import sys
import tempfile
import threading
import time
from collections import Counter
from pathlib import Path
from typing import Any

from bench import bench_metrics
from bench.bench_metrics import MAX_SHARE, Calls, measure_services, parse_options
from flobc.adapters.opentelemetry import SdkTracer, open_tracer
from flobc.runtime import tracing
from flobc.runtime.settings import ServiceSettings
from tests.support.spans import TRACE

REPEATS = 20_000
ROLES = ("trainer", "validator", "ledger")


class Spans:
    """Counts every span that is started, and adds up the seconds in which tracing decodes records."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self.looking_s = 0.0
        self._adding = threading.Lock()
        start = SdkTracer.start
        decode = tracing.decode_record

        def start_counted(tracer: SdkTracer, name: str, *arguments: Any, **attributes: Any) -> Any:
            self.counts[name] += 1
            return start(tracer, name, *arguments, **attributes)

        def decode_timed(value: bytes) -> Any:
            begun_s = time.thread_time()
            try:
                return decode(value)
            finally:
                with self._adding:
                    self.looking_s += time.thread_time() - begun_s

        SdkTracer.start = start_counted  # type: ignore[method-assign]
        tracing.decode_record = decode_timed


def measure_span(directory: Path) -> float:
    """Return the CPU seconds of a typical span: with a parent, attributes, and a line in a file."""
    tracer = open_tracer("flobc-validator", "here", directory / "spans.jsonl")
    start_s = time.process_time()
    for number in range(REPEATS):
        tracer.start("vote", TRACE, update="3f" * 32, score=number, fault="none").end()
        if number % 500 == 0:
            time.sleep(0.01)  # otherwise the queue overflows and drops spans, which costs less
    tracer.close()
    spent_s = time.process_time() - start_s
    written = len((directory / "spans.jsonl").read_text().splitlines())
    if written != REPEATS:
        sys.exit(f"Only {written} of {REPEATS} spans were written, so the cost of a span is unknown.")
    return spent_s / REPEATS


def trace_services(directory: Path) -> None:
    """Make ``start_services`` start its services with tracing."""
    numbers = iter(range(1_000_000))
    for role in ROLES:
        run = getattr(bench_metrics, f"run_{role}")

        def run_traced(settings: ServiceSettings, loop: Any, role: str = role, run: Any = run) -> None:
            told = settings.model_copy(update={"traces_file": directory / f"{role}-{next(numbers)}.jsonl"})
            tracing.traced(f"flobc-{role}", run)(told, loop)

        setattr(bench_metrics, f"run_{role}", functools.wraps(run)(run_traced))


def main() -> None:
    options = parse_options(__doc__)
    with tempfile.TemporaryDirectory() as directory:
        span_s = measure_span(Path(directory))
        spans = Spans()
        calls = Calls()
        trace_services(Path(directory) / "traces")
        cpu_s, before, after = measure_services(options, calls, lambda: (spans.counts.copy(), spans.looking_s))
    per_round = {name: count / options.rounds for name, count in (after[0] - before[0]).items()}
    looking_s = (after[1] - before[1]) / options.rounds
    for name, count in sorted(per_round.items()):
        print(f"{name:>16}: {count:6.1f} spans a round")
    spent_s = sum(per_round.values()) * span_s + looking_s
    print(f"one span {span_s * 1e6:.1f} us; looking into records {looking_s * 1e3:.2f} ms a round")
    print(f"tracing: {spent_s * 1e3:.2f} ms of {cpu_s * 1e3:.0f} ms CPU a round: {spent_s / cpu_s:.2%}")
    sys.exit(0 if spent_s <= MAX_SHARE * cpu_s else 1)


if __name__ == "__main__":
    main()
