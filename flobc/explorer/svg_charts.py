"""Draw charts as inline SVG, with a description for screen readers. This module also loads the page templates."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from jinja2 import Environment, FileSystemLoader, StrictUndefined
from markupsafe import Markup

from flobc.chain.summary import BACKSTOPS, explain_outcome
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.joint_scoring import LOSS_UNIT_BITS, read_loss
from flobc.protocol.trust import WEIGHT_ONE
from flobc.report.axis_ticks import list_ticks
from flobc.text.formatting import show_size

WIDTH = 640
HEIGHT = 240
TALL_HEIGHT = 380
"""The height of the overview's curve, which stands beside a list of trainers."""
LEFT = 72
RIGHT = 12
TOP = 12
BOTTOM = 36
_NAMES_WIDTH = 150
_BAR_HEIGHT = 24
MIN_SPAN = 1e-3
"""Two values with a smaller relative difference are drawn as equal, because only rounding makes them differ."""

Point = tuple[float, float]


@dataclass(frozen=True)
class Series:
    """One line of a chart; ``points`` are (height, value) in ascending order of height."""

    name: str
    points: Sequence[Point]


def draw_chart(
    title: str,
    unit: str,
    series: Sequence[Series],
    *,
    from_zero: bool = False,
    height: int = HEIGHT,
    changes: Sequence[int] = (),
) -> Markup:
    """Return a chart over heights as SVG, or a sentence if there are no points.

    Args:
        title: The chart's caption.
        unit: What its values are measured in.
        series: Its lines. Those without points are left out.
        from_zero: Whether the axis of values includes 0.
        height: The chart's own height, in the units of ``WIDTH``.
        changes: The heights from which other validators have measured.
    """
    nonempty_series = [line for line in series if line.points]
    if not nonempty_series:
        return Markup('<p class="empty">There is nothing to draw yet.</p>')

    xs = [x for line in nonempty_series for x, _ in line.points]
    x_min, x_max = _widen_range(min(xs), max(xs))
    x_ticks = [x for x in list_ticks(x_min, x_max) if x_min <= x <= x_max and x == int(x)]

    ys = [y for line in nonempty_series for _, y in line.points]
    if from_zero:
        ys.append(0.0)
    y_ticks = list_ticks(*_widen_range(min(ys), max(ys)))
    y_min = y_ticks[0]
    y_max = y_ticks[-1]

    changes = [change for change in changes if x_min < change <= x_max]
    words = describe_chart(title, unit, nonempty_series)
    if changes:
        words += f" Other validators, with other data, measured from height {', '.join(map(str, changes))} on."

    svg = _CHART.render(
        title=title,
        unit=unit,
        HEIGHT=height,
        series=nonempty_series,
        changes=changes,
        words=words,
        x_ticks=x_ticks,
        y_ticks=y_ticks,
        across=lambda x: round(LEFT + (x - x_min) / (x_max - x_min) * (WIDTH - RIGHT - LEFT), 1),
        up=lambda y: round(height - BOTTOM - (y - y_min) / (y_max - y_min) * (height - BOTTOM - TOP), 1),
    )
    return Markup(svg)


@dataclass(frozen=True)
class Bar:
    """One bar of a chart, with the margin of its interval to each side."""

    name: str
    value: float
    margin: float


def draw_bars(title: str, unit: str, bars: Sequence[Bar]) -> Markup:
    """Return horizontal bars with error lines as SVG, or a sentence if there are none."""
    if not bars:
        return Markup('<p class="empty">There is nothing to draw yet.</p>')

    error_bar_ends = [0.0, *(bar.value + side * bar.margin for bar in bars for side in (-1, 1))]
    ticks = list_ticks(*_widen_range(min(error_bar_ends), max(error_bar_ends)))
    plot_width = WIDTH - 2 * RIGHT - _NAMES_WIDTH
    values_text = "; ".join(f"{bar.name} {bar.value:.4g}" for bar in bars)

    svg = _BARS.render(
        title=title,
        unit=unit,
        bars=bars,
        ticks=ticks,
        words=f"{title} in {unit}: {values_text}.",
        left=_NAMES_WIDTH,
        row=_BAR_HEIGHT,
        bottom=TOP + _BAR_HEIGHT * len(bars),
        across=lambda x: round(_NAMES_WIDTH + (x - ticks[0]) / (ticks[-1] - ticks[0]) * plot_width, 1),
    )
    return Markup(svg)


def describe_chart(title: str, unit: str, series: Sequence[Series]) -> str:
    """Return a description of a chart in words: the first and last value of each line, and its range."""
    clauses = []
    for line in series:
        first_height, first = line.points[0]
        last_height, last = line.points[-1]
        values = [value for _, value in line.points]
        clauses.append(
            f"{line.name} goes from {first:.4g} at height {first_height:g} to {last:.4g} at height "
            f"{last_height:g}, between {min(values):.4g} and {max(values):.4g}"
        )
    return f"{title} in {unit}: {'; '.join(clauses)}."


def _widen_range(low: float, high: float) -> tuple[float, float]:
    """Widen a range that is empty or tiny, because such a range cannot be drawn as an axis."""
    size = max(abs(low), abs(high))
    if high - low > max(size * MIN_SPAN, 1e-6):
        return low, high
    room = size * 0.1 if size > 1e-5 else 0.1
    return low - room, high + room


HERE = Path(__file__).parent
SHORT_DIGITS = 12
NOTHING = "-"


def build_environment() -> Environment:
    """Return the template environment with its filters."""
    environment = Environment(
        loader=FileSystemLoader(HERE / "templates"),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        auto_reload=False,
    )

    environment.filters |= {
        "short": lambda data: data.hex()[:SHORT_DIGITS],
        "hex": lambda data: data.hex(),
        "millionths": show_millionths,
        "weight": lambda value: show_percent(value / WEIGHT_ONE),
        "percent": show_percent,
        "size": show_size,
        "explanation": explain_outcome,
        "backstop": BACKSTOPS.__getitem__,
        "loss": lambda bits: f"{read_loss(bits) / 2**LOSS_UNIT_BITS:.6g}",
        "number": lambda value: f"{value:,}",
    }
    return environment


def show_millionths(value: float | None) -> str:
    """Return a score, loss or metric with four decimals, or a dash for None."""
    return NOTHING if value is None else f"{value / SCORE_ONE:.4f}"


def show_percent(share: float | None) -> str:
    """Return a share from 0 to 1 in per cent, or a dash for None."""
    return NOTHING if share is None else f"{100 * share:.1f} %"


_SIZES = {"WIDTH": WIDTH, "LEFT": LEFT, "RIGHT": RIGHT, "TOP": TOP, "BOTTOM": BOTTOM}
_CHART = build_environment().get_template("chart.html", globals=_SIZES)
_BARS = build_environment().get_template("bars.html", globals=_SIZES)
