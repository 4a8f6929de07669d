"""The scoring phase of a round: validators assess the round's model until it can become a block (JOINT).

**Theory of operation.** When a round has its updates, they are fixed in a ``ScoringRound``. It then runs *passes*. In
each pass, every validator measures the model that the block would get and scores each update, and publishes this in one
``Assessment``. If validators object to the model, the next pass has a shorter step. If they object in the last pass
too, the block takes no step. ``joint_scoring.py`` turns the passes' scores into evidence for the trust policy, and
so into the weights of later rounds.

A pass waits for all validators, because the only one that knows a minority's data must be heard. If a quorum has
answered and its timers expire, the missing validators are *absent*. No pass waits for them until they write again.
"""

from __future__ import annotations

from dataclasses import replace

from flobc.errors import RemoteProtocolError
from flobc.protocol.blocks import Backstop, Body, Closing, CountedVote, CountedVotes, Reason, ScoringPass
from flobc.protocol.consensus.masked_steps import end_masked_round, is_masked_step_refused
from flobc.protocol.consensus.state import ChainState, ScoringRound, get_active_trainers
from flobc.protocol.consensus.update_weights import clip, select_established, set_decisions, weigh
from flobc.protocol.encoding import compute_digest, replace_fields
from flobc.protocol.joint_scoring import (
    MAX_EVIDENCE,
    MAX_PASSES,
    MOMENTUM_MARGINS,
    RecentLosses,
    compute_evidence,
    compute_progress,
    count_doubted,
    extend_losses,
    has_risen,
    is_finite,
    is_regression,
)
from flobc.protocol.messages import Assessment, Fault, Timeout
from flobc.protocol.parameter_fields import compute_lower_median
from flobc.protocol.trust_policies import is_distrusted

GRACE_DIVISOR = 10
"""After a quorum has assessed, a pass waits for the other validators for the round timeout divided by this number."""
UNMASKING_STEP = 2**32 - 2
"""The step that Timeouts name while a round waits for the seeds of its masked updates (MASK-11)."""


def start_scoring(state: ChainState, body: Body, closing: Closing) -> ScoringRound:
    """Return the first pass for a round with these decided updates, of which at least one is accepted (JOINT-1)."""
    entries = state.core.trust.entries
    decisions = [
        replace_fields(item, reason=Reason.LOW_TRUST)  # JOINT-2
        if item.reason is Reason.ACCEPTED and is_distrusted(state.params.trust, entries[item.trainer])
        else item
        for item in clip(state, body).decisions
    ]
    updates = weigh(state, set_decisions(body, decisions))
    return ScoringRound(state.core.height + 1, state.params, closing, updates, *plan_pass(state, updates))


def plan_pass(state: ChainState, body: Body) -> tuple[Body, ScoringPass]:
    """Return the weighed body with the step that the backoff allows, and the pass that assesses it (JOINT-9)."""
    backoff = 0 if state.params.scoring.is_plugin else state.core.backoff
    weights = tuple(item.weight for item in body.decisions)
    if backoff > 1:
        # A half, an eighth, a 32nd. At a high learning rate, a quarter is often refused too, and passes are few.
        halvings = 2 * backoff - 3
        shortened = [
            replace_fields(item, clip=item.clip >> halvings) if item.is_aggregated else item for item in body.decisions
        ]
        return set_decisions(body, shortened), ScoringPass(Backstop.SHORT_STEP, weights, {})
    is_plain = backoff == 1 and state.params.optimizer.name != "none"
    return body, ScoringPass(Backstop.PLAIN_STEP if is_plain else Backstop.NONE, weights, {})


