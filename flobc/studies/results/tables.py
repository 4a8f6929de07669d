"""Build the tables of a results page, from which both its HTML and its CSV files are written (RESULTS-11)."""

from __future__ import annotations

import csv
import io
import math
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import date, timedelta
from typing import Literal

from flobc.studies.results.figures import EXCLUSIONS, Cell, Characteristic, MetricName, Moments, SiteFigures
from flobc.studies.results.pooling import Interval, compute_interval, get_outcome_scale, get_scale
from flobc.studies.results.results import Results, SiteResult
from flobc.studies.results.summary import (
    Line,
    PerformanceSummary,
    Rival,
    describe_gap,
    show_numbers,
    show_value_and_ends,
)

HIDDEN = "hidden"
ABSENT = "n/a"
_FORMULA = re.compile(r"(^|[;\t\r\n])(?=[\s\"]*[=+@-])")
"""Where a spreadsheet would begin a formula. In many countries it splits lines at semicolons."""
_NUMBERS = re.compile(r"-[\d.]+(e[+-]\d+)?( \([\d.]+\)†?)?")
_FLOW = {
    "ineligible": "Excluded: not eligible",
    "without_outcome": "Excluded: no outcome",
    "patients": "Included",
    "train": "Training",
    "validation": "Choice of the model",
    "test": "Test",
}
_BIASED = "not pooled, because sites with few events are missing"
_VERDICTS = {"better": "better", "worse": "worse", "unclear": "not clearly different", None: ABSENT}

Value = str | Interval
Bounds = tuple[int, int] | None


@dataclass(frozen=True)
class Row:
    """A row under the heading ``section``. A ``gap`` has only one cell, which says why."""

    section: str
    name: str
    cells: tuple[Value, ...]
    style: Literal["plain", "pooled", "gap"] = "plain"


@dataclass(frozen=True)
class ResultTable:
    """A table. The first of its ``titles`` is that of the rows' names."""

    titles: tuple[str, ...]
    rows: tuple[Row, ...]

    def encode_csv(self) -> bytes:
        """Return the table with three columns for each interval, and without any text that reads as a formula."""
        wide = {place for row in self.rows for place, cell in enumerate(row.cells) if isinstance(cell, Interval)}
        titles = []
        for place, title in enumerate(self.titles[1:]):
            titles.append(title)
            if place in wide:
                titles += [f"{title} lower", f"{title} upper"]

        lines = [["Section", self.titles[0], *titles, "Gap"]]
        for row in self.rows:
            texts = [text for place, cell in enumerate(row.cells) for text in _spread(cell, 3 if place in wide else 1)]
            if row.style == "gap":
                blanks = [""] * len(titles)
                lines.append([row.section, row.name, *blanks, texts[0]])
            else:
                lines.append([row.section, row.name, *texts, ""])

        used = [place for place in range(len(lines[0])) if any(line[place] for line in lines[1:])]
        file = io.StringIO()
        csv.writer(file, lineterminator="\n").writerows([_defuse(line[place]) for place in used] for line in lines)
        return file.getvalue().encode(errors="replace")


def _spread(cell: Value, width: int) -> list[str]:
    texts = [cell] if isinstance(cell, str) else show_value_and_ends(cell)
    return texts + [""] * (width - len(texts))


def _defuse(text: str) -> str:
    """Put an apostrophe wherever a spreadsheet would begin a formula. Negative numbers stay as they are."""
    return text if _NUMBERS.fullmatch(text) else _FORMULA.sub(r"\1'", text)


def capitalise(text: str) -> str:
    """Return the text with a capital first letter. Unlike ``str.capitalize``, this keeps abbreviations."""
    return text[:1].upper() + text[1:]


def build_tables(summary: PerformanceSummary) -> dict[str, ResultTable]:
    """Return the tables that have rows, by the names of their files."""
    results = summary.results
    tables = {"flow": _build_flow(results), "table1": _build_table_one(results.sites)}
    if summary.measured:
        tables |= {
            "performance": _build_performance(summary),
            "heterogeneity": _build_heterogeneity(summary),
            "calibration": _build_calibration(summary),
            "constant": _build_comparison(summary, "minus_constant", summary.constant.removeprefix("the ")),
            "alone": _build_comparison(summary, "minus_alone", "site alone"),
        }
    tables["sites"] = _build_sites(summary)
    return {name: table for name, table in tables.items() if table.rows}


