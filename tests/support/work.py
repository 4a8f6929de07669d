"""Counts the expensive work that records cause, so that tests of floods need no clock."""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from flobc.protocol import identity, messages
from flobc.protocol.consensus import state

_COUNTED = {
    "decodes": (messages, "decode"),
    "signatures": (identity, "crypto_sign_open"),
    "keys": (identity, "crypto_core_ed25519_is_valid_point"),
    "proposals": (state, "compute_decisions_root"),
}


@contextmanager
def counting_work() -> Iterator[Counter[str]]:
    """Count decoded records, checks of signatures and keys, and built proposals. Cached checks do not count."""
    counts: Counter[str] = Counter()

    def count(name: str, function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **options: Any) -> Any:
            counts[name] += 1
            return function(*arguments, **options)

        return call

    with pytest.MonkeyPatch.context() as patch:
        for name, (module, attribute) in _COUNTED.items():
            patch.setattr(module, attribute, count(name, getattr(module, attribute)))
        yield counts
