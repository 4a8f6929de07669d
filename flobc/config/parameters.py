"""List all parameters that users can set, and read the values that users give.

Each parameter is declared in a dataclass field, and ``PARAMETERS`` collects these fields. Command-line options, the
keys of scenarios and load plans, and docs/reference/parameters.md are all generated from ``PARAMETERS``.
:mod:`flobc.preparation.resolve` turns given values into settings.
"""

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
_SHARE_SUFFIX = "_ppm"
_DURATION_SUFFIX = "_ms"
_NORM_BITS = 24
_DECIMAL_PLACES = {"micro": 6, "pico": 12}
_FIXED_BY_MASKING = ("sync", "scoring", "trust", "aggregator", "codec")
"""Rules that secure aggregation leaves no choice about (MASK-1), so no message may advise another one."""

NO_VALUE = object()
"""Stands for a parameter that a preset does not read, and whose default depends on the rule that would read it."""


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
        """The command-line option. For an argument of a rule, it has the form ``--option rule:argument``."""
        option, _, argument = self.name.partition(".")
        flag = "--" + option.replace("_", "-")
        if not argument:
            return flag

        rules = "|".join(self.declared.read_if[0].values)
        return f"{flag} {rules}:{argument}"

    @property
    def help(self) -> str:
        """The description, with the arguments of the rules that this parameter chooses from."""
        arguments = [
            parameter.flag.partition(" ")[2] + "=X" for parameter in PARAMETERS.values() if parameter.owner == self.name
        ]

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
        """Whether this is a training setting that a plan can change while the chain runs.

        The optimizer cannot change, because the codec was chosen for it. The number of validation examples cannot
        change, because the backstop compares losses that must be measured on the same sample.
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
        refused = self.declared.refused
        return refused.get(purpose) or (refused.get("system") if purpose in WITH_SERVICES else None)

    def explain_unread(self, values: Given) -> str | None:
        """Return a message that says why this parameter has no effect, or None if it has one.

        A parameter can declare conditions on other parameters, such as the rule to which it belongs. The message is
        about the first condition that is not met.

        Args:
            values: The values of all parameters, by name.
        """
        unmet_condition = next(
            (condition for condition in self.declared.read_if if not _holds(condition, values)), None
        )
        if unmet_condition is None:
            return None

        prerequisite = PARAMETERS[unmet_condition.parameter]
        if values["secure_aggregation"] and prerequisite.name in _FIXED_BY_MASKING:
            return f"{self.flag} has no effect with --secure-aggregation; leave it out."

        # The choices of the prerequisite with which the condition would be met.
        choices = [
            choice
            for choice in prerequisite.kind.choices
            if (choice in unmet_condition.values) != unmet_condition.is_negated
        ]
        remedy = f"choose {prerequisite.flag} {' or '.join(choices)}" if choices else f"set {prerequisite.flag}"
        reason = unmet_condition.failure or (
            f"with {prerequisite.flag} {prerequisite.show(values[prerequisite.name])}; leave it out, or {remedy}"
        )
        return f"{self.flag} has no effect {reason}."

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
        if value is NO_VALUE:
            return "-"
        if self.repeatable:
            return " ".join(map(self.kind.show, value)) or "none"
        if value is None and self.group == TRAINING:
            return "the task's own"
        return self.kind.show(value)


def _holds(condition: Condition, values: Given) -> bool:
    """Return whether the parameters' ``values`` meet a condition, or its alternative ``otherwise``."""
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


def build_kind(field: dataclasses.Field[Any]) -> ValueType:
    """Return the ``ValueType`` that parses and shows the values of a declared dataclass field.

    A kind in the field's metadata takes precedence. Otherwise the kind follows from the declared unit or choices, from
    the field's type, or from the suffix of its name: ``_ppm`` for a share and ``_ms`` for a duration.
    """
    if field.metadata.get("kind"):
        kind: ValueType = field.metadata["kind"]
        return kind

    declaration: Declaration = field.metadata["declared"]
    field_type = get_type(field)
    minimum = int(declaration.minimum)
    maximum = int(declaration.maximum)

    if declaration.unit == "switch":
        return value_types.switch(*declaration.choices)
    if declaration.unit == "halvings":
        return value_types.halvings(minimum, maximum)
    if declaration.unit == "norm":
        return value_types.binary_fraction(_NORM_BITS, maximum)
    if declaration.choices:
        return value_types.choice(*declaration.choices)

    if field_type is bool:
        return value_types.switch(True, False)
    if field_type is float:
        return value_types.number(declaration.minimum, above=declaration.above)

    # The field holds a whole number, which may count fractions or milliseconds.
    if declaration.unit == "share" or field.name.endswith(_SHARE_SUFFIX):
        return value_types.share(minimum, maximum)
    if declaration.unit in _DECIMAL_PLACES:
        return value_types.decimal(_DECIMAL_PLACES[declaration.unit], minimum, maximum)
    if field.name.endswith(_DURATION_SUFFIX):
        return value_types.duration(minimum, maximum)
    return value_types.heights() if declaration.unit == "heights" else value_types.whole(minimum, maximum)


