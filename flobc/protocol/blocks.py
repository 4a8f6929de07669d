"""Blocks with their certificates and bodies, and inclusion proofs of single decisions (CHAIN).

A block has three parts. The *header* is small and holds digests of everything else. The *certificate* is a quorum of
validators' seals on the header, which makes the block final. The *body* holds the decisions, votes, passes and evidence
behind the header's digests. A node can delete the body later and get a copy from any other node. The digests in the
header prove that the copy is correct.
"""

import dataclasses
import enum
import functools

from flobc.protocol.configuration import Configuration
from flobc.protocol.encoding import I32, I64, U8, U16, U32, U64, Digest, Key, compute_digest, encode
from flobc.protocol.masking import Unmasking
from flobc.protocol.merkle import inclusion_proof, merkle_root
from flobc.protocol.messages import (
    Evidence,
    Fault,
    Measurement,
    OptimizerState,
    RoundResult,
    Seal,
    Treatment,
    UpdateHeader,
    compute_update_id,
    verify_header,
)
from flobc.protocol.parameter_fields import compute_lower_median

NO_DIGEST = bytes(32)
NO_PASSES = merkle_root([])
FACTOR_ONE = 1 << 16
"""The value of a discount or a clipping factor that changes nothing."""
BLOCK_VERSION = 1
"""Format version of stored and exported blocks (CHAIN-8)."""


class Reason(enum.IntEnum):
    """What the round decided about an update, and why (ROUND-10, ROUND-11)."""

    ACCEPTED = 0
    LOW_SCORE = 1
    FAULT = 2
    SUPERSEDED = 3
    LOW_TRUST = 4
    """The trainer's earlier updates did harm. This one was scored, so that its trust can return (JOINT-2)."""
    BACKSTOP = 5
    """The update was accepted, but the block takes no step (JOINT-9)."""
    TOO_FEW = 6
    """The update was accepted, but too few others were, so a step would reveal it (ROUND-19)."""
    NOT_UNMASKED = 7
    """The update was accepted, but the round's masks could not be removed from the sum (MASK-11)."""


class Backstop(enum.IntEnum):
    """Which step the block takes, after validators found that longer steps raise the loss (JOINT-9)."""

    NONE = 0
    """The usual step."""
    PLAIN_STEP = 1
    """The aggregate without the server optimiser."""
    SHORT_STEP = 2
    """Half of the aggregate or less; the clips say how much."""
    NO_STEP = 3


class Closing(enum.IntEnum):
    """The condition that closed the round (SYNC)."""

    GENESIS = 0
    COMPLETE = 1
    MAJORITY = 2
    DEADLINE = 3
    RECONFIGURATION = 4
    """The round had too few updates at its deadline, and closed without any to carry out a plan (CHAIN-16)."""
    KEYS = 5
    """The round closed without a step, so that the next one can use new masking keys (MASK-4)."""


@dataclasses.dataclass(frozen=True)
class CountedVote:
    """A validator's vote on one update. The vote was counted when the round closed."""

    validator: Key
    score: I32
    fault: Fault
    elapsed_ms: U32


@dataclasses.dataclass(frozen=True)
class CountedVotes:
    """All counted votes on one update, in ascending order of validator.

    ``Decision.votes`` is the digest of this object.
    """

    votes: tuple[CountedVote, ...]


