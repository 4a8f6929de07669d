"""Keeps what the sites have signed about the end of each study, so that it outlasts the board."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.errors import RemoteProtocolError
from flobc.protocol.encoding import decode, encode
from flobc.protocol.identity import Identity
from flobc.studies.rules.board import Board, BoardStudy
from flobc.studies.rules.consent import Participation, SiteState
from flobc.studies.rules.reports import Outcome, OutcomeProof, read_outcome
from flobc.study_proof.proof import StudyProof, build_proof
from flobc.study_proof.records import sign_record


class OutcomeFiles:
    """One file for each study that has started, in ``folder``. A record that is once in it stays.

    Attributes:
        outcomes: What the files say, by study.
    """

    def __init__(self, folder: Path, identity: Identity) -> None:
        self._folder = folder
        self._identity = identity
        self._sources: dict[bytes, tuple[BoardStudy | None, Participation | None]] = {}
        self.outcomes: Mapping[bytes, Outcome] = {}

    def update(self, state: SiteState, board: Board) -> None:
        """Add the board's new records, and the site's own.

        Raises:
            OSError: If a file cannot be read or written.
            DataError: If a file has invalid records.
        """
        own = {item.study: item for item in state.participations if item.has_readable_proof}
        for digest in {**board.studies, **own}:
            study = board.studies.get(digest)
            item = own.get(digest)
            if (study, item) == self._sources.get(digest):
                continue

            listed = build_proof(board.federation, study.started) if study and study.started else None
            proof = item.proof if item else listed
            if proof is not None:
                is_same = listed is not None and listed.consents == proof.consents  # a board can show another Start
                self._store(digest, proof, study if is_same else None, item)
            self._sources[digest] = (study, item)

    def _store(self, digest: bytes, proof: StudyProof, study: BoardStudy | None, item: Participation | None) -> None:
        path = self._folder / digest.hex()
        stored = None
        with suppress(FileNotFoundError, RemoteProtocolError):
            stored = decode(OutcomeProof, path.read_bytes())
        before = stored if stored and stored.study.consents == proof.consents else OutcomeProof(proof, (), ())

        bodies = () if item is None else (item.report, item.end)
        signed = [sign_record(self._identity, proof.federation.id, body) for body in bodies if body is not None]
        on_board = study.final if study else ()
        # The last one wins, so the board cannot replace a stored record, or one of this site.
        records = {(each.site, each.kind): each for each in (*on_board, *before.records, *signed)}
        ignored = set(before.ignored).union(study.ignored if study else ())

        after = OutcomeProof(before.study, tuple(records[key] for key in sorted(records)), tuple(sorted(ignored)))
        if after != stored:
            write_atomically(path, [encode(after)])
        self.outcomes = {**self.outcomes, digest: read_outcome(after)}
