"""The validator's duties: evaluate, score, vote, assess, time out, aggregate, seal, report equivocation (ROUND, JOINT).

Theory of operation: a validator has two sources of truth: the chain's state, which all nodes share, and its
``ValidatorRole``, which holds its own results until the log has them. The runtime reports events through the ``on_...``
functions, which return the next role. The ``get_..._duties`` functions compare role and state and return what is still
to do. A validator that restarts with an empty role therefore scores only the updates whose votes the log lacks. It
publishes nothing twice.

One thing must survive a restart: the last seal. A second seal for the same height would be equivocation, so the runtime
stores each seal durably before it publishes it, and ``build_role`` reads it back.

A node whose key is not in force only follows the log. If a scheduled plan adds it, it evaluates each new model,
announces a reading key and confirms the plan, but it does not vote yet (CHAIN-15).
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from itertools import islice, zip_longest

from flobc.errors import RemoteProtocolError, UsageError
from flobc.protocol.blocks import Header, compute_header_digest
from flobc.protocol.consensus.authentication import has_allowance
from flobc.protocol.consensus.ballots import MAX_BALLOTS, MAX_LIST_LENGTH, MAX_VOTES, pack_votes
from flobc.protocol.consensus.joins_and_equivocation import apply_evidence, build_evidence, is_equivocation
from flobc.protocol.consensus.key_rotation import get_recipients
from flobc.protocol.consensus.presence import GRACE_STEP, is_applicable, is_newest_presence
from flobc.protocol.consensus.scoring_phase import GRACE_DIVISOR, is_timer_running
from flobc.protocol.consensus.state import (
    ChainState,
    ClosedRound,
    ScoringRound,
    build_identity_key,
    exceeds_norm_bound,
    is_decided,
)
from flobc.protocol.consensus.voting import is_well_formed
from flobc.protocol.genesis import SCORE_ONE, Genesis, get_chain_id
from flobc.protocol.messages import (
    Approve,
    Assessment,
    BaseReport,
    Evidence,
    Fault,
    Forgotten,
    Measurement,
    Presence,
    Ready,
    RoundResult,
    ScoringTimeout,
    Seal,
    Timeout,
    UpdateHeader,
    Vote,
    VoteBatch,
    encode_record,
    read_signed,
    verify_message,
)
from flobc.protocol.parameter_fields import divide_up
from flobc.protocol.roles.duty_types import (
    Aggregate,
    Assess,
    BaseEvaluation,
    Duty,
    EvaluateBase,
    Publish,
    RunTimer,
    ScoreUpdate,
)
from flobc.protocol.roles.masking_duties import MaskingRole, get_masking_duties
from flobc.protocol.roles.reading_key_duties import get_reading_duties
from flobc.protocol.roles.update_queue import UpdateQueue, is_open
from flobc.protocol.sync_schemes import get_timer_ms, is_base_allowed

MAX_PRESENCES = 100
"""This many Presences are published at once. A few pods of trainers then return together, and votes hardly wait."""


@dataclass(frozen=True)
class ValidatorRole:
    """What a validator remembers: its own results, which the log may not contain yet.

    Attributes:
        key: Its public signing key.
        bases: Its evaluations of certified models, by height.
        updates: The updates with a complete payload, and its votes on them. This part changes in place.
        measurements: Its newest measurement for joint scoring, by the digest of its pass.
        results: The result of its newest aggregation, by the closed round's template.
        expired: The timeouts whose timers have expired.
        evidence: Conflicting records that it found, by update identity or sealing key.
        stray_seals: Each validator's last seal that the chain did not count.
        seal: The last seal that it stored durably.
        reading_key: The newest reading key whose private key it has; empty if there is none yet. It is None if the
            validator reads with its signing key only (PRIV-7).
        forgotten: Names the requests to forget updates that it has carried out last (PRIV-10).
        presences: Each trainer's newest Presence, which the log may still need (SYNC-26).
        masking: What it remembers for secure aggregation.
    """

    key: bytes
    bases: dict[int, BaseEvaluation] = field(default_factory=dict)
    updates: UpdateQueue = field(default_factory=UpdateQueue)
    measurements: dict[bytes, Measurement] = field(default_factory=dict)
    results: dict[Header, RoundResult] = field(default_factory=dict)
    expired: tuple[Timeout | ScoringTimeout, ...] = ()
    evidence: dict[bytes, Evidence] = field(default_factory=dict)
    stray_seals: dict[bytes, Seal] = field(default_factory=dict)
    seal: Seal | None = None
    reading_key: bytes | None = None
    forgotten: Forgotten | None = None
    presences: dict[bytes, Presence] = field(default_factory=dict)
    masking: MaskingRole = field(default_factory=MaskingRole)


def is_wanted(state: ChainState, header: UpdateHeader) -> bool:
    """Return whether a node should receive the payload of an update (ROUND-4).

    A node should receive it if the header is well formed, a member signed it, and validators can vote on it now or
    soon.
    """
    if header.trainer not in state.core.trainers or not is_well_formed(state, header):
        return False
    return is_open(state, header)


def on_payloads_complete(role: ValidatorRole, state: ChainState, headers: Iterable[UpdateHeader]) -> ValidatorRole:
    """Return the role after the complete payloads of ``headers`` arrived, in this order.

    If a trainer signed two different headers with one identity, they become evidence.

    Headers that can never be voted on are dropped here, so that no trainer can fill this node's memory or its batches
    with them (ROUND-4).
    """
    for header in headers:
        if header.trainer not in state.core.trainers or not is_well_formed(state, header):
            continue

        earlier_header = role.updates.get_updates_of(header.trainer).get((header.base_height, header.k))
        if earlier_header is None:
            if is_open(state, header):
                role.updates.add(header)
            continue

        identity = build_identity_key(header)
        if identity not in role.evidence and is_equivocation(earlier_header, header):
            evidence = build_evidence(encode_record(earlier_header), encode_record(header))
            role = replace(role, evidence={**role.evidence, identity: evidence})
    return role


def on_presence(role: ValidatorRole, state: ChainState, record: Presence) -> ValidatorRole:
    """Return the role after a Presence arrived. Only each trainer's newest genuine one is kept (SYNC-26)."""
    newest = role.presences.get(record.trainer)
    if newest is not None and (record.height, record.number) <= (newest.height, newest.number):
        return role
    if record.chain != state.chain or not is_newest_presence(state, record) or not verify_message(record):
        return role
    return replace(role, presences={**role.presences, record.trainer: record})


