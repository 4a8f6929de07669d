"""Draw the pictures of reports, as PNG and SVG: lines with confidence intervals, and heat maps.

The same data always give the same bytes.
"""

import io
import itertools
import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import matplotlib as mpl
import numpy as np
import numpy.typing as npt
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import LogLocator, MaxNLocator, NullFormatter, StrMethodFormatter
from matplotlib.transforms import ScaledTranslation

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.report.confidence_intervals import show_digits

_DOTS_PER_INCH = 130
INK = "#18202b"
BACKGROUND = "#ffffff"
"""Colours of text and axes, and of the background. No line or cell uses them, so web pages can replace them."""
_STYLE: dict[Any, Any] = {
    **dict.fromkeys(("text.color", "axes.labelcolor", "axes.edgecolor", "xtick.color", "ytick.color"), INK),
    "font.size": 9,
    "axes.grid": True,
    "grid.alpha": 0.3,
    "svg.hashsalt": "flobc",
    "svg.fonttype": "none",
}
_MARKERS = ("o", "s", "^", "D", "v", "P", "X", "*", "<", ">")
_DASHES = ("-", "--", ":", "-.")
_MAX_MARKERS = 20
"""A line with more points than this has a marker only on some of them."""
_MARKED_DASH = (0, (4, 1.5))
_MARKED_MARKER = "x"
_MAX_COLUMNS = 3
_MAX_TICKS = 12
"""More labels than this would overlap on a panel's horizontal axis."""
_MAX_BANDS = 2
"""More bands than this mix into colours that belong to no line, so further intervals are drawn as error bars."""
_BARS_PER_CURVE = 5
"""About this many points of a curve get an error bar, because a bar at each point would hide the curves."""
_GROUP_WIDTH = 0.6
"""Error bars at one position are spread over this share of the distance to the next position."""
_MAX_SHIFT = 0.012
"""On a numeric axis, neighbouring error bars are at most this share of the axis apart, so that they stay near it."""
_MISS_SHARE = 0.24
"""This share of a panel's height holds the texts of misses, above all values."""
_MISS_MARKER_Y = 0.98
_MISS_TEXT_Y = 0.95
"""As shares of a panel's height: the arrowhead of a miss is just inside the top edge, and its text hangs below it."""
_LABEL_INCHES = 0.4
"""The height of one line of tick labels and the axis label, below which the legend begins."""
_ROTATED_LETTER_INCHES = 0.03
"""The height that each letter adds to a rotated tick label."""
_MAX_TICK_LETTERS = 60
"""A panel is about 70 letters wide, and tick labels need gaps between them."""
_NUM_COLOURS = 10
"""matplotlib has this many default colours. After these, the dashes change."""
_LEGEND_INCHES = (1.9, 0.2)
"""The room for one entry of a legend."""
_PANEL_INCHES = (5.5, 4.2)
_CELL_INCHES = (0.75, 0.34)
_GALLERY_INCHES = (5.5, 0.5)
_MASK_INCHES = 2
_FRAME = ((0, 0), (1, 0), (1, 0), (0, 0))
"""Width of the white lines between images, in pixels."""
_DARK_BELOW = 0.45
"""Cells below this share of the colour scale (viridis) get white text, because they are too dark for black text."""


@dataclass(frozen=True)
class AxisLabels:
    """The title and the axes of a chart.

    Attributes:
        title: The text above the chart.
        x: The label of the horizontal axis, with its unit.
        y: The label of the vertical axis, with its unit.
        names: The texts at the ticks, if an axis has no numbers.
        whole_x: Whether x is a count, so that its ticks are whole numbers.
        log_x: Whether the horizontal axis is logarithmic.
        log_y: Whether the vertical axis is logarithmic. It stays linear if a value is not positive.
        legend: The title of the legend, which says what the lines' names stand for.
    """

    title: str
    x: str
    y: str
    names: tuple[str, ...] = ()
    whole_x: bool = False
    log_x: bool = False
    log_y: bool = False
    legend: str = ""


