"""Choose the next attack to try: first the known strong ones, then those that Optuna proposes.

Optuna changes most options at once, and one wrong option can spoil a strong attack. So every second trial is the worst
attack so far, with only a few of the proposed values.

A proposal depends only on the seed, its number and the earlier results. Optuna keeps no state between proposals, so a
resumed search continues as if it had never stopped.
"""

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
from flobc.learning.user_code.signatures import read_signature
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
    name, attack_class, options = find_attack(text, ATTACKS, Attack, "attack")
    code_digest = compute_attack_digest(name, ATTACKS)
    starts = [
        start | {"claim": start.get("claim", 1.0)} for start in _add_defaults(attack_class, attack_class.search_starts)
    ]
    family = _build_family(name, options, {**attack_class.search_space, **_CLAIMS}, starts, code_digest)

    for start in family.starts:  # report invalid options before the first run
        parse_attack(family.spell(start))
    return family


def load_validator_family(text: str) -> Family:
    """Return the family of validators' attacks ``NAME:key=value``, in which the given options stay fixed.

    Raises:
        UsageError: If there is no such attack, or it refuses the options.
    """
    name, attack_class, options = find_attack(text, VALIDATOR_ATTACKS, ValidatorAttack, "validator attack")
    code_digest = compute_attack_digest(name, VALIDATOR_ATTACKS)
    family = _build_family(name, options, attack_class.search_space, _add_defaults(attack_class, [{}]), code_digest)

    parse_validator_attack(family.spell(family.starts[0]))  # report invalid options before the first run
    return family


def _add_defaults(attack_class: type[Any], starts: Sequence[Mapping[str, object]]) -> list[dict[str, object]]:
    """Complete each start, which is a set of options to try first, with the defaults of the other searched options.

    Raises:
        UsageError: If the attack's class searches an option that its constructor does not take.
    """
    parameters = read_signature(attack_class).parameters
    declared_options = set(attack_class.search_space).union(*starts)
    unknown = declared_options - set(parameters) - set(_CLAIMS)
    if unknown:
        raise UsageError(
            f"{attack_class.__name__} searches the option {min(unknown)!r}, which it does not take; "
            "fix its declaration."
        )

    defaults = {
        key: parameter.default for key, parameter in parameters.items() if parameter.default is not parameter.empty
    }
    searched_defaults = {key: value for key, value in defaults.items() if key in attack_class.search_space}
    return [{**searched_defaults, **start} for start in starts]


def _build_family(
    name: str, options: str, space: SearchSpace, starts: Sequence[Mapping[str, object]], code: bytes
) -> Family:
    """Return a family whose search space and starts leave out the ``options`` that the user fixed as ``key=value``."""
    fixed_options = tuple(option for option in options.split(",") if option)
    fixed_keys = {option.partition("=")[0] for option in fixed_options}
    free_space = {key: values for key, values in space.items() if key not in fixed_keys}

    # Starts that differ only in fixed options are the same attack.
    free_starts: list[Mapping[str, object]] = []
    for start in starts:
        free_options = {key: value for key, value in start.items() if key not in fixed_keys}
        if free_options not in free_starts:
            free_starts.append(free_options)

    return Family(name, fixed_options, free_space, tuple(free_starts), code.hex())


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
        # After the starts, trials alternate between refining the worst attack and a wholly new proposal.
        if results and (number - len(starts)) % 2 == 0:
            return self._refine_worst(results, rng)

        families = _ask({role: range(len(choices)) for role, choices in self._roles.items()}, results, rng)
        return families | self._ask_options(families, results, rng)

    def _refine_worst(self, results: Results, rng: np.random.Generator) -> Point:
        """Return the worst attack so far, with a few of the values that Optuna proposes for it."""
        worst_point, _ = max(results, key=lambda result: result[1])
        proposed_options = self._ask_options(worst_point, results, rng)

        changes = [option for option in proposed_options.items() if option not in worst_point.items()]
        chosen_positions = sorted(rng.permutation(len(changes))[:_CHANGES])
        return worst_point | dict(changes[position] for position in chosen_positions)

    def _ask_options(self, families: Point, results: Results, rng: np.random.Generator) -> Point:
        """Return the options that Optuna proposes for the family that ``families`` selects for each role.

        Optuna gets only the results of the same family, because it relates options only if all its trials have them.
        """
        options: Point = {}
        for role, choices in self._roles.items():
            position = families[role]
            space = {f"{role}/{position}/{key}": values for key, values in choices[position].space.items()}
            family_results = [(point, damage) for point, damage in results if point[role] == position]
            options |= _ask(space, family_results, rng)
        return options

    def _list_starts(self) -> list[Point]:
        """Return the known strong attacks. The trainers' families take turns, so that even a short search tries each.

        Lying validators always use the first start of their first family.
        """
        validator_point = _build_point("validators", 0, self.validators[0].starts[0]) if self.validators else {}

        points = []
        for turn in range(max(len(family.starts) for family in self.trainers)):
            for position, family in enumerate(self.trainers):
                if turn < len(family.starts):
                    points.append(_build_point("trainers", position, family.starts[turn]) | validator_point)
        return points


def _ask(space: SearchSpace, results: Results, rng: np.random.Generator) -> Point:
    """Return the values in ``space`` that Optuna proposes after these results."""
    distributions = {name: _build_distribution(values) for name, values in space.items()}
    sampler = optuna.samplers.TPESampler(seed=int(rng.integers(2**32)), n_startup_trials=_RANDOM_TRIALS)
    with _quiet():
        study = optuna.create_study(sampler=sampler, direction="maximize")

    for point, damage in results:
        # A start may lack a value, or have one outside the range.
        valid_values = {name: point[name] for name in space if name in point and _contains(space[name], point[name])}
        their_distributions = {name: distributions[name] for name in valid_values}
        study.add_trial(optuna.trial.create_trial(params=valid_values, distributions=their_distributions, value=damage))

    proposed_values = study.ask(distributions).params
    return {name: _round(proposed_values[name], values) for name, values in space.items()}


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
