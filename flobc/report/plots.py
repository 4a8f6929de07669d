"""Draw the pictures of reports, as PNG and SVG: lines with confidence intervals, and heat maps.

The same data always give the same bytes.
"""

from __future__ import annotations

import io
import itertools
import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import matplotlib as mpl
import numpy as np
import numpy.typing as npt
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import MaxNLocator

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
_MAX_MARKERS = 40
"""Lines with more points than this get no markers."""
_MAX_COLUMNS = 3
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
        log_y: Whether the vertical axis is logarithmic.
    """

    title: str
    x: str
    y: str
    names: tuple[str, ...] = ()
    whole_x: bool = False
    log_x: bool = False
    log_y: bool = False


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
    """

    name: str
    xs: Sequence[float]
    ys: Sequence[float]
    intervals: Sequence[tuple[float, float] | None] = ()
    bars: bool = False
    is_joined: bool = True


@dataclass(frozen=True)
class Panel:
    """One of several charts side by side."""

    title: str
    lines: tuple[Line, ...]


@dataclass(frozen=True)
class HeatPanel:
    """A table with coloured cells. ``values``: a number for each row and column, or None if it is missing."""

    title: str
    rows: tuple[str, ...]
    columns: tuple[str, ...]
    values: tuple[tuple[float | None, ...], ...]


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

    with drawing(_PANEL_INCHES[0] * columns, _PANEL_INCHES[1] * rows) as figure:
        figure.suptitle(labels.title)
        axes_grid = figure.subplots(rows, columns, squeeze=False, sharey=True)
        for axes, panel in itertools.zip_longest(axes_grid.flat, panels):
            if panel is None:
                axes.set_visible(False)
            else:
                _draw_panel(axes, labels, panel)
        _write(figure, path)


def _draw_panel(axes: Axes, labels: AxisLabels, panel: Panel) -> None:
    """Draw a panel's lines, with its title, its axes, and a legend if a line has a name."""
    if labels.log_x:
        axes.set_xscale("log")
        ticks = sorted({x for line in panel.lines for x in line.xs})
        axes.set_xticks(ticks, [f"{tick:g}" for tick in ticks])
        axes.minorticks_off()
    if labels.log_y:
        axes.set_yscale("log")

    for index, line in enumerate(panel.lines):
        _draw_line(axes, line, index)

    axes.set_title(panel.title)
    axes.set_xlabel(labels.x)
    axes.set_ylabel(labels.y)
    axes.yaxis.set_tick_params(labelleft=True)  # panels that share an axis hide its numbers by default
    if labels.whole_x:
        axes.xaxis.set_major_locator(MaxNLocator(integer=True))
    if labels.names:
        axes.set_xticks(range(len(labels.names)), labels.names, rotation=30 if len(labels.names) > 4 else 0)
    if any(line.name for line in panel.lines):
        axes.legend(fontsize=8)


def _draw_line(axes: Axes, line: Line, index: int) -> None:
    """Draw one line: with error bars, as separate points, or as a curve with a band for its intervals.

    ``index`` is the line's number in its panel. It selects the colour, the dashes and the marker.
    """
    colour = f"C{index % 10}"  # matplotlib has ten default colours; after these, the dashes change
    dash = _DASHES[index // 10 % len(_DASHES)]
    marker = _MARKERS[index % len(_MARKERS)]

    intervals = line.intervals or [None] * len(line.xs)
    interval_ends = [interval or (y, y) for interval, y in zip(intervals, line.ys, strict=True)]

    if line.bars:
        style = f"{marker}{dash}" if line.is_joined else marker
        # Rounding must not make a length negative.
        errors_below = [max(0.0, y - low) for (low, _), y in zip(interval_ends, line.ys, strict=True)]
        errors_above = [max(0.0, high - y) for (_, high), y in zip(interval_ends, line.ys, strict=True)]
        axes.errorbar(
            line.xs,
            line.ys,
            [errors_below, errors_above],
            fmt=style,
            capsize=4,
            color=colour,
            label=line.name,
            markersize=5,
        )
        return

    if not line.is_joined:
        axes.plot(line.xs, line.ys, marker, markersize=5, color=colour, label=line.name)
        return

    if len(line.xs) > _MAX_MARKERS:
        marker = ""
    axes.plot(line.xs, line.ys, dash, marker=marker, markersize=3, color=colour, label=line.name)
    if any(low < high for low, high in interval_ends):
        lows, highs = zip(*interval_ends, strict=True)
        axes.fill_between(line.xs, lows, highs, color=colour, alpha=0.15, linewidth=0)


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
    all_values = [value for panel in panels for row in panel.values for value in row if value is not None]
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
            values = [[math.nan if value is None else value for value in row] for row in panel.values]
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
            if value is None:
                axes.text(column, index, "none", ha="center", va="center", fontsize=7, color="tab:red")
                continue
            share = (value - low) / (high - low) if high > low else 1.0
            colour = "white" if share < _DARK_BELOW else "black"
            axes.text(column, index, show_digits(value), ha="center", va="center", fontsize=7, color=colour)
