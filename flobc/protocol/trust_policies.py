"""Trust policies: how the scores of a round change the trust of its trainers (TRUST).

Under ``penalty``, every trainer starts with full weight, and can only lose it. Trust falls with evidence of harm,
and returns with evidence of use. How much a trainer brings is a separate question (docs/audit/contribution.md).

``flobc`` adds up the scores as the paper does, and ``none`` keeps all trainers equal.

The rules are in spec/TRUST.md.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from numbers import Real

from flobc.errors import LocalProtocolError
from flobc.protocol.context import Context, Lazy, Trainer, Update
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.plugin_rules import build_rule_error, call_rule
from flobc.protocol.trust import (
    INITIAL_TRUST,
    TRUST_ONE,
    TrustEntry,
    TrustParams,
    TrustState,
    build_entries,
    build_shares,
    compute_shares,
)

RETURN_RATE_PPM = 500_000
"""Under ``penalty``, trust that is not negative moves this share of its way back to 1 in each round (TRUST-20).

So small lasting harm costs a part of the weight. Without this, honest sites with few classes lost all of it.
"""
_NEWCOMER_TRUST = 500_000
"""Above 0, so that a newcomer's first update counts, and below the trust of a member."""


@dataclass(frozen=True)
class TrustPolicy:
    """What a trust policy decides.

    Attributes:
        credit: Returns the new trust of the trainers whose trust changes. A float holds each number of millionths
            closely enough to get it back. A plug-in has None here, because the params name its function.
        divides_whole: Whether all trust sums to ``TRUST_ONE``. If not, each trainer has a trust of its own, and
            newcomers are on probation.
        limits_weight: Whether only trust from 0 to 1 gives weight, and evidence acts within its round.
    """

    credit: Callable[[Context], Mapping[bytes, float]] | None
    divides_whole: bool = False
    limits_weight: bool = False


def get_policy(params: TrustParams) -> TrustPolicy:
    """Return the policy that valid params name (TRUST-24). This needs no code of a plug-in."""
    return _POLICIES.get(params.policy, _PLUGIN)


def apply_penalties(context: Context) -> dict[bytes, float]:
    """Return the trust of a round's trainers under the policy ``penalty`` (TRUST-20).

    Trust is a moving average of the evidence. Above 1, it gives no more weight: it is a reserve, because an honest
    score can change its sign from round to round. Below 0, only evidence changes it, so time alone does not bring an
    attacker back. A missed round changes nothing.
    """
    new_trust = {}
    for trainer, update in _select_counted(context.updates).items():
        trust = context.trainers[trainer].trust_ppm
        if update.fault:
            trust = min(trust, 0)
        elif trust < 0:
            # A long update earns no more than a usual one, or attackers that take turns would each return at once.
            trust += min(update.evidence_ppm, PPM)
        else:
            pull_to_initial = (INITIAL_TRUST - trust) * RETURN_RATE_PPM // PPM
            trust += pull_to_initial + update.evidence_ppm
        new_trust[trainer] = trust / PPM
    return new_trust


def _set_trust(params: TrustParams, entry: TrustEntry, trust: int, probation: int) -> TrustEntry:
    lowest_trust = -params.cap if get_policy(params).limits_weight else params.floor
    return TrustEntry(max(lowest_trust, min(trust, params.cap)), probation, entry.admitted_height)


def _count_down(params: TrustParams, entry: TrustEntry, update: Update | None) -> int:
    """Return how many used updates a trainer still needs after this round to end its probation (TRUST-21).

    A fault begins the probation. On probation, a used update counts down, and an unused one begins it again. ``update``
    is the trainer's update that counts in this round, or None.
    """
    if update is None:
        return entry.probation
    if update.fault:
        return params.probation_rounds
    if not entry.probation:
        return 0
    return entry.probation - 1 if update.used else params.probation_rounds