def on_record_refused(role: ValidatorRole, state: ChainState, record: bytes) -> ValidatorRole:
    """Return the role after the chain rejected a record. A validator's second seal for one height becomes evidence.

    The chain counts seals only until there is a quorum, and rejects later ones. So the role itself remembers the last
    rejected seal of each validator.
    """
    seal = read_signed(record, Seal, state.chain, state.validators)
    if seal is None:
        return role

    earlier_seals = [] if state.closed is None else list(state.closed.seals.values())
    earlier_seals += state.head.certificate
    if seal.validator in role.stray_seals:
        earlier_seals.append(role.stray_seals[seal.validator])

    conflicting_seal = next((other for other in earlier_seals if is_equivocation(other, seal)), None)
    if conflicting_seal is None:
        return replace(role, stray_seals={**role.stray_seals, seal.validator: seal})
    if seal.validator in role.evidence:
        return role

    evidence = build_evidence(encode_record(conflicting_seal), record)
    return replace(role, evidence={**role.evidence, seal.validator: evidence})


def on_evaluated(role: ValidatorRole, base: BaseEvaluation) -> ValidatorRole:
    """Return the role after the validator evaluated a certified model."""
    return replace(role, bases={**role.bases, base.report.height: base})


def on_scored(role: ValidatorRole, votes: Iterable[Vote], now_ms: int = 0) -> ValidatorRole:
    """Return the role after the validator scored updates or found faults in them, at this time of its own clock."""
    role.updates.add_votes(votes, now_ms)
    return role


def on_assessed(role: ValidatorRole, state: ChainState, subject: bytes, measurement: Measurement) -> ValidatorRole:
    """Return the role after the validator measured the pass with this digest. A result that is too late is dropped."""
    if state.scoring is None or state.scoring.subject != subject:
        return role
    return replace(role, measurements={subject: measurement})


def on_aggregated(role: ValidatorRole, closed_round: ClosedRound, result: RoundResult) -> ValidatorRole:
    """Return the role after the validator aggregated a closed round. The result fits no other round of that height."""
    return replace(role, results={closed_round.template: result})


