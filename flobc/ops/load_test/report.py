"""Writes the report of a load test: throughput and round times as CSV, JSON, Markdown and plots.

A curve is fitted to the results. It shows how many trainers saturate the system.
"""

import dataclasses
import math
import statistics
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from flobc.chain.machine_info import describe_machine
from flobc.errors import DataError
from flobc.ops.load_test.calibration import SCENARIO, build_scenario, describe_costs, fit_costs
from flobc.ops.load_test.conclusion import (
    Limit,
    Work,
    compute_work,
    describe_conclusion,
    describe_work,
    find_limit,
    is_equal_work,
)
from flobc.ops.load_test.measurement import SOURCE, Measurement, compute_percentile
from flobc.ops.load_test.plan import MIN_FIT, LoadPlan, LoadStep, Window
from flobc.ports.scaler import SCALED_ROLES
from flobc.report.confidence_intervals import INTERVALS, NOT_NEGATIVE, Estimate, estimate_mean, get_interval
from flobc.report.plots import AxisLabels, Line, Panel, draw_lines
from flobc.report.writer import build_json, write_files
from flobc.text.formatting import build_table, show_count
from flobc.text.spreadsheets import build_sheet

QUIET_SHARE = 0.05
"""Machines count as quiet if other processes use at most this share of their processors."""
THROUGHPUT = "throughput"
ROUNDS = "rounds"
_TITLES = (
    "ratio",
    "trainers",
    "validators",
    "repeats",
    "rounds",
    "updates_per_s",
    "updates_per_s_low",
    "updates_per_s_high",
    "accepted_share",
    "round_p50_s",
    "round_p95_s",
    "round_p99_s",
    "efficiency",
    "machine_share",
    "others_share",
    "marked",
    "passes",
    "shortened_share",
    "limit",
    "joining_blocks",
    "computing_s_trainer",
    "waiting_s_trainer",
    "computing_s_validator",
    "waiting_s_validator",
)
_LEGEND = (
    f"{INTERVALS} Each repeat gives one value. Percentiles cover the rounds of all repeats. Efficiency is the "
    "throughput per trainer, relative to the step with the fewest trainers. Machine is the highest CPU usage in any "
    "repeat, and others is the part of it that did not belong to the load test; *marked* points are excluded from "
    "the curve."
)


@dataclass(frozen=True)
class StepResult:
    """The results of one step over all its repeats.

    Attributes:
        step: The numbers of nodes.
        repeats: The number of measurements.
        rounds: The number of measured rounds in all of them.
        updates_per_s: The throughput, with its confidence interval. Each repeat gives one value.
        accepted_share: The share of the decided updates that were accepted.
        round_p50_s: The median round time of all repeats.
        round_p95_s: The 95th percentile.
        round_p99_s: The 99th percentile.
        efficiency: The throughput per trainer, relative to the step with the fewest trainers.
        cores: The number of processors that each role used on average.
        machine_share: The highest ``Measurement.machine_share`` of all repeats, or None if unknown.
        others_share: The same for ``Measurement.others_share``.
        marked: Whether ``machine_share`` exceeds the plan's limit. The fit then ignores this step.
        computing_s: How long the busiest node of each role computes in a mean round, where known.
        waiting_s: The rest of that round.
        passes: The mean number of passes of joint scoring in a round.
        shortened_share: The share of the rounds in which the backstop shortened or cancelled the step.
        limit: What limits the speed.
        joining_blocks: The highest value of all repeats in which trainers were added, or None.
    """

    step: LoadStep
    repeats: int
    rounds: int
    updates_per_s: Estimate
    accepted_share: float
    round_p50_s: float
    round_p95_s: float
    round_p99_s: float
    efficiency: float
    cores: dict[str, float]
    machine_share: float | None
    others_share: float | None
    marked: bool
    computing_s: dict[str, float]
    waiting_s: dict[str, float]
    passes: float
    shortened_share: float
    limit: Limit
    joining_blocks: int | None = None

    @property
    def work(self) -> Work:
        """What decides whether this step is comparable with others."""
        return Work(self.passes, self.shortened_share)