@dataclasses.dataclass(frozen=True)
class Decision:
    """What a block decided about one update. The block's Merkle tree has one leaf for each decision.

    Attributes:
        update: The update's id.
        trainer: The public key of its trainer.
        base_height: The height of the model from which it was trained.
        k: Its number among the trainer's updates from this base, from 0.
        reason: Whether it was accepted, or why it was not.
        fault: What is wrong with its payload, if anything.
        score: The combination of all counted votes, in 1e-6 units (ROUND-10, JOINT-10).
        staleness: By how many blocks it is late.
        discount: The staleness discount in units of 2^-16; 65,536 means no discount.
        weight: The weight with which the aggregation rule got it, in units of 2^-20.
        votes: The digest of its ``CountedVotes``.
        share: The factor with which it really entered the round's aggregate, in units of 2^-20. This includes the
            discount and all that the rule did, but not the server optimiser.
        treatment: Why it has this share (AGG-32).
        clip: The factor by which it was shortened before the rule got it, in units of 2^-16 (AGG-W10).
    """

    update: Digest
    trainer: Key
    base_height: U64
    k: U16
    reason: Reason
    fault: Fault
    score: I32
    staleness: U32
    discount: U32
    weight: U32
    votes: Digest
    share: U32 = 0
    treatment: Treatment = Treatment.UNUSED
    clip: U32 = FACTOR_ONE

    @property
    def is_scored(self) -> bool:
        """Whether the update competed for a share: it has no fault, and is not superseded."""
        return self.reason in (Reason.ACCEPTED, Reason.LOW_SCORE, Reason.LOW_TRUST) or self.is_held_back

    @property
    def is_rejected(self) -> bool:
        """Whether the update has no share because of a fault, its score, or its trainer's trust."""
        return self.reason in (Reason.FAULT, Reason.LOW_SCORE, Reason.LOW_TRUST)

    @property
    def is_aggregated(self) -> bool:
        """Whether the aggregation rule gets this update. The rule may still leave it out."""
        return self.reason is Reason.ACCEPTED and self.weight > 0

    @property
    def is_held_back(self) -> bool:
        """Whether this update would have had a weight, but the block takes no step."""
        return self.reason in (Reason.BACKSTOP, Reason.TOO_FEW, Reason.NOT_UNMASKED)

    @property
    def is_left_out(self) -> bool:
        """Whether the votes accepted this update, but the aggregation rule left it out, or there is no step."""
        return self.is_held_back or self.treatment in (Treatment.LEFT_OUT, Treatment.TOO_LONG)


@dataclasses.dataclass(frozen=True)
class ScoringPass:
    """One pass of joint scoring: the step that validators assessed, and what each of them measured (JOINT-3).

    ``weights`` has each decision's weight in this pass, in units of 2^-20.
    """

    backstop: Backstop
    weights: tuple[U32, ...]
    measurements: dict[Key, Measurement]


@dataclasses.dataclass(frozen=True)
class Header:
    """The part of a block that validators seal.

    ``flobc/adapters/grpc/clients.py`` and ``flobc/explorer/static/chain.js`` also know the layout of these fields.

    Attributes:
        chain: The chain id.
        height: The number of the block, which is also that of its round.
        parent: The digest of the previous header.
        closing_position: Where in the log the round closed.
        log_digest: The digest of the log up to there.
        num_decisions: How many updates the block decides.
        decisions_root: The Merkle root of the body's decisions.
        evidence_root: The Merkle root of the body's evidence.
        state: The digest of the core state after this block.
        model: The digest of the model after this block.
        closing: Why the round closed.
        step: How many of the round's timers had expired by then.
        loss: The median of the losses that validators reported for the *parent's* model, in 1e-6 units.
            It is None unless a quorum has reported.
        metric: The same for the metric that the genesis names, from the same validators (ROUND-18).
        backstop: Whether the block takes a shorter step than usual (JOINT-9).
        passes_root: The Merkle root of the passes of joint scoring.
        summary: The digest with which a trainer checks its own part of the state (CHAIN-47).
        rule: The aggregation rule that ran, which is not the chain's rule if there were too few updates (AGG-26). It is
            empty if there were none.
        optimizer: The state of the server optimiser after this block (AGG-44).
        model_step: The digest of the encoded step from the parent's model to this one, or None if the block has no
            update to aggregate (AGG-50).
        rule_state: The digests of the pages with the state of a plug-in aggregation rule (AGG-54).
        unmasking: The digest of what opened the sum of masked updates, or None if no sum was opened (MASK-11).
        validators: The validators that certify this block.
        configured_at: The height of the block that appointed them, or 0 for the genesis (CHAIN-17).
        next_configuration: The validators and params from the next block on, if this block carries out a plan.
    """

    chain: Digest
    height: U64
    parent: Digest
    closing_position: U64
    log_digest: Digest
    num_decisions: U32
    decisions_root: Digest
    evidence_root: Digest
    state: Digest
    model: Digest
    closing: Closing
    step: U32
    loss: I64 | None
    metric: I64 | None
    backstop: Backstop = Backstop.NONE
    passes_root: Digest = NO_PASSES
    summary: Digest = NO_DIGEST
    rule: str = ""
    optimizer: OptimizerState = OptimizerState()
    model_step: Digest | None = None
    rule_state: tuple[Digest, ...] = ()
    unmasking: Digest | None = None
    validators: tuple[Key, ...] = ()
    configured_at: U64 = 0
    next_configuration: Configuration | None = None

    @property
    def restart(self) -> bool:
        """Whether the model is the plain aggregate, and the server optimiser starts again from zero (AGG-45)."""
        return self.backstop is not Backstop.NONE

    @property
    def vectors(self) -> tuple[bytes, ...]:
        """The digests of the model, and of all other vectors from which the next model is computed."""
        return self.model, *self.optimizer.vectors, *self.rule_state


