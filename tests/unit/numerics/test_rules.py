import numpy as np
import pytest

from flobc.errors import LocalProtocolError
from flobc.numerics import thread_pool
from flobc.numerics.aggregation import median_and_trimmed_mean
from flobc.numerics.aggregation.rules import RULE_NAMES, apply_rule
from flobc.numerics.codecs.chunking import EncodedSource, decode_update, encode_update
from flobc.numerics.codecs.registry import get_codec
from flobc.numerics.flat_vectors import Layout, tabulate
from flobc.numerics.shares import CLIPPED_MEAN, RuleSpec, minimum_updates
from tests.support.selection import slow_except
from tests.support.updates import aggregate as apply
from tests.support.updates import get_selected

FULL = 65536


def vectors(*values):
    return [np.array([value], np.float32) for value in values]


def draw(count, size, scale=0.003, seed=0):
    generator = np.random.default_rng(seed)
    return [generator.normal(0, scale, size).astype(np.float32) for _ in range(count)]


@pytest.fixture
def set_threads():
    def set_threads(threads):
        thread_pool._pool.threads = threads
        thread_pool._pool.reset()

    yield set_threads
    set_threads(thread_pool.available_cores())


@pytest.mark.parametrize("name", RULE_NAMES)
@pytest.mark.parametrize("scale", slow_except([0.003, 1e6], 0.003))
@pytest.mark.parametrize("equal", [True, False])
def test_threads_change_no_bit(name, scale, equal, set_threads):
    """AGG-9, over several ranges, and where learnt parameters end inside them."""
    size = 150_001
    updates = draw(7, size, scale)
    layout = Layout(70_001, 100_003, size)
    weights = [149_796] * 7 if equal else [149_796 - 100 * i for i in range(7)]
    rule = RuleSpec(name, byzantine=2, selected=3)
    results = []
    for threads in (1, 2, 5):
        set_threads(threads)
        results.append(apply(rule, updates, weights, layout=layout).model.tobytes())
    assert len(set(results)) == 1


@pytest.mark.slow
@pytest.mark.parametrize("trim_ppm", [0, 100_000, 250_000, 499_999])
def test_network_and_bisection_agree(monkeypatch, trim_ppm):
    """AGG-21, AGG-22: equal weights take another path to the same bytes."""
    size = 700
    rows = tabulate(draw(11, size), [90_001] * 11, [FULL] * 10 + [30_000], Layout.uniform(size))
    model = np.zeros(size, np.float32)

    def both():
        return (
            median_and_trimmed_mean.median_of_rows(model, rows).tobytes(),
            median_and_trimmed_mean.trimmed_mean_of_rows(model, rows, trim_ppm).tobytes(),
        )

    by_network = both()
    monkeypatch.setattr(median_and_trimmed_mean, "MAX_NETWORK_ROWS", 0)
    assert both() == by_network