@dataclass(frozen=True)
class Fit:
    """The model behind the curve: a round with T trainers takes ``fixed_s`` + T * ``per_trainer_s`` seconds.

    The first part runs in parallel and the second one sequentially, as in Amdahl's law. So throughput never exceeds 1 /
    ``per_trainer_s``. At ``knee`` trainers, another trainer adds half as much throughput as the first one did. If the
    system does not saturate, ``per_trainer_s`` is 0 and the knee is infinite. ``fixed_s`` and ``per_trainer_s`` are
    fitted by least squares.
    """

    fixed_s: float
    per_trainer_s: float

    @property
    def ceiling(self) -> float:
        """The maximum throughput in updates per second."""
        return math.inf if self.per_trainer_s <= 0 else 1 / self.per_trainer_s

    @property
    def knee(self) -> float:
        """The number of trainers that saturates the system."""
        return math.inf if self.per_trainer_s <= 0 else (math.sqrt(2) - 1) * self.fixed_s / self.per_trainer_s

    def compute(self, trainers: float) -> float:
        """Return the throughput that the curve predicts for this number of trainers, in updates per second."""
        return trainers / (self.fixed_s + trainers * self.per_trainer_s)


@dataclass(frozen=True)
class LoadResults:
    """All results in the order of the plan.

    ``fit`` is the curve through the unmarked points of the series (``select_series``), or None if there are too few.
    ``conclusion`` says what to do.
    """

    points: tuple[StepResult, ...]
    fit: Fit | None
    conclusion: str = ""

    @property
    def roles(self) -> list[str]:
        """All roles whose CPU usage was measured."""
        return sorted({role for point in self.points for role in point.cores})

    @property
    def saturated(self) -> StepResult | None:
        """The result with the fewest trainers that saturate the system."""
        knee = math.inf if self.fit is None else self.fit.knee
        reached = [point for point in select_series(self.points) if point.step.trainers >= knee]
        return min(reached, key=lambda point: point.step.trainers, default=None)

    @property
    def best(self) -> StepResult | None:
        """The point with the highest throughput."""
        return max(self.points, key=lambda point: point.updates_per_s.mean, default=None)


def compute_results(plan: LoadPlan, measurements: Sequence[Measurement]) -> LoadResults:
    """Return the results of all steps that were measured at least once."""
    by_step = {step: [each for each in measurements if each.step == step] for step in plan.steps}
    measured_steps = [step for step in plan.steps if by_step[step]]
    if not measured_steps:
        return LoadResults((), None)

    smallest_step = min(measured_steps, key=lambda step: step.trainers)
    base_rate = statistics.fmean(each.updates_per_s for each in by_step[smallest_step]) / smallest_step.trainers
    points = tuple(_build_point(plan, step, by_step[step], base_rate) for step in measured_steps)
    fit = fit_curve(select_fitted(points))
    return LoadResults(points, fit, describe_conclusion(measurements, plan.max_machine_share))


def select_series(points: Sequence[StepResult]) -> list[StepResult]:
    """Return the points that one curve describes, by their number of trainers.

    These are the points with the most common number of validators, because another number changes what each trainer
    costs. If they are too few for a curve, as in a plan of ratios, all points are returned.
    """
    sorted_points = sorted(points, key=lambda point: (point.step.trainers, point.step.validators))
    usual_validators = max(statistics.multimode(point.step.validators for point in points), default=0)
    matching_points = [point for point in sorted_points if point.step.validators == usual_validators]
    return matching_points if len(matching_points) >= MIN_FIT else sorted_points


def select_fitted(points: Sequence[StepResult]) -> list[StepResult]:
    """Return the points of the series that the machine did not limit."""
    return [point for point in select_series(points) if not point.marked]


