"""The scoring phase of a round: validators assess the round's model until it can become a block (JOINT).

Theory of operation: when a round has its updates, they are fixed in a ``ScoringRound``. It then runs *passes*. In
each pass, every validator measures the model that the block would get and scores each update, and publishes this in one
``Assessment``. The scores of the first pass are the evidence for the trust policy (``joint_scoring.py``). If they halve
a weight, the next pass has the new weights. If validators object to the model, the next pass has a shorter step. If
they object in the last pass too, the block takes no step.

A pass waits for all validators, or the fastest ones would decide. If a quorum has answered and its timers expire, the
missing validators are *absent*. No pass waits for them until they write again.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from flobc.errors import RemoteProtocolError
from flobc.protocol.blocks import Backstop, Body, Closing, CountedVote, CountedVotes, Decision, Reason, ScoringPass
from flobc.protocol.consensus.masked_steps import end_masked_round, is_masked_step_refused
from flobc.protocol.consensus.state import ChainState, ScoringRound
from flobc.protocol.consensus.trust_credit import credit_round, get_plugin_evidence, judge_updates
from flobc.protocol.consensus.update_weights import clip, hold_back, set_decisions, weigh
from flobc.protocol.consensus.voting import add_report
from flobc.protocol.encoding import U8, Digest, compute_digest, replace_fields
from flobc.protocol.joint_scoring import (
    MAX_PASSES,
    RecentLosses,
    count_doubted,
    extend_losses,
    has_overshot,
    has_risen,
    is_finite,
    is_regression,
)
from flobc.protocol.masking import Unmasking
from flobc.protocol.messages import Assessment, Fault, Measurement, ScoringTimeout
from flobc.protocol.parameter_fields import compute_lower_median
from flobc.protocol.trust_policies import get_policy

GRACE_DIVISOR = 10
"""After a quorum has assessed, a pass waits for the other validators for the round timeout divided by this number."""


@dataclass(frozen=True)
class PassSubject:
    """All that validators measure in one pass. Their assessments name its digest (JOINT-4).

    Attributes:
        parent: The digest of the newest certified header, which fixes the parent's model and the params.
        number: The number of the pass, from 0.
        backstop: The kind of step.
        decisions: The updates in their order, each with its weight and its clip.
        unmasking: What opened their sum, if they are masked.
    """

    parent: Digest
    number: U8
    backstop: Backstop
    decisions: tuple[Decision, ...]
    unmasking: Unmasking | None


def compute_subject(state: ChainState, body: Body, scoring_pass: ScoringPass) -> bytes:
    """Return the digest by which records name the pass that assesses this body (JOINT-4)."""
    subject = PassSubject(state.head_digest, len(body.passes), scoring_pass.backstop, body.decisions, body.unmasking)
    return compute_digest(subject)


def start_scoring(state: ChainState, body: Body, closing: Closing) -> ScoringRound:
    """Return the first pass for a round with these decided updates, of which at least one is accepted (JOINT-1)."""
    return build_scoring_round(state, _weigh_trusted(state, clip(state, body)), closing)


def build_scoring_round(state: ChainState, weighed_body: Body, closing: Closing) -> ScoringRound:
    """Return a round in its first pass. ``weighed_body`` has the weights of a full step."""
    planned_body, first_pass = plan_pass(state, weighed_body)
    return ScoringRound(
        height=state.core.height + 1,
        params=state.params,
        closing=closing,
        updates=weighed_body,
        body=planned_body,
        current=first_pass,
        subject=compute_subject(state, planned_body, first_pass),
    )


def _weigh_trusted(state: ChainState, body: Body) -> Body:
    """Return the body with weights. An update without trust gets none, but is still scored (JOINT-2)."""
    if not get_policy(state.params.trust).limits_weight:
        return weigh(state, body)

    decisions = list(body.decisions)
    for index, decision in enumerate(decisions):
        if decision.reason is Reason.ACCEPTED and state.core.trust.entries[decision.trainer].trust <= 0:
            decisions[index] = replace_fields(decision, reason=Reason.LOW_TRUST)
    return weigh(state, set_decisions(body, decisions))


def plan_pass(state: ChainState, body: Body) -> tuple[Body, ScoringPass]:
    """Return the body with the step that validators assess next, and an empty pass for their measurements (JOINT-9).

    ``body`` has the weights of a full step. The state's *backoff* grows with each refused step: at 0 the step is the
    usual one, at 1 it goes without the server optimiser, and from 2 on the updates are shortened too.
    """
    backoff = 0 if state.params.scoring.is_plugin else state.core.backoff
    weights = tuple(decision.weight for decision in body.decisions)

    if backoff > 1:
        # The step shrinks to a half, then an eighth, then a 32nd. A quarter is skipped, because at a high learning rate
        # it is often refused too, and a round has only a few passes.
        halvings = 2 * backoff - 3
        shortened_decisions = [
            replace_fields(decision, clip=decision.clip >> halvings) if decision.is_aggregated else decision
            for decision in body.decisions
        ]
        return set_decisions(body, shortened_decisions), ScoringPass(Backstop.SHORT_STEP, weights, measurements={})

    is_plain = backoff == 1 and state.params.optimizer.name != "none"
    backstop = Backstop.PLAIN_STEP if is_plain else Backstop.NONE
    return body, ScoringPass(backstop, weights, measurements={})


def apply_assessment(state: ChainState, assessment: Assessment) -> ChainState:
    """Count a validator's measurement for the current pass (JOINT-4).

    Raises:
        RemoteProtocolError: It belongs to another pass or is not what the pass asks for, or the validator is muted or
            has already assessed this pass.
    """
    if state.scoring is not None and state.scoring.masked is not None:
        raise RemoteProtocolError(
            "MASK-11", expected="an assessment of an open sum", actual="one before the seeds are known"
        )
    scoring = _get_named_scoring(state, assessment)

    current_pass = scoring.current
    if assessment.validator in current_pass.measurements or assessment.validator in state.core.muted:
        raise RemoteProtocolError(
            "JOINT-4", expected="one assessment per pass, from an unconvicted validator", actual="another"
        )
    _validate_measurement(assessment.measurement, len(scoring.body.scored), state.params.scoring.max_score)

    measurements = {**current_pass.measurements, assessment.validator: assessment.measurement}
    current_pass = replace(current_pass, measurements=dict(sorted(measurements.items())))
    core = add_report(state.core, assessment.validator, assessment.report)
    return replace(state, core=core, scoring=replace(scoring, current=current_pass))


def _get_named_scoring(state: ChainState, record: Assessment | ScoringTimeout) -> ScoringRound:
    """Return the round that is being scored, after checking that the record names its current subject (JOINT-5)."""
    scoring = state.scoring
    if scoring is None or (record.height, record.subject) != (scoring.height, scoring.subject):
        running_pass = "none" if scoring is None else f"{scoring.subject.hex()[:12]} at height {scoring.height}"
        actual = f"{record.subject.hex()[:12]} at height {record.height}"
        raise RemoteProtocolError("JOINT-5", expected=f"the current pass ({running_pass})", actual=actual)
    return scoring


def _validate_measurement(measurement: Measurement, num_scored: int, max_score: int) -> None:
    """Check that a measurement has finite losses, a score for each update, and a novelty for each or for none."""
    counts = (len(measurement.scores), len(measurement.novelties))
    if counts not in ((num_scored, num_scored), (num_scored, 0)):
        raise RemoteProtocolError(
            "JOINT-4", expected=f"{num_scored} scores, and as many novelties or none", actual=str(counts)
        )

    largest_magnitude = max(map(abs, measurement.scores + measurement.novelties), default=0)
    if largest_magnitude > max_score:
        raise RemoteProtocolError(
            "JOINT-4", expected=f"scores and novelties within +-{max_score}", actual="a larger one"
        )

    if len(measurement.filled_losses) not in (0, 2):
        actual = str(len(measurement.filled_losses))
        raise RemoteProtocolError("JOINT-4", expected="two losses with common examples, or none", actual=actual)

    losses = (measurement.parent, measurement.model, measurement.constant, *measurement.filled_losses)
    if not all(map(is_finite, losses)):
        raise RemoteProtocolError("JOINT-4", expected="finite losses", actual="one that is not finite")


def is_timer_running(state: ChainState, scoring: ScoringRound) -> bool:
    """Return whether the phase waits for seeds, or for the last assessments after a quorum's (JOINT-5, MASK-11)."""
    return scoring.masked is not None or len(scoring.current.measurements) >= state.quorum


