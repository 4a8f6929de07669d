"""What a results page is made from."""

from dataclasses import dataclass
from typing import Literal

from flobc.protocol.versions import PAGE_FORMAT
from flobc.studies.results.figures import SiteFigures

StudyKind = Literal["description", "training", "validation", "leave-one-site-out"]


@dataclass(frozen=True)
class SiteResult:
    """One site's part of the results.

    Attributes:
        name: The site's name.
        figures: What it has released, or None.
        gap: Why there are no statistics, such as ``withdrew``.
        is_external: Whether the site did not train the model that it measured.
        may_have_trained: Whether the measured rows may have trained the model. The site is then not pooled.
        remarks: Clauses such as ``absent in 3 of 10 rounds``.
        signer: The key that signed the statistics, or empty.
    """

    name: str
    figures: SiteFigures | None
    gap: str = ""
    is_external: bool = False
    may_have_trained: bool = False
    remarks: tuple[str, ...] = ()
    signer: str = ""


@dataclass(frozen=True)
class Results:
    """A study's results. ``methods`` and ``notes`` are sentences; ``provenance`` has titles with their values.

    ``warnings`` are the sentences that come before any result. ``page_format`` is that of the page to render; only
    a verifier asks for an earlier one (RESULTS-13). ``unit`` is what the first sentences call the measured.
    """

    title: str
    purpose: str
    kind: StudyKind
    sites: tuple[SiteResult, ...]
    methods: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    provenance: tuple[tuple[str, str], ...] = ()
    warnings: tuple[str, ...] = ()
    page_format: int = PAGE_FORMAT
    unit: str = "patients"
