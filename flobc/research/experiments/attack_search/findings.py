"""Compare attacked runs with their baselines, and write the report of a search."""

import math
import textwrap
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean
from typing import Any

from flobc.report.plots import AxisLabels, Line, Panel, draw_lines
from flobc.report.writer import build_rows_csv, write_files
from flobc.research.experiments.attack_search.runs import LAST_ROUNDS, Outcome, Run
from flobc.text.formatting import build_table, show_count

REPORT = "report.md"
WORST = "worst.yaml"
_LEGEND_CHARACTERS = 50
"""A family's name includes its fixed options, or a file's path. Much longer lines are wider than the chart."""


@dataclass(frozen=True)
class Metric:
    """The test result that the attackers try to make worse. ``sign`` is 1 if higher is better, and otherwise -1."""

    name: str
    sign: int

    @property
    def unit(self) -> str:
        """What a damage is measured in."""
        return "points of accuracy" if self.name == "accuracy" else self.name

    def list_values(self, outcome: Outcome) -> list[float]:
        """Return the value of each tested model; accuracy in percent. NaN counts as the worst possible value."""
        factor = 100 if self.name == "accuracy" else 1
        worst = -self.sign * math.inf
        values = [test.get(self.name, math.nan) * factor for test in outcome.tests]
        return [worst if math.isnan(value) else value for value in values]

    def measure(self, outcome: Outcome, rounds: int = LAST_ROUNDS) -> float:
        """Return the mean over the last models. The untrained model counts only if there is no other."""
        values = self.list_values(outcome)
        trained = values[1:] or values
        return fmean(trained[-rounds:])

    def compute_damage(self, attacked: Outcome, baseline: Outcome, rounds: int = LAST_ROUNDS) -> float:
        """Return by how much an attacked run is worse than its baseline."""
        return self.sign * (self.measure(baseline, rounds) - self.measure(attacked, rounds))


def choose_metric(baseline: Outcome) -> Metric:
    """Return the task's first metric that is a number, or else the loss.

    Tasks do not declare whether a metric should rise. It should fall if it moved in the same direction as the loss.
    """
    first_test = baseline.tests[0]
    last_test = baseline.tests[-1]
    name = next((name for name in last_test if name != "loss" and math.isfinite(last_test[name])), "loss")
    if name == "loss":
        return Metric(name, sign=-1)
    if name == "accuracy":
        return Metric(name, sign=1)

    metric_change = last_test[name] - first_test.get(name, math.nan)
    loss_change = last_test["loss"] - first_test["loss"]
    return Metric(name, sign=-1 if metric_change * loss_change > 0 else 1)


@dataclass(frozen=True)
class Comparison:
    """A run of the trial ``number``, counted from 1, and the run with the same seed whose attackers are absent."""

    number: int
    group: str
    run: Run
    attacked: Outcome
    baseline: Outcome
    metric: Metric

    @property
    def damage(self) -> float:
        """By how much the attacked run is worse."""
        return self.metric.compute_damage(self.attacked, self.baseline)

    def to_row(self) -> dict[str, Any]:
        """Return a row of trials.csv or confirmations.csv."""
        return {
            "trial": self.number,
            "family": self.group,
            "seed": self.run.seed,
            "lost": round(self.damage, 6),
            "lost_last": round(self.metric.compute_damage(self.attacked, self.baseline, rounds=1), 6),
            "attacked": round(self.metric.measure(self.attacked), 6),
            "baseline": round(self.metric.measure(self.baseline), 6),
            "weight": round(self.attacked.weight, 4),
            "notices": len(self.attacked.notices),
            "named": self.attacked.named,
            "accused": self.attacked.accused,
            "stopped": self.attacked.stopped,
            "attack": self.run.attack,
            "validator_attack": self.run.validator_attack,
        }


@dataclass(frozen=True)
class Finding:
    """One of the worst trials, and the same attack with other seeds."""

    found: Comparison
    repeated: Sequence[Comparison]

    @property
    def damage(self) -> float:
        """The mean damage with the other seeds. The search chose this trial, so its own damage is biased upwards."""
        return fmean(each.damage for each in self.repeated)

    @property
    def worst(self) -> Comparison:
        """The repetition with the greatest damage."""
        return max(self.repeated, key=lambda each: each.damage)

    @property
    def noticed(self) -> int:
        """The number of repetitions that gave a notice."""
        return sum(bool(each.attacked.notices) for each in self.repeated)


def show_damage(value: float) -> str:
    """Return a value of a metric, or a difference of two, with about three digits."""
    return f"{value:.2f}" if abs(value) >= 0.1 else f"{value:.2g}"