def apply_scoring_timeout(state: ChainState, timeout: ScoringTimeout) -> ChainState:
    """Count a validator that no longer waits for the missing assessments or seeds (JOINT-5, MASK-11).

    Raises:
        RemoteProtocolError: The timeout is not for the current pass, no quorum has assessed this pass, or the validator
            is muted or has been counted before.
    """
    scoring = _get_named_scoring(state, timeout)
    if not is_timer_running(state, scoring):
        actual = f"{len(scoring.current.measurements)} assessments"
        raise RemoteProtocolError("JOINT-5", expected="a pass that a quorum has assessed", actual=actual)
    if timeout.validator in scoring.timeouts or timeout.validator in state.core.muted:
        raise RemoteProtocolError(
            "JOINT-5", expected="one timeout per pass, from an unconvicted validator", actual="another"
        )

    return replace(state, scoring=replace(scoring, timeouts=(*scoring.timeouts, timeout.validator)))


def end_pass_if_due(state: ChainState, scoring: ScoringRound) -> tuple[ChainState, bool]:
    """End the current scoring pass if it waits for no more assessments (JOINT-5).

    A pass needs a quorum of assessments. It also waits for the other validators that are not marked as absent, until a
    quorum has timed out.

    Returns:
        The new state, and whether the round can close. If it can, the body in the state's ``scoring`` is final.
    """
    core = state.core
    measurements = scoring.current.measurements
    missing_validators = tuple(key for key in state.validators if key not in measurements and key not in core.muted)
    is_waiting = len(scoring.timeouts) < state.quorum and any(key not in core.absent for key in missing_validators)
    if len(measurements) < state.quorum or is_waiting:
        return state, False

    state = replace(state, core=replace(core, absent=missing_validators))
    if not state.params.scoring.is_plugin:
        return _end_pass(state, scoring)

    # With a plug-in score, the model follows from the scores, so no validator has measured it. The block therefore
    # keeps the scores, but lists no pass (JOINT-11).
    body = _record_scores(state, replace(scoring.body, passes=(scoring.current,)))
    final_scoring = replace(scoring, body=replace(body, passes=()), evidence=get_plugin_evidence(body))
    return replace(state, scoring=final_scoring), True


