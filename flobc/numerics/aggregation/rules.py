"""Aggregation rules: compute the next model from the current one and weighted updates (AGG-20 to AGG-32).

**Theory of operation.** ``apply_rule`` takes the model (float32[D]) and the decoded updates. Each update has an integer
weight, a discount and a norm. Updates of weight 0 are dropped, and the rule with the given name is called. There are
four kinds of rules:

- ``weighted_mean``, ``median`` and ``trimmed_mean`` compute each coordinate separately (``weighted_mean.py``,
  ``median_and_trimmed_mean.py``).
- ``norm_clip`` limits the length of the updates and takes the mean.
- ``excess_filter`` leaves out the updates that look most like backdoors (``excess.py``), and takes the mean.
- All other rules compare whole updates by their inner products (``geometric_median_and_clipping.py``). They derive new
  weights from the inner products, and then take the mean.

``_RULES`` has the steps of each rule. A plug-in takes the place of the last step: it gets all updates as one matrix.

All validators must compute the same bytes. Therefore no rule depends on the order of the updates or the number of
threads, and ties are broken by the updates' digests. If a round has too few updates for its rule, the clipped mean is
used instead.

Each rule also reports what it did with each update: the *share* and the *treatment* (AGG-32). Blocks contain both.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial

import numpy as np

from flobc.errors import LocalProtocolError
from flobc.numerics.aggregation.excess import compute_excess
from flobc.numerics.aggregation.geometric_median_and_clipping import (
    Gram,
    clip_to_center,
    find_geometric_median,
    inner_products,
    squared_distances,
)
from flobc.numerics.aggregation.median_and_trimmed_mean import median_of_rows, trimmed_mean_of_rows
from flobc.numerics.aggregation.weighted_mean import mean_of_rows
from flobc.numerics.flat_vectors import WEIGHT_ONE, Layout, UpdateRows, Updates, check_weights, tabulate
from flobc.numerics.numba_support import Float32s
from flobc.numerics.shares import (
    CLIPPED_MEAN,
    DISCOUNT_ONE,
    Mixture,
    RuleSpec,
    Shares,
    count_selected,
    deduct_far,
    get_traits,
    mix_by_norms,
)


@dataclass(frozen=True)
class RuleResult:
    """The parent model plus the aggregate of the updates, and how the aggregate was computed."""

    model: Float32s
    shares: Shares


_Ties = Sequence[tuple[bytes, int]]
"""The digest and the position of each row's update. They decide between updates that a rule finds equal."""
_Reweigh = Callable[[RuleSpec, UpdateRows, Sequence[int], _Ties], list[int]]
_Combine = Callable[[RuleSpec, Float32s, UpdateRows, _Ties], Float32s | None]


@dataclass(frozen=True)
class _Steps:
    """The steps of a rule, in their order.

    - ``reweigh``: returns new weights from the updates and their norms.
    - ``combine``: returns the model plus the aggregate, or None if there are too few updates after all.
    """

    reweigh: _Reweigh | None = None
    combine: _Combine = lambda _, model, rows, _ties: mean_of_rows(model, rows)


def apply_rule(
    rule: RuleSpec,
    model: Float32s,
    updates: Updates,
    *,
    weights: Sequence[int],
    discounts: Sequence[int],
    norms: Sequence[int],
    layout: Layout,
    keys: Sequence[bytes] | None = None,
    clips: Sequence[int] | None = None,
) -> RuleResult:
    """Return the result of applying ``rule`` to ``model`` (float32[D]) and ``updates`` (n x float32[D]).

    The result depends neither on the order of the updates nor on the number of threads. Each thread needs at most 24
    KiB of extra memory per update.

    - ``weights``: in units of 2^-20, with a sum of at most 2^20. Updates of weight 0 are ignored.
    - ``discounts``: in units of 2^-16.
    - ``norms``: the norms of the decoded updates, before any discount (AGG-8).
    - ``clips``: factors in units of 2^-16 that shorten the updates before the rule begins.
    - ``keys``: the digests of the updates. The least digest wins a tie. Without digests, the first position wins.

    **Raises** LocalProtocolError if an array, a weight or a discount is invalid.
    """
    for name, given in (("keys", keys), ("norms", norms)):
        if given is not None and len(given) != len(updates):
            raise LocalProtocolError("AGG-24", f"{len(updates)} {name}", str(len(given)))
    check_weights(weights, discounts, len(updates))
    mixture = mix_by_norms(rule, weights, discounts, norms, clips)
    arrange = partial(tabulate, layout=layout, clips_statistics=rule.clips_statistics)
    rows = arrange(updates, mixture.weights, mixture.discounts)
    steps = _get_steps(mixture.name)
    ties = [(keys[at] if keys else b"", at) for at in rows.positions]
    if steps.reweigh is not None:
        rule = deduct_far(rule, weights, mixture.weights)
        mixture = _reweigh(mixture, rows, steps.reweigh(rule, rows, [norms[at] for at in rows.positions], ties))
        rows = arrange(rows.source, mixture.weights, mixture.discounts)
    result = steps.combine(rule, model, rows, ties)
    if result is None:
        mixture = mix_by_norms(RuleSpec(CLIPPED_MEAN), weights, discounts, norms, clips)
        result = mean_of_rows(model, arrange(rows.source, mixture.weights, mixture.discounts))
    return RuleResult(result, mixture.get_shares())


