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
