"""Build the tables of a results page, from which both its HTML and its CSV files are written (RESULTS-11)."""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Literal

from flobc.studies.results.count_texts import (
    ABSENT,
    FLOW_TITLES,
    HIDDEN,
    Bounds,
    read_cell,
    read_flow,
    show_bounds,
    show_moments,
)
from flobc.studies.results.figures import Characteristic, MetricName, Moments, SiteFigures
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
from flobc.text.spreadsheets import iterate_sheet

_BIASED_GAP = "not pooled, because sites with few events are missing"
_VERDICTS = {"better": "better", "worse": "worse", "unclear": "not clearly different", None: ABSENT}

Value = str | Interval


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
        """Return the table with three columns for each interval."""
        interval_columns = {
            index for row in self.rows for index, cell in enumerate(row.cells) if isinstance(cell, Interval)
        }
        titles = []
        for index, title in enumerate(self.titles[1:]):
            titles.append(title)
            if index in interval_columns:
                titles += [f"{title} lower", f"{title} upper"]

        lines = [["Section", self.titles[0], *titles, "Gap"]]
        for row in self.rows:
            texts = [
                text
                for index, cell in enumerate(row.cells)
                for text in _spread_over_columns(cell, 3 if index in interval_columns else 1)
            ]
            if row.style == "gap":
                blanks = [""] * len(titles)
                lines.append([row.section, row.name, *blanks, texts[0]])
            else:
                lines.append([row.section, row.name, *texts, ""])

        # Leave out the columns that are empty in every row.
        used_columns = [index for index in range(len(lines[0])) if any(line[index] for line in lines[1:])]
        sheet = iterate_sheet([line[index] for index in used_columns] for line in lines)
        return "".join(sheet).encode(errors="replace")


def _spread_over_columns(cell: Value, width: int) -> list[str]:
    texts = [cell] if isinstance(cell, str) else show_value_and_ends(cell)
    return texts + [""] * (width - len(texts))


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


def _sum_bounds(bounds: Sequence[Bounds]) -> Bounds:
    known = list(filter(None, bounds))
    if len(known) < len(bounds):
        return None
    return sum(low for low, _ in known), sum(high for _, high in known)


def _list_described(sites: Sequence[SiteResult]) -> list[SiteFigures]:
    return [site.figures for site in sites if site.figures and not describe_gap(site)]


def _name_total(sites: Sequence[SiteResult]) -> str:
    count = len(_list_described(sites))
    return "All sites" if count == len(sites) else f"Total, {count} of {len(sites)} sites"


def _build_flow(results: Results) -> ResultTable:
    """Return the table with each site's numbers of excluded, included and divided patients, and with their totals."""
    site_figures = _list_described(results.sites)
    steps = list(FLOW_TITLES)
    if all(figures.rows == "all" for figures in site_figures):  # no site has divided its patients
        steps = steps[: steps.index("train")]

    rows = []
    for site in results.sites:
        if site.figures is None or describe_gap(site):
            rows.append(Row("", site.name, (describe_gap(site),), "gap"))
        else:
            rows.append(Row("", site.name, tuple(read_flow(site.figures, step)[0] for step in steps)))

    if len(site_figures) > 1:
        totals = (show_bounds(_sum_bounds([read_flow(figures, step)[1] for figures in site_figures])) for step in steps)
        rows.append(Row("", _name_total(results.sites), tuple(totals), "pooled"))
    return ResultTable(("Site", *(FLOW_TITLES[step] for step in steps)), tuple(rows))


def _build_table_one(sites: Sequence[SiteResult]) -> ResultTable:
    """Return table 1, which describes the patients: a column for each site and the total, and rows for each value."""
    site_figures = _list_described(sites)
    # By (is the outcome, name, kind): the column at each described site, or None where a site lacks it.
    columns: dict[tuple[bool, str, str], list[Characteristic | None]] = {}
    for site_index, figures in enumerate(site_figures):
        for column in filter(None, (figures.outcome, *figures.columns)):
            key = (column is figures.outcome, column.name, column.kind)
            columns.setdefault(key, [None] * len(site_figures))[site_index] = column

    def build_row(section: str, name: str, texts: Sequence[str]) -> Row:
        """Return a row from the text of each described site and the total. Other sites get ``ABSENT``."""
        remaining = iter(texts)
        cells = [ABSENT if describe_gap(site) else next(remaining) for site in sites]
        return Row(section, name, (*cells, *remaining) if len(site_figures) > 1 else tuple(cells))

    patients = [report.flow.patients or 0 for report in site_figures]
    rows = [build_row("", "Patients", list(map(str, (*patients, sum(patients)))))] if site_figures else []
    for (is_outcome, name, kind), site_columns in columns.items():
        section = f"{name} (outcome)" if is_outcome and name != "outcome" else name
        if kind != "category":
            rows.append(build_row(section, "mean (SD)", _list_moments(site_columns, site_figures, kind)))
        rows += [build_row(section, *line) for line in _list_counts(site_columns, site_figures)]

    total = [_name_total(sites)] if len(site_figures) > 1 else []
    return ResultTable(("Characteristic", *(site.name for site in sites), *total), tuple(rows))


