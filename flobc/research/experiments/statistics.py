"""Compute means with confidence intervals, curves and verdicts from the results of trials."""

import bisect
import math
import statistics
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Literal

from flobc.report.confidence_intervals import (
    PERCENT,
    UNBOUNDED,
    Estimate,
    Range,
    estimate_mean,
    get_interval,
    show_digits,
)
from flobc.research.experiments.definition import Claim, Experiment, Part
from flobc.research.experiments.measures import BASELINE_MEASURES, MEASURES, MISSED, RoundTest, TrialResult
from flobc.research.experiments.trials import Overrides, count_seeds

Points = tuple[str, ...]
"""One point of each axis, in the order of the axes."""
_TIME_CURVE_STEPS = 200
"""Number of points of a curve over time."""


@dataclass(frozen=True)
class Sample:
    """One value for each seed that has one, and the range of possible values.

    A trial that misses its target has ``MISSED``, which is infinite. So the difference of two trials is infinite if
    one of them misses, and NaN if both do.
    """

    values: Sequence[float]
    possible: Range = UNBOUNDED

    @property
    def finite(self) -> list[float]:
        """The values of the seeds without a miss."""
        return [value for value in self.values if math.isfinite(value)]

    @property
    def num_missed(self) -> int:
        """The number of seeds with a miss."""
        return len(self.values) - len(self.finite)

    @property
    def estimate(self) -> Estimate | None:
        """The mean with its interval, or None if there are no values, or if a seed has a miss."""
        return estimate_mean(self.values, self.possible) if self.values and not self.num_missed else None

    def show(self, unit: str = "") -> str:
        """Return the estimate and its unit, or else the number of misses and the mean of the other seeds."""
        if not self.num_missed:
            return f"{self.estimate}{unit}"

        misses = f"a miss in {self.num_missed} of {len(self.values)} seeds"
        if not self.finite:
            return misses
        return f"{misses} (others: {show_digits(statistics.fmean(self.finite))}{unit})"


@dataclass(frozen=True)
class PartResults:
    """A part of an experiment with the results of its trials, by points and seed.

    ``num_seeds`` is the number of seeds that each point has when all trials have a result.
    """

    part: Part
    results: Mapping[tuple[Points, int], TrialResult]
    num_seeds: int

    def get_seeds(self, points: Points) -> dict[int, TrialResult]:
        """Return the results of the trial at ``points``, by seed."""
        return {
            seed: replace(result, has_fixed_time=self.part.fixed_time)
            for (result_points, seed), result in sorted(self.results.items())
            if result_points == points
        }

    def get_values(self, points: Points, measure: str) -> dict[int, float]:
        """Return a measure's value at ``points`` by seed. Seeds whose trial lacks the measure are left out."""
        results = self.get_seeds(points)
        targets: Mapping[int, float | None] = dict.fromkeys(results, self.part.target)
        if measure in BASELINE_MEASURES:  # each seed's target is then the baseline's value with the same seed
            point_by_axis = {axis.name: point for axis, point in zip(self.part.axes, points, strict=True)}
            baseline_points = self.select_points(point_by_axis | self.part.baseline)
            targets = self.get_values(baseline_points, BASELINE_MEASURES[measure])

        values = {seed: MEASURES[measure].compute(result, targets.get(seed)) for seed, result in results.items()}
        return {seed: value for seed, value in values.items() if value is not None}

    def get_sample(self, points: Points, measure: str) -> Sample:
        """Return a measure's values at ``points``, for all seeds that have one."""
        return Sample(list(self.get_values(points, measure).values()), MEASURES[measure].possible)

    def select_points(self, chosen: Mapping[str, str]) -> Points:
        """Return one point for every axis: the selected point, or the axis's first point if none is selected."""
        return tuple(chosen.get(axis.name, axis.points[0].name) for axis in self.part.axes)