def on_recovered(role: ValidatorRole) -> ValidatorRole:
    """Return the role after the log continued from a later round. What the log had of its votes is void (CHAIN-21)."""
    role.updates.vote_again()
    return replace(role, expired=())


def on_timer_expired(role: ValidatorRole, timeout: Timeout | ScoringTimeout) -> ValidatorRole:
    """Return the role after the validator's timer for this timeout expired."""
    kept = [earlier for earlier in role.expired if earlier.height >= timeout.height]
    return replace(role, expired=(*kept, timeout))


def build_role(genesis: Genesis, key: bytes, sealed: Seal | None) -> ValidatorRole:
    """Return the role with which a validator starts.

    Args:
        genesis: The genesis of the chain on which it starts.
        key: Its public signing key.
        sealed: The last seal in its store, if any.

    Raises:
        UsageError: This seal belongs to another chain. The store has room for one seal, so the validator could not
            remember what it sealed there (ROUND-15).
    """
    chain = get_chain_id(genesis)
    if sealed is not None and sealed.chain != chain:
        raise UsageError(
            f"This validator cannot start on chain {chain.hex()[:12]}, because its last seal is on "
            f"{sealed.chain.hex()[:12]}. Continue with that chain, or use another key and another directory."
        )
    return ValidatorRole(key, seal=sealed)


def on_sealed(role: ValidatorRole, seal: Seal) -> ValidatorRole:
    """Return the role after ``seal`` was stored durably. The validator then makes no other seal for the same height."""
    return replace(role, seal=seal)


def on_reading_key(role: ValidatorRole, key: bytes) -> ValidatorRole:
    """Return the role after a new reading key was stored durably."""
    return replace(role, reading_key=key)


def on_forgotten(role: ValidatorRole, confirmation: Forgotten) -> ValidatorRole:
    """Return the role after the validator carried out the requests to forget updates that ``confirmation`` names."""
    return replace(role, forgotten=confirmation)


def forget_old(role: ValidatorRole, state: ChainState) -> ValidatorRole:
    """Return the role without headers, votes, evaluations and evidence that no open or future round can use.

    The evaluation of a base is kept as long as late updates may start from this base. The scores of these updates are
    relative to this evaluation.
    """
    role.updates.drop_closed(state)

    sync = state.params.sync
    return replace(
        role,
        bases={height: base for height, base in role.bases.items() if is_base_allowed(sync, height, state.height)},
        evidence={key: item for key, item in role.evidence.items() if _is_evidence_due(state, item)},
        presences={key: item for key, item in role.presences.items() if is_newest_presence(state, item)},
    )


def get_first_duties(role: ValidatorRole, state: ChainState) -> list[Duty]:
    """Return the duties that precede scoring: report evidence, finish the last round, evaluate the newest model."""
    duties: list[Duty] = []
    if _may_vote(role, state):
        duties += [
            Publish(evidence) for _, evidence in sorted(role.evidence.items()) if _is_evidence_due(state, evidence)
        ]
        duties += get_masking_duties(role.masking, state, role.key)

    if role.key in state.validators:
        if state.scoring is not None:
            duties += _get_assessing_duties(role, state, state.scoring)
        if state.closed is not None:
            duties += _get_dissenting_duties(role, state.closed)
            duties += _get_sealing_duties(role, state, state.closed)

    if state.height not in role.bases and takes_part(state, role.key):
        duties.append(EvaluateBase(state.height, state.head.header.model))

    # A late update is scored against the earlier model that it started from. A validator that has restarted, or was
    # slower than the others, has not evaluated that model yet.
    unevaluated_heights = state.core.base_models.keys() - role.bases.keys() - {state.height}
    if unevaluated_heights:
        needed_heights = unevaluated_heights.intersection(
            header.base_height for header in role.updates.unscored.values()
        )
        duties += [EvaluateBase(height, state.core.base_models[height]) for height in sorted(needed_heights)]
    return duties


def takes_part(state: ChainState, key: bytes) -> bool:
    """Return whether a key is that of a validator in force, or of one that a plan is about to add."""
    if key in state.validators or key in state.incoming:
        return True
    following = None if state.closed is None else state.closed.template.next_configuration
    return following is not None and key in following.validators


def _may_vote(role: ValidatorRole, state: ChainState) -> bool:
    return role.key in state.validators and not state.is_reconfiguring


