"""Draw the forest plot and the calibration plots of a results page, as SVG that also prints in grey.

All positions are fixed in inches, because a layout engine would double the time, and depend on the machine's fonts.
"""

from __future__ import annotations

import io
import math
import warnings
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import matplotlib as mpl
from matplotlib import style
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from flobc.results.figures import LARGEST
from flobc.results.pooling import Interval
from flobc.results.summary import CHANCE, Line, PerformanceSummary, Stratum, show_interval
from flobc.results.tables import capitalise, count_measured, list_points

LIBRARY = f"matplotlib {mpl.__version__}"
MOST_PANELS = 12
"""So many calibration plots fill a printed page."""
_BLUE = "#1f4e79"
_GREY = "#5c6570"
_STYLE = {
    "font.size": 8.5,
    "axes.linewidth": 0.6,
    "axes.spines.top": False,
    "axes.spines.right": False,
    "svg.hashsalt": "flobc",
    "svg.fonttype": "none",
    "text.parse_math": False,
}
_WIDTH = 7.2
"""The width of a journal's page, in inches like the next three."""
_ROW = 0.23
_AXIS = 0.5
_PANEL = 2.4
_COUNTS = (0.29, 0.37)
_PLOT = (0.4, 0.34)
"""As shares of the width: where the columns of counts end, and the start and width of the forest."""
_LONGEST_LABEL = 22
_AXES = {
    "binary": ("Predicted risk", "Observed proportion"),
    "classes": ("Probability of the answer", "Proportion correct"),
    "survival": ("Expected events per patient", "Observed events per patient"),
}


def draw_plots(summary: PerformanceSummary) -> dict[str, bytes]:
    """Return the plots that the figures allow, by name. Some site must have measured the model."""
    lines = [line for stratum in summary.strata for line in stratum.sites if list_points(line)]
    with _styled():
        plots = {"forest": _encode(_draw_forest(summary))}
        if lines:
            plots["calibration"] = _encode(_draw_calibration(summary, lines[:MOST_PANELS]))
    return plots


@contextmanager
def _styled() -> Iterator[None]:
    with style.context(["default", _STYLE]), warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Glyph|Matplotlib currently does not support")  # the browser draws the text
        yield


def _encode(figure: Figure) -> bytes:
    file = io.BytesIO()
    figure.savefig(file, format="svg", metadata=dict.fromkeys(("Date", "Creator", "Format", "Type")))
    return file.getvalue()


def _shorten(text: str, longest: int = _LONGEST_LABEL) -> str:
    text = "".join(filter(str.isprintable, text))
    return text if len(text) <= longest else f"{text[: longest // 2 - 1]}…{text[-longest // 2 :]}"


def _get_ends(interval: Interval) -> tuple[float, float]:
    low, high = interval.ends or (interval.value, interval.value)
    return max(low, -LARGEST), min(high, LARGEST)


def _find_limits(values: Sequence[float]) -> tuple[float, float]:
    """Return a range with a margin of 5 %, which has a width even if all values are equal."""
    margin = max(0.05 * (max(values) - min(values)), 1e-3 * abs(max(values)), 1 / LARGEST)
    return min(values) - margin, max(values) + margin


