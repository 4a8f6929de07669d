"""The state of a chain: everything that follows from the records read so far (CHAIN-10).

Theory of operation: ``build_initial_state`` derives the first state from the genesis. From then on
``state_machine.apply_record`` makes the next state from each record. A ``ChainState`` has four main parts:

- ``head``: the newest certified block.
- ``core``: the trainers, their trust and the votes of the open round.
- ``scoring``: a round whose updates are fixed and which validators are assessing, if there is one.
- ``closed``: a round whose outcome is fixed and which waits for its certificate, if there is one.

It also has the ``configuration`` that certifies the next block, and the ``reconfigurations`` that prove it.

When a round closes, its header commits to the digest of the whole core state. Validators seal a header only if they
computed the same one, so a block is certified only if a quorum agrees on the entire state. All objects are immutable: a
transition returns a new state, and a rejected record leaves the old one as it was.
"""

import dataclasses
import functools
import hashlib
import itertools
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from flobc.errors import RemoteProtocolError, VerificationError
from flobc.protocol.blocks import (
    EMPTY_BODY,
    NO_DIGEST,
    Backstop,
    Block,
    Body,
    CertifiedHeader,
    Closing,
    CountedVote,
    Header,
    Reconfigurations,
    ScoringPass,
    compute_decisions_root,
    compute_evidence_root,
    compute_header_digest,
    find_body_defect,
)
from flobc.protocol.certificates import find_configuration, get_configured_at
from flobc.protocol.configuration import Configuration, Plan, get_first_configuration
from flobc.protocol.consensus.due_trainers import list_due_trainers, select_drawn
from flobc.protocol.consensus.rule_inputs import describe_arrivals, describe_trainers
from flobc.protocol.consensus.trainer_entry import TrainerEntry
from flobc.protocol.consensus.trainer_sampling import compute_seed, draw_next_sample, is_available
from flobc.protocol.context import Lazy
from flobc.protocol.encoding import (
    I64,
    U8,
    U16,
    U32,
    U64,
    U128,
    Digest,
    Key,
    compute_digest,
    decode,
    replace_fields,
    tagged,
)
from flobc.protocol.genesis import Genesis, get_chain_id, validate_genesis
from flobc.protocol.identity import short_id
from flobc.protocol.masking import Cohort, build_first_cohort
from flobc.protocol.messages import (
    BaseReport,
    Evidence,
    OptimizerState,
    RoundResult,
    Seal,
    Status,
    Treatment,
    UpdateHeader,
)
from flobc.protocol.params import ChainParams
from flobc.protocol.sync_schemes import RoundView, decide, get_oldest_base, get_scheme, is_base_allowed
from flobc.protocol.trust import TrustState
from flobc.protocol.trust_policies import admit_genesis
from flobc.protocol.update_protection import MASKED, get_protection
from flobc.protocol.versions import is_current_protocol

_ABSENT = tuple(status for status in Status if status.is_absent)
MAX_UPDATES = 2**32 - 1
"""Largest number of updates of one trainer that the state can hold."""


@dataclasses.dataclass(frozen=True)
class PendingUpdate:
    """An update whose header is in the log. No block has decided about this update yet.

    The log's record at ``position`` is the vote batch that contained the header, and ``place`` is the header's index in
    this batch. ``update_list`` is the digest of the batch's list (ROUND-20).
    """

    header: UpdateHeader
    position: U64
    place: U16
    votes: dict[Key, CountedVote]
    update_list: Digest = NO_DIGEST


@dataclasses.dataclass(frozen=True)
class KnownHeader:
    """An update header seen in the log, kept for the staleness window to detect repetitions and equivocation.

    ``accepted_height`` is the height of the block that accepted the update. It tells a trainer which of its updates
    from one base was used.
    """

    update: Digest
    trainer: Key
    base_height: U64
    position: U64
    accepted_height: U64 | None = None
    convicted: bool = False


@dataclasses.dataclass(frozen=True)
class ReadingKeyEntry:
    """A reading key that a validator announced. It holds for updates whose base is at ``from_height`` or above."""

    number: U32
    key: Key
    from_height: U64


