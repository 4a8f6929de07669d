"""Tie a study's proof to a chain. Every service and command that is given a proof checks it with ``read_study``."""

from collections.abc import Iterable

from flobc.chain.annotations import Annotations, SiteNodes, StudySummary
from flobc.errors import DataError, UsageError, VersionError
from flobc.protocol.genesis import Genesis
from flobc.protocol.identity import short_id
from flobc.study_proof.documents import decode_document, require
from flobc.study_proof.proof import StartedStudy, StudyProof, read_proof


def read_study(proof: bytes, genesis: Genesis, source: str, federation_id: bytes | None = None) -> StartedStudy:
    """Return the study that a proof ties to a chain.

    Args:
        proof: The content of a ``study.json``.
        genesis: The genesis to which the proof must lead.
        source: Where the proof is stored, for messages.
        federation_id: The federation that the caller expects. The genesis fixes the federation and all names, so a
            caller that trusts the genesis needs none.

    Raises:
        DataError: The proof is invalid, or leads to another genesis.
        VersionError: The proof needs another release.
    """
    try:
        study = read_proof(decode_document(StudyProof, proof, "its file"), federation_id)
        require(study.genesis == genesis, "its consents are for another chain")
    except VersionError:
        raise
    except UsageError as error:
        # Keep the problem, and drop the message's own advice after the semicolon.
        problem = str(error).partition(";")[0].removesuffix(".")
        raise DataError(
            f"The study's proof in {source} is refused, because {problem}; get this chain's study.json from a member."
        ) from error
    return study


def validate_trainers(study: StartedStudy, trainers: Iterable[bytes]) -> None:
    """Check that Consents name these trainers (STUDY-11).

    Raises:
        DataError: No site has consented with one of these keys.
    """
    others = set(trainers).difference(study.genesis.trainers)
    if others:
        raise DataError(f"a trainer was added without a consent ({short_id(min(others))})")


def validate_height(study: StartedStudy, height: int) -> None:
    """Check that a block is within the study's rounds (STUDY-11).

    Raises:
        DataError: The block comes after the last round to which the sites consented.
    """
    rounds = study.proposed.proposal.rounds
    require(height <= rounds, f"the sites consented only to the rounds up to {rounds}")


def build_annotations(study: StartedStudy) -> Annotations:
    """Return what commands show beside a study's chain: its nodes' names, its rounds, and a summary of the study."""
    proposed = study.proposed
    proposal = proposed.proposal
    members = tuple(
        SiteNodes(name, consent.trainer, consent.validator)
        for name, consent in sorted(study.consents.items())
        if name in study.trainers
    )

    summary = StudySummary(
        name=proposal.name,
        purpose=proposal.purpose,
        federation=proposed.version.name,
        federation_id=proposed.record.federation,
        proposer=proposed.proposer,
        dataset=proposal.dataset,
        members=members,
        not_taking_part=tuple(name for name in proposal.sites if name not in study.consents),
        held_out=tuple(name for name in proposal.held_out if name in study.consents),
    )
    return Annotations(study.names, rounds=proposal.rounds, study=summary, sites=summary.members)
