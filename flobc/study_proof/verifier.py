"""Verify a chain with the consents of its study, if it has one. The command, the Python API and the pages call this.

The modules of studies load pydantic and X.509, so they are imported only for a chain that has a study.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from flobc.chain.block_checks import damage_breaks
from flobc.chain.readers import ChainReader
from flobc.chain.round_observers import Progress
from flobc.chain.verification import VerifyReport
from flobc.chain.verify_segments import Segment, verify_segments
from flobc.errors import VerificationError

if TYPE_CHECKING:
    from flobc.study_proof.proof import StartedStudy


def find_proven_study(reader: ChainReader, federation: bytes | None = None) -> StartedStudy | None:
    """Return the study that a chain proves, or None if it has none.

    Raises:
        VerificationError: Its proof is invalid, or is not that of a pinned ``federation``.
    """
    study = None
    with damage_breaks(0, "STUDY-11"):  # a damaged study.json is reported as a violation at the genesis
        if reader.study_proof is not None:
            from flobc.study_proof.stored_study import find_study  # noqa: PLC0415

            study = find_study(reader, federation)

    if study is None and federation is not None:
        raise VerificationError(
            0, "STUDY-11", f"{reader.name} has no study.json, so nothing ties this chain to a federation."
        )
    return study


def verify_with_study(
    segments: Sequence[Segment],
    study: StartedStudy | None,
    *,
    full: bool = False,
    head: bytes | None = None,
    models: bool = True,
    progress: Progress | None = None,
    on_segment: Callable[[ChainReader], None] = lambda _: None,
) -> VerifyReport:
    """Do ``verify_segments``, and check each part against the ``study`` that ``find_proven_study`` has returned.

    ``on_segment`` gets each part once it is verified. The caller must call ``require_complete``.
    """

    def check(segment: ChainReader) -> list[str]:
        proven_files = _check_study(study, segment)
        on_segment(segment)
        return proven_files

    return verify_segments(segments, full=full, progress=progress, check=check, head=head, models=models)


def _check_study(study: StartedStudy | None, reader: ChainReader) -> list[str]:
    """Check a part of a study's chain against the consents, and return the files that this proves."""
    if study is None:
        return []
    from flobc.study_proof.stored_study import find_study, list_proven, require_consented  # noqa: PLC0415

    require_consented(study, reader)
    with damage_breaks(0, "STUDY-11"):
        return list_proven(reader.study_proof) if reader.study_proof and find_study(reader) else []
