"""Choose the next attack to try: first the known strong ones, then those that Optuna proposes (ADR 42).

Optuna changes most options at once, and one wrong option can spoil a strong attack. So every second trial is the worst
attack so far, with only a few of the proposed values.

A proposal depends only on the seed, its number and the earlier results. Optuna keeps no state between proposals, so a
resumed search continues as if it had never stopped.
"""

from __future__ import annotations

import inspect
import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import numpy as np
import optuna
from optuna.distributions import BaseDistribution, CategoricalDistribution, FloatDistribution, IntDistribution

from flobc.config.parameters import spell
from flobc.errors import UsageError
from flobc.node.seeds import derive_seed
from flobc.research.attacks.byzantine_validators import VALIDATOR_ATTACKS, ValidatorAttack
from flobc.research.attacks.poisoning import Attack
from flobc.research.attacks.registry import (
    ATTACKS,
    compute_attack_digest,
    find_attack,
    parse_attack,
    parse_validator_attack,
)
from flobc.research.attacks.search_space import Choice, SearchRange, SearchSpace

Point = dict[str, Any]
"""The values of a trial: each role's family by the role's name, and its options as ``role/family/option``."""
Results = Sequence[tuple[Point, float]]
"""The finished trials, each with its damage."""

_CLAIMS: SearchSpace = {"claim": SearchRange(1.0, 100.0, log=True)}
"""Every attack can claim more examples. With 100 times as many, one of ten trainers has over 90 % of all claims."""
_DIGITS = 3
"""Proposed numbers are rounded to this many significant digits, so that people can read and type an attack."""
_CHANGES = 3
"""A trial that refines the worst attack changes this many options.

One change is too slow, and many spoil the attack.
"""
_RANDOM_TRIALS = 5
"""Optuna proposes at random until it has this many results."""


@dataclass(frozen=True)
class Family:
    """An attack whose options are searched.

    Attributes:
        name: The attack's name, or ``module:Class``.
        fixed: The options that the user gave, as ``key=value``.
        space: The values to try for the other options.
        starts: The options to try first.
        code: The digest of a plug-in's code, in hex.
    """

    name: str
    fixed: tuple[str, ...]
    space: SearchSpace
    starts: tuple[Mapping[str, object], ...]
    code: str

    def spell(self, values: Mapping[str, object]) -> str:
        """Return the attack with these options as ``NAME:key=value,key=value``."""
        options = ",".join([*self.fixed, *(f"{key}={spell(value)}" for key, value in values.items())])
        return f"{self.name}:{options}" if options else self.name


def load_trainer_family(text: str) -> Family:
    """Return the family of trainers' attacks ``NAME:key=value``, in which the given options stay fixed.

    Raises:
        UsageError: If there is no such attack, or it refuses the options.
    """
    name, kind, options = find_attack(text, ATTACKS, Attack, "attack")
    code = compute_attack_digest(name, ATTACKS)
    starts = [start | {"claim": start.get("claim", 1.0)} for start in _add_defaults(kind, kind.search_starts)]
    family = _build_family(name, options, {**kind.search_space, **_CLAIMS}, starts, code)

    for start in family.starts:  # report invalid options before the first run
        parse_attack(family.spell(start))
    return family


def load_validator_family(text: str) -> Family:
    """Return the family of validators' attacks ``NAME:key=value``, in which the given options stay fixed.

    Raises:
        UsageError: If there is no such attack, or it refuses the options.
    """
    name, kind, options = find_attack(text, VALIDATOR_ATTACKS, ValidatorAttack, "validator attack")
    code = compute_attack_digest(name, VALIDATOR_ATTACKS)
    family = _build_family(name, options, kind.search_space, _add_defaults(kind, [{}]), code)

    parse_validator_attack(family.spell(family.starts[0]))  # report invalid options before the first run
    return family


def _add_defaults(kind: type[Any], starts: Sequence[Mapping[str, object]]) -> list[dict[str, object]]:
    """Return the starts with the default of each searched option that they lack. Refuse unknown options."""
    parameters = inspect.signature(kind).parameters
    declared = set(kind.search_space).union(*starts)
    unknown = declared - set(parameters) - set(_CLAIMS)
    if unknown:
        raise UsageError(
            f"{kind.__name__} searches the option {min(unknown)!r}, which it does not take; fix its declaration."
        )

    defaults = {key: item.default for key, item in parameters.items() if item.default is not item.empty}
    searched = {key: value for key, value in defaults.items() if key in kind.search_space}
    return [{**searched, **start} for start in starts]


def _build_family(
    name: str, options: str, space: SearchSpace, starts: Sequence[Mapping[str, object]], code: bytes
) -> Family:
    fixed = tuple(option for option in options.split(",") if option)
    fixed_keys = {option.partition("=")[0] for option in fixed}
    free_space = {key: values for key, values in space.items() if key not in fixed_keys}

    # Starts that differ only in fixed options are the same attack.
    free_starts: list[Mapping[str, object]] = []
    for start in starts:
        free = {key: value for key, value in start.items() if key not in fixed_keys}
        if free not in free_starts:
            free_starts.append(free)

    return Family(name, fixed, free_space, tuple(free_starts), code.hex())


