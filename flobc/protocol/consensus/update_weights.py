"""The weights of a round's accepted updates, and the factors that shorten long ones (AGG-W2, AGG-W10)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from flobc.protocol.blocks import FACTOR_ONE, Body, Decision, Reason
from flobc.protocol.consensus.state import ChainState, get_active_trainers
from flobc.protocol.encoding import replace_fields
from flobc.protocol.parameter_fields import PPM, compute_lower_median
from flobc.protocol.trust import (
    KNOWN_TO_DIFFER_FACTOR,
    Standing,
    compute_length_factors,
    compute_weights,
    get_agreed_sizes,
)
from flobc.protocol.trust_policies import effective_trust


def weigh(state: ChainState, body: Body) -> Body:
    """Return the body with the accepted updates' weights, from the trust before this round and the trainers' sizes.

    Trainers that joint scoring left out do not count as missing. Otherwise they would still shorten the step.
    """
    core = state.core
    pairs = list(zip(body.decisions, body.headers, strict=True))
    examples = {item.trainer: header.num_examples for item, header in pairs if item.reason is Reason.ACCEPTED}
    is_joint = state.params.scoring.has_phase
    scored = {item.trainer: header.num_examples for item, header in pairs if item.is_scored and is_joint}
    active = sorted(examples.keys() | (set(get_active_trainers(state)) - scored.keys()))
    trust = effective_trust(state.params.trust, core.trust, tuple(active))
    agreed = get_agreed_sizes(state.params.weights)

    def build_standing(key: bytes, claimed: int) -> Standing:
        return Standing(trust.get(key, 0), claimed, agreed.get(key, 0), core.trust.entries[key].probation > 0)

    weights = compute_weights(
        state.params.weights,
        [build_standing(key, claimed) for key, claimed in examples.items()],
        [build_standing(key, examples.get(key, core.trainers[key].num_examples)) for key in active],
        [build_standing(key, claimed) for key, claimed in scored.items() if key not in examples],
    )
    by_trainer = dict(zip(examples, weights, strict=True))
    return set_decisions(
        body,
        [
            replace_fields(item, weight=by_trainer[item.trainer] if item.reason is Reason.ACCEPTED else 0)
            for item in body.decisions
        ],
    )


def _find_usual_norm(state: ChainState, body: Body) -> int:
    """Return the median norm with which a round's updates are compared, or 0 if lengths are not limited (AGG-W10)."""
    pairs = zip(body.decisions, body.headers, strict=True)
    scored = {item.trainer: header.norm for item, header in pairs if item.is_scored}
    if not state.params.aggregation.norm_factor_ppm or not scored:
        return 0
    # Trainers that miss this round count too. Otherwise a few that skip training could be half of each round.
    last = {key: state.core.trainers[key].last_norm for key in get_active_trainers(state)}
    known = {key: norm for key, norm in last.items() if norm is not None} | scored
    return compute_lower_median([known[key] for key in select_established(state, set(known))])


def clip(state: ChainState, body: Body) -> Body:
    """Return the body with a factor for each scored update that is longer than its trainer's bound.

    Neither claims nor weights enter the bound, so a trainer cannot raise it by what it says.
    """
    factor = state.params.aggregation.norm_factor_ppm
    median = _find_usual_norm(state, body)
    by_size = compute_length_factors(state.params.weights)
    decisions = []
    for item, header in zip(body.decisions, body.headers, strict=True):
        bound = median * factor * by_size.get(item.trainer, PPM) // PPM**2
        if item.trainer in state.params.scoring.known_to_differ:
            bound *= KNOWN_TO_DIFFER_FACTOR
        is_long = item.is_scored and 0 < bound < header.norm
        decisions.append(replace_fields(item, clip=bound * FACTOR_ONE // header.norm) if is_long else item)
    return set_decisions(body, decisions)


def select_established(state: ChainState, trainers: set[bytes]) -> set[bytes]:
    """Return those of ``trainers`` that are not on probation, or all of them if there are no such trainers."""
    return {key for key in trainers if not state.core.trust.entries[key].probation} or trainers


def set_decisions(body: Body, decisions: Sequence[Decision]) -> Body:
    """Return the body with these decisions."""
    return replace(body, decisions=tuple(decisions))
