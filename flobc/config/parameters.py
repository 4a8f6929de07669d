"""List all parameters that users can set, and read the values that users give.

Each parameter is declared in a dataclass field, and ``PARAMETERS`` collects these fields. Command-line options, the
keys of scenarios and load plans, and docs/reference/parameters.md are all generated from ``PARAMETERS``.
:mod:`flobc.preparation.resolve` turns given values into settings.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from operator import attrgetter
from typing import Any

from flobc.config import value_types
from flobc.config.run_parameters import WITH_SERVICES, Purpose, ResolvedSettings
from flobc.config.value_types import ValueType, accept_plain
from flobc.errors import UsageError
from flobc.learning.task_api.train_settings import TrainSettings
from flobc.learning.user_code.plugins import RULE_GROUP, is_plugin, pin_function
from flobc.protocol.parameter_fields import Condition, Declaration, get_type
from flobc.protocol.params import ChainParams
from flobc.text.did_you_mean import suggest

Given = Mapping[str, Any]
"""The values that the user gave, by parameter name; parameters without a given value are absent."""

TRAINING = "local training"
FEDERATION = "federation"
_SHARE = "_ppm"
_DURATION = "_ms"
_NORM_BITS = 24
_PLACES = {"micro": 6, "pico": 12}
_FIXED_BY_MASKING = ("sync", "scoring", "trust", "aggregator", "codec")
"""Rules that secure aggregation leaves no choice about (MASK-1), so no message may advise another one."""


@dataclass(frozen=True)
class Parameter:
    """One parameter that users can set.

    Attributes:
        name: Its name in Python and in files. The argument of a rule has a dot, as in ``aggregator.share``.
        path: The path of its field in ``ResolvedSettings``, such as ``params.sync.scheme``.
        kind: Parses and shows its values.
        declared: What its field declares: description, range, and which rules read it.
        default: Its declared default, in the unit of the field.
        group: The heading under which help and documentation list it.
        node: Whether it concerns only the node and not the chain. A run can be resumed with another value of such a
            parameter.
    """

    name: str
    path: str
    kind: ValueType
    declared: Declaration
    default: Any
    group: str
    node: bool = False

    @property
    def owner(self) -> str:
        """The parameter that chooses the rule of which this one is an argument; empty if it is not an argument."""
        return self.name.rpartition(".")[0]

    @property
    def flag(self) -> str:
        """The command-line option. That of an argument includes the rules that take it."""
        option, _, argument = self.name.partition(".")
        flag = "--" + option.replace("_", "-")
        if not argument:
            return flag

        rules = "|".join(self.declared.read_if[0].values)
        return f"{flag} {rules}:{argument}"

    @property
    def help(self) -> str:
        """The description, with the arguments of the rules that this parameter chooses from."""
        arguments = [item.flag.partition(" ")[2] + "=X" for item in PARAMETERS.values() if item.owner == self.name]

        text = self.declared.description
        if arguments:
            text += f"; with arguments: {', '.join(arguments)}"
        if self.declared.takes_plugin:
            text += "; your own: module:object"
        return text

    @property
    def repeatable(self) -> bool:
        """Whether users can give the option several times."""
        return isinstance(self.default, tuple)

    @property
    def is_switch(self) -> bool:
        """Whether the parameter is true or false. On the command line, it is then ``--name`` or ``--no-name``."""
        return self.kind.choices == value_types.SWITCH_WORDS

    @property
    def flags(self) -> tuple[str, ...]:
        """All spellings of the command-line option."""
        return (self.flag, f"--no-{self.flag.removeprefix('--')}") if self.is_switch else (self.flag,)

    @property
    def is_of_chain(self) -> bool:
        """Whether this is a consensus parameter: all nodes agree on it, and only a reconfiguration can change it."""
        return self.path.startswith("params.")

    @property
    def is_steerable(self) -> bool:
        """Whether this is a training setting that a plan can change.

        The codec is chosen for one optimizer, and the backstop compares losses on one sample.
        """
        return self.group == TRAINING and self.name not in ("optimizer", "validation_examples")

    def get(self, settings: ResolvedSettings) -> Any:
        """Return the parameter's value in ``settings``."""
        return attrgetter(self.path)(settings)

    def list_arguments(self, rule: object) -> dict[str, Parameter]:
        """Return the arguments that this parameter's value ``rule`` takes, by their short names."""
        arguments = (item for item in PARAMETERS.values() if item.owner == self.name)
        return {item.name.partition(".")[2]: item for item in arguments if rule in item.declared.read_if[0].values}

    def explain_refusal(self, purpose: Purpose) -> str | None:
        """Return why the parameter does not serve this purpose, or None if it does."""
        return self.declared.refused.get("system" if purpose in WITH_SERVICES else purpose)

    def explain_unread(self, values: Given) -> str | None:
        """Return why nothing reads this parameter, or None if it is read. ``values`` are those of all parameters."""
        unmet = next((each for each in self.declared.read_if if not _holds(each, values)), None)
        if unmet is None:
            return None

        other = PARAMETERS[unmet.parameter]
        if values["secure_aggregation"] and other.name in _FIXED_BY_MASKING:
            return f"{self.flag} has no effect with --secure-aggregation; leave it out."

        fitting = [each for each in other.kind.choices if (each in unmet.values) != unmet.is_negated]
        remedy = f"choose {other.flag} {' or '.join(fitting)}" if fitting else f"set {other.flag}"
        failure = unmet.failure or f"with {other.flag} {other.show(values[other.name])}; leave it out, or {remedy}"
        return f"{self.flag} has no effect {failure}."

    def read(self, value: Any) -> Any:
        """Return a value that a Python program gave, checked like the same text on the command line.

        ``0.3`` and ``"30%"`` are the same share, ``10`` and ``"10s"`` the same time.

        Raises:
            UsageError: If the value is not of this parameter's kind, or outside its range.
        """
        if callable(value) and self.declared.takes_plugin:
            return pin_function(value)

        kind = accept_plain(self.kind)
        if self.repeatable:
            values = [value] if isinstance(value, str) else value
            if not isinstance(values, Sequence):  # a dict would lose its values, and a set has no order
                raise UsageError(f"{self.name} must be {kind.expected}, as a text or a list of texts, not {value!r}.")
            return tuple(kind.read(self.name, spell(item)) for item in values)
        return kind.read(self.name, spell(value))

    def show(self, value: Any) -> str:
        """Return a value in the notation that users write."""
        if self.repeatable:
            return " ".join(map(self.kind.show, value)) or "none"
        if value is None and self.group == TRAINING:
            return "the task's own"
        return self.kind.show(value)


