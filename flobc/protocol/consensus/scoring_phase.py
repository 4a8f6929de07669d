"""The scoring phase of a round: validators assess the round's model until it can become a block (JOINT).

**Theory of operation.** When a round has its updates, they are fixed in a ``ScoringRound``. It then runs *passes*. In
each pass, every validator evaluates some models on its shard and publishes the losses in one ``Assessment``. When a
pass ends, ``joint_scoring.py`` judges the losses, and one of three things follows:

- Harmful updates are rejected, and the next pass assesses the rest. An attacker can hide behind a worse one, so the
  second pass scores each update again. A third pass only checks the result. If the mean has become worse through a
  rejection, the rejection is undone.
- The model is clearly worse than the chain's best. The next pass tries a shorter step, and finally there is none.
  If only the server optimiser makes the model clearly worse, the next pass tries the step without it.
- Otherwise the round closes. With honest trainers, this is nearly always so after the first pass.

A pass waits for all validators, because the only one that knows a minority's data must be heard. If a quorum has
answered and its timers expire, the missing validators are *absent*. No pass waits for them until they write again.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from flobc.errors import RemoteProtocolError
from flobc.protocol.blocks import Backstop, Body, Closing, CountedVote, CountedVotes, Reason, ScoringPass
from flobc.protocol.consensus.state import ChainState, ScoringRound, get_active_trainers
from flobc.protocol.consensus.update_weights import clip, select_established, set_decisions, weigh
from flobc.protocol.encoding import compute_digest
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.joint_scoring import (
    MARK_EVIDENCE,
    MILD_EVIDENCE,
    Judgement,
    LossHistory,
    combine_marks,
    compute_scores,
    extend_history,
    has_backfired,
    has_overshot,
    is_finite,
    is_regression,
    judge_updates,
    list_probed,
    list_solo,
    read_loss,
)
from flobc.protocol.messages import Assessment, Fault, Mark, Timeout
from flobc.protocol.parameter_fields import compute_lower_median
from flobc.protocol.trust import WEIGHT_ONE
from flobc.protocol.trust_policies import is_distrusted

SCORING_PASSES = 2
"""So many passes of a round can score its updates. This limits a validator's evaluations to about twice the updates."""
MAX_PASSES = SCORING_PASSES + 3
"""After the passes that score, one checks the usual step, and one each the two shorter steps."""
GRACE_DIVISOR = 10
"""After a quorum has assessed, a pass waits for the other validators for one of so many parts of a round timeout."""
_SMALLEST_PROBE_DIVISOR = 16
"""An update is probed with at least one of so many parts of an equal weight. Less would drown in rounding errors."""
_SHORT_STEP_DIVISOR = 4
"""A round has only one short step to try before it takes none, so this step is much shorter than the usual one."""
_OUTSIDE_PROBE_DIVISOR = 2
"""An update without weight is probed with one of so many parts of an equal weight, about what it could regain."""
_WAITING_HARM_DIVISOR = 2
"""An update with less than one of so many parts of the greatest harm may only look harmful beside the worst one."""


def start_scoring(state: ChainState, body: Body, closing: Closing) -> ScoringRound:
    """Return the first pass for a round with these decided updates, of which at least one is accepted (JOINT-1)."""
    entries = [state.core.trust.entries[item.trainer] for item in body.decisions]
    distrusted = sorted(
        (entries[index].trust, index)
        for index, item in enumerate(body.decisions)
        if item.reason is Reason.ACCEPTED and is_distrusted(state.params.trust, entries[index])
    )
    outside = _limit_exclusions(state, body, [index for _, index in distrusted])
    decisions = [
        replace(item, reason=Reason.LOW_TRUST) if index in outside else item
        for index, item in enumerate(body.decisions)
    ]
    body = clip(state, weigh(state, set_decisions(body, decisions)))
    return ScoringRound(state.core.height + 1, state.params, closing, body, _plan_pass(body, Backstop.NONE), {})


