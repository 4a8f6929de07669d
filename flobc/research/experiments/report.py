"""Write an experiment's report: the answer, tables, charts, claims with verdicts, and how to repeat it."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from flobc.report.confidence_intervals import INTERVALS, get_interval
from flobc.report.plots import AxisLabels, Gallery, HeatPanel, Line, Panel, draw_heat, draw_images, draw_lines
from flobc.report.writer import build_json, write_files
from flobc.research.experiments.definition import Chart, Experiment
from flobc.research.experiments.measures import MEASURES, TARGET_MEASURES, TrialResult
from flobc.research.experiments.privacy_attacks.evaluation import ORIGINAL, SAMPLE
from flobc.research.experiments.privacy_attacks.image_serialization import Pictures, decode_pictures
from flobc.research.experiments.statistics import (
    Curve,
    PartResults,
    Points,
    Verdict,
    build_bytes_curve,
    build_round_curve,
    build_time_curve,
    build_trust_curves,
)
from flobc.research.experiments.trials import Failure, list_combinations
from flobc.text.formatting import build_table, show_count
from flobc.text.spreadsheets import build_sheet
from flobc.version import __version__

_ACCURACY = "test accuracy (%)"
_TRUST = "share of all trust (%)"
_ROUND = "round"
_CURVE_LABELS = {"round": _ROUND, "time": "virtual time (s)", "bytes": "sent and received per trainer (MB)"}


def draw_chart(chart: Chart, part_results: PartResults, path: Path) -> bool:
    """Write a chart to ``path`` with the suffixes .png and .svg. Return False if the chart has no measured values."""
    if chart.kind == "heat_map":
        return _draw_heat_map(chart, part_results, path)
    if chart.kind == "images":
        return _draw_images(chart, part_results, path)

    build_lines = {"curves": _build_curves, "trust": _build_trust, "points": _build_points}[chart.kind]
    panels = []
    for title, selection in _vary_axis(chart.panels, part_results, chart.only):
        lines = tuple(build_lines(chart, part_results, selection))
        if lines:
            panels.append(Panel(_name_panel(chart, part_results, title), lines))

    if panels:
        draw_lines(_build_labels(chart, part_results), panels, path)
    return bool(panels)


def _draw_images(chart: Chart, part_results: PartResults, path: Path) -> bool:
    """Draw the first seed's private images, and their reconstructions at each point of the axis ``y``.

    Return False, and write nothing, if no trial has images.
    """
    galleries = []
    for title, selection in _vary_axis(chart.panels, part_results, chart.only):
        rows: dict[str, Pictures] = {}
        for name, row_selection in _vary_axis(chart.y, part_results, selection):
            results = _list_results(part_results, row_selection)
            if results:
                images = decode_pictures(results[0].record.get("leakage", {}))
                # The record stores reconstructions under the attacker's position, but the row shows the point's name.
                image_key_by_label = {ORIGINAL: ORIGINAL, SAMPLE: SAMPLE, name: results[0].position}
                rows |= {
                    label: images[image_key] for label, image_key in image_key_by_label.items() if image_key in images
                }
        if rows:
            galleries.append(Gallery(_name_panel(chart, part_results, title), rows))

    if galleries:
        draw_images(chart.title, galleries, path)
    return bool(galleries)


def _build_labels(chart: Chart, part_results: PartResults) -> AxisLabels:
    """Return the title and the axes of a line chart, which depend on its kind: ``trust``, ``curves`` or ``points``."""
    if chart.kind == "trust":
        return AxisLabels(chart.title, _ROUND, _TRUST, whole_x=True)

    log_x = chart.scale in ("log", "log_log")
    log_y = chart.scale == "log_log"
    legend = _name_numeric_axis(chart.lines, part_results)
    if chart.kind == "curves":
        x = _CURVE_LABELS[str(chart.x)]
        return AxisLabels(chart.title, x, _ACCURACY, whole_x=x == _ROUND, log_x=log_x, log_y=log_y, legend=legend)

    axis = part_results.part.get_axis(str(chart.x))
    names = () if axis.is_numeric else tuple(point.name for point in axis.points)
    measure = _name_measure(chart, part_results)
    return AxisLabels(chart.title, axis.name, measure, names, log_x=log_x, log_y=log_y, legend=legend)


def _name_measure(chart: Chart, part_results: PartResults) -> str:
    """Return the label of a chart's measure. It names the target, because a chart is also shown without its report."""
    label = MEASURES[str(chart.measure)].label
    target = part_results.part.target
    return label if target is None else label.replace("the target", f"{target:g} % accuracy")


