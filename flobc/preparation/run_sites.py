"""Find which trainers and validators of a run form a site, as they would in a study."""

from flobc.chain.annotations import SiteNodes
from flobc.config.process_names import name_by_number
from flobc.config.run_parameters import ResolvedSettings
from flobc.learning.data.partitioning import BY_SITE
from flobc.learning.learners.shards import LazyShards, Shards, get_groups
from flobc.preparation.genesis_builder import PreparedChain


def name_sites(settings: ResolvedSettings, shards: Shards | None) -> list[str]:
    """Return each trainer's site, named by its groups or else like the trainer; nothing if the run has no sites.

    A run has sites if each trainer has its own validator, or exactly one group.
    """
    if shards is None:
        return []

    trainer_groups = get_groups(shards.trainers)
    names = [",".join(groups) for groups in trainer_groups]
    if settings.validator_partition == BY_SITE:
        return names or [name_by_number("trainer", index) for index in range(settings.trainers)]
    return [] if any(len(groups) > 1 for groups in trainer_groups) else names


def list_sites(prepared: PreparedChain, shards: Shards | None) -> tuple[SiteNodes, ...]:
    """Return the sites of ``name_sites`` with their keys."""
    if shards is None:
        return ()

    validator_groups = get_groups(shards.validators)
    trainers = [identity.public_key for identity in prepared.trainers]
    # The loss of a validator that has borrowed other sites' examples says little about its own site.
    filled = shards.validators.filled if isinstance(shards.validators, LazyShards) else ()
    validators = [
        None if index in filled else identity.public_key for index, identity in enumerate(prepared.validators)
    ]
    names = name_sites(prepared.settings, shards)

    if prepared.settings.validator_partition == BY_SITE:
        return tuple(map(SiteNodes, names, trainers, validators, strict=True))

    # Groups are dealt by size, so validator i need not have the group of trainer i.
    validator_by_site = {",".join(groups): validators[index] for index, groups in enumerate(validator_groups)}
    return tuple(SiteNodes(name, trainers[index], validator_by_site.get(name)) for index, name in enumerate(names))
