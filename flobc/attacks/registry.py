"""All attacks by name, and the parser for their notation."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, fields
from typing import Any, Generic, TypeVar

import numpy as np

from flobc.attacks.omniscient import Copycat, FreeRider, InnerProduct, LittleIsEnough, MinMax
from flobc.attacks.poisoning import (
    Absent,
    Attack,
    Backdoor,
    Gaussian,
    LabelFlip,
    NoiseRamp,
    NoiseStep,
    NotANumber,
    Scaling,
    SignFlip,
    StalePumping,
    Zero,
)
from flobc.did_you_mean import suggest
from flobc.errors import UsageError

A = TypeVar("A")

_KINDS: tuple[type[Attack], ...] = (
    Gaussian,
    NoiseRamp,
    NoiseStep,
    SignFlip,
    Scaling,
    LabelFlip,
    Backdoor,
    NotANumber,
    Zero,
    FreeRider,
    Copycat,
    LittleIsEnough,
    InnerProduct,
    MinMax,
    StalePumping,
    Absent,
)
ATTACKS: dict[str, type[Attack]] = {kind.name: kind for kind in _KINDS}


@dataclass(frozen=True)
class AttackSpec(Generic[A]):
    """An attack, and the fraction of nodes that use it."""

    attack: A
    fraction: float = 1.0

    def count_attackers(self, nodes: int) -> int:
        """Return how many of ``nodes`` attack: the fraction rounded to a whole number, at least 1."""
        return min(nodes, max(1, round(self.fraction * nodes)))


def parse_attack(text: str) -> AttackSpec[Attack]:
    """Parse an attack that trainers can use. **Raises** UsageError like ``parse_spec``."""
    return parse_spec(text, ATTACKS, "attack")


def parse_spec(text: str, kinds: Mapping[str, type[A]], what: str) -> AttackSpec[A]:
    """Parse ``NAME:key=value,key=value@FRACTION``; options and fraction are optional. A fraction is 0.2 or 20%.

    **Raises** UsageError that names the invalid part and the most similar valid name.
    """
    body, at, share = text.partition("@")
    name, _, options = body.partition(":")
    if name not in kinds:
        raise UsageError(f"There is no {what} {name!r}{suggest(name, kinds)} Use one of {', '.join(kinds)}.")
    number = share.removesuffix("%")
    percent = share.endswith("%")
    fraction = _parse_number(number, f"the fraction of {text!r}", float) / (100 if percent else 1) if at else 1.0
    if not 0.0 < fraction <= 1.0:
        raise UsageError(f"The fraction of {text!r} must be above 0 and at most 1, not {share}.")
    return AttackSpec(kinds[name](**_parse_options(name, kinds[name], options)), fraction)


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


def _parse_options(name: str, kind: type[Any], options: str) -> dict[str, float]:
    known = {field.name: field.type for field in fields(kind)}
    values: dict[str, float] = {}
    for part in filter(None, options.split(",")):
        key, _, value = part.partition("=")
        if key not in known:
            choices = f"Use {', '.join(known)}." if known else "It takes no options."
            raise UsageError(f"The attack {name} has no option {key!r}{suggest(key, known)} {choices}")
        number = int if known[key] == "int" else float
        values[key] = _parse_number(value, f"{key} of the attack {name}", number)
    return values


def _parse_number(text: str, what: str, kind: type[int] | type[float]) -> float:
    try:
        value = kind(text)
    except ValueError:
        value = np.nan
    if not (np.isfinite(value) and value >= 0):
        raise UsageError(f"Expected a number of at least 0 for {what}, but found {text!r}.")
    return value