def _name_numeric_axis(axis_name: str | None, part_results: PartResults) -> str:
    """Return the name of an axis whose points are numbers, which say nothing without it; otherwise an empty text."""
    return axis_name if axis_name is not None and part_results.part.get_axis(axis_name).is_numeric else ""


def _name_panel(chart: Chart, part_results: PartResults, point_name: str) -> str:
    axis_name = _name_numeric_axis(chart.panels, part_results)
    return f"{axis_name}: {point_name}" if axis_name else point_name


def _vary_axis(
    axis_name: str | None, part_results: PartResults, selection: dict[str, str]
) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield the name of each point of the axis ``axis_name``, with a selection that includes this point.

    A selection maps names of axes to names of points, and starts from ``selection``. If ``axis_name`` is None, yield
    only an empty name with ``selection`` itself.
    """
    if axis_name is None:
        yield "", selection
        return
    for point in part_results.part.get_axis(axis_name).points:
        yield point.name, {**selection, axis_name: point.name}


def _list_results(part_results: PartResults, selection: dict[str, str]) -> list[TrialResult]:
    """Return the results of all seeds at the points of ``selection``, which maps names of axes to names of points."""
    return list(part_results.get_seeds(part_results.select_points(selection)).values())


def _build_curves(chart: Chart, part_results: PartResults, selection: dict[str, str]) -> Iterator[Line]:
    """Yield a line of test accuracy over rounds, time or bytes for each point of the axis ``chart.lines``."""
    for name, line_selection in _vary_axis(chart.lines, part_results, selection):
        results = _list_results(part_results, line_selection)
        if chart.x == "time":
            curve = build_time_curve(results, chart.until)
        elif chart.x == "bytes":
            curve = build_bytes_curve(results)
        else:
            curve = build_round_curve(results)

        # A curve ends with the seed that stops first, so the legend says why it is short or absent.
        num_stopped = sum(result.has_stopped for result in results)
        if num_stopped:
            yield replace(_build_line(name, curve), remark=f"{num_stopped} of {len(results)} stopped")
        elif curve.xs:
            yield replace(_build_line(name, curve), remark=_describe_missing_seeds([len(results)], part_results))


def _describe_missing_seeds(counts: Sequence[int], part_results: PartResults) -> str:
    """Return a remark if some means cover fewer seeds than the part has; otherwise an empty text.

    The reader must know this, because the seeds without a value are often those that went wrong.
    """
    num_seeds = part_results.num_seeds
    fewest = min((count for count in counts if count), default=num_seeds)  # a point without seeds has no mean
    return f"as few as {fewest} of {num_seeds} seeds" if fewest < num_seeds else ""


def _build_trust(_: Chart, part_results: PartResults, selection: dict[str, str]) -> Iterator[Line]:
    """Yield a line for each trainer. A trainer that attacks with any seed is marked, and named with its attack."""
    results = _list_results(part_results, selection)
    for trainer, curve in enumerate(build_trust_curves(results)):
        attack_by_seed = [result.record["trainers"]["attack"][trainer] for result in results]
        attacks = sorted({attack for attack in attack_by_seed if attack})

        line = _build_line(f"trainer {trainer}", curve)
        yield replace(line, is_marked=bool(attacks), remark=", ".join(attacks))


def _build_points(chart: Chart, part_results: PartResults, selection: dict[str, str]) -> Iterator[Line]:
    """Yield a line with error bars for each point of the axis ``chart.lines``: the measure along the axis ``chart.x``.

    If that axis is not numeric, its points are placed at 0, 1, 2 and so on, and are not joined. A point at which
    a seed misses its target has no mean, and shows the number of misses instead.
    """
    axis = part_results.part.get_axis(str(chart.x))
    for name, line_selection in _vary_axis(chart.lines, part_results, selection):
        xs = []
        estimates = []
        misses = {}
        seed_counts = []
        for index, point in enumerate(axis.points):
            x = float(point.at if axis.is_numeric and point.at is not None else index)
            selected_points = part_results.select_points({**line_selection, axis.name: point.name})
            sample = part_results.get_sample(selected_points, str(chart.measure))
            seed_counts.append(len(sample.values))

            if sample.estimate is not None:
                xs.append(x)
                estimates.append(sample.estimate)
            elif sample.num_missed:
                misses[x] = f"{sample.num_missed} of {len(sample.values)} miss"

        if estimates or misses:
            line = _build_line(name, Curve(tuple(xs), tuple(estimates)), bars=True)
            remark = _describe_missing_seeds(seed_counts, part_results)
            yield replace(line, is_joined=axis.is_numeric, misses=misses, remark=remark)


def _build_line(name: str, curve: Curve, *, bars: bool = False) -> Line:
    means = [estimate.mean for estimate in curve.estimates]
    intervals = [get_interval(estimate) for estimate in curve.estimates]
    return Line(name, curve.xs, means, intervals, bars=bars)


def _draw_heat_map(chart: Chart, part_results: PartResults, path: Path) -> bool:
    """Draw the measure's mean for each pair of points of the axes ``x`` and ``y``. Return False if none has a value."""
    column_axis = part_results.part.get_axis(str(chart.x))
    row_axis = part_results.part.get_axis(str(chart.y))
    column_names = tuple(point.name for point in column_axis.points)
    row_names = tuple(point.name for point in row_axis.points)
    seed_counts = []

    def get_mean(selection: dict[str, str], row: str, column: str) -> float | str | None:
        """Return a cell's mean, a text that counts its misses, or None without values. Note its number of seeds."""
        points = part_results.select_points({**selection, column_axis.name: column, row_axis.name: row})
        sample = part_results.get_sample(points, str(chart.measure))
        seed_counts.append(len(sample.values))

        if sample.num_missed:
            return f"{sample.num_missed} of {len(sample.values)}\nmiss"
        return None if sample.estimate is None else sample.estimate.mean

    panels = []
    for title, selection in _vary_axis(chart.panels, part_results, chart.only):
        means = tuple(tuple(get_mean(selection, row, column) for column in column_names) for row in row_names)
        panels.append(HeatPanel(_name_panel(chart, part_results, title), row_names, column_names, means))
    if all(value is None for panel in panels for row in panel.values for value in row):
        return False

    title = f"{chart.title}: {_name_measure(chart, part_results)}"
    if remark := _describe_missing_seeds(seed_counts, part_results):
        title += f"\n({remark})"
    draw_heat(AxisLabels(title, column_axis.name, row_axis.name), panels, path)
    return True


