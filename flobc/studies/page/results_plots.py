"""Draw the forest plot and the calibration plots of a results page, as SVG that also prints in grey.

A verifier draws them again and compares the bytes (RESULTS-13), so no plotting library and no font may influence them.
All lengths are in points, from the top left corner.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from html import escape

from flobc.report.axis_ticks import list_ticks
from flobc.studies.results.figures import LARGEST
from flobc.studies.results.pooling import Interval
from flobc.studies.results.summary import CHANCE, Line, PerformanceSummary, Stratum, show_interval
from flobc.studies.results.tables import capitalise, count_measured, list_points

MOST_PANELS = 12
"""This many calibration plots fill a printed page."""
_BLUE = "#1f4e79"
_GREY = "#5c6570"
_WIDTH = 516
"""The width of a journal's page, 182 mm."""
_FONT_SIZE = 8.5
_CHARACTER_WIDTH = 5.5
"""The mean width of a number's characters in a wide font, which a reader's browser may substitute."""
_TICK_LENGTH = 3
_ROW_HEIGHT = 16
_AXIS_SPACE = 36
"""The room below an axis, for its numbers and its title."""
_INDENT = 8
_COUNT_COLUMN_ENDS = (150, 192)
"""Where the forest plot's columns of counts end."""
_FOREST_AXIS_START = 208
"""Where its axis begins. It ends before the longest estimate."""
_PANEL_SIZE = 172
_PANEL_MARGINS = (46, 20)
"""The room to the left of a calibration plot and above it."""
_PANEL_SIDE = 116
_LONGEST_LABEL = 22
_PLAIN_NUMBER_RANGE = (0.02, 10_000)
"""Outside this range, the numbers of an axis would run into its title. They then get a common factor."""
_SUPERSCRIPTS = str.maketrans("-0123456789", "⁻⁰¹²³⁴⁵⁶⁷⁸⁹")
_AXIS_TITLES = {
    "binary": ("Predicted risk", "Observed proportion"),
    "classes": ("Probability of the answer", "Proportion correct"),
    "survival": ("Expected events per patient", "Observed events per patient"),
}


def draw_plots(summary: PerformanceSummary) -> dict[str, bytes]:
    """Return the plots that the statistics allow, by name. Some site must have measured the model."""
    plots = {"forest": _Forest(summary).draw()}
    lines = [line for stratum in summary.strata for line in stratum.sites if list_points(line)]
    if lines:
        plots["calibration"] = _draw_calibration(summary, lines[:MOST_PANELS])
    return plots


def _shorten(text: str, longest: int, kept_end: int = 0) -> str:
    text = "".join(filter(str.isprintable, text))
    return text if len(text) <= longest else f"{text[: longest - kept_end - 1]}…{text[len(text) - kept_end :]}"