def find_scoring_duties(role: ValidatorRole, state: ChainState) -> Iterator[ScoreUpdate]:
    """Yield the updates to score. There can be thousands, and a caller that needs only a few can stop early.

    The first update of every trainer comes first, then the second of every trainer, and so on. So a trainer that floods
    the validator delays only itself (ROUND-4).
    """
    if not _may_vote(role, state):
        return

    deferred_duties: dict[bytes, list[ScoreUpdate]] = {}
    for duty in _list_scorable(role, state):
        trainer = duty.header.trainer
        if trainer in deferred_duties:
            deferred_duties[trainer].append(duty)
        else:
            deferred_duties[trainer] = []
            yield duty

    for turn in zip_longest(*deferred_duties.values()):
        yield from (duty for duty in turn if duty is not None)


def _list_scorable(role: ValidatorRole, state: ChainState) -> Iterator[ScoreUpdate]:
    """Yield a duty for each unscored update that is still open, and whose base the validator has evaluated."""
    recipients: dict[int, tuple[bytes, ...]] = {}
    for update_id, header in role.updates.unscored.items():
        base_evaluation = role.bases.get(header.base_height)
        # Unless updates are scored alone, only the payload is checked. That needs no model, so for a late update the
        # evaluation of the newest model can stand in.
        if base_evaluation is None and header.base_height < state.height and state.params.scoring.mode != "alone":
            base_evaluation = role.bases.get(state.height)
        if base_evaluation is None or not is_open(state, header):
            continue

        if state.params.payloads == "encrypted" and header.base_height not in recipients:
            recipients[header.base_height] = get_recipients(state, header.base_height)

        yield ScoreUpdate(
            update=update_id,
            header=header,
            base=base_evaluation,
            scoring=state.params.scoring,
            exceeds_norm_bound=exceeds_norm_bound(state, header),
            unit_loss=base_evaluation.report.loss if state.core.initial_loss is None else state.core.initial_loss,
            recipients=recipients.get(header.base_height, ()),
        )


def find_turn(state: ChainState, key: bytes) -> int:
    """Return how many validators come before this one in the order in which they list updates (ROUND-21).

    To *list* an update is to write its header to the log. The validators that sealed the newest block come first,
    because they are known to run, and their order rotates with the height. A key without a vote comes after all others.
    """
    voters = [validator for validator in state.validators if validator not in state.core.muted]
    sealers = [seal.validator for seal in state.head.certificate if seal.validator in voters]
    rotation = state.height % len(sealers) if sealers else 0

    order = sealers[rotation:] + sealers[:rotation]
    order += [validator for validator in voters if validator not in sealers]
    return order.index(key) if key in order else len(order)


def are_votes_due(role: ValidatorRole, state: ChainState, *, lists: bool = True) -> bool:
    """Return whether the open round can depend on votes that the log lacks (ROUND-21).

    Until then, votes can wait a little, so that a validator signs one batch for many. They are due after a deadline,
    and if the round would close with the updates in the log. A validator that ``lists`` updates also counts its own.
    """
    is_past_deadline = state.core.step > 0 or _build_timeout(role, state, state.core.step) in role.expired
    if is_past_deadline or state.lacks_only_votes:
        return True

    role.updates.compare(state, role.key)
    return lists and role.updates.completes_round(state)


def get_last_duties(role: ValidatorRole, state: ChainState, *, may_vote: bool = True, lists: bool = True) -> list[Duty]:
    """Return the duties that follow scoring: publish votes and presences, change the reading key, run the timers.

    Args:
        role: What the validator remembers.
        state: The chain's newest state.
        may_vote: Whether votes are published now, or held for a later batch.
        lists: Whether the batch may list updates that the log lacks (see ``build_vote_batch``).
    """
    if not _may_vote(role, state):
        return _get_incoming_duties(role, state)

    duties: list[Duty] = []
    batch = build_vote_batch(role, state, lists=lists) if may_vote else None
    if batch is not None:
        duties.append(Publish(batch))
    if role.reading_key is not None:
        duties += get_reading_duties(state, role.key, role.reading_key, role.forgotten)

    due_presences = (record for record in role.presences.values() if _is_presence_due(role, state, record))
    presence_duties = [Publish(record) for record in islice(due_presences, MAX_PRESENCES)]
    duties += presence_duties

    if state.closed is None:
        duties += _get_timer_duties(role, state)
        # Overdue trainers get a grace period to answer. Their Presences must enter the log before it ends.
        if state.scoring is None and not presence_duties and state.overdue:
            timer = RunTimer(_build_timeout(role, state, GRACE_STEP), _get_grace_ms(state))
            duties += _run_or_publish(role, state, timer, state.core.grace_timeouts)
    return duties


