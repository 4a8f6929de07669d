"""Write and verify the folder of a study's results (STUDY-21).

::

    results.html, tables/     computed from the rest       study.json          proposal, consents and start
    reports/SITE.json         signed by that site          model/              the model, with its own proof
    statuses/SITE.json        signed by that site          chain.flobc.zip     the blocks and their log
    stop/SITE.json            signed by the proposer       flobc-results.json  unsigned: format and release

The folder of a series has its own page, and such a folder for each of its studies in ``studies``.
"""

import json
from collections.abc import Iterable
from dataclasses import dataclass, replace
from pathlib import Path

from flobc.chain.annotations import Annotations
from flobc.chain.inventory import MISSING, Inventory, build_inventory, list_files, require_regular_files
from flobc.chain.model_folder import CHAIN, FOLDS, MANIFEST, MODEL, REPORTS, RESULTS_MANIFEST
from flobc.chain.readers import ChainReader
from flobc.chain.readers.base import STUDY
from flobc.chain.verdict import Verdict, judge_error, judge_success
from flobc.errors import DataError, IncompleteError, UsageError, VerificationError, VersionError
from flobc.host.documents import read_document
from flobc.model_export.export import add_statuses
from flobc.protocol.versions import PAGE_FORMAT, RELEASES, describe_format, find_release, name_source, read_format
from flobc.studies.page.results_page import FILES, OLDEST_RENDERED, PAGE, check_results, write_page
from flobc.studies.results.results import Results
from flobc.studies.rules.reports import Outcome, OutcomeProof, read_outcome
from flobc.studies.site.delivered_files import verify_result
from flobc.studies.site.study_results import (
    Delivery,
    build_results,
    build_series_results,
    read_delivery,
)
from flobc.study_proof.chain_study import build_annotations
from flobc.study_proof.documents import decode_document, encode_document, require
from flobc.study_proof.proof import StudyProof, read_proof
from flobc.study_proof.proposals import name_fold
from flobc.study_proof.record_files import (
    FOLDERS,
    describe_end,
    get_record_path,
    list_missing,
    load_records,
    write_records,
)
from flobc.study_proof.records import Report, Status
from flobc.study_proof.stored_study import is_as_written, list_proven

_FORMAT = "flobc-results"
_RULE = "STUDY-21"


@dataclass(frozen=True)
class ExportReport:
    """What a valid folder proves.

    Attributes:
        deliveries: The one study, or the studies of a series.
        results: The content of the page, as it follows from the signed reports.
        unchecked: Sentences about why the page was not compared with ``results``.
        release: The release that the folder names as its writer.
        incomplete: Set if nothing proves a model's files. A caller that vouches for them must raise it.
        headers: The header digests of one study's chain.
        files: Which files are proven, and which are missing.
    """

    deliveries: tuple[Delivery, ...]
    results: Results
    unchecked: tuple[str, ...]
    release: str | None
    incomplete: IncompleteError | None
    headers: tuple[bytes, ...]
    files: Inventory

    @property
    def verdict(self) -> Verdict:
        """The one result."""
        if self.incomplete is not None:
            return judge_error(self.incomplete)
        return judge_success(self.files, ["the results page was not compared"] if self.unchecked else ())


def write_study_export(proof: OutcomeProof, folder: Path) -> Delivery:
    """Add the records and the page to a folder, which has the study's model and chain if the site has them.

    Raises:
        FlobcError: If the records or the chain are invalid.
        OSError: If the folder cannot be written.
    """
    outcome = read_outcome(proof)

    (folder / REPORTS).mkdir(parents=True)
    (folder / STUDY).write_bytes(encode_document(proof.study))
    write_records(outcome.study, proof.records, folder)
    if (folder / MODEL / MANIFEST).exists():
        statuses = [record for record in proof.records if record.kind == Status.__name__]
        add_statuses(outcome.study, statuses, folder / MODEL)

    delivery = read_delivery(outcome, folder / CHAIN if (folder / CHAIN).exists() else None)
    write_results(build_results(delivery), folder)
    return delivery


def write_results(results: Results, folder: Path) -> None:
    """Write the page and its tables, and the manifest that says which format they have."""
    write_page(results, folder)
    (folder / RESULTS_MANIFEST).write_text(json.dumps(describe_format(_FORMAT), indent=2) + "\n")


