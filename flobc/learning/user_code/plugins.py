"""Plug-ins: attacks and rules that a user wrote, named ``module:object`` or ``file.py:object``, or by an entry point.

Theory of operation: arguments follow the name, as in ``mine:bulyan:f=2``. They are checked against the signature of
the object. An installed package can give its objects short names in the entry point groups ``flobc.attacks`` and
``flobc.rules``.

A rule is part of the consensus, so a chain holds its name with the digest of its code (``pin_rule``). That name is
never a reason to import anything. Only ``allow_rules`` says which code may run, and the digest of the files is compared
before they are imported (CHAIN-33).
"""

import inspect
import math
import re
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from flobc.errors import UsageError, VerificationError
from flobc.learning.user_code.importing import Code, find_code, import_current, import_object
from flobc.learning.user_code.signatures import read_signature
from flobc.protocol.context import Context
from flobc.protocol.params import ChainParams, list_plugin_rules
from flobc.protocol.plugin_rules import (
    MAX_NAME_BYTES,
    PROGRAM,
    PinnedRule,
    Plugin,
    get_function,
    parse_pinned,
    set_function,
    set_loader,
)
from flobc.text.did_you_mean import suggest

ATTACK_GROUP = "flobc.attacks"
RULE_GROUP = "flobc.rules"
ALLOW_VARIABLE = "FLOBC_ALLOW_RULES"
_TYPES: dict[str, type] = {"int": int, "float": float, "bool": bool, "str": str}
_given_functions: dict[str, Callable[..., Any]] = {}
"""The rules that this program gave as functions, by their pinned names."""


def list_installed(group: str) -> dict[str, str]:
    """Return ``module:object`` for each name that installed packages have entered in a group. Nothing is imported."""
    from importlib.metadata import entry_points  # noqa: PLC0415 - would slow down the start of every command

    return {point.name: f"{point.module}:{point.attr}" for point in entry_points(group=group)}


def split_arguments(text: str) -> tuple[str, str]:
    """Return the name and the arguments in ``NAME[:key=value,...]``. The name may be ``module:object``.

    Examples:
        >>> split_arguments("mine:bulyan:f=2"), split_arguments("mine:bulyan"), split_arguments("gaussian:std=1")
        (('mine:bulyan', 'f=2'), ('mine:bulyan', ''), ('gaussian', 'std=1'))
    """
    first, _, rest = text.partition(":")
    second, _, arguments = rest.partition(":")
    if not second or "=" in second:
        return first, rest
    return f"{first}:{second}", arguments


def is_plugin(text: str, group: str) -> bool:
    """Return whether a name with its arguments has the form ``module:object``, or is an entry point of the group."""
    name = split_arguments(text)[0]
    return ":" in name or name in list_installed(group)


def find_source(name: str, group: str, what: str, shipped: Collection[str] = ()) -> str:
    """Return ``module:object`` for a name that is not shipped.

    Args:
        name: ``module:object``, or the name of an entry point.
        group: The group of entry points to search.
        what: ``attack`` or ``rule``, for the message.
        shipped: The shipped names, which the message suggests too.

    Raises:
        UsageError: There is no such entry point. The message suggests a similar name.
    """
    if ":" in name:
        return name

    installed_sources = list_installed(group)
    if name not in installed_sources:
        known_names = [*shipped, *installed_sources]
        choices = f"one of {', '.join(known_names)}, or " if known_names else ""
        raise UsageError(
            f"There is no {what} {name!r}{suggest(name, known_names)} Use {choices}your own as module:object."
        )
    return installed_sources[name]


def require_code(source: str, directory: Path | None = None) -> Code:
    """Return the files of ``module:object``, without importing them.

    Raises:
        UsageError: There is no such file.
    """
    module = source.partition(":")[0]
    code = find_code(module, directory or Path.cwd())
    if code is None:
        raise UsageError(
            f"There is no file for {source}; put the plug-in into its own file, and run this in that file's "
            "folder, or give its path as folder/file.py:object."
        )
    return code