def _is_presence_due(role: ValidatorRole, state: ChainState, record: Presence) -> bool:
    """Return whether to publish a Presence now. A trainer leaves only after its updates are decided (SYNC-26)."""
    if not is_applicable(state, record) or not has_allowance(state, Presence, record.trainer):
        return False
    if not record.status.has_left:
        return True
    return all(_is_settled(state, header) for header in role.updates.get_updates_of(record.trainer).values())


def _is_settled(state: ChainState, header: UpdateHeader) -> bool:
    """Return whether an update needs no more votes, because it is decided or can no longer be."""
    pending = state.core.pending.get(header.update_id)
    if pending is None:
        return not is_open(state, header)
    return is_decided(state, pending)


def _get_grace_ms(state: ChainState) -> int:
    return divide_up(state.params.sync.round_timeout_ms, GRACE_DIVISOR)


def _get_incoming_duties(role: ValidatorRole, state: ChainState) -> list[Duty]:
    """Return the duties of an incoming validator. It confirms the plan when it has shown that it can work."""
    scheduled = state.core.scheduled
    if scheduled is None or role.key not in state.incoming:
        return []

    duties: list[Duty] = []
    if role.reading_key is not None:
        duties += get_reading_duties(state, role.key, role.reading_key, role.forgotten)
    # An evaluation of any recent model shows that the validator works. If it had to be of the newest model, a chain
    # with fast rounds would never add a validator.
    if role.bases and role.key not in state.core.approvals:
        duties.append(Publish(Approve(state.chain, role.key, scheduled.position, scheduled.plan)))
    return duties


def build_score_vote(update: bytes, score: int, elapsed_ms: int) -> Vote:
    """Return a vote with a score in 1e-6 units."""
    return Vote(update, score, Fault.NONE, elapsed_ms)


def build_fault_vote(update: bytes, fault: Fault, elapsed_ms: int) -> Vote:
    """Return a vote for an objective fault; its score is the lowest possible (ROUND-6)."""
    return Vote(update, -SCORE_ONE, fault, elapsed_ms)


def build_vote_batch(role: ValidatorRole, state: ChainState, *, lists: bool = True) -> VoteBatch | None:
    """Return an unsigned batch with the votes and the report that the log lacks, or None without votes (ROUND-5).

    Args:
        role: What the validator remembers.
        state: The chain's newest state.
        lists: Whether the batch may *list* updates, that is, carry the headers that the log lacks. If not, the votes
            end before the first such update. So a validator that leaves an update out of its list gets no vote on later
            ones either (ROUND-21).
    """
    if role.key in state.core.muted:
        return None
    role.updates.compare(state, role.key)
    pending = state.core.pending

    headers: list[UpdateHeader] = []
    votes: list[Vote] = []
    named_lists: set[bytes] = set()
    # Votes are in the order in which payloads arrived. If a trainer could influence the order through its header, it
    # could get ahead of earlier updates in a round that closes with only some of them (ROUND-5).
    for vote in role.updates.list_unlogged():
        if vote.update in pending:
            named_lists.add(pending[vote.update].update_list)
        elif lists and len(headers) < MAX_LIST_LENGTH:
            headers.append(role.updates.headers[vote.update])
        else:
            break

        votes.append(vote)
        if len(votes) == MAX_VOTES or len(named_lists) == MAX_BALLOTS:
            break
    if not votes:
        return None

    report = _find_missing_report(role, state)
    return VoteBatch(state.chain, role.key, report, tuple(headers), pack_votes(pending, headers, votes))


def _find_missing_report(role: ValidatorRole, state: ChainState) -> BaseReport | None:
    """Return the validator's report on the round's first model, if it has one and the log lacks it (ROUND-18)."""
    base_evaluation = role.bases.get(state.core.height)
    return None if base_evaluation is None or role.key in state.core.reports else base_evaluation.report


