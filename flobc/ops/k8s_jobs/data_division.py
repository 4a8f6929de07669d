"""The genesis Job divides the data as the trainers will, so that it refuses what ``flobc run`` refuses."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cache, partial

from flobc.config.directories import get_data_directory
from flobc.config.shard_assignment import ShardAssignment
from flobc.errors import UsageError
from flobc.learning.data.partitioning import BY_SITE
from flobc.learning.tasks.registry import get_agreed_workload
from flobc.ops.k8s_jobs.release_values import ReleaseValues
from flobc.ops.release_data import Division
from flobc.preparation.data_shards import warn_of_small_shards
from flobc.preparation.node_learners import open_trainers
from flobc.protocol.genesis import Genesis
from flobc.protocol.params import get_sizes
from flobc.research.attacks.attacker_builder import fit_attack
from flobc.research.attacks.registry import parse_service_attack


def divide_data(
    genesis: Genesis,
    values: ReleaseValues,
    settings: Mapping[str, str],
    previous_division: Division | None,
    checked_attacks: Sequence[str] = (),
) -> Division:
    """Return how the values divide the data, after checking that this division and the groups' attacks are possible.

    Args:
        genesis: The chain's genesis.
        values: The release's values.
        settings: The text entries of the chain's ConfigMap: ``shards``, ``partition`` and ``validator-partition``.
        previous_division: The division that is in force, or None for a new chain.
        checked_attacks: The attacks that an earlier Job has found to fit ``previous_division``.

    Raises:
        UsageError: If the data does not fit the partition or an attack, or the chain forbids this division.
    """
    division = Division(values.shards or int(settings["shards"]), _list_pod_groups(values, previous_division))
    attacks = [parse_service_attack(text).attack for text in values.attacks]

    if previous_division is not None:
        _validate_change(genesis, values, settings, previous_division, division)
    if genesis.params.privacy.noise and not values.own_data and values.trainers > division.shards:
        raise UsageError(
            f"{values.trainers} trainers would share {division.shards} shards, so two of them would each reveal "
            "something about the same examples; with differential privacy, run at most one trainer for each shard."
        )

    if division == previous_division and set(values.attacks) <= set(checked_attacks):
        return previous_division  # an ordinary upgrade need not load the task and its data
    if not values.has_data:
        print("this Job has no access to the trainers' data, so only they will check its division")
        return division

    workload = get_agreed_workload(genesis.task, genesis.code, model=genesis.model)
    seed = int(values.fixed["chain.seed"])
    assignment = ShardAssignment(
        index=0, shards=division.shards, partition=settings["partition"], seed=seed, data_directory=get_data_directory()
    )
    get_learners = cache(partial(open_trainers, workload, assignment))
    for attack in attacks:
        fit_attack(
            attack, workload, get_learners, 0
        )  # for the first trainer, only to check that the attack fits the data

    shards = get_learners().shards if workload.row_task is not None else None  # else only trainers know their sizes
    warn_of_small_shards(shards, genesis)
    return division if shards is None else replace(division, sizes=shards.count_examples())


def _list_pod_groups(values: ReleaseValues, previous_division: Division | None) -> list[str]:
    """Return the group or party of each trainer pod that has one, in the order of the pods' numbers."""
    groups: list[str] = []
    for trainer_set in values.trainer_sets:
        if trainer_set.group:
            groups += [trainer_set.group] * trainer_set.count

    # A party keeps its number and its privacy account while it has no pod.
    if values.own_data and previous_division is not None:
        groups += previous_division.groups[len(groups) :]
    return groups


def _validate_change(
    genesis: Genesis,
    values: ReleaseValues,
    settings: Mapping[str, str],
    previous_division: Division,
    division: Division,
) -> None:
    """Refuse to give examples to other trainers if the chain depends on who has them."""
    # A party that is added at the end brings its own examples, so it is left out of the comparison. A new pod of a
    # group would take over an existing shard, so it counts as a change.
    compared_groups = division.groups[: len(previous_division.groups)] if values.own_data else division.groups
    if genesis.params.privacy.noise and Division(division.shards, compared_groups) != previous_division:
        raise UsageError(
            "Other data.shards, trainers.groups or data.parties would give examples to a trainer whose privacy account "
            "does not cover their earlier use; restore these values, or install another release for a new chain."
        )

    has_sites = settings["validator-partition"] == BY_SITE or bool(get_sizes(genesis.params))
    if has_sites and division.shards != previous_division.shards:
        raise UsageError(
            f"data.shards is {division.shards}, but the chain's agreed sizes or sites are those of "
            f"{previous_division.shards} shards; restore it, or install another release for a new chain."
        )
