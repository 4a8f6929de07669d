"""The content of the steward's pages. They read what commands read, and cannot ask the site for anything.

A study's address has the digest that a steward approves. So no other study of the same name can take its place on a
page that a steward is reading.
"""

import json
import re
import shlex
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import lru_cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from flobc.analysis.problem_notices import list_site_warnings
from flobc.analysis.site_table import describe_cells, list_cells
from flobc.chain.model_folder import CHAIN
from flobc.errors import NotFoundError
from flobc.explorer.local_pages import Page
from flobc.ports.sites import SiteClient
from flobc.studies.page.results_page import PAGE, add_to_top, render_results
from flobc.studies.rules.reports import OutcomeProof, read_outcome
from flobc.studies.site.audit_log import AUDIT_LOG, read_entries
from flobc.studies.site.directory import RESULTS
from flobc.studies.site.overview import Overview, StudyView
from flobc.studies.site.public_files import read_outcome_proof, read_overview
from flobc.studies.site.report_preview import show_figures
from flobc.studies.site.review import (
    SHORT_DIGITS,
    Review,
    compute_review_digest,
    read_review,
    show_check,
    show_code,
    show_progress,
    show_terms,
)
from flobc.studies.site.study_results import build_results, build_series_results, read_delivery

_COMMAND = re.compile(r"(?P<words>.*: |)(?P<command>flobc (?:study|site|federation|doctor)[a-z0-9 -]*)")
_MAX_CACHED_RESULTS = 8
"""Checking a study's reports takes time. A reader compares only a few studies at a time."""


@dataclass(frozen=True)
class _Subject:
    """What one command approves or exports: a study, or the studies of a series."""

    name: str
    views: tuple[StudyView, ...]

    @property
    def digest(self) -> str:
        return compute_review_digest(self.views).hex()[:SHORT_DIGITS]

    @property
    def waiting(self) -> StudyView | None:
        return next((view for view in self.views if view.waits_for == "steward"), None)

    @property
    def has_results(self) -> bool:
        return any(view.reported for view in self.views)

    @property
    def is_active(self) -> bool:
        return self.current.stage in ("proposed", "running")

    @property
    def current(self) -> StudyView:
        """The study whose stage stands for all, so that a series is finished only if each of its studies is."""
        order = ("running", "proposed", "failed", "stopped", "cancelled", "finished")
        return min(self.views, key=lambda view: order.index(view.stage))


def find_result(files: Mapping[str, bytes], path: str) -> bytes:
    """Return a table of rendered results, or their page for an empty path.

    Raises:
        NotFoundError: If the results have no such file.
    """
    if (content := files.get(path or PAGE)) is None:
        raise NotFoundError("These results have no such file.")
    return content