@dataclasses.dataclass(frozen=True)
class MaskingKeyEntry:
    """A member's newest masking key, with the height and the claim of examples in its announcement (MASK-2)."""

    key: Key
    height: U64
    num_examples: U64


@dataclasses.dataclass(frozen=True)
class ForgetEntry:
    """A member's newest request to forget updates whose base is lower than ``before``."""

    before: U64
    number: U32


@dataclasses.dataclass(frozen=True)
class GrantEntry:
    """A validator's newest approval that an auditor reads the updates of the blocks ``first`` to ``last``."""

    number: U32
    auditor: Key
    first: U64
    last: U64


@dataclasses.dataclass(frozen=True)
class ApprovalEntry:
    """A validator's newest approval: the digest of the plan, or None if it withdrew its approval."""

    number: U64
    plan: Digest | None


@dataclasses.dataclass(frozen=True)
class ScheduledPlan:
    """A plan that a quorum approves.

    ``first_base`` is None while the plan waits for incoming validators. Then it is the lowest base height of the
    updates that all of them can judge (CHAIN-15). ``position`` is that of the record that scheduled the plan. Incoming
    validators sign it, so that their confirmation cannot be replayed if the same plan is scheduled again.
    """

    plan: Plan
    position: U64
    first_base: U64 | None = None


