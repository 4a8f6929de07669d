"""Which nodes attack: the notation ``NAME:key=value@SHARE``, as far as it needs no code of an attack."""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Generic, TypeVar

from flobc.errors import UsageError
from flobc.learning.user_code.plugins import split_arguments

A = TypeVar("A")


@dataclass(frozen=True)
class AttackSpec(Generic[A]):
    """An attack, and the fraction of nodes that use it."""

    attack: A
    fraction: float = 1.0

    def count_attackers(self, nodes: int) -> int:
        """Return how many of ``nodes`` attack: the fraction rounded to a whole number, at least 1."""
        return min(nodes, max(1, round(self.fraction * nodes)))


def split_share(text: str) -> AttackSpec[str]:
    """Return the text before ``@``, and the fraction after it: 0.2 or 20%, by default 1. **Raises** UsageError."""
    body, at, share = text.partition("@")
    try:
        fraction = float(share.removesuffix("%")) / (100 if share.endswith("%") else 1) if at else 1.0
    except ValueError:
        fraction = math.nan
    if not 0.0 < fraction <= 1.0:
        raise UsageError(f"The fraction of {text!r} must be above 0 and at most 1, not {share!r}.")
    return AttackSpec(body, fraction)


def choose_attackers(specs: Iterable[AttackSpec[A]], nodes: int, role: str) -> dict[int, A]:
    """Return a dict from each attacking node's number to its attack. The nodes with the highest numbers attack.

    **Raises** UsageError if there are more attackers than nodes.
    """
    attacks: dict[int, A] = {}
    for spec in specs:
        free = nodes - len(attacks)
        count = spec.count_attackers(nodes)
        if count > free:
            raise UsageError(
                f"The run has only {nodes} {role}s, but the attacks need more; lower the fractions after '@'."
            )
        attacks |= dict.fromkeys(range(free - count, free), spec.attack)
    return attacks


def name_attackers(texts: Iterable[str], trainers: int) -> dict[int, str]:
    """Return the name of each attacking trainer's attack, by the trainer's number. **Raises** UsageError."""
    chosen = choose_attackers(map(split_share, texts), trainers, "trainer")
    return {index: split_arguments(text)[0] for index, text in chosen.items()}
