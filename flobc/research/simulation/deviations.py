"""Refuse an experiment that cannot run as asked, and say where a finished one differs from its settings (ADR 90)."""

from __future__ import annotations

from collections.abc import Iterator

from flobc.config.attack_notation import split_share
from flobc.config.run_parameters import ResolvedSettings
from flobc.errors import ParameterError
from flobc.node.round_results import build_rule_spec
from flobc.numerics.shares import CLIPPED_MEAN, get_traits, minimum_updates
from flobc.protocol.blocks import Reason
from flobc.protocol.consensus.trainer_sampling import count_sample
from flobc.protocol.parameter_fields import PPM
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
    updates = count_sample(settings.params.sync, settings.trainers)
    rule = build_rule_spec(settings.params.aggregation, updates)
    if updates < minimum_updates(rule):
        raise ParameterError(
            "aggregator",
            f"The aggregator {rule.name} needs {minimum_updates(rule)} updates here, but a round has only {updates}, "
            "so blocks would take a clipped mean instead; let more trainers take part, or change --aggregator.",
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
    attacks = [(text, settings.trainers, "trainer") for text in settings.attacks]
    attacks += [(text, settings.validators, "validator") for text in scenario.attacks.validators]

    for text, nodes, role in attacks:
        spec = split_share(text)
        count = spec.count_attackers(nodes)
        if not spec.names and abs(count - spec.fraction * nodes) > _UNEXPECTED_ROUNDING:
            yield f"The share of {text} was rounded to {count} of {show_count(nodes, role)}, or {count / nodes:.0%}."


def _describe_rule(result: RunResult) -> Iterator[str]:
    settings = result.prepared.settings
    params = settings.params.aggregation

    replaced = sum(block.header.rule == CLIPPED_MEAN for block in result.blocks)
    if replaced:
        yield (
            f"{replaced} of {show_count(len(result.blocks), 'block')} had too few updates for the aggregator, and took "
            "a clipped mean instead; --min-updates makes rounds wait for more."
        )

    updates = count_sample(settings.params.sync, settings.trainers)
    assumed = build_rule_spec(params, updates).byzantine
    requested = params.byzantine_ppm * updates / PPM
    if get_traits(params.rule).selects and requested - assumed > _UNEXPECTED_ROUNDING:
        yield f"{params.rule} rounds its share byzantine down, so it assumed {assumed} of {updates} updates to be bad."

    if params.rule == "centered_clipping":
        yield (
            "centered_clipping starts from zero in each round, and clips to the median distance. The published rule, "
            "with a memory and a fixed radius, is a plug-in (`flobc docs plugins`)."
        )


def _describe_trust(result: RunResult) -> Iterator[str]:
    params = result.state.params.trust
    limited = sum(entry.trust in (params.floor, params.cap) for entry in result.state.core.trust.entries.values())
    if limited and params.policy not in POLICIES:
        yield (
            f"The trust of {show_count(limited, 'trainer')} ended at {params.floor / PPM:g} or {params.cap / PPM:g}, "
            "beyond which no policy can move it; trust_floor and trust_cap set these limits."
        )


def _describe_attacks(result: RunResult, scenario: Scenario) -> Iterator[str]:
    attackers = {result.prepared.trainers[index].public_key for index in result.attacks}
    decisions = (item for block in result.blocks for item in block.body.decisions if item.trainer in attackers)
    copies = sum(item.reason is Reason.DUPLICATE for item in decisions)
    if copies:
        yield f"The rules did not get {show_count(copies, 'update')} of attackers with the same bytes as another one."

    if result.state.params.scoring.mode == "none":
        for text in scenario.attacks.validators:
            if isinstance(parse_validator_attack(text).attack, FalseVotes):
                yield f"The false scores of {text} had no effect, because this chain has no scoring."


def _describe_late(result: RunResult) -> Iterator[str]:
    late = [update.trainer for update in result.undecided_updates if update.is_late]
    if not late:
        return

    decided = {decision.trainer for block in result.blocks for decision in block.body.decisions}
    never_decided = sum(result.prepared.trainers[index].public_key not in decided for index in set(late))
    lost = f", and {show_count(never_decided, 'trainer')} never counted" if never_decided else ""

    option = "--round-timeout" if result.state.params.sync.scheme == "bsp" else "--max-staleness"
    yield (
        f"{show_count(len(late), 'update')} of {show_count(len(set(late)), 'trainer')} came too late for any "
        f"block{lost}; a higher {option} gives them more time."
    )


def _describe_knowledge(result: RunResult, seen: Seen) -> Iterator[str]:
    pairs = _pair_with_honest_updates(result, seen) if seen else []
    if not pairs:
        return

    if result.state.params.sync.scheme == "adaptive":
        yield "Attackers waited for the honest updates, so the scheme adaptive took them for slow and waited longer."

    forged = show_count(len(pairs), "forged update")
    blind = sum(not known for known, _ in pairs)
    if blind:
        yield f"For {blind} of {forged}, no honest update had come, so the attackers saw only their own true updates."

    inexact = sum(bool(known) and known != honest for known, honest in pairs)
    if inexact:
        yield (
            f"For {inexact} of {forged}, the attackers did not see exactly the honest updates of the same block, "
            "because updates arrived while the round was closing."
        )


def _pair_with_honest_updates(result: RunResult, seen: Seen) -> list[tuple[frozenset[bytes], set[bytes]]]:
    """For each forged update, return the ids of the updates that its attacker saw, and of its block's honest ones."""
    attackers = {result.prepared.trainers[index].public_key for index in result.attacks}

    pairs = []
    for block in result.blocks:
        ordered = sorted(block.body.decisions, key=lambda decision: (decision.base_height, decision.k))
        newest = {decision.trainer: decision for decision in ordered}.values()
        honest = {decision.update for decision in newest if decision.trainer not in attackers}

        for decision in newest:
            known = seen.get((decision.trainer, decision.base_height, decision.k))
            if known is not None:
                pairs.append((known, honest))
    return pairs