@dataclasses.dataclass(frozen=True)
class CoreState:
    """The part of the state to which block headers commit (CHAIN-10).

    Attributes:
        height: The height of the last *closed* round. The open round makes block ``height + 1``.
        position: How many valid records the log has.
        log_digest: The running digest over these records (CHAIN-11).
        trust: The trust of all trainers.
        trainers: All else that the chain knows of each admitted trainer.
        pending: The updates that the log has listed and no block has decided, by id.
        known: The update headers within the staleness window, by identity (ROUND-2).
        norm_bounds: The largest norm of an update, in 2^-24, by its base height (ROUND-7).
        base_models: The earlier models from which an update can still come, by height, if updates are scored alone
            (ROUND-4).
        initial_loss: The validators' median loss of the untrained model. Scores are relative to it (ROUND-6).
        reports: Each validator's report on the model from which the open round starts.
        timeouts: The validators whose timer for the current step has expired (ROUND-17).
        step: How many timers of the open round have expired for a quorum.
        had_enough_at_step: Whether the open round had enough decided updates when this step began.
        finished_at_step: How many awaited trainers had a decided update when this step began.
        joins: How many trainers have joined in the open round.
        invitations: How often each invitation was used, by its key.
        muted: The validators that were convicted of equivocation (CHAIN-12).
        evidence: The evidence for the open round's block.
        convicted: The trainers that were convicted in the open round.
        reading_keys: The keys that each validator announced, oldest first (PRIV-6).
        forgets: Each member's newest request to forget updates (PRIV-9).
        forgotten: The number of the newest request that each validator has carried out (PRIV-10).
        grants: Each validator's newest approval for an auditor (PRIV-11).
        recent_losses: Each validator's losses of the last parents, oldest first, as bits of binary32 (JOINT-8).
        noise_level: The effect below which harm is no evidence, in 1e-6 of the unit of norms (JOINT-6).
        noise_norm: The norm below which updates count as vanished, in 2^-24 (AGG-W10).
        backoff: How far the next step is shortened (JOINT-9).
        absent: The validators for which no pass waits (JOINT-5).
        previous_model: The model from which the last closed round started (JOINT-3).
        approvals: Each validator's newest approval of a plan (CHAIN-14).
        scheduled: The plan that a quorum approves.
        recipients: The validators that can read updates, by the first base height for which they can (PRIV-6).
        oldest_base: No update from a lower base is decided, whatever the params allow (CHAIN-18).
        removed: The trainers that a plan removed, each with the number of its updates (PRIV-16).
        forgotten_before: The base height below which earlier validators had all updates forgotten (PRIV-9).
        samples: The trainers that may train from each base height, if the params draw only some of them (SYNC-17).
        grace_timeouts: The validators that no longer wait for the answers of overdue trainers (SYNC-25).
        masking_keys: Each member's newest key for secure aggregation (MASK-2).
        cohort: The cohort of the last closed round's block (MASK-3), or None without secure aggregation.
        lowest_losses: With secure aggregation, each validator's lowest loss of a parent (MASK-14).
        scheme_state: The state of a plug-in scheme (CHAIN-49).
        selection_state: The state of a plug-in selection (CHAIN-49).
        names: The name of each node that came after the genesis, also after it has left (CHAIN-52).
    """

    height: U64
    position: U64
    log_digest: Digest
    trust: TrustState
    trainers: dict[Key, TrainerEntry]
    pending: dict[Digest, PendingUpdate] = dataclasses.field(default_factory=dict)
    known: dict[bytes, KnownHeader] = dataclasses.field(default_factory=dict)
    norm_bounds: dict[U64, U64] = dataclasses.field(default_factory=dict)
    base_models: dict[U64, Digest] = dataclasses.field(default_factory=dict)
    initial_loss: I64 | None = None
    reports: dict[Key, BaseReport] = dataclasses.field(default_factory=dict)
    timeouts: tuple[Key, ...] = ()
    step: U32 = 0
    had_enough_at_step: bool = False
    finished_at_step: U32 = 0
    joins: U32 = 0
    invitations: dict[Key, U32] = dataclasses.field(default_factory=dict)
    muted: tuple[Key, ...] = ()
    evidence: tuple[Evidence, ...] = ()
    convicted: tuple[Key, ...] = ()
    reading_keys: dict[Key, tuple[ReadingKeyEntry, ...]] = dataclasses.field(default_factory=dict)
    forgets: dict[Key, ForgetEntry] = dataclasses.field(default_factory=dict)
    forgotten: dict[Key, U32] = dataclasses.field(default_factory=dict)
    grants: dict[Key, GrantEntry] = dataclasses.field(default_factory=dict)
    recent_losses: dict[Key, tuple[U32, ...]] = dataclasses.field(default_factory=dict)
    noise_level: U128 = 0
    noise_norm: U64 = 0
    backoff: U8 = 0
    absent: tuple[Key, ...] = ()
    previous_model: Digest | None = None
    approvals: dict[Key, ApprovalEntry] = dataclasses.field(default_factory=dict)
    scheduled: ScheduledPlan | None = None
    recipients: dict[U64, tuple[Key, ...]] = dataclasses.field(default_factory=dict)
    oldest_base: U64 = 0
    removed: dict[Key, U32] = dataclasses.field(default_factory=dict)
    forgotten_before: U64 = 0
    samples: dict[U64, tuple[Key, ...]] = dataclasses.field(default_factory=dict)
    grace_timeouts: tuple[Key, ...] = ()
    masking_keys: dict[Key, MaskingKeyEntry] = dataclasses.field(default_factory=dict)
    cohort: Cohort | None = None
    lowest_losses: dict[Key, U32] = dataclasses.field(default_factory=dict)
    scheme_state: bytes = b""
    selection_state: bytes = b""
    names: dict[Key, str] = dataclasses.field(default_factory=dict)


@dataclasses.dataclass(frozen=True)
class MaskedList:
    """The masked updates whose sum a round is about to open (MASK-8..MASK-11).

    Attributes:
        cohort: The members whose keys masked the updates.
        headers: The listed updates, in ascending order of trainer.
        digest: The name of this list in endorsements and shares.
        divisor: The number by which the sum is divided, the D of MASK-8.
        endorsers: The validators that have endorsed the list.
        shares: The items of each validator's SeedShares, in the order of the log.
        has_false_seeds: Whether the seeds from these shares failed to remove the masks.
    """

    cohort: Cohort
    headers: dict[bytes, UpdateHeader]
    digest: bytes
    divisor: int
    endorsers: tuple[bytes, ...] = ()
    shares: dict[bytes, tuple[tuple[bytes, ...], ...]] = dataclasses.field(default_factory=dict)
    has_false_seeds: bool = False


