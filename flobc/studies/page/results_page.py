"""Render a study's results as one self-contained page with its tables as CSV, and check such files (RESULTS-13).

This module can be imported without the extra ``results``, so that ``flobc verify`` can say what it could not check.
"""

import base64
import html
from importlib.resources import files
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.chain.model_folder import PAGE
from flobc.chain.verdict import Verdict
from flobc.errors import DataError, MissingExtraError
from flobc.extras import require_extras
from flobc.studies.results.results import Results, SiteResult
from flobc.text.spreadsheets import BYTE_ORDER_MARK

__all__ = [
    "FILES",
    "OLDEST_RENDERED",
    "PAGE",
    "TABLES",
    "Results",
    "SiteResult",
    "add_to_top",
    "add_verdict",
    "check_results",
    "render_results",
    "summarise_results",
    "write_page",
]

TABLES = "tables"
OLDEST_RENDERED = 3
"""The oldest page format that this release can render, and so compare."""
_SHEETS = ("flow", "table1", "performance", "heterogeneity", "calibration", "constant", "alone", "sites")
FILES = (PAGE, *(f"{TABLES}/{name}.csv" for name in _SHEETS))
"""All files that results may have."""


def render_results(results: Results) -> dict[str, bytes]:
    """Return ``results.html`` and ``tables/*.csv`` by their paths. Equal results give equal bytes.

    Raises:
        MissingExtraError: If the extra ``results`` is not installed.
    """
    require_extras("results")
    import jinja2  # noqa: PLC0415 - see the module's docstring

    from flobc.studies.page.results_plots import MOST_PANELS, draw_plots  # noqa: PLC0415
    from flobc.studies.results.summary import CHANCE, PerformanceSummary, show_interval  # noqa: PLC0415
    from flobc.studies.results.tables import build_tables, capitalise  # noqa: PLC0415

    summary = PerformanceSummary(results)
    tables = build_tables(summary)
    plots = draw_plots(summary) if summary.measured else {}

    environment = jinja2.Environment(autoescape=True, undefined=jinja2.StrictUndefined, trim_blocks=True)
    environment.filters |= {"interval": show_interval, "capitalise": capitalise}
    template = environment.from_string(files(__package__).joinpath("results.html.jinja").read_text("utf-8"))
    page = template.render(
        results=results,
        summary=summary,
        tables=tables,
        has_chance=summary.main in CHANCE,
        plots={name: base64.b64encode(plot).decode() for name, plot in plots.items()},
        most_panels=MOST_PANELS,
    )

    sheets = {f"{TABLES}/{name}.csv": table.encode_csv() for name, table in tables.items()}
    if results.page_format < 4:
        sheets = {name: sheet.removeprefix(BYTE_ORDER_MARK.encode()) for name, sheet in sheets.items()}
    return {PAGE: page.encode(errors="replace"), **sheets}


def add_verdict(page: bytes, verdict: Verdict) -> bytes:
    """Return a rendered page with the verdict on its folder at the top. A stored page cannot vouch for itself."""
    colour = "#106b47" if verdict.state == "genuine" else "#b3261e"
    detail = (
        f": {verdict.reason.removesuffix('.')}" if verdict.reason else ", by flobc verify when this page was opened"
    )
    notice = (
        f'<p id="verdict" data-state="{verdict.state}" style="border: 2px solid {colour}; padding: .5rem 1rem">'
        f'<b style="color: {colour}">{verdict.title}</b>{html.escape(detail)}.</p>'
    )
    return add_to_top(page, notice)


def add_to_top(page: bytes, markup: str) -> bytes:
    """Return a rendered page that begins with this HTML."""
    return page.replace(b"<main>", b"<main>\n" + markup.encode(errors="replace"), 1)


def write_page(results: Results, folder: Path) -> None:
    """Write the page and its tables into a folder.

    Raises:
        MissingExtraError: If the extra ``results`` is not installed.
        OSError: If a file cannot be written.
    """
    for name, content in render_results(results).items():
        write_atomically(folder / name, [content], fsync=False)


def summarise_results(results: Results) -> list[tuple[str, str]]:
    """Return the page's first sentences for a terminal, each with a title.

    Raises:
        MissingExtraError: If the extra ``results`` is not installed.
    """
    require_extras("results")
    from flobc.studies.results.summary import PerformanceSummary  # noqa: PLC0415 - see the module's docstring

    summary = PerformanceSummary(results)
    lines = [("warning", " ".join(results.warnings))] if results.warnings else []
    lines += zip(("result", "external"), summary.list_headlines(), strict=False)
    cautions = " ".join(summary.list_cautions())
    return [*lines, ("caution", cautions)] if cautions else lines


def check_results(results: Results, folder: Path) -> list[str]:
    """Check that the page and the tables in a folder are those of these results. Return what could not be checked.

    Raises:
        DataError: If a file is missing or differs, or if there is a further table.
    """
    try:
        expected_files = render_results(results)
    except MissingExtraError as error:
        return [f"{PAGE} and its tables were not compared with the reports. {error}"]

    for name, content in expected_files.items():
        _require_content(folder / name, content)
    for path in sorted((folder / TABLES).glob("[!.]*.csv")):
        if f"{TABLES}/{path.name}" not in expected_files:
            raise DataError(f"{path} does not follow from the sites' figures; move it out of the folder.")
    return []


def _require_content(path: Path, content: bytes) -> None:
    if not path.is_file():
        raise DataError(f"{path} is missing; export the study again.")
    try:
        is_equal = path.stat().st_size == len(content) and path.read_bytes() == content
    except OSError as error:
        raise DataError(f"Cannot read {path} ({error.strerror}); check its permissions.") from error
    if not is_equal:
        raise DataError(f"{path} differs from what the sites' figures give; export the study again.")
