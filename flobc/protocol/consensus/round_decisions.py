"""Close a round: one record of the log fixes the round's decisions, weights and trust (ROUND-9..ROUND-12).

**Theory of operation.** After every record ``close_if_due`` asks the sync policy whether the open round is over. If so,
every update on which a quorum has voted is decided, in this order:

- The votes say whether its payload is faulty. If the chain scores updates alone, their median also accepts or rejects
  it. An update with the same payload as another one is marked as a duplicate. Of each trainer's accepted updates, only
  the newest stays.
- Trainers that missed the deadline become overdue (``presence.py``).
- The weights of accepted updates are computed from the trust *before* this round (``update_weights.py``).
- If the chain scores updates jointly, validators now assess them together (``scoring_phase.py``). This takes more
  records. With secure aggregation they assess only the model, after opening the updates' sum (``unmasking.py``).
- The trust policy rewards and penalises trainers, which gives the trust for the next round (``trust_credit.py``).
- If a plan is due, the block carries it out (``reconfiguration.py``).
- If only some trainers take part in each round, those of the next round are drawn (``trainer_sampling.py``).

The results are the next core state and a header that commits to it. Everything is computed from the state alone, with
integers and in the order of the log, so all validators get the same header. If fewer than a third of the validators
lie, they cannot move a median outside the range of the honest votes.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from flobc.protocol.blocks import (
    EMPTY_BODY,
    NO_DIGEST,
    Backstop,
    Body,
    Closing,
    CountedVotes,
    Decision,
    Header,
    Reason,
    compute_evidence_root,
    compute_passes_root,
    compute_unmasking_digest,
)
from flobc.protocol.chain_metric import combine_metric
from flobc.protocol.consensus.cohorts import draw_cohort, needs_new_cohort
from flobc.protocol.consensus.key_rotation import update_recipients
from flobc.protocol.consensus.presence import update_statuses
from flobc.protocol.consensus.reconfiguration import carry_out, is_confirmed, is_due
from flobc.protocol.consensus.rule_inputs import describe_judged, describe_trainers
from flobc.protocol.consensus.scoring_phase import end_pass_if_due, find_evidence, start_scoring
from flobc.protocol.consensus.state import (
    ChainState,
    ClosedRound,
    CoreState,
    KnownHeader,
    PendingUpdate,
    ScoringRound,
    build_round_view,
    find_oldest_open_base,
    get_active_trainers,
    is_decided,
)
from flobc.protocol.consensus.state_proofs import StateTree
from flobc.protocol.consensus.trainer_entry import TrainerEntry
from flobc.protocol.consensus.trainer_sampling import Selection, draw_next_sample
from flobc.protocol.consensus.trust_credit import credit_round
from flobc.protocol.consensus.unmasking import can_open, leave_masked, start_unmasking
from flobc.protocol.consensus.update_weights import clip, weigh
from flobc.protocol.context import Lazy
from flobc.protocol.encoding import compute_digest, replace_fields
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.messages import Fault
from flobc.protocol.parameter_fields import PPM, compute_lower_median
from flobc.protocol.quorum import get_fault_tolerance
from flobc.protocol.score_by_loss_or_accuracy import compute_tolerance
from flobc.protocol.sync_schemes import SCHEMES, ask_scheme, compute_discount, decide, is_base_allowed

MAX_NORM = 2**64 - 1


def close_if_due(state: ChainState) -> ChainState:
    """Close the open round if the sync policy says that it is over (ROUND-12). This runs after every record."""
    if state.closed is not None:
        return state
    if state.scoring is not None:
        return _end_scoring_if_due(state, state.scoring)
    reason = "keys" if needs_new_cohort(state) else decide(state.params.sync, state.round_view)
    if reason is None:
        # Without this, a chain whose trainers are gone, or whose params ask too much, could never be repaired.
        is_stuck = state.core.step > 0 and state.round_view.decided_updates < state.params.sync.min_updates
        if is_stuck and is_confirmed(state):
            return _close_empty(state, Closing.RECONFIGURATION)
        if _has_undrawn(state) and (is_stuck or _are_all_absent(state)):  # SYNC-19
            return _close_empty(state, Closing.DEADLINE)
        return state
    closing = Closing[reason.upper()]
    body = _decide_updates(state)
    state = update_statuses(state, closing, body.decisions)
    if state.core.cohort is not None:
        scoring = start_unmasking(state, state.core.cohort, body, closing)
        return _end_scoring_if_due(replace(state, scoring=scoring), scoring)
    mode = state.params.scoring.mode
    if state.params.scoring.has_phase and any(item.reason is Reason.ACCEPTED for item in body.decisions):
        return replace(state, scoring=start_scoring(state, body, closing))
    body = weigh(state, body)
    return _close(state, closing, body if mode == "alone" else clip(state, body), {}, Backstop.NONE)


def _end_scoring_if_due(state: ChainState, scoring: ScoringRound) -> ChainState:
    if (masked := scoring.masked) is not None:
        if can_open(state, scoring, masked):
            return state
        return _close(state, scoring.closing, leave_masked(state, scoring, masked), {}, Backstop.NONE)
    state, is_final = end_pass_if_due(state, scoring)
    if not is_final or (final := state.scoring) is None:
        return state
    return _close(state, final.closing, final.body, find_evidence(state, final), final.current.backstop)


def _close_empty(state: ChainState, closing: Closing) -> ChainState:
    return _close(update_statuses(state, closing, ()), closing, EMPTY_BODY, {}, Backstop.NONE)


def _has_undrawn(state: ChainState) -> bool:
    """Return whether the open round's sample lacks a trainer, so that another sample may do better."""
    sample = state.core.samples.get(state.core.height)
    return sample is not None and len(sample) < len(state.core.trainers)