@dataclasses.dataclass(frozen=True)
class ScoringRound:
    """A round whose updates are fixed, and whose decisions still depend on the validators' assessments (JOINT-1).

    Attributes:
        height: The height of the block that the round makes.
        params: The params under which the round runs.
        closing: Why the round took no more updates.
        updates: The body with the weights and clips of a full step.
        body: The block's body as the current pass assumes it, with the passes that have ended.
        current: The pass that validators are assessing.
        subject: The digest by which records name this pass (JOINT-4), or the masked list while that is not open.
        timeouts: The validators that no longer wait for missing assessments.
        masked: While this is set, the sum of the updates is not open, and the first pass has not begun.
        evidence: What the first pass says about each scored update's trainer, in 1e-6 and by the index of its decision
            (JOINT-7). It is empty until this pass has ended.
    """

    height: int
    params: ChainParams
    closing: Closing
    updates: Body
    body: Body
    current: ScoringPass
    subject: bytes
    timeouts: tuple[bytes, ...] = ()
    masked: MaskedList | None = None
    evidence: Mapping[int, int] = dataclasses.field(default_factory=dict)

    @property
    def number(self) -> int:
        """The number of the current pass, counted from 0."""
        return len(self.body.passes)

    @property
    def restart(self) -> bool:
        """Whether the current pass goes without the server optimiser (AGG-45)."""
        return self.current.backstop is not Backstop.NONE

    @property
    def scored_headers(self) -> list[UpdateHeader]:
        """The updates for which a measurement has scores, in their order."""
        return [self.body.headers[index] for index in self.body.scored]


@dataclasses.dataclass(frozen=True)
class Proposal:
    """The header and the body that a closed round and one result of its aggregation determine (ROUND-13)."""

    result: RoundResult
    header: Header
    body: Body


@dataclasses.dataclass(frozen=True)
class ClosedRound:
    """A round whose outcome is fixed and which waits for its certificate (ROUND-12..ROUND-16).

    Attributes:
        params: The params under which the round is aggregated.
        template: The next header without the parts that are unknown until validators have aggregated: the fields of a
            ``RoundResult``, and the root of the decisions, which contain the shares.
        body: The next body, without shares and treatments.
        readys: The blocks that each validator has computed, oldest first. An honest one seldom has more than one.
        locked: The first block on which a quorum agreed.
        seals: Each validator's seal on the locked header.
    """

    params: ChainParams
    template: Header
    body: Body
    readys: dict[bytes, tuple[Proposal, ...]] = dataclasses.field(default_factory=dict)
    locked: Proposal | None = None
    seals: dict[bytes, Seal] = dataclasses.field(default_factory=dict)

    @property
    def height(self) -> int:
        """The height of the block that this round makes."""
        return self.template.height

    def is_ready(self, validator: bytes, result: RoundResult) -> bool:
        """Return whether the log has a validator's ready with this result."""
        return any(proposal.result == result for proposal in self.readys.get(validator, ()))

    def build_proposal(self, result: RoundResult) -> Proposal:
        """Return the complete header and body for a validator's result of aggregating this round.

        The result adds the new model to the header, and to each aggregated update's decision its share in the step and
        its treatment by the aggregation rule.

        Raises:
            RemoteProtocolError: The result does not have one share and one treatment for each aggregated update.
        """
        for proposal in itertools.chain.from_iterable(self.readys.values()):
            if proposal.result == result:
                return proposal  # this saves hashing all decisions again

        decisions = list(self.body.decisions)
        aggregated_indices = [index for index, decision in enumerate(decisions) if decision.is_aggregated]
        if not len(aggregated_indices) == len(result.shares) == len(result.treatments):
            actual = f"{len(result.shares)} shares and {len(result.treatments)} treatments"
            raise RemoteProtocolError(
                "ROUND-13",
                expected=f"a share and a treatment for each of {len(aggregated_indices)} updates",
                actual=actual,
            )

        for index, share, treatment in zip(aggregated_indices, result.shares, result.treatments, strict=True):
            decisions[index] = replace_fields(decisions[index], share=share, treatment=treatment)
        body = replace(self.body, decisions=tuple(decisions))

        header = replace(
            self.template,
            decisions_root=compute_decisions_root(body.decisions),
            model=result.model,
            rule=result.rule,
            optimizer=result.optimizer,
            model_step=result.model_step,
            rule_state=result.rule_state,
        )
        return Proposal(result, header, body)