def fit_curve(points: Sequence[StepResult]) -> Fit | None:
    """Fit the curve, or return None if the points have fewer than three numbers of trainers, or unequal work."""
    usable = [point for point in points if point.updates_per_s.mean > 0]
    if len({point.step.trainers for point in usable}) < MIN_FIT or not is_equal_work([point.work for point in usable]):
        return None

    trainers = [point.step.trainers for point in usable]
    round_times_s = [point.step.trainers / point.updates_per_s.mean for point in usable]
    slope, intercept = statistics.linear_regression(trainers, round_times_s)

    # Neither part of a round can be negative.
    if slope <= 0:
        return Fit(fixed_s=statistics.fmean(round_times_s), per_trainer_s=0.0)
    if intercept <= 0:
        return Fit(fixed_s=0.0, per_trainer_s=statistics.fmean(round_times_s) / statistics.fmean(trainers))
    return Fit(fixed_s=intercept, per_trainer_s=slope)


def _build_point(plan: LoadPlan, step: LoadStep, repeats: Sequence[Measurement], base_rate: float) -> StepResult:
    """Combine a step's repeats. ``base_rate`` is the throughput per trainer that counts as fully efficient."""
    rate = estimate_mean([repeat.updates_per_s for repeat in repeats], NOT_NEGATIVE)
    num_decided = sum(repeat.decided for repeat in repeats)
    work = compute_work(repeats)

    rounds_s = [seconds for repeat in repeats for seconds in repeat.round_s]
    mean_round_s = sum(repeat.seconds for repeat in repeats) / len(rounds_s)
    computing_s: dict[str, float] = {}
    for role in SCALED_ROLES:
        if all(role in repeat.busy_share for repeat in repeats):
            computing_s[role] = sum(repeat.busy_share[role] * repeat.seconds for repeat in repeats) / len(rounds_s)

    roles = sorted({role for repeat in repeats for role in repeat.cores})
    machine_share = _find_highest(repeat.machine_share for repeat in repeats)

    return StepResult(
        step=step,
        repeats=len(repeats),
        rounds=len(rounds_s),
        updates_per_s=rate,
        accepted_share=sum(repeat.accepted for repeat in repeats) / num_decided if num_decided else 0.0,
        round_p50_s=compute_percentile(rounds_s, 0.5),
        round_p95_s=compute_percentile(rounds_s, 0.95),
        round_p99_s=compute_percentile(rounds_s, 0.99),
        efficiency=rate.mean / step.trainers / base_rate if base_rate else 0.0,
        cores={role: statistics.fmean(repeat.cores.get(role, 0.0) for repeat in repeats) for role in roles},
        machine_share=machine_share,
        others_share=_find_highest(repeat.others_share for repeat in repeats),
        marked=machine_share is not None and machine_share > plan.max_machine_share,
        computing_s=computing_s,
        waiting_s={role: mean_round_s - seconds for role, seconds in computing_s.items()},
        passes=work.passes,
        shortened_share=work.shortened_share,
        limit=find_limit(repeats, plan.max_machine_share),
        joining_blocks=_find_highest(repeat.joining_blocks for repeat in repeats),
    )


def _find_highest[Number: (int, float)](values: Iterable[Number | None]) -> Number | None:
    return max((value for value in values if value is not None), default=None)


def draw(results: LoadResults, output: Path) -> None:
    """Draw throughput with its confidence intervals, and percentiles of round times, as PNG and SVG files."""
    # The points of the series come first, so that its curve is one piece.
    series = select_series(results.points)
    points = [*series, *(point for point in results.points if point not in series)]
    names = tuple(point.step.name for point in points)

    rates = [*_build_measured_lines(points), *_build_fitted_lines(results, series)]
    labels = AxisLabels("Throughput", "trainers : validators", "updates decided per second (1/s)", names)
    draw_lines(labels, [Panel("", tuple(rates))], output / THROUGHPUT)

    places = range(len(points))
    percentiles = (
        Line("p50", places, [point.round_p50_s for point in points]),
        Line("p95", places, [point.round_p95_s for point in points]),
        Line("p99", places, [point.round_p99_s for point in points]),
    )
    labels = AxisLabels("Rounds", "trainers : validators", "time between blocks (s)", names)
    draw_lines(labels, [Panel("", percentiles)], output / ROUNDS)


