"""What an operator knows about a chain although no block contains it: names, attackers, rounds and its study."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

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

    ``run`` is the directory of a run in one process, which may get results per site when it ends. In a ``study``, a
    site's trainer and validator both have the site's name. ``sites`` are those of a study or a run.
    """

    names: Mapping[bytes, str] = field(default_factory=dict)
    attacks: Mapping[bytes, str] = field(default_factory=dict)
    rounds: int | None = None
    run: Path | None = field(default=None, compare=False)
    study: StudySummary | None = None
    sites: tuple[SiteNodes, ...] = ()

    def get_name(self, key: bytes) -> str:
        """Return a node's name, or else the beginning of its key."""
        return self.names.get(key, short_id(key))


NO_ANNOTATIONS = Annotations()