def build_closed_round(block: Block, params: ChainParams) -> ClosedRound:
    """Return the round of a block as it was when it closed, that is, without the results of its aggregation."""
    template = replace(
        block.header,
        decisions_root=NO_DIGEST,
        model=NO_DIGEST,
        rule="",
        optimizer=OptimizerState(),
        model_step=None,
        rule_state=(),
    )

    decisions = tuple(replace_fields(item, share=0, treatment=Treatment.UNUSED) for item in block.body.decisions)
    return ClosedRound(params, template, replace(block.body, decisions=decisions))


@dataclasses.dataclass(frozen=True)
class RecoveryAttempt:
    """A round that a validator has proved, and whose content it is writing to the log (CHAIN-54).

    Attributes:
        parent: The certified header before the round.
        block: The round's header. Its certificate is empty if only readys have proved it.
        pieces: The content so far, or None if it has turned out to be false.
    """

    parent: CertifiedHeader
    block: CertifiedHeader
    pieces: tuple[bytes, ...] | None = ()


@dataclasses.dataclass(frozen=True)
class Recovery:
    """What a log has shown of later rounds since its own last round closed (CHAIN-21).

    Attributes:
        reconfigurations: All of the chain's reconfigurations up to the newest proved one, or none.
        attempts: The rounds that validators are writing, by sender and digest of the header.
        progress: If the closed round came from a proof or a checkpoint: its height, and whether it is certified. So no
            other round of this height can replace it before its readys have arrived.
    """

    reconfigurations: Reconfigurations = ()
    attempts: dict[bytes, dict[bytes, RecoveryAttempt]] = dataclasses.field(default_factory=dict)
    progress: tuple[int, bool] = dataclasses.field(default=(0, True), compare=False)


@dataclasses.dataclass(frozen=True)
class ChainState:
    """The state of a chain: its newest certified block, its core state, and the round that is being finished.

    Attributes:
        genesis: The chain's block 0.
        chain: The chain id, which is the digest of the genesis.
        head: The newest certified block.
        core: What headers commit to. A trainer service has only its own part of it (CHAIN-47).
        configuration: The validators and params that certify the block after ``head``.
        reconfigurations: The certified headers that prove this configuration, oldest first.
        closed: The round that waits for its certificate, if there is one.
        scoring: The round that validators are assessing. At most one of ``scoring`` and ``closed`` is set.
        recovery: What validators have written so far to restore a lost log.
        unseen_trainers: How many trainers a trainer service's part of ``core`` lacks.
        used_allowances: How many valid records of each limited kind and sender the log has since the last round
            closed (ROUND-27). No header commits to it, because it is empty whenever a round closes.
    """

    genesis: Genesis
    chain: bytes
    head: Block
    core: CoreState
    configuration: Configuration
    reconfigurations: Reconfigurations = ()
    closed: ClosedRound | None = None
    scoring: ScoringRound | None = None
    recovery: Recovery = dataclasses.field(default_factory=Recovery)
    unseen_trainers: int = 0
    used_allowances: Mapping[tuple[type[Any], bytes], int] = dataclasses.field(default_factory=dict)

    @property
    def params(self) -> ChainParams:
        """The consensus params in force."""
        return self.configuration.params

    @property
    def validators(self) -> tuple[bytes, ...]:
        """The validators in force, in ascending order of key."""
        return self.configuration.validators

    @property
    def incoming(self) -> tuple[bytes, ...]:
        """The validators that the scheduled plan adds (CHAIN-15)."""
        scheduled = self.core.scheduled
        planned = () if scheduled is None else scheduled.plan.configuration.validators
        return tuple(key for key in planned if key not in self.validators)

    def get_name(self, key: bytes) -> str:
        """Return a node's name, or the beginning of its key if this state has no name for it."""
        return self.genesis.names.get(key) or self.core.names.get(key) or short_id(key)

    @property
    def configured_at(self) -> int:
        """The height of the block that made the configuration in force; 0 for the genesis."""
        return get_configured_at(self.reconfigurations)

    @property
    def is_open(self) -> bool:
        """Whether the round that makes the next block still takes updates."""
        return self.closed is None and self.scoring is None

    @property
    def is_reconfiguring(self) -> bool:
        """Whether the closed round carries out a plan. The next round then opens only after its certificate."""
        return self.closed is not None and self.closed.template.next_configuration is not None

    @functools.cached_property
    def quorum(self) -> int:
        """The number of validators that must agree."""
        return self.configuration.quorum

    @property
    def faulty(self) -> int:
        """The number of faulty validators that the chain tolerates."""
        return self.configuration.faulty

    @functools.cached_property
    def round_view(self) -> RoundView:
        """The input of the sync policy: awaited trainers, decided updates and expired steps of the open round."""
        quorum = self.quorum
        return build_round_view(self, [item.header for item in self.core.pending.values() if len(item.votes) >= quorum])

    @functools.cached_property
    def listed_view(self) -> RoundView:
        """What ``round_view`` would be if all pending updates were decided."""
        return build_round_view(self, [item.header for item in self.core.pending.values()])

    @functools.cached_property
    def lacks_only_votes(self) -> bool:
        """Whether the open round would close if all pending updates were decided."""
        return decide(self.params.sync, self.listed_view) is not None

    @property
    def due_trainers(self) -> tuple[bytes, ...]:
        """The trainers that are due in the open round, in ascending order of key (SYNC-29, SYNC-31)."""
        return self.round_view.due

    @functools.cached_property
    def overdue(self) -> tuple[bytes, ...]:
        """The awaited trainers that missed a deadline and have not answered yet (SYNC-25)."""
        trainers = self.core.trainers
        return tuple(key for key in self.round_view.active if trainers[key].status is Status.OVERDUE)

    @property
    def height(self) -> int:
        """The height of the newest certified block."""
        return self.head.height

    @property
    def head_digest(self) -> bytes:
        """The header digest of the newest certified block."""
        return compute_header_digest(self.head.header)


