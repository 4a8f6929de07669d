"""The comparison of numbers from two machines."""

import numpy as np
import pytest

from flobc.learning.task_api.model_constants import digest_numbers, is_same_constant
from flobc.learning.task_api.tolerance import are_close

WEIGHTS = np.random.default_rng(0).standard_normal((700, 800), np.float32)


def build_sines(frequencies: np.ndarray) -> np.ndarray:
    return np.sin(np.arange(8192, dtype=np.float32)[:, None] * frequencies)


def test_a_long_table_of_sines_survives_the_last_bit_of_its_frequencies():
    frequencies = np.geomspace(1, 1e-4, 64, dtype=np.float32)
    table = build_sines(frequencies)

    assert are_close(build_sines(np.nextafter(frequencies, 2)), table)
    assert not are_close(build_sines(frequencies * 1.0001), table)


@pytest.mark.parametrize("scale", [1e-8, 1, 1e8])
def test_one_chosen_weight_is_found_at_every_scale(scale: float):
    received = WEIGHTS * np.float32(1 + 1e-6)
    assert are_close(received * scale, WEIGHTS * scale)

    received[-1, -1] += 0.02
    assert not are_close(received * scale, WEIGHTS * scale)


@pytest.mark.parametrize(
    ("received", "built", "expected"),
    [
        pytest.param([-1e9, 1.0, 2.1], [-1e9, 1.0, 2.0], False, id="a huge number hides no other"),
        pytest.param([1e-9, 0.0], [0.0, 0.0], False, id="zeros"),
        pytest.param([1e-7, 1.0], [0.0, 1.0], True, id="a zero among others"),
        pytest.param([-np.inf, np.nan, 1.0], [-np.inf, np.nan, 1.0], True, id="equal special values"),
        pytest.param([np.nan, 1.0], [1.0, 1.0], False, id="NaN"),
        pytest.param([10_001], [10_000], False, id="integers"),
        pytest.param([[1.0]], [1.0], False, id="shapes"),
        pytest.param([], [], True, id="empty"),
    ],
)
def test_special_arrays(received: list[float], built: list[float], expected: bool):
    assert are_close(received, built) == expected


def test_bfloat16_may_differ_by_one_step():
    assert are_close([1 + 2**-7], [1.0], dtype="bfloat16")
    assert not are_close([1 + 2**-7], [1.0])


def test_no_constant_lies_at_the_edge_of_its_digest():
    """CHAIN-19. These values cross several edges of each grid."""
    digests = [digest_numbers([value, -2.0]) for value in np.linspace(1, 1.001, 1000)]
    assert all(map(is_same_constant, digests, digests[1:], strict=False))
    assert not is_same_constant(digests[0], digests[-1])