def _build_measured_lines(points: Sequence[StepResult]) -> list[Line]:
    """Return the measured throughputs for the plot. Points that the machine limited form a separate line."""
    lines = []
    for marked, name in ((False, "measured, 95 % interval"), (True, "machine too busy, excluded")):
        places = [place for place, point in enumerate(points) if point.marked is marked]
        if places:
            rates = [points[place].updates_per_s for place in places]
            intervals = [get_interval(rate) for rate in rates]
            lines.append(Line(name, places, [rate.mean for rate in rates], intervals, bars=True, is_joined=False))
    return lines


def _build_fitted_lines(results: LoadResults, series: Sequence[StepResult]) -> list[Line]:
    fit = results.fit
    if fit is None:
        return []

    places = range(len(series))
    lines = [Line("fitted curve", places, [fit.compute(point.step.trainers) for point in series])]
    if results.saturated is not None:  # otherwise it is mostly noise, and dwarfs the measurements
        lines.append(Line("its maximum", places, [fit.ceiling] * len(series)))
    return lines


def write_report(plan: LoadPlan, target: str, output: Path, measurements: Sequence[Measurement]) -> None:
    """Write ``report.csv``, ``report.json``, ``report.md``, plots and the calibrated scenario into ``output``."""
    results = compute_results(plan, measurements)
    texts = {
        "report.csv": _build_csv(results),
        "report.json": build_json(describe_results(plan, target, results), allow_nan=False),
        "report.md": build_markdown(plan, target, results, measurements),
    }
    with suppress(DataError):  # the report says why
        texts[SCENARIO] = build_scenario(fit_costs(measurements, plan.max_machine_share))

    write_files(output, texts)
    if results.points:
        draw(results, output)


def _build_csv(results: LoadResults) -> str:
    """Return one line per step, with the CPU usage of each role in the last columns."""
    rows = []
    for point in results.points:
        row = describe_point(point)
        for name in ("computing_s", "waiting_s", "cores"):
            del row[name]
            row |= {f"{name}_{role}": value for role, value in getattr(point, name).items()}
        rows.append(row)
    return build_sheet([*_TITLES, *(f"cores_{role}" for role in results.roles)], rows)


def describe_point(point: StepResult) -> dict[str, object]:
    """Return a point as JSON data."""
    data = dataclasses.asdict(point)
    rate = data.pop("updates_per_s")
    data |= {"updates_per_s": rate["mean"], "updates_per_s_low": rate["low"], "updates_per_s_high": rate["high"]}
    return {"ratio": point.step.name, **data.pop("step").model_dump(), **data}


def describe_results(plan: LoadPlan, target: str, results: LoadResults) -> dict[str, object]:
    """Return the whole report as JSON data."""
    best = results.best
    saturated = results.saturated
    return {
        "plan": plan.describe(),
        "target": target,
        "points": [describe_point(point) for point in results.points],
        "fit": None if results.fit is None else _describe_fit(results.fit),
        "comparable": is_equal_work([point.work for point in results.points]),
        "best": None if best is None else best.step.name,
        "saturated": None if saturated is None else saturated.step.name,
        "conclusion": results.conclusion,
    }


def _describe_fit(fit: Fit) -> dict[str, float | None]:
    return {
        "fixed_s": fit.fixed_s,
        "per_trainer_s": fit.per_trainer_s,
        "ceiling_updates_per_s": fit.ceiling if math.isfinite(fit.ceiling) else None,
        "knee_trainers": fit.knee if math.isfinite(fit.knee) else None,
    }