def _reweigh(mixture: Mixture, rows: UpdateRows, new_weights: Sequence[int]) -> Mixture:
    """Return the mixture with a new weight for each of the ``rows``."""
    weights = list(mixture.weights)
    treatments = list(mixture.treatments)
    for at, weight in zip(rows.positions, new_weights, strict=True):
        weights[at] = weight
        treatments[at] = (get_traits(mixture.name).treatment or treatments[at]) if weight else "left_out"
    return replace(mixture, weights=weights, treatments=treatments)


def _weigh_by_krum(rule: RuleSpec, rows: UpdateRows, norms: Sequence[int], ties: _Ties) -> list[int]:
    """Return new weights, which are positive only for the updates with the lowest Krum scores (AGG-24)."""
    neighbours = len(norms) - rule.byzantine - 2
    distances = squared_distances(inner_products(rows, max(norms)))
    scores = [sum(sorted(own[:row] + own[row + 1 :])[:neighbours]) for row, own in enumerate(distances)]
    return _select_lowest(rule, scores, rows.weights.tolist(), ties)


def _weigh_by_excess(rule: RuleSpec, rows: UpdateRows, norms: Sequence[int], ties: _Ties) -> list[int]:
    """Return new weights, which are 0 for the updates with the greatest excess (AGG-37)."""
    return _select_lowest(rule, compute_excess(rows, norms, rule.byzantine), rows.weights.tolist(), ties)


def _select_lowest(rule: RuleSpec, scores: Sequence[int], weights: Sequence[int], ties: _Ties) -> list[int]:
    """Return new weights, which are positive only for the updates with the lowest scores.

    On a tie, the update with the greater weight comes first, then the update with the lesser item in ``ties``.
    """
    order = sorted(range(len(weights)), key=lambda row: (scores[row], -weights[row], ties[row]))
    selected = set(order[: count_selected(rule, weights)])
    # The selected updates get the total weight of all. Otherwise selecting few of many would shrink the step.
    mass = sum(weights)
    selected_mass = sum(weights[row] for row in selected)
    return [weight * mass // selected_mass if row in selected else 0 for row, weight in enumerate(weights)]


def _move_to_center(find_shares: Callable[[Gram, Sequence[int]], list[int]]) -> _Steps:
    """Return the steps of a rule that moves the model towards a center of the updates (AGG-27, AGG-28)."""

    def reweigh(_rule: RuleSpec, rows: UpdateRows, norms: Sequence[int], _ties: _Ties) -> list[int]:
        shares = find_shares(inner_products(rows, max(norms)), rows.weights.tolist())
        # The shares in the center are multiplied by the total weight, so that few updates move the model by less.
        mass = rows.mass
        return [share * mass // WEIGHT_ONE for share in shares]

    return _Steps(reweigh=reweigh)


def _ask_plugin(rule: RuleSpec, model: Float32s, rows: UpdateRows, ties: _Ties) -> Float32s | None:
    """Return the model plus a plug-in's aggregate, times the total weight like the result of every rule (AGG-36)."""
    assert rule.plugin is not None
    order = sorted(range(len(ties)), key=ties.__getitem__)
    aggregate = rule.plugin(rows.read_matrix(order), rows.weights[order] / np.float64(rows.mass))
    if aggregate is None:
        return None
    return mean_of_rows(model, tabulate([aggregate], [rows.mass], [DISCOUNT_ONE], rows.layout))


_RULES = {
    "weighted_mean": _Steps(),
    "median": _Steps(combine=lambda _, model, rows, _ties: median_of_rows(model, rows)),
    "trimmed_mean": _Steps(combine=lambda rule, model, rows, _ties: trimmed_mean_of_rows(model, rows, rule.trim_ppm)),
    "krum": _Steps(reweigh=_weigh_by_krum),
    "multi_krum": _Steps(reweigh=_weigh_by_krum),
    "geometric_median": _move_to_center(find_geometric_median),
    "centered_clipping": _move_to_center(clip_to_center),
    "norm_clip": _Steps(),
    "excess_filter": _Steps(reweigh=_weigh_by_excess),
}
RULE_NAMES = tuple(_RULES)
_PLUGIN = _Steps(combine=_ask_plugin)


def _get_steps(name: str) -> _Steps:
    return _RULES.get("norm_clip" if name == CLIPPED_MEAN else name, _PLUGIN)


def is_sum(rule: RuleSpec, mixture: Mixture, layout: Layout) -> bool:
    """Return whether the aggregate is the sum that ``mixture`` describes, so that nothing compares the updates."""
    return _get_steps(mixture.name) == _Steps() and not (rule.clips_statistics and layout.trained < layout.size)