def _list_counts(
    columns: Sequence[Characteristic | None], site_figures: Sequence[SiteFigures]
) -> Iterator[tuple[str, list[str]]]:
    """Yield the label of each value of one data column, with the texts of its count at each site and in total.

    ``columns`` has that data column for each site in ``site_figures``, or None where a site lacks it.
    """
    cells_by_site = [
        {(cell.role, cell.name): read_cell(cell, column, figures) for cell in column.cells} if column else {}
        for column, figures in zip(columns, site_figures, strict=True)
    ]
    patients = sum(report.flow.patients or 0 for report in site_figures)

    for role, name in dict.fromkeys(key for site in cells_by_site for key in site):
        texts, bounds = zip(*(site.get((role, name), (ABSENT, None)) for site in cells_by_site), strict=True)
        # Every named value gets a row. "other" and "missing" get one unless they are empty at all sites.
        if role == "value" or (role != "known" and _sum_bounds(bounds) != (0, 0)):
            total = ABSENT if ABSENT in texts else show_bounds(_sum_bounds(bounds), patients)
            label = name if role == "value" else f"({role})"
            yield label, [*texts, total]


def _list_moments(
    columns: Sequence[Characteristic | None], site_figures: Sequence[SiteFigures], kind: str
) -> list[str]:
    """Return the texts of one data column's mean and standard deviation at each site, and then over all sites.

    The overall text is hidden if a site has values but has released no mean.
    """
    texts = [
        show_moments(site_column.moments, kind) if site_column and site_column.cells[0].count != 0 else ABSENT
        for site_column in columns
    ]

    weighted_moments = []
    for column, figures in zip(columns, site_figures, strict=True):
        known_bounds = None if column is None else read_cell(column.cells[0], column, figures)[1]
        if column and column.moments and known_bounds and known_bounds[0] > 1:
            # A site is weighted by its number of known values. If that is hidden, use the middle of its bounds.
            weighted_moments.append((sum(known_bounds) / 2, column.moments))
        elif known_bounds != (0, 0):
            return [*texts, HIDDEN if column else ABSENT]
    return [*texts, show_moments(_merge_moments(weighted_moments), kind) if weighted_moments else ABSENT]


def _merge_moments(parts: Sequence[tuple[float, Moments]]) -> Moments:
    """Return the mean and standard deviation of all sites together, from each site's number of values and moments."""
    total = sum(count for count, _ in parts)
    mean = math.fsum(count * moments.mean for count, moments in parts) / total
    squares = math.fsum(
        (count - 1) * moments.deviation**2 + count * (moments.mean - mean) ** 2 for count, moments in parts
    )
    decimals = min(moments.decimals for _, moments in parts)

    # Skip the validation of Moments: its limits are for one site's report, and merged values may exceed them.
    return Moments.model_construct(
        mean=round(mean, decimals),
        deviation=round(math.sqrt(squares / (total - 1)), decimals),
        decimals=decimals,
        is_winsorised=any(moments.is_winsorised for _, moments in parts),
    )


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
    """Return the table of how much the sites differ: a random-effects fit for each metric and group of sites."""
    rows = []
    for stratum in summary.strata:
        if len(stratum.pooled.measured) < 2:
            continue

        for metric in summary.metrics:
            name = capitalise(summary.get_title(metric))
            fit = stratum.pooled.fit_random_effects(metric)
            if fit is None:
                gap = _BIASED_GAP if stratum.pooled.is_biased(metric) else "a site has no interval for it"
                rows.append(Row(stratum.title, name, (gap,), "gap"))
                continue

            prediction = [ABSENT, ABSENT]
            if fit.prediction and fit.prediction.ends:
                prediction = show_value_and_ends(fit.prediction)[1:]

            p_value = "< 0.001" if fit.p_value < 0.001 else f"{fit.p_value:.3f}"
            spread_cells = (*show_numbers(fit.tau), get_scale(metric).name, f"{100 * fit.i_squared:.0f}", p_value)
            rows.append(Row(stratum.title, name, (fit.mean, *prediction, *spread_cells)))

    prediction_titles = ("Prediction interval lower", "Prediction interval upper")
    titles = ("Metric", "Random-effects mean", *prediction_titles, "τ", "Scale of τ", "I² (%)", "p of Q")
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
                rows += [
                    _build_row(section, line, _build_comparison_cells(summary, line, metric, rival)) for line in lines
                ]
    return ResultTable(("Site", "Model", capitalise(title), "Difference", "The model is"), tuple(rows))


def _build_comparison_cells(summary: PerformanceSummary, line: Line, metric: MetricName, rival: Rival) -> list[Value]:
    own = line.estimate(metric)
    difference = line.compare(metric, rival)
    if own is None or difference is None:
        return []

    verdict = _VERDICTS[summary.judge(line, metric, rival)]
    decimals = min((each.decimals for each in (own, difference) if each.decimals is not None), default=None)
    values = (own.value, own.value - difference.value)
    texts = show_numbers(*values, decimals=decimals)
    if texts[0] == texts[1] and summary.results.page_format > 3:  # "0.80 against 0.80: better" would look wrong
        texts = show_numbers(*values, decimals=difference.decimals)
    return [*texts, difference, verdict]


def _build_sites(summary: PerformanceSummary) -> ResultTable:
    """Return the table that says for each site whether it has reported, with remarks and its signing key."""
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
