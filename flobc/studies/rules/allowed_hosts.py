"""The entries of ``hosts`` in a site's policy: ``HOST`` or ``*.DOMAIN``, each with an optional ``:PORT``."""

import re
from collections.abc import Iterable

from flobc.config.value_types import ValueType

_NAME = r"[a-z0-9_-]+(?:\.[a-z0-9_-]+)*"
# A wildcard needs a domain that ends in a word, so that it matches no IP address.
_ENTRY = re.compile(rf"({_NAME}|\*\.{_NAME}\.[a-z][a-z0-9-]*|\[[0-9a-f:]+\])(?::([1-9][0-9]{{0,4}}))?")
_HTTPS_PORT = 443


def _parse(entry: str) -> str:
    match = _ENTRY.fullmatch(entry.lower())
    if match is None or int(match[2] or 0) > 0xFFFF:
        raise ValueError
    return f"{match[1]}:{match[2] or _HTTPS_PORT}"


ALLOWED_HOST = ValueType("HOST", "a host such as example.org, *.example.org or example.org:8443", _parse)
"""Parses an entry, and adds the default port."""


def is_allowed(address: str, hosts: Iterable[str]) -> bool:
    """Return whether one of the parsed entries matches ``host:port``, which must be in lower case.

    Examples:
        >>> [is_allowed(address, ["*.example.org:443"]) for address in ("a.b.example.org:443", "example.org:443")]
        [True, False]
    """
    for host in hosts:
        literal_parts = map(re.escape, host.split("*"))
        if re.fullmatch(_NAME.join(literal_parts), address):
            return True
    return False
