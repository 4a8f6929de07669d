"""What pages and messages need beside a chain's blocks: names, attackers, rounds and its study."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from flobc.config.process_names import list_process_names
from flobc.protocol.identity import short_id


@dataclass(frozen=True)
class SiteNodes:
    """A site of a study or a run, with the keys of its nodes."""

    name: str
    trainer: bytes
    validator: bytes | None

    @property
    def roles(self) -> str:
        """The site's roles in words."""
        return "trainer" if self.validator is None else "trainer and validator"


@dataclass(frozen=True)
class StudySummary:
    """What a checked proof says about a study.

    All names are letters, digits and hyphens. Only a study's folder has ``departures`` and the results page.

    Attributes:
        name: The study's name.
        purpose: Any printable text that the proposer chose.
        federation: The name of the federation in which the study was proposed.
        federation_id: The id of that federation.
        proposer: The name of the proposing site.
        dataset: The name of the data set on which the sites train.
        members: The sites that run nodes.
        not_taking_part: The invited sites that are not among the members.
        held_out: The sites that only evaluate the model.
        departures: The signed reasons of sites that withdrew or failed, by name.
        results: Where the results page is, in words.
    """

    name: str
    purpose: str
    federation: str
    federation_id: bytes
    proposer: str
    dataset: str
    members: tuple[SiteNodes, ...]
    not_taking_part: tuple[str, ...]
    held_out: tuple[str, ...] = ()
    departures: Mapping[str, str] = field(default_factory=dict)
    results: str = "results.html from flobc study export, which also says who withdrew"


@dataclass(frozen=True)
class Annotations:
    """What is known about a chain beside its blocks. Only the names come from the chain itself (CHAIN-52).

    Attributes:
        names: The name of each node by public key. In a study, a site's trainer and validator have the site's name.
        attacks: The attack of each attacker by public key.
        rounds: The height at which training ends, or None if it is unknown.
        run: The directory of a run in one process, which may get results per site when it ends.
        is_run: Whether the chain is a run in one process, and not a system of services.
        study: The chain's study, if it has one.
        sites: The sites of a study or a run.
        experiment: What processes do on purpose, such as an attack or a slowdown, by their names.
    """

    names: Mapping[bytes, str] = field(default_factory=dict)
    attacks: Mapping[bytes, str] = field(default_factory=dict)
    rounds: int | None = None
    run: Path | None = field(default=None, compare=False)
    is_run: bool = False
    study: StudySummary | None = None
    sites: tuple[SiteNodes, ...] = ()
    experiment: Mapping[str, str] = field(default_factory=dict)

    def get_name(self, key: bytes) -> str:
        """Return a node's name, or else the beginning of its key."""
        return self.names.get(key) or short_id(key)

    def name_validator(self, key: bytes) -> str:
        """Return a validator's name, and in brackets its site's, if that differs."""
        name = self.get_name(key)
        site = next((site.name for site in self.sites if site.validator == key), name)
        return name if site == name else f"{name} ({site})"

    def find_behaviour(self, key: bytes) -> str | None:
        """Return what a trainer does on purpose, such as an attack or a slowdown, or None."""
        if key in self.names:
            for process in list_process_names(self.names[key]):
                if process in self.experiment:
                    return self.experiment[process]
        return self.attacks.get(key)

    def sort_by_name(self, keys: Iterable[bytes]) -> list[bytes]:
        """Return keys in the order of their names, in which trainer-2 comes before trainer-10."""
        return sorted(keys, key=lambda key: _split_numbers(self.get_name(key)))


def _split_numbers(name: str) -> list[str | int]:
    return [int(part) if part.isdecimal() else part for part in re.split(r"(\d+)", name)]


NO_ANNOTATIONS = Annotations()
