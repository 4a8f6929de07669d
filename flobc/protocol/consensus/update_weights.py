"""The weights of a round's accepted updates, and the factors that shorten long ones (AGG-W2, AGG-W10)."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from flobc.protocol.blocks import FACTOR_ONE, Body, Decision, Reason
from flobc.protocol.consensus.state import ChainState, get_active_trainers
from flobc.protocol.consensus.trainer_sampling import is_available
from flobc.protocol.encoding import replace_fields
from flobc.protocol.joint_scoring import NOISE_SHARE_PPM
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
    """Return the body with the accepted updates' weights, from the trust in ``state`` and the trainers' sizes."""
    core = state.core

    # The claimed numbers of examples, by trainer.
    accepted_sizes: dict[bytes, int] = {}
    scored_sizes: dict[bytes, int] = {}
    for decision, header in zip(body.decisions, body.headers, strict=True):
        if decision.reason is Reason.ACCEPTED:
            accepted_sizes[decision.trainer] = header.num_examples
        if decision.is_scored and state.params.scoring.has_phase:
            scored_sizes[decision.trainer] = header.num_examples

    # Trainers that joint scoring left out do not count as missing. Otherwise they would still shorten the step.
    missing_trainers = set(get_active_trainers(state)) - scored_sizes.keys()
    active_trainers = sorted(accepted_sizes.keys() | missing_trainers)
    trust = effective_trust(state.params.trust, core.trust, tuple(active_trainers))
    agreed_sizes = get_agreed_sizes(state.params.weights)

    def build_standing(key: bytes, claimed_size: int) -> Standing:
        is_on_probation = core.trust.entries[key].probation > 0
        return Standing(trust.get(key, 0), claimed_size, agreed_sizes.get(key, 0), is_on_probation)

    weights = compute_weights(
        state.params.weights,
        submitters=[build_standing(key, claimed_size) for key, claimed_size in accepted_sizes.items()],
        active=[
            build_standing(key, accepted_sizes.get(key, core.trainers[key].num_examples)) for key in active_trainers
        ],
        left_out=[
            build_standing(key, claimed_size) for key, claimed_size in scored_sizes.items() if key not in accepted_sizes
        ],
    )
    trainer_weights = dict(zip(accepted_sizes, weights, strict=True))

    decisions = []
    for decision in body.decisions:
        weight = trainer_weights[decision.trainer] if decision.reason is Reason.ACCEPTED else 0
        decisions.append(replace_fields(decision, weight=weight))
    return set_decisions(body, decisions)


def _list_norms(state: ChainState, body: Body, trainers: Iterable[bytes]) -> dict[bytes, int | None]:
    """Return the norm of each scored update by trainer, and the last norm, if any, of the other ``trainers``."""
    last_norms = {key: state.core.trainers[key].last_norm for key in trainers}
    pairs = zip(body.decisions, body.headers, strict=True)
    return last_norms | {decision.trainer: header.norm for decision, header in pairs if decision.is_scored}


def _compute_median_norm(state: ChainState, norms: Mapping[bytes, int]) -> int:
    """Return the lower median of the established trainers' norms, or 0 if there are none."""
    return compute_lower_median([norms[key] for key in select_established(state, set(norms))] or [0])


def raise_noise_norm(state: ChainState, body: Body) -> ChainState:
    """Return the state with the noise norm raised to a share of this round's median norm, if higher (AGG-W10)."""
    # The noise norm never falls, so neither the first trainers to arrive nor one round's sample may decide it. The
    # median therefore covers every trainer that has a norm. An available trainer without one counts with the norm 0.
    entries = state.core.trainers.items()
    trainers = [key for key, entry in entries if entry.last_norm is not None or is_available(state.params, entry)]
    norms = {key: norm or 0 for key, norm in _list_norms(state, body, trainers).items()}

    noise_norm = _compute_median_norm(state, norms) * NOISE_SHARE_PPM // PPM
    return replace(state, core=replace(state.core, noise_norm=max(state.core.noise_norm, noise_norm)))


def clip(state: ChainState, body: Body) -> Body:
    """Return the body with a clip factor for each scored update whose norm exceeds its trainer's bound (AGG-W10).

    The bound is the trainers' usual norm times ``norm_factor_ppm``, adjusted for the trainer's agreed size and for
    data that is known to differ. A bound of 0 means no limit. The factor shortens the update to the bound.

    Neither claims nor weights enter the bound, so a trainer cannot raise it by what it says.
    """
    factor_ppm = state.params.aggregation.norm_factor_ppm
    size_factors_ppm = compute_length_factors(state.params.weights)

    # Trainers that miss this round count too. Otherwise a few that skip training could be half of each round.
    norms = _list_norms(state, body, get_active_trainers(state))
    known_norms = {key: norm for key, norm in norms.items() if norm is not None}

    # Updates vanish once the model fits their trainers' data. Without a floor, one that still learns would vanish too.
    usual_norm = max(_compute_median_norm(state, known_norms), state.core.noise_norm)

    decisions = list(body.decisions)
    for index, (decision, header) in enumerate(zip(body.decisions, body.headers, strict=True)):
        bound = usual_norm * factor_ppm * size_factors_ppm.get(decision.trainer, PPM) // PPM**2
        if decision.trainer in state.params.scoring.known_to_differ:
            bound *= KNOWN_TO_DIFFER_FACTOR
        if decision.is_scored and 0 < bound < header.norm:
            decisions[index] = replace_fields(decision, clip=bound * FACTOR_ONE // header.norm)
    return set_decisions(body, decisions)


def hold_back(body: Body, reason: Reason) -> Body:
    """Return the body of a block that takes no step. Each update that had a weight loses it, and states ``reason``."""
    decisions = [
        replace_fields(decision, reason=reason, weight=0) if decision.is_aggregated else decision
        for decision in body.decisions
    ]
    return set_decisions(body, decisions)


def select_established(state: ChainState, trainers: set[bytes]) -> set[bytes]:
    """Return those of ``trainers`` that are not on probation, or all of them if there are no such trainers."""
    established = {key for key in trainers if not state.core.trust.entries[key].probation}
    return established or trainers


def set_decisions(body: Body, decisions: Sequence[Decision]) -> Body:
    """Return the body with these decisions."""
    return replace(body, decisions=tuple(decisions))