def _holds(condition: Condition, values: Given) -> bool:
    shown = PARAMETERS[condition.parameter].show(values[condition.parameter])
    holds = (shown in condition.values) != condition.is_negated
    return holds or (condition.otherwise is not None and _holds(condition.otherwise, values))


def spell(value: Any) -> str:
    """Return a Python value as users write it on the command line."""
    if getattr(value, "ndim", None) == 0:  # a NumPy or torch number
        value = value.item()
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, float):
        return f"{Decimal(repr(value)):f}"  # without an exponent
    return value.hex() if isinstance(value, bytes) else str(value)


def build_kind(item: dataclasses.Field[Any]) -> ValueType:
    """Return the kind of a declared field. If the declaration has no unit, the end of the field's name gives it."""
    if item.metadata.get("kind"):
        kind: ValueType = item.metadata["kind"]
        return kind

    declared: Declaration = item.metadata["declared"]
    field_type = get_type(item)
    minimum = int(declared.minimum)
    maximum = int(declared.maximum)

    if declared.unit == "switch":
        return value_types.switch(*declared.choices)
    if declared.unit == "halvings":
        return value_types.halvings(minimum, maximum)
    if declared.unit == "norm":
        return value_types.binary_fraction(_NORM_BITS, maximum)
    if declared.choices:
        return value_types.choice(*declared.choices)

    if field_type is bool:
        return value_types.switch(True, False)
    if field_type is float:
        return value_types.number(declared.minimum, above=declared.above)

    # The field holds a whole number, which may count fractions or milliseconds.
    if declared.unit == "share" or item.name.endswith(_SHARE):
        return value_types.share(minimum, maximum)
    if declared.unit in _PLACES:
        return value_types.decimal(_PLACES[declared.unit], minimum, maximum)
    if item.name.endswith(_DURATION):
        return value_types.duration(minimum, maximum)
    return value_types.heights() if declared.unit == "heights" else value_types.whole(minimum, maximum)


def list_parameters(holder: type[Any], path: str, group: str) -> Iterator[Parameter]:
    """Yield a parameter for each declared field of the dataclass at ``path`` and of nested dataclasses."""
    for item in dataclasses.fields(holder):
        notes = item.metadata
        if item.name == "params":
            yield from list_parameters(ChainParams, "params.", "chain")
        elif item.name == "training":
            yield from list_parameters(TrainSettings, "training.", TRAINING)
        elif "declared" not in notes and "group" in notes:
            yield from list_parameters(item.default_factory, f"{path}{item.name}.", f"chain: {notes['group']}")  # type: ignore[arg-type]
        elif "declared" in notes and notes["declared"].is_option:
            yield _build_parameter(item, path, group)


