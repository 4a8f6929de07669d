"""Aggregation rules: compute the next model from the current one and weighted updates (AGG-20 to AGG-32).

Theory of operation: ``apply_rule`` takes the model (float32[D]) and the decoded updates. Each update has an integer
weight, a discount and a norm. Updates of weight 0 are dropped, and the rule with the given name is called. There are
four kinds of rules:

- ``weighted_mean``, ``median`` and ``trimmed_mean`` compute each coordinate separately (``weighted_mean.py``,
  ``median_and_trimmed_mean.py``).
- ``norm_clip`` limits the length of the updates and takes the mean.
- ``excess_filter`` leaves out the updates that look most like backdoors (``excess.py``), and takes the mean.
- All other rules compare whole updates by their inner products (``geometric_median_and_clipping.py``). They derive new
  weights from the inner products, and then take the mean.

``_RULES`` has the function of each rule. Like a plug-in, it returns either its result or new weights.

All validators must compute the same bytes. Therefore no rule depends on the order of the updates or the number of
threads, and ties are broken by the updates' digests. If a round has too few updates for its rule, the clipped mean is
used instead.

Each rule also reports what it did with each update: the *share* and the *treatment* (AGG-32). Blocks contain both.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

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


class _Round(NamedTuple):
    """What a rule gets here. Unlike the matrix of a plug-in's context, ``rows`` are read chunk by chunk."""

    rule: RuleSpec
    model: Float32s
    rows: UpdateRows
    norms: Sequence[int]
    ties: _Ties


_Rule = Callable[[_Round], Float32s | list[int] | None]
"""Returns the model plus the aggregate, or a new weight for each row, or None if there are too few updates."""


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
    """Aggregate a round's updates, and add the aggregate to the model.

    The result depends neither on the order of the updates nor on the number of threads. Each thread needs at most 24
    KiB of extra memory per update.

    Args:
        rule: The aggregation rule with its parameters.
        model: The parent model, float32[D]. It is not changed.
        updates: n vectors of float32[D].
        weights: In units of 2^-20, with a sum of at most 2^20. Updates of weight 0 are ignored.
        discounts: The factors for staleness, in units of 2^-16.
        norms: The norms of the decoded updates, before any discount, in units of 2^-24 (AGG-8).
        layout: Which coordinates are trained, and which are running statistics.
        keys: The digests of the updates. The least digest wins a tie. Without digests, the first position wins.
        clips: Factors in units of 2^-16 that shorten the updates before the rule begins.

    Returns:
        The new model, with each update's share and treatment (AGG-32).

    Raises:
        LocalProtocolError: An array, a weight or a discount is invalid.
    """
    for name, values in (("keys", keys), ("norms", norms)):
        if values is not None and len(values) != len(updates):
            raise LocalProtocolError("AGG-24", f"{len(updates)} {name}", str(len(values)))
    check_weights(weights, discounts, len(updates))

    # First adjust weights and discounts as far as the norms alone decide. Then the rule reads the updates themselves.
    mixture = mix_by_norms(rule, weights, discounts, norms, clips)
    build_rows = partial(tabulate, layout=layout, clips_statistics=rule.clips_statistics)
    rows = build_rows(updates, mixture.weights, mixture.discounts)

    round_ = _Round(
        rule=deduct_far(rule, weights, mixture.weights),
        model=model,
        rows=rows,
        norms=[norms[position] for position in rows.positions],
        ties=[(keys[position] if keys else b"", position) for position in rows.positions],
    )
    result = _get_rule(mixture.name)(round_)

    # A rule returns the new model, or else weights with which the mean is still to be taken.
    if result is None:  # a plug-in has too few updates
        mixture = mix_by_norms(RuleSpec(CLIPPED_MEAN), weights, discounts, norms, clips)
    elif isinstance(result, list):
        mixture = _reweigh(mixture, rows, result)
    else:
        return RuleResult(result, mixture.get_shares())

    reweighted_rows = build_rows(rows.source, mixture.weights, mixture.discounts)
    return RuleResult(mean_of_rows(model, reweighted_rows), mixture.get_shares())


def _reweigh(mixture: Mixture, rows: UpdateRows, new_weights: Sequence[int]) -> Mixture:
    """Return the mixture with a new weight for each of the ``rows``."""
    weights = list(mixture.weights)
    treatments = list(mixture.treatments)
    only_selects = get_traits(mixture.name).selects

    for position, weight in zip(rows.positions, new_weights, strict=True):
        weights[position] = weight
        if not weight:
            treatments[position] = "left_out"
        elif not only_selects:
            treatments[position] = "reweighted"
    return replace(mixture, weights=weights, treatments=treatments)


