from dataclasses import replace
from functools import partial

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from flobc.numerics.aggregation.geometric_median_and_clipping import inner_products, squared_distances
from flobc.numerics.aggregation.rules import RULE_NAMES
from flobc.numerics.flat_vectors import Layout, tabulate
from flobc.numerics.shares import CLIPPED_MEAN, RuleSpec, are_shares_possible, minimum_updates
from tests.support import aggregation_reference as reference
from tests.support.updates import aggregate, get_selected, measure_norms

SIZES = [2.0**-126, 1e-20, 3e-6, 1.0, 6.4e9]

# Few values make ties likely, many sizes reach every edge of the number formats.
coordinates = st.one_of(
    st.integers(-3, 3).map(float),
    st.floats(-1, 1, width=32, allow_subnormal=False),
    st.builds(
        lambda value, size: float(np.float32(value * size)), st.floats(-100, 100, width=16), st.sampled_from(SIZES)
    ),
).map(lambda value: value if abs(value) >= 2.0**-126 else 0.0)


def shares(draw, count, equal):
    if equal:
        return [draw(st.integers(1, 2**20 // count))] * count
    raw = [draw(st.integers(0, 1000)) for _ in range(count)]
    total = max(sum(raw), 1)
    return [2**20 * value // total for value in raw]


@st.composite
def rounds(draw, minimum=1, maximum=9):
    """(model, updates, weights, discounts, keys, layout), all in Python's numbers but the layout."""
    count = draw(st.integers(minimum, maximum))
    size = draw(st.integers(1, 5))
    trained = draw(st.integers(1, size))
    layout = Layout(trained, draw(st.integers(trained, size)), size)
    vector = st.lists(coordinates, min_size=size, max_size=size)
    model = [abs(value) if at >= layout.signed else value for at, value in enumerate(draw(vector))]
    updates = draw(st.lists(vector, min_size=count, max_size=count))
    discounts = draw(st.lists(st.sampled_from([65536, 65536, 0, 1, 32768, 65535]), min_size=count, max_size=count))
    weights = shares(draw, count, draw(st.booleans()))
    return model, updates, weights, discounts, [bytes([i]) for i in range(count)], layout


def as_array(values):
    return np.array(values, dtype=np.float32)


def run(rule, given_round, order=None):
    model, updates, weights, discounts, keys, layout = given_round
    order = range(len(updates)) if order is None else order
    return aggregate(
        rule,
        [as_array(updates[i]) for i in order],
        [weights[i] for i in order],
        [discounts[i] for i in order],
        model=as_array(model),
        keys=[keys[i] for i in order],
        layout=layout,
    )


def expected_model(given_round, step_of):
    """AGG-5, AGG-6, AGG-20: ``step_of`` gives the step of one coordinate in its unit."""
    model, updates, weights, discounts, _, layout = given_round
    taking = [i for i, weight in enumerate(weights) if weight > 0]
    result = []
    for at in range(layout.size):
        column = [updates[i][at] for i in taking]
        if at >= layout.trained and taking:
            column = reference.clip_statistic(column, [weights[i] for i in taking])
        unit = reference.get_unit(column)
        seen = reference.count_units(column, unit)
        seen = [reference.discounted([value], discounts[i])[0] for value, i in zip(seen, taking, strict=True)]
        step = step_of(seen, [weights[i] for i in taking]) if taking else 0
        result.append(reference.add(model[at], step, unit, 0.0 if at >= layout.signed else -(2.0**127)))
    return result


def expected_mean(given_round, taking, weights):
    """The weighted mean of the updates ``taking`` part, by these weights; those of 0 have no say in units (AGG-5)."""
    model, updates, _, discounts, keys, layout = given_round
    all_weights = [0] * len(updates)
    for i, weight in zip(taking, weights, strict=True):
        all_weights[i] = weight
    return expected_model((model, updates, all_weights, discounts, keys, layout), reference.mean_step)


def clipped(given_round, taking, factor):
    """AGG-25: the round with discounts that limit all updates to ``factor`` times the lower median of their norms."""
    model, updates, weights, discounts, keys, layout = given_round
    norms = measure_norms([as_array(update) for update in updates], layout)
    bound = factor * sorted(norms[i] * discounts[i] for i in taking)[(len(taking) - 1) // 2]
    shortened = [
        bound // norms[i] if i in taking and norms[i] * discounts[i] > bound else discounts[i]
        for i in range(len(updates))
    ]
    return model, updates, weights, shortened, keys, layout


def find_taking(given_round):
    """AGG-7, AGG-31: the positions of the updates that take part."""
    _, updates, weights, discounts, _, layout = given_round
    norms = measure_norms([as_array(update) for update in updates], layout)
    weights = reference.leave_out_far([a * b for a, b in zip(norms, discounts, strict=True)], weights)
    return [i for i, weight in enumerate(weights) if weight > 0]


def without_far(given_round, byzantine=0):
    """AGG-31: the weights and the number of malicious updates that are left without the very long updates."""
    weights = given_round[2]
    taking = find_taking(given_round)
    kept = {i: weights[i] * sum(weights) // sum(weights[j] for j in taking) for i in taking}
    return kept, max(0, byzantine - sum(weight > 0 for weight in weights) + len(taking))


def measured(given_round, taking):
    """AGG-23: the discounted learnt coordinates of the updates that take part, in their common unit."""
    _, updates, _, discounts, _, layout = given_round
    norms = measure_norms([as_array(update) for update in updates], layout)
    unit = reference.get_metric_unit(max((norms[i] for i in taking), default=0))
    seen = [reference.count_units(updates[i][: layout.trained], unit) for i in taking]
    return [reference.discounted(update, discounts[i]) for update, i in zip(seen, taking, strict=True)]


@given(rounds())
def test_weighted_mean_is_the_definition(given_round):
    """AGG-6, AGG-20."""
    model, updates, weights, discounts, _, layout = given_round
    result = run(RuleSpec("weighted_mean"), given_round).model
    assert result.tolist() == expected_model(given_round, reference.mean_step)
    options = {"model": as_array(model), "layout": layout}
    matrix = aggregate(RuleSpec("weighted_mean"), as_array(updates), weights, discounts, **options).model
    assert matrix.tobytes() == result.tobytes()


@given(rounds(minimum=3))
def test_median_is_the_definition(given_round):
    """AGG-21."""
    result = run(RuleSpec("median"), given_round)
    if result.shares.rule_used == "median":
        assert result.model.tolist() == expected_model(given_round, reference.median_step)


@given(rounds(minimum=3), st.integers(0, 499_999))
def test_trimmed_mean_is_the_definition(given_round, trim_ppm):
    """AGG-22."""
    result = run(RuleSpec("trimmed_mean", trim_ppm=trim_ppm), given_round)
    if result.shares.rule_used == "trimmed_mean":
        expected = expected_model(given_round, lambda c, w: reference.trimmed_step(c, w, trim_ppm))
        assert result.model.tolist() == expected


@given(rounds(minimum=3, maximum=9))
def test_distances_are_exact(given_round):
    """AGG-23."""
    _, updates, _, discounts, _, layout = given_round
    rows = tabulate([as_array(u) for u in updates], [1] * len(updates), discounts, layout)
    norm = max(measure_norms([as_array(u) for u in updates], layout))
    unit = reference.get_metric_unit(norm)
    whole = [reference.count_units(update[: layout.trained], unit) for update in updates]
    seen = [reference.discounted(update, discount) for update, discount in zip(whole, discounts, strict=True)]
    expected = [[reference.distance(seen[a], seen[b]) for b in rows.positions] for a in rows.positions]
    assert squared_distances(inner_products(rows, norm)) == expected


@given(rounds(minimum=3), st.integers(0, 2), st.integers(0, 4))
def test_krum_selects_by_the_definition(given_round, byzantine, selected):
    """AGG-7, AGG-24."""
    keys = given_round[4]
    rule = RuleSpec("multi_krum", byzantine=byzantine, selected=selected)
    result = run(rule, given_round)
    taking = find_taking(given_round)
    seen = measured(given_round, taking)
    weights, byzantine = without_far(given_round, byzantine)
    if len(taking) < minimum_updates(RuleSpec("multi_krum", byzantine=byzantine, selected=selected)):
        assert result.shares.rule_used == CLIPPED_MEAN
        return
    order = reference.krum_order(seen, [weights[i] for i in taking], [keys[i] for i in taking], byzantine)
    chosen = order[: selected or len(taking) - byzantine]
    assert get_selected(result) == tuple(sorted(taking[i] for i in chosen))


@given(rounds(minimum=3), st.integers(0, 2))
def test_the_excess_filter_is_the_definition(given_round, byzantine):
    """AGG-26, AGG-37."""
    _, updates, weights, _, keys, layout = given_round
    result = run(RuleSpec("excess_filter", byzantine=byzantine), given_round)
    taking = find_taking(given_round)
    weights, byzantine = without_far(given_round, byzantine)
    if len(taking) <= 2 * byzantine:
        assert result.shares.rule_used == CLIPPED_MEAN
        return
    norms = measure_norms([as_array(update) for update in updates], layout)
    scores = reference.excesses([updates[i][: layout.trained] for i in taking], [norms[i] for i in taking], byzantine)
    order = sorted(taking, key=lambda i: (scores[taking.index(i)], -weights[i], keys[i]))
    chosen = order[: len(taking) - byzantine]
    mass, kept = (sum(weights[i] for i in some) for some in (taking, chosen))
    assert result.model.tolist() == expected_mean(given_round, chosen, [weights[i] * mass // kept for i in chosen])


@pytest.mark.parametrize(
    ("name", "shares_of"),
    [
        ("geometric_median", reference.geometric_median_shares),
        ("centered_clipping", reference.centered_clipping_shares),
    ],
)
@given(given_round=rounds(minimum=3))
def test_centers_are_the_definition(name, shares_of, given_round):
    """AGG-27, AGG-28: from inner products as from the vectors themselves."""
    result = run(RuleSpec(name), given_round)
    if result.shares.rule_used != name:
        return
    taking = find_taking(given_round)
    seen = measured(given_round, taking)
    kept = list(without_far(given_round)[0].values())
    shares = shares_of(seen, kept)
    assert all(share >= 0 for share in shares)
    assert sum(shares) <= 2**20
    mine = [share * sum(kept) // 2**20 for share in shares]
    assert result.model.tolist() == expected_mean(given_round, taking, mine)


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in RULE_NAMES if name not in ("median", "trimmed_mean")])
@given(given_round=rounds(), data=st.data())
def test_the_stated_share_is_the_real_share(name, given_round, data):
    """AGG-32, AGG-33, AGG-W10: each update alone changes one coordinate, which therefore shows its real share."""
    _, others, weights, discounts, keys, _ = given_round
    count = len(weights)
    marks = data.draw(st.lists(st.sampled_from([0.5, 1.0, 3.0, 1e5]), min_size=count, max_size=count))
    updates = np.hstack([np.diag(marks), np.clip(others, -4, 4)]).astype(np.float32)
    rule = RuleSpec(name, byzantine=data.draw(st.integers(0, 2)))
    clips = data.draw(st.lists(st.sampled_from([65536, 65536, 16384, 777, 0]), min_size=count, max_size=count))

    result = aggregate(rule, updates, weights, discounts, keys=keys, clips=clips)

    norms = measure_norms(updates, Layout.uniform(updates.shape[1]))
    assert are_shares_possible(rule, result.shares, weights=weights, discounts=discounts, norms=norms, clips=clips)
    real = result.model[:count].astype(np.float64) / marks * 2**20
    assert np.abs(real - np.array(result.shares.values) - 0.5).max() <= 0.6  # stated shares are rounded down

    selects = name in ("krum", "multi_krum", "excess_filter")
    near = sum(weights[at] for at, treatment in enumerate(result.shares.treatments) if treatment != "too_long")
    for at, treatment in enumerate(result.shares.treatments):
        assert (treatment == "unused") == (weights[at] == 0)
        if treatment in ("unused", "left_out", "too_long"):
            assert real[at] == 0
        if treatment == "shortened":
            # It gets the weight of those that are not selected, and its part of those that are too long (AGG-31).
            weight = sum(weights) if selects else weights[at] * sum(weights) // near
            assert real[at] < weight * discounts[at] / 65536


@pytest.mark.parametrize("name", RULE_NAMES)
@given(given_round=rounds())
def test_a_verifier_without_payloads_accepts_true_shares_and_no_inflated_one(name, given_round):
    """AGG-33."""
    _, updates, weights, discounts, _, layout = given_round
    norms = measure_norms([as_array(update) for update in updates], layout)
    is_possible = partial(are_shares_possible, RuleSpec(name), weights=weights, discounts=discounts, norms=norms)
    stated = run(RuleSpec(name), given_round).shares
    assert is_possible(stated)
    assert not is_possible(replace(stated, rule_used="another"))
    assert not is_possible(replace(stated, values=(sum(weights) + 1, *stated.values[1:])))


@pytest.mark.slow
@pytest.mark.parametrize("name", RULE_NAMES)
@given(given_round=rounds(), data=st.data())
def test_order_does_not_matter(name, given_round, data):
    """AGG-9: any permutation gives the same bytes and the same selection."""
    order = data.draw(st.permutations(range(len(given_round[1]))))
    rule = RuleSpec(name, trim_ppm=200_000, byzantine=1, selected=2)
    first = run(rule, given_round)
    second = run(rule, given_round, order)
    assert first.model.tobytes() == second.model.tobytes()
    assert get_selected(first) == tuple(sorted(order[at] for at in get_selected(second)))
    assert first.shares.rule_used == second.shares.rule_used


@pytest.mark.slow
@pytest.mark.parametrize("name", RULE_NAMES)
@given(given_round=rounds(), extra=st.lists(coordinates, min_size=5, max_size=5))
def test_weight_zero_takes_no_part(name, given_round, extra):
    """AGG-7: an update that weighs nothing changes nothing, whatever it holds."""
    model, updates, weights, discounts, keys, layout = given_round
    more = (model, [*updates, extra[: len(model)]], [*weights, 0], [*discounts, 65536], [*keys, b"x"], layout)
    rule = RuleSpec(name, trim_ppm=200_000)
    assert run(rule, given_round).model.tobytes() == run(rule, more).model.tobytes()


@given(rounds(maximum=2))
def test_fallback_clips_to_the_lower_median_norm(given_round):
    """AGG-25, AGG-26."""
    weights = given_round[2]
    result = run(RuleSpec("median"), given_round)
    assert result.shares.rule_used == CLIPPED_MEAN
    taking = [i for i, weight in enumerate(weights) if weight > 0]
    if not taking:
        return
    expected = expected_model(clipped(given_round, taking, 1), reference.mean_step)
    assert result.model.tolist() == expected