def _add(bounds: Sequence[Bounds]) -> Bounds:
    known = list(filter(None, bounds))
    if len(known) < len(bounds):
        return None
    return sum(low for low, _ in known), sum(high for _, high in known)


def _show_bounds(bounds: Bounds, total: int = 0) -> str:
    if bounds is None:
        return HIDDEN
    low, high = bounds
    if low != high:
        return f"{low} to {high}"
    return f"{low} ({100 * low / total:.1f})" if total and low else str(low)


def _list_described(sites: Sequence[SiteResult]) -> list[SiteFigures]:
    return [site.figures for site in sites if site.figures and not describe_gap(site)]


def _name_total(sites: Sequence[SiteResult]) -> str:
    count = len(_list_described(sites))
    return "All sites" if count == len(sites) else f"Total, {count} of {len(sites)} sites"


def _build_flow(results: Results) -> ResultTable:
    described = _list_described(results.sites)
    steps = list(_FLOW)
    if all(each.rows == "all" for each in described):  # no site has divided its patients
        steps = steps[: steps.index("train")]

    rows = []
    for site in results.sites:
        if site.figures is None or describe_gap(site):
            rows.append(Row("", site.name, (describe_gap(site),), "gap"))
        else:
            rows.append(Row("", site.name, tuple(_read_flow(site.figures, step)[0] for step in steps)))

    if len(described) > 1:
        totals = (_show_bounds(_add([_read_flow(each, step)[1] for each in described])) for step in steps)
        rows.append(Row("", _name_total(results.sites), tuple(totals), "pooled"))
    return ResultTable(("Site", *(_FLOW[step] for step in steps)), tuple(rows))


def _read_flow(figures: SiteFigures, step: str) -> tuple[str, Bounds]:
    """Return the text of one step of a site's flow, and the bounds of its count."""
    counts = dict(figures.flow)
    if figures.rows == "all":
        counts |= {"train": 0, "validation": 0, "test": counts["patients"]}

    count = counts[step]
    if count is not None:
        return str(count), (count, count)
    if step in ("validation", "test"):  # either may be hidden only for the other's sake
        return HIDDEN, None
    if step in ("ineligible", "without_outcome") and EXCLUSIONS in figures.withheld_parts:
        return HIDDEN, None
    return f"fewer than {figures.min_patients}", (1, figures.min_patients - 1)


def _build_table_one(sites: Sequence[SiteResult]) -> ResultTable:
    described = _list_described(sites)
    columns: dict[tuple[bool, str, str], list[Characteristic | None]] = {}
    for place, figures in enumerate(described):
        for column in filter(None, (figures.outcome, *figures.columns)):
            key = (column is figures.outcome, column.name, column.kind)
            columns.setdefault(key, [None] * len(described))[place] = column

    def build_row(section: str, name: str, texts: Sequence[str]) -> Row:
        remaining = iter(texts)
        cells = [ABSENT if describe_gap(site) else next(remaining) for site in sites]
        return Row(section, name, (*cells, *remaining) if len(described) > 1 else tuple(cells))

    patients = [each.flow.patients or 0 for each in described]
    rows = [build_row("", "Patients", list(map(str, (*patients, sum(patients)))))] if described else []
    for (is_outcome, name, kind), found in columns.items():
        section = f"{name} (outcome)" if is_outcome and name != "outcome" else name
        if kind != "category":
            rows.append(build_row(section, "mean (SD)", _list_moments(found, described, kind)))
        rows += [build_row(section, *line) for line in _list_counts(found, described)]

    total = [_name_total(sites)] if len(described) > 1 else []
    return ResultTable(("Characteristic", *(site.name for site in sites), *total), tuple(rows))


