"""Updates as integers whose sum is their weighted mean (MASK-7, MASK-13)."""

from fractions import Fraction

import numpy as np
import pytest

from flobc.numerics.flat_vectors import Layout
from flobc.numerics.masked_vectors import MaskedCoding

CODING = MaskedCoding(Layout(5, 7, 9), 4, (3, 5, 7, 9))
EXPONENTS = (1, -10, 10, 10)


def compute_mean(coding, updates, levels, exponents, parent=None):
    noise = np.random.default_rng(0)
    parts = [
        coding.quantize(np.float32(each), exponents, own, noise) for each, own in zip(updates, levels, strict=True)
    ]
    model = np.zeros(coding.layout.size, np.float32) if parent is None else parent
    for index, total in enumerate(parts[0].chunks):
        for other in parts[1:]:
            coding.add(index, total, other.chunks[index])
        coding.apply(index, total, exponents, Fraction(1, sum(levels)), model)
    return model


def test_a_weight_takes_two_bytes_and_a_running_statistic_four():
    assert CODING.chunk_bytes == [8, 2 + 3 * 4, 4]


@pytest.mark.parametrize("sign", [1, -1])
def test_the_largest_updates_do_not_overflow(sign):
    mean = compute_mean(CODING, [[sign * 1e30] * 9] * 3, [32000, 766, 1], EXPONENTS, np.full(9, 2000, np.float32))
    assert (mean - 2000).tolist() == [sign * 2.0**exponent for exponent in (1, 1, 1, -10, -10, 10, 10, 10, 10)]


def test_each_segment_has_its_own_range():
    update = np.float32([2, -2.5, 0, 0.5, -1e-4, 1025, 0, 0, -3])
    found = CODING.quantize(update, EXPONENTS, 100, np.random.default_rng(0))
    assert (found.clipped, found.largest) == (3, [2.5, 0.5, 1025, 3])


def test_a_small_variance_survives_beside_a_large_one_and_none_becomes_negative():
    parent = np.float32([0] * 7 + [1, 0])
    mean = compute_mean(CODING, [[0] * 5 + [900, 1e-4, -5, 1e-4]] * 4, [8000] * 4, EXPONENTS, parent)
    assert mean[5:].tolist() == pytest.approx([900, 1e-4, 0, 1e-4], rel=0.02)


def test_rounding_keeps_an_update_below_one_level_on_average():
    coding = MaskedCoding(Layout.uniform(100_000), 30_000, (100_000,))
    assert compute_mean(coding, [[0.01] * 100_000], [10], [0]).mean() == pytest.approx(0.01, rel=0.05)
