"""Close a round: one record of the log fixes the round's decisions, weights and trust (ROUND-9..ROUND-12).

Theory of operation: after every record ``close_if_due`` asks the sync policy whether the open round is over. If so,
every update on which a quorum has voted is decided, in this order:

- The votes say whether its payload is faulty. If the chain scores updates alone, their median also accepts or rejects
  it. Of each trainer's accepted updates, only the newest stays. Payloads are never compared, or a trainer could
  displace an update by copying it.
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
from flobc.protocol.configuration import Configuration
from flobc.protocol.consensus.cohorts import draw_cohort, needs_new_cohort
from flobc.protocol.consensus.due_trainers import can_sample
from flobc.protocol.consensus.key_rotation import update_recipients
from flobc.protocol.consensus.presence import update_statuses
from flobc.protocol.consensus.reconfiguration import carry_out, is_confirmed, is_due
from flobc.protocol.consensus.reports import awaits_reports, combine_reports
from flobc.protocol.consensus.rule_inputs import describe_judged, describe_trainers
from flobc.protocol.consensus.scoring_phase import end_pass_if_due, start_scoring
from flobc.protocol.consensus.state import (
    ChainState,
    ClosedRound,
    CoreState,
    KnownHeader,
    PendingUpdate,
    Recovery,
    ScoringRound,
    build_round_view,
    find_oldest_open_base,
    get_active_trainers,
    is_decided,
)
from flobc.protocol.consensus.state_proofs import StateTree
from flobc.protocol.consensus.trainer_entry import TrainerEntry
from flobc.protocol.consensus.trainer_sampling import Selection, compute_seed, draw_next_sample
from flobc.protocol.consensus.trust_credit import credit_round
from flobc.protocol.consensus.unmasking import can_open, leave_masked, start_unmasking
from flobc.protocol.consensus.update_weights import clip, hold_back, raise_noise_norm, weigh
from flobc.protocol.context import Lazy
from flobc.protocol.encoding import compute_digest, replace_fields
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.messages import Fault, UpdateHeader
from flobc.protocol.parameter_fields import PPM, compute_lower_median
from flobc.protocol.score_by_loss_or_accuracy import compute_tolerance
from flobc.protocol.sync_schemes import SCHEMES, ask_scheme, compute_discount, decide, has_enough, is_base_allowed

MAX_NORM = 2**64 - 1


def close_if_due(state: ChainState) -> ChainState:
    """Return the state after the current phase of the round has ended, or the same state if it continues (ROUND-12).

    This runs after every record. Usually the sync policy says when the open phase is over. A round with too few updates
    closes empty if a plan or another sample of trainers may help the next round.
    """
    if state.closed is not None:
        return state
    if state.scoring is not None:
        return _end_scoring_if_due(state, state.scoring)

    if needs_new_cohort(state):
        return _end_open_phase(state, Closing.KEYS)
    reason = decide(state.params.sync, state.round_view)
    if reason is not None:
        return state if awaits_reports(state) else _end_open_phase(state, Closing[reason.upper()])

    # Without this, a chain whose trainers are gone, or whose params ask too much, could never be repaired.
    is_past_deadline = state.core.step > 0
    is_stuck = is_past_deadline and not has_enough(state.params.sync, state.round_view)
    if is_stuck and is_confirmed(state):
        return _close_empty(state, Closing.RECONFIGURATION)
    if _has_undrawn(state) and (is_stuck or _are_all_absent(state)):  # SYNC-19
        return _close_empty(state, Closing.DEADLINE)
    return state


def _end_open_phase(state: ChainState, closing: Closing) -> ChainState:
    """Fix the round's updates. Then start the scoring phase, or close the round at once if it needs none."""
    body = _decide_updates(state)
    state = update_statuses(state, closing, body.decisions)
    state = raise_noise_norm(state, body)

    if state.core.cohort is not None:  # secure aggregation: the sum of the masked updates must be opened first
        scoring = start_unmasking(state, state.core.cohort, body, closing)
        return _end_scoring_if_due(replace(state, scoring=scoring), scoring)

    has_accepted = any(decision.reason is Reason.ACCEPTED for decision in body.decisions)
    if state.params.scoring.has_phase and has_accepted:
        return replace(state, scoring=start_scoring(state, body, closing))

    body = weigh(state, body)
    if state.params.scoring.mode != "alone":  # scoring alone rejects long updates instead (ROUND-7)
        body = clip(state, body)
    return _close(state, closing, body)