def _is_evidence_due(state: ChainState, evidence: Evidence) -> bool:
    """Return whether the chain would accept this evidence of equivocation now."""
    try:
        apply_evidence(state, evidence)
    except RemoteProtocolError:
        return False
    return True


def _get_assessing_duties(role: ValidatorRole, state: ChainState, scoring: ScoringRound) -> list[Duty]:
    """Return the duty to measure the current scoring pass, or to publish the measurement, if the log still needs it."""
    if scoring.masked is not None or role.key in scoring.current.measurements or role.key in state.core.muted:
        return []

    measurement = role.measurements.get(scoring.subject)
    if measurement is None:
        return [Assess(scoring, state.head.header, state.core.previous_model, state.configuration.training)]

    # A validator may have cast all its votes during the last round, or after a quorum. Its report then comes here.
    report = _find_missing_report(role, state)
    return [Publish(Assessment(state.chain, role.key, scoring.height, scoring.subject, measurement, report))]


def _get_dissenting_duties(role: ValidatorRole, closed_round: ClosedRound) -> list[Duty]:
    """Return the duty to publish this validator's seal once, if the log has locked a different header (CHAIN-56).

    The chain rejects this seal, but all nodes then know why the validator does not seal the locked header.
    """
    seal = role.seal
    if seal is None or seal.height != closed_round.height or closed_round.locked is None:
        return []

    is_published = role.stray_seals.get(role.key) == seal
    if _has_sealed(role, closed_round.locked.header) or is_published:
        return []
    return [Publish(seal)]


def _get_sealing_duties(role: ValidatorRole, state: ChainState, closed_round: ClosedRound) -> list[Duty]:
    """Return the next step towards the certificate of a closed round: aggregate, publish a ready, or seal."""
    result = role.results.get(closed_round.template)
    if result is None and closed_round.locked is not None and _has_sealed(role, closed_round.locked.header):
        # The validator computed and sealed this result before a restart, and the payloads may be gone since.
        result = closed_round.locked.result
    if result is None:
        return [Aggregate(closed_round)]

    if closed_round.locked is None:
        if closed_round.is_ready(role.key, result) or not has_allowance(state, Ready, role.key):
            return []
        digest = compute_header_digest(closed_round.build_proposal(result).header)
        return [Publish(Ready(state.chain, role.key, closed_round.height, digest, result))]

    # A validator seals only a result that it computed itself, and never a second header at one height (ROUND-15).
    if closed_round.locked.result != result or role.key in closed_round.seals:
        return []
    digest = compute_header_digest(closed_round.locked.header)
    if role.seal is not None and role.seal.height >= closed_round.height:  # only the stored seal may be sent again
        return [Publish(role.seal)] if role.seal.header == digest else []
    return [Publish(Seal(state.chain, role.key, closed_round.height, digest))]


def _has_sealed(role: ValidatorRole, header: Header) -> bool:
    return role.seal is not None and role.seal.header == compute_header_digest(header)


def _get_timer_duties(role: ValidatorRole, state: ChainState) -> list[Duty]:
    """Return the duty to run the timer of the current step or pass, or to publish that it has expired."""
    scoring = state.scoring
    if scoring is None:
        duration_ms = get_timer_ms(state.params.sync, state.round_view)
        if duration_ms is None:
            return []
        timer = RunTimer(_build_timeout(role, state, state.core.step), duration_ms)
        return _run_or_publish(role, state, timer, state.core.timeouts)

    if not is_timer_running(state, scoring):
        return []
    # A pass waits briefly for its last assessments, and a sum of masked updates for longer, until it is opened.
    duration_ms = _get_grace_ms(state) if scoring.masked is None else state.params.sync.round_timeout_ms
    timer = RunTimer(ScoringTimeout(state.chain, role.key, scoring.height, scoring.subject), duration_ms)
    return _run_or_publish(role, state, timer, scoring.timeouts)


def _build_timeout(role: ValidatorRole, state: ChainState, step: int) -> Timeout:
    return Timeout(state.chain, role.key, state.core.height + 1, step)


def _run_or_publish(role: ValidatorRole, state: ChainState, timer: RunTimer, counted: tuple[bytes, ...]) -> list[Duty]:
    """Return the duty to run a timer, and then to publish its timeout until the validator is among the ``counted``."""
    if timer.timeout not in role.expired:
        return [timer]
    return [] if role.key in counted or role.key in state.core.muted else [Publish(timer.timeout)]
