"""Aggregation rules: compute the next model from the current one and weighted updates (AGG-20 to AGG-32).

**Theory of operation.** ``apply_rule`` takes the model (float32[D]) and the decoded updates. Each update has an integer
weight, a discount and a norm. Updates of weight 0 are dropped, and the rule with the given name is called. There are
four kinds of rules:

- ``weighted_mean``, ``median`` and ``trimmed_mean`` compute each coordinate separately (``weighted_mean.py``,
  ``order_statistics.py``).
- ``norm_clip`` limits the length of the updates and takes the mean.
- ``excess_filter`` leaves out the updates that look most like backdoors (``excess.py``), and takes the mean.
- All other rules compare whole updates by their inner products (``distance_based_rules.py``). They derive new weights
  from the inner products, and then take the mean.

``_RULES`` has the steps of each rule. A plug-in takes the place of the last step: it gets all updates as one matrix.

All validators must compute the same bytes. Therefore no rule depends on the order of the updates or the number of
threads, and ties are broken by the updates' digests. If a round has too few updates for its rule, the clipped mean is
used instead.

Each rule also reports what it did with each update: the *share* and the *treatment* (AGG-32). Blocks contain both.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Literal

import numpy as np

from flobc.errors import LocalProtocolError
from flobc.numerics.distance_based_rules import (
    Gram,
    clip_to_center,
    find_geometric_median,
    inner_products,
    squared_distances,
)
from flobc.numerics.excess import compute_excess
from flobc.numerics.flat_vectors import DISCOUNT_ONE, WEIGHT_ONE, Layout, UpdateRows, Updates, check_weights, tabulate
from flobc.numerics.numba_support import Float32s, Float64s
from flobc.numerics.order_statistics import median_of_rows, trimmed_mean_of_rows
from flobc.numerics.weighted_mean import mean_of_rows

CLIPPED_MEAN = "norm_clipped_weighted_mean"
"""The value of ``Shares.rule_used`` if there are fewer updates than the rule needs."""
_FAR = 1 << 10

TreatmentName = Literal[
    "unused", "used", "shortened", "reweighted", "per_coordinate", "left_out", "too_long", "undisclosed"
]
"""The members of ``flobc.protocol.messages.Treatment`` by name, because ``numerics`` does not import ``protocol``."""


@dataclass(frozen=True)
class RuleSpec:
    """An aggregation rule by name, with the parameters that some rules use."""

    name: str
    trim_ppm: int = 100_000
    """``trimmed_mean``: share of the weight to cut off at the low end, and again at the high end, in millionths."""
    byzantine: int = 1
    """``krum``, ``multi_krum``, ``excess_filter``: the expected number of malicious updates (f)."""
    selected: int = 0
    """``multi_krum``: how many updates to average (m). 0 means the number of updates minus ``byzantine``."""
    plugin: Callable[[Float32s, Float64s], Float32s | None] | None = None
    """The function of a rule that is not shipped, from updates (n, D) and weights (n,) to their aggregate (AGG-36)."""
    clips_statistics: bool = True
    """Whether running statistics are first clipped to their median (AGG-16)."""


@dataclass(frozen=True)
class Shares:
    """What a rule did with each update (AGG-32).

    ``values`` are the factors with which the updates enter the aggregate, in units of 2^-20 and rounded down.
    """

    rule_used: str
    values: tuple[int, ...]
    treatments: tuple[TreatmentName, ...]


@dataclass(frozen=True)
class RuleResult:
    """The parent model plus the aggregate of the updates, and how the aggregate was computed."""

    model: Float32s
    shares: Shares


def minimum_updates(rule: RuleSpec) -> int:
    """Return how many updates of positive weight ``rule`` needs (AGG-26). With fewer, the clipped mean is used."""
    return _get_steps(rule.name).minimum(rule)


_Ties = Sequence[tuple[bytes, int]]
"""The digest and the position of each row's update. They decide between updates that a rule finds equal."""
_Reweigh = Callable[[RuleSpec, UpdateRows, Sequence[int], _Ties], list[int]]
_Combine = Callable[[RuleSpec, Float32s, UpdateRows, _Ties], Float32s | None]