@dataclass(frozen=True)
class Adversary:
    """The families among which a search chooses. Without ``validators``, all validators are honest."""

    trainers: tuple[Family, ...]
    validators: tuple[Family, ...]

    @property
    def _roles(self) -> dict[str, tuple[Family, ...]]:
        if self.validators:
            return {"trainers": self.trainers, "validators": self.validators}
        return {"trainers": self.trainers}

    def spell(self, point: Point, role: str) -> str:
        """Return the attack of the ``trainers`` or ``validators`` without a share, or no text if they are honest."""
        if role not in point:
            return ""
        prefix = f"{role}/{point[role]}/"
        options = {key.removeprefix(prefix): value for key, value in point.items() if key.startswith(prefix)}
        return self._roles[role][point[role]].spell(options)

    def name_group(self, point: Point) -> str:
        """Return the trainers' family, with the value of its first option if this is a word."""
        position = point["trainers"]
        family = self.trainers[position]
        name = family.spell({})

        first_option = next(iter(family.space), "")
        value = point.get(f"trainers/{position}/{first_option}")
        return f"{name} {value}" if isinstance(value, str) else name

    def propose(self, seed: int, number: int, results: Results) -> Point:
        """Choose the attack of a trial.

        Args:
            seed: The search's seed.
            number: The trial's number, counted from 0.
            results: The trials that have finished so far.
        """
        starts = self._list_starts()
        if number < len(starts):
            return starts[number]

        rng = np.random.default_rng(derive_seed(seed, "proposal", number))
        if results and (number - len(starts)) % 2 == 0:
            return self._refine_worst(results, rng)

        families = _ask({role: range(len(choices)) for role, choices in self._roles.items()}, results, rng)
        return families | self._ask_options(families, results, rng)

    def _refine_worst(self, results: Results, rng: np.random.Generator) -> Point:
        """Return the worst attack so far, with a few of the values that Optuna proposes for it."""
        worst, _ = max(results, key=lambda result: result[1])
        proposed = self._ask_options(worst, results, rng)

        changes = [item for item in proposed.items() if item not in worst.items()]
        chosen = sorted(rng.permutation(len(changes))[:_CHANGES])
        return worst | dict(changes[position] for position in chosen)

    def _ask_options(self, families: Point, results: Results, rng: np.random.Generator) -> Point:
        """Return options for the families of a point. Optuna relates options only if all its trials have them."""
        options: Point = {}
        for role, choices in self._roles.items():
            position = families[role]
            space = {f"{role}/{position}/{key}": values for key, values in choices[position].space.items()}
            family_results = [(point, damage) for point, damage in results if point[role] == position]
            options |= _ask(space, family_results, rng)
        return options

    def _list_starts(self) -> list[Point]:
        """Return the known attacks. Families take turns, so that a short search tries each."""
        liars = _build_point("validators", 0, self.validators[0].starts[0]) if self.validators else {}

        points = []
        for turn in range(max(len(family.starts) for family in self.trainers)):
            for position, family in enumerate(self.trainers):
                if turn < len(family.starts):
                    points.append(_build_point("trainers", position, family.starts[turn]) | liars)
        return points


def _ask(space: SearchSpace, results: Results, rng: np.random.Generator) -> Point:
    """Return the values in ``space`` that Optuna proposes after these results."""
    distributions = {name: _build_distribution(values) for name, values in space.items()}
    sampler = optuna.samplers.TPESampler(seed=int(rng.integers(2**32)), n_startup_trials=_RANDOM_TRIALS)
    with _quiet():
        study = optuna.create_study(sampler=sampler, direction="maximize")

    for point, damage in results:
        # A start may lack a value, or have one outside the range.
        inside = {name: point[name] for name in space if name in point and _contains(space[name], point[name])}
        known = {name: distributions[name] for name in inside}
        study.add_trial(optuna.trial.create_trial(params=inside, distributions=known, value=damage))

    proposed = study.ask(distributions).params
    return {name: _round(proposed[name], values) for name, values in space.items()}


def _build_point(role: str, position: int, options: Mapping[str, object]) -> Point:
    return {role: position} | {f"{role}/{position}/{key}": value for key, value in options.items()}


def _is_whole(values: SearchRange) -> bool:
    return isinstance(values.low, int) and isinstance(values.high, int)


def _contains(values: SearchRange | Sequence[Choice], value: Any) -> bool:
    if not isinstance(values, SearchRange):
        return value in values
    if not values.low <= value <= values.high:
        return False
    return not _is_whole(values) or bool(value == math.floor(value))


def _build_distribution(values: SearchRange | Sequence[Choice]) -> BaseDistribution:
    if not isinstance(values, SearchRange):
        return CategoricalDistribution(values)
    if _is_whole(values):
        return IntDistribution(int(values.low), int(values.high), log=values.log)
    return FloatDistribution(values.low, values.high, log=values.log)


def _round(value: Any, values: SearchRange | Sequence[Choice]) -> object:
    if not isinstance(values, SearchRange) or _is_whole(values):
        return value
    rounded = float(f"{value:.{_DIGITS}g}")
    return min(max(rounded, values.low), values.high)


@contextmanager
def _quiet() -> Iterator[None]:
    """Context manager: keep Optuna from announcing each new study on stderr."""
    verbosity = optuna.logging.get_verbosity()
    optuna.logging.set_verbosity(optuna.logging.WARNING)
    try:
        yield
    finally:
        optuna.logging.set_verbosity(verbosity)
