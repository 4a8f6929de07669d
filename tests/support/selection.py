"""Lets ``make test`` run some cases of a parametrized test, and ``make test-slow`` the others."""

from collections.abc import Iterable
from typing import Any

import pytest


def slow_except(cases: Iterable[Any], *quick: Any) -> list[Any]:
    """Return cases for ``parametrize``, marked ``slow`` unless they are in ``quick``. A tuple is several values."""
    cases = list(cases)
    assert all(case in cases for case in quick), "a quick case is none of the cases"
    rows = [(case if isinstance(case, tuple) else (case,), case in quick) for case in cases]
    return [pytest.param(*values, marks=() if is_quick else pytest.mark.slow) for values, is_quick in rows]
