"""Find which trainers and validators of a run form a site, as they would in a study."""

from __future__ import annotations

from flobc.chain.annotations import SiteNodes
from flobc.learning.data.partitioning import BY_SITE
from flobc.preparation.data_shards import LazyShards, Shards
from flobc.preparation.genesis_builder import PreparedChain


def list_sites(prepared: PreparedChain, shards: Shards) -> tuple[SiteNodes, ...]:
    """Return the run's sites, named by their groups or else like their trainers.

    A run has sites if each trainer has its own validator, or exactly one group.
    """
    trained, validated = (
        part.groups if isinstance(part, LazyShards) else [] for part in (shards.trainers, shards.validators)
    )
    trainers = [identity.public_key for identity in prepared.trainers]
    validators = [identity.public_key for identity in prepared.validators]
    names = [",".join(groups) for groups in trained]
    if prepared.settings.validator_partition == BY_SITE:
        names = names or [f"trainer {index}" for index in range(len(trainers))]
        return tuple(map(SiteNodes, names, trainers, validators))
    if any(len(groups) > 1 for groups in trained):
        return ()
    # Groups are dealt by size, so validator i need not have the group of trainer i.
    by_name = {",".join(groups): validators[index] for index, groups in enumerate(validated)}
    return tuple(SiteNodes(name, trainers[index], by_name.get(name)) for index, name in enumerate(names))
