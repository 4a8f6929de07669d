"""Choose the names of a new chain's trainers and validators."""

import re
import unicodedata
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from flobc.config.process_names import name_by_number
from flobc.errors import UsageError
from flobc.learning.learners.shards import Shards, get_groups
from flobc.protocol.identity import Identity
from flobc.protocol.names import is_valid_name, validate_name


@dataclass(frozen=True)
class GivenNames:
    """The names that a user has chosen, in the order of the nodes' numbers. A role without any gets the defaults."""

    trainers: Sequence[str] = ()
    validators: Sequence[str] = ()


NO_NAMES = GivenNames()


def validate_given_names(option: str, names: Sequence[str], count: int) -> None:
    """Check that the value of an ``option`` names each of ``count`` nodes, or none.

    Raises:
        UsageError: It has another number of names, an invalid one, or the same one twice.
    """
    if names and len(names) != count:
        raise UsageError(f"{option} needs one name for each node, so {count} and not {len(names)}.")
    for name, uses in Counter(names).items():
        validate_name(name)
        if uses > 1:
            raise UsageError(f"{option} gives the name {name} to {uses} nodes; give each node its own name.")


def name_members(
    trainers: Sequence[Identity], validators: Sequence[Identity], shards: Shards | None, given: GivenNames = NO_NAMES
) -> dict[bytes, str]:
    """Return each node's name by its public key: the given one, or that of a trainer's site, or its role and number.

    Args:
        trainers: The trainers, in the order of their numbers.
        validators: The validators, likewise.
        shards: The nodes' data, if it is loaded.
        given: The user's names.
    """
    trainer_names = given.trainers or _name_after_sites(shards) or _number_nodes("trainer", len(trainers))
    validator_names = given.validators or _number_nodes("validator", len(validators))
    keys = [identity.public_key for identity in [*trainers, *validators]]
    return dict(zip(keys, [*trainer_names, *validator_names], strict=True))


def order_by_site(
    trainers: Sequence[Identity], shards: Shards | None, names: Mapping[bytes, str]
) -> tuple[Identity, ...]:
    """Return the trainers of a resumed run in the order in which each gets the site that it is named after.

    Sites are dealt by size, so new rows can change their order. If the data has other sites now, the order stays.

    Args:
        trainers: The trainers, in their stored order.
        shards: The data as it is divided now.
        names: The names on the chain, by public key.
    """
    by_name = {names.get(trainer.public_key): trainer for trainer in trainers}
    sites = _name_after_sites(shards)
    if by_name.keys() != set(sites):
        return tuple(trainers)
    return tuple(by_name[site] for site in sites)


def _number_nodes(role: str, count: int) -> list[str]:
    return [name_by_number(role, number) for number in range(count)]


def _name_after_sites(shards: Shards | None) -> list[str]:
    """Return the trainers' names if each has exactly one group of the data, and these give distinct names."""
    groups = [] if shards is None else get_groups(shards.trainers)
    if any(len(trainer_groups) != 1 for trainer_groups in groups):
        return []

    names = [spell_site(str(trainer_groups[0])) for trainer_groups in groups]
    return names if all(map(is_valid_name, names)) and len(set(names)) == len(names) else []


def spell_site(site: str) -> str:
    """Return a site's label from the data in the alphabet of names. The result can still be invalid.

    >>> [spell_site(site) for site in ("north.csv", "Z\u00fcrich, Ward 2", "17")]
    ['north.csv', 'zurich-ward-2', 'site-17']
    """
    letters = unicodedata.normalize("NFKD", site.casefold()).encode("ascii", "ignore").decode()
    name = re.sub(r"\.?[^a-z0-9.]+", "-", letters).strip(".-")
    return name if is_valid_name(name) else f"site-{name}"