def _are_all_absent(state: ChainState) -> bool:
    """Return whether the open round has active trainers, but waits for none of them."""
    return not state.round_view.active and bool(get_active_trainers(state))


def _judge(state: ChainState, update: PendingUpdate) -> tuple[Reason, Fault, int]:
    """Return the reason, the fault and the score of a decided update. Only its votes determine them (ROUND-10)."""
    score = compute_lower_median([vote.score for vote in update.votes.values()])
    faults = [int(vote.fault) for vote in update.votes.values() if vote.fault is not Fault.NONE]
    if 2 * len(faults) > len(update.votes):
        return Reason.FAULT, Fault(compute_lower_median(faults)), -SCORE_ONE
    if state.params.scoring.mode == "alone" and score < -compute_tolerance(
        state.genesis, state.params.scoring, update.header
    ):
        return Reason.LOW_SCORE, Fault.NONE, score
    return Reason.ACCEPTED, Fault.NONE, score


def _mark_copies(core: CoreState, decisions: list[Decision]) -> list[Decision]:
    """Accept only one update per payload, and mark all other updates with this payload as duplicates (ROUND-11).

    If an earlier block accepted an update with this payload, the payload belongs to that update. Otherwise, it belongs
    to the first acceptable update in the log. A trainer cannot claim a payload by publishing only a header. Otherwise
    an attacker could block an honest update at no cost, by copying its header without ever sending a payload.
    """
    owned = {known.payload_root for known in core.known.values() if known.accepted_height is not None}
    marked = []
    for item in decisions:
        root = core.pending[item.update].header.payload_root
        if item.reason is not Reason.ACCEPTED:
            marked.append(item)
            continue
        marked.append(replace_fields(item, reason=Reason.DUPLICATE) if root in owned else item)
        owned.add(root)
    return marked


def _supersede(decisions: list[Decision]) -> list[Decision]:
    """Keep only the accepted update with the highest (base, k) of each trainer.

    Mark the trainer's other accepted updates as superseded (ROUND-11).
    """
    newest: dict[bytes, tuple[int, int]] = {}
    for item in decisions:
        if item.reason is Reason.ACCEPTED:
            newest[item.trainer] = max(newest.get(item.trainer, (-1, -1)), (item.base_height, item.k))
    return [
        replace_fields(item, reason=Reason.SUPERSEDED)
        if item.reason is Reason.ACCEPTED and newest[item.trainer] != (item.base_height, item.k)
        else item
        for item in decisions
    ]


