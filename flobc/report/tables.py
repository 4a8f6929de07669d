"""Functions for all reports: means with confidence intervals, tables, and a description of the machine."""

from __future__ import annotations

import csv
import io
import math
import os
import platform
import statistics
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path
from typing import Any

from flobc.adapters.filesystem.atomic_files import read_regular
from flobc.version import __version__

_MAX_BYTES = 1 << 20
_MISSING = "not installed"
_PACKAGES = ("numpy", "numba", "torch")
_PACKAGES_OF_TASKS = ("scikit-learn", "transformers", "jax", "tensorflow", "flwr")
_CPU_INFO = Path("/proc/cpuinfo")
"""On Linux, this file contains the name of the processor's model. Python and psutil cannot report it."""


def build_table(titles: Sequence[str], rows: Iterable[Sequence[str]]) -> list[str]:
    """Return the lines of a Markdown table."""
    lines = (titles, ["---"] * len(titles), *rows)
    return [f"| {' | '.join(cell.replace('|', chr(92) + '|') for cell in cells)} |" for cells in lines]


def build_csv(titles: Sequence[str], rows: Iterable[Mapping[str, Any]]) -> str:
    """Return the text of a CSV file. Missing values become empty cells."""
    text = io.StringIO()
    writer = csv.DictWriter(text, titles, lineterminator="\n", restval="")
    writer.writeheader()
    writer.writerows(rows)
    return text.getvalue()


def describe_machine() -> str:
    """Return a description of this machine: processor, number of cores, system, and versions of what computes."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 0
    installed = {name: find_version(name) for name in _PACKAGES + _PACKAGES_OF_TASKS}
    versions = ", ".join(
        f"{name} {installed[name]}" for name in installed if name in _PACKAGES or installed[name] != _MISSING
    )
    return (
        f"{find_processor()}, {cores} cores, {platform.system()} {platform.machine()}, "
        f"Python {platform.python_version()}, {versions}, FLoBC {__version__}"
    )


def find_processor() -> str:
    """Return the processor's name. On Linux it includes family and model, because results can differ between them."""
    text = (read_regular(_CPU_INFO, _MAX_BYTES) or b"").decode(errors="replace") if _CPU_INFO.exists() else ""
    fields: dict[str, str] = {}
    for line in text.splitlines():
        name, _, value = line.partition(":")
        fields.setdefault(name.strip(), value.strip())
    if "model name" not in fields:
        return platform.processor() or platform.machine()
    family = (
        f" (family {fields['cpu family']}, model {fields['model']})" if {"cpu family", "model"} <= set(fields) else ""
    )
    return fields["model name"] + family


def find_version(package: str) -> str:
    """Return an installed package's version, or "not installed"."""
    try:
        return metadata.version(package)
    except metadata.PackageNotFoundError:
        return _MISSING


CONFIDENCE = 0.95

Range = tuple[float, float]
UNBOUNDED: Range = (-math.inf, math.inf)
NOT_NEGATIVE: Range = (0.0, math.inf)
PERCENT: Range = (0.0, 100.0)


@dataclass(frozen=True)
class Estimate:
    """A mean with the ends of its 95 % confidence interval. ``low`` and ``high`` are None for a single value."""

    mean: float
    low: float | None
    high: float | None

    def __str__(self) -> str:
        if self.low is None or self.high is None:
            return f"{self.mean:.3g}"
        above = self.high - self.mean
        below = self.mean - self.low
        if math.isclose(above, below, rel_tol=1e-6, abs_tol=1e-12):
            return f"{self.mean:.3g} ± {above:.2g}"
        return f"{self.mean:.3g} ({self.low:.3g} to {self.high:.3g})"


def get_interval(estimate: Estimate) -> Range | None:
    """Return the ends of the interval, or None if there is none."""
    return None if estimate.low is None or estimate.high is None else (estimate.low, estimate.high)


INTERVALS = (
    "Intervals are 95 % confidence intervals of the mean (Student's t): `5 ± 1`, or `97 (95 to 98)` if they are not "
    "symmetric. They contain only possible values: intervals of shares are computed on the logit scale, and intervals "
    "of other numbers end at 0."
)
"""Explains the notation of estimates, for the text of a report."""


def estimate_mean(values: Sequence[float], possible: Range = UNBOUNDED) -> Estimate:
    """Estimate the mean of independent values from the range ``possible``.

    The interval stays within this range. If the range has two ends, the interval is computed on the logit scale, so it
    is shorter towards the nearer end. If the range has one end, the interval is cut off there.

    **Source**: Korn and Graubard 1998, as ``svyciprop(method="logit")`` of the R package survey.
    """
    mean = statistics.fmean(values)
    (minimum, maximum) = possible
    if len(values) < 2:
        return Estimate(mean, None, None)
    from scipy import stats  # noqa: PLC0415 - the images of ledger and explorer use this module, but have no scipy

    quantile = float(stats.t.ppf((1 + CONFIDENCE) / 2, df=len(values) - 1))
    half = quantile * statistics.stdev(values) / math.sqrt(len(values))
    if not half or math.isinf(maximum - minimum):
        return Estimate(mean, max(minimum, mean - half), min(maximum, mean + half))
    share = (mean - minimum) / (maximum - minimum)
    if not 0 < share < 1:  # only by rounding, because the values differ
        return Estimate(mean, max(minimum, mean - half), min(maximum, mean + half))
    logit = math.log(share / (1 - share))
    width = half / (maximum - minimum) / (share * (1 - share))
    low, high = (minimum + (maximum - minimum) * _invert_logit(logit + sign * width) for sign in (-1, 1))
    return Estimate(mean, low, high)


def _invert_logit(value: float) -> float:
    """Return the share with this logit. Both forms avoid numbers that are too large for a float."""
    return 1 / (1 + math.exp(-value)) if value >= 0 else 1 - 1 / (1 + math.exp(value))


def show_count(count: int, thing: str) -> str:
    """Return a number with its noun, such as ``1 trainer`` or ``2 trainers``."""
    return f"{count} {thing}" if count == 1 else f"{count} {thing}s"