def _list_counts(
    columns: Sequence[Characteristic | None], described: Sequence[SiteFigures]
) -> Iterator[tuple[str, list[str]]]:
    """Yield each value of a column with its count at each site, and then at all."""
    sites = [
        {(cell.role, cell.name): _read_cell(cell, column, figures) for cell in column.cells} if column else {}
        for column, figures in zip(columns, described, strict=True)
    ]
    patients = sum(each.flow.patients or 0 for each in described)

    for role, name in dict.fromkeys(key for site in sites for key in site):
        texts, bounds = zip(*(site.get((role, name), (ABSENT, None)) for site in sites), strict=True)
        if role == "value" or (role != "known" and _add(bounds) != (0, 0)):
            total = ABSENT if ABSENT in texts else _show_bounds(_add(bounds), patients)
            label = name if role == "value" else f"({role})"
            yield label, [*texts, total]


def _read_cell(cell: Cell, column: Characteristic, figures: SiteFigures) -> tuple[str, Bounds]:
    """Return a cell's text, and the bounds that any reader could derive from the other cells."""
    patients = figures.flow.patients or 0
    most = figures.min_patients - 1
    if cell.count is not None:
        return _show_bounds((cell.count, cell.count), patients), (cell.count, cell.count)
    if cell.is_few:
        return f"fewer than {figures.min_patients}", (1, most)

    few = [each.is_few for each in column.cells if each.count is None]
    rest = patients - sum(each.count or 0 for each in column.cells)
    bounds = (max(0, rest - most * sum(few)), rest - sum(few)) if few.count(False) == 1 else None
    return _show_bounds(bounds), bounds


def _list_moments(columns: Sequence[Characteristic | None], described: Sequence[SiteFigures], kind: str) -> list[str]:
    """Return the mean and the standard deviation at each site, and then at all."""
    texts = [_show_moments(each.moments, kind) if each and each.cells[0].count != 0 else ABSENT for each in columns]

    parts = []
    for column, figures in zip(columns, described, strict=True):
        known = None if column is None else _read_cell(column.cells[0], column, figures)[1]
        if column and column.moments and known and known[0] > 1:
            parts.append((sum(known) / 2, column.moments))  # a hidden count lies within a few of this weight
        elif known != (0, 0):
            return [*texts, HIDDEN if column else ABSENT]
    return [*texts, _show_moments(_merge_moments(parts), kind) if parts else ABSENT]


def _merge_moments(parts: Sequence[tuple[float, Moments]]) -> Moments:
    total = sum(count for count, _ in parts)
    mean = math.fsum(count * each.mean for count, each in parts) / total
    squares = math.fsum((count - 1) * each.deviation**2 + count * (each.mean - mean) ** 2 for count, each in parts)
    decimals = min(each.decimals for _, each in parts)
    return Moments.model_construct(  # the bounds of a site's statistics need not hold for a sum
        mean=round(mean, decimals),
        deviation=round(math.sqrt(squares / (total - 1)), decimals),
        decimals=decimals,
        is_winsorised=any(each.is_winsorised for _, each in parts),
    )


def _show_moments(moments: Moments | None, kind: str) -> str:
    if moments is None:
        return HIDDEN
    mean, deviation = (f"{value:z.{max(0, moments.decimals)}f}" for value in (moments.mean, moments.deviation))
    if kind == "date":
        try:
            mean = str(date(1970, 1, 1) + timedelta(moments.mean))
        except OverflowError:
            return ABSENT
        deviation += " days"
    return f"{mean} ({deviation}){'†' if moments.is_winsorised else ''}"


def _build_row(section: str, line: Line, cells: Sequence[Value | None]) -> Row:
    if not line.measured:
        return Row(section, line.name, (line.gap,), "gap")
    return Row(section, line.name, tuple(cell or ABSENT for cell in cells), "pooled" if line.is_pooled else "plain")


def count_measured(summary: PerformanceSummary, line: Line) -> dict[str, str]:
    """Return a line's patients, and its events if the outcome has any, by their titles."""
    counts = {"Patients": str(line.patients)}
    if summary.kind in ("binary", "survival"):
        counts["Events"] = HIDDEN if line.events is None else str(line.events)
    return counts


def _build_performance(summary: PerformanceSummary) -> ResultTable:
    rows = [
        _build_row(each.title, line, [*count_measured(summary, line).values(), *map(line.estimate, summary.metrics)])
        for each in summary.strata
        for line in each.lines
    ]
    metrics = [capitalise(summary.get_title(metric)) for metric in summary.metrics]
    return ResultTable(("Site", *count_measured(summary, Line("", ())), *metrics), tuple(rows))


