"""Find the study of a stored chain, and check that its blocks stay within what the sites consented to."""

import json
from dataclasses import replace
from pathlib import Path

from flobc.chain.annotations import NO_ANNOTATIONS, Annotations
from flobc.chain.node_names import read_names
from flobc.chain.offchain_metadata import find_annotations
from flobc.chain.readers import ChainReader
from flobc.chain.readers.base import STUDY
from flobc.errors import DataError, VerificationError
from flobc.protocol.roles.light_client import require_certified
from flobc.protocol.versions import RELEASES
from flobc.study_proof.chain_study import build_annotations, read_study, validate_height, validate_trainers
from flobc.study_proof.documents import decode_document, encode_document
from flobc.study_proof.proof import StartedStudy, StudyProof, validate_configuration
from flobc.version import __version__


def find_study(reader: ChainReader, federation_id: bytes | None = None) -> StartedStudy | None:
    """Return the study whose proof is stored with a chain, or None.

    Raises:
        DataError: The proof is invalid, or is for another chain or federation.
        VersionError: The proof needs another release.
    """
    proof = reader.choose_study_proof(lambda candidate: read_study(candidate, reader.genesis, reader.name))
    return None if proof is None else read_study(proof, reader.genesis, reader.name, federation_id)


def require_consented(study: StartedStudy, reader: ChainReader) -> None:
    """Check that a study's chain did no more than the sites consented to (STUDY-11).

    Raises:
        VerificationError: The chain has other members or settings, or more rounds, or a block is not certified.
    """
    first_state = reader.begin()
    height = first_state.height
    try:
        # If blocks were deleted, the state after them still has their plans, and all trainers that ever were members.
        validate_trainers(study, (*first_state.core.trainers, *first_state.core.removed))
        for item in first_state.reconfigurations:
            if item.header.next_configuration is not None:
                validate_configuration(study, item.header.next_configuration)

        for height in range(reader.first, reader.height + 1):
            block = require_certified(reader.light_client, reader.require_block(height), height)
            validate_height(study, height)
            validate_trainers(study, (item.trainer for item in block.body.decisions))
            if block.header.next_configuration is not None:
                validate_configuration(study, block.header.next_configuration)
    except DataError as error:
        raise VerificationError(height, "STUDY-11", f"{str(error).removesuffix('.')}.") from error


def read_annotations(reader: ChainReader, path: Path | None = None) -> Annotations:
    """Return a chain's names, with what its study or its directory ``path`` says.

    Raises:
        DataError: The chain has a study's proof that is invalid, or is for another chain.
        VersionError: This proof needs another release.
    """
    study = find_study(reader)
    if study is not None:
        return build_annotations(study)

    annotations = NO_ANNOTATIONS if path is None else find_annotations(path)
    return replace(annotations, names={**annotations.names, **read_names(reader)})


def is_as_written(content: bytes, expected: bytes) -> bool:
    """Return whether a JSON file has the ``expected`` bytes, apart from naming another known release as its writer.

    Signatures cover values. Any other text, such as one with a repeated key, could show a reader other values.
    """
    data = json.loads(expected)
    texts = (json.dumps(data | {"release": release}, indent=2) for release in {*RELEASES, __version__})
    return any(content == f"{text}\n".encode() for text in texts)


def list_proven(content: bytes) -> list[str]:
    """Return the name ``study.json`` if this valid proof has no byte that its signatures leave open (CHAIN-41)."""
    canonical = encode_document(decode_document(StudyProof, content, STUDY))
    return [STUDY] if is_as_written(content, canonical) else []


def require_version(study: StartedStudy, expected: bytes | None) -> None:
    """Check that a study was proposed in the ``expected`` version of its federation, if one is given (STUDY-26).

    Raises:
        VerificationError: It was proposed in another version.
    """
    actual = study.proposed.proposal.version
    if expected not in (None, actual):
        raise VerificationError(
            0,
            "STUDY-26",
            f"the study is of another version of its federation, {actual.hex()}, so former members could have made "
            f"it; ask a present member whether it knows the study {study.proposed.id.hex()}.",
        )
