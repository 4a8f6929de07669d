"""Arrange the sites' performance for the page, and say what it means (RESULTS-10 to RESULTS-12, RESULTS-16)."""

import math
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Literal

from flobc.studies.results.figures import METRICS, MetricName, OutcomeKind, Performance, SiteFigures
from flobc.studies.results.pooling import (
    EventCount,
    Interval,
    RandomEffects,
    compute_interval,
    fit_observed_expected,
    fit_random_effects,
    get_scale,
    pool,
)
from flobc.studies.results.results import Results, SiteResult
from flobc.studies.results.rounding import count_decimals
from flobc.text.formatting import show_count

Rival = Literal["minus_constant", "minus_alone"]
Verdict = Literal["better", "worse", "unclear"]

_METRIC_TITLES: dict[MetricName, str] = {
    "auc": "AUC",
    "accuracy": "accuracy",
    "r2": "R²",
    "c_index": "C-index",
    "mae": "mean absolute error",
    "brier": "Brier score",
    "slope": "calibration slope",
    "observed_expected": "O/E",
    "mean_error": "mean error",
}
CHANCE: dict[MetricName, float] = {"auc": 0.5, "c_index": 0.5, "r2": 0.0}
"""The metrics that a constant answer has on any data."""
_IDEAL_VALUES: dict[MetricName, float] = {"slope": 1.0, "observed_expected": 1.0, "mean_error": 0.0}
_WITHHELD_REASONS = {
    "": "no model was measured",
    "few_patients": "withheld: too few patients",
    "few_alike": "withheld: too few patients have the same inputs",
    "few_events": "withheld: too few patients with or without the event",
    "undefined": "the model's outputs define no metric",
}
_SITE_CAUTIONS: tuple[tuple[Callable[[SiteResult, SiteFigures], object], str], ...] = (
    (
        lambda _, figures: figures.withheld == "few_alike",
        "At {}, the model's inputs have so few combinations that its metrics would reveal patients; merge rare "
        "values, or measure more patients.",
    ),
    (
        lambda site, figures: figures.performance and site.may_have_trained,
        "The rows of {} may have trained the model, so their metrics may be too good, and are not pooled.",
    ),
    (
        lambda _, figures: figures.performance and figures.rows == "test" and figures.flow.has_shared_patients,
        "At {}, test patients also have rows that trained or chose the model, so the metrics may be too good; "
        "repeat this with --group-by.",
    ),
    (
        lambda _, figures: figures.performance and figures.rows == "validation",
        "At {}, the script measured the examples that also chose the model, so the metrics may be too good.",
    ),
    (
        lambda _, figures: figures.performance and figures.performance.is_winsorised,
        "At {}, extreme outcomes or predictions were winsorised to protect single patients, so the real errors "
        "may be larger, and there is no verdict on calibration.",
    ),
)
"""When a caution applies to a site, and its sentence with a place for the sites' names."""
_SAFE_THRESHOLDS = 4
"""A site with this many times ``min_patients`` events would hardly ever have too few, so it was not selected."""
_SMALL_SAMPLE = 30
"""With fewer events, the interval of an AUC is about 0.2 wide. Validation studies should have 100."""
_WIDEST_BOUNDS = 1000
"""Wider bounds of a site's events say too little to be worth adding up their likelihood."""
_PLAIN_NUMBER_RANGE = (1e-6, 1e9)
"""Outside this range, a number is shorter with an exponent."""


def show_numbers(*values: float, decimals: int | None = None) -> list[str]:
    """Return numbers with these ``decimals``. The default is three, or enough for two digits of the largest."""
    largest = max(map(abs, values)) or 1.0
    if decimals is None:
        decimals = max(3, 1 - math.floor(math.log10(largest)))
    style = f"z.{max(0, decimals)}f" if _PLAIN_NUMBER_RANGE[0] <= largest < _PLAIN_NUMBER_RANGE[1] else "z.3g"
    return [format(value, style) for value in values]


