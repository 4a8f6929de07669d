"""The codecs ``sign`` and ``sparse`` and steps, beside a slow reference that follows the words of spec/AGG.md."""

import math
import struct
import tracemalloc
from fractions import Fraction

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from flobc.errors import PayloadFault
from flobc.numerics.aggregation.rules import RULE_NAMES, apply_rule
from flobc.numerics.codecs.chunking import EncodedSource, chunk_bounds, decode_chunks, decode_update, encode_update
from flobc.numerics.codecs.registry import CODEC_NAMES, get_codec
from flobc.numerics.codecs.sparsification import BLOCK, SparseCodec
from flobc.numerics.codecs.steps import StepCoding
from flobc.numerics.flat_vectors import LARGEST, NO_SUM, SMALLEST, Layout
from flobc.numerics.server_optimizers import Moments, OptimizerSpec, apply_optimizer
from flobc.numerics.shares import RuleSpec
from flobc.numerics.thread_pool import inline, spread
from flobc.protocol.genesis import ModelSpec, TensorSpec
from tests.support.selection import slow_except

shifts = st.integers(1, 8)
seeds = st.integers(0, 2**32 - 1)
KINDS = {
    "normal": lambda rng, n: rng.standard_normal(n),
    "heavy tails": lambda rng, n: rng.standard_cauchy(n),
    "ties": lambda rng, n: rng.integers(-2, 3, n),
    "all equal": lambda rng, n: np.full(n, 0.3),
    "nearly equal": lambda rng, n: 1 + 1e-4 * rng.random(n),
    "mostly zeros": lambda rng, n: rng.standard_normal(n) * (rng.random(n) < 0.01),
    "one zero": lambda rng, n: rng.standard_normal(n) * (np.arange(n) > 0),
    "tiny": lambda rng, n: rng.standard_normal(n) * 2.0**-95,
}
kinds = st.sampled_from(list(KINDS))


def draw(kind: str, seed: int, count: int) -> np.ndarray:
    return KINDS[kind](np.random.default_rng(seed), count).astype(np.float32)


def mean(numbers: list) -> float:
    return sum(numbers) / len(numbers) if numbers else 0.0


def find_sizes(values: list[float]) -> tuple[list[int], float]:
    """AGG-38: the sizes of a block, and their unit."""
    unit = 2.0 ** (math.frexp(max(map(abs, values)))[1] - 15)
    return [math.floor(abs(value) / unit) for value in values], unit


def cut_levels(values: list[float], low: float, lows: int, high: float, highs: int) -> list[int]:
    """AGG-38: the bits of both levels, for these means of so many coordinates."""
    if not highs:
        return [0, 0]
    sizes, unit = find_sizes(values)
    gain = sum(size * size for size in sizes) * unit * unit / (low * low * lows + high * high * highs)
    levels = [min(min(max(gain, 1), 4 / 3) * level, 255 * 2.0**119) for level in (low, high)]
    return [struct.unpack("<I", struct.pack("<f", level))[0] >> 16 for level in levels]


def read_level(bits: int) -> float:
    return struct.unpack("<f", struct.pack("<I", bits << 16))[0]


def encode_signs(values: list[float]) -> tuple[bytes, list[float]]:
    sizes, unit = find_sizes(values)
    border = sum(size * size for size in sizes) / sum(sizes) if any(sizes) else 1
    for _ in range(3):
        is_high = [size >= border for size in sizes]
        high_mean = mean([size for size in sizes if size >= border])
        low_mean = mean([size for size in sizes if size < border]) if all(sizes) else 0.0
        border = (low_mean + high_mean) / 2 or 1
    low, high = cut_levels(values, low_mean * unit, is_high.count(False), high_mean * unit, is_high.count(True))
    if low == high > 0:
        low = 0
        is_high = [True] * len(values)

    magnitudes = [read_level(high if flag else low) for flag in is_high]
    decoded = list(map(math.copysign, magnitudes, values, strict=True))
    data = struct.pack("<HH", low, high)
    for flags in (is_high, [value < 0 for value in decoded]):
        data += sum(flag << at for at, flag in enumerate(flags)).to_bytes(math.ceil(len(values) / 8), "little")
    return data, decoded


