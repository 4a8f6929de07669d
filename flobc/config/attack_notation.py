"""Which nodes attack or are slow: ``NAME:key=value@SHARE``, ``FACTOR@SHARE``, or either with ``@[NODE,NODE]``.

This module needs no code of an attack.
"""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from flobc.errors import UsageError
from flobc.learning.user_code.plugins import split_arguments
from flobc.text.did_you_mean import suggest
from flobc.text.formatting import show_text

MAX_SLOWDOWN = 1_000
"""A training of a second then takes a quarter of an hour. A greater factor is most likely a typing error."""


@dataclass(frozen=True)
class AttackSpec[A]:
    """An attack, and the nodes that use it: those with these ``names``, or else a ``fraction`` of all."""

    attack: A
    fraction: float = 1.0
    names: tuple[str, ...] = ()

    def count_attackers(self, nodes: int) -> int:
        """Return how many of ``nodes`` attack: the fraction rounded to a whole number, at least 1."""
        if self.names:
            return len(self.names)
        return min(nodes, max(1, round(self.fraction * nodes)))


def split_share(text: str) -> AttackSpec[str]:
    """Split ``ATTACK@SHARE`` into the attack's text and the nodes that use it.

    The share is a fraction (0.2 or 20%) or a list of nodes ([0,3]). Without ``@``, all nodes use the attack.

    Raises:
        UsageError: If the share is neither a list nor a fraction above 0 and at most 1.
    """
    body, separator, share = text.partition("@")
    if not separator:
        return AttackSpec(body)
    if share.startswith("[") and share.endswith("]"):
        return AttackSpec(body, names=tuple(name.strip() for name in share[1:-1].split(",")))

    try:
        fraction = float(share.removesuffix("%")) / 100 if share.endswith("%") else float(share)
    except ValueError:
        fraction = math.nan  # fails the range check below
    if not 0.0 < fraction <= 1.0:
        raise UsageError(
            f"The fraction of {text!r} must be above 0 and at most 1, not {share!r}; to name nodes, write "
            "@[0,3] or @[north]."
        )
    return AttackSpec(body, fraction)


def parse_slowdown(text: str) -> AttackSpec[float]:
    """Return how many times as long a training takes, and the trainers after ``@``.

    >>> parse_slowdown("4@25%")
    AttackSpec(attack=4.0, fraction=0.25, names=())

    Raises:
        UsageError: If the factor or the share is invalid.
    """
    spec = split_share(text)
    try:
        factor = float(spec.attack)
    except ValueError:
        factor = math.nan  # fails the range check below

    if not 1 < factor <= MAX_SLOWDOWN:
        raise UsageError(
            f"The slowdown {text!r} must begin with a factor above 1 and at most {MAX_SLOWDOWN}, such as 4@0.25."
        )
    return AttackSpec(factor, spec.fraction, spec.names)


def find_node(name: str, nodes: int, role: str, sites: Sequence[str]) -> int:
    """Return the number of the node that a user has named.

    Args:
        name: A site's name, or a node's number. If sites have numbers as their names, a number always means a site.
        nodes: How many nodes the role has.
        role: "trainer" or "validator", for the message.
        sites: The nodes' sites in their order; empty if the run has none.

    Raises:
        UsageError: If there is no such node.
    """
    shown_sites = [show_text(site) for site in sites]  # the form of sites that come from a directory
    if name and show_text(name) in shown_sites:
        return shown_sites.index(show_text(name))

    takes_numbers = not any(site.isdecimal() for site in sites)
    if takes_numbers and name.isdecimal() and int(name) < nodes:
        return int(name)

    choices = [f"a number from 0 to {nodes - 1}"] if takes_numbers else []
    if any(sites):
        choices.append(f"a site's name, such as {next(filter(None, sites))!r}")
    raise UsageError(f"There is no {role} {name!r}{suggest(name, sites)} Give {' or '.join(choices)}.")


def choose_attackers[A](
    specs: Iterable[AttackSpec[A]], nodes: int, role: str, sites: Sequence[str] = (), what: str = "attacks"
) -> dict[int, A]:
    """Return each attacking node's attack by its number.

    Args:
        specs: The attacks with their nodes. A fraction takes the highest numbers that no attack names.
        nodes: How many nodes the role has.
        role: "trainer" or "validator", for messages.
        sites: The nodes' sites in their order; empty if the run has none.
        what: What messages call the specs.

    Raises:
        UsageError: If there are more attackers than nodes, or a name is unknown or repeated.
    """
    # Names come first, so that no fraction takes a named node.
    ordered_specs = sorted(specs, key=lambda spec: not spec.names)
    validate_counts(ordered_specs, nodes, role, what)

    attacks: dict[int, A] = {}
    for spec in ordered_specs:
        if spec.names:
            attackers = [find_node(name, nodes, role, sites) for name in spec.names]
        else:
            honest_nodes = [index for index in range(nodes) if index not in attacks]
            attackers = honest_nodes[-spec.count_attackers(nodes) :]

        for index in attackers:
            if index in attacks:
                raise UsageError(f"The {what} name {role} {index} twice, but it can have only one; name it once.")
            attacks[index] = spec.attack
    return attacks


def validate_counts[A](specs: Iterable[AttackSpec[A]], nodes: int, role: str, what: str = "attacks") -> None:
    """Check that there are enough nodes for the attacks. This needs no data.

    Args:
        specs: The attacks with their nodes.
        nodes: How many nodes the role has.
        role: "trainer" or "validator", for the message.
        what: What the message calls the specs.

    Raises:
        UsageError: If the attacks together need more nodes.
    """
    if sum(spec.count_attackers(nodes) for spec in specs) > nodes:
        raise UsageError(f"The run has only {nodes} {role}s, but the {what} need more; lower the fractions after '@'.")


def name_attackers(texts: Iterable[str], trainers: int, sites: Sequence[str] = ()) -> dict[int, str]:
    """Return the name of each attacking trainer's attack, by the trainer's number.

    Args:
        texts: The attacks, each as ``NAME:key=value@SHARE``.
        trainers: The number of trainers.
        sites: The trainers' sites in their order; empty if the run has none.

    Raises:
        UsageError: If a share is invalid, or the attacks do not fit the trainers.
    """
    attack_texts = choose_attackers(map(split_share, texts), trainers, "trainer", sites)
    return {index: split_arguments(text)[0] for index, text in attack_texts.items()}


def choose_slowdowns(texts: Iterable[str], trainers: int, sites: Sequence[str] = ()) -> dict[int, float]:
    """Return the factor of each slow trainer, by the trainer's number.

    Args:
        texts: The slowdowns, each as ``FACTOR@SHARE``.
        trainers: The number of trainers.
        sites: The trainers' sites in their order; empty if the run has none.

    Raises:
        UsageError: If a factor or share is invalid, or the slowdowns do not fit the trainers.
    """
    return choose_attackers(map(parse_slowdown, texts), trainers, "trainer", sites, "slowdowns")