def _read_manifest(folder: Path) -> tuple[int, str | None]:
    """Return the version of a folder's format, and its release."""
    path = folder / RESULTS_MANIFEST
    try:
        data = json.loads(read_document(path)) if path.exists() else None
    except (ValueError, RecursionError) as error:
        raise DataError(f"{RESULTS_MANIFEST} is damaged") from error
    return read_format(_FORMAT, data, str(path)), find_release(data)


def verify_export(folder: Path, federation_id: bytes | None = None) -> ExportReport:
    """Verify the folder of a study or a series. Without an id, its own federation is trusted.

    Raises:
        VerificationError: If anything in the folder is invalid. The message names it.
        VersionError: If this release cannot read the folder.
    """
    try:
        require_regular_files(folder)
        # Refuse an unknown format before reading any record, because a later format may have other records.
        _read_manifest(folder)
        if (folder / STUDY).exists():
            outcome = _read_outcome(folder, federation_id)
            return _verify_study(folder, outcome, _find_oldest_format([outcome]))
        return _verify_series(folder, federation_id)
    except VersionError:
        raise
    except (UsageError, OSError) as error:
        raise ExportError(f"{_drop_remedy(error)}.") from error


def _drop_remedy(error: Exception) -> str:
    """Return an error's message without the advice after its semicolon, and without a full stop."""
    return str(error).partition(";")[0].removesuffix(".")


class ExportError(VerificationError):
    """A study's folder is invalid, in a part that has no height."""

    def __init__(self, message: str) -> None:
        super().__init__(0, _RULE, message)
        self.args = (f"the study's folder breaks {_RULE}: {message}",)


def read_export_annotations(folder: Path, reader: ChainReader) -> Annotations:
    """Return what a study's folder says about its chain, with the signed withdrawals.

    Raises:
        DataError: If the folder is invalid, or the chain belongs to another study.
        VersionError: If this release cannot read the folder.
    """
    try:
        outcome = _read_outcome(folder, None)
        require(outcome.study.genesis == reader.genesis, "its chain belongs to another study")
        require(not reader.tests(), "its chain has test results that no site has signed")
    except VersionError:
        raise
    except (UsageError, OSError) as error:
        problem = _drop_remedy(error)
        raise DataError(f"{folder} is not a valid study folder ({problem}); export the study again.") from error

    departures = {
        name: describe_end(status)
        for name, status in outcome.statuses.items()
        if name in outcome.study.consents and status.state != "finished"
    }
    annotations = build_annotations(outcome.study)
    assert annotations.study is not None
    return replace(annotations, study=replace(annotations.study, departures=departures, results=str(folder / PAGE)))


def _read_outcome(folder: Path, federation_id: bytes | None) -> Outcome:
    proof = decode_document(StudyProof, read_document(folder / STUDY), STUDY)
    study = read_proof(proof, federation_id)
    records = tuple(record for cls in FOLDERS for record in load_records(cls, study, folder))
    return read_outcome(OutcomeProof(proof, records, ()), federation_id)


def _find_oldest_format(outcomes: Iterable[Outcome]) -> int:
    """Return the oldest page format that a signed report names. Removing reports cannot lower it (RESULTS-13)."""
    reports = (report for outcome in outcomes for report in outcome.reports.values())
    return min((report.page_format for report in reports), default=PAGE_FORMAT)


def _check_page(results: Results, folder: Path, oldest_signed_format: int) -> tuple[list[str], list[str]]:
    """Compare the folder's results page and its tables with the results that follow from the signed reports.

    Args:
        results: The results, as computed from the reports.
        folder: The folder with the page.
        oldest_signed_format: The oldest page format that a report names. An edit of the unsigned manifest to an
            earlier one can neither turn off the comparison nor leave the page proven.

    Returns:
        The names of the proven files, and sentences about what was not checked, such as a page of an earlier format.

    Raises:
        DataError: If the page differs from the results.
    """
    stated_format = _read_manifest(folder)[0]
    page_format = stated_format if stated_format >= OLDEST_RENDERED else max(stated_format, oldest_signed_format)
    if page_format < OLDEST_RENDERED:
        writers = (name_source(item.protocol) for item in RELEASES.values() if item.page_format == page_format)
        return [], [
            f"{PAGE} and its tables have the earlier format {page_format}, and were not checked, which only "
            f"{next(writers, 'their own release')} can do; get a new page from the signed reports with: flobc "
            f"explorer {folder}"
        ]
    if unchecked_sentences := check_results(replace(results, page_format=page_format), folder):
        return [], unchecked_sentences
    if page_format < oldest_signed_format:  # a member with an earlier release, or someone who hides a warning
        return [], [
            f"{PAGE} has an earlier format than all reports, and may lack a warning; see: flobc explorer {folder}"
        ]

    proven_files = list(FILES)
    manifest = read_document(folder / RESULTS_MANIFEST)
    if is_as_written(manifest, json.dumps(describe_format(_FORMAT) | {"version": page_format}).encode()):
        proven_files.append(RESULTS_MANIFEST)
    return proven_files, []


