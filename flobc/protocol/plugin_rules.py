"""Rules that are not part of FLoBC: how params name them, and how the protocol calls them (CHAIN-32, CHAIN-33).

**Theory of operation.** An aggregation rule, a trust policy or a synchronisation scheme can be a user's function. The
params then hold its *pinned name*, ``module:object:key=value#DIGEST``, with the digest of its code. So a name means the
same function on every node, and whether params are valid never depends on the code that a node has.

The protocol imports nothing. The program sets a loader, which returns a function only if the user has allowed its code.
A function is requested when a result depends on it, so commands that only show a chain mostly need none.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, NamedTuple

from flobc.errors import UsageError, describe_origin

_PINNED = re.compile(r"(?P<source>[^#:]+:[\w.]+)(:(?P<arguments>[^#]+))?#(?P<digest>[0-9a-f]{64})")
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


Loader = Callable[[PinnedRule], Callable[..., Any] | None]
"""Returns a rule's function with its arguments, or None if the user has not allowed its code."""
_loaders: list[Loader] = []


def add_loader(loader: Loader) -> None:
    """Let ``get_function`` ask this loader."""
    _loaders.append(loader)


def get_function(name: str) -> Callable[..., Any]:
    """Return the function of a pinned name. **Raises** UsageError if its code is not allowed, or differs."""
    rule = parse_pinned(name)
    if rule is None:
        raise UsageError(f"There is no rule {name!r}; give a shipped one (flobc list rules), or module:object.")
    for loader in _loaders:
        if (function := loader(rule)) is not None:
            return function
    raise UsageError(
        f"This needs the chain's rule {rule.source} (digest {rule.digest[:12]}), which is not part of FLoBC; get its "
        f"code, and if you trust it, allow it with --allow-rule {rule.source} or FLOBC_ALLOW_RULES={rule.source}."
    )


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
