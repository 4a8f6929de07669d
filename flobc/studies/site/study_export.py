"""Write and verify the folder of a study's results (STUDY-21).

::

    results.html, tables/     computed from the rest       study.json          proposal, consents and start
    reports/SITE.json         signed by that site          model/              the model, with its own proof
    statuses/SITE.json        signed by that site          chain.flobc.zip     the blocks and their log
    stop/SITE.json            signed by the proposer       ignored.json        unsigned: reports without effect
    flobc-results.json        unsigned: format and release

The folder of a series has its own page, and such a folder for each of its studies in ``studies``.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.chain.annotations import Annotations
from flobc.chain.readers.base import STUDY
from flobc.errors import DataError, IncompleteError, LocalProtocolError, UsageError, VerificationError, VersionError
from flobc.model_export.folder import CHAIN, FOLDS, REPORTS, RESULTS_MANIFEST
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import Genesis
from flobc.protocol.versions import PAGE_FORMAT, describe_format, find_release, read_format
from flobc.studies.page.results_page import PAGE, TABLES, check_results, write_page
from flobc.studies.results.results import Results
from flobc.studies.rules.reports import IgnoredReport, Outcome, OutcomeProof, read_outcome
from flobc.studies.site.audit_log import describe_body
from flobc.studies.site.delivered_files import verify_result
from flobc.studies.site.directory import MODEL
from flobc.studies.site.study_results import (
    Delivery,
    build_results,
    build_series_results,
    describe_absence,
    read_delivery,
)
from flobc.study_proof.chain_study import build_annotations
from flobc.study_proof.documents import decode_document, encode_document, require
from flobc.study_proof.proof import StartedStudy, StudyProof, read_proof
from flobc.study_proof.records import BoardRecord, Report, Status, Stop, decode_body, format_figures

_FOLDERS: dict[str, type[Report | Status | Stop]] = {REPORTS: Report, "statuses": Status, "stop": Stop}
_FORMAT = "flobc-results"
_IGNORED = "ignored.json"
_RULE = "STUDY-21"


@dataclass(frozen=True)
class _Ignored:
    reports: tuple[IgnoredReport, ...]


@dataclass(frozen=True)
class ExportReport:
    """What a valid folder proves: one study, or those of a series. ``unchecked`` has sentences about the page.

    ``release`` is the one that the folder names as its writer. With ``incomplete``, nothing proves the files of a
    model, and a caller that vouches for them must raise it. ``other_files`` are not part of the results.
    """

    deliveries: tuple[Delivery, ...]
    results: Results
    unchecked: tuple[str, ...]
    release: str | None
    incomplete: IncompleteError | None
    other_files: tuple[Path, ...]


def write_study_export(proof: OutcomeProof, folder: Path) -> Delivery:
    """Add the records and the page to a folder, which has the study's model and chain if the site has them.

    **Raises** FlobcError, OSError.
    """
    outcome = read_outcome(proof)
    (folder / REPORTS).mkdir(parents=True)
    (folder / STUDY).write_bytes(encode_document(proof.study))
    for name, cls in _FOLDERS.items():
        for record in (record for record in proof.records if record.kind == cls.__name__):
            site = outcome.study.proposed.version.get_card(record.site).name
            write_atomically(folder / name / f"{site}.json", [_format_record(cls, record)], flush=False)
    if proof.ignored:
        (folder / _IGNORED).write_bytes(encode_document(_Ignored(proof.ignored)))
    delivery = read_delivery(outcome, folder / CHAIN if (folder / CHAIN).exists() else None)
    write_results(build_results(delivery), folder)
    return delivery


def write_results(results: Results, folder: Path) -> None:
    """Write the page and its tables, and the manifest that says which format they have. **Raises** OSError."""
    write_page(results, folder)
    (folder / RESULTS_MANIFEST).write_text(json.dumps(describe_format(_FORMAT), indent=2) + "\n")


def _read_manifest(folder: Path) -> tuple[int, str | None]:
    """Return the version of a folder's format, and its release. **Raises** DataError, OSError."""
    path = folder / RESULTS_MANIFEST
    try:
        data = json.loads(path.read_bytes()) if path.exists() else None
    except (ValueError, RecursionError) as error:
        raise DataError(f"{RESULTS_MANIFEST} is damaged") from error
    return read_format(_FORMAT, data, str(path)), find_release(data)


def verify_export(folder: Path, federation_id: bytes | None = None) -> ExportReport:
    """Verify the folder of a study or a series. Without an id, its own federation is trusted.

    The folder may be of any earlier release (CHAIN-40).

    **Raises** VerificationError that names what is wrong, and VersionError if this release cannot read the folder.
    """
    try:
        version, release = _read_manifest(folder)
        if (folder / STUDY).exists():
            return _verify_study(folder, federation_id, _find_oldest_format([folder], federation_id))
        require(
            not any((folder / name).exists() for name in (MODEL, CHAIN, REPORTS)), "a series has no files of one study"
        )
        paths = sorted((folder / FOLDS).glob("[!.]*"))
        oldest = _find_oldest_format(paths, federation_id)
        folds = [_verify_study(each, federation_id, oldest) for each in paths]
        deliveries = tuple(fold.deliveries[0] for fold in folds)
        results = build_series_results(deliveries)
        unchecked = (
            *_check_page(results, folder, max(version, oldest)),
            *(each for fold in folds for each in fold.unchecked),
        )
        others = (*_list_other_files(folder, FOLDS), *(each for fold in folds for each in fold.other_files))
        incomplete = next((fold.incomplete for fold in folds if fold.incomplete), None)
        return ExportReport(deliveries, results, tuple(dict.fromkeys(unchecked)), release, incomplete, others)
    except VersionError:
        raise
    except (UsageError, OSError) as error:
        raise ExportError(f"{str(error).partition(';')[0].removesuffix('.')}.") from error


