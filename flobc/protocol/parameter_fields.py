"""Parameters as dataclass fields. Each field declares the meaning and the range of its parameter."""

import sys
from collections.abc import Mapping, Sequence
from dataclasses import Field, dataclass, field, fields, is_dataclass
from typing import Any, Literal, get_args

from flobc.errors import UsageError
from flobc.protocol.plugin_rules import parse_pinned

PPM = 1_000_000
CodecName = Literal["float32", "int16", "sign", "sparse"]
CODECS: tuple[CodecName, ...] = get_args(CodecName)


@dataclass(frozen=True)
class Condition:
    """A condition under which a parameter is read: ``parameter`` has one of ``values``, as users write them.

    If it ``is_negated``, the parameter must have none of them. It also holds if the condition ``otherwise`` does.
    ``failure`` replaces the words that tell a user what is wrong and what to do.
    """

    parameter: str
    values: tuple[str, ...]
    is_negated: bool = False
    otherwise: Condition | None = None
    failure: str = ""


def when(parameter: str, *values: str) -> Condition:
    """Return the condition that ``parameter`` has one of ``values``."""
    return Condition(parameter, values)


def unless(parameter: str, *values: str, otherwise: Condition | None = None, failure: str = "") -> Condition:
    """Return the condition that ``parameter`` has none of ``values``."""
    return Condition(parameter, values, is_negated=True, otherwise=otherwise, failure=failure)


WITH_NOISE = unless("dp_noise_multiplier", "0", failure="without differential privacy; add --dp-epsilon")
WITHOUT_NOISE = Condition("dp_noise_multiplier", ("0",), failure="with differential privacy; leave it out")


@dataclass(frozen=True)
class Declaration:
    """The meaning and the range of one parameter. The default value is the default of the dataclass field.

    Attributes:
        description: A short explanation, shown to users.
        name: The name shown to users. If it is empty, they see the field's name without the unit. The name
            ``aggregator.share`` makes it an argument of a rule, as in ``--aggregator trimmed_mean:share=0.2``.
        minimum: The smallest allowed value.
        maximum: The largest allowed value of an integer.
        above: Whether ``minimum`` itself is not allowed.
        choices: The allowed values, if the parameter is one of some words.
        unit: How the stored value relates to what users write. The protocol stores whole numbers, because it has no
            floats. Leave it empty for fields that end in ``_ppm`` or ``_ms``.

            - ``share``: a percentage, stored in 1e-6 of a whole.
            - ``heights``: a number of blocks, or ``unbounded``.
            - ``micro``, ``pico``, ``norm``: a decimal number, stored in units of 1e-6, 1e-12 or 2^-24.
            - ``halvings``: a factor 2^-n, stored as n.
            - ``switch``: true or false, stored as the first or the second of ``choices``.

        is_option: Whether users can set the parameter.
        takes_plugin: Whether the pinned name of a user's rule is allowed besides the ``choices`` (CHAIN-32).
        is_rare: Whether ``flobc run`` has no option for it. Files, Python and the commands for systems still set it.
        read_if: The conditions that must all hold for the value to have an effect. Otherwise it is refused. The first
            condition of an argument names the rules that take it.
        refused: The purposes (``run``, ``simulation``, ``system``) that do not read it, each with the reason.
    """

    description: str
    name: str = ""
    minimum: float = 0
    maximum: float = 10**9
    above: bool = False
    choices: tuple[str, ...] = ()
    unit: Literal["", "share", "heights", "micro", "pico", "norm", "halvings", "switch"] = ""
    is_option: bool = True
    takes_plugin: bool = False
    is_rare: bool = False
    read_if: tuple[Condition, ...] = ()
    refused: Mapping[str, str] = field(default_factory=dict)

    def describe(self, value_type: type) -> str:
        """Return a text that says which values are allowed. ``value_type`` is the parameter's type."""
        if self.choices:
            return f"one of {', '.join(self.choices)}"
        if value_type is bool:
            return "true or false"
        if value_type is int:
            return f"a whole number from {self.minimum} to {show_bound(int(self.maximum))}"
        if value_type is float:
            return f"a number {'above' if self.above else 'of at least'} {self.minimum:g}"
        if value_type is tuple:
            return "a list of texts"
        return "a text"

    def allows(self, value: object, value_type: type) -> bool:
        """Return whether a value has the type ``value_type`` and is within the range."""
        if self.choices:
            return value in self.choices or (self.takes_plugin and parse_pinned(value) is not None)

        # Compare types exactly: isinstance() accepts a bool as an int, but the two have different encodings.
        allowed_types = (int, float) if value_type is float else (value_type,)
        if value_type is not object and type(value) not in allowed_types:
            return False
        if not isinstance(value, int | float):
            return True

        # The default of ``maximum`` is for integers only.
        maximum = sys.float_info.max if value_type is float else self.maximum
        if self.above:
            return self.minimum < value <= maximum
        return self.minimum <= value <= maximum


