"""What the sites have signed about the end of a study: their reports and their final statuses (STUDY-21)."""

import json
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from flobc.errors import DataError
from flobc.old_formats.layouts import has_field
from flobc.studies.results.figures import parse_figures
from flobc.study_proof.documents import require, validate_text
from flobc.study_proof.proof import StartedStudy, StudyProof, read_proof
from flobc.study_proof.record_files import read_signer, read_statuses
from flobc.study_proof.records import BoardRecord, Report, Status, Stop, format_figures, verify_record

ReportDefect = Literal["forged", "malformed", "late", "of another model", "from a site without a part"]
STRANGER = "an unknown site"
_MAX_SOFTWARE = 40
"""The most characters that a release's number may have, with room for a suffix."""


class IgnoredReportError(DataError):
    """A report has no effect, because of its ``defect``."""

    def __init__(self, defect: ReportDefect) -> None:
        super().__init__(f"the report is {defect}")
        self.defect = defect


@dataclass(frozen=True, order=True)
class IgnoredReport:
    """A report in the name of ``site`` that a reader of the board has ignored. It is not signed."""

    site: str
    defect: ReportDefect

    def __str__(self) -> str:
        return f"A report in the name of {self.site} is ignored, because it is {self.defect}."


@dataclass(frozen=True)
class OutcomeProof:
    """A started study, with the ``records`` of its Reports, its final Statuses and its Stop."""

    study: StudyProof
    records: tuple[BoardRecord, ...]
    ignored: tuple[IgnoredReport, ...]


@dataclass(frozen=True)
class Outcome:
    """What a valid ``OutcomeProof`` says, by the names of the sites."""

    study: StartedStudy
    reports: Mapping[str, Report]
    statuses: Mapping[str, Status]
    stop: Stop | None
    ignored: tuple[IgnoredReport, ...]

    @property
    def awaited(self) -> tuple[str, ...]:
        """The sites that take part, and have no final status yet."""
        return tuple(name for name in self.study.consents if name not in self.statuses)

    @property
    def reported_model(self) -> bytes | None:
        """The model that more than half of the sites report, or None."""
        return find_reported_model(self.study, self.reports, self.statuses)


def is_release(text: str) -> bool:
    """Return whether another site's text can be shown as its FLoBC release."""
    return text.isprintable() and len(text) <= _MAX_SOFTWARE


def read_report(study: StartedStudy, record: BoardRecord) -> Report:
    """Return a site's report about this study.

    Raises:
        IgnoredReportError: If it is forged or malformed, is about another model or Start, or its site took no part.
    """
    card = study.proposed.version.find_card(record.site)
    if card is None or not verify_record(record, study.start.federation):
        raise IgnoredReportError("forged")
    if card.name not in study.consents:
        raise IgnoredReportError("from a site without a part")

    proposal = study.proposed.proposal
    try:
        report = study.decode_answer(Report, record)
        require(report.study == study.proposed.id and report.recomputed <= proposal.rounds, "it is of another study")
        require(is_release(report.software), "it names no release")
        require(bool(report.figures) != bool(report.gap), "it needs either figures or a reason")
        require(not (report.is_external and card.name in study.trainers), "its site has trained")
        if report.figures:
            parse_figures(report.figures)
            require(format_figures(json.loads(report.figures)) == report.figures, "its figures have another layout")
    except DataError as error:
        raise IgnoredReportError("malformed") from error

    if not study.is_subject_of(report):  # the site has used another Start, and so had no part in this one
        raise IgnoredReportError("from a site without a part")

    # A study without rounds trains nothing, so its report must name the model that it starts from.
    names_expected_model = (report.model is not None) if proposal.rounds else (report.model == proposal.start_digest)
    if not names_expected_model:
        raise IgnoredReportError("of another model")
    return report


def find_reported_model(
    study: StartedStudy, reports: Mapping[str, Report], statuses: Mapping[str, Status]
) -> bytes | None:
    """Return the model that more than half of a study's sites report, or None.

    A reader that has the study's chain takes the model from the chain instead.

    A site without a report counts among the sites too, unless it has signed that it left. So dropping records can leave
    a study without a model, but cannot give it another one (STUDY-31).
    """
    departed_sites = {name for name, status in statuses.items() if status.state not in ("running", "finished")}
    departed_without_report = departed_sites - reports.keys()
    num_remaining = len(study.consents.keys() - departed_without_report)

    # A proposer's Stop makes all others leave. Without this lower limit, its own report would then be the majority.
    num_sites = max(num_remaining, study.proposed.proposal.min_sites)

    counts = Counter(report.model for report in reports.values())
    return next((model for model, count in counts.items() if 2 * count > num_sites), None)


def read_outcome(proof: OutcomeProof, federation_id: bytes | None = None) -> Outcome:
    """Return what the sites have signed. Without an id, the proof's federation is trusted.

    Raises:
        UsageError: If the study's proof or one of the records is invalid.
    """
    study = read_proof(proof.study, federation_id)
    proposed = study.proposed

    require(len({(item.site, item.kind) for item in proof.records}) == len(proof.records), "a record is listed twice")
    members = {card.name for card in proposed.version.cards}
    require({item.site for item in proof.ignored} <= {*members, STRANGER}, "an ignored report names no member")

    reports = {}
    stop = None
    for record in proof.records:
        name = read_signer(study, record)
        if record.kind == Report.__name__:
            reports[name] = read_report(study, record)
        elif record.kind == Stop.__name__:
            require(name == proposed.proposer, "only its proposer can stop a study")
            stop = study.decode_answer(Stop, record)
            is_of_start = stop.start == study.start.digest or not has_field(stop, "start")
            require(is_of_start, f"the stop of {name} is not of this start of the study")
            validate_text(f"the stop of {name}", stop.reason)
        else:
            require(record.kind == Status.__name__, "another record stands in the place of a status")

    return Outcome(study, reports, read_statuses(study, proof.records), stop, proof.ignored)