def choose_worst(attacks: Mapping[str | None, Mapping[int, TrialResult]]) -> dict[int, TrialResult]:
    """Return the results, by seed, of the attack that does the most harm. ``attacks`` has the results of each attack.

    A backdoor's harm is its success rate, and that of other attacks the loss of settled accuracy. The mean over the
    seeds decides, because the worst result of each single seed would also collect chance. Only seeds that have a result
    for every attack count, so an unfinished search never looks like a defence.
    """
    seeds = sorted(set.intersection(*(set(by_seed) for by_seed in attacks.values())))
    worst = max(attacks, key=lambda attack: sum(_measure_harm(attacks[attack][seed]) for seed in seeds))
    return {seed: replace(attacks[worst][seed], attack=worst) for seed in seeds}


def _measure_harm(result: TrialResult) -> float:
    success = MEASURES["backdoor_success"].compute(result, None)
    if success is not None:
        return success

    accuracy = MEASURES["settled_accuracy"].compute(result, None) or 0.0
    return -accuracy


def group_by_part(
    experiment: Experiment, overrides: Overrides, results: Mapping[tuple[str, Points, int], TrialResult]
) -> list[PartResults]:
    """Return each part of an experiment with the results of its trials."""
    all_results = []
    for part in experiment.parts:
        results_of_part = {
            (points, seed): result for (name, points, seed), result in results.items() if name == part.name
        }
        all_results.append(PartResults(part, results_of_part, count_seeds(experiment, part, overrides)))
    return all_results


@dataclass(frozen=True)
class Curve:
    """A line of a chart. At each position in ``xs`` (a round, a time or a size) it has a mean over all seeds."""

    xs: tuple[float, ...]
    estimates: tuple[Estimate, ...]


def build_round_curve(results: Sequence[TrialResult]) -> Curve:
    """Return the test accuracy in percent by round. Rounds that some seeds did not reach are left out."""
    if not results:
        return Curve((), ())

    curves = [{test.height: test.accuracy for test in result.list_tests()} for result in results]
    heights = sorted(set.intersection(*(set(curve) for curve in curves)))
    estimates = [estimate_mean([curve[height] for curve in curves], PERCENT) for height in heights]
    return Curve(tuple(map(float, heights)), tuple(estimates))


def build_bytes_curve(results: Sequence[TrialResult]) -> Curve:
    """Return the test accuracy in percent by the megabytes that the average trainer has sent and received."""
    if not all(result.has_chain and result.record["height"] for result in results):
        return Curve((), ())

    curve = build_round_curve(results)
    bytes_by_seed = [result.get_column("trainer_bytes") for result in results]

    megabytes = []
    for height in curve.xs:
        index = int(height) - 1  # the columns begin with block 1
        megabytes.append(statistics.fmean(column[index] for column in bytes_by_seed) / 1e6)
    return replace(curve, xs=tuple(megabytes))


def build_time_curve(results: Sequence[TrialResult], until_s: float | None) -> Curve:
    """Return the mean test accuracy in percent by virtual seconds.

    The mean at a time covers the newest model of each seed.
    """
    tests_by_seed = [result.list_tests() for result in results]
    if not tests_by_seed or not all(tests_by_seed) or not all(result.has_chain for result in results):
        return Curve((), ())

    # The curve covers the time in which every seed has a model and still runs.
    start_s = max(tests[0].virtual_ms for tests in tests_by_seed) / 1000
    stop_s = min(tests[-1].virtual_ms for tests in tests_by_seed) / 1000
    if until_s is not None:
        stop_s = min(stop_s, until_s)
    if stop_s < start_s:
        return Curve((), ())

    xs = [start_s]
    if stop_s > start_s:
        xs = [start_s + (stop_s - start_s) * step / _TIME_CURVE_STEPS for step in range(_TIME_CURVE_STEPS + 1)]
    estimates = [estimate_mean([_find_accuracy(tests, x) for tests in tests_by_seed], PERCENT) for x in xs]
    return Curve(tuple(xs), tuple(estimates))


def _find_accuracy(tests: Sequence[RoundTest], at_s: float) -> float:
    """Return the accuracy of the newest model at a virtual time."""
    newest = bisect.bisect_right(tests, at_s, key=lambda test: test.virtual_ms / 1000) - 1
    return tests[newest].accuracy


