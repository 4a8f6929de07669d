import hashlib

import numpy as np
import pytest

from flobc.errors import LocalProtocolError, PayloadFault, UsageError
from flobc.numerics.codecs import chunking
from flobc.numerics.codecs.chunking import decode_update, encode_update
from flobc.numerics.codecs.quantization import make_squares
from flobc.numerics.codecs.registry import CODEC_NAMES, get_codec
from flobc.numerics.flat_vectors import NO_MODEL, Layout, Sum
from flobc.numerics.optimizer_state import CODECS_WITH_RESIDUAL


def int16_chunk(mantissas, exponents):
    return np.array(mantissas, "<i2").tobytes() + bytes(exponents)


def decode(codec, payload, count):
    return decode_update([payload], Layout.uniform(count), get_codec(codec), count).update.tolist()


def code_of(codec, payload, count):
    with pytest.raises(PayloadFault) as fault:
        decode(codec, payload, count)
    return fault.value.code


def test_int16_layout():
    """AGG-12: mantissas, then exponents; 142 makes a mantissa's unit 1."""
    assert decode("int16", int16_chunk([1, -2, 20000], [142]), 3) == [1, -2, 20000]


@pytest.mark.parametrize(
    ("codec", "payload"),
    [
        ("int16", int16_chunk([20000, 0], [255])),
        ("int16", int16_chunk([20000, 0], [32])),
        ("int16", int16_chunk([-32768, 0], [142])),
        ("int16", int16_chunk([16383, 0], [142])),
        ("int16", int16_chunk([0, 0], [142])),
        ("int16", int16_chunk([20000, 0], [0])),
    ],
)
def test_invalid_blocks(codec, payload):
    """AGG-13: exponents out of range, mantissas out of range, forms that are not the shortest."""
    assert code_of(codec, payload, 2) == "bad_encoding"


@pytest.mark.parametrize("value", [1e-28, 1e11, 6_400.0, 1e-7])
@pytest.mark.parametrize("codec", ["float32", "int16"])
def test_updates_of_any_size_travel(codec, value):
    """AGG-2, AGG-12: no range to be guessed before training."""
    delta = np.array([value, -value, value / 2], np.float32)
    layout = Layout(1, 2, 3)
    decoded = decode_update(
        encode_update(delta, layout, get_codec(codec), 3).chunks, layout, get_codec(codec), 3
    ).update
    assert np.allclose(decoded, delta, rtol=2.0**-7, atol=0)


def test_invalid_norm():
    """AGG-8: a learnt parameter that moves by a million millions and more is no training's."""
    with pytest.raises(PayloadFault, match=r"the norm is 1\.99998e\+12"):
        encode_update(np.array([2e12], np.float32), Layout.uniform(1), get_codec("float32"), 1)


def test_running_statistics_keep_every_bit():
    """AGG-10: the variances of raw columns differ by powers of ten."""
    delta = np.array([1e-3, 6.4e9, 0.01, 3.0], np.float32)
    for codec in ("int16", "sign"):
        for chunk_size in (1, 2, 3, 4):
            chunks = encode_update(delta, Layout(1, 2, 4), get_codec(codec), chunk_size).chunks
            assert (
                decode_update(chunks, Layout(1, 2, 4), get_codec(codec), chunk_size).update[1:].tolist()
                == delta[1:].tolist()
            )


@pytest.mark.parametrize("codec", ["float32", "int16", "sign"])
@pytest.mark.parametrize("change", [lambda data: data[:-1], lambda data: data + b"\0", lambda _: b""])
def test_invalid_lengths(codec, change):
    """AGG-10."""
    chunks = encode_update(np.ones(300, np.float32), Layout.uniform(300), get_codec(codec), 300).chunks
    assert code_of(codec, change(chunks[0]), 300) == "bad_length"


def test_invalid_number_of_chunks():
    """AGG-10."""
    encoded = encode_update(np.ones(300, np.float32), Layout.uniform(300), get_codec("sign"), 100)
    with pytest.raises(PayloadFault, match="2 chunks, expected 3") as fault:
        decode_update(encoded.chunks[:2], Layout.uniform(300), get_codec("sign"), 100)
    assert fault.value.code == "bad_length"


@pytest.mark.parametrize(
    ("value", "code"),
    [(np.nan, "non_finite"), (-np.inf, "non_finite"), (2.0**127, "out_of_range"), (1e-40, "out_of_range")],
)
def test_invalid_float32_values(value, code):
    """AGG-2, AGG-11."""
    assert code_of("float32", np.array([1, value], "<f4").tobytes(), 2) == code