REPORT = "report"
_OUTCOME_PREFIXES = {
    "met": "",
    "not met": "**This run refutes:** ",
    "tie": "**Too close to tell:** ",
    "open": "**Not shown yet:** ",
}
"""What precedes a sentence of the answer."""
_MAX_FAILURES = 20


@dataclass(frozen=True)
class ExperimentSummary:
    """The verdicts of an experiment, and how it was run.

    Attributes:
        verdicts: The result of each claim; first those of the answer, then those of the paper.
        command: The command line that repeats the experiment.
        seeds: Which seeds were used, in words.
        machines: A description of each kind of machine that computed trials.
        trials: The number of distinct trials.
        missing: How many of them have no result.
        failures: The trials that ended without a result in this run.
        seconds: The processor time of all trials together.
    """

    verdicts: Sequence[Verdict]
    command: str
    seeds: str
    machines: Sequence[str]
    trials: int
    missing: int
    failures: Sequence[Failure]
    seconds: float


def write_report(
    directory: Path, name: str, experiment: Experiment, all_results: Sequence[PartResults], summary: ExperimentSummary
) -> None:
    """Write ``report.md``, ``report.csv``, ``trials.csv``, ``report.json`` and the pictures into ``directory``."""
    measures = list(dict.fromkeys(measure for part in experiment.parts for measure in part.measures))

    point_rows = [row for part in all_results for row in _iterate_rows(part)]
    point_titles = ["part", "point", "seeds", "unfinished"]
    for measure in measures:
        point_titles += [measure, f"{measure}_low", f"{measure}_high", f"{measure}_seeds"]
        if measure in TARGET_MEASURES:
            point_titles.append(f"{measure}_missed")

    trial_rows = [row for part in all_results for row in _iterate_trials(part)]
    trial_titles = ["part", "point", "seed", "status", "height", "head"]
    trial_titles += [measure for measure in measures if measure not in trial_titles]

    pictures = list(_draw_all(directory, all_results))
    texts = {
        f"{REPORT}.csv": build_sheet(point_titles, point_rows),
        "trials.csv": build_sheet(trial_titles, trial_rows),
        f"{REPORT}.json": build_json(_build_json_content(name, experiment, point_rows, summary.verdicts)),
        f"{REPORT}.md": _build_markdown(name, experiment, all_results, pictures, summary),
    }
    write_files(directory, texts)


def _list_points(part_results: PartResults) -> list[Points]:
    return [tuple(point.name for point in points) for points in list_combinations(part_results.part)]