def build_trust_curves(results: Sequence[TrialResult]) -> list[Curve]:
    """Return a curve for each trainer: its share of all trust in percent, round by round."""
    tables = [result.record["trust"] for result in results]  # for each seed, the shares by trainer and round
    if not tables or not all(tables):
        return []

    num_trainers = min(len(table) for table in tables)
    curves = []
    for trainer in range(num_trainers):
        num_rounds = min(len(table[trainer]) for table in tables)
        heights = tuple(float(index + 1) for index in range(num_rounds))
        shares_by_round = [[100 * table[trainer][index] for table in tables] for index in range(num_rounds)]
        curves.append(Curve(heights, tuple(estimate_mean(shares, PERCENT) for shares in shares_by_round)))
    return curves


Outcome = Literal["met", "not met", "tie", "open"]
"""``tie``: the confidence interval allows both answers. ``open``: values are missing, or one seed gives no interval."""
_PRECEDENCE: tuple[Outcome, ...] = ("not met", "open", "tie", "met")
"""A claim about several points has the first of these outcomes that any of them has."""


@dataclass(frozen=True)
class Verdict:
    """A claim and the result of its check."""

    claim: Claim
    outcome: Outcome
    explanation: str

    def describe(self) -> dict[str, str]:
        """Return the verdict as JSON data."""
        claim = self.claim
        return {"claim": claim.claim, "outcome": self.outcome, "found": self.explanation, "source": claim.source}


def check_claim(claim: Claim, part_results: PartResults) -> Verdict:
    """Check a claim against the results of its part, and return the outcome with an explanation.

    A claim either bounds a measure, or says which point has its highest or lowest value. The outcome is ``open`` if
    values are missing, unless the existing values already refute the claim.
    """
    samples = {name: _get_sample(claim, part_results, name) for name in _list_claimed_points(claim, part_results)}
    known_samples = {name: sample for name, sample in samples.items() if sample.values}
    claimed_best = claim.highest if claim.highest is not None else claim.lowest
    if not known_samples or (claimed_best is not None and claimed_best not in known_samples):
        return Verdict(claim, "open", "not measured yet")

    if claimed_best is None:
        outcomes, explanation = _check_bound(claim, known_samples)
    else:
        outcomes, explanation = _check_best(claim, part_results, claimed_best, known_samples)

    if "open" in outcomes:
        explanation += "; one seed gives no interval"
    num_missing = len(samples) - len(known_samples)
    if num_missing:
        outcomes.append("open")
        explanation += f"; {num_missing} of {len(samples)} points have no value"

    # The seeds without a value are often those that went wrong, so the others alone show nothing.
    fewest_seeds = min(len(sample.values) for sample in known_samples.values())
    if fewest_seeds < part_results.num_seeds:
        outcomes.append("open")
        explanation += f"; only {fewest_seeds} of {part_results.num_seeds} seeds have a value"

    return Verdict(claim, min(outcomes, key=_PRECEDENCE.index, default="open"), explanation)


def _judge(sample: Sample, holds: Callable[[float], bool]) -> Outcome:
    """Judge a condition at both ends of a sample's confidence interval.

    Return ``met`` if it holds at both, ``tie`` at one, ``not met`` at neither, and ``open`` if there is no interval.
    """
    if len(sample.values) < 2:
        return "open"

    interval = None if sample.estimate is None else get_interval(sample.estimate)
    if interval is None:
        return _judge_with_misses(sample, holds)
    if all(map(holds, interval)):
        return "met"
    return "tie" if any(map(holds, interval)) else "not met"


def _judge_with_misses(sample: Sample, holds: Callable[[float], bool]) -> Outcome:
    """Judge a condition on a sample that has no mean, because some seeds have missed their target.

    A miss is an infinite value. The condition is not met if it fails for all of these, and met if it holds for every
    seed. Otherwise the outcome is a tie.
    """
    infinities = [value for value in sample.values if math.isinf(value)]
    if infinities and not any(map(holds, infinities)):
        return "not met"

    # A difference between two misses is NaN, for which no condition holds.
    return "met" if all(map(holds, sample.values)) else "tie"


