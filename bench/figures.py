"""The figures that ``make bench`` reports.

A figure is one row of the table. It names our measurement, and the peer's measurement if there is one.
"""

from __future__ import annotations

import statistics
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

# If the median is more than this many times the fastest repeat, it is marked as noisy: other programs were running.
NOISE_LIMIT = 1.5

Report = dict[str, float]
STAGE = ": "
"""In a report, the key ``TOTAL: NAME`` is one stage of the time with the key ``TOTAL``."""


@dataclass(frozen=True)
class Source:
    """A benchmark program, and one or more keys of its output. If there are several keys, the best value counts."""

    bench: str
    keys: tuple[str, ...]


@dataclass(frozen=True)
class Figure:
    """One row of the table."""

    name: str
    ours: Source
    peer: Source | None
    unit: str
    better: Literal["lower", "higher"]
    is_main: bool = False
    """Whether the figure is in the main table, which compares whole rounds and commands."""

    @property
    def compares_checkouts(self) -> bool:
        """Whether the peer is another checkout of FLoBC."""
        return self.peer is not None and self.peer.keys[0].startswith("other_")


@dataclass(frozen=True)
class Row:
    """A figure with its values. Values that were not measured are None.

    ``span`` is the smallest and the largest value of all passes: of the ratio, or of our own value without a peer.
    """

    figure: Figure
    ours: float | None
    peer: float | None
    ratio: float | None
    noisy: bool
    span: tuple[float, float] | None = None


def numerics(*keys: str) -> Source:
    return Source("bench_numerics", keys)


def memory(key: str) -> Source:
    return Source("bench_memory", (key,))


def flower(rule: str) -> Source:
    return Source("flower_aggregation", (f"{rule}_arrays_s", f"{rule}_messages_s"))


FLOWER_FEDAVG = Source("flower_aggregation", (*flower("fedavg").keys, "fedavg_legacy_s"))
ROUND = Source("bench_round", ("round_s",))
FEDAVG_ROUND = Source("bench_round", ("fedavg_round_s",))
VERIFY = Source("bench_verify", ("verify_s",))
SERVICES = Source("bench_services", ("auto_round_s",))
SERVICES_CPU = Source("bench_services", ("auto_round_cpu_s",))
SIMULATION = Source("flower_simulation", ("round_s",))


def main_figure(name: str, ours: Source, peer: Source | None, unit: str = "s") -> Figure:
    return Figure(name, ours, peer, unit, "lower", is_main=True)


def within(bench: str, ours: str, peer: str) -> tuple[Source, Source]:
    """Return the sources of a figure whose two sides one program measures."""
    return Source(bench, (ours,)), Source(bench, (peer,))


# Programs run in the order of their figures, so that the two sides of a ratio are measured one after the other.
FIGURES = (
    main_figure("memory, 25.6 M parameters, 10 trainers", memory("25m_10_copies"), None, "copies"),
    main_figure("memory, 124 M parameters, 4 trainers", memory("124m_4_gb"), None, "GB"),
    main_figure("memory, 124 M parameters, 10 trainers", memory("124m_10_gb"), None, "GB"),
    main_figure("round / Flower simulation", ROUND, SIMULATION),
    main_figure("round of plain FedAvg / Flower simulation", FEDAVG_ROUND, SIMULATION),
    main_figure("services' round / Flower deployment", SERVICES, Source("flower_deployment", ("round_s",))),
    main_figure("a Flower app, flobc run / flwr run", *within("flower_run", "flobc_s", "flwr_s")),
    main_figure(
        "a Flower app, flobc run / Flower deployment, at most",
        *within("flower_run_deployed", "flobc_s", "deployed_s"),
    ),
    main_figure(
        "update of GPT-2, LoRA / whole model", *within("bench_fine_tuning", "lora_bytes", "whole_bytes"), "bytes"
    ),
    main_figure("start of flobc run, CPU time", Source("bench_start", ("start_cpu_s",)), None),
    main_figure("verify --full / other checkout", *within("bench_verify", "verify_s", "other_s")),
    Figure("weighted mean / numpy w @ X", numerics("weighted_mean_s"), numerics("numpy_wX_s"), "s", "lower"),
    Figure("weighted mean / Flower FedAvg", numerics("weighted_mean_s"), FLOWER_FEDAVG, "s", "lower"),
    Figure("krum / numpy A @ A.T", numerics("krum_s"), numerics("numpy_gram_s"), "s", "lower"),
    Figure("krum / Flower Krum", numerics("krum_s"), flower("krum"), "s", "lower"),
    Figure("median / Flower FedMedian", numerics("median_s"), flower("median"), "s", "lower"),
    Figure(
        "trimmed mean / Flower FedTrimmedAvg",
        numerics("trimmed_mean_s"),
        flower("trimmed_mean"),
        "s",
        "lower",
    ),
    Figure("int16 encode and hash", numerics("int16_encode_hash_gb_s"), None, "GB/s", "higher"),
    Figure("extra memory of a rule / input", numerics("extra_memory_ratio"), None, "x", "lower"),
    Figure("verify --full, 1,000 blocks", VERIFY, None, "s", "lower"),
    Figure("round / Flower, 5 ms poll", ROUND, Source("flower_simulation", ("round_fast_poll_s",)), "s", "lower"),
    Figure(
        "services' round, encrypted / open updates",
        SERVICES,
        Source("bench_services", ("auto-open_round_s",)),
        "s",
        "lower",
    ),
    Figure(
        "services' CPU time, encrypted / open updates",
        SERVICES_CPU,
        Source("bench_services", ("auto-open_round_cpu_s",)),
        "s",
        "lower",
    ),
    Figure(
        "1,000 virtual trainers, 1 validator / Flower simulation",
        Source("bench_simulation", ("single_round_s",)),
        Source("flower_training", ("round_s",)),
        "s",
        "lower",
    ),
    Figure(
        "1,000 virtual trainers, 4 validators / Flower simulation",
        Source("bench_simulation", ("round_s",)),
        Source("flower_training", ("round_s",)),
        "s",
        "lower",
    ),
)