def _build_heterogeneity(summary: PerformanceSummary) -> ResultTable:
    rows = []
    for stratum in summary.strata:
        if len(stratum.pooled.measured) < 2:
            continue

        for metric in summary.metrics:
            name = capitalise(summary.get_title(metric))
            fit = stratum.pooled.fit_random_effects(metric)
            if fit is None:
                gap = _BIASED if stratum.pooled.is_biased(metric) else "a site has no interval for it"
                rows.append(Row(stratum.title, name, (gap,), "gap"))
                continue

            prediction = show_value_and_ends(fit.prediction)[1:] if fit.prediction else [ABSENT, ABSENT]
            p_value = "< 0.001" if fit.p_value < 0.001 else f"{fit.p_value:.3f}"
            spread = (*show_numbers(fit.tau), get_scale(metric).name, f"{100 * fit.i_squared:.0f}", p_value)
            rows.append(Row(stratum.title, name, (fit.mean, *prediction, *spread)))

    ends = ("Prediction interval lower", "Prediction interval upper")
    titles = ("Metric", "Random-effects mean", *ends, "τ", "Scale of τ", "I² (%)", "p of Q")
    return ResultTable(titles, tuple(rows))


def list_points(line: Line) -> list[tuple[int, float, Interval]]:
    """Return the patients, the mean prediction and the observed outcome of each risk group of a site."""
    return [
        (group.patients, group.predicted, compute_interval(group.observed, get_outcome_scale(each.kind)))
        for each in line.measured
        for group in each.groups
    ]


def _build_calibration(summary: PerformanceSummary) -> ResultTable:
    rows = [
        Row(line.name, str(number), (str(patients), *show_numbers(predicted, decimals=observed.decimals), observed))
        for stratum in summary.strata
        for line in stratum.sites
        for number, (patients, predicted, observed) in enumerate(list_points(line), 1)
    ]
    return ResultTable(("Risk group", "Patients", "Predicted", "Observed"), tuple(rows))


def _build_comparison(summary: PerformanceSummary, rival: Rival, title: str) -> ResultTable:
    rows = []
    for metric in summary.metrics:
        for stratum in summary.strata:
            lines = [line.narrow(metric, rival) for line in stratum.lines if not line.is_biased(metric)]
            section = f"{stratum.title}: {summary.get_title(metric)}"
            if any(line.measured for line in lines):
                rows += [_build_row(section, line, _compare(summary, line, metric, rival)) for line in lines]
    return ResultTable(("Site", "Model", capitalise(title), "Difference", "The model is"), tuple(rows))


def _compare(summary: PerformanceSummary, line: Line, metric: MetricName, rival: Rival) -> list[Value]:
    own = line.estimate(metric)
    difference = line.compare(metric, rival)
    if own is None or difference is None:
        return []

    verdict = _VERDICTS[summary.judge(line, metric, rival)]
    decimals = min((each.decimals for each in (own, difference) if each.decimals is not None), default=None)
    return [*show_numbers(own.value, own.value - difference.value, decimals=decimals), difference, verdict]


def _build_sites(summary: PerformanceSummary) -> ResultTable:
    sites = summary.results.sites
    has_signers = any(site.signer for site in sites)

    rows = []
    for site in sites:
        remarks = list(site.remarks)
        report = describe_gap(site)
        if (figures := site.figures) is not None:
            report = f"reported; hides counts below {figures.min_patients}"
            if figures.flow.has_repeated_rows:
                remarks.append("some patients have several rows")
            if figures.withheld_parts:
                parts = ", ".join(figures.withheld_parts)
                remarks.append(f"hides the counts of {parts}, which could be subtracted from an earlier report")
            if figures.omitted_columns:
                remarks.append(f"table 1 lacks its last {figures.omitted_columns} columns")
        cells = (report, "; ".join(remarks) or "none")
        rows.append(Row("", site.name, (*cells, site.signer) if has_signers else cells))

    titles = ("Site", "Report", "Remarks")
    return ResultTable((*titles, "Signed by") if has_signers else titles, tuple(rows))
