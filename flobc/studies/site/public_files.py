"""Read what a site shows to its commands and to the steward's page."""

import json
import time
from contextlib import suppress
from pathlib import Path

from pydantic import ValidationError

from flobc.errors import DataError, RemoteProtocolError
from flobc.learning.data.task_uri import is_inside
from flobc.ports.sites import SiteClient
from flobc.protocol.encoding import decode
from flobc.protocol.versions import find_release
from flobc.studies.rules.reports import OutcomeProof
from flobc.studies.site.directory import RESULTS
from flobc.studies.site.overview import OUTCOMES, OVERVIEW, PROPOSALS, Overview, StudyView
from flobc.study_proof.proposals import ProposedStudy, read_proposal
from flobc.study_proof.records import BoardRecord


def read_overview(client: SiteClient) -> Overview:
    """Return what the site last reported. If it has stopped since, the overview has no time and no members online.

    Raises:
        DataError: If the site has never run, or this release cannot read its overview.
    """
    data = client.read(OVERVIEW)
    if data is None:
        raise DataError("No site has run here; name yours with --dir or --release, and start it with: flobc site run")

    try:
        overview = Overview.model_validate_json(data)
    except ValidationError as error:
        needed_release = "the same release"
        with suppress(ValueError, RecursionError):
            needed_release = find_release(json.loads(data)) or needed_release
        raise DataError(
            f"The site's {OVERVIEW} cannot be read; use FLoBC as the site does ({needed_release})."
        ) from error

    if client.has_ended() or not overview.is_running(int(time.time())):
        return overview.model_copy(update={"time_s": 0, "members": {}})
    return overview


def read_outcome_proof(client: SiteClient, study: StudyView) -> OutcomeProof | None:
    """Return the unchecked records about a study's end, or None if it has not started.

    Raises:
        DataError: If the site's file is damaged.
    """
    data = client.read(f"{OUTCOMES}/{study.digest.hex()}")
    try:
        return None if data is None else decode(OutcomeProof, data)
    except RemoteProtocolError as error:
        raise DataError(f"The site's copy of the reports of {study.name} is damaged; start the site again.") from error


def copy_results(client: SiteClient, study: StudyView, folder: Path) -> None:
    """Copy the site's model and chain of a study into ``folder``, if the site has them.

    Raises:
        FlobcError: If a file cannot be copied, or lies outside the study's results.
    """
    for file in study.files:
        if not is_inside(file):
            raise DataError(f"The site names the file {file!r}, which lies outside the study's results.")
        (folder / file).parent.mkdir(parents=True, exist_ok=True)
        client.copy(f"{RESULTS}/{study.name}/{file}", folder / file)


def read_study(client: SiteClient, overview: Overview, study: StudyView) -> ProposedStudy:
    """Return a study's proposal, checked against its digest.

    Raises:
        DataError: If the site's copy is damaged or has another digest.
    """
    try:
        record = decode(BoardRecord, client.read(f"{PROPOSALS}/{study.digest.hex()}") or b"")
    except RemoteProtocolError as error:
        raise DataError(f"The site's copy of the proposal {study.name} is damaged; delete it there.") from error
    if record.digest != study.digest:
        raise DataError(f"The site's copy of the proposal {study.name} has another digest; delete it there.")
    return read_proposal(overview.federation, record)