def apply_assessment(state: ChainState, assessment: Assessment) -> ChainState:
    """Count a validator's measurement for the current pass (JOINT-4).

    **Raises** RemoteProtocolError if it belongs to another pass, if it is not what the pass asks for, or if the
    validator is muted or has already assessed this pass.
    """
    scoring = state.scoring
    key = assessment.validator
    measured = assessment.measurement
    if scoring is not None and scoring.masked is not None:
        raise RemoteProtocolError("MASK-11", "an assessment of an open sum", "one before the seeds are known")
    if scoring is None or (assessment.height, assessment.number) != (scoring.height, scoring.number):
        running = "none" if scoring is None else f"height {scoring.height}, pass {scoring.number}"
        actual = f"height {assessment.height}, pass {assessment.number}"
        raise RemoteProtocolError("JOINT-5", f"the current pass ({running})", actual)
    if key in scoring.current.measurements or key in state.core.muted:
        raise RemoteProtocolError("JOINT-4", "one assessment per pass, from an unconvicted validator", "another")
    count = len(scoring.body.scored)
    counts = (len(measured.scores), len(measured.novelties))
    if counts != (count, count):
        raise RemoteProtocolError("JOINT-4", f"{count} scores and as many novelties", str(counts))
    limit = state.params.scoring.max_score
    if max(map(abs, measured.scores + measured.novelties), default=0) > limit:
        raise RemoteProtocolError("JOINT-4", f"scores and novelties within +-{limit}", "a larger one")
    if not all(map(is_finite, (measured.parent, measured.model, measured.constant))):
        raise RemoteProtocolError("JOINT-4", "finite losses", "one that is not finite")
    measurements = dict(sorted({**scoring.current.measurements, key: measured}.items()))
    return replace(state, scoring=replace(scoring, current=replace(scoring.current, measurements=measurements)))


def get_timer_step(state: ChainState, scoring: ScoringRound) -> int | None:
    """Return the step that Timeouts for the current pass name, or None if no timer runs yet (JOINT-5)."""
    if scoring.masked is not None:
        return UNMASKING_STEP
    return state.core.step + 1 + scoring.number if len(scoring.current.measurements) >= state.quorum else None


def apply_scoring_timeout(state: ChainState, scoring: ScoringRound, timeout: Timeout) -> ChainState:
    """Count a validator that no longer waits for the missing assessments (JOINT-5).

    **Raises** RemoteProtocolError unless this is the validator's first timeout for a pass that a quorum has assessed.
    """
    if (timeout.height, timeout.step) != (scoring.height, get_timer_step(state, scoring)):
        actual = f"height {timeout.height}, step {timeout.step}"
        raise RemoteProtocolError("JOINT-5", "the step of a pass that a quorum has assessed", actual)
    if timeout.validator in scoring.timeouts or timeout.validator in state.core.muted:
        raise RemoteProtocolError("JOINT-5", "one timeout per pass, from an unconvicted validator", "another")
    return replace(state, scoring=replace(scoring, timeouts=(*scoring.timeouts, timeout.validator)))


def end_pass_if_due(state: ChainState, scoring: ScoringRound) -> tuple[ChainState, bool]:
    """Return the state after the current pass if that is over, and whether the round can close (JOINT-5).

    If it can, the body in the state's ``scoring`` is final.
    """
    core = state.core
    assessed = scoring.current.measurements
    missing = tuple(key for key in state.validators if key not in assessed and key not in core.muted)
    is_awaited = len(scoring.timeouts) < state.quorum and any(key not in core.absent for key in missing)
    if len(assessed) < state.quorum or is_awaited:
        return state, False
    state = replace(state, core=replace(core, absent=missing))
    if not state.params.scoring.is_plugin:
        return _end_pass(state, scoring)
    # JOINT-11. The model follows from the scores, so no validator has measured it, and the block states no pass.
    body = _record_scores(state, replace(scoring.body, passes=(scoring.current,)))
    return replace(state, scoring=replace(scoring, body=replace(body, passes=()))), True


def _end_pass(state: ChainState, scoring: ScoringRound) -> tuple[ChainState, bool]:
    """Return the state with the next pass or with the final body, and whether it is the final body (JOINT-9)."""
    done = scoring.current
    passes = (*scoring.body.passes, done)
    recent = extend_losses(state.core.recent_losses, done.measurements)
    is_refused = _is_refused(state, done, recent)
    if state.core.cohort is not None:
        is_refused = is_masked_step_refused(state, done, recent, is_regression=is_refused)
    if is_refused and state.core.backoff < MAX_PASSES:
        shortest = 1 if state.params.optimizer.name != "none" else 2  # without an optimiser, 1 is the usual step
        state = _set_backoff(state, max(state.core.backoff + 1, shortest))
        if len(passes) < MAX_PASSES:
            planned, following = plan_pass(state, replace(scoring.updates, passes=passes))
            return replace(state, scoring=replace(scoring, body=planned, current=following, timeouts=())), False
    body = _record_scores(state, replace(scoring.body, passes=passes))
    if is_refused:
        unused = [
            replace_fields(item, reason=Reason.BACKSTOP, weight=0) if item.is_aggregated else item
            for item in body.decisions
        ]
        body = set_decisions(body, unused)
        done = replace(done, backstop=Backstop.NO_STEP)
    elif not has_risen(state.params.scoring, done.measurements, count_doubted(len(state.validators))):
        state = _set_backoff(state, max(state.core.backoff - 1, 0))
    final = replace(scoring, body=body, current=done)
    core = end_masked_round(state.core, done) if state.core.cohort is not None else state.core
    return replace(state, core=replace(core, recent_losses=recent), scoring=final), True