def _end_scoring_if_due(state: ChainState, scoring: ScoringRound) -> ChainState:
    """Close the round if its last pass has ended, or if the sum of its masked updates cannot be opened."""
    masked_list = scoring.masked
    if masked_list is not None:
        if can_open(state, scoring, masked_list):  # keep waiting for the validators' shares of the seeds
            return state
        return _close(state, scoring.closing, leave_masked(state, scoring, masked_list))

    state, is_final = end_pass_if_due(state, scoring)
    final_scoring = state.scoring
    if not is_final or final_scoring is None:
        return state
    return _close(
        state,
        final_scoring.closing,
        final_scoring.body,
        final_scoring.evidence,
        final_scoring.current.backstop,
    )


def _close_empty(state: ChainState, closing: Closing) -> ChainState:
    state = update_statuses(state, closing, decisions=())
    return _close(state, closing, EMPTY_BODY)


def _has_undrawn(state: ChainState) -> bool:
    """Return whether the open round's sample lacks a trainer, so that another sample may do better."""
    sample = state.core.samples.get(state.core.height)
    return sample is not None and len(sample) < len(state.core.trainers)


def _are_all_absent(state: ChainState) -> bool:
    """Return whether the open round has active trainers, but waits for none of them."""
    return not state.round_view.active and bool(get_active_trainers(state))


def _judge(state: ChainState, update: PendingUpdate) -> tuple[Reason, Fault, int]:
    """Return the reason, the fault and the score of a decided update. Only its votes determine them (ROUND-10).

    The update is faulty if most votes name a fault. Otherwise its score is the median vote, which can reject the update
    only on a chain that scores each update alone.
    """
    faults = [int(vote.fault) for vote in update.votes.values() if vote.fault is not Fault.NONE]
    if 2 * len(faults) > len(update.votes):
        return Reason.FAULT, Fault(compute_lower_median(faults)), -SCORE_ONE

    params = state.params.scoring
    score = compute_lower_median([vote.score for vote in update.votes.values()])
    if params.mode == "alone" and score < -compute_tolerance(state.genesis, params, update.header):
        return Reason.LOW_SCORE, Fault.NONE, score
    return Reason.ACCEPTED, Fault.NONE, score


def _supersede(decisions: list[Decision]) -> list[Decision]:
    """Keep only the accepted update with the highest (base, k) of each trainer.

    Mark the trainer's other accepted updates as superseded (ROUND-11).
    """
    newest_ranks: dict[bytes, tuple[int, int]] = {}
    for decision in decisions:
        if decision.reason is Reason.ACCEPTED:
            rank = (decision.base_height, decision.k)
            newest_ranks[decision.trainer] = max(newest_ranks.get(decision.trainer, rank), rank)

    marked_decisions = list(decisions)
    for index, decision in enumerate(decisions):
        if decision.reason is Reason.ACCEPTED and (decision.base_height, decision.k) != newest_ranks[decision.trainer]:
            marked_decisions[index] = replace_fields(decision, reason=Reason.SUPERSEDED)
    return marked_decisions


