"""Parse the values that users write in options and files, and show values in the same notation.

Quantities carry their unit: ``200ms`` is 200, ``30%`` is 300,000, ``5MB/s`` is 5,000,000.
"""

import ast
import contextlib
import math
import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from decimal import Decimal, InvalidOperation
from functools import partial
from pathlib import Path
from typing import Any

from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.device import DEVICE_PATTERN
from flobc.protocol.parameter_fields import PPM, show_bound
from flobc.protocol.sync_schemes import UNBOUNDED_STALENESS
from flobc.text.did_you_mean import suggest

_QUANTITY = re.compile(r"([0-9]+(?:\.[0-9]+)?) ?([a-zA-Z%/]+)")
_MS = {"s": 1_000, "ms": 1, "min": 60_000, "h": 3_600_000}
_BYTES = {"MB/s": 10**6, "kB/s": 10**3, "GB/s": 10**9, "B/s": 1}
_SHARES = {"%": PPM // 100}
"""These tables map units to their sizes. If a value has no unit, the error message suggests the table's first unit."""
MAX_CHARACTERS = 200
"""Maximum length of a value in a file. Error messages cut longer values to this length."""


@dataclass(frozen=True)
class ValueType:
    """A kind of value, such as a duration.

    Attributes:
        metavar: What stands for a value in a command's help, such as TIME.
        expected: The valid values in words, to follow "must be".
        parse: Turns text into a value. It raises ValueError if the text is not ``expected``, or UsageError with a more
            precise message.
        show: Turns a value into the text that a user would write.
        choices: The words that it accepts, for suggestions.
        units: The units that it accepts. A message suggests the first one for a bare number.
        minimum: The lower limit of a number or quantity.
        maximum: Its upper limit.
    """

    metavar: str
    expected: str
    parse: Callable[[str], Any]
    show: Callable[[Any], str] = str
    choices: tuple[str, ...] = ()
    units: tuple[str, ...] = ()
    minimum: float = -math.inf
    maximum: float = math.inf

    def read(self, name: str, raw_text: str) -> Any:
        """Parse ``raw_text``, the text that a user wrote for the option or key ``name``.

        Raises:
            UsageError: If it is not of this kind. The message may suggest a correction.
        """
        try:
            return self.parse(raw_text)
        except ValueError:
            shown = raw_text if len(raw_text) <= MAX_CHARACTERS else raw_text[:MAX_CHARACTERS] + "..."
            raise UsageError(f"{name} must be {self.expected}, not {shown!r}{self._suggest(raw_text)}") from None

    def _suggest(self, raw_text: str) -> str:
        """Return the end of an error message: a guess at the intended choice or unit, or else a full stop."""
        if self.choices:
            return suggest(raw_text, self.choices)
        if self.units and re.fullmatch(r"[0-9]+(\.[0-9]+)?", raw_text):
            return f"; did you mean {raw_text}{self.units[0]}?"

        # The unit may be right except for its case, as in 5mb/s.
        match = _QUANTITY.fullmatch(raw_text)
        units_by_lower_case = {unit.lower(): unit for unit in self.units}
        if match and match[2] not in self.units and match[2].lower() in units_by_lower_case:
            return f"; did you mean {match[1]}{units_by_lower_case[match[2].lower()]}?"
        return "."


_HOUR_MS = 3_600_000
_YEAR_MS = 366 * 24 * _HOUR_MS


def duration(min_ms: int = 0, max_ms: int = _YEAR_MS) -> ValueType:
    """Return the kind for durations. Values are whole milliseconds."""
    limits = []
    if min_ms:
        limits.append(f"at least {_show(min_ms, _MS)}")
    if max_ms < _YEAR_MS and max_ms % _HOUR_MS == 0:  # only a limit of whole hours below the default is mentioned
        limits.append(f"at most {_show(max_ms, _MS)}")

    subject = f"a time of {' and '.join(limits)}" if limits else "a time"
    expected = f"{subject} with its unit (ms, s, min or h), such as 200ms or 10s"
    return _quantity("TIME", expected, _MS, min_ms, max_ms)


def short_duration() -> ValueType:
    """Return the kind for durations that are multiplied by thousands. Values are whole microseconds."""
    expected = "a time of at most an hour with its unit (ms or s), such as 1.5ms"
    return _quantity("TIME", expected, {"ms": 1_000, "s": 1_000_000}, 0, 1_000 * _HOUR_MS)


def rate() -> ValueType:
    """Return the kind for data rates. Values are bytes per second."""
    expected = "bytes per second with their unit (B/s, kB/s, MB/s or GB/s), such as 5MB/s"
    return _quantity("RATE", expected, _BYTES, 1, 10**15)


def share(min_ppm: int = 0, max_ppm: int = PPM) -> ValueType:
    """Return the kind for percentages. Values are parts per million."""
    bounds = f"from {_show(min_ppm, _SHARES)} to {_show(max_ppm, _SHARES)}"
    return _quantity("SHARE", f"a share {bounds}, such as 30%", _SHARES, min_ppm, max_ppm)


def whole(minimum: int, maximum: int = 10**9, metavar: str = "N") -> ValueType:
    """Return the kind for whole numbers from ``minimum`` to ``maximum``."""

    def parse(raw_text: str) -> int:
        if not re.fullmatch(r"[0-9]{1,20}", raw_text) or not minimum <= int(raw_text) <= maximum:
            raise ValueError
        return int(raw_text)

    expected = f"a whole number from {minimum} to {show_bound(maximum)}"
    return ValueType(metavar, expected, parse, minimum=minimum, maximum=maximum)


def heights() -> ValueType:
    """Return the kind for a number of blocks, or ``unbounded``."""
    count_kind = whole(0, UNBOUNDED_STALENESS)
    return ValueType(
        "N",
        "a whole number or unbounded",
        parse=lambda raw_text: UNBOUNDED_STALENESS if raw_text == "unbounded" else count_kind.parse(raw_text),
        show=lambda value: "unbounded" if value == UNBOUNDED_STALENESS else str(value),
        choices=("unbounded",),
        minimum=count_kind.minimum,
        maximum=count_kind.maximum,
    )


def number(minimum: float = 0.0, maximum: float = math.inf, *, above: bool = False) -> ValueType:
    """Return the kind for decimal numbers from ``minimum`` to ``maximum``.

    If ``above`` is True, ``minimum`` is excluded.
    """
    up_to = "" if maximum == math.inf else f" and up to {maximum:g}"

    def parse(raw_text: str) -> float:
        try:
            value = float(Decimal(raw_text))
        except InvalidOperation:
            raise ValueError from None
        if not (math.isfinite(value) and minimum <= value <= maximum) or (above and value == minimum):
            raise ValueError
        return value

    expected = f"a number {'above' if above else 'of at least'} {minimum:g}{up_to}"
    lowest = math.nextafter(minimum, math.inf) if above else minimum
    return ValueType("X", expected, parse, lambda value: f"{value:g}", minimum=lowest, maximum=maximum)


def decimal(places: int, minimum: int, maximum: int) -> ValueType:
    """Return the type of a setting that is written as a decimal number and stored as a scaled integer.

    Args:
        places: The most digits after the point. The stored integer is the number times 10^``places``, so with 3 places
            "0.25" is stored as 250.
        minimum: The smallest allowed value, as a stored integer.
        maximum: The largest allowed value, as a stored integer.
    """
    scale = 10**places

    def parse(raw_text: str) -> int:
        # The errors need no message, because the caller builds one from ``expected``.
        try:
            scaled_value = Decimal(raw_text) * scale
        except InvalidOperation:
            raise ValueError from None

        is_whole = scaled_value.is_finite() and scaled_value == int(scaled_value)
        if not is_whole or not minimum <= scaled_value <= maximum:
            raise ValueError
        return int(scaled_value)

    def show(scaled_value: int) -> str:
        return f"{Decimal(scaled_value) / scale:f}"

    low = minimum / scale
    high = maximum / scale
    expected = f"a number from {low:g} to {high:g} with at most {places} decimals"
    return ValueType(metavar="X", expected=expected, parse=parse, show=show, minimum=low, maximum=high)


_SYNONYMS = {
    "fedavg": "weighted_mean",
    "mean": "weighted_mean",
    "average": "weighted_mean",
    "fedmedian": "median",
    "fedtrimmedavg": "trimmed_mean",
    "multikrum": "multi_krum",
    "rfa": "geometric_median",
    "float": "float32",
    "fp32": "float32",
    "bf16": "bfloat16",
}
"""Well-known names for choices that have another name here. They are accepted wherever that choice exists."""


def choice(*names: str) -> ValueType:
    """Return the kind for values that must be one of ``names``, or a well-known synonym of one."""

    def parse(raw_text: str) -> str:
        name = raw_text if raw_text in names else _SYNONYMS.get(raw_text.lower())
        if name not in names:
            raise ValueError
        return names[names.index(name)]  # a plain str, even if ``raw_text`` remembers its place in a file

    return ValueType("|".join(names), f"one of {', '.join(names)}", parse, choices=names)


def device() -> ValueType:
    """Return the kind for the device of a node. ``gpu`` is a synonym of ``cuda``."""

    def parse(raw_text: str) -> str:
        name = raw_text.lower().replace("gpu", "cuda")
        if not re.fullmatch(DEVICE_PATTERN, name):
            raise ValueError
        return name

    return ValueType("auto|cpu|cuda[:N]", "one of auto, cpu, cuda, or a GPU such as cuda:1", parse)


SWITCH_WORDS = ("true", "false")


def switch(on: object, off: object) -> ValueType:
    """Return the kind for ``true`` and ``false``, which stand for the values ``on`` and ``off``."""
    values = (on, off)
    return ValueType(
        "true|false",
        "true or false",
        parse=lambda raw_text: values[SWITCH_WORDS.index(raw_text.lower())],
        show=lambda value: SWITCH_WORDS[values.index(value)],
        choices=SWITCH_WORDS,
    )


def halvings(minimum: int, maximum: int) -> ValueType:
    """Return the kind for the factors 1, 0.5, 0.25 and so on. Values are the number of halvings, within this range."""
    factors = [2.0**-count for count in range(maximum + 1)]
    first_factors = ", ".join(f"{factor:g}" for factor in factors[minimum : minimum + 3])
    return ValueType(
        "X",
        f"{first_factors} or a further half, down to 2^-{maximum}",
        parse=lambda raw_text: factors.index(float(raw_text), minimum),
        show=lambda count: f"{Decimal(factors[count]):f}",
    )


def binary_fraction(bits: int, maximum: int) -> ValueType:
    """Return the kind for decimal numbers that are stored as whole numbers of 2^-``bits``, up to ``maximum``.

    A number is rounded up, so that only 0 is stored as 0, which often means "no limit".
    """
    numbers = number(0, maximum >> bits)
    return replace(
        numbers,
        parse=lambda raw_text: math.ceil(math.ldexp(numbers.parse(raw_text), bits)),
        show=lambda value: repr(math.ldexp(value, -bits)).removesuffix(".0"),
    )


def text(expected: str, check: Callable[[str], object] = len, *, metavar: str = "TEXT") -> ValueType:
    """Return the kind for texts that are not empty. ``check`` raises UsageError for an invalid text."""

    def parse(raw_text: str) -> str:
        if not raw_text:
            raise ValueError
        check(raw_text)
        return raw_text

    return ValueType(metavar, expected, parse)


def digest(metavar: str = "DIGEST") -> ValueType:
    """Return the kind for SHA-256 digests and public keys, which users write in hex."""

    def parse(raw_text: str) -> bytes:
        value = bytes.fromhex(raw_text)
        if len(value) != 32:
            raise ValueError
        return value

    return ValueType(metavar, "64 hex digits", parse, bytes.hex)


NO_SIZES = "none"
SHARD_SIZES = "shards"
_SIZE = whole(0, 10**15)


def sizes() -> ValueType:
    """Return the kind for the trainers' numbers of examples, in their order. Values are texts such as ``900,100``."""

    def parse(raw_text: str) -> str:
        if raw_text in (NO_SIZES, SHARD_SIZES):
            return raw_text
        parts = raw_text.strip("[]()").split(",")  # a list of a Python program arrives with its brackets
        return ",".join(str(_SIZE.parse(part.strip())) for part in parts)

    expected = f"a whole number for each trainer, such as 900,100, or {SHARD_SIZES} or {NO_SIZES}"
    return ValueType("SIZES", expected, parse)


NO_COMMON_EXAMPLES = "none"
FROM_DATA = "from-data"
NO_TRAINERS = "none"


def names(expected: str) -> ValueType:
    """Return the kind for a set of names. Values are sorted texts such as ``north,south``, or ``NO_TRAINERS``."""

    def parse(raw_text: str) -> str:
        parts = [part.strip() for part in raw_text.split(",")]
        if raw_text.startswith(("[", "(")):  # a list of a Python program arrives as its text
            with contextlib.suppress(SyntaxError, TypeError, ValueError):
                parts = [str(part) for part in ast.literal_eval(raw_text)]
        if not all(parts):
            raise ValueError(raw_text)
        return ",".join(sorted(set(parts))) or NO_TRAINERS

    return ValueType("LIST", f"{expected} with commas between them, or {NO_TRAINERS}", parse)


def path(metavar: str = "PATH") -> ValueType:
    """Return the kind for paths. Values are absolute, and ``~`` is replaced by the user's home directory."""

    def parse(raw_text: str) -> Path:
        try:
            return expand_path(raw_text)
        except UsageError as error:  # ``ValueType.read`` reports it with the option's name
            raise ValueError from error

    return ValueType(metavar, "a path", parse, lambda value: "none" if value is None else str(value))


def expand_path(raw_text: str) -> Path:
    """Return an absolute path with ``~`` expanded.

    Raises:
        UsageError: If it is empty, or names the home directory of an unknown user.
    """
    if not raw_text:  # usually from an unset variable in a script, so it must not mean the working directory
        raise UsageError("A path must not be empty; write . for the directory you are in.")
    try:
        return Path(raw_text).expanduser().absolute()
    except RuntimeError as error:
        raise UsageError(f"Cannot find the home directory in {raw_text!r}; write the path in full.") from error


def accept_plain(kind: ValueType) -> ValueType:
    """Return a kind that also accepts a number without a unit, as command-line options do.

    For a duration, ``10`` then means ``10s``. For a share, ``0.3`` means ``30%``. Other kinds are returned unchanged.
    """
    unit = kind.units[0] if kind.units else ""
    factor = {"s": 1, "%": 100}.get(unit)
    if factor is None:
        return kind

    def parse(raw_text: str) -> Any:
        is_plain = re.fullmatch(r"[0-9]+(\.[0-9]+)?", raw_text)
        return kind.parse(f"{Decimal(raw_text) * factor:f}{unit}" if is_plain else raw_text)

    return replace(kind, parse=parse)


def _quantity(metavar: str, expected: str, sizes: dict[str, int], minimum: int, maximum: int) -> ValueType:
    """Return the kind for a number with a unit, such as ``200ms``.

    ``sizes`` gives the size of each unit in the base unit. Values and both limits are whole numbers of the base unit.
    """

    def parse(raw_text: str) -> int:
        match = _QUANTITY.fullmatch(raw_text)
        if not match or match[2] not in sizes:
            raise ValueError
        value = Decimal(match[1]) * sizes[match[2]]
        if value != int(value) or not minimum <= value <= maximum:
            raise ValueError
        return int(value)

    show = partial(_show, sizes=sizes)
    return ValueType(metavar, expected, parse, show, units=tuple(sizes), minimum=minimum, maximum=maximum)


def _show(value: int, sizes: dict[str, int]) -> str:
    """Return a quantity as text, in the largest unit that gives a whole number, or else in the smallest unit."""
    ascending_units = sorted(sizes, key=lambda name: sizes[name])
    whole_units = [name for name in ascending_units if value and value % sizes[name] == 0]
    unit = whole_units[-1] if whole_units else ascending_units[0]
    return f"{Decimal(value) / sizes[unit]:f}{unit}"