def _end_pass(state: ChainState, scoring: ScoringRound) -> tuple[ChainState, bool]:
    """Judge the model of a finished pass, and either start another pass or fix the round's body (JOINT-9).

    The first pass may lower weights so far that its model is not judged at all (JOINT-2).

    A refused model raises the backoff, which makes the next step more cautious. If no pass is left, the block takes no
    step. An accepted model lowers the backoff again, unless the validators' losses have risen.

    Returns:
        The new state, and whether its body is final.
    """
    finished_pass = scoring.current
    passes = (*scoring.body.passes, finished_pass)
    is_masked = state.core.cohort is not None

    if scoring.number == 0 and not is_masked:
        state, evidence = judge_updates(state, scoring.updates, finished_pass)
        scoring = replace(scoring, evidence=evidence)
        reweighed_updates = _weigh_again(state, scoring.updates, evidence)
        if reweighed_updates is not None:
            return _start_next_pass(state, replace(scoring, updates=reweighed_updates), passes), False

    judged_pass = _prefer_filled_losses(finished_pass)
    recent_losses = extend_losses(state.core.recent_losses, judged_pass.measurements)
    is_refused = _is_refused(state, judged_pass, recent_losses)
    if is_masked:
        is_refused = is_masked_step_refused(state, judged_pass, recent_losses, is_regression=is_refused)

    # The backoff grows even after the last pass, because the next round starts from it.
    if is_refused and state.core.backoff < MAX_PASSES:
        first_backoff = 1 if state.params.optimizer.name != "none" else 2  # without an optimiser, 1 is the usual step
        state = _set_backoff(state, max(state.core.backoff + 1, first_backoff))
        if len(passes) < MAX_PASSES:
            return _start_next_pass(state, scoring, passes), False

    body = _record_scores(state, replace(scoring.body, passes=passes))
    if is_refused:
        body = hold_back(body, Reason.BACKSTOP)
        finished_pass = replace(finished_pass, backstop=Backstop.NO_STEP)
    elif not has_risen(state.params.scoring, judged_pass.measurements, count_doubted(len(state.validators))):
        state = _set_backoff(state, max(state.core.backoff - 1, 0))

    core = end_masked_round(state.core, judged_pass, is_refused=is_refused) if is_masked else state.core
    final_scoring = replace(scoring, body=body, current=finished_pass)
    return replace(state, core=replace(core, recent_losses=recent_losses), scoring=final_scoring), True


