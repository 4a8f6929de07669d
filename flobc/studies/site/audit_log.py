"""A site's log of all that it has published, and of who asked it for what (STUDY-22).

The site writes an entry durably before it publishes. So the log may have something that never arrived, but nothing
leaves that it lacks. A second line notes that a record has arrived on the board.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Literal

from pydantic import BaseModel, Field, ValidationError

from flobc.study_proof.record_files import describe_body
from flobc.study_proof.records import BoardRecord, Consent, FirstFit, Proposal, Report, Start, Status, Stop, decode_body

AUDIT_LOG = "audit.jsonl"
ARRIVAL = "/arrived"
"""The id of the line that notes a record's arrival is that of the record, with this ending."""


class Entry(BaseModel):
    """One event.

    Attributes:
        id: What identifies it, so that it is logged once: the digest of a record, or the name of a request.
        time_s: When it happened, in seconds since 1970.
        event: Whether a person has asked for something, the site is sending a record that it has not seen on the board
            yet, or something has left the site.
        study: The study's name, if it concerns one.
        author: The person, or else what made the site act.
        summary: A few words.
        content: All that has left, as far as it describes the site's data.
    """

    id: str
    time_s: int
    event: Literal["asked", "sending", "arrived", "published"]
    study: str = ""
    author: str = "the site"
    summary: str
    content: dict[str, Any] = Field(default_factory=dict)


class AuditLog:
    """The file of a site's entries, one on each line. Methods raise OSError if the disk fails."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._summaries: dict[str, str] = {}  # by the id of each line
        self._sending: set[str] = set()
        for entry in _read_lines(path.read_bytes() if path.exists() else b""):
            self._note(entry)

    def __contains__(self, identifier: str) -> bool:
        return identifier in self._summaries

    def get_summary(self, identifier: str) -> str:
        """Return the summary of the entry with this id, or an empty text."""
        return self._summaries.get(identifier, "")

    def list_sending(self) -> list[str]:
        """Return the ids of the records whose arrival the log lacks."""
        return sorted(self._sending)

    def add(self, entry: Entry) -> None:
        """Append an entry durably, unless the log has it."""
        if entry.id in self:
            return

        self._path.parent.mkdir(exist_ok=True)
        with self._path.open("a+b") as file:
            size = os.fstat(file.fileno()).st_size
            # A crash or a full disk may have left an incomplete last line. The new entry needs a line of its own.
            is_torn = size > 0 and os.pread(file.fileno(), 1, size - 1) != b"\n"
            if is_torn:
                file.write(b"\n")
            file.write(entry.model_dump_json().encode() + b"\n")
            file.flush()
            os.fsync(file.fileno())
        self._note(entry)

    def _note(self, entry: Entry) -> None:
        self._summaries[entry.id] = entry.summary
        if entry.event == "sending":
            self._sending.add(entry.id)
        elif entry.event == "arrived":
            self._sending.discard(entry.id.removesuffix(ARRIVAL))


def read_entries(data: bytes) -> Iterator[Entry]:
    """Yield the entries of a log. A record that has arrived on the board is ``published``."""
    entries = list(_read_lines(data))
    arrived = {entry.id.removesuffix(ARRIVAL) for entry in entries if entry.event == "arrived"}
    for entry in entries:
        if entry.event != "arrived":
            yield entry.model_copy(update={"event": "published"}) if entry.id in arrived else entry


def _read_lines(data: bytes) -> Iterator[Entry]:
    """Yield the complete lines of a log. An incomplete one belongs to an event that the site has logged again."""
    for line in data.splitlines():
        with suppress(ValidationError):
            yield Entry.model_validate_json(line)


def describe_record(record: BoardRecord) -> tuple[str, dict[str, Any]]:
    """Return the summary and the content of an entry for one of the site's own records."""
    if record.kind == Proposal.__name__:
        return "proposal", describe_proposal(decode_body(Proposal, record))
    if record.kind == Report.__name__:
        report = decode_body(Report, record)
        return "report" if report.figures else "report without figures", describe_body(report)
    if record.kind == Status.__name__:
        status = decode_body(Status, record)
        reason = f": {status.reason}" if status.reason else ""
        return f"status {status.state}{reason}", {}
    if record.kind == Stop.__name__:
        return f"stop: {decode_body(Stop, record).reason}", {}
    if record.kind == FirstFit.__name__:
        fit = decode_body(FirstFit, record)
        return f"fit of the first model: {fit.percent} %, on at least {fit.examples} examples", {}
    if record.kind in (Consent.__name__, Start.__name__):
        return record.kind.lower(), {}
    return "approval of other members", {}  # the only remaining kind is a Change of the federation


def describe_proposal(proposal: Proposal) -> dict[str, Any]:
    """Return all of a proposal that can come from a site's data, as JSON data."""
    return {
        "purpose": proposal.purpose,
        "task": proposal.genesis.task,
        "schema": proposal.schema.decode(errors="replace"),
        "files": {name: content.decode() for name, content in proposal.files.items()},
        "bytes_of_weights": len(proposal.start.vector if proposal.start else proposal.first_model),
        "bytes_of_common_examples": len(proposal.common_examples),
    }
