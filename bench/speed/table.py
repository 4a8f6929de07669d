"""The rows of the speed table. Each names our measurement, and the peer's if there is one."""

import statistics
from collections.abc import Mapping
from dataclasses import dataclass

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
class Comparison:
    """One row of the table: two times in seconds."""

    name: str
    ours: Source
    peer: Source | None


@dataclass(frozen=True)
class Row:
    """A comparison with its values. Values that were not measured are None.

    ``span`` is the smallest and the largest value of all passes: of the ratio, or of our own value without a peer.
    """

    comparison: Comparison
    ours: float | None
    peer: float | None
    ratio: float | None
    noisy: bool
    span: tuple[float, float] | None = None


def compare_rule(ours: str, peer: str, *other_keys: str) -> Comparison:
    """Return the comparison of an aggregation rule with the fastest of Flower's implementations."""
    keys = (f"{peer}_arrays_s", f"{peer}_messages_s", *other_keys)
    return Comparison(
        f"rule {ours} / Flower", Source("speed.aggregation", (f"{ours}_s",)), Source("peers.flower_aggregation", keys)
    )


ROUND = Source("speed.rounds", ("round_s",))
SIMULATION = Source("peers.flower_simulation", ("round_s",))
# Programs run in this order, so that the two sides of a ratio are measured one after the other.
COMPARISONS = (
    Comparison("round / Flower simulation", ROUND, SIMULATION),
    Comparison("round / Flower, 5 ms poll", ROUND, Source("peers.flower_simulation", ("round_fast_poll_s",))),
    Comparison("round of plain FedAvg / Flower simulation", Source("speed.rounds", ("fedavg_round_s",)), SIMULATION),
    Comparison(
        "1,000 virtual trainers / Flower simulation",
        Source("speed.simulation", ("round_s",)),
        Source("peers.flower_training", ("round_s",)),
    ),
    Comparison(
        "a Flower app, flobc run / flwr run",
        Source("peers.flower_run", ("flobc_s",)),
        Source("peers.flower_run", ("flwr_s",)),
    ),
    Comparison(
        "services' round / Flower deployment",
        Source("speed.services", ("auto_round_s",)),
        Source("peers.flower_deployment", ("round_s",)),
    ),
    Comparison("start of flobc run, CPU time", Source("speed.start", ("start_cpu_s",)), None),
    compare_rule("weighted_mean", "fedavg", "fedavg_legacy_s"),
    compare_rule("krum", "krum"),
    compare_rule("median", "median"),
    compare_rule("trimmed_mean", "trimmed_mean"),
)


def build_row(comparison: Comparison, reports: dict[str, Report]) -> Row:
    """Return the values of a comparison. Values that are missing in ``reports`` are None in the row."""
    ours, ours_noisy = read_value(comparison.ours, reports)
    if comparison.peer is None:
        return Row(comparison, ours, None, None, ours_noisy)
    peer, peer_noisy = read_value(comparison.peer, reports)
    ratio = ours / peer if ours is not None and peer else None
    return Row(comparison, ours, peer, ratio, ours_noisy or peer_noisy)


def build_row_of_passes(comparison: Comparison, reports: dict[str, list[Report]]) -> Row:
    """Return the medians of all passes, and the span of the passes."""
    row = build_row(comparison, {bench: merge_reports(passes) for bench, passes in reports.items()})
    single = [
        build_row(comparison, {bench: passes[turn] for bench, passes in reports.items() if turn < len(passes)})
        for turn in range(max(map(len, reports.values()), default=0))
    ]
    ratios = [each.ours if comparison.peer is None else each.ratio for each in single]
    known = [value for value in ratios if value is not None]
    span = (min(known), max(known)) if known else None

    # The best key can differ between passes, and the median of any one key would then understate that side.
    ours = compute_median([each.ours for each in single])
    peer = compute_median([each.peer for each in single])
    ratio = ours / peer if ours is not None and peer else None
    return Row(comparison, ours, peer, ratio, row.noisy, span)


def compute_median(values: list[float | None]) -> float | None:
    """Return the median of the values that were measured, or None."""
    known = [value for value in values if value is not None]
    return statistics.median(known) if known else None


def read_value(source: Source, reports: dict[str, Report]) -> tuple[float | None, bool]:
    """Return the best value among the source's keys, and whether that measurement was noisy."""
    report = reports.get(source.bench, {})
    known = [key for key in source.keys if key in report]
    if not known:
        return None, False

    key = min(known, key=lambda name: report[name])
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