def _start_next_pass(state: ChainState, scoring: ScoringRound, passes: tuple[ScoringPass, ...]) -> ChainState:
    planned_body, next_pass = plan_pass(state, replace(scoring.updates, passes=passes))
    subject = compute_subject(state, planned_body, next_pass)
    return replace(state, scoring=replace(scoring, body=planned_body, current=next_pass, subject=subject, timeouts=()))


def _weigh_again(state: ChainState, updates: Body, evidence: Mapping[int, int]) -> Body | None:
    """Return the updates with the weights that the first pass's evidence leaves them (JOINT-2).

    Return None unless some weight falls by more than half, because a smaller change is not worth another pass.
    """
    if not get_policy(state.params.trust).limits_weight:
        return None

    # Trust only falls within a round. A trainer that gains some would get a weight that no validator has tried.
    trust = state.core.trust
    credited_entries = credit_round(state, updates, evidence).entries
    entries = dict(trust.entries)
    for key in {decision.trainer for decision in updates.decisions}:
        entries[key] = replace(entries[key], trust=min(entries[key].trust, credited_entries[key].trust))

    lowered_core = replace(state.core, trust=replace(trust, entries=entries))
    reweighed_updates = _weigh_trusted(replace(state, core=lowered_core), updates)

    pairs = zip(updates.decisions, reweighed_updates.decisions, strict=True)
    is_any_halved = any(2 * new.weight < old.weight for old, new in pairs)
    return reweighed_updates if is_any_halved else None


def _prefer_filled_losses(finished_pass: ScoringPass) -> ScoringPass:
    """Return the pass in which each validator's filled losses, if it has any, replace its plain losses (JOINT-8).

    Filled losses are measured with the common examples, on all classes. By its own data alone, a validator with few
    classes would approve a step that harms all other classes, and one liar could supply the second approval.
    """
    measurements = dict(finished_pass.measurements)
    for validator, measurement in finished_pass.measurements.items():
        if measurement.filled_losses:
            parent_loss, model_loss = measurement.filled_losses
            measurements[validator] = replace(measurement, parent=parent_loss, model=model_loss)
    return replace(finished_pass, measurements=measurements)


def _is_refused(state: ChainState, finished_pass: ScoringPass, recent_losses: RecentLosses) -> bool:
    """Return whether validators object to the model of a pass that has ended (JOINT-8)."""
    params = state.params.scoring
    num_doubted = count_doubted(len(state.validators))

    has_momentum = finished_pass.backstop is Backstop.NONE and state.head.header.optimizer.steps > 0
    if has_momentum and has_overshot(params, recent_losses, finished_pass.measurements, num_doubted):
        return True

    return is_regression(
        params,
        recent_losses,
        finished_pass.measurements,
        num_doubted,
        has_statistics=state.genesis.model.has_statistics,
    )


def _set_backoff(state: ChainState, backoff: int) -> ChainState:
    return replace(state, core=replace(state.core, backoff=backoff))


def _record_scores(state: ChainState, body: Body) -> Body:
    """Return the body with the scores of its last pass in the decisions and votes (JOINT-10)."""
    measurements = body.passes[-1].measurements
    decisions = list(body.decisions)
    votes = list(body.votes)
    # An update gets the score at this rank, counted from the highest. For a plug-in score, that is the lower median.
    # For joint scoring, it is the highest score after skipping as many validators as may lie.
    rank = len(measurements) // 2 if state.params.scoring.is_plugin else count_doubted(len(state.validators))

    for place, index in enumerate(body.scored):
        scores = {key: measurement.scores[place] for key, measurement in measurements.items()}
        votes[index] = _build_scored_votes(scores, body.votes[index])
        score = sorted(scores.values(), reverse=True)[rank]
        decisions[index] = replace_fields(decisions[index], score=score, votes=compute_digest(votes[index]))

    return replace(body, decisions=tuple(decisions), votes=tuple(votes))


def _build_scored_votes(scores: dict[bytes, int], earlier_votes: CountedVotes) -> CountedVotes:
    """Return a vote for each validator's score. It has the time of the validator's earlier vote, or else the median."""
    arrivals_ms = {vote.validator: vote.elapsed_ms for vote in earlier_votes.votes}
    usual_ms = compute_lower_median(list(arrivals_ms.values()))
    votes = [CountedVote(key, score, Fault.NONE, arrivals_ms.get(key, usual_ms)) for key, score in scores.items()]
    return CountedVotes(tuple(votes))