def _iterate_rows(part_results: PartResults) -> Iterator[dict[str, Any]]:
    """Yield the rows of report.csv for one part, one for each combination of points.

    A row has each measure's mean, the ends of its confidence interval, and its number of seeds. Measures that depend
    on the machine are left out.
    """
    for points in _list_points(part_results):
        results = part_results.get_seeds(points)
        row: dict[str, Any] = {"part": part_results.part.name, "point": "/".join(points), "seeds": len(results)}
        row["unfinished"] = sum(result.has_stopped for result in results.values())

        for name in part_results.part.measures:
            if MEASURES[name].timed:
                continue
            sample = part_results.get_sample(points, name)
            row[f"{name}_seeds"] = len(sample.values)
            if name in TARGET_MEASURES:
                row[f"{name}_missed"] = sample.num_missed

            estimate = sample.estimate
            if estimate is not None:
                row[name] = round(estimate.mean, 6)
                for end, value in (("low", estimate.low), ("high", estimate.high)):
                    row[f"{name}_{end}"] = "" if value is None else round(value, 6)
        yield row


def _iterate_trials(part_results: PartResults) -> Iterator[dict[str, Any]]:
    """Yield the rows of trials.csv for one part, without the measures that depend on the machine."""
    for points in _list_points(part_results):
        for seed, result in part_results.get_seeds(points).items():
            record = result.record
            point = "/".join(points if result.attack is None else (*points, result.attack))
            row = {"part": part_results.part.name, "point": point, "seed": seed}
            row |= {name: record[name] for name in ("status", "height", "head")}

            for name in part_results.part.measures:
                value = part_results.get_values(points, name).get(seed)
                if value is not None and not MEASURES[name].timed:
                    row[name] = round(value, 6)
            yield row


def _build_json_content(
    name: str, experiment: Experiment, rows: list[dict[str, Any]], verdicts: Sequence[Verdict]
) -> dict[str, Any]:
    return {
        "experiment": name,
        "version": __version__,
        "title": experiment.title,
        "claims": [verdict.describe() for verdict in verdicts],
        "points": rows,
    }


def _draw_all(directory: Path, all_results: Sequence[PartResults]) -> Iterator[tuple[str, str, str]]:
    """Write each chart as PNG and SVG. Yield the chart's part, its title, and its file name without suffix."""
    for part in all_results:
        for index, chart in enumerate(part.part.charts, 1):
            name = f"{part.part.name}-{index}"
            if draw_chart(chart, part, directory / name):
                yield part.part.name, chart.title, name


def _build_markdown(
    name: str,
    experiment: Experiment,
    all_results: Sequence[PartResults],
    pictures: Sequence[tuple[str, str, str]],
    summary: ExperimentSummary,
) -> str:
    """Return the text of report.md. Each of ``pictures`` is a part's name, a title, and a file name without suffix."""
    lines = [f"# {experiment.title}", ""]
    if summary.missing:
        lines += [f"**Incomplete: {summary.missing} of {summary.trials} trials are missing.**", ""]

    images = [(part_name, f"![{title}]({file}.png)") for part_name, title, file in pictures]
    answer_verdicts = summary.verdicts[: len(experiment.answer)]
    if answer_verdicts:
        lines += [*(f"- {_OUTCOME_PREFIXES[verdict.outcome]}{verdict.claim.claim}" for verdict in answer_verdicts), ""]
        if images:  # the first chart illustrates the answer, and is not repeated in its part
            _, first_image = images.pop(0)
            lines += [first_image, ""]

    lines += ["## The question", "", experiment.question, "", *_build_claims(summary.verdicts)]
    for part in all_results:
        lines += [f"## {part.part.title or part.part.name}", "", *_build_part(part), ""]
        for part_name, image in images:
            if part_name == part.part.name:
                lines += [image, ""]

    if experiment.notes:
        lines += ["## What to keep in mind", "", *(f"- {note}" for note in experiment.notes), ""]
    lines += _build_failures(summary.failures)
    lines += ["## How it was measured", "", *_build_conditions(name, summary)]
    return "\n".join(lines) + "\n"


def _build_claims(verdicts: Sequence[Verdict]) -> list[str]:
    """Return the Markdown section with a table of all claims and their verdicts, or no lines if there are no claims."""
    if not verdicts:
        return []

    rows = []
    for verdict in verdicts:
        claim = verdict.claim
        statement = f"{claim.claim} Published: {claim.published}." if claim.published else claim.claim
        measurement = f"{verdict.explanation}. {claim.differs}" if claim.differs else verdict.explanation
        rows.append((statement, claim.source, measurement, f"**{verdict.outcome}**"))

    legend = "In a tie, the confidence interval allows both answers."
    return ["## Claims and measurements", "", *build_table(("claim", "source", "here", ""), rows), "", legend, ""]


