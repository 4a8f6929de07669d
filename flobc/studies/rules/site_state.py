"""What a site stores: one participation for each study that it has answered, and its steward's approvals."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from hashlib import sha256
from typing import ClassVar, Literal

from flobc.protocol.encoding import U16, U32, U64, Digest, Key, encode, tagged
from flobc.protocol.identity import Identity
from flobc.protocol.versions import PROTOCOL_VERSION, is_current_protocol
from flobc.studies.rules.board import MAX_REASON_BYTES, Board
from flobc.studies.rules.checks import Check
from flobc.studies.rules.differencing import CohortSummary
from flobc.studies.rules.disclosure import Exposure
from flobc.studies.rules.masked_sums import SumTerms
from flobc.studies.rules.policy import SitePolicy
from flobc.study_proof.documents import require, validate_text
from flobc.study_proof.federation import FederationFile
from flobc.study_proof.proof import StartedStudy, StudyProof, read_proof
from flobc.study_proof.proposals import ProposedStudy
from flobc.study_proof.records import (
    Consent,
    FirstFit,
    Report,
    Status,
)

SERVE_S = 24 * 3600
"""This long after it has the model, a site still serves it to the others. This too outlasts a night."""


@dataclass(frozen=True)
class Participation:
    """A site's answer to one study, and what came of it.

    Attributes:
        noise: The study's noise multiplier in units of 1e-6, or 0.
        updates: The updates that are charged to the data set: all rounds, until ``settle`` knows better.
        expires_s: When the consent expires if it is still unused, in seconds since 1970.
        consent: None if the site declined.
        is_scored_on: Whether statistics of the data set leave without noise: a validator's losses, or a report.
        approved_code: If a steward approved the study, its task's name and the digests of code, schema and common
            examples.
        proof: The Start for which the consent was used.
        end: The site's final status.
        has_crashed: Whether the study failed here because its nodes did.
        finished_s: When the site got the study's model, in seconds since 1970, or 0.
        has_chain: Whether the study trains, so that it needs a slot.
        data: The digest of the data set for which the consent holds.
        cohort: The patients in the study.
        exposure: What the model that the site measures has seen of them.
        report: What the site publishes at the end.
        protocol: The study's protocol version.
        sums: The terms of the study's sums. A state of format 1 lacks them until it is read.
        proposer: The name of the member that proposed the study. A state of format 1 lacks it.
        measures_model: Whether the site reports the metrics of a model without training it in this study.
        slot_taken_s: When the consent took a slot, in seconds since 1970, or None.
        slot_freed_s: When the study gave it back, or None.
        accepts_other_model: Whether the steward consented after the warning that the task builds another first model.
        fit: What the site publishes before its consent about the first model, if anything.
    """

    study: Digest
    name: str
    dataset: str
    noise: U64
    updates: U32
    expires_s: U64
    consent: Consent | None = None
    is_scored_on: bool = False
    approved_code: str = ""
    proof: StudyProof | None = None
    end: Status | None = None
    has_crashed: bool = False
    finished_s: U64 = 0
    has_chain: bool = True
    data: str = ""
    cohort: CohortSummary = field(default_factory=CohortSummary)
    exposure: Exposure = Exposure()
    report: Report | None = None
    protocol: U16 = PROTOCOL_VERSION
    sums: SumTerms = field(default_factory=SumTerms)
    proposer: str = ""
    measures_model: bool = False
    slot_taken_s: U64 | None = None
    slot_freed_s: U64 | None = None
    accepts_other_model: bool = False
    fit: FirstFit | None = None

    @property
    def idle_s(self) -> int:
        """How long the study has held a slot, if it has ended without a result."""
        if self.report or self.slot_taken_s is None or self.slot_freed_s is None:
            return 0
        return self.slot_freed_s - self.slot_taken_s

    @property
    def is_exact(self) -> bool:
        """Whether the study uses the data set without noise, so that a report takes no privacy that was promised."""
        return self.is_scored_on or not self.noise

    @property
    def has_readable_proof(self) -> bool:
        """Whether the study has started here, in this release's protocol version."""
        return self.proof is not None and is_current_protocol(self.protocol)

    def name_start[Statement: (Report, Status)](self, body: Statement) -> Statement:
        """Return a report or status as the site signs it: with the Start that it has used, if any (STUDY-30)."""
        return body if self.proof is None else replace(body, start=self.proof.start.digest)


@dataclass(frozen=True)
class Approval:
    """A steward's approval of a study, with the topics of the warnings and the conflicting studies at that time."""

    study: Digest
    accepted: tuple[str, ...]
    conflicts: tuple[Digest, ...] = ()

    def covers(self, check: Check) -> bool:
        """Return whether a check has neither an error nor a new kind of warning."""
        return not check.error and all(item.topic in self.accepted for item in check.doubts)


@dataclass(frozen=True)
class SiteState:
    """All that a site must not forget.

    Attributes:
        key: Its public key.
        approved: The approvals that wait for their check or their turn.
        pauses: By data set, the forgotten study that has ended its standing consent. See ``list_pauses``.
        unfit: By data set and proposer, the study whose check has ended standing consent for that member.
    """

    FORMAT: ClassVar[str] = "flobc-site"

    key: Key
    federation: FederationFile
    participations: tuple[Participation, ...] = ()
    approved: tuple[Approval, ...] = ()
    pauses: dict[str, str] = field(default_factory=dict)
    unfit: dict[str, dict[str, str]] = field(default_factory=dict)

    def find_approval(self, study: bytes) -> Approval | None:
        """Return the approval of a study that the site has not used yet, or None."""
        return next((item for item in self.approved if item.study == study), None)

    def find(self, study: bytes) -> Participation | None:
        """Return the site's answer to a study, or None."""
        return next((item for item in self.participations if item.study == study), None)