def load_plugin(source: str) -> Any:
    """Import and return ``module:object``. The module ``__main__`` is the running program.

    Raises:
        UsageError: The object cannot be found or imported.
    """
    module, _, name = source.partition(":")
    if module == PROGRAM:
        return import_object(module, name, Path.cwd())
    return import_current(source, require_code(source))


def read_arguments(
    text: str, target: Callable[..., Any], what: str, *, inputs: int = 0, minimum: float = -math.inf
) -> dict[str, Any]:
    """Parse the options of an attack or a rule.

    Args:
        text: The options as ``key=value,...``.
        target: The function or class that gets them. A value has the type of its parameter's annotation or default.
        what: What ``target`` is, for messages.
        inputs: How many positional arguments ``target`` gets before the options.
        minimum: The smallest number that an option may be.

    Returns:
        Keyword arguments for ``target``.

    Raises:
        UsageError: An option is unknown, repeated, missing or invalid.
    """
    signature = read_signature(target)
    parameters = dict(list(signature.parameters.items())[inputs:])

    values = {}
    for option in filter(None, text.split(",")):
        key, _, value = option.partition("=")
        if key not in parameters:
            choices = f"Use {', '.join(parameters)}." if parameters else "It takes no options."
            raise UsageError(f"The {what} has no option {key!r}{suggest(key, parameters)} {choices}")
        if key in values:
            raise UsageError(f"The option {key} of the {what} is given twice; give it once.")
        values[key] = _read_value(value, parameters[key], f"{key} of the {what}", minimum)

    placeholders = [None] * inputs
    try:
        signature.bind(*placeholders, **values)
    except TypeError as error:
        with_context = " with a context" if inputs else ""
        raise UsageError(f"The {what} cannot be called{with_context} ({error}); see `flobc docs plugins`.") from error
    return values


def _read_value(text: str, parameter: inspect.Parameter, what: str, minimum: float) -> object:
    """Parse an option's value as the type of its parameter's annotation or default, or else as a number.

    ``what`` names the option in messages. A number must be finite and at least ``minimum``.
    """
    annotation = getattr(parameter.annotation, "__name__", str(parameter.annotation))
    kind = _TYPES.get(annotation) or _TYPES.get(type(parameter.default).__name__)
    if kind is str:
        return text
    if kind is bool:
        if text not in ("true", "false"):
            raise UsageError(f"Expected true or false for {what}, but found {text!r}.")
        return text == "true"

    parse = kind or (int if text.lstrip("-").isdecimal() else float)
    try:
        value: float = parse(text)
    except ValueError:
        value = math.nan

    if not (value >= minimum and abs(value) != math.inf):
        expected = "a whole number" if kind is int else "a number"
        if minimum >= 0:
            expected += f" of at least {minimum}"
        raise UsageError(f"Expected {expected} for {what}, but found {text!r}.")
    return value


def pin_rule(text: str) -> str:
    """Return the name under which params hold the rule that a user asks for, and allow its code (CHAIN-32).

    ``text`` may end with ``#DIGEST``, as a chain shows it. The code must then have this digest.

    Raises:
        UsageError: There is no such rule, or it does not take these arguments.
    """
    requested_rule, _, digest = text.partition("#")
    name, arguments = split_arguments(requested_rule)
    source = find_source(name, RULE_GROUP, "rule")

    sorted_arguments = ",".join(sorted(filter(None, arguments.split(","))))
    pinned_name = str(PinnedRule(source, sorted_arguments, digest or require_code(source).compute_digest().hex()))
    if parse_pinned(pinned_name) is None:
        digest_characters = 1 + 64  # "#" and the digest in hexadecimal
        raise UsageError(
            f"A chain cannot hold the name {text!r}; write module:object:key=value in ASCII, without spaces or '#', "
            f"and with at most {MAX_NAME_BYTES - digest_characters} characters."
        )

    allow_rules([source])
    # Load it now, so that wrong code or arguments are refused before a chain holds the name.
    get_function(pinned_name)
    return pinned_name