def _shorten_name(line: Line) -> str:
    """Keep both ends, because the names of sites often begin in the same way."""
    return _shorten(line.name, _LONGEST_LABEL, _LONGEST_LABEL // 2)


def _get_ends(interval: Interval) -> tuple[float, float]:
    low, high = interval.ends or (interval.value, interval.value)
    return max(low, -LARGEST), min(high, LARGEST)


def _find_limits(values: Sequence[float]) -> tuple[float, float]:
    """Return a range with a margin of 5 %, which has a width even if all values are equal."""
    margin = max(0.05 * (max(values) - min(values)), 1e-3 * abs(max(values)), 1 / LARGEST)
    return min(values) - margin, max(values) + margin


@dataclass(frozen=True)
class _Scale:
    """Maps the values between two limits to the positions between two ends."""

    limits: tuple[float, float]
    ends: tuple[float, float]

    def __call__(self, value: float) -> float:
        low, high = self.limits
        start, end = self.ends
        return start + (value - low) / (high - low) * (end - start)

    @property
    def middle(self) -> float:
        return sum(self.ends) / 2

    @property
    def exponent(self) -> int:
        """The power of ten that the labels leave out."""
        largest = max(map(abs, self.limits))
        return (
            0 if _PLAIN_NUMBER_RANGE[0] <= largest < _PLAIN_NUMBER_RANGE[1] else 3 * math.floor(math.log10(largest) / 3)
        )

    def add_factor(self, title: str) -> str:
        power = str(self.exponent).translate(_SUPERSCRIPTS)
        return f"{title} (\N{MULTIPLICATION SIGN} 10{power})" if self.exponent else title

    def list_ticks(self) -> list[tuple[float, str]]:
        """Return the position and the label of each tick."""
        low, high = self.limits
        ticks = [tick for tick in list_ticks(low, high, steps=5) if low <= tick <= high]
        return [(self(tick), f"{tick / 10**self.exponent:g}") for tick in ticks]


class _Drawing:
    """Collects the elements of an SVG image."""

    def __init__(self) -> None:
        self._elements: list[str] = []

    def add(self, tag: str, text: str = "", **attributes: float | str) -> None:
        # Rounding hides the last digits of a float, which differ between machines.
        shown = {name: each if isinstance(each, str) else f"{round(each, 1):g}" for name, each in attributes.items()}
        pairs = " ".join(f'{name.replace("_", "-")}="{value}"' for name, value in shown.items())
        self._elements.append(f"<{tag} {pairs}>{escape(text)}</{tag}>" if text else f"<{tag} {pairs}/>")

    def write(self, x: float, y: float, text: str, anchor: str = "start", **style: str) -> None:
        """Write a line of text whose middle is at the height ``y``."""
        self.add("text", text, x=x, y=y + _FONT_SIZE / 3, text_anchor=anchor, **style)

    def connect(self, xs: Sequence[float], ys: Sequence[float], stroke: str = "black", **style: str) -> None:
        self.add("line", x1=xs[0], y1=ys[0], x2=xs[1], y2=ys[1], stroke=stroke, **style)

    def add_reference(self, xs: Sequence[float], ys: Sequence[float]) -> None:
        self.connect(xs, ys, _GREY, stroke_dasharray="3 2")

    def add_x_axis(self, scale: _Scale, y: float, title: str) -> None:
        self.connect(scale.ends, (y, y))

        ticks = scale.list_ticks()
        label_width = _CHARACTER_WIDTH * max(len(label) for _, label in ticks)
        # Every tick is drawn, but a label only where it does not overlap the previous one.
        last_label_x = -math.inf
        for x, label in ticks:
            self.connect((x, x), (y, y + _TICK_LENGTH))
            if round(x - last_label_x, 1) >= label_width:
                self.write(x, y + _TICK_LENGTH + _FONT_SIZE, label, "middle")
                last_label_x = x

        self.write(scale.middle, y + _AXIS_SPACE - _FONT_SIZE, scale.add_factor(title), "middle")

    def add_y_axis(self, scale: _Scale, x: float, title: str) -> None:
        self.connect((x, x), scale.ends)
        for y, label in scale.list_ticks():
            self.connect((x - _TICK_LENGTH, x), (y, y))
            self.write(x - 2 * _TICK_LENGTH, y, label, "end")
        if title:  # the rotation exchanges the two coordinates
            self.write(-scale.middle, x - _AXIS_SPACE, scale.add_factor(title), "middle", transform="rotate(-90)")

    def encode(self, height: float) -> bytes:
        start = (
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{_WIDTH}pt" height="{height:g}pt" '
            f'viewBox="0 0 {_WIDTH} {height:g}" font-family="Helvetica, Arial, sans-serif" font-size="{_FONT_SIZE}" '
            'stroke-width="0.7">'
        )
        return "\n".join([start, '<rect width="100%" height="100%" fill="white"/>', *self._elements, "</svg>"]).encode()


class _Forest:
    """Draws rows from the top down."""

    def __init__(self, summary: PerformanceSummary) -> None:
        self._summary = summary
        self._drawing = _Drawing()
        self._y = _ROW_HEIGHT / 2
        self._max_patients = max(each.patients for each in summary.measured)
        self._chance = CHANCE.get(summary.main)

        lines = [line for stratum in summary.strata for line in stratum.lines]
        estimates = [site_estimate for line in lines if (site_estimate := line.estimate(summary.main))]
        values = [end for each in estimates for end in _get_ends(each)]
        limits = _find_limits(values if self._chance is None else [self._chance, *values])
        longest_text = min(max((len(show_interval(each)) for each in estimates), default=0), 2 * _LONGEST_LABEL)
        self._scale = _Scale(limits, (_FOREST_AXIS_START, _WIDTH - _INDENT - _CHARACTER_WIDTH * longest_text))

    def draw(self) -> bytes:
        """Return the forest plot as SVG: a heading, a row for each site and each pooled estimate, and the axis."""
        title = _shorten(capitalise(self._summary.get_title(self._summary.main)), 2 * _LONGEST_LABEL)
        self._drawing.write(0, self._y, "Site", font_weight="bold")
        self._write_numbers(list(count_measured(self._summary, Line("", ()))), f"{title} (95 % CI)", "bold")

        for stratum in self._summary.strata:
            self._add_stratum(stratum)

        bottom = self._y + _ROW_HEIGHT * 3 / 4
        if self._chance is not None:
            self._drawing.add_reference([self._scale(self._chance)] * 2, (_ROW_HEIGHT, bottom))
        self._drawing.add_x_axis(self._scale, bottom, title)
        return self._drawing.encode(bottom + _AXIS_SPACE)

    def _write_numbers(self, counts: Sequence[str], estimate: str, weight: str) -> None:
        for right, text in zip(_COUNT_COLUMN_ENDS, counts, strict=False):
            self._drawing.write(right, self._y, text, "end", font_weight=weight)
        self._drawing.write(_WIDTH - 2, self._y, estimate, "end", font_weight=weight)

    def _add_stratum(self, stratum: Stratum) -> None:
        self._y += _ROW_HEIGHT * 5 / 4
        self._drawing.write(0, self._y, stratum.title, font_style="italic")
        for line in stratum.lines:
            self._y += _ROW_HEIGHT
            self._add_line(line, is_counted=bool(stratum.clause))
        if fit := stratum.pooled.fit_random_effects(self._summary.main):
            self._y += _ROW_HEIGHT
            self._drawing.write(_INDENT, self._y, f"Heterogeneity: I² = {100 * fit.i_squared:.0f} %", fill=_GREY)

    def _add_line(self, line: Line, *, is_counted: bool) -> None:
        """Draw one row: a diamond for a pooled estimate, a square for a site's, or the reason why there is none.

        The square is filled if the site ``is_counted`` in a pooled estimate.
        """
        drawing = self._drawing
        y = self._y
        font_weight = "bold" if line.is_pooled else "normal"
        drawing.write(_INDENT, y, _shorten_name(line), font_weight=font_weight)

        estimate = line.estimate(self._summary.main)
        if estimate is None:
            drawing.write(_WIDTH - 2, y, _shorten(line.gap, 3 * _LONGEST_LABEL), "end", fill=_GREY, font_style="italic")
            return
        self._write_numbers(list(count_measured(self._summary, line).values()), show_interval(estimate), font_weight)

        low, high = map(self._scale, _get_ends(estimate))
        x = self._scale(estimate.value)
        if line.is_pooled:
            corners = ((low, y), (x, y - _ROW_HEIGHT / 3), (high, y), (x, y + _ROW_HEIGHT / 3))
            drawing.add("polygon", points=" ".join(f"{a:.1f},{b:.1f}" for a, b in corners), stroke="black")
            return

        # The area shows the site's weight.
        side = max(2.5, _ROW_HEIGHT / 2 * math.sqrt(line.patients / self._max_patients))
        drawing.connect((low, high), (y, y), _BLUE, stroke_width="1")
        fill = _BLUE if is_counted else "white"
        drawing.add("rect", x=x - side / 2, y=y - side / 2, width=side, height=side, stroke=_BLUE, fill=fill)


def _draw_calibration(summary: PerformanceSummary, lines: Sequence[Line]) -> bytes:
    """Return an SVG with one calibration plot for each site in ``lines``: observed against predicted outcomes."""
    num_columns = 2 if len(lines) == 4 else min(3, len(lines))  # four panels make a square
    points_by_site = [list_points(line) for line in lines]

    # All panels and both axes share one range.
    values = []
    for site_points in points_by_site:
        for _, predicted, observed in site_points:
            values += [predicted, *_get_ends(observed)]
    limits = _find_limits(values if summary.kind == "number" else [0, *values])
    x_title, y_title = _AXIS_TITLES.get(summary.kind, ("Mean prediction", "Mean outcome"))

    drawing = _Drawing()
    for index, (line, site_points) in enumerate(zip(lines, points_by_site, strict=True)):
        row, column = divmod(index, num_columns)
        left = (_WIDTH - num_columns * _PANEL_SIZE) / 2 + column * _PANEL_SIZE + _PANEL_MARGINS[0]
        top = row * _PANEL_SIZE + _PANEL_MARGINS[1]
        x_scale = _Scale(limits, (left, left + _PANEL_SIDE))
        y_scale = _Scale(limits, (top + _PANEL_SIDE, top))

        drawing.write(x_scale.middle, top - _FONT_SIZE, _shorten_name(line), "middle", font_weight="bold")
        drawing.add_x_axis(x_scale, top + _PANEL_SIDE, x_title)
        drawing.add_y_axis(y_scale, left, "" if column else y_title)
        drawing.add_reference(x_scale.ends, y_scale.ends)

        for _, predicted, observed in site_points:
            drawing.connect([x_scale(predicted)] * 2, [y_scale(end) for end in _get_ends(observed)], _BLUE)
            drawing.add("circle", cx=x_scale(predicted), cy=y_scale(observed.value), r=2, fill=_BLUE)
    return drawing.encode(math.ceil(len(lines) / num_columns) * _PANEL_SIZE)