@dataclass(frozen=True)
class Site:
    """What a site decides with, apart from its stored state.

    Attributes:
        identity: Its signing key.
        policy: Its operator's data sets, budgets and rules of standing consent.
        runs_code: Whether it accepts studies with code: it has a sandbox, or its operator does without one.
        checks: What its recent jobs have found in the data, by the study's id.
    """

    identity: Identity
    policy: SitePolicy
    runs_code: bool = True
    checks: Mapping[bytes, Check] = field(default_factory=dict)


def derive_node_seed(identity: Identity, study: bytes, role: Literal["trainer", "validator"]) -> bytes:
    """Return the secret seed of a node's key. It reveals neither the site's key nor that of another study."""
    return identity.derive_secret(tagged(f"study/{role}", study))


def list_trainings(state: SiteState) -> list[Participation]:
    """Return the studies in which the site has published updates, or still may: its account of sums (STUDY-27)."""
    return [item for item in state.participations if item.consent and item.updates]


def find_exposure(state: SiteState, board: Board, study: ProposedStudy, data: str = "") -> Exposure:
    """Return whether a study's model may have been trained on the rows on which this site measures it (STUDY-20).

    The site is external if it trains neither in this study nor in one from which the first model descends. An earlier
    training has left out the present test rows only if it had the same data, code and seed.

    Args:
        state: What the site has stored.
        board: The board, which has the earlier studies.
        study: The study whose model the site measures.
        data: The digest of the data set's present files, or an empty text if it is not known yet.
    """
    site_name = get_own_name(state, study)
    earlier_trainings = [started.proposed for started in board.list_earlier(study) if site_name in started.trainers]

    def has_same_test_rows(earlier: ProposedStudy) -> bool:
        participation = state.find(earlier.id)
        if (
            participation is None
            or participation.data != data
            or (participation.report and participation.report.has_changed_data)
        ):
            return False
        return identify_code(earlier) == identify_code(study) and earlier.proposal.seed == study.proposal.seed

    return Exposure(
        is_external=not earlier_trainings and site_name not in study.proposal.trainers,
        may_have_trained=not all(map(has_same_test_rows, earlier_trainings)),
    )


def list_serving(state: SiteState, board: Board, now_s: int) -> list[Participation]:
    """Return the finished studies whose validator must still serve the model to slower sites (STUDY-13)."""
    serving_by_slot = {}
    # Sorted by the time of finishing, so that the newest study of each slot replaces the older ones.
    for participation in sorted(state.participations, key=lambda participation: participation.finished_s):
        study = board.studies.get(participation.study)
        is_recent = participation.finished_s and now_s < participation.finished_s + SERVE_S
        if participation.consent and participation.consent.validator and is_recent and study and study.is_running:
            serving_by_slot[participation.consent.slot] = participation

    busy_slots = list_busy_slots(participation for participation in state.participations if participation.proof)
    return [participation for slot, participation in serving_by_slot.items() if slot not in busy_slots]


def list_running(state: SiteState) -> list[StartedStudy]:
    """Return the studies that must run. No other chain may train or score at the site."""
    proofs = (item.proof for item in state.participations if item.proof is not None and item.end is None)
    return [read_proof(proof, state.federation.id) for proof in proofs]


def mark_ended(participation: Participation, status: Status) -> Participation:
    """Return the participation with this final status, unless it has one.

    A study that never started costs nothing, unless the site has published its fit.
    """
    validate_text("the reason", status.reason)
    require(len(encode(status)) <= MAX_REASON_BYTES, "the reason is too long")

    if participation.end is not None:
        return participation
    if participation.proof is None:
        return replace(participation, end=status, updates=0, is_scored_on=participation.fit is not None)
    return replace(participation, end=status)


def only_measures_model(study: ProposedStudy, name: str) -> bool:
    """Return whether the site of this name measures a model without training it."""
    return study.proposal.kind != "description" and name not in study.proposal.trainers


def identify_code(study: ProposedStudy) -> str:
    """Identify a study's code. The task's name and the schema count too: they choose what runs and what it reads."""
    genesis = study.proposal.genesis
    return f"{genesis.code.hex()} {sha256(study.proposal.schema).hexdigest()} {genesis.task}"


def identify_approval(state: SiteState, study: ProposedStudy) -> str:
    """Identify what a steward approves. A steward who lets the site measure has not agreed to publish updates."""
    prefix = "" if is_trainer(state, study) else "only to measure "
    return f"{prefix}{identify_code(study)} {study.proposal.genesis.common_examples.hex()}".rstrip()


def list_busy_slots(participations: Iterable[Participation]) -> set[int]:
    """Return the slots that consents hold until their chains end."""
    return {item.consent.slot for item in participations if item.consent and item.has_chain and item.end is None}


def get_own_name(state: SiteState, study: ProposedStudy) -> str:
    """Return this site's name in the study's version of the federation."""
    return study.version.get_card(state.key).name


def is_trainer(state: SiteState, study: ProposedStudy) -> bool:
    """Return whether the study asks this site to train."""
    return get_own_name(state, study) in study.proposal.trainers


def with_participation(state: SiteState, item: Participation) -> SiteState:
    """Return the state with this participation, in the place of the study's earlier one if there is one."""
    by_study = {each.study: each for each in (*state.participations, item)}
    return replace(state, participations=tuple(by_study.values()))
