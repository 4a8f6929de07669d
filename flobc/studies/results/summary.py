"""Arrange the sites' performance for the page, and say in a sentence what it means (RESULTS-10 to RESULTS-12)."""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import dataclass
from typing import Literal

from flobc.studies.results.figures import METRICS, MetricName, OutcomeKind, Performance
from flobc.studies.results.pooling import Interval, RandomEffects, compute_interval, fit_random_effects, get_scale, pool
from flobc.studies.results.results import Results, SiteResult
from flobc.text.formatting import show_count

Rival = Literal["minus_constant", "minus_alone"]
Verdict = Literal["better", "worse", "unclear"]

_TITLES: dict[MetricName, str] = {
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
_IDEAL: dict[MetricName, float] = {"slope": 1.0, "observed_expected": 1.0, "mean_error": 0.0}
_WITHHELD = {
    "": "no model was measured",
    "few_patients": "withheld: too few patients",
    "few_events": "withheld: too few patients with or without the event",
    "undefined": "the model's outputs define no metric",
}
_PLAIN = (1e-6, 1e9)
"""Outside this range, a number is shorter with an exponent."""


def show_numbers(*values: float) -> list[str]:
    """Return numbers with three decimals, or with enough that the largest has two significant digits."""
    largest = max(map(abs, values)) or 1.0
    style = f"z.{max(3, 1 - math.floor(math.log10(largest)))}f" if _PLAIN[0] <= largest < _PLAIN[1] else "z.3g"
    return [format(value, style) for value in values]


def show_value_and_ends(interval: Interval) -> list[str]:
    """Return an interval's numbers. An end that would round to 0 gets more digits, because its sign is a verdict."""
    ends = interval.ends or ()
    value, *texts = show_numbers(interval.value, *ends)
    return [
        value,
        *(show_numbers(end)[0] if end and not float(text) else text for end, text in zip(ends, texts, strict=True)),
    ]


def show_interval(interval: Interval, prefix: str = "") -> str:
    """Return a text such as ``0.817 (0.700 to 0.920)``."""
    value, *ends = show_value_and_ends(interval)
    return f"{value} ({prefix}{ends[0]} to {ends[1]})" if ends else f"{value} (no interval)"


@dataclass(frozen=True)
class Line:
    """One site, or several pooled ones. If nothing was ``measured``, ``gap`` says why."""

    name: str
    measured: tuple[Performance, ...]
    gap: str = ""
    is_pooled: bool = False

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
        return build_pooled_line(kept) if self.is_pooled else Line(self.name, kept, self.gap or "not compared")

    def estimate(self, metric: MetricName) -> Interval | None:
        """Return the metric, or None unless all sites have it."""
        if not self.measured or any(metric not in each.metrics for each in self.measured):
            return None
        pooled = pool([each.metrics[metric].model for each in self.measured], self._weights)
        return compute_interval(pooled, get_scale(metric))

    def compare(self, metric: MetricName, rival: Rival) -> Interval | None:
        """Return the model's metric minus the rival's, or None unless all sites have both."""
        own = self.estimate(metric)
        if own is None or self.narrow(metric, rival).measured != self.measured:
            return None
        if rival == "minus_constant" and (chance := CHANCE.get(metric)) is not None:  # so that both intervals agree
            return Interval(own.value - chance, own.ends and (own.ends[0] - chance, own.ends[1] - chance))
        return compute_interval(pool([getattr(each.metrics[metric], rival) for each in self.measured], self._weights))

    def fit_random_effects(self, metric: MetricName) -> RandomEffects | None:
        """Return the meta-analysis of the sites, if all have the metric with an interval."""
        if self.estimate(metric) is None:
            return None
        return fit_random_effects([each.metrics[metric].model for each in self.measured], get_scale(metric))

    @property
    def _weights(self) -> list[int]:
        return [each.patients for each in self.measured]


def build_pooled_line(measured: tuple[Performance, ...]) -> Line:
    """Return the line that pools these sites."""
    return Line(f"Pooled, {show_count(len(measured), 'site')}", measured, is_pooled=True)


@dataclass(frozen=True)
class Stratum:
    """Sites that are shown together. ``clause`` describes them in a sentence; without one, they are not pooled."""

    title: str
    clause: str
    sites: tuple[Line, ...]

    @property
    def pooled(self) -> Line:
        """The line of all sites that count."""
        return build_pooled_line(tuple(each for site in self.sites for each in site.measured if self.clause))

    @property
    def lines(self) -> tuple[Line, ...]:
        """The sites, and their pooled line if there are several."""
        return (*self.sites, self.pooled) if len(self.pooled.measured) > 1 else self.sites


def _identify(performance: Performance) -> tuple[OutcomeKind, str]:
    return performance.kind, performance.own_name if performance.kind == "other" else ""


class PerformanceSummary:
    """The performance of all sites. If they measured different things, those of the majority count."""

    def __init__(self, results: Results) -> None:
        self.results = results
        reported = [site.figures.performance for site in results.sites if site.figures and site.figures.performance]
        usual = Counter(map(_identify, reported)).most_common(1)
        self.measured = [each for each in reported if _identify(each) == usual[0][0]]
        self.kind: OutcomeKind = self.measured[0].kind if self.measured else "other"
        self.main = METRICS[self.kind][0]
        self.metrics = [name for name in METRICS[self.kind] if any(name in each.metrics for each in self.measured)]
        owns = Counter((each.own_name, each.is_higher_better) for each in self.measured if "own" in each.metrics)
        self._own_name, self._is_own_higher_better = owns.most_common(1)[0][0] if owns else ("", None)
        self.constant = "shuffled outcomes" if self.kind == "other" else "the constant answer"
        self.strata = self._list_strata()

    def get_title(self, metric: MetricName) -> str:
        """Return the name of a metric in a sentence."""
        return _TITLES.get(metric, self._own_name)

    def name_event(self) -> str:
        """Return which of two classes is the event, such as ``died = yes``."""
        outcomes = [site.figures.outcome for site in self.results.sites if site.figures and site.figures.performance]
        names = {f"{each.name} = {each.cells[-1].name}" for each in outcomes if each}
        return names.pop() if len(names) == 1 else "the second class of the outcome"

    def judge(self, line: Line, metric: MetricName, rival: Rival) -> Verdict | None:
        """Return how the model compares with a rival at the sites that compared them; None if that is unknown."""
        difference = line.narrow(metric, rival).compare(metric, rival)
        is_higher_better = self._is_own_higher_better if metric == "own" else metric not in ("brier", "mae")
        if difference is None:
            return None
        low, high = difference.ends or (difference.value, difference.value)
        if low <= 0 <= high:
            return "unclear"
        return None if is_higher_better is None else "better" if (low > 0) == is_higher_better else "worse"

    def list_headlines(self) -> list[str]:
        """Return the result: one sentence for the sites that trained, and one for external sites."""
        if self.results.kind == "description":
            return [self._count_patients()]
        sentences = [self._state(stratum) for stratum in self.strata if stratum.pooled.measured]
        return sentences or [
            "The model's performance is unknown, because no site released figures of patients who are new to it."
        ]

    def list_cautions(self) -> list[str]:
        """Return what a reader of the headlines must also know."""
        sites = self.results.sites
        gaps = [f"{line.name} ({line.gap})" for stratum in self.strata for line in stratum.sites if line.gap]
        if self.results.kind == "description":
            gaps = [f"{site.name} ({gap})" for site in sites if (gap := describe_gap(site))]
        cautions = [sentence for stratum in self.strata for sentence in self._doubt_calibration(stratum)]
        measured = [(site, site.figures) for site in sites if site.figures and site.figures.performance]
        lines = [line for stratum in self.strata if len(stratum.pooled.measured) > 1 for line in stratum.sites]
        named = {
            f"At {{}}, the model does worse than {self.constant}.": [
                line.name for line in lines if self.judge(line, self.main, "minus_constant") == "worse"
            ],
            "The result lacks {}.": gaps,
            "The rows of {} may have trained the model, so their figures may be too good, and are not pooled.": [
                site.name for site, _ in measured if site.may_have_trained
            ],
            "At {}, test patients also have rows that trained or chose the model, so the figures may be too good; "
            "repeat this with --group-by.": [
                site.name for site, figures in measured if figures.rows == "test" and figures.flow.has_shared_patients
            ],
            "At {}, extreme outcomes or predictions were winsorised to protect single patients, so the real errors "
            "may be larger.": [
                site.name for site, each in measured if each.performance and each.performance.is_winsorised
            ],
        }
        return cautions + [text.format(", ".join(names)) for text, names in named.items() if names]

    def _list_strata(self) -> list[Stratum]:
        external = ("External sites", "that did not train the model")
        if self.results.kind == "leave-one-site-out":
            external = ("Each site, left out of training in turn", "left out of training in turn")
        kinds = (("Sites that trained", "that trained the model"), external, ("Rows that may have trained it", ""))
        lines: list[list[Line]] = [[], [], []]
        for site in self.results.sites:
            # A site without statistics may be marked neither way, although no site of such a study trains.
            is_external = site.is_external or (site.figures is None and self.results.kind != "training")
            lines[2 if site.may_have_trained else is_external].append(self._build_line(site))
        return [Stratum(*kind, tuple(sites)) for kind, sites in zip(kinds, lines, strict=True) if sites]

    def _build_line(self, site: SiteResult) -> Line:
        if site.figures is None:
            return Line(site.name, (), describe_gap(site))
        if site.figures.performance is None:
            return Line(site.name, (), _WITHHELD[site.figures.withheld])
        if site.figures.performance not in self.measured:
            return Line(site.name, (), "measured another kind of outcome than the others")
        return Line(site.name, (site.figures.performance,))

    def _count_patients(self) -> str:
        counts = [site.figures.flow.patients for site in self.results.sites if site.figures]
        if not (known := list(filter(None, counts))):
            return "No site released its number of patients."
        sites = _show_part(len(known), len(self.results.sites))
        return f"There are {sum(known):,} eligible patients with an outcome at {sites}."

    def _state(self, stratum: Stratum) -> str:
        line = stratum.pooled
        estimate = line.estimate(self.main)
        assert estimate is not None  # Performance requires the main metric
        figure = (
            f"{self.get_title(self.main)} was {show_interval(estimate, '95 % CI ')} in {line.patients:,} test patients "
            f"at {show_count(len(line.measured), 'site')} {stratum.clause}"
        )
        compared = len(line.narrow(self.main, "minus_constant").measured)
        rival = "with shuffled outcomes" if self.kind == "other" else self.constant
        if compared < len(line.measured):
            rival += f" (compared at {_show_part(compared, len(line.measured))})"
        verdict = self.judge(line, self.main, "minus_constant")
        is_worse = self.judge(line, "brier", "minus_constant") == "worse"
        brier = "its predicted risks are worse than the constant answer (Brier score)"
        if verdict is None:
            return f"The {figure}; it could not be compared with a constant answer."
        if verdict == "better":
            return f"The {figure}, but {brier}." if is_worse else f"The {figure}, which is better than {rival}."
        if verdict == "worse":
            return f"For these patients nothing was learnt: the {figure}, which is worse than {rival}."
        return (
            f"As far as these patients show, nothing was learnt: the {figure}, which is not clearly better than "
            f"{rival}{f', and {brier}' if is_worse else ''}."
        )

    def _doubt_calibration(self, stratum: Stratum) -> list[str]:
        faults = [
            f"the {self.get_title(metric)} is {show_interval(found)} instead of {ideal:g}"
            for metric, ideal in _IDEAL.items()
            if (found := stratum.pooled.estimate(metric)) and found.ends and not found.ends[0] <= ideal <= found.ends[1]
        ]
        if not faults:
            return []
        return [f"Predictions are miscalibrated at the sites {stratum.clause}: {', and '.join(faults)}."]


def describe_gap(site: SiteResult) -> str:
    """Return why a site's patients are not described, or an empty text if they are."""
    if site.figures is None:
        return site.gap or "no report"
    return "" if site.figures.flow.patients else f"fewer than {site.figures.min_patients} patients"


def _show_part(count: int, sites: int) -> str:
    return show_count(count, "site") if count == sites else f"{count} of {sites} sites"
