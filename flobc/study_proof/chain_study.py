"""Tie a study's proof to a chain. Every service and command that is given a proof checks it with ``read_study``."""

from __future__ import annotations

from collections.abc import Iterable

from flobc.chain.annotations import Annotations, SiteNodes, StudySummary
from flobc.errors import DataError, UsageError, VersionError
from flobc.protocol.genesis import Genesis
from flobc.protocol.identity import short_id
from flobc.study_proof.documents import decode_document, require
from flobc.study_proof.proof import StartedStudy, StudyProof, read_proof


def read_study(proof: bytes, genesis: Genesis, source: str, federation_id: bytes | None = None) -> StartedStudy:
    """Return the study that the content of a ``study.json`` proves. ``source`` says where it is, for messages.

    The genesis fixes the federation and all names, so a caller that trusts the genesis needs no ``federation_id``.

    **Raises** DataError unless the proof leads to this genesis.
    """
    try:
        study = read_proof(decode_document(StudyProof, proof, "its file"), federation_id)
        require(study.genesis == genesis, "its consents are for another chain")
    except VersionError:
        raise
    except UsageError as error:
        problem = str(error).partition(";")[0].removesuffix(".")
        raise DataError(
            f"The study's proof in {source} is refused, because {problem}; get this chain's study.json from a member."
        ) from error
    return study


def validate_trainers(study: StartedStudy, trainers: Iterable[bytes]) -> None:
    """Check that Consents name these trainers (STUDY-11). **Raises** DataError."""
    if others := set(trainers).difference(study.genesis.trainers):
        raise DataError(f"a trainer was added without a consent ({short_id(min(others))})")


def validate_height(study: StartedStudy, height: int) -> None:
    """Check that a block is within the study's rounds (STUDY-11). **Raises** DataError."""
    rounds = study.proposed.proposal.rounds
    require(height <= rounds, f"the sites consented only to the rounds up to {rounds}")


def build_annotations(study: StartedStudy) -> Annotations:
    """Return the names, the rounds and the summary of a study."""
    proposed = study.proposed
    proposal = proposed.proposal
    summary = StudySummary(
        name=proposal.name,
        purpose=proposal.purpose,
        federation=proposed.version.name,
        federation_id=proposed.record.federation,
        proposer=proposed.proposer,
        dataset=proposal.dataset,
        members=tuple(
            SiteNodes(name, item.trainer, item.validator)
            for name, item in sorted(study.consents.items())
            if name in study.trainers
        ),
        not_taking_part=tuple(name for name in proposal.sites if name not in study.consents),
        held_out=tuple(name for name in proposal.held_out if name in study.consents),
    )
    return Annotations(study.genesis.names, rounds=proposal.rounds, study=summary, sites=summary.members)