def describe_finding(plan: LoadPlan, results: LoadResults) -> str:
    """Say in a few sentences which ratio saturates the system."""
    best = results.best
    fit = results.fit
    marked_points = [point for point in results.points if point.marked]
    if best is None:
        return "There are no measurements yet."

    summary = f"Highest throughput: {best.updates_per_s} updates/s at {best.step.name}."
    if len(results.points) > 1:
        summary += f" {describe_work([point.work for point in results.points])}"
    if marked_points:
        summary += (
            f" At {len(marked_points)} of {len(results.points)} points, a machine used more than "
            f"{plan.max_machine_share:.0%} of its processors. These points are marked and excluded from the curve, "
            "because the machine limited them."
        )

    if not is_equal_work([point.work for point in select_fitted(results.points)]):
        return summary
    if fit is None:
        return f"{summary} Too few points to find the saturating ratio: it takes three unmarked numbers of trainers."
    if not math.isfinite(fit.knee):
        return f"{summary} No saturation: each trainer adds as much throughput as the first one."
    if results.saturated is None:  # the knee would be an extrapolation, often of noise
        return f"{summary} No ratio of this plan saturates the system."

    knee_text = (
        f"Beyond {fit.knee:.1f} trainers, each further trainer adds less than half as much throughput as the first "
        f"one. The curve's maximum is {fit.ceiling:.3g} updates/s"
    )
    if all(point.step.trainers >= fit.knee for point in results.points):
        return f"{summary} {knee_text}. Every ratio of this plan has more trainers than that; try fewer."
    return f"{summary} {knee_text}. **{results.saturated.step.name} saturates the system.**"


def describe_quiet(results: LoadResults) -> str:
    """Say whether other processes worked on the measured machines, because they make the system slower."""
    known_shares = [(point.others_share, point.step.name) for point in results.points if point.others_share is not None]
    if not known_shares:
        return "It is unknown how busy the machines were with other processes."
    share, name = max(known_shares)
    if share <= QUIET_SHARE:
        return f"The machines were quiet: other processes used at most {share:.0%} of the processors."
    return (
        f"**The machines were not quiet:** other processes used up to {share:.0%} of the processors (at {name}). On an "
        "idle machine, the throughput may be higher; repeat the test there."
    )


def describe_calibration(plan: LoadPlan, measurements: Sequence[Measurement]) -> str:
    """Say how to simulate the measured system, or why the measurements do not allow it."""
    try:
        costs = fit_costs(measurements, plan.max_machine_share)
    except DataError as error:
        return str(error)
    return " ".join([f"`flobc run --scenario {SCENARIO}` simulates a system of this speed.", *describe_costs(costs)])


def build_markdown(plan: LoadPlan, target: str, results: LoadResults, measurements: Sequence[Measurement]) -> str:
    """Return the report for people."""
    quiet = describe_quiet(results) if results.points else ""
    lines = [f"# Load test: {plan.name}", "", describe_finding(plan, results), "", quiet, ""]
    lines += _build_deadlines(measurements)
    lines += _build_joining(results)

    plots = f"![Throughput by ratio]({THROUGHPUT}.png) ![Round times by ratio]({ROUNDS}.png)" if results.points else ""
    lines += [*_build_table(results), "", _LEGEND, "", plots, ""]
    lines += _build_fit(results)
    lines += _build_waiting(results)

    lines += ["## Simulation", "", describe_calibration(plan, measurements), ""]
    lines += ["## Method", "", *_build_conditions(plan, target, measurements), ""]
    lines += ["## Checks after each step", ""]
    lines += [f"- {each.step.name}, repeat {each.repeat}: {describe_checks(each)}" for each in measurements]
    if results.conclusion:
        lines += ["", "## Conclusion", "", results.conclusion]

    return "\n".join(lines) + "\n"


def _build_deadlines(measurements: Sequence[Measurement]) -> list[str]:
    """Return a Markdown paragraph on the rounds that waited for their deadline, or no lines if none did."""
    names = dict.fromkeys(each.step.name for each in measurements if each.deadlines)
    if not names:
        return []
    rounds = show_count(sum(each.deadlines for each in measurements), "round")
    return [
        f"**{rounds} waited for the deadline** (at {', '.join(names)}), so the round timeout affects the measurements.",
        "",
    ]


