"""Refuse an experiment that cannot run as asked, and say where a finished one differs from its settings."""

from collections.abc import Iterator

from flobc.config.attack_notation import split_share
from flobc.config.run_parameters import ResolvedSettings
from flobc.errors import ParameterError
from flobc.node.round_results import build_rule_spec
from flobc.numerics.shares import CLIPPED_MEAN, get_traits, minimum_updates
from flobc.protocol.consensus.trainer_sampling import count_sample
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.sync_schemes import get_scheme
from flobc.protocol.trust import POLICIES
from flobc.research.attacks.byzantine_validators import FalseVotes
from flobc.research.attacks.registry import parse_validator_attack
from flobc.research.simulation.attacker_knowledge import Seen
from flobc.research.simulation.run_result import RunResult
from flobc.research.simulation.scenario import Scenario
from flobc.text.formatting import show_count

_UNEXPECTED_ROUNDING = 0.499
"""Users expect the nearest number of nodes. A tie has none, and floats may miss the half a little."""


def validate_rule(settings: ResolvedSettings) -> None:
    """Check that a round with all its trainers has enough updates for the rule (AGG-26).

    Raises:
        ParameterError: If the aggregation rule needs more updates.
    """
    num_updates = count_sample(settings.params.sync, settings.trainers)
    rule = build_rule_spec(settings.params.aggregation, num_updates)
    if num_updates < minimum_updates(rule):
        raise ParameterError(
            "aggregator",
            f"The aggregator {rule.name} needs {minimum_updates(rule)} updates here, but a round has only "
            f"{num_updates}, so blocks would take a clipped mean instead; let more trainers take part, or change "
            "--aggregator.",
        )


def list_deviations(result: RunResult, scenario: Scenario, seen: Seen) -> list[str]:
    """Return ``RunResult.deviations``. ``seen`` says what the omniscient attackers knew."""
    return [
        *_describe_shares(result.prepared.settings, scenario),
        *_describe_rule(result),
        *_describe_trust(result),
        *_describe_late(result),
        *_describe_attacks(result, scenario),
        *_describe_knowledge(result, seen),
    ]


def _describe_shares(settings: ResolvedSettings, scenario: Scenario) -> Iterator[str]:
    """Yield a sentence for each attack whose share was not clearly rounded to the nearest number of nodes."""
    attacks = [(text, settings.trainers, "trainer") for text in settings.attacks]
    attacks += [(text, settings.validators, "validator") for text in scenario.attacks.validators]

    for text, num_nodes, role in attacks:
        spec = split_share(text)
        num_attackers = spec.count_attackers(num_nodes)
        if not spec.names and abs(num_attackers - spec.fraction * num_nodes) > _UNEXPECTED_ROUNDING:
            yield (
                f"The share of {text} was rounded to {num_attackers} of {show_count(num_nodes, role)}, "
                f"or {num_attackers / num_nodes:.0%}."
            )


def _describe_rule(result: RunResult) -> Iterator[str]:
    """Yield a sentence for each way in which the aggregation differed from what the rule's name suggests."""
    settings = result.prepared.settings
    params = settings.params.aggregation

    num_fallbacks = sum(block.header.rule == CLIPPED_MEAN for block in result.blocks)
    if num_fallbacks:
        yield (
            f"{num_fallbacks} of {show_count(len(result.blocks), 'block')} had too few updates for the aggregator, "
            "and took a clipped mean instead; --min-updates makes rounds wait for more."
        )

    num_updates = count_sample(settings.params.sync, settings.trainers)
    assumed_byzantine = build_rule_spec(params, num_updates).byzantine
    requested_byzantine = params.byzantine_ppm * num_updates / PPM
    if get_traits(params.rule).selects and requested_byzantine - assumed_byzantine > _UNEXPECTED_ROUNDING:
        yield (
            f"{params.rule} rounds its share byzantine down, so it assumed {assumed_byzantine} of {num_updates} "
            "updates to be bad."
        )

    if params.rule == "centered_clipping":
        yield (
            "centered_clipping starts from zero in each round, and clips to the median distance. The published rule, "
            "with a memory and a fixed radius, is a plug-in (`flobc docs plugins`)."
        )