def _decide_updates(state: ChainState) -> Body:
    """Judge all updates on which a quorum has voted, in log order (ROUND-9..ROUND-11).

    The weights are still 0, and the body has no evidence yet.
    """
    core = state.core
    decided_updates = [update for update in core.pending.values() if is_decided(state, update)]
    decided_updates.sort(key=lambda update: (update.position, update.place))

    decisions = []
    votes = []
    hashed_votes: dict[tuple[int, ...], tuple[CountedVotes, bytes]] = {}
    for update in decided_updates:
        # Updates that got the same verdicts in the same batches share their vote objects. Each such set of votes is
        # recognised by the objects' ids, and hashed only once.
        vote_ids = tuple(map(id, update.votes.values()))
        if vote_ids not in hashed_votes:
            counted_votes = CountedVotes(tuple(update.votes[key] for key in sorted(update.votes)))
            hashed_votes[vote_ids] = counted_votes, compute_digest(counted_votes)
        counted_votes, digest = hashed_votes[vote_ids]

        votes.append(counted_votes)
        decisions.append(_build_decision(state, update, digest))

    headers = tuple(update.header for update in decided_updates)
    return Body(tuple(_supersede(decisions)), headers, tuple(votes), evidence=())


def _build_decision(state: ChainState, update: PendingUpdate, votes_digest: bytes) -> Decision:
    """Return the decision on an update that a quorum has voted on. Its weight is 0 until the round is weighed."""
    header = update.header
    staleness = state.core.height - header.base_height
    reason, fault, score = _judge(state, update)

    return Decision(
        update=header.update_id,
        trainer=header.trainer,
        base_height=header.base_height,
        k=header.k,
        reason=reason,
        fault=fault,
        score=score,
        staleness=staleness,
        discount=compute_discount(state.params.sync, staleness),
        weight=0,
        votes=votes_digest,
    )