def _decide_updates(state: ChainState) -> Body:
    """Judge all updates on which a quorum has voted, in log order (ROUND-9..ROUND-11).

    The weights are still 0, and the body has no evidence yet.
    """
    core = state.core
    decided = [(update, item) for update, item in core.pending.items() if is_decided(state, item)]
    decisions = []
    headers = []
    votes = []
    hashed: dict[tuple[int, ...], tuple[CountedVotes, bytes]] = {}
    for update, item in sorted(decided, key=lambda pair: (pair[1].position, pair[1].place)):
        header = item.header
        staleness = core.height - item.header.base_height
        reason, fault, score = _judge(state, item)
        # Updates that were judged together have the same objects as their votes, and are hashed only once.
        if (same := tuple(map(id, item.votes.values()))) not in hashed:
            counted = CountedVotes(tuple(item.votes[key] for key in sorted(item.votes)))
            hashed[same] = counted, compute_digest(counted)
        counted, digest = hashed[same]
        headers.append(header)
        votes.append(counted)
        decisions.append(
            Decision(
                update=update,
                trainer=header.trainer,
                base_height=header.base_height,
                k=header.k,
                reason=reason,
                fault=fault,
                score=score,
                staleness=staleness,
                discount=compute_discount(state.params.sync, staleness),
                weight=0,
                votes=digest,
            )
        )
    return Body(tuple(_supersede(_mark_copies(core, decisions))), tuple(headers), tuple(votes), ())


