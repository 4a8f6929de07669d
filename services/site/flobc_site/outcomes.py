"""Keeps what the sites have signed about the end of each study, so that it outlasts the board."""

import logging
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.errors import FlobcError, RemoteProtocolError
from flobc.protocol.encoding import decode, encode
from flobc.protocol.identity import Identity
from flobc.protocol.versions import is_readable
from flobc.studies.rules.board import Board, BoardStudy
from flobc.studies.rules.reports import Outcome, OutcomeProof, read_outcome
from flobc.studies.rules.site_state import Participation, SiteState
from flobc.study_proof.proof import StudyProof, build_proof
from flobc.study_proof.records import find_other_version, sign_record

logger = logging.getLogger(__name__)


class OutcomeFiles:
    """One file for each study that has started, in ``folder``. A record that is once in it stays.

    Attributes:
        outcomes: What the files say, by study.
        old_outcomes: The same for studies of earlier protocol versions. Their files do not change any more.
    """

    def __init__(self, folder: Path, identity: Identity) -> None:
        self._folder = folder
        self._identity = identity
        self._sources: dict[bytes, tuple[BoardStudy | None, Participation | None]] = {}
        self.outcomes: Mapping[bytes, Outcome] = {}
        self.old_outcomes = _read_old_outcomes(folder)

    def update(self, state: SiteState, board: Board) -> None:
        """Add the board's new records, and the site's own.

        Raises:
            OSError: If a file cannot be read or written.
            DataError: If a file has invalid records.
        """
        own_participations = {
            participation.study: participation
            for participation in state.participations
            if participation.has_readable_proof
        }
        for study_id in {**board.studies, **own_participations}:
            study = board.studies.get(study_id)
            participation = own_participations.get(study_id)
            if (study, participation) == self._sources.get(study_id):  # nothing has changed since the last call
                continue

            board_proof = build_proof(board.federation, study.started) if study and study.started else None
            proof = participation.proof if participation else board_proof
            if proof is not None:
                # The board may show another Start than the one that this site has used. Its records are then left out.
                has_same_start = board_proof is not None and board_proof.consents == proof.consents
                self._store(study_id, proof, study if has_same_start else None, participation)
            self._sources[study_id] = (study, participation)

    def _store(
        self, study_id: bytes, proof: StudyProof, study: BoardStudy | None, participation: Participation | None
    ) -> None:
        """Merge the final records of a study into its file, and update ``outcomes``.

        Args:
            study_id: The digest of the study's proposal, which names the file.
            proof: The proof of the study's start. A stored file with other consents is replaced.
            study: What the board says about the study, or None if the board's records must not be used.
            participation: This site's own part in the study, or None.
        """
        path = self._folder / study_id.hex()
        stored_proof = None
        with suppress(FileNotFoundError, RemoteProtocolError):
            stored_proof = decode(OutcomeProof, path.read_bytes())
        previous = (
            stored_proof
            if stored_proof and stored_proof.study.consents == proof.consents
            else OutcomeProof(proof, (), ())
        )

        own_records = []
        if participation is not None:
            report = participation.report and participation.name_start(participation.report)
            status = participation.end and participation.name_start(participation.end)
            own_records = [sign_record(self._identity, proof.federation.id, body) for body in (report, status) if body]
        board_records = study.final if study else ()
        # For each site and kind, a later record in this order replaces an earlier one. So the board cannot replace
        # a stored record, or a record of this site.
        records = {(record.site, record.kind): record for record in (*board_records, *previous.records, *own_records)}
        ignored = set(previous.ignored).union(study.ignored if study else ())

        merged = OutcomeProof(previous.study, tuple(records[key] for key in sorted(records)), tuple(sorted(ignored)))
        if merged != stored_proof:
            write_atomically(path, [encode(merged)])
        self.outcomes = {**self.outcomes, study_id: read_outcome(merged)}


def _read_old_outcomes(folder: Path) -> dict[bytes, Outcome]:
    """Return what the files of earlier protocol versions say, by study, the oldest proposal first."""
    outcomes = []
    for path in folder.glob("[!.]*"):
        try:
            proof = decode(OutcomeProof, path.read_bytes())
            other = find_other_version(proof.study.proposal)
            if other is not None and is_readable(other.version):
                outcomes.append(read_outcome(proof))
        except (FlobcError, OSError) as error:  # one damaged file must not stop the site
            logger.warning("the study in %s is not shown. %s", path, error)

    outcomes.sort(key=lambda outcome: outcome.study.proposed.proposal.deadline_s)
    return {outcome.study.proposed.id: outcome for outcome in outcomes}
