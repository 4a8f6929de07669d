"""What pages and messages need beside a chain's blocks: names, attackers, rounds and its study."""

from __future__ import annotations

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
    """What a checked proof says about a study. ``not_taking_part`` names the invited sites that are no ``members``.

    The proposer chose the ``purpose``, which can be any printable text. All names are letters, digits and hyphens.
    ``departures`` has the signed reasons of sites that withdrew or failed, and ``results`` says where the results page
    is. Only a study's folder has these two.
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
    """Names and attacks of nodes by public key, and the height at which training ends; None if it is unknown.

    Only the ``names`` come from the chain (CHAIN-52). In a ``study``, a site's trainer and validator both have the
    site's name. ``run`` is the directory of a run in one process, which may get results per site when it ends.
    ``sites`` are those of a study or a run. ``experiment`` says what processes do on purpose, by their names.
    """

    names: Mapping[bytes, str] = field(default_factory=dict)
    attacks: Mapping[bytes, str] = field(default_factory=dict)
    rounds: int | None = None
    run: Path | None = field(default=None, compare=False)
    study: StudySummary | None = None
    sites: tuple[SiteNodes, ...] = ()
    experiment: Mapping[str, str] = field(default_factory=dict)

    def get_name(self, key: bytes) -> str:
        """Return a node's name, or else the beginning of its key."""
        return self.names.get(key) or short_id(key)

    def find_behaviour(self, key: bytes) -> str | None:
        """Return what a trainer does on purpose, such as an attack or a slowdown, or None."""
        processes = list_process_names(self.names[key]) if key in self.names else []
        return next((self.experiment[name] for name in processes if name in self.experiment), self.attacks.get(key))

    def sort_by_name(self, keys: Iterable[bytes]) -> list[bytes]:
        """Return keys in the order of their names, in which trainer-2 comes before trainer-10."""
        return sorted(keys, key=lambda key: _split_numbers(self.get_name(key)))


def _split_numbers(name: str) -> list[str | int]:
    return [int(part) if part.isdecimal() else part for part in re.split(r"(\d+)", name)]


NO_ANNOTATIONS = Annotations()