@dataclass(frozen=True)
class Line:
    """One line of a panel.

    Attributes:
        name: The text in the legend, or an empty string.
        xs: The horizontal position of each point.
        ys: The value of each point.
        intervals: The ends of each point's confidence interval, or None for a point without one.
        bars: Whether each point has its own error bar. Otherwise the intervals form a band along the line.
        is_joined: Whether a line joins the points.
        is_marked: Whether the line stands out from the others by its dashes and crosses, as that of an attacker does.
        remark: What the legend adds to the name.
        misses: A text for each horizontal position whose value is beyond any scale. It is shown at the top edge.
    """

    name: str
    xs: Sequence[float]
    ys: Sequence[float]
    intervals: Sequence[tuple[float, float] | None] = ()
    bars: bool = False
    is_joined: bool = True
    is_marked: bool = False
    remark: str = ""
    misses: Mapping[float, str] = field(default_factory=dict)

    @property
    def label(self) -> str:
        """The whole text in the legend."""
        return f"{self.name} ({self.remark})".lstrip() if self.remark else self.name


@dataclass(frozen=True)
class Panel:
    """One of several charts side by side."""

    title: str
    lines: tuple[Line, ...]


@dataclass(frozen=True)
class HeatPanel:
    """A table with coloured cells.

    ``values`` has a number for each row and column, a text that says why there is none, or None if it is missing.
    """

    title: str
    rows: tuple[str, ...]
    columns: tuple[str, ...]
    values: tuple[tuple[float | str | None, ...], ...]


@dataclass(frozen=True)
class Gallery:
    """Rows of equally large images by their labels. Each row is (N, H, W) or (N, H, W, 3), from 0 to 255."""

    title: str
    rows: Mapping[str, npt.NDArray[np.uint8]]


@contextmanager
def drawing(width: float, height: float) -> Iterator[Figure]:
    """Yield an empty figure in the style of all reports; the size is in inches."""
    with mpl.rc_context(_STYLE):
        yield Figure(figsize=(width, height), layout="constrained")


def save(figure: Figure, kind: str) -> bytes:
    """Return a figure as the bytes of a file; call this within ``drawing``."""
    data = io.BytesIO()
    metadata = {"Date": None} if kind == "svg" else {"Software": None}
    figure.savefig(data, format=kind, dpi=_DOTS_PER_INCH, metadata=metadata)
    return data.getvalue()


def _write(figure: Figure, path: Path) -> None:
    for kind in ("png", "svg"):
        write_atomically(path.with_name(f"{path.name}.{kind}"), [save(figure, kind)])
        figure.set_layout_engine(None)  # keep this layout; finding it takes longer than drawing


def draw_lines(labels: AxisLabels, panels: Sequence[Panel], path: Path) -> None:
    """Write line charts side by side. All have the same y scale.

    Args:
        labels: The common title, and the axes of every panel.
        panels: The charts, which fill rows of at most three.
        path: The file to write, without its suffixes .png and .svg.
    """
    columns = min(len(panels), _MAX_COLUMNS)
    rows = math.ceil(len(panels) / columns)

    lines = [line for panel in panels for line in panel.lines]
    if any(y <= 0 for line in lines for y in line.ys):  # a logarithmic axis would leave these points out
        labels = replace(labels, log_y=False)

    # A line has the same style in all panels, also if one of them lacks an earlier line.
    names = list(dict.fromkeys(line.name for line in lines))

    panel_width, panel_height = _PANEL_INCHES
    entry_width, entry_height = _LEGEND_INCHES
    legend_columns = max(1, int(panel_width / entry_width))
    legend_rows = math.ceil(len(names) / legend_columns) + bool(labels.legend)  # its title takes a row

    with drawing(panel_width * columns, (panel_height + entry_height * legend_rows) * rows) as figure:
        figure.suptitle(labels.title)
        axes_grid = figure.subplots(rows, columns, squeeze=False, sharey=True)
        for axes, panel in itertools.zip_longest(axes_grid.flat, panels):
            if panel is None:
                axes.set_visible(False)
                continue

            _draw_panel(axes, labels, panel, names)
            if any(line.label for line in panel.lines):
                _draw_legend(figure, axes, labels, legend_columns)

        if any(line.misses for line in lines):
            _make_room_for_misses(axes_grid.flat[0], has_values=any(line.ys for line in lines))
        _write(figure, path)