def build_round_view(state: ChainState, decided_headers: Sequence[UpdateHeader]) -> RoundView:
    """Return the input of the sync policy if exactly these updates are decided."""
    last_body = state.head.body if state.closed is None else state.closed.body
    trainers = {header.trainer for header in decided_headers}

    return RoundView(
        active=_get_awaited_trainers(state, trainers),
        decided_trainers=tuple(sorted(trainers)),
        decided_updates=len(decided_headers),
        step=state.core.step,
        had_enough_at_step=state.core.had_enough_at_step,
        finished_at_step=state.core.finished_at_step,
        arrivals_ms=last_body.arrivals_ms if get_scheme(state.params.sync).reads_arrivals else (),
        known={
            "round": state.core.height + 1,
            "updates": Lazy(describe_arrivals, state.params, state.core.height, decided_headers),
            "trainers": Lazy(describe_trainers, state.core.trust, state.core.trainers),
        },
        rule_state=state.core.scheme_state,
        list_due=functools.partial(_list_due_in_round, state.params, state.core),
    )


def _list_due_in_round(params: ChainParams, core: CoreState) -> tuple[bytes, ...]:
    """Return the trainers that are due in the open round. Convicted trainers are not (SYNC-29, SYNC-31)."""
    due_trainers = list_due_trainers(core.trust, core.trainers)
    if core.convicted:  # their updates are void, and their probation begins only when the round closes
        due_trainers = tuple(key for key in due_trainers if key not in core.convicted)

    sample = core.samples.get(core.height)
    return due_trainers if sample is None else select_drawn(params, core.trainers, due_trainers, sample)


def build_identity_key(header: UpdateHeader) -> bytes:
    """Return an update's identity (trainer, base height, k) as bytes (ROUND-2)."""
    return header.trainer + header.base_height.to_bytes(8, "big") + header.k.to_bytes(2, "big")