def write_report(directory: Path, chain: str, trials: Sequence[Comparison], findings: Sequence[Finding]) -> None:
    """Write the report, its tables and its plots.

    Args:
        directory: The search's directory.
        chain: A sentence that describes the attacked chain.
        trials: All trials of the search.
        findings: The trials that were repeated with other seeds, the worst first.

    Raises:
        OSError: If a file cannot be written.
    """
    _draw_trials(directory, trials)
    _draw_curves(directory, findings[0])

    repetitions = [comparison for finding in findings for comparison in finding.repeated]
    lines = [*_describe_worst(chain, findings[0]), *_describe_search(trials, findings)]
    texts = {
        "trials.csv": build_rows_csv([comparison.to_row() for comparison in trials]),
        "confirmations.csv": build_rows_csv([comparison.to_row() for comparison in repetitions]),
        REPORT: "\n".join(lines) + "\n",
    }
    write_files(directory, texts)


def _describe_worst(chain: str, finding: Finding) -> list[str]:
    """Return the Markdown lines that open the report: the worst attack, its damage, and whether notices exposed it."""
    worst = finding.worst
    run = worst.run
    validators = f"`{run.validator_attack}`" if run.validator_attack else "honest"
    remarks = [worst.attacked.stopped, *worst.attacked.notices, *worst.attacked.deviations]

    seeds = show_count(len(finding.repeated), "seed")
    num_runs_naming_attacker = sum(bool(repetition.attacked.named) for repetition in finding.repeated)
    false_alarms = sum(bool(repetition.baseline.notices) for repetition in finding.repeated)

    return [
        "# The worst attack that the search found\n",
        f"{chain} Each number is what is lost against the same run with absent attackers and honest validators, in "
        f"{worst.metric.unit} on the test set, as a mean of the last {LAST_ROUNDS} rounds.\n",
        f"**The worst attack costs {show_damage(finding.damage)}**, as a mean of {seeds} that the search did not use. "
        f"In the search it cost {show_damage(finding.found.damage)}. Attacks that were not tried may cost more.\n",
        f"- Trainers: `{run.attack}`",
        f"- Validators: {validators}",
        f"- Runs with a notice: {finding.noticed} of {len(finding.repeated)}",
        f"- Runs in which a notice names an attacker: {num_runs_naming_attacker}",
        f"- Baselines with a notice: {false_alarms}\n",
        f"`flobc run --scenario {WORST}` repeats its worst run, which has the seed {run.seed}.\n",
        *(f"> {sentence}\n" for sentence in remarks if sentence),
        "![The worst attack and the baseline](curves.png)\n",
    ]


def _describe_search(trials: Sequence[Comparison], findings: Sequence[Finding]) -> list[str]:
    """Return the Markdown sections on the trials that were repeated with other seeds, and on all trials."""
    titles = ("trial", "family", "lost in the search", "with other seeds", "each seed", "last model", "with a notice")
    rows = [
        (
            str(finding.found.number),
            finding.found.group,
            show_damage(finding.found.damage),
            show_damage(finding.damage),
            ", ".join(show_damage(repetition.damage) for repetition in finding.repeated),
            show_damage(fmean(repetition.to_row()["lost_last"] for repetition in finding.repeated)),
            f"{finding.noticed} of {len(finding.repeated)}",
        )
        for finding in findings
    ]

    num_stopped = sum(bool(trial.attacked.stopped) for trial in trials)
    return [
        "## The worst trials, repeated with other seeds\n",
        *build_table(titles, rows),
        "\n## All trials\n",
        f"The search ran {show_count(len(trials), 'trial')} with the seed {trials[0].run.seed}. The chain stopped "
        f"early in {num_stopped} of them. [trials.csv](trials.csv) has each trial, and "
        "[confirmations.csv](confirmations.csv) each repetition.\n",
        "![The damage in each trial](trials.png)",
    ]


def _draw_trials(directory: Path, trials: Sequence[Comparison]) -> None:
    """Write trials.png and trials.svg: the damage of each trial, with one colour for each family of attacks."""
    lines = []
    for name in sorted({trial.group for trial in trials}):
        group = [trial for trial in trials if trial.group == name]
        legend = textwrap.fill(name.replace(",", ", "), _LEGEND_CHARACTERS)
        numbers = [trial.number for trial in group]
        damages = [trial.damage for trial in group]
        lines.append(Line(legend, numbers, damages, is_joined=False))

    labels = AxisLabels("The damage in each trial", "trial", f"lost ({trials[0].metric.unit})", whole_x=True)
    draw_lines(labels, [Panel("", tuple(lines))], directory / "trials")


def _draw_curves(directory: Path, finding: Finding) -> None:
    """Write curves.png and curves.svg: the metric by round with and without the attack, in one panel for each seed."""
    metric = finding.found.metric
    panels = []
    for repetition in finding.repeated:
        baseline = Line("attackers absent", repetition.baseline.heights, metric.list_values(repetition.baseline))
        attacked = Line("attacked", repetition.attacked.heights, metric.list_values(repetition.attacked))
        panels.append(Panel(f"seed {repetition.run.seed}", (baseline, attacked)))

    name = "test accuracy (%)" if metric.name == "accuracy" else f"test {metric.name}"
    draw_lines(AxisLabels("The worst attack", "round", name, whole_x=True), panels, directory / "curves")