def _is_refused(state: ChainState, done: ScoringPass, recent: RecentLosses) -> bool:
    """Return whether validators object to the model of a pass that has ended (JOINT-8)."""
    params = state.params.scoring
    # After a round of great progress, the limit is far above the parent's loss, and momentum overshoots most.
    has_momentum = done.backstop is Backstop.NONE and state.head.header.optimizer.steps > 0
    if has_momentum and has_risen(params, done.measurements, count_doubted(len(state.validators)), MOMENTUM_MARGINS):
        return True
    has_statistics = state.genesis.model.has_statistics
    return is_regression(
        params, recent, done.measurements, count_doubted(len(state.validators)), has_statistics=has_statistics
    )


def _set_backoff(state: ChainState, backoff: int) -> ChainState:
    return replace(state, core=replace(state.core, backoff=backoff))


def find_evidence(state: ChainState, scoring: ScoringRound) -> dict[int, int]:
    """Return the sum of the evidence in a finished round's passes, by the position of the decision (JOINT-7)."""
    updates = scoring.updates
    if not (indices := updates.scored):
        return {}
    if state.params.scoring.is_plugin:
        return {index: max(-MAX_EVIDENCE, min(scoring.body.decisions[index].score, MAX_EVIDENCE)) for index in indices}
    decisions = [updates.decisions[index] for index in indices]
    norms = [updates.headers[index].norm for index in indices]
    lengths = [norm * item.discount * item.clip for norm, item in zip(norms, decisions, strict=True)]
    trainers = {item.trainer for item in decisions}
    established = select_established(state, trainers)
    # A refused step shows best who overshoots, and the short step after it hides them.
    by_pass = [
        compute_evidence(
            [own.scores for own in done.measurements.values()],
            lengths=lengths,
            weights=[item.weight for item in decisions],
            trust=[state.core.trust.entries[item.trainer].trust for item in decisions],
            is_established=[item.trainer in established for item in decisions],
            active=len(select_established(state, trainers.union(get_active_trainers(state)))),
            doubted=count_doubted(len(state.validators)),
            progress=[compute_progress(own) for own in done.measurements.values()],
            lone_validator=state.params.scoring.lone_validator_ppm,
        )
        for done in scoring.body.passes
    ]
    return {index: sum(evidence) for index, *evidence in zip(indices, *by_pass, strict=True)}


def _record_scores(state: ChainState, body: Body) -> Body:
    """Return the body with the scores of its last pass in the decisions and votes (JOINT-10)."""
    measurements = body.passes[-1].measurements
    decisions = list(body.decisions)
    votes = list(body.votes)
    rank = len(measurements) // 2 if state.params.scoring.is_plugin else count_doubted(len(state.validators))
    for place, index in enumerate(body.scored):
        arrivals = {vote.validator: vote.elapsed_ms for vote in body.votes[index].votes}
        usual_ms = compute_lower_median(list(arrivals.values()))
        scores = {key: measured.scores[place] for key, measured in measurements.items()}
        votes[index] = CountedVotes(
            tuple(CountedVote(key, score, Fault.NONE, arrivals.get(key, usual_ms)) for key, score in scores.items())
        )
        score = sorted(scores.values(), reverse=True)[rank]
        decisions[index] = replace_fields(decisions[index], score=score, votes=compute_digest(votes[index]))
    return replace(body, decisions=tuple(decisions), votes=tuple(votes))