def show_value_and_ends(interval: Interval) -> list[str]:
    """Return an interval's numbers. An end that would round to 0 keeps one digit, because its sign is a verdict."""
    ends = interval.ends or ()
    texts = show_numbers(interval.value, *ends, decimals=interval.decimals)
    for place, end in enumerate(ends, 1):
        if end and not float(texts[place]):
            (texts[place],) = show_numbers(end, decimals=count_decimals(abs(end)))
    return texts


def show_interval(interval: Interval, prefix: str = "") -> str:
    """Return a text such as ``0.82 (0.70 to 0.92)``."""
    value, *ends = show_value_and_ends(interval)
    return f"{value} ({prefix}{ends[0]} to {ends[1]})" if ends else f"{value} (no interval)"


@dataclass(frozen=True)
class Line:
    """One site, or several pooled ones. If nothing was ``measured``, ``gap`` says why.

    ``is_selected``: the outcomes have decided which sites it pools. It then has only the main metric (RESULTS-16).
    """

    name: str
    measured: tuple[Performance, ...]
    gap: str = ""
    is_pooled: bool = False
    is_selected: bool = False

    @property
    def patients(self) -> int:
        """The number of measured patients."""
        return sum(each.patients for each in self.measured)

    @property
    def events(self) -> int | None:
        """How many of them had the event, or None if a site does not say."""
        counts = [each.events for each in self.measured]
        return None if None in counts else sum(filter(None, counts))

    def narrow(self, metric: MetricName, rival: Rival) -> Line:
        """Return the line of those sites that compared this metric with the rival's."""
        kept = tuple(each for each in self.measured if metric in each.metrics and getattr(each.metrics[metric], rival))
        if self.is_pooled:
            return build_pooled_line(kept, is_selected=self.is_selected)
        return Line(self.name, kept, self.gap or "not compared")

    def is_biased(self, metric: MetricName) -> bool:
        """Return whether the choice of the sites distorts this metric."""
        return self.is_selected and any(metric != METRICS[each.kind][0] for each in self.measured)

    def estimate(self, metric: MetricName, tests: int = 1) -> Interval | None:
        """Return the metric, or None unless all sites have it. See ``compute_interval`` for ``tests``."""
        if not self.measured or self.is_biased(metric) or any(metric not in each.metrics for each in self.measured):
            return None
        pooled = pool([each.metrics[metric].model for each in self.measured], self._weights)
        return compute_interval(pooled, get_scale(metric), tests)

    def compare(self, metric: MetricName, rival: Rival) -> Interval | None:
        """Return the model's metric minus the rival's, or None unless all sites have both."""
        model_interval = self.estimate(metric)
        if model_interval is None or self.narrow(metric, rival).measured != self.measured:
            return None

        chance = CHANCE.get(metric)
        # If the constant answer has a fixed value, shift the model's own interval, so that the two intervals agree.
        if rival == "minus_constant" and chance is not None:
            ends = (
                None
                if model_interval.ends is None
                else (model_interval.ends[0] - chance, model_interval.ends[1] - chance)
            )
            return replace(model_interval, value=model_interval.value - chance, ends=ends)

        differences = [getattr(performance.metrics[metric], rival) for performance in self.measured]
        return compute_interval(pool(differences, self._weights))

    def fit_random_effects(self, metric: MetricName) -> RandomEffects | None:
        """Return the meta-analysis of the sites, if all have the metric with an interval."""
        if self.estimate(metric) is None:
            return None
        return fit_random_effects([each.metrics[metric].model for each in self.measured], get_scale(metric))

    @property
    def _weights(self) -> list[int]:
        return [each.patients for each in self.measured]


def build_pooled_line(measured: tuple[Performance, ...], *, is_selected: bool = False) -> Line:
    """Return the line that pools these sites."""
    return Line(f"Pooled, {show_count(len(measured), 'site')}", measured, is_pooled=True, is_selected=is_selected)