@pytest.mark.parametrize("count", [1, 2, 3, 4, 5, 64, 65])
def test_median_of_many_sizes(count):
    """AGG-21: the mean of two middles."""
    updates = draw(count, 130)
    expected = np.median(updates, axis=0)
    rows = tabulate(updates, [2**20 // count] * count, [FULL] * count, Layout.uniform(130))
    result = median_and_trimmed_mean.median_of_rows(np.zeros(130, np.float32), rows)
    assert np.abs(result - expected * (rows.mass / 2**20)).max() < 1e-9


def test_heavy_update_is_the_median():
    """AGG-21: more than half of the weight decides."""
    assert apply(RuleSpec("median"), vectors(5, 700, 900), [2**19, 2**18, 2**18]).model.tolist() == [352.5]
    assert apply(RuleSpec("median"), vectors(5, 700, 900), [2**19 + 1, 2**18 - 1, 2**18]).model.tolist() == [5]


def test_thin_round_makes_a_small_step():
    """AGG-21, AGG-24: rules other than the mean do not scale a thin round up."""
    for rule in (RuleSpec("median"), RuleSpec("trimmed_mean", trim_ppm=333_334), RuleSpec("krum", byzantine=0)):
        assert apply(rule, vectors(1000, 1000, 1000), [2**17] * 3).model.tolist() == [375]


def test_ties_fall_to_weight_then_key():
    """AGG-24."""
    updates = vectors(10, 10, 10)
    rule = RuleSpec("krum", byzantine=0)
    assert get_selected(apply(rule, updates, [1000, 1001, 1000], keys=[b"a", b"b", b"c"])) == (1,)
    assert get_selected(apply(rule, updates, [1000, 1000, 1000], keys=[b"c", b"b", b"a"])) == (2,)
    assert get_selected(apply(rule, updates, [1000, 1000, 1000])) == (0,)


def test_krum_sees_through_tiny_updates():
    """AGG-23, AGG-24: what float32 distances between whole models cannot see.

    Honest updates have a standard deviation of 3e-6, attackers one of 6e-6, beside weights of 0.05:
    in float32 one unit in the last place of a weight is 3.7e-9, and ``|a|^2 + |b|^2 - 2ab`` of whole
    models drowns in rounding. The exact rule picks an honest update, the float32 one an attacker.
    """
    generator = np.random.default_rng(7)
    size = 20_000
    honest = 7
    liars = 3
    spread = [3e-6] * honest + [6e-6] * liars
    deltas = [generator.normal(0, s, size).astype(np.float32) for s in spread]
    result = apply(RuleSpec("multi_krum", byzantine=liars, selected=honest), deltas)
    assert get_selected(result) == tuple(range(honest))

    base = generator.normal(0, 0.05, size).astype(np.float32)
    models = np.stack([base + delta for delta in deltas])
    products = models @ models.T
    norms = np.diagonal(products)
    distances = np.maximum(norms[:, None] + norms[None, :] - 2 * products, 0)
    scores = [np.sort(np.delete(row, i))[: len(deltas) - liars - 2].sum() for i, row in enumerate(distances)]
    assert sorted(np.argsort(scores, kind="stable")[:honest].tolist()) != list(range(honest))


def test_median_tolerates_attackers():
    honest = vectors(*[100 + i for i in range(5)])
    liars = vectors(1e9, 1e9, -1e9, 1e9)
    assert 95 <= apply(RuleSpec("median"), honest + liars).model[0] <= 105
    assert 95 <= apply(RuleSpec("trimmed_mean", trim_ppm=400_000), honest + liars).model[0] <= 105


@pytest.mark.parametrize(
    ("rule", "minimum"),
    [
        (RuleSpec("weighted_mean"), 0),
        (RuleSpec("median"), 3),
        (RuleSpec("trimmed_mean", trim_ppm=200_000), 5),
        (RuleSpec("trimmed_mean", trim_ppm=490_000), 3),
        (RuleSpec("trimmed_mean", trim_ppm=0), 1),
        (RuleSpec("krum", byzantine=2), 7),
        (RuleSpec("multi_krum", byzantine=2, selected=9), 11),
        (RuleSpec("geometric_median"), 3),
        (RuleSpec("centered_clipping"), 3),
        (RuleSpec("norm_clip"), 1),
        (RuleSpec("excess_filter", byzantine=2), 5),
    ],
)
def test_minimum_updates(rule, minimum):
    """AGG-26: exactly from there on the rule itself is used."""
    assert minimum_updates(rule) == minimum
    for count in (minimum - 1, minimum):
        if count > 0:
            expected = rule.name if count >= minimum else CLIPPED_MEAN
            assert apply(rule, vectors(*range(count))).shares.rule_used == expected


@pytest.mark.parametrize("name", RULE_NAMES)
def test_no_updates_leave_the_model(name):
    model = np.array([3, 4], np.float32)
    result = apply_rule(RuleSpec(name), model, [], weights=[], discounts=[], norms=[], layout=Layout.uniform(2))
    assert (result.model.tolist(), get_selected(result)) == ([3, 4], ())


def test_fallback_bounds_an_attacker():
    """AGG-26: an update five million times as long as the other one is cut to nothing."""
    result = apply(RuleSpec("median"), vectors(100, 2**29), [2**19, 2**19])
    assert result.model[0] == pytest.approx(50, abs=1)
    assert result.shares.rule_used == CLIPPED_MEAN
    result = apply(RuleSpec("median"), vectors(100, 800), [2**19, 2**19])
    assert result.model[0] == pytest.approx(100, abs=0.1)


@pytest.mark.parametrize(
    ("weights", "discounts", "rule"),
    [
        ([2**20, 1], [FULL, FULL], "AGG-5"),
        ([-1, 1], [FULL, FULL], "AGG-5"),
        ([1], [FULL, FULL], "AGG-5"),
        ([1, 1], [FULL, FULL + 1], "AGG-6"),
        ([1, 1], [FULL, -1], "AGG-6"),
    ],
)
def test_invalid_weights(weights, discounts, rule):
    with pytest.raises(LocalProtocolError, match=rule):
        apply_rule(
            RuleSpec("median"),
            np.zeros(1, np.float32),
            vectors(1, 2),
            weights=weights,
            discounts=discounts,
            norms=[2**24, 2**25],
            layout=Layout.uniform(1),
        )


def test_weights_are_checked_before_far_updates_are_left_out():
    """AGG-5: the heaviest update is also the one that AGG-31 leaves out."""
    with pytest.raises(LocalProtocolError, match="AGG-5"):
        apply(RuleSpec("krum"), vectors(1, 1, 1, 2**29), [2**18, 2**18, 2**18, 2**20])


def test_memory_mapped_updates(tmp_path):
    """Updates may lie in a spool: nothing is copied into memory first."""
    np.stack(draw(5, 1000)).tofile(tmp_path / "spool")
    spool = np.memmap(tmp_path / "spool", np.float32, "r", shape=(5, 1000))
    assert apply(RuleSpec("median"), spool).model.tolist() == apply(RuleSpec("median"), draw(5, 1000)).model.tolist()


def test_one_enormous_variance_does_not_silence_a_neuron():
    """AGG-16: an untrained model loses nothing by it, so no score refuses it."""
    layout = Layout(1, 1, 2)
    updates = [np.array([1.0, value], np.float32) for value in (2.0, 2.5, 3.0, 1e30)]
    for name in RULE_NAMES:
        assert apply(RuleSpec(name, byzantine=0), updates, layout=layout).model[1] <= 3
    weights = [2**20 // 10] * 3 + [2**20 * 7 // 10]  # as with a false claim of examples
    assert apply(RuleSpec("weighted_mean"), updates, layout=layout, weights=weights).model[1] <= 3
    for honest, false in ((2, 1), (3, 2), (5, 3)):  # as if an honest trainer of the other two thirds were late
        few = [np.array([1.0, value], np.float32) for value in [2.0] * honest + [1e6] * false]
        assert apply(RuleSpec("weighted_mean"), few, layout=layout).model[1] == pytest.approx(2, rel=0.01)
    raw = [np.array([1.0, value], np.float32) for value in (6.4e9, 5e9, 7e9)]
    assert apply(RuleSpec("weighted_mean"), raw, layout=layout).model[1] == pytest.approx(6.4e9, rel=0.01)
    unbounded = RuleSpec("weighted_mean", clips_statistics=False)
    assert apply(unbounded, raw, layout=layout).model[1] == pytest.approx(6.13e9, rel=0.01)


@pytest.mark.parametrize("name", ["krum", "multi_krum", "geometric_median", "centered_clipping"])
def test_one_enormous_number_does_not_make_all_others_alike(name):
    """AGG-31: an accomplice beside it would win by its key."""
    honest = draw(6, 500)
    attacker = honest[0] + np.float32(1)
    giant = np.zeros(500, np.float32)
    giant[7] = 2.0**38
    model = apply(
        RuleSpec(name, byzantine=2), [*honest, attacker, giant], keys=[bytes([9 - i]) for i in range(8)]
    ).model
    assert np.linalg.norm(model) < np.linalg.norm(attacker) / 4


@pytest.mark.slow
@pytest.mark.parametrize("count", [7, 130])
@pytest.mark.parametrize("name", RULE_NAMES)
def test_encoded_updates_are_aggregated_like_arrays(name, count):
    """AGG-10: rules read an encoded update chunk by chunk."""
    layout = Layout(450, 480, 500)
    model = np.linspace(0, 1, 500, dtype=np.float32)
    encoded = [encode_update(update, layout, get_codec("int16"), 64) for update in draw(count, 500)]
    options = {"weights": [2**20 // count] * count, "discounts": [FULL] * (count - 1) + [FULL // 2], "layout": layout}
    options |= {"norms": [each.norm for each in encoded]}
    source = EncodedSource([each.chunks for each in encoded], layout, get_codec("int16"), 64)
    arrays = [decode_update(each.chunks, layout, get_codec("int16"), 64).update for each in encoded]
    expected = apply_rule(RuleSpec(name), model, arrays, **options)
    assert apply_rule(RuleSpec(name), model, source, **options).model.tobytes() == expected.model.tobytes()
    assert [source.compute_norm(position) for position in range(count)] == options["norms"]
