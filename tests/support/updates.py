"""Aggregation as tests call it: with the norms that the updates themselves have."""

from collections.abc import Sequence
from typing import Any

import numpy as np

from flobc.numerics.aggregation.rules import RuleResult, apply_rule
from flobc.numerics.codecs.chunking import encode_update
from flobc.numerics.codecs.registry import get_codec
from flobc.numerics.flat_vectors import Layout
from flobc.numerics.shares import RuleSpec


def measure_norms(updates: Sequence[np.ndarray] | np.ndarray, layout: Layout) -> list[int]:
    """AGG-8."""
    return [encode_update(np.asarray(update), layout, get_codec("float32"), layout.size).norm for update in updates]


def aggregate(
    rule: RuleSpec,
    updates: Sequence[np.ndarray] | np.ndarray,
    weights: Sequence[int] | None = None,
    discounts: Sequence[int] | None = None,
    **options: Any,
) -> RuleResult:
    """Apply ``rule`` to float32 updates; unless given otherwise to a model of zeros, with equal weights."""
    layout = options.pop("layout", None) or Layout.uniform(len(updates[0]))
    model = options.pop("model", None)
    return apply_rule(
        rule,
        np.zeros(layout.size, np.float32) if model is None else model,
        updates,
        weights=weights or [2**20 // len(updates)] * len(updates),
        discounts=discounts or [65536] * len(updates),
        norms=measure_norms(updates, layout),
        layout=layout,
        **options,
    )


def get_selected(result: RuleResult) -> tuple[int, ...]:
    """The positions of the updates that the rule used."""
    ignored = ("unused", "left_out", "too_long")
    return tuple(at for at, treatment in enumerate(result.shares.treatments) if treatment not in ignored)
