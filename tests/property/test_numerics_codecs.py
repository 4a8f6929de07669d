from dataclasses import replace

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.extra import numpy as arrays

from flobc.errors import PayloadFault
from flobc.numerics.codecs.chunking import count_chunk_bytes, decode_update, encode_update
from flobc.numerics.codecs.registry import CODEC_NAMES, get_codec
from flobc.numerics.flat_vectors import BaseModel, Layout, build_candidate
from flobc.protocol.consensus.voting import MAX_CHUNK_EXTRA_BYTES, count_trained_bytes
from tests.support import aggregation_reference as reference
from tests.support.settings import SIMPLE

BLOCK_CODECS = {"int16": (15, 256)}
LAYOUT = Layout(600, 640, 700)

deltas = arrays.arrays(
    np.float32,
    LAYOUT.size,
    elements=st.one_of(
        st.floats(-(2**-13), 2**-13, width=32, allow_subnormal=False),
        st.floats(-(2.0**30), 2.0**30, width=32, allow_subnormal=False),
        st.sampled_from([0.0, -0.0, 2.0**-25, 2.0**-95, 2.0**-96, 2.0**-126]),
    ),
    fill=st.just(np.float32(3e-5)),
)
any_float32 = st.integers(0, 2**32 - 1).map(lambda bits: np.array([bits], np.uint32).view(np.float32)[0])


def encode(delta, codec, chunk_size=128, **options):
    return encode_update(delta, LAYOUT, get_codec(codec), chunk_size, **options)


def receive(encoded, codec, chunk_size=128):
    """The update as its receivers decode it."""
    return decode_update(encoded.chunks, LAYOUT, get_codec(codec), chunk_size).update


def outcome(payload, count, codec):
    """What ``payload`` decodes to and "", or None and the fault's code."""
    try:
        return decode_update([payload], Layout.uniform(count), get_codec(codec), count), ""
    except PayloadFault as fault:
        return None, fault.code


@pytest.mark.parametrize("codec", CODEC_NAMES)
@given(delta=deltas, chunk_size=st.integers(1, 800))
def test_receivers_decode_what_the_sender_says(codec, delta, chunk_size):
    """AGG-4, AGG-8, AGG-10: sender and receivers get the same norm and the same candidate, whatever the chunks."""
    model = np.linspace(0, 1, LAYOUT.size, dtype=np.float32)
    encoded = encode(delta, codec, chunk_size, base_model=BaseModel(model, 2))
    received = decode_update(encoded.chunks, LAYOUT, get_codec(codec), chunk_size)
    assert received.norm == encoded.norm

    candidate = build_candidate(model, received.update, LAYOUT, 2).tobytes()
    assert encoded.candidate.tobytes() == candidate
    overwritten = delta.copy()
    assert encode(overwritten, codec, chunk_size, base_model=BaseModel(model, 2, overwritten)).chunks == encoded.chunks
    assert overwritten.tobytes() == candidate
    added = decode_update(encoded.chunks, LAYOUT, get_codec(codec), chunk_size, BaseModel(model, 2))
    assert added.update.tobytes() == candidate

    bits, block = BLOCK_CODECS.get(codec, (15, 256))
    learnt = received.update[: LAYOUT.trained].tolist()
    blocks = []
    for start in range(0, len(learnt), chunk_size):
        part = learnt[start : start + chunk_size]
        blocks += [reference.encode_block(part[first : first + block], bits) for first in range(0, len(part), block)]
    if codec not in ("sign", "sparse"):  # test_compressing_codecs.py checks their norms, which are exact
        assert received.norm == reference.norm(blocks, bits)

    for index, chunk in enumerate(encoded.chunks):
        start = index * chunk_size
        bounds = start, min(start + chunk_size, LAYOUT.size)
        assert len(chunk) == count_chunk_bytes(bounds, LAYOUT, get_codec(codec))


@pytest.mark.slow
@pytest.mark.parametrize("codec", CODEC_NAMES)
@given(delta=deltas, base=deltas)
def test_a_base_is_subtracted(codec, delta, base):
    """As a vector of the differences, to the last bit."""
    assert encode(delta, codec, base=base).chunks == encode(delta - base, codec).chunks


@given(delta=deltas)
def test_float32_loses_nothing(delta):
    """AGG-11."""
    assert receive(encode(delta, "float32"), "float32").tolist() == delta.tolist()