def _limit_exclusions(state: ChainState, body: Body, indices: Sequence[int]) -> set[int]:
    """Return those of ``indices``, from the first on, whose updates may be left out (JOINT-9).

    Fewer than half of the established trainers are left out, because the measure is wrong if more look harmful.
    """
    scored = {item.trainer for item in body.decisions if item.is_scored}
    established = select_established(state, scored.union(get_active_trainers(state)))
    excluded = sum(item.trainer in established and item.is_scored and item.is_rejected for item in body.decisions)
    limited = [index for index in indices if body.decisions[index].trainer in established]
    return set(indices).difference(limited[max(0, (len(established) - 1) // 2 - excluded) :])


def _plan_pass(body: Body, backstop: Backstop) -> ScoringPass:
    """Return the next pass for this body, without losses (JOINT-3)."""
    weights = tuple(item.weight for item in body.decisions)
    if backstop is not Backstop.NONE or len(body.passes) >= SCORING_PASSES:
        return ScoringPass(backstop, weights, (), {})
    count = sum(item.is_scored for item in body.decisions)
    smallest = max(1, WEIGHT_ONE // (_SMALLEST_PROBE_DIVISOR * count))
    outside = max(1, WEIGHT_ONE // (_OUTSIDE_PROBE_DIVISOR * count))

    def probe(reason: Reason, weight: int) -> int:
        if weight:
            return -max(weight, smallest)
        return outside if reason in (Reason.ACCEPTED, Reason.LOW_TRUST) else 0

    return ScoringPass(backstop, weights, tuple(probe(item.reason, item.weight) for item in body.decisions), {})


def get_solo(state: ChainState, scoring: ScoringRound, validator: bytes) -> list[int]:
    """Return the positions of the decisions whose updates this validator evaluates alone in the current pass."""
    if scoring.number:
        return []
    validators = state.validators
    turn = scoring.height + validators.index(validator)
    return list_solo(scoring.body.decisions, scoring.current.probes, turn, len(validators))


def apply_assessment(state: ChainState, assessment: Assessment) -> ChainState:
    """Count a validator's losses for the current pass (JOINT-4).

    **Raises** RemoteProtocolError if they belong to another pass, if they are not the losses that the pass asks for, or
    if the validator is muted or has already assessed this pass.
    """
    scoring = state.scoring
    key = assessment.validator
    losses = assessment.losses
    if scoring is None or (assessment.height, assessment.number) != (scoring.height, scoring.number):
        running = "none" if scoring is None else f"height {scoring.height}, pass {scoring.number}"
        actual = f"height {assessment.height}, pass {assessment.number}"
        raise RemoteProtocolError("JOINT-5", f"the current pass ({running})", actual)
    if key in scoring.current.losses or key in state.core.muted:
        raise RemoteProtocolError("JOINT-4", "one assessment per pass, from an unconvicted validator", "another")
    probed = len(list_probed(scoring.current.probes))
    expected = (probed, len(get_solo(state, scoring, key)), 0 if scoring.number else probed)
    counts = (len(losses.probed), len(losses.solo), len(losses.marks))
    if counts != expected:
        raise RemoteProtocolError("JOINT-4", f"{expected} probed losses, solo losses and marks", str(counts))
    if not all(map(is_finite, (losses.parent, losses.mean, losses.model, *losses.probed, *losses.solo))):
        raise RemoteProtocolError("JOINT-4", "finite losses", "one that is not finite")
    current = replace(scoring.current, losses=dict(sorted({**scoring.current.losses, key: losses}.items())))
    return replace(state, scoring=replace(scoring, current=current))


def get_timer_step(state: ChainState, scoring: ScoringRound) -> int | None:
    """Return the step that Timeouts for the current pass name, or None if no timer runs yet (JOINT-5)."""
    return state.core.step + 1 + scoring.number if len(scoring.current.losses) >= state.quorum else None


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
    assessed = scoring.current.losses
    missing = tuple(key for key in state.validators if key not in assessed and key not in core.muted)
    is_awaited = len(scoring.timeouts) < state.quorum and any(key not in core.absent for key in missing)
    if len(assessed) < state.quorum or is_awaited:
        return state, False
    history = extend_history(core.loss_history, assessed.values(), state.faulty)
    scoring, is_final = _end_pass(state, scoring, history)
    return replace(state, core=replace(core, absent=missing, loss_history=history), scoring=scoring), is_final


def _end_pass(state: ChainState, scoring: ScoringRound, history: LossHistory) -> tuple[ScoringRound, bool]:
    done = scoring.current
    params = state.params
    body = replace(scoring.body, passes=(*scoring.body.passes, done))
    evidence = scoring.evidence

    def follow(body: Body, backstop: Backstop) -> ScoringRound:
        return ScoringRound(scoring.height, params, scoring.closing, body, _plan_pass(body, backstop), evidence)

    if scoring.unfiltered is not None and has_backfired(body.passes[-2], done, state.faulty):
        done = body.passes[-2]
        body = replace(scoring.unfiltered, passes=body.passes)
        # This includes harmful updates that waited for this pass. They must not fare worse than the restored ones.
        used = [index for index, item in enumerate(body.decisions) if item.is_aggregated]
        evidence = evidence | {index: max(evidence[index], MILD_EVIDENCE) for index in used}
    elif done.probes:
        pairs = zip(body.decisions, body.headers, strict=True)
        lengths = [header.norm * item.discount * item.clip for item, header in pairs]
        trainers = select_established(state, {item.trainer for item in body.decisions})
        established = {index for index, item in enumerate(body.decisions) if item.trainer in trainers}
        judgements = judge_updates(params.scoring, done, lengths, established, history, state.faulty)
        body = _record_scores(state, body, judgements, history)
        rejected = _choose_rejected(state, body, judgements)
        evidence = evidence | {
            index: _add_marks(body.decisions[index].mark, item) for index, item in judgements.items()
        }
        if rejected:
            decisions = [
                replace(item, reason=Reason.LOW_SCORE) if index in rejected else item
                for index, item in enumerate(body.decisions)
            ]
            return replace(follow(weigh(state, set_decisions(body, decisions)), Backstop.NONE), unfiltered=body), False
    results = ((losses.parent, losses.model) for losses in done.losses.values())
    regresses = is_regression(params.scoring, history, results, state.faulty)
    is_optimized = done.backstop is Backstop.NONE and params.optimizer.name != "none"
    if is_optimized and (regresses or has_overshot(params.scoring, done.losses.values(), state.faulty)):
        return follow(body, Backstop.PLAIN_STEP), False
    if not regresses:
        return follow(body, done.backstop), True
    if done.backstop is not Backstop.SHORT_STEP:
        shortened = [
            replace(item, clip=item.clip // _SHORT_STEP_DIVISOR) if item.is_aggregated else item
            for item in body.decisions
        ]
        return follow(set_decisions(body, shortened), Backstop.SHORT_STEP), False
    # If no step was good enough, no update has shown use. Otherwise trainers that all attack would gain trust.
    evidence = {
        index: min(value, 0) if body.decisions[index].is_aggregated else value for index, value in evidence.items()
    }
    unused = [
        replace(item, reason=Reason.BACKSTOP, weight=0) if item.is_aggregated else item for item in body.decisions
    ]
    return follow(set_decisions(body, unused), Backstop.NO_STEP), True


def _add_marks(mark: Mark, judgement: Judgement) -> int:
    """Return the evidence, lowered for a marked update (JOINT-10).

    Several trainers that send the same harmful update can each stay within the tolerance. A near copy that validators
    find useful is not penalised, because it may be the original.
    """
    is_penalised = mark is Mark.REPLAY or (mark is Mark.COPY and judgement.score < 0)
    return min(judgement.evidence, MARK_EVIDENCE) if is_penalised else judgement.evidence


def _choose_rejected(state: ChainState, body: Body, judgements: Mapping[int, Judgement]) -> set[int]:
    """Return the positions of the updates that this pass rejects (JOINT-9).

    A very harmful update distorts the scores of all others. So those with less than half of its harm wait for the next
    pass, if that scores them again.
    """
    harmful = sorted(
        (-item.harm, index) for index, item in judgements.items() if item.harm and body.decisions[index].is_aggregated
    )
    is_last = len(body.passes) >= SCORING_PASSES
    chosen = [index for negative, index in harmful if is_last or _WAITING_HARM_DIVISOR * negative <= harmful[0][0]]
    return _limit_exclusions(state, body, chosen)


def _record_scores(state: ChainState, body: Body, judgements: Mapping[int, Judgement], history: LossHistory) -> Body:
    """Return the body with the scores of its last pass in the decisions and votes, and with the marks (JOINT-12)."""
    done = body.passes[-1]
    parent = sorted(read_loss(losses.parent) for losses in done.losses.values())[state.faulty]
    unit = max(1, abs(parent), abs(read_loss(history.first)))
    by_validator = {key: compute_scores(done.probes, losses) for key, losses in done.losses.items()}
    marks = combine_marks(body.passes[0], state.faulty)

    def show(score: int) -> int:
        return max(-SCORE_ONE, min(score * SCORE_ONE // unit, SCORE_ONE))

    decisions = list(body.decisions)
    votes = list(body.votes)
    for index, judgement in judgements.items():
        arrivals = {vote.validator: vote.elapsed_ms for vote in votes[index].votes}
        usual_ms = compute_lower_median(list(arrivals.values()))
        votes[index] = CountedVotes(
            tuple(
                CountedVote(key, show(scores[index]), Fault.NONE, arrivals.get(key, usual_ms))
                for key, scores in by_validator.items()
            )
        )
        digest = compute_digest(votes[index])
        decisions[index] = replace(decisions[index], score=show(judgement.score), votes=digest, mark=marks[index])
    return replace(body, decisions=tuple(decisions), votes=tuple(votes))