class _Forest:
    """Draws rows from the top down."""

    def __init__(self, summary: PerformanceSummary, axes: Axes) -> None:
        self._findings = summary
        self._axes = axes
        self._largest = max(each.patients for each in summary.measured)
        self.row = 0.0
        self.shown: list[float] = []

    def write(self, left: float, text: str, **options: Any) -> None:
        place = (left - _PLOT[0]) / _PLOT[1]
        self._axes.text(place, self.row + 0.2, text, transform=self._axes.get_yaxis_transform(), **options)

    def write_figures(self, counts: Sequence[str], estimate: str, weight: str) -> None:
        for right, text in (*zip(_COUNTS, counts, strict=False), (0.995, estimate)):
            self.write(right, text, ha="right", weight=weight)

    def add_stratum(self, stratum: Stratum) -> None:
        self.row += 1.3
        self.write(0, stratum.title, style="italic")
        for line in stratum.lines:
            self.row += 1
            self._add_line(line, is_counted=bool(stratum.clause))
        if fit := stratum.pooled.fit_random_effects(self._findings.main):
            self.row += 1
            self.write(0.015, f"Heterogeneity: I² = {100 * fit.i_squared:.0f} %", color=_GREY)

    def _add_line(self, line: Line, *, is_counted: bool) -> None:
        weight = "bold" if line.is_pooled else "normal"
        self.write(0.015, _shorten(line.name), weight=weight)
        if (found := line.estimate(self._findings.main)) is None:
            self.write(0.995, _shorten(line.gap, 3 * _LONGEST_LABEL), ha="right", color=_GREY, style="italic")
            return
        self.write_figures(list(count_measured(self._findings, line).values()), show_interval(found), weight)
        low, high = _get_ends(found)
        self.shown += [low, high]
        row = self.row
        if line.is_pooled:
            self._axes.fill([low, found.value, high, found.value], [row, row - 0.33, row, row + 0.33], color="black")
            return
        size = max(2.5, 8 * math.sqrt(line.patients / self._largest))
        self._axes.plot([low, high], [row, row], color=_BLUE, linewidth=1)
        self._axes.plot(found.value, row, "s", color=_BLUE, markersize=size, mfc=_BLUE if is_counted else "white")


def _draw_forest(summary: PerformanceSummary) -> Figure:
    figure = Figure()
    axes = figure.add_axes((0, 0, 1, 1), yticks=[])
    title = _shorten(capitalise(summary.get_title(summary.main)))
    forest = _Forest(summary, axes)
    forest.write(0, "Site", weight="bold")
    forest.write_figures(list(count_measured(summary, Line("", ()))), f"{title} (95 % CI)", "bold")
    for stratum in summary.strata:
        forest.add_stratum(stratum)
    bottom = forest.row + 0.8
    if (chance := CHANCE.get(summary.main)) is not None:
        axes.plot([chance, chance], [0.6, bottom], "--", color=_GREY, linewidth=0.7)
        forest.shown.append(chance)
    height = _ROW * (bottom + 0.6) + _AXIS
    figure.set_size_inches(_WIDTH, height)
    axes.set_position((_PLOT[0], _AXIS / height, _PLOT[1], 1 - _AXIS / height))
    axes.set(xlim=_find_limits(forest.shown), ylim=(bottom, -0.6), xlabel=title)
    axes.locator_params(axis="x", nbins=5)
    axes.spines["left"].set_visible(False)
    return figure


def _draw_calibration(summary: PerformanceSummary, lines: Sequence[Line]) -> Figure:
    columns = 2 if len(lines) == 4 else min(3, len(lines))
    rows = math.ceil(len(lines) / columns)
    figure = Figure((_WIDTH, rows * _PANEL))
    points = [list_points(line) for line in lines]
    values = [value for site in points for _, predicted, seen in site for value in (predicted, *_get_ends(seen))]
    limits = _find_limits(values if summary.kind == "number" else [0, *values])
    across, upwards = _AXES.get(summary.kind, ("Mean prediction", "Mean outcome"))
    for place, (line, site) in enumerate(zip(lines, points, strict=True)):
        row, column = divmod(place, columns)
        left = (_WIDTH - columns * _PANEL) / 2 + (column + 0.26) * _PANEL
        axes = figure.add_axes((left / _WIDTH, (rows - row - 0.8) / rows, 0.68 * _PANEL / _WIDTH, 0.68 / rows))
        _, predicted, seen = zip(*site, strict=True)
        lows, highs = zip(*map(_get_ends, seen), strict=True)
        axes.plot(limits, limits, "--", color=_GREY, linewidth=0.7)
        axes.vlines(predicted, lows, highs, color=_BLUE, linewidth=0.8)
        axes.plot(predicted, [each.value for each in seen], "o", color=_BLUE, markersize=3.5)
        axes.set(xlim=limits, ylim=limits, xlabel=across, ylabel="" if column else upwards)
        axes.set_title(_shorten(line.name), y=1, size="medium", weight="bold")
        axes.locator_params(nbins=5, steps=[1, 2, 2.5, 5, 10])
    return figure