def pin_function(function: Callable[..., Any]) -> str:
    """Return the pinned name of a rule that a program gives as a function, and allow it.

    Raises:
        UsageError: It is not a function, or cannot be called with a context.
    """
    from flobc.learning.user_code import function_digest  # noqa: PLC0415 - no service needs it

    name = re.sub(r"\W", "", function_digest.find_function(function).__name__, flags=re.ASCII) or "rule"
    plugin = _bind(function, name, arguments="")
    digest = function_digest.compute_function_digest(function)

    pinned_name = str(PinnedRule(source=f"{PROGRAM}:{name}", arguments="", digest=digest.hex()))
    set_function(pinned_name, plugin)
    _given_functions[pinned_name] = function
    return pinned_name


@contextmanager
def explaining_changed_functions(params: ChainParams) -> Iterator[None]:
    """Context manager: turn a VerificationError into a UsageError if a rule given as a function has changed.

    Such a rule's digest covers the variables that it reads. If they have changed since the chain got the digest, the
    failure is no sign of an invalid chain.
    """
    try:
        yield
    except VerificationError as error:
        for rule in list_plugin_rules(params):
            if str(rule) in _given_functions and pin_function(_given_functions[str(rule)]) != str(rule):
                raise UsageError(
                    f"The chain cannot be verified, because variables that its rule {rule.source} reads have changed; "
                    "set them back, and keep arguments in a functools.partial and memory in context.state."
                ) from error
        raise


def allow_rules(names: Iterable[str]) -> None:
    """Let this process import these rules if a chain names them with the digest that their code has here.

    Each name is ``module:object``, ``file.py:object`` or an entry point.

    Raises:
        UsageError: There is no such entry point.
    """
    for name in filter(None, map(str.strip, names)):
        source = find_source(split_arguments(name)[0], RULE_GROUP, "rule")
        set_loader(source, partial(_load_rule, source, Path.cwd()))


def require_rules(params: ChainParams) -> None:
    """Load the rules that these params name, before a round depends on them.

    Raises:
        UsageError: A rule is not allowed, or its code differs from the chain's.
    """
    for rule in list_plugin_rules(params):
        get_function(str(rule))


def load_own_rules(params: ChainParams) -> None:
    """Allow and load the rules of a run or system that the user continues, like its task.

    Raises:
        UsageError: A rule's code is missing, or differs from the chain's.
    """
    allow_rules(rule.source for rule in list_plugin_rules(params))
    require_rules(params)


def _load_rule(source: str, directory: Path, rule: PinnedRule) -> Plugin:
    """Import a rule and bind its arguments, but only if its files have the digest that the chain holds."""
    code = require_code(source, directory)
    digest = code.compute_digest().hex()
    if digest != rule.digest:
        raise UsageError(
            f"The code or the requirements of the rule {source} differ from the chain's (digest {digest[:12]} here, "
            f"{rule.digest[:12]} in the chain); use the files with which the chain was made."
        )
    return _bind(import_current(source, code), source, rule.arguments)


def _bind(function: object, source: str, arguments: str) -> Plugin:
    """Return a function with its arguments, in the form in which the protocol calls it."""
    from flobc.learning.user_code.rule_state import decode_state, encode_state  # noqa: PLC0415 - few chains need it

    if inspect.isclass(function) or not callable(function):
        raise UsageError(f"The rule {source} is not a function; see `flobc docs plugins`.")
    values = read_arguments(arguments, function, f"rule {source}", inputs=1)

    def call(context: Context, state: bytes, owner: str) -> tuple[Any, bytes]:
        context.state = decode_state(owner, state)
        result = function(context, **values)
        return result, encode_state(owner, context.state)

    return call
