"""Draw what each of the three Helm values does to the accuracy, with the simulator's prediction beside it."""

from collections.abc import Sequence
from pathlib import Path

from matplotlib.axes import Axes
from matplotlib.lines import Line2D

from bench.prediction.comparison import Comparison
from bench.prediction.rows import DURATION_S, STOP_AT_S, Round
from flobc.report.plots import INK, drawing, save

PANELS = {
    "stopped": ("ratio", f"A validator fails after {STOP_AT_S} s"),
    "reversing": ("chain.trust", "Two of six trainers attack"),
    "slow": ("chain.sync", "Two of six trainers are slow"),
}
"""The Helm value and the title of each condition that is drawn."""
SIZE_INCHES = (9.5, 3.3)
"""At this width, the texts are as large as those of a page that shows the picture."""


def draw_picture(comparisons: Sequence[Comparison], path: Path) -> None:
    """Write a PNG file with a panel for each Helm value. A panel lacks the rows that were not compared."""
    with drawing(*SIZE_INCHES) as figure:
        panels = figure.subplots(1, len(PANELS), sharey=True)
        for axes, condition in zip(panels, PANELS, strict=True):
            panel_comparisons = [comparison for comparison in comparisons if comparison.row.condition == condition]
            draw_panel(axes, condition, panel_comparisons)
        panels[0].set(ylabel="test accuracy (%)", ylim=(0, 100))

        sides = {"real services": "-", "simulator": ":"}
        handles = [Line2D([], [], color=INK, linestyle=dashes, label=side) for side, dashes in sides.items()]
        figure.legend(handles=handles, loc="outside lower center", ncols=len(handles), frameon=False)
        path.write_bytes(save(figure, "png"))


def draw_panel(axes: Axes, condition: str, comparisons: Sequence[Comparison]) -> None:
    """Draw the first seed of each setting of a condition: the real accuracy solid, the simulated one dotted."""
    helm_value, title = PANELS[condition]
    axes.set(title=title, xlabel="time (s)", xlim=(0, DURATION_S))

    for comparison in comparisons:
        pair = comparison.pairs[0]
        (real_line,) = axes.plot(*list_points(pair.real_rounds), label=comparison.row.setting)
        axes.plot(*list_points(pair.simulated_rounds), color=real_line.get_color(), linestyle=":")
    if comparisons:
        axes.legend(title=helm_value)


def list_points(rounds: Sequence[Round]) -> tuple[list[float], list[float]]:
    """Return the times and the accuracies in percent. The last model holds until the end, also if its chain stops."""
    times_s = [each.time_s for each in rounds]
    accuracies = [100 * each.accuracy for each in rounds]
    return [*times_s, DURATION_S], [*accuracies, accuracies[-1]]
