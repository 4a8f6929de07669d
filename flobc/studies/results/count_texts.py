"""Word a site's released counts with all that a reader can derive. The results and a steward's review share this."""

from datetime import date, timedelta

from flobc.studies.results.figures import EXCLUSIONS, Cell, Characteristic, Moments, SiteFigures

HIDDEN = "hidden"
ABSENT = "n/a"
FLOW_TITLES = {
    "ineligible": "Excluded: not eligible",
    "without_outcome": "Excluded: no outcome",
    "patients": "Included",
    "train": "Training",
    "validation": "Choice of the model",
    "test": "Test",
}

Bounds = tuple[int, int] | None


def show_bounds(bounds: Bounds, total: int = 0) -> str:
    """Return a count or its range. An exact count gets its percentage of ``total``."""
    if bounds is None:
        return HIDDEN
    low, high = bounds
    if low != high:
        return f"{low} to {high}"
    return f"{low} ({100 * low / total:.1f})" if total and low else str(low)


def read_flow(figures: SiteFigures, step: str) -> tuple[str, Bounds]:
    """Return the text of one step of a site's flow, and the bounds of its count."""
    counts = dict(figures.flow)
    if figures.rows == "all":
        counts |= {"train": 0, "validation": 0, "test": counts["patients"]}

    count = counts[step]
    if count is not None:
        return str(count), (count, count)
    if step in ("validation", "test"):  # such a count need not be small: it may be hidden to protect another part
        return HIDDEN, None
    if step in ("ineligible", "without_outcome") and EXCLUSIONS in figures.withheld_parts:
        return HIDDEN, None
    return f"fewer than {figures.min_patients}", (1, figures.min_patients - 1)


def read_cell(cell: Cell, column: Characteristic, figures: SiteFigures) -> tuple[str, Bounds]:
    """Return a cell's text, and the bounds that any reader could derive from the other cells."""
    patients = figures.flow.patients or 0
    max_small_count = figures.min_patients - 1
    if cell.count is not None:
        return show_bounds((cell.count, cell.count), patients), (cell.count, cell.count)
    if cell.is_few:
        return f"fewer than {figures.min_patients}", (1, max_small_count)

    # This cell is hidden only to protect small ones. If it is the only such cell, it has all patients that are not
    # shown, minus those of the small cells.
    hidden_is_small = [other.is_few for other in column.cells if other.count is None]
    num_not_shown = patients - sum(other.count or 0 for other in column.cells)
    bounds = (
        (max(0, num_not_shown - max_small_count * sum(hidden_is_small)), num_not_shown - sum(hidden_is_small))
        if hidden_is_small.count(False) == 1
        else None
    )
    return show_bounds(bounds), bounds


def show_moments(moments: Moments | None, kind: str) -> str:
    """Return the mean of a column of this kind, and its standard deviation in brackets."""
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