def _build_part(part_results: PartResults) -> list[str]:
    """Return the Markdown lines of one part: its table of results, and notes on baseline, target and unusual trials."""
    part = part_results.part
    lines = _build_results_table(part_results)

    if part.baseline:
        lines += ["", f"The baseline is {', '.join(part.baseline.values())}, with the same seed."]
    if part.target is not None:
        lines += ["", f"The target is a test accuracy of {part.target:g} %."]

    return lines + _build_stopped_chains(part_results) + _build_deviations(part_results)


def _build_results_table(part_results: PartResults) -> list[str]:
    """Return a Markdown table with one row for each combination of points, and one column for each measure."""
    part = part_results.part
    has_worst_of = any(point.worst_of for axis in part.axes for point in axis.points)
    titles = [*(axis.name for axis in part.axes), *(MEASURES[name].label for name in part.measures), "seeds"]
    if has_worst_of:
        titles.append("worst attack tried")

    rows = []
    for points in _list_points(part_results):
        results = list(part_results.get_seeds(points).values())
        estimates = [_format_estimate(part_results, points, name, len(results)) for name in part.measures]
        cells = [*points, *estimates, str(len(results))]
        if has_worst_of:
            worst = results[0].attack if results else None
            cells.append(worst or "-")
        rows.append(cells)

    return build_table(titles, rows)


def _build_stopped_chains(part_results: PartResults) -> list[str]:
    """Return a Markdown list of the trials whose chain stopped early, with the reasons; no lines if there are none."""
    list_items = []
    for points in _list_points(part_results):
        for seed, result in part_results.get_seeds(points).items():
            if result.has_stopped:
                list_items.append(f"- {'/'.join(points)}, seed {seed}: {result.record['reason']}")
    if not list_items:
        return []

    lines = ["", "Chains that stopped early:", "", *list_items[:_MAX_FAILURES]]
    if len(list_items) > _MAX_FAILURES:
        lines.append(f"- and {len(list_items) - _MAX_FAILURES} more")
    return lines


def _build_deviations(part_results: PartResults) -> list[str]:
    """Return a collapsed Markdown list of where trials differed from their settings; no lines if none did.

    For each combination of points, it shows only the seed with the most deviations.
    """
    lines = []
    for points in _list_points(part_results):
        deviations_by_seed = {
            seed: result.record.get("deviations", []) for seed, result in part_results.get_seeds(points).items()
        }
        if any(deviations_by_seed.values()):
            seed, sentences = max(deviations_by_seed.items(), key=lambda item: len(item[1]))
            lines.append(f"- {'/'.join(points)}, seed {seed}: {' '.join(sentences)}")
    if not lines:
        return []

    summary = f"<summary>What the settings do not show, in {show_count(len(lines), 'row')}</summary>"
    return ["", '<details markdown="1">', summary, "", *lines, "", "</details>"]


def _format_estimate(part_results: PartResults, points: Points, measure: str, num_seeds: int) -> str:
    """Return a table cell with a measure's estimate. If not all seeds have a value, the cell says how many do."""
    sample = part_results.get_sample(points, measure)
    if not sample.values:
        return "-"
    if len(sample.values) < num_seeds:
        return f"{sample.show()} ({len(sample.values)} of {num_seeds})"
    return sample.show()


def _build_failures(failures: Sequence[Failure]) -> list[str]:
    if not failures:
        return []
    rows = [(failure.name, " ".join(failure.reason.split())) for failure in failures[:_MAX_FAILURES]]
    more = f"{len(failures) - _MAX_FAILURES} more are in failures.jsonl." if len(failures) > _MAX_FAILURES else ""
    return ["## Trials that failed", "", *build_table(("trial", "why"), rows), "", more, ""]


def _build_conditions(name: str, summary: ExperimentSummary) -> list[str]:
    """Return a Markdown list of how the experiment was run, and how to repeat it."""
    return [
        f"- experiment `{name}`; repeat it with: `{summary.command}`",
        f"- {summary.trials - summary.missing} of {summary.trials} trials, {summary.seeds}; each trial is one "
        "simulation in a process of its own with one thread",
        f"- {INTERVALS} Each seed gives one value, and differences are taken seed by seed. `(3 of 5)` says how many "
        "seeds have a value, if not all do. All seeds share one test set.",
        f"- {summary.seconds / 60:.1f} minutes of one core for all trials together",
        *(f"- machine: {machine}" for machine in summary.machines),
        "- `trials.csv` has one line per trial, with the head of its chain. It depends only on scenario, seed, version "
        "and processor family. The command's output directory also contains each trial's record with its scenario, "
        "which `flobc run --scenario` accepts (`trials/`), and the means (`report.csv`, `report.json`).",
    ]