def _build_joining(results: LoadResults) -> list[str]:
    parts = [
        f"{show_count(point.joining_blocks, 'block')} at {point.step.name}"
        for point in results.points
        if point.joining_blocks is not None
    ]
    return [f"Once added trainers were ready, all took part within {', '.join(parts)}.", ""] if parts else []


def _build_table(results: LoadResults) -> list[str]:
    titles = ["trainers : validators", "updates/s", "accepted", "round p50 (s)", "p95 (s)", "p99 (s)", "efficiency"]
    titles += ["machine", "others", *(f"{role} (cores)" for role in results.roles), "repeats (rounds)"]
    return build_table(titles, [_list_cells(point, results.roles) for point in results.points])


def _list_cells(point: StepResult, roles: Sequence[str]) -> list[str]:
    return [
        f"{point.step.name} *marked*" if point.marked else point.step.name,
        str(point.updates_per_s),
        f"{point.accepted_share:.0%}",
        f"{point.round_p50_s:.3g}",
        f"{point.round_p95_s:.3g}",
        f"{point.round_p99_s:.3g}",
        f"{point.efficiency:.0%}",
        "?" if point.machine_share is None else f"{point.machine_share:.0%}",
        "?" if point.others_share is None else f"{point.others_share:.0%}",
        *(f"{point.cores.get(role, 0.0):.2g}" for role in roles),
        f"{point.repeats} ({point.rounds})",
    ]


def _build_waiting(results: LoadResults) -> list[str]:
    """Return the Markdown lines of the section on how long each role computes and waits in a round."""
    titles = [f"{role} {verb} (s)" for role in SCALED_ROLES for verb in ("computes", "waits")]
    rows = []
    for point in results.points:
        parts = [part.get(role) for role in SCALED_ROLES for part in (point.computing_s, point.waiting_s)]
        seconds = ["?" if each is None else f"{each:.3g}" for each in parts]
        rows.append([point.step.name, *seconds, f"{point.passes:.2g}", point.limit])

    return [
        "## Computing and waiting",
        "",
        "Seconds of a mean round, for the busiest node of each role. Computing includes waiting for a free core.",
        "",
        *build_table(["trainers : validators", *titles, "scoring passes", "limit"], rows),
        "",
    ]


def _build_fit(results: LoadResults) -> list[str]:
    fit = results.fit
    if fit is None:
        return []
    names = ", ".join(point.step.name for point in select_fitted(results.points))
    return [
        f"The curve: a round with T trainers takes {fit.fixed_s:.3g} s + T x {fit.per_trainer_s:.3g} s (least squares "
        f"over {names}).",
        "",
    ]


def _build_conditions(plan: LoadPlan, target: str, measurements: Sequence[Measurement]) -> list[str]:
    """Return the Markdown list that says where, with which settings and for how long the test measured."""
    steps: dict[str, list[str]] = {}
    for settings, name in dict.fromkeys((each.settings, each.step.name) for each in measurements if each.settings):
        steps.setdefault(settings, []).append(name)

    return [
        f"- on {target}",
        *(f"- at {', '.join(names)}, the chain ran with `{settings}`" for settings, names in steps.items()),
        f"- {show_count(plan.repeats, 'repeat')} for each number of validators, forwards and backwards in turn",
        f"- warm-up {describe_window(plan.warm_up)}, measured for {describe_window(plan.measure)}",
        f"- at the end, drained until no block arrived for {plan.drain.quiet_s:g} s",
        f"- repeat with: `flobc ops load-test {SOURCE} --out DIR`, and the same `--dir` or `--release` if it had one",
        f"- run from: {describe_machine()}",
    ]


def describe_checks(measurement: Measurement) -> str:
    """Return which blocks were measured, and what was verified afterwards."""
    return "; ".join([measurement.blocks, *(f"{name}: {words}" for name, words in measurement.checks.items())])


def describe_window(window: Window) -> str:
    """Return the length of a phase."""
    return show_count(window.rounds, "round") if window.rounds is not None else f"{window.seconds:g} s"
