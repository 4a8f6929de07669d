"""Tie a study's proof to a chain. Every service and command that is given a proof checks it with ``read_study``."""

from __future__ import annotations

from flobc.errors import DataError, UsageError
from flobc.protocol.genesis import Genesis
from flobc.studies.documents import decode_document, require
from flobc.studies.proof import StartedStudy, StudyProof, read_proof


def read_study(proof: bytes, genesis: Genesis, source: str, federation_id: bytes | None = None) -> StartedStudy:
    """Return the study that the content of a ``study.json`` proves. ``source`` says where it is, for messages.

    The genesis fixes the federation and all names, so a caller that trusts the genesis needs no ``federation_id``.

    **Raises** DataError unless the proof leads to this genesis.
    """
    try:
        study = read_proof(decode_document(StudyProof, proof, "it"), federation_id)
        require(study.genesis == genesis, "its consents are for another chain")
    except UsageError as error:
        problem = str(error).partition(";")[0].removesuffix(".")
        raise DataError(
            f"The study's proof in {source} is refused, because {problem}; get this chain's study.json from a member."
        ) from error
    return study