def _update_norm_bounds(state: ChainState, body: Body) -> dict[int, int]:
    """Return the norm bound for each base height, including the height of the block that this round makes (ROUND-7).

    A bound falls by at most half per block, and never to 0, which would mean "no bound". The new bound is also computed
    from updates that exceeded the old bound. Otherwise a few fast trainers with tiny updates could exclude all others
    permanently.
    """
    core = state.core
    params = state.params
    bound = core.norm_bounds[core.height]
    factor = params.aggregation.norm_factor_ppm
    norms = [
        header.norm
        for item, header in zip(body.decisions, body.headers, strict=True)
        if item.reason is Reason.ACCEPTED or item.fault is Fault.NORM_BOUND
    ]
    if norms and factor and params.scoring.mode == "alone":
        median = compute_lower_median(norms)
        bound = min(max(median * factor // PPM, bound // 2, 1), MAX_NORM)
    kept = {
        height: value
        for height, value in core.norm_bounds.items()
        if is_base_allowed(params.sync, height, core.height + 1)
    }
    return {**kept, core.height + 1: bound}


def _update_base_models(state: ChainState, trainers: Mapping[bytes, TrainerEntry]) -> dict[int, bytes]:
    """Return the models against which late updates can be scored after this round (ROUND-4)."""
    if state.params.scoring.mode != "alone":
        return {}
    oldest = find_oldest_open_base(state.params, trainers.values(), state.height + 1)
    models = state.core.base_models | {state.height: state.head.header.model}
    return {height: model for height, model in models.items() if height >= oldest}


def _update_known(state: ChainState, decisions: Sequence[Decision]) -> dict[bytes, KnownHeader]:
    """Return the known update headers whose base is still in the staleness window.

    Updates that this block found acceptable are marked as the owners of their payload (ROUND-11).
    """
    height = state.core.height + 1
    owners = {item.update for item in decisions if item.reason in (Reason.ACCEPTED, Reason.SUPERSEDED)}
    return {
        key: replace_fields(known, accepted_height=height) if known.update in owners else known
        for key, known in state.core.known.items()
        if is_base_allowed(state.params.sync, known.base_height, height)
    }


def _count_missed(state: ChainState, core: CoreState, decisions: Sequence[Decision]) -> dict[bytes, TrainerEntry]:
    """Return the trainers with the number of rounds in a row that each has missed (SYNC-18)."""
    trainers = dict(core.trainers)
    # With too few updates, a round closes without those that came in time.
    present = {item.header.trainer for item in core.pending.values() if is_decided(state, item)}
    present -= {item.trainer for item in decisions} - {item.trainer for item in decisions if item.is_scored}
    for key in present.union(core.samples.get(core.height, trainers)):
        entry = trainers[key]
        missed = 0 if key in present else min(entry.missed + 1, state.params.sync.liveness_rounds)
        if missed != entry.missed:
            trainers[key] = replace_fields(entry, missed=missed)
    return trainers


def _open_next_round(state: ChainState, core: CoreState, body: Body) -> CoreState:
    """Return the core state of the next round (ROUND-12).

    Decided and stale updates are removed, and the counters of the round start at 0 again.
    """
    height = core.height + 1
    decisions = body.decisions
    trainers = _count_missed(state, core, decisions)
    is_assessed = body.passes or state.params.scoring.is_plugin
    for item, header in zip(decisions, body.headers, strict=True):
        if item.is_scored:
            entry = trainers[item.trainer]
            scored_height = height if is_assessed else entry.last_scored_height
            trainers[item.trainer] = replace_fields(entry, last_scored_height=scored_height, last_norm=header.norm)
        if item.reason is Reason.ACCEPTED:
            trainers[item.trainer] = replace_fields(
                trainers[item.trainer],
                last_accepted_height=height,
                last_used_base=item.base_height,
                num_examples=header.num_examples,
            )
    decided = {item.update for item in decisions}
    sync = state.params.sync
    return replace(
        core,
        height=height,
        trainers=trainers,
        pending={
            update: item
            for update, item in core.pending.items()
            if update not in decided
            and is_base_allowed(sync, item.header.base_height, height)
            and item.header.base_height > trainers[item.header.trainer].last_used_base
        },
        known=_update_known(state, decisions),
        norm_bounds=_update_norm_bounds(state, body),
        base_models=_update_base_models(state, trainers),
        reports={},
        timeouts=(),
        grace_timeouts=(),
        step=0,
        decided_at_step=0,
        finished_at_step=0,
        joins=0,
        evidence=(),
        convicted=(),
        previous_model=state.head.header.model,
    )


def _combine_metric(state: ChainState) -> int | None:
    reported = [report.metric for report in state.core.reports.values()]
    return combine_metric(state.genesis.metric, reported, get_fault_tolerance(len(state.validators)))


def _hold_back_few(state: ChainState, body: Body) -> Body:
    """Return the body without a step if fewer than ``min_updates`` updates would make it (ROUND-19)."""
    if sum(item.is_aggregated and item.clip > 0 for item in body.decisions) >= state.params.sync.min_updates:
        return body
    unused = (
        replace_fields(item, reason=Reason.TOO_FEW, weight=0) if item.is_aggregated else item for item in body.decisions
    )
    return replace(body, decisions=tuple(unused))


def _close(
    state: ChainState, closing: Closing, body: Body, evidence: Mapping[int, int], backstop: Backstop
) -> ChainState:
    core = state.core
    body = _hold_back_few(state, body)
    decisions = body.decisions
    reports = [report for _, report in sorted(core.reports.items())]
    loss = compute_lower_median([report.loss for report in reports]) if reports else None
    next_core = _open_next_round(state, replace(core, trust=credit_round(state, body, evidence)), body)
    if core.initial_loss is None:
        next_core = replace(next_core, initial_loss=loss)
    judged = Lazy(lambda: tuple(describe_judged(state.params, body).values()))
    if state.params.sync.scheme not in SCHEMES or core.scheme_state:
        view = build_round_view(state, body.headers)
        _, kept = ask_scheme(state.params.sync, replace(view, known={**view.known, "updates": judged}))
        next_core = replace(next_core, scheme_state=kept)
    scheduled = core.scheduled if closing is Closing.RECONFIGURATION or is_due(state) else None
    if scheduled is not None:
        next_core = carry_out(state, scheduled, next_core)
    next_configuration = None if scheduled is None else scheduled.plan.configuration
    in_force = next_configuration or state.configuration
    next_core = update_recipients(state, next_core, in_force.validators)
    seed = None if closing is Closing.DEADLINE and not decisions else core.log_digest  # SYNC-19
    selection = Selection(
        in_force.params.sync.selection,
        core.selection_state,
        round=next_core.height + 1,
        updates=judged,
        trainers=Lazy(describe_trainers, next_core.trust, next_core.trainers),
    )
    samples = draw_next_sample(in_force.params, next_core.trainers, core.samples, next_core.height, seed, selection)
    next_core = draw_cohort(replace(next_core, samples=samples, selection_state=selection.state), in_force, body)
    template = Header(
        chain=state.chain,
        height=core.height + 1,
        parent=state.head_digest,
        closing_position=core.position,
        log_digest=core.log_digest,
        num_decisions=len(decisions),
        decisions_root=NO_DIGEST,
        evidence_root=compute_evidence_root(core.evidence),
        state=compute_digest(next_core),
        model=NO_DIGEST,
        closing=closing,
        step=core.step,
        loss=loss,
        metric=_combine_metric(state),
        backstop=backstop,
        passes_root=compute_passes_root(body.passes),
        summary=compute_digest(StateTree(next_core).summary),
        unmasking=compute_unmasking_digest(body),
        validators=state.validators,
        configured_at=state.configured_at,
        next_configuration=next_configuration,
    )
    closed = ClosedRound(state.params, template, replace(body, evidence=core.evidence))
    return replace(state, core=next_core, closed=closed, scoring=None, recovery={})
