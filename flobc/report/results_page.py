"""Render a study's results as one self-contained page with its tables as CSV, and check such files (RESULTS-13).

This module can be imported without the extra ``results``, so that ``flobc verify`` can say what it could not check.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping
from importlib.resources import files
from pathlib import Path
from typing import TYPE_CHECKING

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.errors import DataError, MissingExtraError
from flobc.extras import require_extras
from flobc.protocol.versions import FORMATS
from flobc.report.earlier_wording import PLOTS_SINCE, restore_wording
from flobc.results.results import Results, SiteResult

if TYPE_CHECKING:
    from flobc.results.summary import PerformanceSummary

__all__ = [
    "FILES",
    "PAGE",
    "TABLES",
    "Results",
    "SiteResult",
    "check_results",
    "render_results",
    "summarise_results",
    "write_page",
]

PAGE = "results.html"
TABLES = "tables"
_SHEETS = ("flow", "table1", "performance", "heterogeneity", "calibration", "constant", "alone", "sites")
FILES = (PAGE, *(f"{TABLES}/{name}.csv" for name in _SHEETS))
"""All files that results may have."""
_PLOT = re.compile(rb'<img data-library="(matplotlib [\w.+]{1,40})" src="data:image/svg\+xml;base64,[\w+/=]*"')
_PLOTS_BYTES = 10_000_000
"""Room for the plots of another release of matplotlib. A larger file is not read."""


def render_results(results: Results) -> dict[str, bytes]:
    """Return ``results.html`` and ``tables/*.csv`` by their paths. Equal results give equal bytes.

    **Raises** MissingExtraError.
    """
    require_extras("results")
    import jinja2  # noqa: PLC0415 - see the module's docstring

    from flobc.results.summary import CHANCE, PerformanceSummary, show_interval  # noqa: PLC0415
    from flobc.results.tables import build_tables, capitalise  # noqa: PLC0415

    summary = PerformanceSummary(results)
    tables = build_tables(summary)
    environment = jinja2.Environment(autoescape=True, undefined=jinja2.StrictUndefined, trim_blocks=True)
    environment.filters |= {"interval": show_interval, "capitalise": capitalise}
    page = environment.from_string(files("flobc.report").joinpath("results.html.jinja").read_text("utf-8")).render(
        results=results,
        summary=summary,
        tables=tables,
        has_chance=summary.main in CHANCE,
        **(_draw(summary) if summary.measured else {}),
    )
    sheets = {f"{TABLES}/{name}.csv": table.encode_csv() for name, table in tables.items()}
    return {PAGE: page.encode(errors="replace"), **sheets}


def write_page(results: Results, folder: Path) -> None:
    """Write the page and its tables. **Raises** MissingExtraError, OSError."""
    for name, content in render_results(results).items():
        write_atomically(folder / name, [content], flush=False)


def _draw(summary: PerformanceSummary) -> dict[str, object]:
    from flobc.report import results_plots  # noqa: PLC0415 - a page without plots need not wait for matplotlib

    plots = {name: base64.b64encode(plot).decode() for name, plot in results_plots.draw_plots(summary).items()}
    return {"plots": plots, "library": results_plots.LIBRARY, "most_panels": results_plots.MOST_PANELS}


def summarise_results(results: Results) -> list[tuple[str, str]]:
    """Return the page's first sentences for a terminal, under different titles. **Raises** MissingExtraError."""
    require_extras("results")
    from flobc.results.summary import PerformanceSummary  # noqa: PLC0415 - see the module's docstring

    summary = PerformanceSummary(results)
    lines = list(zip(("result", "external"), summary.list_headlines(), strict=False))
    cautions = " ".join(summary.list_cautions())
    return [*lines, ("caution", cautions)] if cautions else lines


def check_results(results: Results, folder: Path, version: int = FORMATS["flobc-results"]) -> list[str]:
    """Check that the page and the tables in a folder are those of these results. Return what could not be checked.

    ``version`` is that of the folder's format, which decides the wording.

    **Raises** DataError if a file is missing or differs, or if there is a further table.
    """
    try:
        expected = {name: restore_wording(content, version) for name, content in render_results(results).items()}
    except MissingExtraError as error:
        return [f"{PAGE} and its tables were not compared with the reports. {error}"]
    found = {name: _read(folder, name, len(content) + _PLOTS_BYTES) for name, content in expected.items()}
    unchecked = []
    others = {name.decode() for name in set(_PLOT.findall(found[PAGE])) - set(_PLOT.findall(expected[PAGE]))}
    if version < PLOTS_SINCE and _PLOT.search(expected[PAGE]):
        others = {"an earlier release"}
    if others:
        unchecked.append(
            f"The plots in {PAGE} were not checked, because {min(others)} drew them; its text and tables were."
        )
        for each in (found, expected):
            each[PAGE] = _PLOT.sub(b"<img", each[PAGE])
    _require_equal(found, expected, folder)
    return unchecked


def _read(folder: Path, name: str, most_bytes: int) -> bytes:
    path = folder / name
    if not path.is_file() or path.stat().st_size > most_bytes:
        raise DataError(f"{path} is missing, or is not the file that the sites' figures give; export the study again.")
    try:
        return path.read_bytes()
    except OSError as error:
        raise DataError(f"Cannot read {path} ({error.strerror}); check its permissions.") from error


def _require_equal(found: Mapping[str, bytes], expected: Mapping[str, bytes], folder: Path) -> None:
    for name, content in expected.items():
        if found[name] != content:
            raise DataError(f"{folder / name} differs from what the sites' figures give; export the study again.")
    for path in sorted((folder / TABLES).glob("*.csv")):
        if f"{TABLES}/{path.name}" not in expected:
            raise DataError(f"{path} does not follow from the sites' figures; move it out of the folder.")