def build_row(figure: Figure, reports: dict[str, Report]) -> Row:
    """Return the values of a figure. Values that are missing in ``reports`` are None in the row."""
    ours, ours_noisy = read_value(figure.ours, reports, figure.better)
    if figure.peer is None:
        return Row(figure, ours, None, None, ours_noisy)
    peer, peer_noisy = read_value(figure.peer, reports, figure.better)
    ratio = ours / peer if ours is not None and peer else None
    return Row(figure, ours, peer, ratio, ours_noisy or peer_noisy)


def build_row_of_passes(figure: Figure, reports: dict[str, list[Report]]) -> Row:
    """Return the medians of all passes, and the span of the passes."""
    row = build_row(figure, {bench: merge_reports(passes) for bench, passes in reports.items()})
    single = [
        build_row(figure, {bench: passes[turn] for bench, passes in reports.items() if turn < len(passes)})
        for turn in range(max(map(len, reports.values()), default=0))
    ]
    ratios = [each.ours if figure.peer is None else each.ratio for each in single]
    known = [value for value in ratios if value is not None]
    # The best key can differ between passes, and the median of any one key would then understate that side.
    ours = compute_median([each.ours for each in single])
    peer = compute_median([each.peer for each in single])
    ratio = ours / peer if ours is not None and peer else None
    return Row(figure, ours, peer, ratio, row.noisy, (min(known), max(known)) if known else None)


def compute_median(values: list[float | None]) -> float | None:
    """Return the median of the values that were measured, or None."""
    known = [value for value in values if value is not None]
    return statistics.median(known) if known else None


def read_value(source: Source, reports: dict[str, Report], better: str) -> tuple[float | None, bool]:
    """Return the best value among the source's keys, and whether that measurement was noisy."""
    report = reports.get(source.bench, {})
    known = [key for key in source.keys if key in report]
    if not known:
        return None, False
    key = (min if better == "lower" else max)(known, key=lambda name: report[name])
    fastest = report.get(f"{key}_min")
    return report[key], fastest is not None and report[key] > NOISE_LIMIT * fastest


def merge_reports(passes: list[Report]) -> Report:
    """Merge the reports of several passes. Take the smallest of ``_min`` values, and the median of all others."""
    merged: Report = {}
    for key in dict.fromkeys(key for report in passes for key in report):
        values = sorted(report[key] for report in passes if key in report)
        merged[key] = values[0] if key.endswith("_min") else statistics.median(values)
        # If a program reports no minimum, use the fastest pass.
        if key.endswith("_s") and len(values) > 1:
            merged.setdefault(f"{key}_min", values[0])
    return merged


def name_stages(total: str, stages: Mapping[str, float]) -> Report:
    """Return the seconds of these stages as part of a report. ``total`` is the key of the time that they explain."""
    return {f"{total}{STAGE}{name}": seconds for name, seconds in stages.items()}


def list_stages(report: Report) -> dict[str, dict[str, float]]:
    """Return the seconds of each stage, by the key of the time that the stages explain."""
    stages: dict[str, dict[str, float]] = {}
    for key, seconds in report.items():
        total, is_stage, name = key.partition(STAGE)
        if is_stage:
            stages.setdefault(total, {})[name] = seconds
    return stages


def format_stages(bench: str, report: Report) -> str:
    """Return a table for each time that has stages, with the share of the time that they explain."""
    lines = []
    for total, stages in list_stages(report).items():
        share = sum(stages.values()) / report[total]
        lines += ["", f"{bench}, {total}: these stages explain {share:.0%} of {report[total] * 1e3:.0f} ms"]
        lines += [f"{seconds * 1e3:10.1f} ms  {name}" for name, seconds in stages.items()]
    return "".join(f"{line}\n" for line in lines)