def _describe_trust(result: RunResult) -> Iterator[str]:
    """Yield a sentence if a plug-in trust policy left trainers at the lowest or highest possible trust."""
    params = result.state.params.trust
    num_at_limit = sum(entry.trust in (params.floor, params.cap) for entry in result.state.core.trust.entries.values())
    if num_at_limit and params.policy not in POLICIES:
        yield (
            f"The trust of {show_count(num_at_limit, 'trainer')} ended at {params.floor / PPM:g} or "
            f"{params.cap / PPM:g}, beyond which no policy can move it; trust_floor and trust_cap set these limits."
        )


def _describe_attacks(result: RunResult, scenario: Scenario) -> Iterator[str]:
    """Yield sentences on attacks that had no effect: false scores on a chain without scoring."""
    if result.state.params.scoring.mode == "none":
        for text in scenario.attacks.validators:
            if isinstance(parse_validator_attack(text).attack, FalseVotes):
                yield f"The false scores of {text} had no effect, because this chain has no scoring."


def _describe_late(result: RunResult) -> Iterator[str]:
    """Yield a sentence on the updates that came too late for any block, if there are any."""
    late_trainers = [update.trainer for update in result.undecided_updates if update.is_late]
    if not late_trainers:
        return

    late_keys = {result.prepared.trainers[index].public_key for index in late_trainers}
    decided_keys = {decision.trainer for block in result.blocks for decision in block.body.decisions}
    num_never_decided = len(late_keys - decided_keys)
    never_counted_clause = (
        f", and {show_count(num_never_decided, 'trainer')} never counted" if num_never_decided else ""
    )

    yield (
        f"{show_count(len(late_trainers), 'update')} of {show_count(len(late_keys), 'trainer')} came too "
        f"late for any block{never_counted_clause}; {_advise_on_late(result, late_keys)}."
    )


def _advise_on_late(result: RunResult, late_keys: set[bytes]) -> str:
    """Return a clause with the option that lets these trainers count, or with the reason why none does (SYNC-21)."""
    if result.state.params.sync.scheme != "bsp":
        return "a higher --max-staleness gives them more time"

    for block in result.blocks:
        has_timed_out = block.header.step > 0
        if has_timed_out and late_keys - {decision.trainer for decision in block.body.decisions}:
            return "a higher --round-timeout gives them more time"
    return "rounds do not wait for a trainer that is absent, or has lately sent no usable update"


def _describe_knowledge(result: RunResult, seen: Seen) -> Iterator[str]:
    """Yield sentences on omniscient attackers that delayed rounds, or did not see exactly the honest updates."""
    pairs = _pair_with_honest_updates(result, seen) if seen else []
    if not pairs:
        return

    if get_scheme(result.state.params.sync).reads_arrivals:
        yield "Attackers waited for the honest updates, so the scheme got later arrival times for them."

    forged_updates_text = show_count(len(pairs), "forged update")
    num_blind = sum(not seen_ids for seen_ids, _ in pairs)
    if num_blind:
        yield (
            f"For {num_blind} of {forged_updates_text}, no honest update had come, so the attackers saw only their "
            "own true updates."
        )

    num_inexact = sum(bool(seen_ids) and seen_ids != honest_ids for seen_ids, honest_ids in pairs)
    if num_inexact:
        yield (
            f"For {num_inexact} of {forged_updates_text}, the attackers did not see exactly the honest updates of "
            "the same block, because updates arrived while the round was closing."
        )


def _pair_with_honest_updates(result: RunResult, seen: Seen) -> list[tuple[frozenset[bytes], set[bytes]]]:
    """For each forged update, return the ids of the updates that its attacker saw, and of its block's honest ones."""
    attackers = {result.prepared.trainers[index].public_key for index in result.attacks}

    pairs = []
    for block in result.blocks:
        oldest_first = sorted(block.body.decisions, key=lambda decision: (decision.base_height, decision.k))
        newest_decisions = {decision.trainer: decision for decision in oldest_first}.values()
        honest_ids = {decision.update for decision in newest_decisions if decision.trainer not in attackers}

        for decision in newest_decisions:
            seen_ids = seen.get((decision.trainer, decision.base_height, decision.k))
            if seen_ids is not None:
                pairs.append((seen_ids, honest_ids))
    return pairs