def _check_bound(claim: Claim, samples: dict[str, Sample]) -> tuple[list[Outcome], str]:
    """Compare each point's sample with the claim's ``at_most`` or ``at_least``.

    Returns:
        The outcome at each point, and an explanation that names the worst point.
    """
    is_upper = claim.at_most is not None
    bound = (claim.at_most if is_upper else claim.at_least) or 0.0
    sign = 1 if is_upper else -1

    def rank(name: str) -> tuple[int, float]:
        """Return a key that is largest for the worst point: its misses that violate the bound, and then its mean."""
        sample = samples[name]
        num_violating_misses = sample.values.count(sign * MISSED)
        signed_mean = sign * statistics.fmean(sample.finite) if sample.finite else -math.inf
        return num_violating_misses, signed_mean

    outcomes = {name: _judge(sample, lambda value: sign * value <= sign * bound) for name, sample in samples.items()}

    worst_point = max(samples, key=rank)
    explanation = samples[worst_point].show(_get_unit(claim))
    if worst_point:  # a claim without the key ``over`` has one point, which has no name
        explanation += f" at {worst_point}, the worst of {len(samples)}"
    explanation += f"; claimed at {'most' if is_upper else 'least'} {bound:g}"

    for outcome in ("not met", "tie"):
        names = [name for name in samples if outcomes[name] == outcome]
        if set(names) - {worst_point}:  # the worst point is named above already
            explanation += f"; {outcome} at {', '.join(names)}"
    return list(outcomes.values()), explanation


def _check_best(
    claim: Claim, part_results: PartResults, claimed_best: str, samples: dict[str, Sample]
) -> tuple[list[Outcome], str]:
    """Check that the point ``claimed_best`` has a higher or lower value than each other point, seed by seed.

    Returns:
        The outcome against each other point, and an explanation that lists these points by outcome.
    """
    sign = 1 if claim.highest is not None else -1
    values_by_point = {
        name: part_results.get_values(part_results.select_points({**claim.of, str(claim.over): name}), claim.measure)
        for name in samples
    }

    outcomes: dict[str, Outcome] = {}
    for name in samples:
        if name == claimed_best:
            continue
        gaps = _subtract(values_by_point[claimed_best], values_by_point[name])
        is_always_equal = len(gaps.values) > 1 and not any(gaps.values)
        outcomes[name] = "tie" if is_always_equal else _judge(gaps, lambda value: sign * value > 0)

    explanation = f"{claimed_best} has {samples[claimed_best].show(_get_unit(claim))}"
    for outcome, verb in (("not met", "is behind"), ("tie", "ties with"), ("met", "is ahead of")):
        names = [f"{name} ({_show_briefly(samples[name])})" for name in outcomes if outcomes[name] == outcome]
        if names:
            explanation += f"; it {verb} {', '.join(names)}"
    return list(outcomes.values()), explanation


def _show_briefly(sample: Sample) -> str:
    if sample.estimate is None:
        return f"{sample.num_missed} of {len(sample.values)} miss"
    return show_digits(sample.estimate.mean)


def _list_claimed_points(claim: Claim, part_results: PartResults) -> list[str]:
    if claim.over is None:
        return [""]
    left_out = (claim.less or {}).get(claim.over)
    return [point.name for point in part_results.part.get_axis(claim.over).points if point.name != left_out]


def _get_sample(claim: Claim, part_results: PartResults, name: str) -> Sample:
    """Return the values that a claim checks at the point ``name`` of its axis ``over``.

    With the key ``less``, each value is a difference between two points.
    """
    over_selection = {} if claim.over is None else {claim.over: name}
    points = part_results.select_points({**claim.of, **over_selection})
    if claim.less is None:
        return part_results.get_sample(points, claim.measure)

    subtracted_points = part_results.select_points({**over_selection, **claim.less})
    values = part_results.get_values(points, claim.measure)
    subtracted_values = part_results.get_values(subtracted_points, claim.measure)
    return _subtract(values, subtracted_values)


def _subtract(values: Mapping[int, float], others: Mapping[int, float]) -> Sample:
    return Sample([value - others[seed] for seed, value in values.items() if seed in others])


def _get_unit(claim: Claim) -> str:
    unit = MEASURES[claim.measure].unit
    if claim.less is not None and unit == "%":
        return " points"
    return f" {unit}" if unit else ""
