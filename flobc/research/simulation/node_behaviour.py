"""Which nodes of a run attack, and which are slow. This needs the data, because users may name them by their sites."""

from dataclasses import dataclass

from flobc.config.attack_notation import choose_attackers, name_attackers
from flobc.config.run_parameters import ResolvedSettings
from flobc.learning.learners.shards import Shards
from flobc.preparation.genesis_builder import PreparedChain
from flobc.preparation.run_sites import list_sites
from flobc.research.attacks.byzantine_validators import ValidatorAttack
from flobc.research.attacks.poisoning import Attack
from flobc.research.attacks.registry import build_attacks, parse_validator_attack
from flobc.research.simulation.scenario import Scenario
from flobc.research.simulation.stragglers import Speeds


@dataclass(frozen=True)
class NodeBehaviour:
    """The attacks by the numbers of their nodes, and the speeds of all nodes."""

    attacks: dict[int, Attack]
    attack_names: dict[int, str]
    validator_attacks: dict[int, ValidatorAttack]
    speeds: Speeds


def choose_behaviour(
    settings: ResolvedSettings, scenario: Scenario, prepared: PreparedChain, shards: Shards | None
) -> NodeBehaviour:
    """Return what each node does.

    Raises:
        UsageError: If an attack or a group of stragglers names a node that does not exist.
    """
    sites = list_sites(prepared, shards)
    trainer_sites = [site.name for site in sites]
    by_validator = {site.validator: site.name for site in sites}
    validator_sites = [by_validator.get(identity.public_key, "") for identity in prepared.validators]

    validator_attacks = map(parse_validator_attack, scenario.attacks.validators)
    return NodeBehaviour(
        attacks=build_attacks(settings, trainer_sites),
        attack_names=name_attackers(settings.attacks, settings.trainers, trainer_sites),
        validator_attacks=choose_attackers(validator_attacks, settings.validators, "validator", validator_sites),
        speeds=Speeds(scenario.speeds, settings.trainers, settings.seed, trainer_sites),
    )