def encode_block(values: list[float], shift: int) -> tuple[bytes, list[float]]:
    slots = math.ceil(len(values) / 2**shift)
    candidates = [at for at, value in enumerate(values) if abs(value) >= 2.0**-95]
    kept = sorted(sorted(candidates, key=lambda at: (-abs(values[at]), at))[:slots])
    sizes = [abs(values[at]) for at in kept]
    border = mean(sizes)
    lows = [size for size in sizes if size < border]
    highs = [size for size in sizes if size >= border]
    low, high = cut_levels(values, mean(lows), len(lows), mean(highs), len(highs))
    if low == high:
        low = border = 0
    bitmap = fields = 0
    decoded = [0.0] * len(values)
    for j, at in enumerate(kept):
        is_high = abs(values[at]) >= border
        bitmap |= 1 << (at // 2**shift + j)
        fields |= (at % 2**shift + is_high * 2**shift + (values[at] < 0) * 2 ** (shift + 1)) << j * (shift + 2)
        decoded[at] = math.copysign(read_level(high if is_high else low), values[at])
    parts = (bitmap.to_bytes(math.ceil(slots / 4), "little"), fields.to_bytes(-(-slots * (shift + 2) // 8), "little"))
    return struct.pack("<HH", low, high) + b"".join(parts), decoded


@given(kinds, seeds, st.sampled_from([1, 2, 17, 300, BLOCK, BLOCK + 33]), shifts)
def test_the_encoder_follows_the_specification(kind: str, seed: int, count: int, shift: int) -> None:
    """AGG-8, AGG-15, AGG-17, AGG-18, AGG-38."""
    delta = draw(kind, seed, count)
    old = draw(kind, seed + 1, count)
    wanted = (delta + np.float32(1 - 2.0**-shift) * old).astype(np.float32)
    wanted[np.abs(wanted) < 2.0**-95] = 0
    blocks = [encode_block(wanted[at : at + BLOCK].tolist(), shift) for at in range(0, count, BLOCK)]
    decoded = [value for _, values in blocks for value in values]
    layout = Layout.uniform(count)
    codec = SparseCodec(shift)
    encoded = encode_update(delta, layout, codec, count, residual=old)
    assert encoded.chunks == (b"".join(data for data, _ in blocks),)
    assert decode_update(encoded.chunks, layout, codec, count).update.tolist() == decoded
    assert encoded.residual.tolist() == (wanted - np.float32(decoded)).tolist()
    assert encoded.norm == math.isqrt(math.floor(sum(Fraction(value) ** 2 for value in decoded) * 2**48))
    assert np.linalg.norm(encoded.residual.astype(float)) <= np.linalg.norm(wanted.astype(float))


@given(kinds, seeds, st.sampled_from([1, 7, 8, 33, 256, 300, 1_000]))
def test_the_encoder_of_signs_follows_the_specification(kind: str, seed: int, count: int) -> None:
    """AGG-8, AGG-15, AGG-34, AGG-38."""
    delta = draw(kind, seed, count)
    old = draw(kind, seed + 1, count)
    wanted = (delta + np.float32(0.75) * old).astype(np.float32)
    wanted[np.abs(wanted) < 2.0**-95] = 0

    blocks = [encode_signs(wanted[at : at + 256].tolist()) for at in range(0, count, 256)]
    decoded = [value for _, values in blocks for value in values]

    layout = Layout.uniform(count)
    encoded = encode_update(delta, layout, get_codec("sign"), count, residual=old)
    assert encoded.chunks == (b"".join(data for data, _ in blocks),)
    assert decode_update(encoded.chunks, layout, get_codec("sign"), count).update.tolist() == decoded
    assert encoded.residual.tolist() == (wanted - np.float32(decoded)).tolist()
    assert encoded.norm == math.isqrt(math.floor(sum(Fraction(value) ** 2 for value in decoded) * 2**48))


@pytest.mark.slow
@given(kinds, seeds, st.integers(1, 500), st.integers(0, 300))
def test_a_head_is_encoded_as_int16_between_the_signs_and_the_statistics(
    kind: str, seed: int, chunk_size: int, head: int
) -> None:
    """AGG-8, AGG-35."""
    layout = Layout(700, 710, 720, head)
    delta = draw(kind, seed, layout.size)
    encoded = encode_update(delta, layout, get_codec("sign"), chunk_size)

    expected = []
    values = []
    for start, stop in chunk_bounds(layout.size, chunk_size):
        data = b""
        for name, first, last in (("sign", 0, 700 - head), ("int16", 700 - head, 700), ("float32", 700, 720)):
            part = delta[max(start, first) : min(stop, last)]
            if len(part):
                alone = (Layout.uniform(len(part)), get_codec(name), len(part))
                (chunk,) = encode_update(part, *alone).chunks
                data += chunk
                values += decode_update([chunk], *alone).update.tolist()
        expected.append(data)

    assert list(encoded.chunks) == expected
    source = EncodedSource([encoded.chunks], layout, get_codec("sign"), chunk_size)
    assert [value for at in range(len(expected)) for value in source.read(at, [0])[0].tolist()] == values
    assert decode_update(encoded.chunks, layout, get_codec("sign"), chunk_size).update.tolist() == values
    norm = math.isqrt(math.floor(sum(Fraction(value) ** 2 for value in values[:700]) * 2**48))
    assert encoded.norm == source.compute_norm(0) == norm


@pytest.mark.parametrize(("sizes", "head"), [((100, 900, 50, 10), 60), ((1_000, 500, 10), 10), ((1_000, 500), 0)])
def test_the_head_is_the_small_end_of_a_model(sizes: tuple[int, ...], head: int) -> None:
    """AGG-35."""
    tensors = [TensorSpec(f"w{at}", (size,), "float32", "train") for at, size in enumerate(sizes)]
    spec = ModelSpec((*tensors, TensorSpec("mean", (5,), "float32", "buffer")), sum(sizes) + 5, 100)
    assert spec.count_head() == head


def write_exact_signs(values: np.ndarray) -> bytes:
    """AGG-34: the one valid block for values that have at most two magnitudes."""
    magnitudes = np.abs(values)
    high = magnitudes.max()
    low = magnitudes.min() if magnitudes.min() < high else 0
    bitmaps = (np.packbits(flags, bitorder="little").tobytes() for flags in (magnitudes > low, values < 0))
    return (np.float32([low, high]).view(np.uint32) >> 16).astype("<u2").tobytes() + b"".join(bitmaps)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["sign", "sparse"])
@given(kind=kinds, seed=seeds, count=st.integers(1, 300), shift=shifts, data=st.data())
def test_changed_bytes_are_refused_or_the_only_ones_for_their_values(
    name: str, kind: str, seed: int, count: int, shift: int, data: st.DataObject
) -> None:
    """AGG-17, AGG-34: every single flipped bit, and a few at once."""
    layout = Layout.uniform(count)
    codec = get_codec(name, shift)
    (chunk,) = encode_update(draw(kind, seed, count), layout, codec, count).chunks
    bits = range(8 * len(chunk))
    several = data.draw(st.lists(st.sets(st.sampled_from(bits), min_size=2, max_size=4), max_size=20))
    for flips in (*({bit} for bit in bits), *several):
        changed = (int.from_bytes(chunk, "little") ^ sum(1 << bit for bit in flips)).to_bytes(len(chunk), "little")
        try:
            decoded = decode_update([changed], layout, codec, count)
        except PayloadFault:
            continue
        if name == "sparse":
            assert encode_update(decoded.update, layout, codec, count).chunks == (changed,)
        else:  # its encoder cuts the sizes to 15 bits, so it does not give back every valid block
            blocks = [decoded.update[at : at + 256] for at in range(0, count, 256)]
            assert b"".join(map(write_exact_signs, blocks)) == changed


@pytest.mark.parametrize("content", [b"\xff", b"\x55", b""])
def test_a_malformed_payload_allocates_nothing_large(content: bytes) -> None:
    """AGG-17, ROUND-8. A model of 100 million parameters takes 400 MB."""
    size = 800 * 131_072
    chunk_size = 131_072
    chunks = [content * SparseCodec().count_bytes(chunk_size)] * 800
    layout = Layout.uniform(size)
    tracemalloc.start()
    try:
        with inline(), pytest.raises(PayloadFault) as fault:
            decode_chunks(chunks, layout, get_codec("sparse"), chunk_size, NO_SUM)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert fault.value.code == ("bad_encoding" if content else "bad_length")
    assert peak < 4 * size / 20


@pytest.mark.parametrize("rule", slow_except(RULE_NAMES, "weighted_mean", "multi_krum"))
@given(seed=seeds, kind=kinds, discount=st.sampled_from([0, 1, 777, 65_536]))
def test_rules_give_the_same_bytes_from_entries_as_from_whole_vectors(
    rule: str, seed: int, kind: str, discount: int
) -> None:
    """AGG-9, AGG-19."""
    layout = Layout(5_000, 5_010, 5_020)
    chunk_size = 2_100
    encoded = [
        encode_update(draw(kind, seed + at, layout.size), layout, get_codec("sparse"), chunk_size) for at in range(5)
    ]
    source = EncodedSource([each.chunks for each in encoded], layout, get_codec("sparse"), chunk_size)
    arrays = [decode_update(each.chunks, layout, get_codec("sparse"), chunk_size).update for each in encoded]
    given = {
        "weights": [300_000, 1, 0, 200_000, 400_000],
        "discounts": [65_536, 65_536, 65_536, discount, 65_536],
        "norms": [each.norm for each in encoded],
        "layout": layout,
    }
    model = np.abs(draw("normal", seed, layout.size))
    expected = apply_rule(RuleSpec(rule, byzantine=0), model, arrays, **given)
    assert apply_rule(RuleSpec(rule, byzantine=0), model, source, **given).model.tobytes() == expected.model.tobytes()
    assert [source.compute_norm(at) for at in range(5)] == given["norms"]


@pytest.mark.slow
def test_the_memory_of_the_mean_hardly_grows_with_the_updates() -> None:
    layout = Layout.uniform(5_000_000)
    model = draw("normal", 0, layout.size)
    encoded = encode_update(model, layout, get_codec("sparse"), 131_072)

    def measure(count: int) -> int:
        source = EncodedSource([encoded.chunks] * count, layout, get_codec("sparse"), 131_072)
        given = {"weights": [1_000] * count, "discounts": [65_536] * count, "norms": [encoded.norm] * count}
        tracemalloc.start()
        try:
            with inline():
                apply_rule(RuleSpec("weighted_mean"), model, source, layout=layout, **given)
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    measure(1)  # compiles
    assert measure(40) - measure(10) < model.nbytes / 3


extreme = st.sampled_from([0.0, LARGEST, -LARGEST, SMALLEST, 2.0**-109, 2.0**-95, -(2.0**-95), 1.0, 2.0**100])


@pytest.mark.parametrize("name", CODEC_NAMES)
@given(st.lists(st.tuples(*[extreme] * 4), min_size=2, max_size=30))
def test_every_target_has_a_step_and_gives_a_valid_model(name: str, models: list[tuple[float, ...]]) -> None:
    """AGG-1, AGG-50 to AGG-52: no updates can make a round impossible to finish."""
    coding = StepCoding(Layout(2, 3, 4), get_codec(name), 3)
    parent, *targets = (np.array([*model[:3], abs(model[3])], np.float32) for model in models)
    residual = None
    for target in targets:
        step, residual = coding.encode(target, parent, residual)
        assert len(step) == coding.size_bytes
        copy = parent.copy()
        parent = coding.apply(parent, step)
        assert coding.apply(copy, step, copy).tobytes() == parent.tobytes()
        assert all(value == 0 or SMALLEST <= abs(value) <= LARGEST for value in parent.tolist())
        assert parent[3] >= 0
        assert (residual is not None) == coding.codec.error_feedback
        assert residual is None or all(value == 0 or SMALLEST <= abs(value) < LARGEST for value in residual.tolist())


@pytest.mark.slow
@pytest.mark.parametrize("name", CODEC_NAMES)
def test_steps_do_not_depend_on_the_threads_and_reach_their_target(name: str) -> None:
    """AGG-9, AGG-52."""
    coding = StepCoding(Layout.uniform(300_000), get_codec(name), 10_000)
    model = draw("normal", 0, 300_000)
    target = draw("normal", 1, 300_000)
    with inline():
        alone = coding.encode(target.copy(), model, None)[0]
    with spread():
        assert coding.encode(target.copy(), model, None)[0] == alone
    for _ in range(80 if name in ("sign", "sparse") else 3):
        model = coding.apply(model, coding.encode(target.copy(), model, None)[0])
    assert np.abs(model - target).max() < 0.01


CHANGED = {
    "two of four": lambda rng, n: np.arange(n) % 4 < 2,
    "rows of 8": lambda rng, n: np.repeat(rng.random(n // 8) < 0.1, 8),
    "single weights": lambda rng, n: rng.random(n) < 0.02,
    "all but few": lambda rng, n: rng.random(n) < 0.995,
}


@pytest.mark.parametrize("name", CODEC_NAMES)
@pytest.mark.parametrize("pattern", CHANGED)
@pytest.mark.parametrize("optimizer", ["nesterov", "adam"])
def test_what_no_trainer_changes_stays_as_it_is(name: str, pattern: str, optimizer: str) -> None:
    """AGG-39: through residuals, the mean, the server optimiser and the step."""
    layout = Layout(4_800, 4_800, 4_800, head=40)
    coding = StepCoding(layout, get_codec(name), 2_000)
    is_changed = CHANGED[pattern](np.random.default_rng(0), layout.size)
    first = model = draw("normal", 0, layout.size) * (np.arange(layout.size) % 3 > 0)

    residuals = [None, None]
    step_residual = None
    moments = Moments()
    for height in range(4):
        deltas = [draw("heavy tails", 2 * height + at, layout.size) * is_changed for at in range(2)]
        updates = [encode_update(deltas[at], layout, coding.codec, 2_000, residual=residuals[at]) for at in range(2)]
        residuals = [update.residual for update in updates]

        source = EncodedSource([update.chunks for update in updates], layout, coding.codec, 2_000)
        given = {"weights": [1 << 19] * 2, "discounts": [65_536] * 2, "norms": [update.norm for update in updates]}
        target = apply_rule(RuleSpec("weighted_mean"), model, source, layout=layout, **given).model
        moments = apply_optimizer(OptimizerSpec(optimizer), model, target, moments, layout)
        step, step_residual = coding.encode(target, model, step_residual)
        model = coding.apply(model, step)

    assert np.array_equal(model[~is_changed], first[~is_changed])
    assert np.any(model[is_changed] != first[is_changed])


@pytest.mark.parametrize("pattern", CHANGED)
def test_signs_send_changes_at_their_full_length_however_few_they_are(pattern: str) -> None:
    """AGG-34, AGG-38. Levels are rounded towards 0, by less than 1 %."""
    layout = Layout.uniform(48_000)
    delta = draw("normal", 0, layout.size) * CHANGED[pattern](np.random.default_rng(1), layout.size)
    chunks = encode_update(delta, layout, get_codec("sign"), layout.size).chunks
    decoded = decode_update(chunks, layout, get_codec("sign"), layout.size).update
    assert 0.99 < decoded @ delta / (delta @ delta) <= 1