class StewardPages:
    """The pages of one site. Thread-safe.

    ``options`` name the site in a command, such as ``--dir south``. ``root`` is its directory, if this machine has it.
    """

    def __init__(self, client: SiteClient, options: str, root: Path | None = None) -> None:
        self._client = client
        self._options = options
        self._root = root
        self._get_results = lru_cache(_MAX_CACHED_RESULTS)(self._render_results)

    def resolve(self, path: str) -> Page | bytes:
        """Return the content at a path.

        Raises:
            NotFoundError: If there is no such page.
            FlobcError: If the site cannot be read.
        """
        overview = read_overview(self._client)
        subjects = _list_subjects(overview)
        single_studies = (_Subject(view.name, (view,)) for view in overview.studies)
        subjects_by_digest = {subject.digest: subject for subject in (*single_studies, *subjects)}
        common_values = {
            "overview": overview,
            "is_running": overview.is_running(int(time.time())),
            "is_local": self._root is not None,
            "split_command": self._split_command,
        }

        match path.split("/", 2):
            case [""]:
                dates = {entry["study"]: entry["time"][:16] for entry in self._list_entries()}
                return Page("steward_overview.html", {**common_values, "subjects": subjects, "dates": dates})
            case ["log"]:
                return Page("steward_log.html", {**common_values, "entries": list(self._list_entries())})
            case ["studies", digest] if digest in subjects_by_digest:
                reviews = [
                    _build_review_values(read_review(self._client, overview, view))
                    for view in subjects_by_digest[digest].views
                ]
                return Page(
                    "steward_study.html", {**common_values, "subject": subjects_by_digest[digest], "reviews": reviews}
                )
            case ["results", digest, file] if digest in subjects_by_digest:
                content = find_result(self._read_results(subjects_by_digest[digest]), file)
                link = f'<p><a href="/studies/{digest}">Back to the study</a></p>'
                return add_to_top(content, link) if file in ("", PAGE) else content
        raise NotFoundError("There is no such page, or its study has changed.")

    def _split_command(self, text: str) -> tuple[str, str]:
        """Return a text without the command at its end, and that command as it works from any directory, or ``""``."""
        found = _COMMAND.fullmatch(text)
        if found is None:
            return text, ""
        if not found["command"].startswith(("flobc site run", "flobc site card")):
            return found["words"], f"{found['command']} {self._options}"
        return found["words"], found["command"] + (f" {shlex.quote(str(self._root.absolute()))}" if self._root else "")

    def _list_entries(self) -> Iterator[dict[str, Any]]:
        """Yield the audit log's entries for the template, with the time as text and the content as lines of JSON."""
        for entry in read_entries(self._client.read(AUDIT_LOG) or b""):
            lines = json.dumps(entry.content, indent=1).splitlines() if entry.content else []
            yield {
                **dict(entry),
                "time": f"{datetime.fromtimestamp(entry.time_s, UTC):%Y-%m-%d %H:%M:%S}",
                "lines": lines,
            }

    def _read_results(self, subject: _Subject) -> dict[str, bytes]:
        """Return by name the files of a study's or series' results page. Raise NotFoundError without a report."""
        sources = []
        for view in sorted(subject.views, key=lambda view: view.name):
            proof = read_outcome_proof(self._client, view)
            if proof is not None:
                chain_path = f"{RESULTS}/{view.name}/{CHAIN}" if CHAIN in view.files else None
                sources.append((proof, chain_path))

        if not (sources and subject.has_results):
            raise NotFoundError(f"No site has reported results of {subject.name}.")
        return self._get_results(tuple(sources), is_series=subject.name != subject.views[0].name)

    def _render_results(
        self, sources: tuple[tuple[OutcomeProof, str | None], ...], *, is_series: bool
    ) -> dict[str, bytes]:
        """Render the files of a results page. ``sources`` has each study's proof, and its chain's path or None."""
        deliveries = []
        for proof, chain_path in sources:
            with TemporaryDirectory() as folder:
                if chain_path is not None:
                    self._client.copy(chain_path, Path(folder, CHAIN))
                deliveries.append(read_delivery(read_outcome(proof), Path(folder, CHAIN) if chain_path else None))

        results = build_series_results(deliveries) if is_series else build_results(deliveries[0])
        return render_results(results)


def _list_subjects(overview: Overview) -> list[_Subject]:
    """Return each series, and each study outside of one, newest first."""
    subjects = {}
    for view in reversed(overview.studies):
        series = tuple(overview.list_studies(view.series)) if view.series else ()
        subject = _Subject(view.series, series) if view in series else _Subject(view.name, (view,))
        subjects[subject.digest] = subject
    return list(subjects.values())


def _build_review_values(review: Review) -> dict[str, Any]:
    """Return the values with which the template ``steward_study.html`` shows one study's review."""
    view = review.view
    table = view.site_table
    titles, rows = list_cells(table) if table else ((), ())
    return {
        "subject": _Subject(view.name, (view,)),
        "check": list(show_check(view)),
        "terms": list(show_terms(review)),
        "progress": [*show_progress(review), *(("problem", warning) for warning in list_site_warnings(table))],
        "sites": {"titles": titles, "rows": rows, "meaning": table and describe_cells(table)},
        "figures": list(show_figures(view.check.figures)) if view.check and view.check.figures else [],
        "changes": list(show_code(review, is_whole=False)),
        "code": list(show_code(review, is_whole=True)),
    }