def get_active_trainers(state: ChainState) -> tuple[bytes, ...]:
    """Return the trainers that count for the open round's weights and limits, in ascending order of key (CHAIN-9).

    A trainer is active if one of its updates was accepted within the last ``liveness_rounds`` blocks. Genesis members
    and invited trainers are also active for that many blocks after their admission. An invited trainer counts only
    after the round of its admission has closed, because it cannot know of its admission earlier. Under ``open``
    admission only an accepted update makes a trainer active. With joint scoring, a scored update counts like an
    accepted one, because a trainer whose updates always came too late could never regain its trust.

    If only some trainers take part in each round, these are the available ones in the round's sample (SYNC-18).
    """
    height = state.core.height
    if height in state.core.samples:
        trainers = state.core.trainers
        return tuple(key for key in state.core.samples[height] if is_available(state.params, trainers[key]))

    expired_height = height - state.params.sync.liveness_rounds
    by_invitation = state.params.admission.mode == "invite"

    # This runs after every record, so the conditions are inline and cost no function call for each trainer.
    active_trainers = []
    for trainer, entry in state.core.trainers.items():
        was_accepted = entry.last_accepted_height is not None and entry.last_accepted_height > expired_height
        if was_accepted or (entry.last_scored_height is not None and entry.last_scored_height > expired_height):
            active_trainers.append(trainer)
        elif entry.admitted_height > expired_height:
            is_expected = entry.by_genesis or (by_invitation and entry.admitted_height < height)
            if is_expected:
                active_trainers.append(trainer)
    return tuple(sorted(active_trainers))


def _get_awaited_trainers(state: ChainState, decided_trainers: set[bytes]) -> tuple[bytes, ...]:
    """Return the trainers that the open round waits for, in ascending order of key (SYNC-21).

    An absent trainer with a decided update still counts, so that the round can close after all trainers have left.
    """
    trainers = state.core.trainers
    expected_trainers = get_active_trainers(state)
    cohort = state.core.cohort

    if cohort is not None:
        # With secure aggregation, the round waits for the cohort. A trainer that has announced a new key no longer has
        # the key that the cohort lists, so it cannot mask an update (MASK-3).
        masking_keys = state.core.masking_keys
        members = cohort.trainers.items()
        expected_trainers = tuple(
            key for key, member in members if key in decided_trainers or member.masking_key == masking_keys[key].key
        )
    elif state.core.height not in state.core.samples:
        # Trainers that have announced their return are awaited too. Under the scheme ``bsp``, a slow trainer could
        # never become active again if no round waited for its first update.
        params = state.params
        returned_trainers = [key for key, entry in trainers.items() if entry.returns and is_available(params, entry)]
        if returned_trainers:
            expected_trainers = tuple(sorted({*expected_trainers, *returned_trainers}))

    return tuple([key for key in expected_trainers if key in decided_trainers or trainers[key].status not in _ABSENT])


def exceeds_norm_bound(state: ChainState, header: UpdateHeader) -> bool:
    """Return whether an update's norm exceeds the bound of its base (ROUND-7). A bound of 0 means no limit."""
    return state.params.scoring.mode == "alone" and 0 < state.core.norm_bounds.get(header.base_height, 0) < header.norm


def is_in_window(state: ChainState, base_height: int) -> bool:
    """Return whether the open round may decide updates from this base (ROUND-3, CHAIN-18)."""
    core = state.core
    return base_height >= core.oldest_base and is_base_allowed(state.params.sync, base_height, core.height)


def find_oldest_open_base(params: ChainParams, trainers: Iterable[TrainerEntry], height: int) -> int:
    """Return the lowest base from which one of these trainers may publish after the block ``height`` (ROUND-3)."""
    used = min((entry.last_used_base for entry in trainers), default=height - 1)
    return max(get_oldest_base(params.sync, height), used + 1)


def is_decided(state: ChainState, update: PendingUpdate) -> bool:
    """Return whether a quorum has voted on a pending update (ROUND-9)."""
    return len(update.votes) >= state.quorum


