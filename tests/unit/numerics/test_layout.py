import numpy as np
import pytest
from blake3 import blake3

from flobc.errors import LocalProtocolError
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.numerics.flat_vectors import Layout, build_candidate, check_model, find_fault
from flobc.protocol.merkle import merkle_root

TINY = 2.0**-126


@pytest.mark.parametrize("places", [(0, 1, 1), (2, 1, 3), (1, 4, 3), (-1, 1, 1)])
def test_invalid_layouts(places):
    """AGG-1."""
    with pytest.raises(LocalProtocolError, match="AGG-1"):
        Layout(*places)


@pytest.mark.parametrize("value", [0.0, -3.5, 1e-30, 6.4e9, 2.0**127 * (1 - 2.0**-24), TINY])
def test_models_hold_numbers_of_any_size(value):
    """AGG-1."""
    assert check_model(np.array([value, 1.0]), Layout.uniform(2)).tolist() == np.float32([value, 1.0]).tolist()


@pytest.mark.parametrize("value", [np.nan, np.inf, -np.inf, 2.0**127, 1e300])
def test_invalid_model_values(value):
    """AGG-1."""
    with pytest.raises(LocalProtocolError, match="coordinate 1"):
        check_model(np.array([0.0, value]), Layout.uniform(2))


def test_invalid_negative_variance():
    """AGG-1."""
    assert check_model(np.array([-1.0, -1.0, 0.0]), Layout(1, 2, 3)).tolist() == [-1, -1, 0]
    with pytest.raises(LocalProtocolError, match=r"-0\.5 at coordinate 2"):
        check_model(np.array([-1.0, -1.0, -0.5]), Layout(1, 2, 3))


def test_subnormal_numbers_are_zero():
    """AGG-1: processors may be told to treat them as 0."""
    assert check_model(np.array([TINY / 2, -TINY / 4, TINY]), Layout.uniform(3)).tolist() == [0, 0, TINY]


@pytest.mark.parametrize(
    ("value", "code"),
    [
        (np.nan, "non_finite"),
        (-np.inf, "non_finite"),
        (2.0**127, "out_of_range"),
        (-3e38, "out_of_range"),
        (TINY / 2, "out_of_range"),
    ],
)
def test_invalid_update_values(value, code):
    """AGG-2."""
    values = np.array([0.0, -0.0, TINY, 1e38, value], np.float32)
    assert find_fault(values[:4]) is None
    fault = find_fault(values)
    assert (fault.code, "value 4" in str(fault)) == (code, True)


def test_candidates_add_a_part_and_keep_variances_from_falling_below_zero():
    """AGG-4: a part of the learnt parameters' update, and running statistics whole."""
    model = np.array([1.0, 1.0, 1.0], np.float32)
    update = np.array([4.0, -8.0, -8.0], np.float32)
    out = np.empty(3, np.float32)
    assert build_candidate(model, update, Layout(1, 2, 3), 2, out) is out
    assert out.tolist() == [2.0, -7.0, 0.0]


def test_large_candidates_agree_with_numpy():
    """AGG-4: over several threads' ranges."""
    generator = np.random.default_rng(1)
    model, update = generator.normal(size=(2, 200_001)).astype(np.float32)
    wanted = model + update * np.float32(0.25)
    assert np.array_equal(build_candidate(model, update, Layout.uniform(200_001), 2), wanted)


@pytest.mark.parametrize(
    "model",
    [np.zeros(3, np.float32), np.zeros(4), np.zeros(8, np.float32)[::2], np.zeros((2, 2), np.float32)],
)
def test_invalid_arrays(model):
    with pytest.raises(LocalProtocolError, match=r"expected model as contiguous float32\[4\]"):
        build_candidate(model, np.zeros(4, np.float32), Layout.uniform(4))


def test_a_models_digest_is_that_of_its_float32_bytes():
    """AGG-3: which a verifier can compute with BLAKE3 and a Merkle tree."""
    model = np.linspace(-1, 1, 10, dtype=np.float32)
    leaves = [blake3(model[start : start + 4].astype("<f4").tobytes()).digest() for start in (0, 4, 8)]
    assert compute_model_digest(model, 4) == merkle_root(leaves)
    assert compute_model_digest(model + np.float32(1e-6), 4) != merkle_root(leaves)