@dataclass(frozen=True)
class Stratum:
    """Sites that are shown together. ``clause`` describes them in a sentence; without one, they are not pooled.

    ``reports`` are the statistics of those that count, and of those that would if they had more events.
    """

    title: str
    clause: str
    sites: tuple[Line, ...]
    reports: tuple[SiteFigures, ...]

    @property
    def lacks_sites(self) -> bool:
        """Whether a site has withheld its metrics because of its outcomes."""
        return any(each.performance is None for each in self.reports)

    @property
    def pooled(self) -> Line:
        """The line of all sites that count."""
        has_close_site = any(
            each.performance and each.performance.informative_patients < _SAFE_THRESHOLDS * each.min_patients
            for each in self.reports
        )
        measured = tuple(each.performance for each in self.reports if each.performance)
        return build_pooled_line(measured, is_selected=self.lacks_sites and has_close_site)

    def estimate_overall_ratio(self, tests: int = 1) -> Interval | None:
        """Return the O/E with the sites that have too few events, if there are any, and all allow it (RESULTS-16)."""
        counts = list(map(_count_events, self.reports))
        return fit_observed_expected(list(filter(None, counts)), tests) if self.lacks_sites and all(counts) else None

    @property
    def lines(self) -> tuple[Line, ...]:
        """The sites, and their pooled line if there are several."""
        return (*self.sites, self.pooled) if len(self.pooled.measured) > 1 else self.sites


def _count_events(figures: SiteFigures) -> EventCount | None:
    """Return a site's expected events and the bounds of its observed ones, or None if its report does not give them.

    The site must have measured all its patients, with one row each and an outcome of two classes. Test rows cannot be
    used: they are drawn within each class, so their number of events is not binomial.
    """
    patients = figures.flow.patients
    cells = figures.outcome.cells if figures.outcome else ()
    if not patients or figures.rows != "all" or figures.flow.has_repeated_rows or len(cells) != 2:
        return None

    non_event_cell, event_cell = cells
    max_hidden_count = min(figures.min_patients - 1, patients)
    if event_cell.count is not None:
        bounds = (event_cell.count, event_cell.count)
    elif event_cell.is_few != non_event_cell.is_few and 0 < max_hidden_count <= _WIDEST_BOUNDS:
        bounds = (1, max_hidden_count) if event_cell.is_few else (patients - max_hidden_count, patients - 1)
    else:
        return None

    if figures.performance is None:
        expected = figures.expected_events
        return None if expected is None else EventCount(patients, expected.value, *bounds)

    # A site with metrics reports no expected events, but they follow from its observed events and its O/E.
    ratio = figures.performance.metrics.get("observed_expected")
    return EventCount(patients, bounds[0] / ratio.model.value, *bounds) if ratio and ratio.model.value else None


def _identify_outcome(performance: Performance) -> tuple[OutcomeKind, str]:
    return performance.kind, performance.own_name if performance.kind == "other" else ""


