"""Charts of an experiment's report show the measured values in the right places."""

import re
from dataclasses import replace
from pathlib import Path

import pytest

from flobc.errors import UsageError
from flobc.research.experiments import report
from flobc.research.experiments.definition import read_experiment
from flobc.research.experiments.report import draw_chart
from tests.support.experiments import make_part_results, make_result

HEAT_MAP = """
title: Grid
question: Which pair is best?
seeds: 2
simulation:
  run: {task: "examples.numpy_task:task"}
parts:
  - name: one
    axes:
      - {name: trainers, key: run.trainers, values: [4, 5]}
      - {name: sync, key: run.sync, values: [bsp, bap]}
    measures: [final_accuracy]
    charts:
      - {kind: heat_map, title: Accuracy, measure: final_accuracy, x: trainers, y: sync}
"""


@pytest.mark.slow
def test_a_heat_map_shows_the_means_row_by_row_and_marks_what_is_missing(tmp_path: Path) -> None:
    accuracies = {("4", "bsp"): (0.1, 0.15), ("5", "bsp"): (0.9, 0.95), ("5", "bap"): (0.7, 0.75)}
    results = make_part_results(
        HEAT_MAP, {(points, seed): make_result([pair[seed]]) for points, pair in accuracies.items() for seed in (0, 1)}
    )
    assert draw_chart(results.part.charts[0], results, tmp_path / "map")
    cells = re.findall(r"<text ([^>]*)>(\d+\.5|none)<", (tmp_path / "map.svg").read_text())
    assert [text for _, text in cells] == ["12.5", "92.5", "none", "72.5"]
    assert [text for style, text in cells if "#ffffff" in style] == ["12.5"], "only a dark cell has white text"


def test_a_heat_map_without_results_is_not_written(tmp_path: Path) -> None:
    results = make_part_results(HEAT_MAP, {})
    assert not draw_chart(results.part.charts[0], results, tmp_path / "map")
    assert not list(tmp_path.iterdir())


def with_chart(keys: str) -> str:
    return HEAT_MAP.partition("    charts:")[0] + f"    target: 50\n    charts: [{{title: Chart, {keys}}}]\n"


@pytest.mark.parametrize(
    ("keys", "texts"),
    [
        ("kind: points, measure: target_round, x: sync, lines: trainers", ["legend='trainers'", "at 50 % accuracy"]),
        ("kind: curves, x: round, lines: sync, panels: trainers", ["legend=''", "title='trainers: 4'"]),
        ("kind: heat_map, measure: target_round, x: trainers, y: sync", ["at 50 % accuracy"]),
    ],
)
def test_a_chart_explains_its_numbers_and_says_that_seeds_are_missing(
    keys: str, texts: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    drawn = []
    for name in ("draw_lines", "draw_heat"):
        monkeypatch.setattr(report, name, lambda *arguments: drawn.append(repr(arguments)))
    for seeds in ((0, 1), (0,)):
        results = make_part_results(with_chart(keys), {(("4", "bsp"), seed): make_result([0.9]) for seed in seeds})
        draw_chart(results.part.charts[0], replace(results, num_seeds=2), Path("unused"))

    assert [text for text in texts if text not in drawn[0]] == []
    assert ["as few as 1 of 2 seeds" in text for text in drawn] == [False, True]


@pytest.mark.parametrize("axes", ["x: trainers, lines: sync", "x: sync, lines: trainers"])
def test_invalid_logarithmic_axis_with_zero_or_names(axes: str) -> None:
    text = with_chart(f"kind: points, measure: final_accuracy, scale: log, {axes}").replace("[4, 5]", "[0, 5]")
    with pytest.raises(UsageError, match="is a number above 0"):
        read_experiment("grid.yaml", text)
