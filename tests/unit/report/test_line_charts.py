"""No interval of a chart hides another, and attackers and misses are visible."""

from pathlib import Path

import pytest
from matplotlib.axes import Axes

from flobc.report import plots
from flobc.report.plots import AxisLabels, Line, Panel, draw_lines


def draw(lines: list[Line], monkeypatch: pytest.MonkeyPatch, names: tuple[str, ...] = ()) -> Axes:
    figures = []
    monkeypatch.setattr(plots, "_write", lambda figure, _: figures.append(figure))
    draw_lines(AxisLabels("", "x", "y", names), [Panel("", tuple(lines))], Path("unused"))
    axes: Axes = figures[0].axes[0]
    return axes


@pytest.mark.parametrize(("bars", "num_points"), [(True, 3), (False, 4), (False, 12), (False, 201)])
def test_each_error_bar_has_its_own_position(bars: bool, num_points: int, monkeypatch: pytest.MonkeyPatch) -> None:
    lines = [Line(name, range(num_points), [1] * num_points, [(0, 2)] * num_points, bars=bars) for name in "abcd"]
    collections = draw(lines, monkeypatch).collections
    positions = [path.vertices[0, 0] for collection in collections for path in collection.get_paths()]  # type: ignore[call-overload,index]
    assert len(collections) == 4
    assert len(set(positions)) == len(positions) >= 4


def test_an_attacker_is_dashed_and_named_and_a_miss_is_written(monkeypatch: pytest.MonkeyPatch) -> None:
    lines = [
        Line("honest", [0], [1], bars=True, misses={1: "2 of 5 miss"}),
        Line("other", [0, 1], [1, 2], is_marked=True, remark="alie"),
    ]
    axes = draw(lines, monkeypatch, names=("a", "b"))
    handles, labels = axes.get_legend_handles_labels()
    assert labels == ["honest", "other (alie)"]
    assert [handle.is_dashed() for handle in handles] == [False, True]  # type: ignore[attr-defined]
    assert [text.get_text() for text in axes.texts] == ["2 of 5 miss"]


def test_a_single_point_is_beside_the_error_bars_of_curves(monkeypatch: pytest.MonkeyPatch) -> None:
    curves = [Line(name, range(9), [1] * 9, [(0, 2)] * 9) for name in "ab"]
    singles = [Line(name, [8], [1], [(0, 2)]) for name in "cd"]
    collections = draw(curves + singles, monkeypatch).collections
    positions = [path.vertices[0, 0] for collection in collections for path in collection.get_paths()]  # type: ignore[call-overload,index]
    assert len(set(positions)) == len(positions)
    assert max(positions) < 8.5


def test_the_text_of_a_miss_is_above_all_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    lines = [Line("a", [0], [5], [(0, 10)], bars=True), Line("b", [], [], bars=True, misses={0: "10 of 10 miss"})]
    axes = draw(lines, monkeypatch)
    axes.figure.draw_without_rendering()  # type: ignore[union-attr]
    assert axes.texts[0].get_window_extent().transformed(axes.transData.inverted()).y0 > 10


@pytest.mark.parametrize(("lowest", "scale"), [(0.5, "log"), (0, "linear")])
def test_a_logarithmic_axis_hides_no_value(lowest: float, scale: str, monkeypatch: pytest.MonkeyPatch) -> None:
    figures = []
    monkeypatch.setattr(plots, "_write", lambda figure, _: figures.append(figure))
    draw_lines(AxisLabels("", "x", "y", log_y=True), [Panel("", (Line("", [1, 2], [lowest, 3]),))], Path("unused"))
    assert figures[0].axes[0].get_yscale() == scale