@dataclasses.dataclass(frozen=True)
class CertifiedHeader:
    """A header with its certificate. The header of the genesis has an empty one."""

    header: Header
    certificate: tuple[Seal, ...]


Reconfigurations = tuple[CertifiedHeader, ...]
"""The headers that have a ``next_configuration``, oldest first. They prove who certifies each block (CHAIN-17)."""


@dataclasses.dataclass(frozen=True)
class Body:
    """The data whose Merkle roots are in the header. Nodes may delete it after the audit window.

    Attributes:
        decisions: One for each decided update, in log order.
        headers: The signed header of each of these updates.
        votes: The counted votes on each of these updates.
        evidence: The proofs of equivocation that the round has received.
        passes: The passes of joint scoring, in their order.
        unmasking: What opened the sum of masked updates (MASK-11).
    """

    decisions: tuple[Decision, ...]
    headers: tuple[UpdateHeader, ...]
    votes: tuple[CountedVotes, ...]
    evidence: tuple[Evidence, ...]
    passes: tuple[ScoringPass, ...] = ()
    unmasking: Unmasking | None = None

    @functools.cached_property
    def updates(self) -> frozenset[bytes]:
        """The ids of the decided updates."""
        return frozenset(item.update for item in self.decisions)

    @functools.cached_property
    def arrivals_ms(self) -> tuple[int, ...]:
        """When each trainer's first update arrived after the start of the round, by the trainer's key (SYNC-15).

        The arrival time of an update is the lower median of the times in its votes.
        """
        first_ms: dict[bytes, int] = {}
        for decision, counted in zip(self.decisions, self.votes, strict=True):
            arrival_ms = compute_lower_median([vote.elapsed_ms for vote in counted.votes])
            first_ms[decision.trainer] = min(arrival_ms, first_ms.get(decision.trainer, arrival_ms))
        return tuple(first_ms[trainer] for trainer in sorted(first_ms))

    @functools.cached_property
    def scored(self) -> list[int]:
        """The positions of the scored decisions. A ``Measurement`` has one score for each of them.

        Masked updates cannot be scored (MASK-14).
        """
        pairs = enumerate(zip(self.decisions, self.headers, strict=True))
        return [index for index, (decision, header) in pairs if decision.is_scored and header.masking is None]


@dataclasses.dataclass(frozen=True)
class Block:
    """A certified block: a quorum of seals on the same header makes it final (CHAIN-6)."""

    header: Header
    certificate: tuple[Seal, ...]
    body: Body
    version: U8 = BLOCK_VERSION

    @property
    def height(self) -> int:
        """The block's height, which is also the number of its round."""
        return self.header.height

    @property
    def certified_header(self) -> CertifiedHeader:
        """The header with the certificate."""
        return CertifiedHeader(self.header, self.certificate)

    @property
    def accepted(self) -> tuple[Decision, ...]:
        """The updates that the votes accepted and the aggregation rule did not leave out, in log order."""
        return tuple(item for item in self.body.decisions if item.reason is Reason.ACCEPTED and not item.is_left_out)

    @property
    def left_out(self) -> tuple[Decision, ...]:
        """The updates that the votes accepted, but the aggregation rule or the backstop left out."""
        return tuple(item for item in self.body.decisions if item.is_left_out)

    @property
    def result(self) -> RoundResult:
        """The parts of this block that follow from aggregating its updates."""
        header = self.header
        aggregated = [decision for decision in self.body.decisions if decision.is_aggregated]
        return RoundResult(
            model=header.model,
            optimizer=header.optimizer,
            rule=header.rule,
            shares=tuple(decision.share for decision in aggregated),
            treatments=tuple(decision.treatment for decision in aggregated),
            model_step=header.model_step,
            rule_state=header.rule_state,
        )

    @property
    def rejected(self) -> tuple[Decision, ...]:
        """The updates that were rejected for a fault, a low score or low trust."""
        return tuple(item for item in self.body.decisions if item.is_rejected)


