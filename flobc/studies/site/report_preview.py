"""Show a steward every number of a report before it leaves the site."""

from collections.abc import Iterator

from flobc.studies.results.count_texts import FLOW_TITLES, HIDDEN, read_cell, read_flow, show_moments
from flobc.studies.results.figures import Estimate, Performance, SiteFigures


def show_figures(figures: SiteFigures) -> Iterator[tuple[str, str]]:
    """Yield what released statistics say about a site's patients, as names and values."""
    steps = (f"{title.lower()} {read_flow(figures, step)[0]}" for step, title in FLOW_TITLES.items())
    remarks = {
        "some have several rows": figures.flow.has_repeated_rows,
        "some test patients have rows in another part": figures.flow.has_shared_patients,
    }
    yield "patients", "; ".join([*steps, *(remark for remark, applies in remarks.items() if applies)])

    for column in filter(None, (figures.outcome, *figures.columns)):
        moments = [f"mean (SD) {show_moments(column.moments, column.kind)}"] if column.moments else []
        counts = [f"{cell.name or cell.role}: {read_cell(cell, column, figures)[0]}" for cell in column.cells]
        yield column.name, "; ".join(moments + counts)

    if figures.performance is not None:
        yield from _show_performance(figures.performance)
    if figures.withheld:
        yield "metrics", f"none, with the reason: {figures.withheld.replace('_', ' ')}"
    if figures.expected_events is not None:
        yield "expected events", _show_estimate(figures.expected_events)


def _show_performance(performance: Performance) -> Iterator[tuple[str, str]]:
    events = HIDDEN if performance.events is None else performance.events
    yield "measured", f"patients {performance.patients}; events {events}"

    for name, metric in performance.metrics.items():
        estimates = {
            "": metric.model,
            "minus a constant answer ": metric.minus_constant,
            "minus alone ": metric.minus_alone,
        }
        texts = (title + _show_estimate(estimate) for title, estimate in estimates.items() if estimate)
        yield performance.own_name if name == "own" else name.replace("_", " "), "; ".join(texts)

    for number, group in enumerate(performance.groups, 1):
        yield (
            f"risk group {number}",
            f"patients {group.patients}; in its smaller class {group.smallest_cell}; predicted {group.predicted:g}; "
            f"observed {_show_estimate(group.observed)}",
        )


def _show_estimate(estimate: Estimate) -> str:
    return f"{estimate.value:g} (standard error {estimate.error:g}, {estimate.degrees} degrees of freedom)"