def build_initial_state(genesis: Genesis) -> ChainState:
    """Return the state before the first record. Block 0 stands for the genesis itself (CHAIN-1).

    Under an earlier protocol version, it has only the members, because all else follows from that version's rules.

    Raises:
        UsageError: No chain can run with this genesis.
    """
    chain = get_chain_id(genesis)
    trainers = {trainer: TrainerEntry(admitted_height=0, by_genesis=True) for trainer in genesis.trainers}
    core = CoreState(height=0, position=0, log_digest=NO_DIGEST, trust=TrustState(), trainers=trainers)

    if is_current_protocol(genesis.version):
        validate_genesis(genesis)
        core = replace(
            core,
            trust=admit_genesis(genesis.params.trust, genesis.trainers),
            norm_bounds={0: genesis.params.aggregation.norm_cap},
            recipients={0: genesis.validators},
            samples=draw_next_sample(genesis.params, trainers, samples={}, base=0, seed=compute_seed(0)),
            cohort=build_first_cohort(genesis.model) if get_protection(genesis.params) is MASKED else None,
        )

    header = Header(
        chain=chain,
        height=0,
        parent=NO_DIGEST,
        closing_position=0,
        log_digest=NO_DIGEST,
        num_decisions=0,
        decisions_root=compute_decisions_root(()),
        evidence_root=compute_evidence_root(()),
        state=compute_digest(core),
        model=genesis.initial_model,
        closing=Closing.GENESIS,
        step=0,
        loss=None,
        metric=None,
        validators=genesis.validators,
    )
    head = Block(header, certificate=(), body=EMPTY_BODY)
    return ChainState(genesis, chain, head, core, get_first_configuration(genesis))


def is_parent(genesis: Genesis, parent: bytes, header: Header) -> bool:
    """Return whether a header of this chain follows the one with the digest ``parent`` (CHAIN-8).

    The header of block 0 commits to the first state, which only the chain's own rules can compute. Without them, the
    chain id alone ties block 1 to the genesis.
    """
    return header.parent == parent or (header.height == 1 and not is_current_protocol(genesis.version))


def build_closed_state(
    genesis: Genesis, reconfigurations: Reconfigurations, parent: CertifiedHeader, block: Block, core: CoreState
) -> ChainState:
    """Return the state right after the round of ``block`` closed, without the log before (CHAIN-20, CHAIN-21).

    The caller has checked that quorums signed the block's header, its parent and all the reconfigurations.

    Args:
        genesis: The genesis of the block's chain.
        reconfigurations: The chain's reconfigurations, at least those before the block.
        parent: The header before the block. For block 1, the genesis is used instead.
        block: The block with its body. It needs no certificate.
        core: The core state to which the block's header commits.

    Raises:
        VerificationError: ``parent``, the body or ``core`` is not the one that the block's header names.
    """
    initial_state = build_initial_state(genesis)
    header = block.header
    head = Block(parent.header, parent.certificate, EMPTY_BODY) if header.height > 1 else initial_state.head

    if head.height + 1 != header.height or not is_parent(genesis, compute_header_digest(head.header), header):
        raise VerificationError(header.height, "CHAIN-8", "the block does not follow the header before it")
    defect = find_body_defect(header, block.body)
    if defect is not None:
        raise VerificationError(header.height, *defect)
    if compute_digest(core) != header.state:
        raise VerificationError(header.height, "CHAIN-20", "the state in the checkpoint is not the one in the header")

    _, configuration = find_configuration(genesis, reconfigurations, header.height)
    return replace(
        initial_state,
        head=head,
        core=core,
        configuration=configuration,
        reconfigurations=tuple(certified for certified in reconfigurations if certified.header.height < header.height),
        closed=build_closed_round(block, configuration.params) if is_current_protocol(genesis.version) else None,
        recovery=Recovery(progress=(header.height, bool(block.certificate))),
    )


def compute_state_digest(data: bytes) -> bytes:
    """Return the digest by which block headers refer to an encoded core state (CHAIN-8, WIRE-8)."""
    return hashlib.sha256(tagged(CoreState.__name__, data)).digest()


def decode_state(data: bytes, digest: bytes) -> CoreState:
    """Return the core state encoded in ``data``.

    Raises:
        RemoteProtocolError: ``data`` does not have this digest.
    """
    actual = compute_state_digest(data)
    if actual != digest:
        raise RemoteProtocolError("CHAIN-8", expected=f"the state {digest.hex()[:12]}", actual=actual.hex()[:12])
    return decode(CoreState, data)