def _build_parameter(item: dataclasses.Field[Any], path: str, group: str) -> Parameter:
    declared: Declaration = item.metadata["declared"]
    return Parameter(
        name=declared.name or item.name.removesuffix(_SHARE).removesuffix(_DURATION),
        path=path + item.name,
        kind=build_kind(item),
        declared=declared,
        default=item.default,
        group=item.metadata.get("group", group),
        node=item.metadata.get("node", False),
    )


def _accept_arguments(item: Parameter) -> Parameter:
    """Return a parameter that chooses a rule, with a kind that also takes ``RULE:key=value,key=value``."""
    return dataclasses.replace(item, kind=dataclasses.replace(item.kind, parse=partial(_parse_rule, item)))


def _parse_rule(item: Parameter, given: str) -> str:
    name, colon, arguments = given.partition(":")
    if item.declared.takes_plugin and name not in item.kind.choices and is_plugin(given, RULE_GROUP):
        return given  # ``resolve`` finds its code

    rule = f"{item.kind.parse(name)}{colon}{arguments}"
    _split_rule(item, rule)
    return rule


def _split_rule(item: Parameter, given: str) -> dict[str, Any]:
    """Return a rule and its arguments as values of parameters, or raise UsageError for an invalid argument."""
    rule, _, text = given.partition(":")
    if rule not in item.kind.choices:  # a plug-in keeps its arguments in its name
        return {item.name: given}

    known = item.list_arguments(rule)
    values = {item.name: rule}
    for part in filter(None, text.split(",")):
        key, _, value = part.partition("=")
        if key not in known:
            choices = f"Use {', '.join(known)}." if known else "It takes none."
            raise UsageError(f"{item.flag} {rule} has no argument {key!r}{suggest(key, known)} {choices}")
        if known[key].name in values:
            raise UsageError(f"{item.flag} {given} has the argument {key} twice; give it once.")
        values[known[key].name] = accept_plain(known[key].kind).read(f"{key} of {item.flag} {rule}", value)
    return values


_DECLARED = tuple(list_parameters(ResolvedSettings, "", ""))
_TAKE_ARGUMENTS = {item.owner for item in _DECLARED if item.owner}
_TAKE_PLUGINS = {item.name for item in _DECLARED if item.declared.takes_plugin}
_RULES = _TAKE_ARGUMENTS | _TAKE_PLUGINS
PARAMETERS: Mapping[str, Parameter] = {
    item.name: _accept_arguments(item) if item.name in _RULES else item for item in _DECLARED
}
"""All parameters by name, including the arguments of rules."""
OPTIONS: Mapping[str, Parameter] = {name: item for name, item in PARAMETERS.items() if not item.owner}
"""The parameters that users set by name."""


def list_options(purpose: Purpose) -> list[Parameter]:
    """Return the parameters that users can set for a purpose."""
    return [item for item in OPTIONS.values() if not item.explain_refusal(purpose)]


def read_values(values: Mapping[str, Any], others: Iterable[str] = ()) -> Given:
    """Return the parameters that a Python program gave, parsed and checked.

    Args:
        values: The values by parameter. None means that a parameter was not given.
        others: Names that the caller accepts besides the parameters. An error message may suggest them.

    Raises:
        UsageError: If a name is unknown, or a value is invalid.
    """
    for name in values:
        if name not in OPTIONS:
            near = suggest(name, [*OPTIONS, *others])
            raise UsageError(f"There is no parameter {name!r}{near} `flobc docs parameters` lists all parameters.")
    return {name: OPTIONS[name].read(value) for name, value in values.items() if value is not None}


def expand_arguments(given: Given) -> dict[str, Any]:
    """Return the given values with each argument of a rule as a separate value.

    >>> expand_arguments({"aggregator": "trimmed_mean:share=0.1"})
    {'aggregator': 'trimmed_mean', 'aggregator.share': 100000}
    """
    values: dict[str, Any] = {}
    for name, value in given.items():
        if name in _RULES:
            values |= _split_rule(PARAMETERS[name], value)
        else:
            values[name] = value
    return values


def write_values(settings: ResolvedSettings, values: Given) -> ResolvedSettings:
    """Return a copy of the settings with the values of all parameters.

    Raises:
        UsageError: If a value is outside its range, or contradicts another one.
    """
    by_path = {item.path: values[name] for name, item in PARAMETERS.items()}
    written: ResolvedSettings = _write(settings, "", by_path)
    return written


def _write(holder: Any, path: str, by_path: Given) -> Any:
    changes = {}
    for item in dataclasses.fields(holder):
        inner = getattr(holder, item.name)
        if dataclasses.is_dataclass(inner):
            changes[item.name] = _write(inner, f"{path}{item.name}.", by_path)
        elif path + item.name in by_path:
            changes[item.name] = by_path[path + item.name]
    return dataclasses.replace(holder, **changes)