@dataclass(frozen=True)
class _Steps:
    """The steps of a rule, in their order.

    - ``minimum``: returns how many updates the rule needs.
    - ``clips``: whether all updates are shortened to their median norm.
    - ``reweigh``: returns new weights from the updates and their norms.
    - ``combine``: returns the model plus the aggregate, or None if there are too few updates after all.
    - ``treatment``: what a block says about an update that took part, if not "used" or "shortened".
    """

    minimum: Callable[[RuleSpec], int]
    clips: bool = False
    reweigh: _Reweigh | None = None
    combine: _Combine = lambda _, model, rows, _ties: mean_of_rows(model, rows)
    treatment: TreatmentName | None = None


@dataclass(frozen=True)
class _Mixture:
    """The weights and discounts with which the rule ``name`` combines the updates, and the reason for each."""

    name: str
    weights: Sequence[int]
    discounts: Sequence[int]
    treatments: Sequence[TreatmentName]

    def get_shares(self) -> Shares:
        pairs = zip(self.weights, self.discounts, strict=True)
        values = tuple(weight * discount // DISCOUNT_ONE for weight, discount in pairs)
        return Shares(self.name, values, tuple(self.treatments))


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
    mixture = _mix_by_norms(rule, weights, discounts, norms, clips)
    arrange = partial(tabulate, layout=layout, clips_statistics=rule.clips_statistics)
    rows = arrange(updates, mixture.weights, mixture.discounts)
    steps = _get_steps(mixture.name)
    ties = [(keys[at] if keys else b"", at) for at in rows.positions]
    if steps.reweigh is not None:
        mixture = _reweigh(mixture, rows, steps.reweigh(rule, rows, [norms[at] for at in rows.positions], ties))
        rows = arrange(rows.source, mixture.weights, mixture.discounts)
    result = steps.combine(rule, model, rows, ties)
    if result is None:
        mixture = _mix_by_norms(RuleSpec(CLIPPED_MEAN), weights, discounts, norms, clips)
        result = mean_of_rows(model, arrange(rows.source, mixture.weights, mixture.discounts))
    return RuleResult(result, mixture.get_shares())


def are_shares_possible(
    rule: RuleSpec,
    shares: Shares,
    *,
    weights: Sequence[int],
    discounts: Sequence[int],
    norms: Sequence[int],
    clips: Sequence[int] | None = None,
) -> bool:
    """Return whether ``apply_rule`` can report ``shares`` for some updates with these norms (AGG-33).

    The arguments determine all shares, unless the rule compares the updates. No plug-in is called.
    """
    if rule.plugin is not None and shares.rule_used == CLIPPED_MEAN:
        rule = RuleSpec(CLIPPED_MEAN)
    mixture = _mix_by_norms(rule, weights, discounts, norms, clips)
    expected = mixture.get_shares()
    steps = _get_steps(mixture.name)
    if steps.reweigh is None:
        return shares == expected
    selected = 0
    for before, treatment, value in zip(expected.treatments, shares.treatments, shares.values, strict=True):
        is_given = before in ("used", "shortened")
        is_kept = is_given and treatment == (steps.treatment or before)
        if not is_kept and (value or treatment != ("left_out" if is_given else before)):
            return False
        selected += is_kept
    if steps.reweigh in (_weigh_by_krum, _weigh_by_excess) and selected != _count_selected(rule, mixture.weights):
        return False
    return shares.rule_used == mixture.name and sum(shares.values) <= sum(mixture.weights)


def _mix_by_norms(
    rule: RuleSpec, weights: Sequence[int], discounts: Sequence[int], norms: Sequence[int], clips: Sequence[int] | None
) -> _Mixture:
    """Do the part of a rule that needs only the updates' norms."""
    factors = discounts
    if clips is not None:
        factors = [discount * clip // DISCOUNT_ONE for discount, clip in zip(discounts, clips, strict=True)]
    near = _leave_out_far(weights, factors, norms) if _get_steps(rule.name).reweigh else weights
    name = CLIPPED_MEAN if _count_positive(near) < minimum_updates(rule) else rule.name
    steps = _get_steps(name)
    clipped = _clip(near, factors, norms) if steps.clips else factors

    def get_treatment(at: int) -> TreatmentName:
        if not near[at]:
            return "too_long" if weights[at] else "unused"
        if steps.treatment is not None and steps.reweigh is None:
            return steps.treatment
        return "shortened" if clipped[at] < discounts[at] else "used"

    return _Mixture(name, near, clipped, [get_treatment(at) for at in range(len(weights))])


def _count_positive(weights: Sequence[int]) -> int:
    return sum(weight > 0 for weight in weights)


def _leave_out_far(weights: Sequence[int], discounts: Sequence[int], norms: Sequence[int]) -> list[int]:
    """Return ``weights``, with 0 for each update whose norm is over ``_FAR`` times the lower median norm (AGG-31).

    All distances are computed in one common unit, which depends on the longest update. With such a long update, the
    unit would be so large that all other updates would look equal.
    """
    lengths = [norm * discount for norm, discount in zip(norms, discounts, strict=True)]
    median = _find_lower_median(length for length, weight in zip(lengths, weights, strict=True) if weight > 0)
    far = _FAR * median or max(lengths, default=0)
    return [weight if length <= far else 0 for weight, length in zip(weights, lengths, strict=True)]


def _find_lower_median(lengths: Iterable[int]) -> int:
    ordered = sorted(lengths)
    return ordered[(len(ordered) - 1) // 2] if ordered else 0


def _clip(weights: Sequence[int], discounts: Sequence[int], norms: Sequence[int]) -> list[int]:
    """Return the discounts that shorten all updates to the lower median of the discounted norms (AGG-25)."""
    lengths = [norm * discount for norm, discount in zip(norms, discounts, strict=True)]
    bound = _find_lower_median(length for length, weight in zip(lengths, weights, strict=True) if weight > 0)
    return [
        discount if length <= bound else bound // norm
        for discount, norm, length in zip(discounts, norms, lengths, strict=True)
    ]


def _reweigh(mixture: _Mixture, rows: UpdateRows, new_weights: Sequence[int]) -> _Mixture:
    """Return the mixture with a new weight for each of the ``rows``."""
    weights = list(mixture.weights)
    treatments = list(mixture.treatments)
    for at, weight in zip(rows.positions, new_weights, strict=True):
        weights[at] = weight
        treatments[at] = (_get_steps(mixture.name).treatment or treatments[at]) if weight else "left_out"
    return replace(mixture, weights=weights, treatments=treatments)


def _count_selected(rule: RuleSpec, weights: Sequence[int]) -> int:
    if rule.name == "multi_krum" and rule.selected:
        return rule.selected
    return 1 if rule.name == "krum" else _count_positive(weights) - rule.byzantine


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
    selected = set(order[: _count_selected(rule, weights)])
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

    return _Steps(lambda _: 3, reweigh=reweigh, treatment="reweighted")


def _ask_plugin(rule: RuleSpec, model: Float32s, rows: UpdateRows, ties: _Ties) -> Float32s | None:
    """Return the model plus a plug-in's aggregate, times the total weight like the result of every rule (AGG-36)."""
    assert rule.plugin is not None
    order = sorted(range(len(ties)), key=ties.__getitem__)
    aggregate = rule.plugin(rows.read_matrix(order), rows.weights[order] / np.float64(rows.mass))
    if aggregate is None:
        return None
    return mean_of_rows(model, tabulate([aggregate], [rows.mass], [DISCOUNT_ONE], rows.layout))


_RULES = {
    "weighted_mean": _Steps(lambda _: 0),
    "median": _Steps(
        lambda _: 3, combine=lambda _, model, rows, _ties: median_of_rows(model, rows), treatment="per_coordinate"
    ),
    "trimmed_mean": _Steps(
        # With equal weights, this number of updates is needed to cut off a whole update at either end.
        lambda rule: max(3, -(-1_000_000 // rule.trim_ppm)) if rule.trim_ppm else 1,
        combine=lambda rule, model, rows, _ties: trimmed_mean_of_rows(model, rows, rule.trim_ppm),
        treatment="per_coordinate",
    ),
    "krum": _Steps(lambda rule: 2 * rule.byzantine + 3, reweigh=_weigh_by_krum),
    "multi_krum": _Steps(
        lambda rule: max(2 * rule.byzantine + 3, rule.byzantine + rule.selected), reweigh=_weigh_by_krum
    ),
    "geometric_median": _move_to_center(find_geometric_median),
    "centered_clipping": _move_to_center(clip_to_center),
    "norm_clip": _Steps(lambda _: 1, clips=True),
    "excess_filter": _Steps(lambda rule: 2 * rule.byzantine + 1, reweigh=_weigh_by_excess),
}
RULE_NAMES = tuple(_RULES)
_PLUGIN = _Steps(lambda _: 1, combine=_ask_plugin, treatment="undisclosed")


def _get_steps(name: str) -> _Steps:
    return _RULES.get("norm_clip" if name == CLIPPED_MEAN else name, _PLUGIN)
