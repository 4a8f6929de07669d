"""Rules that are not part of FLoBC: how params name them, and how the protocol calls them (CHAIN-32, CHAIN-33).

**Theory of operation.** An aggregation rule, a trust policy or a synchronisation scheme can be a user's function. The
params then hold its *pinned name*, ``module:object:key=value#DIGEST``, with the digest of its code. So a name means the
same function on every node, and whether params are valid never depends on the code that a node has.

The protocol imports nothing. The program sets a loader for each rule whose code the user has allowed.
A function is requested when a result depends on it, so commands that only show a chain mostly need none.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, NamedTuple

from flobc.errors import LocalProtocolError, UsageError, describe_origin

# A message tells users to type the module's name, so it must mean nothing to a shell. The folder is not shown.
_PINNED = re.compile(r"(?P<source>([^#:]*/)?[\w.-]+:[\w.]+)(:(?P<arguments>[^#]+))?#(?P<digest>[0-9a-f]{64})")
MAX_NAME_BYTES = 320
"""A rule's name is in each header, and in each ready, which must fit into a log record beside the shares (WIRE-11)."""


class PinnedRule(NamedTuple):
    """The parts of a pinned name: ``module:object`` or ``file.py:object``, ``key=value,...``, and the hex digest."""

    source: str
    arguments: str
    digest: str

    def __str__(self) -> str:
        return f"{self.source}{':' if self.arguments else ''}{self.arguments}#{self.digest}"


def parse_pinned(name: object) -> PinnedRule | None:
    """Return the parts of a pinned name, or None for anything else, such as the name of a shipped rule."""
    # Messages show the name, and control characters could forge them. What is printable in ASCII never changes.
    if not (isinstance(name, str) and name.isascii() and name.isprintable() and len(name) <= MAX_NAME_BYTES):
        return None
    match = _PINNED.fullmatch(name)
    return None if match is None else PinnedRule(match["source"], match["arguments"] or "", match["digest"])


Loader = Callable[[PinnedRule], Callable[..., Any]]
"""Returns a rule's function with its arguments. It raises UsageError if the code has another digest."""
_loaders: dict[str, Loader] = {}
_functions: dict[str, Callable[..., Any]] = {}


def set_loader(source: str, loader: Loader) -> None:
    """Allow the rule ``module:object`` or ``file.py:object``, and say how it is loaded."""
    _loaders[_strip_folder(source)] = loader


def _strip_folder(source: str) -> str:
    """Return ``module:object``. Each node may have a rule's file in another folder."""
    return source.rpartition("/")[2].replace(".py:", ":")


def get_function(name: str) -> Callable[..., Any]:
    """Return the function of a pinned name. **Raises** UsageError if its code is not allowed, or differs."""
    if name not in _functions:
        rule = parse_pinned(name)
        if rule is None:
            raise LocalProtocolError("CHAIN-32", "a shipped rule or a pinned name", name)
        source = _strip_folder(rule.source)
        if source not in _loaders:
            raise UsageError(
                f"This needs the chain's rule {source} (digest {rule.digest[:12]}), which is not part of FLoBC; get "
                f"its code, and if you trust it, allow it with --allow-rule {source} or FLOBC_ALLOW_RULES={source}."
            )
        _functions[name] = _loaders[source](rule)
    return _functions[name]


def call_rule(name: str, *inputs: object) -> Any:
    """Return the result of the function with a pinned name. **Raises** UsageError if it is missing, or raises."""
    function = get_function(name)
    try:
        return function(*inputs)
    except Exception as error:  # a user's code may raise anything
        raise build_rule_error(name, f"failed with {describe_origin(error)}") from error


def build_rule_error(name: str, problem: str) -> UsageError:
    """Return the error for a rule that fails, or whose result is invalid."""
    return UsageError(f"The rule {name.partition('#')[0]} {problem}; fix it, and start a new chain.")