def _verify_study(folder: Path, outcome: Outcome, oldest_signed_format: int) -> ExportReport:
    """Verify one study's model, chain and results page against its ``outcome``, which has the verified records."""
    _, release = _read_manifest(folder)
    study = outcome.study
    verified_result = verify_result(study, folder) if (folder / CHAIN).exists() or (folder / MODEL).exists() else None
    delivery = read_delivery(outcome, folder / CHAIN if verified_result else None)
    results = build_results(delivery)

    proven_files, unchecked = _check_page(results, folder, oldest_signed_format)
    proven_files += list_proven(read_document(folder / STUDY))
    # ``_read_outcome`` has already verified each record file that is named after a member.
    proven_files += [
        get_record_path(record_type, card.name) for record_type in FOLDERS for card in study.proposed.version.cards
    ]
    missing_files = list_missing(Report, study, outcome.reports) | list_missing(Status, study, outcome.statuses)
    if verified_result is None and study.proposed.proposal.rounds:
        missing_files |= dict.fromkeys((CHAIN, MODEL), MISSING)
    inventory = build_inventory(_list_files_outside(folder, CHAIN, MODEL), proven_files, missing_files)

    report = ExportReport((delivery,), results, tuple(unchecked), release, incomplete=None, headers=(), files=inventory)
    if verified_result is None:
        return report

    for name, status in verified_result.statuses.items():
        require(outcome.statuses.get(name) == status, f"{get_record_path(Status, name)} is not the one in {MODEL}")
    return replace(
        report,
        incomplete=verified_result.incomplete,
        headers=verified_result.headers,
        files=inventory.join(verified_result.files),
    )


def _verify_series(folder: Path, federation_id: bytes | None) -> ExportReport:
    """Verify the folder of each study in a series (a fold), and then the page that combines their results."""
    require(not any((folder / name).exists() for name in (MODEL, CHAIN, REPORTS)), f"it has no {STUDY}")

    outcomes = {path: _read_outcome(path, federation_id) for path in sorted((folder / FOLDS).glob("[!.]*"))}
    oldest_signed_format = _find_oldest_format(outcomes.values())
    folds = {
        f"{FOLDS}/{path.name}": _verify_study(path, outcome, oldest_signed_format) for path, outcome in outcomes.items()
    }
    deliveries = tuple(fold.deliveries[0] for fold in folds.values())

    results = build_series_results(deliveries)
    proven_files, unchecked = _check_page(results, folder, oldest_signed_format)

    proposal = deliveries[0].outcome.study.proposed.proposal
    expected_folders = {f"{FOLDS}/{name_fold(proposal.series, site)}" for site in proposal.sites}
    missing_folders = dict.fromkeys(expected_folders - folds.keys(), MISSING)
    inventory = build_inventory(_list_files_outside(folder, *folds), proven_files, missing_folders)
    for path, fold in folds.items():
        name = fold.deliveries[0].outcome.study.proposed.proposal.name
        require(path == f"{FOLDS}/{name}", f"{path!r} holds the study {name}")
        inventory = inventory.join(fold.files, path)
        unchecked += fold.unchecked

    incomplete = next((fold.incomplete for fold in folds.values() if fold.incomplete), None)
    _, release = _read_manifest(folder)
    return ExportReport(
        deliveries, results, tuple(dict.fromkeys(unchecked)), release, incomplete, headers=(), files=inventory
    )


def _list_files_outside(folder: Path, *parts: str) -> list[str]:
    """Return a folder's files without these ``parts`` of it, which have inventories of their own."""
    return [name for name in list_files(folder) if not any(f"{name}/".startswith(f"{part}/") for part in parts)]