def _draw_legend(figure: Figure, axes: Axes, labels: AxisLabels, num_columns: int) -> None:
    """Draw a panel's legend below its axis label, where it hides no interval."""
    offset = ScaledTranslation(0, -_find_label_inches(labels), figure.dpi_scale_trans)
    axes.legend(
        title=labels.legend,
        fontsize=8,
        loc="upper center",
        ncols=num_columns,
        frameon=False,
        bbox_to_anchor=(0.5, 0),
        bbox_transform=axes.transAxes + offset,
    )


def _make_room_for_misses(axes: Axes, *, has_values: bool) -> None:
    """Extend the vertical axis upwards, without ticks, so that the texts of misses cross no interval."""
    low, high = axes.get_ylim()
    axes.set_yticks([tick for tick in axes.get_yticks() if has_values and low <= tick <= high])

    # The share of the height is measured on the axis's own scale, which may be logarithmic.
    scale = axes.yaxis.get_transform()
    bottom, top = scale.transform([low, high])
    extended_top = bottom + (top - bottom) / (1 - _MISS_SHARE)
    axes.set_ylim(scale.inverted().transform([bottom, extended_top]).tolist())


def _find_label_inches(labels: AxisLabels) -> float:
    """Return the height of the tick labels and the axis label below a panel."""
    if not _are_rotated(labels.names):
        return _LABEL_INCHES
    return _LABEL_INCHES + _ROTATED_LETTER_INCHES * max(map(len, labels.names))


def _are_rotated(names: Sequence[str]) -> bool:
    """Return whether these tick labels are rotated, because they would touch each other otherwise."""
    return len(names) * max(map(len, names), default=0) > _MAX_TICK_LETTERS


def _draw_panel(axes: Axes, labels: AxisLabels, panel: Panel, names: Sequence[str]) -> None:
    """Draw a panel's lines, with its title and its axes. A line's place in ``names`` selects its style."""
    positions = sorted({x for line in panel.lines for x in (*line.xs, *line.misses)})
    _set_scales(axes, labels)

    num_lines = len(panel.lines)
    has_bands = sum(any(line.intervals) for line in panel.lines) <= _MAX_BANDS
    for place, line in enumerate(panel.lines):
        style = _choose_style(line, names.index(line.name))
        if line.bars:
            # The lines stand side by side, centred on each position.
            offset = (place - (num_lines - 1) / 2) * _find_spacing(labels, positions, num_lines)
            _draw_points(axes, _shift(line, labels, offset), style)
        elif len(line.xs) == 1 and len(positions) > 1:
            # A single point among curves, such as a last model, moves right of their error bars and of earlier points.
            num_single_points = sum(len(other.xs) == 1 for other in panel.lines[: place + 1])
            offset = num_single_points * _find_spacing(labels, (positions[0], positions[-1]), num_lines)
            _draw_curve(axes, _shift(line, labels, offset), style, bars=None)
        else:
            bars = None if has_bands else _choose_bars(len(line.xs), place, num_lines)
            _draw_curve(axes, line, style, bars)

    axes.set_title(panel.title)
    axes.set_xlabel(labels.x)
    axes.set_ylabel(labels.y)
    axes.yaxis.set_tick_params(labelleft=True)  # panels that share an axis hide its numbers by default
    _set_x_ticks(axes, labels, panel, positions)


def _set_scales(axes: Axes, labels: AxisLabels) -> None:
    """Make an axis logarithmic if ``labels`` asks for that. The horizontal one then has ticks at 1, 3, 10 and so on."""
    if labels.log_x:
        axes.set_xscale("log")
        axes.xaxis.set_major_locator(LogLocator(subs=(1, 3)))
        axes.xaxis.set_major_formatter(StrMethodFormatter("{x:g}"))
        axes.xaxis.set_minor_formatter(NullFormatter())
    if labels.log_y:
        axes.set_yscale("log")