@pytest.mark.parametrize("codec", BLOCK_CODECS)
@given(delta=deltas)
def test_block_codecs_round_half_to_even(codec, delta):
    """AGG-12, AGG-14; running statistics lose nothing (AGG-10)."""
    bits, block = BLOCK_CODECS[codec]
    values = delta[: LAYOUT.trained].tolist()
    expected = []
    for start in range(0, len(values), block):
        mantissas, exponent = reference.encode_block(values[start : start + block], bits)
        expected += [m * 2.0 ** (exponent - 127 - bits) for m in mantissas]
    encoded = encode(delta, codec, 1024, residual=np.zeros(LAYOUT.size, np.float32))
    assert receive(encoded, codec, 1024).tolist() == expected + delta[LAYOUT.trained :].tolist()


@pytest.mark.parametrize("codec", CODEC_NAMES)
@given(st.integers(1, 10_000) | st.integers(1, 2**32), st.integers(1, 8))
def test_no_codec_takes_more_than_a_header_may_claim(codec, count, shift):
    """ROUND-2: whatever the chunk size."""
    limit = count_trained_bytes(replace(SIMPLE, codec=codec, density_shift=shift), count) + MAX_CHUNK_EXTRA_BYTES
    assert get_codec(codec, shift).count_bytes(count) <= limit


@pytest.mark.parametrize("codec", BLOCK_CODECS)
@given(data=st.data(), count=st.integers(1, 300))
def test_a_payload_is_refused_or_the_only_one_for_its_values(codec, data, count):
    """AGG-13: any bytes are refused, or encoding what they decode to gives the same bytes."""
    bits, _ = BLOCK_CODECS[codec]
    length = get_codec(codec).count_bytes(count)
    split = count * (bits + 1) // 8
    mantissas = data.draw(arrays.arrays(np.uint8, split))
    exponents = data.draw(arrays.arrays(np.uint8, length - split, elements=st.sampled_from([0, 32, 33, 127, 150, 255])))
    payload = mantissas.tobytes() + exponents.tobytes()
    decoded, code = outcome(payload, count, codec)
    if code:
        assert code in {"bad_encoding", "out_of_range"}
        return
    again = encode_update(decoded.update, Layout.uniform(count), get_codec(codec), count)
    assert again.chunks == (payload,)
    assert again.norm == decoded.norm


@pytest.mark.parametrize("codec", CODEC_NAMES)
@given(payload=st.binary(max_size=80), count=st.integers(1, 20))
def test_arbitrary_bytes_are_a_fault_or_in_range(codec, payload, count):
    """AGG-10 to AGG-13: no input ends in anything but values in range or one of the four faults."""
    decoded, code = outcome(payload, count, codec)
    assert code in {"", "bad_length", "bad_encoding", "non_finite", "out_of_range"}
    assert code or np.abs(decoded.update).max() < 2.0**127


@pytest.mark.parametrize("codec", CODEC_NAMES)
@given(value=any_float32)
def test_every_float32_travels_or_is_refused(codec, value):
    """AGG-2, for all 2^32 bit patterns, as a running statistic beside a learnt parameter."""
    delta = np.array([1.0, value], np.float32)
    layout = Layout(1, 2, 2)
    if abs(value) < 2.0**127:
        wanted = value if abs(value) >= 2.0**-126 else 0.0
        assert (
            decode_update(encode_update(delta, layout, get_codec(codec), 2).chunks, layout, get_codec(codec), 2).update[
                1
            ]
            == wanted
        )
        return
    with pytest.raises(PayloadFault) as fault:
        encode_update(delta, layout, get_codec(codec), 2)
    assert fault.value.code == ("out_of_range" if np.isfinite(value) else "non_finite")


@given(value=st.floats(-1000, 1000, width=32, allow_subnormal=False))
def test_error_feedback_keeps_what_rounding_loses(value):
    """AGG-15: twenty equal deltas add up to the truth within one rounding of the last."""
    delta = np.linspace(-1, 1, LAYOUT.size, dtype=np.float32) * np.float32(value)
    residual = np.zeros(LAYOUT.size, np.float32)
    total = np.zeros(LAYOUT.size)
    for _ in range(20):
        encoded = encode(delta, "int16", residual=residual)
        residual = encoded.residual
        total += receive(encoded, "int16")
    assert np.allclose(total + residual, 20.0 * delta.astype(float), atol=1e-5 * max(1.0, abs(value)))