def _weigh_by_krum(round_: _Round) -> list[int]:
    """Return new weights, which are positive only for the updates with the lowest Krum scores (AGG-24).

    An update's score is the sum of its squared distances to its n - f - 2 nearest others, if f of n may be bad.
    """
    num_neighbours = len(round_.norms) - round_.rule.byzantine - 2
    distances = squared_distances(inner_products(round_.rows, max(round_.norms)))

    scores = []
    for row, row_distances in enumerate(distances):
        other_distances = sorted(row_distances[:row] + row_distances[row + 1 :])
        scores.append(sum(other_distances[:num_neighbours]))
    return _select_lowest(round_, scores)


def _weigh_by_excess(round_: _Round) -> list[int]:
    """Return new weights, which are 0 for the updates with the greatest excess (AGG-37)."""
    return _select_lowest(round_, compute_excess(round_.rows, round_.norms, round_.rule.byzantine))


def _select_lowest(round_: _Round, scores: Sequence[int]) -> list[int]:
    """Return new weights, which are positive only for the updates with the lowest scores.

    On a tie, the update with the greater weight comes first, then the update with the lesser item in ``ties``.
    """
    weights: list[int] = round_.rows.weights.tolist()
    order = sorted(range(len(weights)), key=lambda row: (scores[row], -weights[row], round_.ties[row]))
    selected = set(order[: count_selected(round_.rule, weights)])

    # The selected updates get the total weight of all. Otherwise selecting few of many would shrink the step.
    mass = sum(weights)
    selected_mass = sum(weights[row] for row in selected)
    return [weight * mass // selected_mass if row in selected else 0 for row, weight in enumerate(weights)]


def _move_to_center(find_shares: Callable[[Gram, Sequence[int]], list[int]]) -> _Rule:
    """Return a rule that moves the model towards a center of the updates (AGG-27, AGG-28)."""

    def reweigh(round_: _Round) -> list[int]:
        rows = round_.rows
        shares = find_shares(inner_products(rows, max(round_.norms)), rows.weights.tolist())
        # The shares in the center are multiplied by the total weight, so that few updates move the model by less.
        mass = rows.mass
        return [share * mass // WEIGHT_ONE for share in shares]

    return reweigh


def _take_mean(round_: _Round) -> Float32s:
    return mean_of_rows(round_.model, round_.rows)


def _ask_plugin(round_: _Round) -> Float32s | list[int] | None:
    """Call a plug-in. Its aggregate is multiplied by the total weight, like that of every rule (AGG-36).

    The aggregate has only the trained coordinates. Running statistics take the weighted mean.
    """
    assert round_.rule.plugin is not None
    result = round_.rule.plugin(round_.rows)
    if result is None or isinstance(result, list):
        return result

    # The aggregate is applied like a single update that has the total weight.
    layout = round_.rows.layout
    padded = np.pad(result, (0, layout.size - layout.trained))
    single_row = tabulate([padded], [round_.rows.mass], [DISCOUNT_ONE], layout)
    model = mean_of_rows(round_.model, single_row)

    if layout.trained < layout.size:
        model[layout.trained :] = _take_mean(round_)[layout.trained :]
    return model


_RULES: dict[str, _Rule] = {
    "weighted_mean": _take_mean,
    "median": lambda round_: median_of_rows(round_.model, round_.rows),
    "trimmed_mean": lambda round_: trimmed_mean_of_rows(round_.model, round_.rows, round_.rule.trim_ppm),
    "krum": _weigh_by_krum,
    "multi_krum": _weigh_by_krum,
    "geometric_median": _move_to_center(find_geometric_median),
    "centered_clipping": _move_to_center(clip_to_center),
    "norm_clip": _take_mean,
    "excess_filter": _weigh_by_excess,
}
RULE_NAMES = tuple(_RULES)


def _get_rule(name: str) -> _Rule:
    return _RULES.get("norm_clip" if name == CLIPPED_MEAN else name, _ask_plugin)


def is_sum(rule: RuleSpec, mixture: Mixture, layout: Layout) -> bool:
    """Return whether the aggregate is the sum that ``mixture`` describes, so that nothing compares the updates."""
    compares_statistics = rule.clips_statistics and layout.trained < layout.size
    return _get_rule(mixture.name) is _take_mean and not compares_statistics
