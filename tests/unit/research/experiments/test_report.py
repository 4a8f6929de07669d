"""Charts of an experiment's report show the measured values in the right places."""

import re
from pathlib import Path

import pytest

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