def _update_norm_bounds(state: ChainState, body: Body) -> dict[int, int]:
    """Return the norm bound for each base height, including the height of the block that this round makes (ROUND-7).

    The new bound is the median norm of the round's updates times ``norm_factor_ppm``. It falls by at most half per
    block, and never to 0, which would mean "no bound". The median includes updates that exceeded the old bound.
    Otherwise a few fast trainers with tiny updates could exclude all others permanently.

    The bound stays the same if updates are not scored alone, if the factor is 0, or if the round has no such norms.
    """
    core = state.core
    params = state.params

    bound = core.norm_bounds[core.height]
    factor_ppm = params.aggregation.norm_factor_ppm
    norms = [
        header.norm
        for decision, header in zip(body.decisions, body.headers, strict=True)
        if decision.reason is Reason.ACCEPTED or decision.fault is Fault.NORM_BOUND
    ]
    if norms and factor_ppm and params.scoring.mode == "alone":
        median = compute_lower_median(norms)
        bound = min(max(median * factor_ppm // PPM, bound // 2, 1), MAX_NORM)

    kept_bounds = {
        height: value
        for height, value in core.norm_bounds.items()
        if is_base_allowed(params.sync, height, core.height + 1)
    }
    return {**kept_bounds, core.height + 1: bound}


def _update_base_models(state: ChainState, trainers: Mapping[bytes, TrainerEntry]) -> dict[int, bytes]:
    """Return the models against which late updates can be scored after this round (ROUND-4)."""
    if state.params.scoring.mode != "alone":
        return {}

    oldest = find_oldest_open_base(state.params, trainers.values(), state.height + 1)
    models = state.core.base_models | {state.height: state.head.header.model}
    return {height: model for height, model in models.items() if height >= oldest}


def _update_known(state: ChainState, decisions: Sequence[Decision]) -> dict[bytes, KnownHeader]:
    """Return the known update headers whose base is still in the staleness window. Accepted ones get the height."""
    height = state.core.height + 1
    accepted = {decision.update for decision in decisions if decision.reason is Reason.ACCEPTED}
    return {
        key: replace_fields(known_header, accepted_height=height) if known_header.update in accepted else known_header
        for key, known_header in state.core.known.items()
        if is_base_allowed(state.params.sync, known_header.base_height, height)
    }


def _count_missed(state: ChainState, core: CoreState, decisions: Sequence[Decision]) -> dict[bytes, TrainerEntry]:
    """Return the trainers' entries with a new count of the rounds in a row that each has missed (SYNC-18).

    The count grows for a trainer that was drawn for this round and delivered nothing of use, up to ``liveness_rounds``.
    It returns to 0 for a trainer whose update came in time, unless the round decided the update without scoring it.
    """
    # The pending updates count, and not the decisions, because a round with too few updates closes without any.
    trainers_in_time = {update.header.trainer for update in core.pending.values() if is_decided(state, update)}
    scored_trainers = {decision.trainer for decision in decisions if decision.is_scored}
    unscored_trainers = {decision.trainer for decision in decisions} - scored_trainers
    present_trainers = trainers_in_time - unscored_trainers

    trainers = dict(core.trainers)
    drawn_trainers = core.samples.get(core.height, trainers)
    for key in present_trainers.union(drawn_trainers):
        entry = trainers[key]
        missed_rounds = 0 if key in present_trainers else min(entry.missed + 1, state.params.sync.liveness_rounds)
        if missed_rounds != entry.missed:
            trainers[key] = replace_fields(entry, missed=missed_rounds)
    return trainers


def _update_trainers(state: ChainState, core: CoreState, body: Body) -> dict[bytes, TrainerEntry]:
    """Return the trainers' entries after recording who missed the round, and whose update was scored or accepted."""
    height = core.height + 1
    trainers = _count_missed(state, core, body.decisions)
    is_assessed = bool(body.passes) or state.params.scoring.is_plugin

    for decision, header in zip(body.decisions, body.headers, strict=True):
        entry = trainers[decision.trainer]
        if decision.is_scored:
            scored_height = height if is_assessed else entry.last_scored_height
            entry = replace_fields(entry, last_scored_height=scored_height, last_norm=header.norm)
        if decision.reason is Reason.ACCEPTED:
            entry = replace_fields(
                entry,
                last_accepted_height=height,
                last_used_base=decision.base_height,
                num_examples=header.num_examples,
            )
        trainers[decision.trainer] = entry
    return trainers


def _open_next_round(state: ChainState, core: CoreState, body: Body) -> CoreState:
    """Return the core state of the next round (ROUND-12).

    Decided and stale updates are removed, and the counters of the round start at 0 again.
    """
    height = core.height + 1
    trainers = _update_trainers(state, core, body)

    def is_still_open(header: UpdateHeader) -> bool:
        is_newer_than_used = header.base_height > trainers[header.trainer].last_used_base  # ROUND-3
        return is_newer_than_used and is_base_allowed(state.params.sync, header.base_height, height)

    decided_ids = {decision.update for decision in body.decisions}
    pending = {
        update_id: update
        for update_id, update in core.pending.items()
        if update_id not in decided_ids and is_still_open(update.header)
    }

    return replace(
        core,
        height=height,
        trainers=trainers,
        pending=pending,
        known=_update_known(state, body.decisions),
        norm_bounds=_update_norm_bounds(state, body),
        base_models=_update_base_models(state, trainers),
        reports={},
        timeouts=(),
        grace_timeouts=(),
        step=0,
        had_enough_at_step=False,
        finished_at_step=0,
        joins=0,
        evidence=(),
        convicted=(),
        previous_model=state.head.header.model,
    )


def _hold_back_few(state: ChainState, body: Body) -> Body:
    """Return the body without a step if fewer than ``min_updates`` updates would make it (ROUND-19)."""
    contributing = sum(decision.is_aggregated and decision.clip > 0 for decision in body.decisions)
    if contributing >= state.params.sync.min_updates:
        return body
    return hold_back(body, Reason.TOO_FEW)


def _close(
    state: ChainState,
    closing: Closing,
    body: Body,
    evidence: Mapping[int, int] | None = None,
    backstop: Backstop = Backstop.NONE,
) -> ChainState:
    """Close the round: compute the next core state, and the header that commits to it (ROUND-12).

    Args:
        state: The state at the closing record.
        closing: Why the round closes.
        body: The round's decisions with their weights.
        evidence: What the scoring phase says about each update's trainer, by the position of the decision (JOINT-7).
        backstop: The step that the scoring phase allows (JOINT-9).
    """
    core = state.core
    body = _hold_back_few(state, body)
    judged_updates = Lazy(lambda: tuple(describe_judged(state.params, body).values()))

    trust = credit_round(state, body, evidence or {})
    next_core = _open_next_round(state, replace(core, trust=trust), body)
    if core.initial_loss is None:  # the first reported loss is the unit of later scores
        next_core = replace(next_core, initial_loss=combine_reports(state).loss)
    next_core = replace(next_core, scheme_state=_compute_scheme_state(state, body, judged_updates))

    next_configuration = None
    if core.scheduled is not None and (closing is Closing.RECONFIGURATION or is_due(state)):
        next_configuration = core.scheduled.plan.configuration
        next_core = carry_out(state, core.scheduled, next_core)

    # The plan comes first, because the next round's recipients, sample and cohort follow its members and params.
    configuration_in_force = next_configuration or state.configuration
    # If a round reached its deadline without any decision, the next one draws all trainers (SYNC-19).
    draws_all = closing is Closing.DEADLINE and not body.decisions
    seed = None if draws_all else compute_seed(next_core.height)
    next_core = update_recipients(state, next_core, configuration_in_force.validators)
    next_core = _draw_trainers(next_core, configuration_in_force, seed, judged_updates)
    next_core = draw_cohort(next_core, configuration_in_force, body)

    template = _build_template(state, next_core, body, closing, backstop, next_configuration)
    closed = ClosedRound(state.params, template, replace(body, evidence=core.evidence))
    return replace(state, core=next_core, closed=closed, scoring=None, recovery=Recovery())


def _compute_scheme_state(state: ChainState, body: Body, judged_updates: Lazy) -> bytes:
    """Return the state that a plug-in scheme keeps after it has seen the judged updates (SYNC-20)."""
    if state.params.sync.scheme in SCHEMES and not state.core.scheme_state:
        return b""

    view = build_round_view(state, body.headers)
    _, scheme_state = ask_scheme(state.params.sync, replace(view, known={**view.known, "updates": judged_updates}))
    return scheme_state


def _draw_trainers(
    core: CoreState, configuration: Configuration, seed: bytes | None, judged_updates: Lazy
) -> CoreState:
    """Return the core state of the next round with its sample of trainers (SYNC-17, SYNC-31)."""
    if configuration.params.sync.draws_samples and not can_sample(configuration.params, core.trust, core.trainers):
        seed = None

    selection = Selection(
        configuration.params.sync.selection,
        core.selection_state,
        round=core.height + 1,
        updates=judged_updates,
        trainers=Lazy(describe_trainers, core.trust, core.trainers),
    )
    samples = draw_next_sample(configuration.params, core.trainers, core.samples, core.height, seed, selection)
    return replace(core, samples=samples, selection_state=selection.state)


def _build_template(
    state: ChainState,
    next_core: CoreState,
    body: Body,
    closing: Closing,
    backstop: Backstop,
    next_configuration: Configuration | None,
) -> Header:
    """Return the round's header without the fields that are unknown until validators have aggregated (ROUND-13)."""
    core = state.core
    reported = combine_reports(state)
    return Header(
        chain=state.chain,
        height=core.height + 1,
        parent=state.head_digest,
        closing_position=core.position,
        log_digest=core.log_digest,
        num_decisions=len(body.decisions),
        decisions_root=NO_DIGEST,
        evidence_root=compute_evidence_root(core.evidence),
        state=compute_digest(next_core),
        model=NO_DIGEST,
        closing=closing,
        step=core.step,
        loss=reported.loss,
        metric=reported.metric,
        backstop=backstop,
        passes_root=compute_passes_root(body.passes),
        summary=compute_digest(StateTree(next_core).summary),
        unmasking=compute_unmasking_digest(body),
        validators=state.validators,
        configured_at=state.configured_at,
        next_configuration=next_configuration,
    )