class ExportError(VerificationError):
    """A study's folder is invalid, in a part that has no height."""

    def __init__(self, message: str) -> None:
        super().__init__(0, _RULE, message)
        self.args = (f"the study's folder breaks {_RULE}: {message}",)


def read_export_annotations(folder: Path, genesis: Genesis) -> Annotations:
    """Return what a study's folder says about its chain, with the signed withdrawals. **Raises** DataError."""
    try:
        outcome = _read_outcome(folder, None)
        require(outcome.study.genesis == genesis, "its chain belongs to another study")
    except VersionError:
        raise
    except (UsageError, OSError) as error:
        problem = str(error).partition(";")[0].removesuffix(".")
        raise DataError(f"{folder} is not a valid study folder ({problem}); export the study again.") from error
    departures = {
        name: describe_absence(outcome, name)
        for name, status in outcome.statuses.items()
        if name in outcome.study.consents and status.state != "finished"
    }
    annotations = build_annotations(outcome.study)
    assert annotations.study is not None
    return replace(annotations, study=replace(annotations.study, departures=departures, results=str(folder / PAGE)))


def _read_outcome(folder: Path, federation_id: bytes | None) -> Outcome:
    proof = decode_document(StudyProof, (folder / STUDY).read_bytes(), STUDY)
    study = read_proof(proof, federation_id)
    paths = ((cls, path) for name, cls in _FOLDERS.items() for path in sorted((folder / name).glob("[!.]*")))
    records = tuple(_read_record(cls, path, study) for cls, path in paths)
    has_ignored = (folder / _IGNORED).exists()
    ignored = decode_document(_Ignored, (folder / _IGNORED).read_bytes(), _IGNORED).reports if has_ignored else ()
    return read_outcome(OutcomeProof(proof, records, ignored), federation_id)


def _find_oldest_format(folders: list[Path], federation_id: bytes | None) -> int:
    """Return the oldest page format that a signed report names. Removing reports cannot lower it (RESULTS-13)."""
    reports = (report for folder in folders for report in _read_outcome(folder, federation_id).reports.values())
    return min((report.page_format for report in reports), default=PAGE_FORMAT)


def _check_page(results: Results, folder: Path, page_format: int) -> list[str]:
    """Compare a page of this release's format with the reports. Return what was not checked. **Raises** DataError."""
    if page_format >= PAGE_FORMAT:
        return check_results(results, folder)
    return [
        f"{PAGE} and its tables have the earlier format {page_format}, and were not checked; get a new page from the "
        f"signed reports with: flobc explorer {folder}"
    ]


def _verify_study(folder: Path, federation_id: bytes | None, oldest: int) -> ExportReport:
    version, release = _read_manifest(folder)
    outcome = _read_outcome(folder, federation_id)
    has_chain = (folder / CHAIN).exists() or (folder / MODEL).exists()
    incomplete = verify_result(outcome.study, folder).incomplete if has_chain else None
    delivery = read_delivery(outcome, folder / CHAIN if has_chain else None)
    results = build_results(delivery)
    unchecked = tuple(_check_page(results, folder, max(version, oldest)))
    others = _list_other_files(folder, STUDY, MODEL, CHAIN, _IGNORED, *_FOLDERS)
    return ExportReport((delivery,), results, unchecked, release, incomplete, others)


def _list_other_files(folder: Path, *checked: str) -> tuple[Path, ...]:
    """Return the files and folders that a reader could mistake for verified ones."""
    known = (PAGE, TABLES, RESULTS_MANIFEST, *checked)
    return tuple(path for path in sorted(folder.glob("[!.]*")) if path.name not in known)


def _format_record(cls: type[Report | Status | Stop], record: BoardRecord) -> bytes:
    data = {**describe_body(decode_body(cls, record)), "signature": record.signature.hex()}
    return json.dumps(data, indent=1).encode() + b"\n"


def _read_record(cls: type[Report | Status | Stop], path: Path, study: StartedStudy) -> BoardRecord:
    """Return the unchecked record that a file shows. **Raises** DataError."""
    source = f"{path.parent.name}/{path.name}"
    card = next((card for card in study.proposed.version.cards if f"{card.name}.json" == path.name), None)
    if card is None:
        raise DataError(f"{source!r} belongs to no member")
    content = path.read_bytes().replace(b"\r\n", b"\n")
    try:
        data: dict[str, Any] = json.loads(content)
        signature = bytes.fromhex(data.pop("signature"))
        if cls is Report:
            data["figures"] = "" if data["figures"] is None else format_figures(data["figures"])
        body = encode(decode_document(cls, json.dumps(data).encode(), source))
        record = BoardRecord(study.start.federation, card.key, cls.__name__, body, signature)
        encode(record)
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError, LocalProtocolError) as error:
        raise DataError(f"{source} is damaged") from error
    # Otherwise a reader could see other digits than the signed ones, as after a repeated key.
    require(content == _format_record(cls, record), f"{source} is not the signed one")
    return record