def declare(default: Any, description: str, *, notes: Mapping[str, Any] | None = None, **declared: Any) -> Any:
    """Return a dataclass field that declares a parameter.

    Everything else is derived from this declaration: command-line options, keys of scenarios, range checks and
    docs/reference/parameters.md (see flobc/config/parameters.py).

    Args:
        default: The field's default value. Its type is the parameter's type.
        description: A short explanation, shown to users.
        notes: Further items for the field's metadata.
        **declared: The other attributes of ``Declaration``.
    """
    return field(default=default, metadata={"declared": Declaration(description, **declared), **(notes or {})})


def get_type(item: Field[Any]) -> type:
    """Return the type of a declared field's values, or ``object`` if any type is allowed."""
    if item.default is None:
        return int if "int" in str(item.type) else object
    return type(item.default)


def convert_parameters(holder: Any) -> None:
    """Replace numpy numbers by Python numbers, and lists by tuples, in the fields of a new frozen dataclass.

    Users compute settings with numpy, for example in a sweep over learning rates.
    """
    for item in fields(holder):
        value = getattr(holder, item.name)
        if hasattr(value, "dtype") and getattr(value, "ndim", None) == 0:
            object.__setattr__(holder, item.name, value.item())
        elif isinstance(value, list) and isinstance(item.default, tuple):
            object.__setattr__(holder, item.name, tuple(value))


def validate_parameters(holder: Any, path: str = "") -> None:
    """Check the values of all declared fields, also in nested dataclasses (CHAIN-4, SYNC-1, TRUST-1, AGG-W1).

    Raises:
        UsageError: A value is not allowed. The message names the field after ``path``, its range and its value.
    """
    for parameter in fields(holder):
        value = getattr(holder, parameter.name)
        if is_dataclass(value):
            validate_parameters(value, f"{path}{parameter.name}.")
            continue

        declaration = parameter.metadata.get("declared")
        is_unset = value is None and "None" in str(parameter.type)
        if declaration is None or is_unset:
            continue

        value_type = get_type(parameter)
        if not declaration.allows(value, value_type):
            raise UsageError(f"{path}{parameter.name} must be {declaration.describe(value_type)}, not {value!r}.")


def show_bound(number: int) -> str:
    """Return a number as text. Large numbers of the form 2^n - 1 are written as a power, such as ``2^32 - 1``."""
    bits = number.bit_length()
    return f"2^{bits} - 1" if bits > 30 and number == 2**bits - 1 else str(number)


def compute_lower_median(values: Sequence[int]) -> int:
    """Return the median of ``values``, which must not be empty.

    If there are two middle values, the lower one is the median (ROUND-10).
    """
    return sorted(values)[(len(values) - 1) // 2]


def divide_up(numerator: int, denominator: int) -> int:
    """Return the quotient, rounded up. Unlike ``math.ceil`` of a division, this uses no float."""
    return -(-numerator // denominator)


def count_keys_bytes(validators: int) -> int:
    """Return the size of an encrypted update's keys: nonce, check, point, count, and a box for each validator."""
    return 3 * 32 + 4 + 32 * validators