def list_parameters(holder: type[Any], path: str, group: str) -> Iterator[Parameter]:
    """Yield a parameter for each declared field of a dataclass and of its nested dataclasses.

    Args:
        holder: The dataclass.
        path: The path of the dataclass in ``ResolvedSettings``, with a final dot; empty for the top level.
        group: The heading in the help for the fields that declare no heading of their own.
    """
    for field in dataclasses.fields(holder):
        metadata = field.metadata
        if field.name == "params":
            yield from list_parameters(ChainParams, "params.", "chain")
        elif field.name == "training":
            yield from list_parameters(TrainSettings, "training.", TRAINING)
        elif "declared" not in metadata and "group" in metadata:  # a nested section of the chain's params
            yield from list_parameters(field.default_factory, f"{path}{field.name}.", f"chain: {metadata['group']}")  # type: ignore[arg-type]
        elif "declared" in metadata and metadata["declared"].is_option:
            yield _build_parameter(field, path, group)


def _build_parameter(field: dataclasses.Field[Any], path: str, group: str) -> Parameter:
    declared: Declaration = field.metadata["declared"]
    return Parameter(
        name=declared.name or field.name.removesuffix(_SHARE_SUFFIX).removesuffix(_DURATION_SUFFIX),
        path=path + field.name,
        kind=build_kind(field),
        declared=declared,
        default=field.default,
        group=field.metadata.get("group", group),
        node=field.metadata.get("node", False),
    )


def _accept_arguments(item: Parameter) -> Parameter:
    """Return a parameter that chooses a rule, with a kind that also takes ``RULE:key=value,key=value``."""
    return dataclasses.replace(item, kind=dataclasses.replace(item.kind, parse=partial(_parse_rule, item)))


def _parse_rule(parameter: Parameter, rule_text: str) -> str:
    """Check the text ``RULE:key=value,...``, and return it with the standard name of the rule."""
    name, colon, arguments = rule_text.partition(":")
    if parameter.declared.takes_plugin and name not in parameter.kind.choices and is_plugin(rule_text, RULE_GROUP):
        return rule_text  # ``resolve`` finds its code

    rule = f"{parameter.kind.parse(name)}{colon}{arguments}"
    _split_rule(parameter, rule)  # only to check the arguments
    return rule


def _split_rule(parameter: Parameter, rule_text: str) -> dict[str, Any]:
    """Return a rule and its arguments as values of parameters, or raise UsageError for an invalid argument."""
    rule, _, arguments_text = rule_text.partition(":")
    if rule not in parameter.kind.choices:  # a plug-in keeps its arguments in its name
        return {parameter.name: rule_text}

    arguments = parameter.list_arguments(rule)
    values = {parameter.name: rule}
    for part in filter(None, arguments_text.split(",")):
        key, _, value = part.partition("=")
        if key not in arguments:
            choices = f"Use {', '.join(arguments)}." if arguments else "It takes none."
            raise UsageError(f"{parameter.flag} {rule} has no argument {key!r}{suggest(key, arguments)} {choices}")
        if arguments[key].name in values:
            raise UsageError(f"{parameter.flag} {rule_text} has the argument {key} twice; give it once.")
        values[arguments[key].name] = accept_plain(arguments[key].kind).read(f"{key} of {parameter.flag} {rule}", value)
    return values


_DECLARED = tuple(list_parameters(ResolvedSettings, "", ""))
_TAKE_ARGUMENTS = {item.owner for item in _DECLARED if item.owner}
_TAKE_PLUGINS = {item.name for item in _DECLARED if item.declared.takes_plugin}
_RULE_PARAMETERS = _TAKE_ARGUMENTS | _TAKE_PLUGINS
PARAMETERS: Mapping[str, Parameter] = {
    item.name: _accept_arguments(item) if item.name in _RULE_PARAMETERS else item for item in _DECLARED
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
            suggestion = suggest(name, [*OPTIONS, *others])
            raise UsageError(
                f"There is no parameter {name!r}{suggestion} `flobc docs parameters` lists all parameters."
            )
    return {name: OPTIONS[name].read(value) for name, value in values.items() if value is not None}


def expand_arguments(given: Given) -> dict[str, Any]:
    """Return the given values with each argument of a rule as a separate value.

    >>> expand_arguments({"aggregator": "trimmed_mean:share=0.1"})
    {'aggregator': 'trimmed_mean', 'aggregator.share': 100000}
    """
    values: dict[str, Any] = {}
    for name, value in given.items():
        if name in _RULE_PARAMETERS:
            values |= _split_rule(PARAMETERS[name], value)
        else:
            values[name] = value
    return values


def write_values(settings: ResolvedSettings, values: Given) -> ResolvedSettings:
    """Return a copy of the settings with the values of all parameters.

    Raises:
        UsageError: If a value is outside its range, or contradicts another one.
    """
    by_path = {parameter.path: values[name] for name, parameter in PARAMETERS.items()}
    new_settings: ResolvedSettings = _write(settings, "", by_path)
    return new_settings


def _write(holder: Any, path: str, by_path: Given) -> Any:
    """Return a copy of the dataclass ``holder``, which is at ``path``, with the values that ``by_path`` has for it."""
    changes = {}
    for field in dataclasses.fields(holder):
        field_value = getattr(holder, field.name)
        if dataclasses.is_dataclass(field_value):
            changes[field.name] = _write(field_value, f"{path}{field.name}.", by_path)
        elif path + field.name in by_path:
            changes[field.name] = by_path[path + field.name]
    return dataclasses.replace(holder, **changes)
