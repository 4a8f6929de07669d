"""Turn a round's scores into evidence, and hand it to the trust policy (JOINT-7, ROUND-12)."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace

from flobc.protocol.blocks import FACTOR_ONE, Body, ScoringPass
from flobc.protocol.consensus.rule_inputs import describe_judged, describe_trainers
from flobc.protocol.consensus.state import ChainState, get_active_trainers
from flobc.protocol.consensus.update_weights import select_established
from flobc.protocol.context import Lazy, Update
from flobc.protocol.encoding import replace_fields
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.joint_scoring import (
    MAX_GAIN,
    NOISE_SHARE_PPM,
    Effects,
    compute_effects,
    compute_evidence,
    compute_noise_level,
    compute_progress,
    compute_usual_effect,
    count_doubted,
)
from flobc.protocol.messages import Fault
from flobc.protocol.parameter_fields import PPM, compute_lower_median
from flobc.protocol.trust import TrustState
from flobc.protocol.trust_policies import credit


def judge_updates(state: ChainState, updates: Body, first_pass: ScoringPass) -> tuple[ChainState, dict[int, int]]:
    """Turn the scores of a round's first pass into evidence about its updates.

    Only the first pass counts, because only its model is sure to contain every update that began with a weight.

    Returns:
        The state with the noise level that this round leaves (JOINT-6), and the evidence in 1e-6 by the index of each
        scored update's decision (JOINT-7).
    """
    trainers = [updates.decisions[index].trainer for index in updates.scored]
    established_trainers = select_established(state, set(trainers))
    is_established = [trainer in established_trainers for trainer in trainers]
    num_active = len(select_established(state, {*trainers, *get_active_trainers(state)}))

    lengths = [updates.headers[index].norm * updates.decisions[index].clip // FACTOR_ONE for index in updates.scored]
    measurements = first_pass.measurements.values()
    effects = [
        compute_effects(_discount_scores(updates, measurement.scores), lengths, is_established, num_active)
        for measurement in measurements
    ]

    progress = compute_lower_median([compute_progress(measurement) for measurement in measurements])
    state = _raise_noise_level(state, effects, progress)

    evidence = compute_evidence(
        effects,
        noise=state.core.noise_level,
        progress=progress,
        trust=[state.core.trust.entries[trainer].trust for trainer in trainers],
        is_established=is_established,
        doubted=count_doubted(len(state.validators)),
    )
    return state, dict(zip(updates.scored, evidence, strict=True))


def _discount_scores(updates: Body, scores: Sequence[int]) -> list[int]:
    """Return one validator's scores, each times its update's discount, because a late update moves the model less."""
    pairs = zip(updates.scored, scores, strict=True)
    return [score * updates.decisions[index].discount // FACTOR_ONE for index, score in pairs]


def _raise_noise_level(state: ChainState, effects: Sequence[Effects], progress: int) -> ChainState:
    """Return the state with the noise level of these effects, if that is the highest so far (JOINT-6)."""
    # Under ``ssp`` and ``bap``, a round may have only attackers' updates. These must not raise the level so far that
    # all later harm counts as noise. So the effect is capped at the highest score times the largest usual norm so far.
    largest_usual_norm = state.core.noise_norm * PPM // NOISE_SHARE_PPM
    usual_effect = min(compute_usual_effect(effects), largest_usual_norm * SCORE_ONE)

    noise_level = compute_noise_level(usual_effect, progress)
    return replace(state, core=replace(state.core, noise_level=max(state.core.noise_level, noise_level)))


def get_plugin_evidence(body: Body) -> dict[int, int]:
    """Return the scores of a plug-in as evidence in 1e-6, by the index of each scored update's decision (JOINT-11)."""
    return {index: max(-MAX_GAIN, min(body.decisions[index].score, MAX_GAIN)) for index in body.scored}


def credit_round(state: ChainState, body: Body, evidence: Mapping[int, int]) -> TrustState:
    """Return the trust after the open round. A convicted trainer is treated as if it had sent only one faulty update.

    Args:
        state: The state at the closing record.
        body: The round's final decisions.
        evidence: The evidence of the scoring phase in 1e-6, by the position of the decision. For an update without any,
            only its acceptance or rejection is evidence.
    """
    core = state.core
    known_to_differ = set(state.params.scoring.known_to_differ)

    judged_updates = []
    for index, update in describe_judged(state.params, body).items():
        if update.trainer in core.convicted:
            continue
        if body.decisions[index].fault is Fault.NORM_BOUND:
            # Nobody has scored this update, and a few fast trainers can set the bound that rejected it (ROUND-8).
            evidence_ppm = 0
        elif index not in evidence:
            evidence_ppm = PPM if update.accepted else -PPM
        elif update.trainer in known_to_differ:
            # A trainer whose data is declared to differ gets at least the evidence of a usual update (TRUST-25). With a
            # floor of 0, the trust that it lost before a plan declared this would hardly return.
            evidence_ppm = max(evidence[index], PPM)
        else:
            evidence_ppm = evidence[index]
        judged_updates.append(replace_fields(update, evidence_ppm=evidence_ppm))
    judged_updates += [_describe_conviction(trainer, core.height) for trainer in core.convicted]

    trainers = Lazy(describe_trainers, core.trust, core.trainers)
    return credit(state.params.trust, core.trust, tuple(judged_updates), core.height + 1, trainers=trainers)


def _describe_conviction(trainer: bytes, base_height: int) -> Update:
    """Return the faulty update that stands for a trainer's equivocation."""
    return Update(
        trainer=trainer,
        base_height=base_height,
        score_ppm=-SCORE_ONE,
        discount=0,
        fault=True,
        accepted=False,
        used=False,
        scores_ppm={},
        stated_loss=math.nan,
    )