class PerformanceSummary:
    """The performance of all sites. If they measured different things, those of the majority count."""

    def __init__(self, results: Results) -> None:
        self.results = results
        reported_performances = [
            site.figures.performance for site in results.sites if site.figures and site.figures.performance
        ]
        most_common_outcome = Counter(map(_identify_outcome, reported_performances)).most_common(1)
        self.measured = [
            performance
            for performance in reported_performances
            if _identify_outcome(performance) == most_common_outcome[0][0]
        ]

        self.kind: OutcomeKind = self.measured[0].kind if self.measured else "other"
        self.main = METRICS[self.kind][0]
        self.metrics = [
            name for name in METRICS[self.kind] if any(name in performance.metrics for performance in self.measured)
        ]
        own_metric_counts = Counter(
            (performance.own_name, performance.is_higher_better)
            for performance in self.measured
            if "own" in performance.metrics
        )
        self._own_name, self._is_own_higher_better = (
            own_metric_counts.most_common(1)[0][0] if own_metric_counts else ("", None)
        )

        self.constant = "shuffled outcomes" if self.kind == "other" else "the constant answer"
        self.is_of_script = {site.figures.rows for site in results.sites if site.figures} == {"validation"}
        self.strata = self._list_strata()

    def get_title(self, metric: MetricName) -> str:
        """Return the name of a metric in a sentence."""
        return _METRIC_TITLES.get(metric, self._own_name)

    def name_event(self) -> str:
        """Return which of two classes is the event, such as ``died = yes``."""
        outcomes = [site.figures.outcome for site in self.results.sites if site.figures and site.figures.performance]
        names = {f"{each.name} = {each.cells[-1].name}" for each in outcomes if each}
        return names.pop() if len(names) == 1 else "the second class of the outcome"

    def judge(self, line: Line, metric: MetricName, rival: Rival) -> Verdict | None:
        """Return how the model compares with a rival at the sites that compared them; None if that is unknown."""
        difference = line.narrow(metric, rival).compare(metric, rival)
        if difference is None:
            return None
        low, high = difference.ends or (difference.value, difference.value)
        if low <= 0 <= high:
            return "unclear"

        measures_error = metric in ("brier", "mae")
        is_higher_better = self._is_own_higher_better if metric == "own" else not measures_error
        if is_higher_better is None:
            return None
        return "better" if (low > 0) == is_higher_better else "worse"

    def list_headlines(self) -> list[str]:
        """Return the result: one sentence for the sites that trained, and one for external sites."""
        if self.results.kind == "description":
            return [self._describe_patient_count()]

        sentences = [
            self._describe_small_sample(stratum.pooled) + self._state_result(stratum) + self._state_gain(stratum.pooled)
            for stratum in self.strata
            if stratum.pooled.measured
        ]
        return sentences or [
            "The model's performance is unknown, because no site released metrics of patients who are new to it."
        ]

    def list_cautions(self) -> list[str]:
        """Return what a reader of the headlines must also know."""
        cautions = [sentence for stratum in self.strata for sentence in self._list_calibration_cautions(stratum)]

        pooled_site_lines = [
            line for stratum in self.strata if len(stratum.pooled.measured) > 1 for line in stratum.sites
        ]
        worse_sites = [
            line.name for line in pooled_site_lines if self.judge(line, self.main, "minus_constant") == "worse"
        ]
        if worse_sites:
            cautions.append(f"At {', '.join(worse_sites)}, the model does worse than {self.constant}.")
        cautions += [sentence for stratum in self.strata for sentence in self._list_decisive_sites(stratum)]
        if gaps := self._list_gaps():
            cautions.append(f"The result lacks {', '.join(gaps)}.")

        for applies, template in _SITE_CAUTIONS:
            names = [site.name for site in self.results.sites if site.figures and applies(site, site.figures)]
            if names:
                cautions.append(template.format(", ".join(names)))
        return cautions

    def _list_decisive_sites(self, stratum: Stratum) -> Iterator[str]:
        """Yield a caution for each site that moves the pooled value beyond all other sites' intervals (RESULTS-21).

        A site states its own number of patients, which is its weight. So one false report can decide a pooled value.
        """
        pooled = stratum.pooled.estimate(self.main)
        intervals = {line.name: interval for line in stratum.sites if (interval := line.estimate(self.main))}
        if pooled is None or len(intervals) < 2:
            return

        for line in stratum.sites:
            if line.name not in intervals:
                continue

            # A site without a confidence interval counts with its value alone.
            other_intervals = [interval for name, interval in intervals.items() if name != line.name]
            other_ends = [end for interval in other_intervals for end in interval.ends or (interval.value,)]
            if not min(other_ends) <= pooled.value <= max(other_ends):
                yield (
                    f"The pooled {self.get_title(self.main)} depends on the report of {line.name}, which states "
                    f"{line.patients:,} of the {stratum.pooled.patients:,} patients; "
                    "no other site's result agrees with it."
                )

    def _list_gaps(self) -> list[str]:
        """Return each reason for a missing result, after the names of the sites that have it."""
        if self.results.kind == "description":
            reasons = {site.name: describe_gap(site) for site in self.results.sites}
        else:
            reasons = {line.name: line.gap for stratum in self.strata for line in stratum.sites}

        names_by_reason: dict[str, list[str]] = {}
        for name, reason in reasons.items():
            if reason:
                names_by_reason.setdefault(reason, []).append(name)
        return [f"{', '.join(names)} ({reason})" for reason, names in names_by_reason.items()]

    def _list_strata(self) -> list[Stratum]:
        """Group the sites: those that trained, external ones, and those whose measured rows may have trained the model.

        Empty groups are left out. The last group is never pooled.
        """
        training_sites = []
        external_sites = []
        doubtful_sites = []
        for site in self.results.sites:
            if site.may_have_trained:
                doubtful_sites.append(site)
            # A site without statistics may be marked neither way, although no site of such a study trains.
            elif site.is_external or (site.figures is None and self.results.kind != "training"):
                external_sites.append(site)
            else:
                training_sites.append(site)

        if self.results.kind == "leave-one-site-out":
            external_title = "Each site, left out of training in turn"
            external_clause = "left out of training in turn"
        else:
            external_title = "External sites"
            external_clause = "that did not train the model"

        strata = [
            self._build_stratum("Sites that trained", "that trained the model", training_sites),
            self._build_stratum(external_title, external_clause, external_sites),
            self._build_stratum("Rows that may have trained it", "", doubtful_sites),
        ]
        return [stratum for stratum in strata if stratum.sites]

    def _build_stratum(self, title: str, clause: str, sites: list[SiteResult]) -> Stratum:
        def counts(figures: SiteFigures) -> bool:
            if figures.performance is None:
                return figures.withheld == "few_events"
            return figures.performance in self.measured

        lines = tuple(map(self._build_line, sites))
        reports = tuple(site.figures for site in sites if site.figures and counts(site.figures)) if clause else ()
        return Stratum(title, clause, lines, reports)

    def _build_line(self, site: SiteResult) -> Line:
        if site.figures is None:
            return Line(site.name, (), describe_gap(site))
        if site.figures.performance is None:
            return Line(site.name, (), _WITHHELD_REASONS[site.figures.withheld])
        if site.figures.performance not in self.measured:
            return Line(site.name, (), "measured another kind of outcome than the others")
        return Line(site.name, (site.figures.performance,))

    def _describe_patient_count(self) -> str:
        counts = [site.figures.flow.patients for site in self.results.sites if site.figures]
        if not (known := list(filter(None, counts))):
            return "No site released its number of patients."
        sites = _show_part(len(known), len(self.results.sites))
        return f"There are {sum(known):,} eligible patients with an outcome at {sites}."

    def _describe_small_sample(self, line: Line) -> str:
        """Return a sentence if a result rests on very few patients, events or non-events, or else an empty text."""
        counts = {self.results.unit: line.patients}
        if self.kind in ("binary", "survival") and line.events is not None:
            counts["events"] = line.events
            if self.kind == "binary":
                counts[f"{self.results.unit} without the event"] = line.patients - line.events

        smallest_group = min(counts, key=counts.__getitem__)
        return (
            f"This result rests on only {counts[smallest_group]} {smallest_group}. "
            if counts[smallest_group] < _SMALL_SAMPLE
            else ""
        )

    def _state_result(self, stratum: Stratum) -> str:
        """Return the headline of a group of sites: its pooled main metric, and whether that beats a constant answer."""
        line = stratum.pooled
        estimate = line.estimate(self.main)
        assert estimate is not None  # Performance requires the main metric
        unit = "validation examples" if self.is_of_script else f"test {self.results.unit}"
        result = (
            f"{self.get_title(self.main)} was {show_interval(estimate, '95 % CI ')} in {line.patients:,} {unit} "
            f"at {show_count(len(line.measured), 'site')} {stratum.clause}"
        )

        num_compared = len(line.narrow(self.main, "minus_constant").measured)
        rival = "with shuffled outcomes" if self.kind == "other" else self.constant
        if num_compared < len(line.measured):
            rival += f" (compared at {_show_part(num_compared, len(line.measured))})"

        verdict = self.judge(line, self.main, "minus_constant")
        has_worse_brier = self.judge(line, "brier", "minus_constant") == "worse"
        brier_clause = "its predicted risks are worse than the constant answer (Brier score)"
        if verdict is None:
            return f"The {result}; it could not be compared with a constant answer."
        if verdict == "better":
            return (
                f"The {result}, but {brier_clause}."
                if has_worse_brier
                else f"The {result}, which is better than {rival}."
            )
        if verdict == "worse":
            return f"For these {self.results.unit} nothing was learnt: the {result}, which is worse than {rival}."
        return (
            f"As far as these {self.results.unit} show, nothing was learnt: the {result}, which is not clearly "
            f"better than {rival}{f', and {brier_clause}' if has_worse_brier else ''}."
        )

    def _state_gain(self, line: Line) -> str:
        """Return a sentence on whether the model beats training alone, or an empty text if nobody compared that."""
        verdict = self.judge(line, self.main, "minus_alone")
        if verdict is None or self.results.page_format < 4:
            return ""
        compared = _show_part(len(line.narrow(self.main, "minus_alone").measured), len(line.measured))
        words = "not clearly different from" if verdict == "unclear" else f"{verdict} than"
        return f" Over {compared}, it is {words} what each site has trained alone."

    def _list_calibration_cautions(self, stratum: Stratum) -> Iterator[str]:
        """Yield the cautions about the calibration of a group of sites.

        They name each metric whose interval excludes its ideal value, and say if sites with few events are missing.
        """
        line = stratum.pooled
        # Winsorising moves the slope and the mean error, so these are not judged then. Another caution says so.
        is_unwinsorised = not any(performance.is_winsorised for performance in line.measured)
        shown_intervals: dict[MetricName, Interval] = {}
        for metric in _IDEAL_VALUES:
            if is_unwinsorised and (estimate := line.estimate(metric)):
                shown_intervals[metric] = estimate
        overall_ratio = stratum.estimate_overall_ratio()
        if overall_ratio is not None:
            shown_intervals["observed_expected"] = overall_ratio

        # The verdict uses wider intervals than the sentence shows, because several metrics are tested at once.
        test_intervals = {metric: line.estimate(metric, tests=len(shown_intervals)) for metric in shown_intervals}
        if overall_ratio is not None:
            test_intervals["observed_expected"] = stratum.estimate_overall_ratio(tests=len(shown_intervals))
        faults = [
            f"the {self.get_title(metric)} is {show_interval(shown_intervals[metric])} "
            f"instead of {_IDEAL_VALUES[metric]:g}"
            for metric, interval in test_intervals.items()
            if interval and interval.ends and not interval.ends[0] <= _IDEAL_VALUES[metric] <= interval.ends[1]
        ]

        if faults:
            yield f"Predictions are miscalibrated at the sites {stratum.clause}: {', and '.join(faults)}."
        if overall_ratio is not None:
            yield (
                f"With those that have too few events, the O/E of {show_count(len(stratum.reports), 'site')} "
                f"{stratum.clause} is {show_interval(overall_ratio, '95 % CI ')}."
            )
        if line.is_selected:
            yield (
                f"Of the sites {stratum.clause}, only those with enough events released metrics, which biases their "
                f"own calibration. So only their {self.get_title(self.main)} is pooled"
                f"{'' if overall_ratio else ', and there is no verdict on calibration'}."
            )


def describe_gap(site: SiteResult) -> str:
    """Return why a site's patients are not described, or an empty text if they are."""
    if site.figures is None:
        return site.gap or "no report"
    return "" if site.figures.flow.patients else f"fewer than {site.figures.min_patients} patients"


def _show_part(count: int, sites: int) -> str:
    return show_count(count, "site") if count == sites else f"{count} of {sites} sites"