def _add_scores(context: Context) -> dict[bytes, float]:
    trust = {key: trainer.trust_ppm for key, trainer in context.trainers.items()}
    for result in context.updates:  # t_i <- max(t_i + score_i, 0) for every update in turn
        trust[result.trainer] = max(trust[result.trainer] + result.score_ppm * (TRUST_ONE // PPM), 0)
    return {key: value / PPM for key, value in trust.items()}


def _keep_equal(_context: Context) -> dict[bytes, float]:
    return {}


_POLICIES = {
    "none": TrustPolicy(_keep_equal, divides_whole=True),
    "flobc": TrustPolicy(_add_scores, divides_whole=True),
    "penalty": TrustPolicy(apply_penalties, limits_weight=True),
}
_PLUGIN = TrustPolicy(None)


def limit_probation(params: TrustParams, state: TrustState, trainers: Sequence[bytes]) -> dict[bytes, int]:
    """Return the effective trust of ``trainers`` (TRUST-19).

    The trust of trainers on probation is scaled down if together they would hold more than ``probation_share_ppm`` of
    the sum. Nothing is scaled if all of ``trainers`` are on probation.
    """
    maximum = INITIAL_TRUST if get_policy(params).limits_weight else params.cap
    trust = {trainer: max(0, min(state.entries[trainer].trust, maximum)) for trainer in sorted(trainers)}

    on_probation = [trainer for trainer in trust if state.entries[trainer].probation]
    probation_trust = sum(trust[trainer] for trainer in on_probation)
    established_trust = sum(trust.values()) - probation_trust

    # For probation P and established trust E, P <= share * (P + E) means P <= E * share / (1 - share).
    limit = established_trust * params.probation_share_ppm // (PPM - params.probation_share_ppm)
    if established_trust and probation_trust > limit:
        for trainer in on_probation:
            trust[trainer] = trust[trainer] * limit // probation_trust
    return trust


def _select_counted(results: Sequence[Update]) -> dict[bytes, Update]:
    """Return, for each trainer, the update that changes its trust.

    This is a faulty update if there is one, or else the used update, or else the rejected update with the lowest score.

    A superseded update does not count at all.
    """
    counted: dict[bytes, Update] = {}
    for result in sorted(results, key=_precedence):
        if result.fault or result.used or not result.accepted:
            counted.setdefault(result.trainer, result)
    return counted


def _precedence(result: Update) -> tuple[bytes, bool, bool, int, int]:
    return (result.trainer, not result.fault, not result.used, result.score_ppm, result.base_height)


def admit(params: TrustParams, state: TrustState, trainer: bytes, height: int) -> TrustState:
    """Return the state with one more trainer, admitted at ``height``.

    Raises:
        LocalProtocolError: The trainer is already admitted (TRUST-2).
    """
    if trainer in state.entries:
        raise LocalProtocolError("TRUST-2", "a trainer that is not admitted yet", trainer.hex())

    policy = get_policy(params)
    if not policy.divides_whole:
        newcomer = TrustEntry(max(params.floor, _NEWCOMER_TRUST), params.probation_rounds, height)
        return replace(state, entries=build_entries({**state.entries, trainer: newcomer}))

    trust, admitted_heights = _read_shares(state)
    admitted_heights[trainer] = height
    if policy.credit is _keep_equal:  # the policy ``none``: all trainers have equal shares
        return build_shares(dict.fromkeys(admitted_heights, 1), admitted_heights)

    # The new trainer gets a share of 1/N. The shares of all other trainers are scaled down in proportion.
    share = TRUST_ONE // len(admitted_heights)
    return build_shares({**compute_shares(trust, TRUST_ONE - share), trainer: share}, admitted_heights)


def admit_genesis(params: TrustParams, trainers: Sequence[bytes]) -> TrustState:
    """Return the trust state of a new chain, in which all genesis members have equal trust."""
    if get_policy(params).divides_whole:
        return build_shares(dict.fromkeys(trainers, 1), admitted={})

    entry = TrustEntry(INITIAL_TRUST, probation=0, admitted_height=0)
    return TrustState(build_entries(dict.fromkeys(trainers, entry)))


def carry(
    params: TrustParams, old_params: TrustParams, state: TrustState, trainers: Sequence[bytes], height: int
) -> TrustState:
    """Return the trust state after the block at ``height`` changed the params or the trainers (CHAIN-18).

    Trainers that stay keep their trust, within the new floor and cap. New trainers start as newcomers. If no trainer
    stays or the policy changes, all trainers start with equal trust, because each policy has its own units.

    Args:
        params: The new params.
        old_params: The params under which ``state`` was computed.
        state: The trust after the block's round.
        trainers: All trainers of the new configuration.
        height: The block's height, at which new trainers are admitted.
    """
    staying_entries = {key: state.entries[key] for key in trainers if key in state.entries}
    if params.policy != old_params.policy or not staying_entries:
        return admit_genesis(params, trainers)

    if not get_policy(params).divides_whole:
        limited_entries = {
            key: _set_trust(params, entry, entry.trust, min(entry.probation, params.probation_rounds))
            for key, entry in staying_entries.items()
        }
        state = replace(state, entries=build_entries(limited_entries))
    elif len(staying_entries) < len(state.entries):
        # Trainers were removed, so the other shares are scaled up to a whole.
        trust, admitted_heights = _read_shares(TrustState(staying_entries))
        state = build_shares(trust, admitted_heights)

    for trainer in sorted(set(trainers).difference(staying_entries)):
        state = admit(params, state, trainer, height)
    return state


def credit(
    params: TrustParams, state: TrustState, results: Sequence[Update], height: int, **context_values: object
) -> TrustState:
    """Return the trust state after the chain's policy has rewarded and penalised the trainers of a round.

    The policy's result is then scaled to shares of a whole, or else kept within its limits, with each trainer's
    probation brought up to date.

    Args:
        params: The chain's params for trust.
        state: The trust before the round.
        results: The round's decided updates. ``flobc`` credits every update in this order. ``penalty``
            credits one update per trainer, and the order does not matter.
        height: The height of the round's block.
        **context_values: What else the chain knows for the policy's context.

    Raises:
        LocalProtocolError: The trainer of a result is not admitted (TRUST-3).
        UsageError: A plug-in is not allowed, fails, or returns no valid trust.
    """
    _require_admitted(state, [result.trainer for result in results])

    trainers = Lazy(lambda: {key: Trainer(entry.trust, entry.probation) for key, entry in state.entries.items()})
    context_values.setdefault("trainers", trainers)
    changed_trust, state = _ask_policy(params, state, round=height, updates=results, **context_values)

    trust, admitted_heights = _read_shares(state)
    trust |= {trainer: round(value * PPM) for trainer, value in changed_trust.items()}
    if get_policy(params).divides_whole:
        return build_shares(trust, admitted_heights) if changed_trust else state

    counted_updates = _select_counted(results)
    entries = dict(state.entries)
    for key in changed_trust.keys() | counted_updates.keys():
        probation = _count_down(params, entries[key], counted_updates.get(key))
        entries[key] = _set_trust(params, entries[key], trust[key], probation)
    return replace(state, entries=entries)


def _ask_policy(
    params: TrustParams, trust: TrustState, **context_values: object
) -> tuple[Mapping[bytes, float], TrustState]:
    """Run the chain's trust policy, shipped or plug-in, on a context with the values ``context_values`` (TRUST-24).

    Returns:
        The new trust of the trainers whose trust changes, and ``trust`` with what the policy keeps for later rounds.
    """
    shipped_policy = get_policy(params).credit
    if shipped_policy is not None:
        return shipped_policy(Context(params=params, **context_values)), trust

    result, rule_state = call_rule(params.policy, Context(params=params, **context_values), trust.rule_state)
    if not isinstance(result, Mapping) or not result.keys() <= trust.entries.keys():
        raise build_rule_error(params.policy, "did not return a dictionary whose keys are trainers")
    for value in result.values():
        if not (isinstance(value, Real) and abs(float(value)) < TRUST_ONE):
            raise build_rule_error(params.policy, f"returned the trust {value!r}, not a number such as 1 or 0.5")

    return {key: float(value) for key, value in result.items()}, replace(trust, rule_state=rule_state)


def effective_trust(params: TrustParams, state: TrustState, trainers: Sequence[bytes]) -> dict[bytes, int]:
    """Return the trust from which weights are computed, for each of ``trainers``.

    Args:
        params: The chain's params for trust.
        state: The trust before the round.
        trainers: All active trainers, and all trainers with an accepted update in this round.

    Raises:
        LocalProtocolError: One of them is not admitted (TRUST-3).
    """
    _require_admitted(state, trainers)
    if not get_policy(params).divides_whole:
        return limit_probation(params, state, trainers)
    return {trainer: state.entries[trainer].trust for trainer in sorted(trainers)}


def compute_trust_shares(params: TrustParams, state: TrustState) -> dict[bytes, float]:
    """Return each trainer's share of all trust, as if all had submitted an update.

    This is only displayed; consensus never uses it.
    """
    trust = effective_trust(params, state, tuple(state.entries))
    total = sum(trust.values()) or 1
    return {trainer: value / total for trainer, value in trust.items()}


def _read_shares(state: TrustState) -> tuple[dict[bytes, int], dict[bytes, int]]:
    """Return each trainer's trust, and the height at which it was admitted."""
    entries = state.entries.items()
    return {key: entry.trust for key, entry in entries}, {key: entry.admitted_height for key, entry in entries}


def _require_admitted(state: TrustState, trainers: Sequence[bytes]) -> None:
    for trainer in trainers:
        if trainer not in state.entries:
            raise LocalProtocolError("TRUST-3", "an admitted trainer", trainer.hex())
