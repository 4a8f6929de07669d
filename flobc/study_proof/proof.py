"""Derive a study's chain from its proposal and its Start, and prove this to others (STUDY-5, STUDY-6, STUDY-11).

Sites, the board and auditors all call ``read_start``. The genesis that it returns has the digest of the Start as its
salt. The Start holds the consents, and each of them names the proposal. So any other byte gives another chain id.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import ClassVar

from flobc.errors import DataError
from flobc.old_formats.layouts import has_field, validate_stored_genesis
from flobc.protocol.configuration import Configuration
from flobc.protocol.encoding import Signature, encode
from flobc.protocol.genesis import Genesis, validate_keys
from flobc.protocol.params import set_known_to_differ, set_sizes
from flobc.study_proof.documents import require
from flobc.study_proof.federation import FederationFile, validate_federation
from flobc.study_proof.proposals import ProposedStudy, read_proposal
from flobc.study_proof.records import (
    BoardRecord,
    Consent,
    Proposal,
    Report,
    Start,
    Status,
    Stop,
    decode_body,
    verify_record,
)


@dataclass(frozen=True)
class StartedStudy:
    """A study with a valid Start: the ``consents`` by the names of their sites, and the chain's genesis.

    The genesis of a study without rounds has no members, so no chain can have it.
    """

    proposed: ProposedStudy
    start: BoardRecord
    consents: Mapping[str, Consent]
    genesis: Genesis

    @property
    def trainers(self) -> tuple[str, ...]:
        """The names of the sites that train."""
        return tuple(name for name in self.proposed.proposal.trainers if name in self.consents)

    @property
    def names(self) -> dict[bytes, str]:
        """The name of each node of the chain, by its key."""
        return _name_nodes({name: self.consents[name] for name in self.trainers})

    def decode_answer[Body: (Report, Status, Stop)](self, cls: type[Body], record: BoardRecord) -> Body:
        """Return the body of a record whose layout follows the study's protocol version (STUDY-16).

        Raises:
            DataError: It is of another kind than ``cls``, or malformed.
        """
        return decode_body(cls, record, self.genesis.version)

    def is_subject_of(self, body: Report | Status) -> bool:
        """Return whether a site's statement about this study holds for this Start, or names another (STUDY-30)."""
        return body.start in (None, self.start.digest)

    @property
    def validator_addresses(self) -> dict[str, str]:
        """Each validator's HOST:PORT, by the name of its site."""
        addresses = {}
        for card in self.proposed.version.cards:
            consent = self.consents.get(card.name)
            if consent is not None and consent.validator is not None:
                host, _, port = card.address.rpartition(":")
                addresses[card.name] = f"{host}:{int(port) + consent.slot}"
        return addresses


@dataclass(frozen=True)
class StudyProof:
    """The content of ``study.json``. The Start follows from the other records, except for its signature."""

    FORMAT: ClassVar[str] = "flobc-study"

    federation: FederationFile
    proposal: BoardRecord
    consents: tuple[BoardRecord, ...]
    start_signature: Signature

    @property
    def start(self) -> BoardRecord:
        """The unchecked record of the Start. The proposer signs it, so it has the proposal's federation and site."""
        body = encode(Start(self.proposal.digest, self.consents))
        return replace(self.proposal, kind=Start.__name__, body=body, signature=self.start_signature)


def read_consent(study: ProposedStudy, record: BoardRecord) -> Consent:
    """Return an invited site's consent to this study (STUDY-5).

    Raises:
        UsageError: The record is not an invited site's signed consent to this study, or it names invalid keys or a
            validator that the site may not run.
    """
    require(study.version.find_card(record.site), "a consent is from no member")
    card = study.version.get_card(record.site)
    require(verify_record(record, study.record.federation), f"the consent of {card.name} is not the signed one")

    consent = decode_body(Consent, record)
    require(consent.study == study.id, f"the consent of {card.name} is for another study")
    require(card.name in study.proposal.sites, f"{card.name} is not invited")

    if consent.validator is not None:
        _, _, port = card.address.rpartition(":")
        require(port and int(port) + consent.slot < 2**16, f"{card.name} has no address for a validator")
        require(card.name in study.proposal.trainers, f"{card.name} may only measure")
    validate_keys("nodes", sorted(consent.node_keys), "consent's")
    return consent