@pytest.mark.parametrize("codec", ["float32", "int16", "sign"])
@pytest.mark.parametrize(("value", "code"), [(np.nan, "non_finite"), (np.inf, "non_finite"), (3e38, "out_of_range")])
def test_invalid_updates_are_not_sent(codec, value, code):
    """AGG-2: neither among learnt parameters nor among running statistics."""
    for place in (1, 599):
        delta = np.ones(600, np.float32)
        delta[place] = value
        with pytest.raises(PayloadFault) as fault:
            encode_update(delta, Layout(500, 600, 600), get_codec(codec), 300)
        assert fault.value.code == code


def test_unaligned_payloads_decode():
    """A chunk may lie anywhere inside a larger message."""
    chunk = encode_update(
        np.linspace(-1, 1, 300, dtype=np.float32), Layout.uniform(300), get_codec("int16"), 300
    ).chunks[0]
    message = memoryview(b"x" + chunk)
    assert decode("int16", message[1:], 300) == decode("int16", chunk, 300)


def test_digests_belong_to_their_chunks():
    encoded = encode_update(
        np.ones(300, np.float32),
        Layout.uniform(300),
        get_codec("int16"),
        64,
        digest=lambda data: hashlib.sha256(data).digest(),
    )
    assert encoded.digests == tuple(hashlib.sha256(chunk).digest() for chunk in encoded.chunks)
    assert encode_update(np.ones(300, np.float32), Layout.uniform(300), get_codec("int16"), 64).digests == ()


def test_residual_by_default_only_with_error_feedback():
    """AGG-15."""
    delta = np.ones(4, np.float32)
    layout = Layout.uniform(4)
    assert encode_update(delta, layout, get_codec("int16"), 4).residual is None
    assert encode_update(delta, layout, get_codec("int16"), 4, residual=np.zeros(4, np.float32)).residual is not None
    assert encode_update(delta, layout, get_codec("sign"), 4).residual is not None


def test_inputs_stay_as_they_are():
    delta = np.full(4, 0.3, np.float32)
    residual = np.full(4, 0.1, np.float32)
    encode_update(delta, Layout.uniform(4), get_codec("sign"), 4, residual=residual)
    assert (delta == np.float32(0.3)).all()
    assert (residual == np.float32(0.1)).all()


def test_unknown_codec():
    with pytest.raises(UsageError, match="choose one of float32, int16, sign, sparse"):
        get_codec("int4")


@pytest.mark.parametrize("batch", [1, 4, 100])
@pytest.mark.parametrize("first", range(4))
def test_the_first_invalid_chunk_names_the_fault_in_batches_of_any_size(monkeypatch, batch, first):
    """AGG-10, ROUND-8: validators with other numbers of cores decode other batches, and must vote alike."""
    monkeypatch.setattr(chunking, "BATCH_COORDINATES", batch)
    layout = Layout(4, 8, 8)
    sound = encode_update(np.ones(8, np.float32), layout, get_codec("int16"), 2).chunks
    broken = [int16_chunk([1, 1], [127]), b"", np.full(2, np.nan, "<f4").tobytes(), b""]
    with pytest.raises(PayloadFault) as fault:
        decode_update([*sound[:first], *broken[first:]], layout, get_codec("int16"), 2)
    assert fault.value.code == ["bad_encoding", "bad_length", "non_finite", "bad_length"][first]


@pytest.mark.parametrize("mantissa", [32767, -32767, -32513])
def test_the_norm_of_a_block_of_the_largest_mantissas_is_exact(mantissa):
    """AGG-8: the squares are summed in 32 bits."""
    actual = decode_update([int16_chunk([mantissa] * 256, [142])], Layout.uniform(256), get_codec("int16"), 256)
    assert actual.norm == 16 * abs(mantissa) << 24


@pytest.mark.parametrize(("size_bytes", "size"), [(8, 4), (9, 3)])
def test_invalid_ranges_never_reach_the_compiled_loop(size_bytes, size):
    decoded = Sum(np.empty(size, np.float32), NO_MODEL, np.float32(1))
    with pytest.raises(LocalProtocolError, match="coordinates 0 to 4"):
        get_codec("int16").decode([bytes(size_bytes)], [(0, 4)], decoded, make_squares(1))


def test_verifiers_know_which_codecs_leave_a_residual():
    assert {name for name in CODEC_NAMES if get_codec(name).error_feedback} == set(CODECS_WITH_RESIDUAL)
