"""Signed reports, statuses and stops as readable files, in the folder of a study or of its model (STUDY-25)."""

import json
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import fields
from pathlib import Path
from typing import Any

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.chain.inventory import MISSING
from flobc.errors import DataError, LocalProtocolError
from flobc.host.documents import read_document
from flobc.old_formats.layouts import convert
from flobc.protocol.encoding import encode
from flobc.study_proof.documents import decode_document, require, validate_text
from flobc.study_proof.proof import StartedStudy
from flobc.study_proof.records import BoardRecord, Report, Status, Stop, decode_body, format_figures, verify_record

FinalBody = Report | Status | Stop
FOLDERS: dict[type[FinalBody], str] = {Report: "reports", Status: "statuses", Stop: "stop"}
_ENDS = {"declined": "declined", "withdrawn": "withdrew", "failed": "failed", "finished": "finished"}


def get_record_path(cls: type[FinalBody], site: str) -> str:
    """Return where a folder has a site's record of this kind."""
    return f"{FOLDERS[cls]}/{site}.json"


def write_records(study: StartedStudy, records: Iterable[BoardRecord], folder: Path) -> None:
    """Write a file for each checked record.

    Args:
        study: The records' study, whose cards name the files.
        records: Reports, statuses and stops.
        folder: The folder of the study or of its model. Each kind gets a subfolder.

    Raises:
        OSError: A file cannot be written.
    """
    classes = {cls.__name__: cls for cls in FOLDERS}
    for record in records:
        cls = classes[record.kind]
        path = folder / get_record_path(cls, study.proposed.version.get_card(record.site).name)
        write_atomically(path, [_format_record(cls, record, study)], fsync=False)


def load_records(cls: type[FinalBody], study: StartedStudy, folder: Path) -> list[BoardRecord]:
    """Return a folder's records of one kind. Their signatures are not checked yet.

    Args:
        cls: The kind of record.
        study: The records' study, whose cards name the files.
        folder: The folder of the study or of its model.

    Raises:
        DataError: A file is damaged, or belongs to no member.
        OSError: A file cannot be read.
    """
    return [_read_record(cls, path, study) for path in sorted((folder / FOLDERS[cls]).glob("[!.]*"))]


def read_signer(study: StartedStudy, record: BoardRecord) -> str:
    """Return the name of the member that signed a record for this study.

    Raises:
        DataError: No member has signed it, or it is of another study.
    """
    name = study.proposed.version.get_card(record.site).name
    what = f"the {record.kind.lower()} of {name}"
    require(verify_record(record, study.start.federation), f"{what} is not the signed one")
    require(record.study == study.proposed.id, f"{what} is of another study")
    return name


def read_statuses(study: StartedStudy, records: Iterable[BoardRecord]) -> dict[str, Status]:
    """Return the final statuses among these records, by site.

    Raises:
        DataError: A status is not signed for this study, is not final, or has control characters.
    """
    statuses = {}
    for record in records:
        if record.kind == Status.__name__:
            name = read_signer(study, record)
            statuses[name] = study.decode_answer(Status, record)

    for name, status in statuses.items():
        validate_text(f"the status of {name}", status.reason)
        require(status.state != "running", f"the status of {name} is not final")
        require(study.is_subject_of(status), f"the status of {name} is of another start of the study")
    return statuses


def list_missing(cls: type[FinalBody], study: StartedStudy, signers: Iterable[str]) -> dict[str, str]:
    """Return the files of an inventory for those sites of a study that are not among the ``signers``."""
    return {get_record_path(cls, name): MISSING for name in study.consents.keys() - signers}


def describe_end(status: Status) -> str:
    """Return what a site did according to its final status, such as "withdrew: REASON"."""
    end = _ENDS[status.state]
    return f"{end}: {status.reason}" if status.reason else end


def list_ends(study: StartedStudy, statuses: Mapping[str, Status]) -> Iterator[tuple[str, str]]:
    """Yield, as (label, text) for display, which of the consenting sites finished, left, or have no final status.

    Anyone can delete the file with a site's withdrawal. So a site without a status is not assumed to have finished.
    """
    final_statuses = {name: statuses[name] for name in study.consents if name in statuses}
    finished_sites = [name for name, status in final_statuses.items() if status.state == "finished"]
    sites_without_status = [name for name in study.consents if name not in final_statuses]

    if finished_sites:
        yield "finished", ", ".join(finished_sites)
    for name, status in final_statuses.items():
        if name not in finished_sites:
            yield "left", f"{name} {describe_end(status)}"
    if sites_without_status:
        yield (
            "end unknown",
            f"{', '.join(sites_without_status)}; there is no signed status here, so a withdrawal would not show",
        )


def describe_body(body: FinalBody) -> dict[str, Any]:
    """Return a record's body as JSON data."""
    data = {item.name: getattr(body, item.name) for item in fields(body)}
    if isinstance(body, Report):
        data["figures"] = json.loads(body.figures) if body.figures else None
    return {name: value.hex() if isinstance(value, bytes) else value for name, value in data.items()}


def _format_record(cls: type[FinalBody], record: BoardRecord, study: StartedStudy) -> bytes:
    data = {**describe_body(decode_body(cls, record, study.genesis.version)), "signature": record.signature.hex()}
    return json.dumps(data, indent=1).encode() + b"\n"


def _read_record(cls: type[FinalBody], path: Path, study: StartedStudy) -> BoardRecord:
    """Rebuild a site's signed record from its JSON file, which is named after the site.

    The signature is not checked yet.

    Raises:
        DataError: The file belongs to no member, is damaged, or differs from how this record is written.
    """
    source = f"{path.parent.name}/{path.name}"
    card = next((card for card in study.proposed.version.cards if f"{card.name}.json" == path.name), None)
    if card is None:
        raise DataError(f"{source!r} belongs to no member")

    content = read_document(path).replace(b"\r\n", b"\n")
    try:
        data: dict[str, Any] = json.loads(content)
        signature = bytes.fromhex(data.pop("signature"))
        if cls is Report:
            data["figures"] = "" if data["figures"] is None else format_figures(data["figures"])
        body = encode(convert(decode_document(cls, json.dumps(data).encode(), source), study.genesis.version))
        record = BoardRecord(study.start.federation, card.key, cls.__name__, body, signature)
        encode(record)  # checks the length of the signature
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError, LocalProtocolError) as error:
        raise DataError(f"{source} is damaged") from error

    # The text must be exactly what this record gives. Otherwise it could show a person other values than the signed
    # ones, for example by repeating a JSON key.
    require(content == _format_record(cls, record, study), f"{source} is not the signed one")
    return record