def describe_shortage(proposed: ProposedStudy, consents: Mapping[str, Consent]) -> str | None:
    """Return why these consents, by site name, are too few to start the study, or None if they are enough."""
    proposal = proposed.proposal
    counted_sites = [name for name in proposal.sites if name not in proposal.held_out]
    missing_sites = [name for name in counted_sites if name not in consents]
    num_consenting = len(counted_sites) - len(missing_sites)
    if num_consenting < proposal.min_sites:
        return (
            f"the study has {num_consenting} of the {proposal.min_sites} sites that it needs, and lacks "
            f"{', '.join(missing_sites)}"
        )

    num_validators = sum(consent.validator is not None for consent in consents.values())
    if num_validators < proposal.min_validators:
        return (
            f"the study has {num_validators} of the {proposal.min_validators} validators that it needs; to validate, a "
            "site needs an address and enough patients, and with a privacy budget other data (validation in its policy)"
        )
    return None


def read_start(study: ProposedStudy, record: BoardRecord) -> StartedStudy:
    """Verify the proposer's Start record and its consents, and return the study with its genesis (STUDY-6).

    No task code runs.

    Raises:
        UsageError: The proposer did not sign this Start, its consents are invalid or too few, or no chain can run with
            them.
    """
    unsigned = f"{study.proposer} did not start the study with these consents"
    require(record.site == study.record.site, unsigned)
    start = decode_body(Start, record)

    # The order comes before the signatures, so that repeated consents cost nothing.
    sites = [consent_record.site for consent_record in start.consents]
    require(sites == sorted(set(sites)), "a consent is listed twice or out of order")
    consents_by_key = {consent_record.site: read_consent(study, consent_record) for consent_record in start.consents}
    require(verify_record(record, study.record.federation) and start.study == study.id, unsigned)

    consents = {card.name: consents_by_key[card.key] for card in study.version.cards if card.key in consents_by_key}
    shortage = describe_shortage(study, consents)
    if shortage is not None:
        raise DataError(shortage)

    genesis = _build_genesis(study.proposal, consents, salt=record.digest)
    if study.proposal.rounds:
        validate_stored_genesis(genesis)
    return StartedStudy(study, record, consents, genesis)


def _build_genesis(proposal: Proposal, consents: Mapping[str, Consent], salt: bytes) -> Genesis:
    """Return the proposal's genesis with the nodes of the sites that have consented."""
    sizes = {consent.trainer: proposal.sizes.get(name, 0) for name, consent in consents.items()}
    differing_trainers = [consent.trainer for name, consent in consents.items() if name in proposal.known_to_differ]
    params = set_known_to_differ(set_sizes(proposal.genesis.params, sizes), differing_trainers)

    training_consents = {name: consents[name] for name in proposal.trainers if name in consents}
    genesis = replace(
        proposal.genesis,
        salt=salt,
        params=params,
        trainers=tuple(sorted(consent.trainer for consent in training_consents.values())),
        validators=tuple(sorted(consent.validator for consent in consents.values() if consent.validator)),
    )
    return replace(genesis, names=_name_nodes(training_consents)) if has_field(genesis, "names") else genesis


def _name_nodes(consents: Mapping[str, Consent]) -> dict[bytes, str]:
    return {key: name for name, consent in consents.items() for key in consent.node_keys}


def validate_configuration(study: StartedStudy, configuration: Configuration) -> None:
    """Check that a plan of the study's chain stays within the consents (STUDY-11).

    Raises:
        DataError: It changes params or training settings, adds a validator, or leaves too few validators.
    """
    genesis = study.genesis
    is_same = (configuration.params, configuration.training) == (genesis.params, genesis.training)
    require(is_same, "the validators changed the settings to which the sites consented")
    require(set(configuration.validators) <= set(genesis.validators), "a validator was added without a consent")
    require(len(configuration.validators) >= study.proposed.proposal.min_validators, "too many validators were removed")


def build_proof(federation: FederationFile, study: StartedStudy) -> StudyProof:
    """Return all that an auditor needs to derive the study's chain id from the federation's id."""
    start = decode_body(Start, study.start)
    return StudyProof(federation, study.proposed.record, start.consents, study.start.signature)


def read_proof(proof: StudyProof, federation_id: bytes | None = None) -> StartedStudy:
    """Return the proved study. Without an id, the proof's own federation is trusted.

    Raises:
        UsageError: The federation, the proposal, a consent or the Start is invalid.
    """
    validate_federation(proof.federation, federation_id or proof.federation.id)
    return read_start(read_proposal(proof.federation, proof.proposal), proof.start)