def _set_x_ticks(axes: Axes, labels: AxisLabels, panel: Panel, positions: Sequence[float]) -> None:
    """Put the ticks of the horizontal axis at whole numbers, at names, or at the ``positions`` of a few points."""
    if labels.whole_x and not labels.log_x:
        axes.xaxis.set_major_locator(MaxNLocator(integer=True))

    if labels.names:
        places = range(len(labels.names))
        if _are_rotated(labels.names):
            axes.set_xticks(places, labels.names, rotation=25, ha="right", rotation_mode="anchor")
        else:
            axes.set_xticks(places, labels.names)
        axes.set_xlim(-0.5, len(labels.names) - 0.5)
        axes.grid(visible=False, axis="x")
    elif any(line.bars for line in panel.lines) and len(positions) <= _MAX_TICKS:
        axes.set_xticks(positions, [f"{position:g}" for position in positions])


def _choose_style(line: Line, index: int) -> dict[str, Any]:
    """Return the colour, the dashes and the marker of the line with this number, as matplotlib's keywords."""
    if line.is_marked:
        linestyle: str | tuple[int, tuple[float, float]] = _MARKED_DASH
        marker = _MARKED_MARKER
    else:
        linestyle = _DASHES[index // _NUM_COLOURS % len(_DASHES)]
        marker = _MARKERS[index % len(_MARKERS)]

    if not line.is_joined:
        linestyle = "none"
    return {"color": f"C{index % _NUM_COLOURS}", "linestyle": linestyle, "marker": marker}


def _find_spacing(labels: AxisLabels, positions: Sequence[float], num_lines: int) -> float:
    """Return the distance between the error bars of neighbouring lines at one of these ascending ``positions``.

    On a logarithmic axis, the distance is one between logarithms.
    """
    scaled = [math.log(x) for x in positions if x > 0] if labels.log_x else positions
    smallest_gap = min((high - low for low, high in itertools.pairwise(scaled)), default=1)

    distance = _GROUP_WIDTH * smallest_gap / num_lines
    if not labels.names and len(scaled) > 1:
        distance = min(distance, _MAX_SHIFT * (scaled[-1] - scaled[0]))
    return distance


def _shift(line: Line, labels: AxisLabels, offset: float) -> Line:
    """Return a line moved sideways, so that no error bar hides another."""

    def move(x: float) -> float:
        return x * math.exp(offset) if labels.log_x else x + offset

    return replace(line, xs=[move(x) for x in line.xs], misses={move(x): text for x, text in line.misses.items()})


def _list_interval_ends(line: Line) -> npt.NDArray[np.float64]:
    """Return the lower and the upper end of each point's interval, (2, N). Without an interval, both are its value."""
    intervals = line.intervals or [None] * len(line.xs)
    ends = [interval or (y, y) for interval, y in zip(intervals, line.ys, strict=True)]
    return np.array(ends, np.float64).reshape(-1, 2).T


def _draw_error_bars(axes: Axes, line: Line, chosen: slice, colour: str) -> None:
    """Draw the intervals of a line's ``chosen`` points as error bars."""
    xs = line.xs[chosen]
    ys = np.array(line.ys[chosen])
    errors = np.abs(_list_interval_ends(line)[:, chosen] - ys)
    if errors.any():
        axes.errorbar(xs, ys, errors, fmt="none", capsize=2, elinewidth=1, color=colour)


def _draw_points(axes: Axes, line: Line, style: dict[str, Any]) -> None:
    """Draw points with their error bars, and an arrowhead with its text at the top edge for each miss."""
    colour = style["color"]

    # The line has a gap at each miss, because it would otherwise suggest a value there.
    gaps = [(x, math.nan) for x in line.misses]
    points = sorted([*zip(line.xs, line.ys, strict=True), *gaps])
    xs = [x for x, _ in points]
    ys = [y for _, y in points]
    axes.plot(xs, ys, markersize=5, label=line.label, **style)
    _draw_error_bars(axes, line, slice(None), colour)

    transform = axes.get_xaxis_transform()  # y is a share of the panel's height
    for x, text in line.misses.items():
        axes.plot([x], [_MISS_MARKER_Y], "^", color=colour, markerfacecolor="none", transform=transform)
        axes.text(x, _MISS_TEXT_Y, text, color=colour, transform=transform, rotation=90, ha="center", va="top", size=7)


def _choose_bars(num_points: int, place: int, num_lines: int) -> slice:
    """Return which points of a curve get error bars: evenly spaced ones, counted back from the curve's end.

    ``place`` is the curve's index in its panel. Each curve begins another number of points before the end, so that the
    bars of different curves rarely overlap.
    """
    stride = max(num_points // _BARS_PER_CURVE, num_lines)
    offset_from_end = (place * stride // num_lines) % max(1, num_points)
    last_index = num_points - 1 - offset_from_end
    return slice(last_index % stride, last_index + 1, stride)


def _draw_curve(axes: Axes, line: Line, style: dict[str, Any], bars: slice | None) -> None:
    """Draw a curve with error bars at the points ``bars``. If that is None, its intervals form a band."""
    markevery = max(1, math.ceil(len(line.xs) / _MAX_MARKERS)) if line.is_joined else 1
    markersize = 5 if line.is_marked or not line.is_joined else 3
    axes.plot(line.xs, line.ys, markersize=markersize, markevery=markevery, label=line.label, **style)

    lows, highs = _list_interval_ends(line)
    if len(line.xs) == 1:
        _draw_error_bars(axes, line, slice(None), style["color"])
    elif bars is not None:
        _draw_error_bars(axes, line, bars, style["color"])
    elif (lows < highs).any():
        axes.fill_between(line.xs, lows, highs, color=style["color"], alpha=0.2, linewidth=0)


def draw_bars(
    labels: AxisLabels, values: Sequence[float], errors: Sequence[float] | None, path: Path, colours: Sequence[str] = ()
) -> None:
    """Write a chart of horizontal bars.

    Args:
        labels: The title and the axes. Its ``names`` label the bars, from the top.
        values: The length of each bar.
        errors: How far each bar's error line reaches to either side, or None for no lines.
        path: The file to write, without its suffixes .png and .svg.
        colours: A matplotlib colour for each bar. By default, the colour shows the bar's sign.
    """
    colours = colours or ["C1" if value < 0 else "C0" for value in values]

    with drawing(_PANEL_INCHES[0], _CELL_INCHES[1] * len(values) + 1) as figure:
        axes = figure.subplots()
        axes.barh(range(len(values)), values, xerr=errors, color=colours, ecolor=INK)
        axes.set_yticks(range(len(values)), labels.names, parse_math=False)
        axes.invert_yaxis()
        axes.set(title=labels.title, xlabel=labels.x, ylabel=labels.y)
        _write(figure, path)


def draw_heat(labels: AxisLabels, panels: Sequence[HeatPanel], path: Path) -> None:
    """Write heat maps side by side. All have the same colour scale.

    Args:
        labels: The common title, and what the columns (``x``) and rows (``y``) vary.
        panels: The maps, from left to right.
        path: The file to write, without its suffixes .png and .svg.
    """
    all_values = [value for panel in panels for row in panel.values for value in row if isinstance(value, float | int)]
    low = min(all_values, default=0.0)
    high = max(all_values, default=1.0)

    max_columns = max(len(panel.columns) for panel in panels)
    max_rows = max(len(panel.rows) for panel in panels)
    width = (_CELL_INCHES[0] * max_columns + 2) * len(panels)
    height = _CELL_INCHES[1] * max_rows + 2

    with drawing(max(width, 6), max(height, 3)) as figure:
        figure.suptitle(labels.title)
        axes_grid = figure.subplots(1, len(panels), squeeze=False)
        image = None
        for axes, panel in zip(axes_grid.flat, panels, strict=True):
            values = [[value if isinstance(value, float | int) else math.nan for value in row] for row in panel.values]
            image = axes.imshow(values, aspect="auto", cmap="viridis", vmin=low, vmax=high)
            _write_cells(axes, panel, low, high)
            axes.set_title(panel.title)
            axes.set_xlabel(labels.x)

        axes_grid.flat[0].set_ylabel(labels.y)
        if image is not None:
            figure.colorbar(image, ax=axes_grid.ravel().tolist())
        _write(figure, path)


def draw_images(title: str, galleries: Sequence[Gallery], path: Path) -> None:
    """Write galleries side by side to ``path`` with the suffixes .png and .svg."""
    max_rows = max(len(gallery.rows) for gallery in galleries)
    with drawing(_GALLERY_INCHES[0] * len(galleries) + 1, _GALLERY_INCHES[1] * max_rows + 1) as figure:
        figure.suptitle(title)
        axes_grid = figure.subplots(1, len(galleries), squeeze=False)
        for axes, gallery in zip(axes_grid.flat, galleries, strict=True):
            _draw_gallery(axes, gallery)
        _write(figure, path)


def _draw_gallery(axes: Axes, gallery: Gallery) -> None:
    """Draw all images of a gallery as one mosaic, with white lines between them and a label beside each row."""
    framed_rows = [np.pad(images, _FRAME[: images.ndim], constant_values=255) for images in gallery.rows.values()]
    strips = [np.concatenate(list(images), axis=1) for images in framed_rows]
    axes.imshow(np.concatenate(strips), cmap="gray")

    row_height = framed_rows[0].shape[1]
    axes.set_yticks([row_height * (index + 0.5) for index in range(len(framed_rows))], list(gallery.rows))
    axes.set_xticks([])
    axes.grid(visible=False)
    axes.set_title(gallery.title)


def draw_masks(title: str, pictures: Mapping[str, npt.NDArray[np.uint8]], path: Path) -> None:
    """Write a row for each image, with its true and its predicted mask.

    Args:
        title: The text above the rows.
        pictures: The image and the two masks, (3, H, W), by the row's label.
        path: The file to write, without its suffixes .png and .svg.
    """
    with drawing(3 * _MASK_INCHES, len(pictures) * _MASK_INCHES) as figure:
        figure.suptitle(title)
        rows = figure.subplots(len(pictures), 3, squeeze=False, subplot_kw={"xticks": [], "yticks": []})

        for row, (name, (image, *masks)) in zip(rows, pictures.items(), strict=True):
            row[0].set_ylabel(name, parse_math=False)
            for axes in row:
                axes.imshow(image, cmap="gray", interpolation="none")
            # Each class gets one of ten colours and is half transparent. The background, class 0, is invisible.
            for axes, mask in zip(row[1:], masks, strict=True):
                axes.imshow(mpl.colormaps["tab10"](mask % 10, alpha=0.5 * (mask > 0)), interpolation="none")

        for axes, name in zip(rows[0], ("image", "true mask", "predicted mask"), strict=True):
            axes.set_title(name)
        _write(figure, path)


def _write_cells(axes: Axes, panel: HeatPanel, low: float, high: float) -> None:
    """Label a heat map's rows and columns, and print each cell's value. The colours run from ``low`` to ``high``."""
    axes.grid(visible=False)
    axes.set_xticks(range(len(panel.columns)), panel.columns, rotation=40, ha="right", rotation_mode="anchor")
    axes.set_yticks(range(len(panel.rows)), panel.rows)

    for index, row in enumerate(panel.values):
        for column, value in enumerate(row):
            if value is None or isinstance(value, str):
                axes.text(column, index, value or "none", ha="center", va="center", fontsize=7, color="tab:red")
                continue
            share = (value - low) / (high - low) if high > low else 1.0
            colour = "white" if share < _DARK_BELOW else "black"
            axes.text(column, index, show_digits(value), ha="center", va="center", fontsize=7, color=colour)