EMPTY_BODY = Body(decisions=(), headers=(), votes=(), evidence=())


@functools.lru_cache(maxsize=64)  # each of a block's readys and seals needs it
def compute_header_digest(header: Header) -> bytes:
    """Return the digest that validators seal and that the next header names as its parent (CHAIN-6, CHAIN-8)."""
    return compute_digest(header)


def compute_decisions_root(decisions: tuple[Decision, ...]) -> bytes:
    """Return the Merkle root (RFC 6962) of the encoded decisions (CHAIN-7)."""
    return merkle_root([encode(decision) for decision in decisions])


def compute_evidence_root(evidence: tuple[Evidence, ...]) -> bytes:
    """Return the Merkle root (RFC 6962) of the encoded evidence (CHAIN-7)."""
    return merkle_root([encode(item) for item in evidence])


def compute_passes_root(passes: tuple[ScoringPass, ...]) -> bytes:
    """Return the Merkle root (RFC 6962) of the encoded passes of joint scoring (CHAIN-7)."""
    return merkle_root([encode(item) for item in passes])


def compute_unmasking_digest(body: Body) -> bytes | None:
    """Return the digest by which a header names what opened the sum of its masked updates (MASK-11)."""
    return None if body.unmasking is None else compute_digest(body.unmasking)


def find_body_defect(header: Header, body: Body) -> tuple[str, str] | None:
    """Return why ``body`` does not belong to ``header``, as (rule id, reason), or None if they match (CHAIN-7)."""
    if len(body.decisions) != header.num_decisions:
        return "CHAIN-7", f"the header counts {header.num_decisions} decisions, the body holds {len(body.decisions)}"
    if compute_decisions_root(body.decisions) != header.decisions_root:
        return "CHAIN-7", "the Merkle root of the decisions differs from the root in the header"
    if compute_evidence_root(body.evidence) != header.evidence_root:
        return "CHAIN-7", "the Merkle root of the evidence differs from the root in the header"
    if compute_passes_root(body.passes) != header.passes_root:
        return "CHAIN-7", "the Merkle root of the scoring passes differs from the root in the header"
    if compute_unmasking_digest(body) != header.unmasking:
        return "MASK-11", "the seeds in the body do not have the digest that is in the header"

    # The header commits to update headers and votes only through the digests in the decisions.
    if len(body.votes) != len(body.decisions) or len(body.headers) != len(body.decisions):
        return "CHAIN-7", "the body does not have one update header and one list of votes for each decision"
    for decision, update_header, votes in zip(body.decisions, body.headers, body.votes, strict=True):
        short_update_id = decision.update.hex()[:12]
        if compute_update_id(update_header) != decision.update or not verify_header(update_header):
            return "CHAIN-7", f"the trainer of update {short_update_id} did not sign the header in the body"
        if compute_digest(votes) != decision.votes:
            return "CHAIN-7", f"the votes on update {short_update_id} do not have the digest that is in the decision"
    return None


@dataclasses.dataclass(frozen=True)
class InclusionProof:
    """Proof that a block contains a decision: the Merkle path from the decision to the root in the header.

    ``index`` is the decision's position in the block.
    """

    index: U32
    path: tuple[Digest, ...]


@dataclasses.dataclass(frozen=True)
class UpdateProof:
    """Proof of what a block decided about one update.

    To check it, a verifier needs only the genesis, and the reconfigurations before the block (CHAIN-17).
    """

    header: Header
    certificate: tuple[Seal, ...]
    decision: Decision
    inclusion: InclusionProof


def find_update_proof(block: Block, update: bytes) -> UpdateProof | None:
    """Return the proof of what this block decided about an update, or None if the block does not contain the update.

    The block must still have its body.
    """
    for index, decision in enumerate(block.body.decisions):
        if decision.update == update:
            leaves = [encode(item) for item in block.body.decisions]
            inclusion = InclusionProof(index, inclusion_proof(leaves, index))
            return UpdateProof(block.header, block.certificate, decision, inclusion)
    return None
