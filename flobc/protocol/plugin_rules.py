"""Rules that are not part of FLoBC: how params name them, and how the protocol calls them (CHAIN-32, CHAIN-33).

Theory of operation: the selection of trainers, the synchronisation scheme, the score, the aggregation rule and the
trust policy can each be a user's function of a ``Context``. The params then hold its *pinned name*,
``module:object:key=value#DIGEST``, with the digest of its code. So a name means the same function on every node, and
whether params are valid never depends on the code that a node has.

The protocol imports nothing. The program sets a loader for each rule whose code the user has allowed.
A function is requested when a result depends on it, so commands that only show a chain mostly need none.
"""

import re
from collections.abc import Callable
from typing import Any, NamedTuple

from flobc.errors import FlobcError, LocalProtocolError, UsageError, describe_origin

# A message tells users to type the module's name, so it must mean nothing to a shell. The folder is not shown.
_PINNED = re.compile(r"(?P<source>([^#:]*/)?[\w.-]+:[\w.]+)(:(?P<arguments>[^#]+))?#(?P<digest>[0-9a-f]{64})")
MAX_NAME_BYTES = 320
"""A rule's name is in each header, and in each ready, which must fit into a log record beside the shares (WIRE-11)."""
MAX_STATE_BYTES = 1 << 21
"""Limit for the state of a rule that runs on the log. Three of them are part of each checkpoint, which has 16 MiB."""
PROGRAM = "__main__"
"""The module in the name of a rule that a program gave as a function."""


class PinnedRule(NamedTuple):
    """The parts of a pinned name: ``module:object`` or ``file.py:object``, ``key=value,...``, and the hex digest."""

    source: str
    arguments: str
    digest: str

    def __str__(self) -> str:
        arguments = f":{self.arguments}" if self.arguments else ""
        return f"{self.source}{arguments}#{self.digest}"


def parse_pinned(name: object) -> PinnedRule | None:
    """Return the parts of a pinned name, or None for anything else, such as the name of a shipped rule."""
    # Messages show the name, and control characters could forge them. What is printable in ASCII never changes.
    if not (isinstance(name, str) and name.isascii() and name.isprintable() and len(name) <= MAX_NAME_BYTES):
        return None

    match = _PINNED.fullmatch(name)
    if match is None:
        return None
    return PinnedRule(match["source"], match["arguments"] or "", match["digest"])


Plugin = Callable[[Any, bytes, str], tuple[Any, bytes]]
"""Gets a context, an encoded state, and the name of the rule that owns it. Returns the result and the new state."""
Loader = Callable[[PinnedRule], Plugin]
"""Returns a rule's function with its arguments. It raises UsageError if the code has another digest."""

_loaders: dict[str, Loader] = {}
_functions: dict[str, Plugin] = {}


def set_function(name: str, plugin: Plugin) -> None:
    """Allow the rule with this pinned name, which a program has given as a function."""
    _functions[name] = plugin


def set_loader(source: str, loader: Loader) -> None:
    """Allow the rule ``module:object`` or ``file.py:object``, and say how it is loaded."""
    _loaders[_strip_folder(source)] = loader


def _strip_folder(source: str) -> str:
    """Return ``module:object``. Each node may have a rule's file in another folder."""
    return source.rpartition("/")[2].replace(".py:", ":")


def get_function(name: str) -> Plugin:
    """Return the function of a pinned name. It is loaded at the first call.

    Raises:
        UsageError: The user has not allowed the rule's code, or the code has another digest.
        LocalProtocolError: The name is not a pinned one.
    """
    if name in _functions:
        return _functions[name]

    rule = parse_pinned(name)
    if rule is None:
        raise LocalProtocolError("CHAIN-32", "a shipped rule or a pinned name", name)

    source = _strip_folder(rule.source)
    if source.startswith(f"{PROGRAM}:"):
        raise UsageError(
            f"This needs the chain's rule {source.partition(':')[2]} (digest {rule.digest[:12]}), which a Python "
            "program gave as a function; give it unchanged to flobc.run, or to flobc.verify as allow_rules."
        )
    if source not in _loaders:
        raise UsageError(
            f"This needs the chain's rule {source} (digest {rule.digest[:12]}), which is not part of FLoBC; get "
            f"its code, and if you trust it, allow it with --allow-rule {source} or FLOBC_ALLOW_RULES={source}."
        )

    _functions[name] = _loaders[source](rule)
    return _functions[name]


def call_rule(
    name: str, context: object, state: bytes, max_bytes: int = MAX_STATE_BYTES, *, owner: str | None = None
) -> tuple[Any, bytes]:
    """Return the result of the function with a pinned name, and its new state (CHAIN-49).

    Args:
        name: The rule's pinned name.
        context: The rule's one argument.
        state: The encoded state that the chain keeps for the rule.
        max_bytes: The limit for the size of the new state.
        owner: The name of another rule, if ``state`` is that rule's. It must then not change.

    Raises:
        UsageError: The function is not allowed or raises an error, or its state cannot be kept.
    """
    function = get_function(name)
    try:
        result, new_state = function(context, state, owner or name)
    except Exception as error:  # a user's code may raise anything
        if isinstance(error, FlobcError) and not isinstance(error, UsageError):
            raise  # the node's own trouble, such as a worker that died during ``context.evaluate``
        raise build_rule_error(name, f"failed with {describe_origin(error)}") from error

    # A rule that only borrows another rule's state must not change it.
    if owner is not None and not state.startswith(new_state):
        raise build_rule_error(name, "changed the state, which a score can only read, because validators differ")
    if owner is None and len(new_state) > max_bytes:
        raise build_rule_error(name, f"has a state of {len(new_state):,} bytes, but the limit is {max_bytes:,}")
    return result, new_state


def build_rule_error(name: str, problem: str) -> UsageError:
    """Return the error for a rule that fails, or whose result is invalid."""
    return UsageError(f"The rule {name.partition('#')[0]} {problem}; fix it, and start a new chain.")
