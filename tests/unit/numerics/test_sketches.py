"""Sketches estimate dot products, and a span is removed from them exactly."""

import itertools

import numpy as np
import pytest

from flobc.numerics.sketches import SEGMENT_SIZE, SKETCH_SIZE, Sketcher, remove_span

SIZES = (1024 * 1024, 10, 0, 5_000)


def draw(count: int) -> np.ndarray:
    return np.random.default_rng(0).standard_normal((count, sum(SIZES)), np.float32)


def test_a_sketch_is_short_and_keeps_cosines_also_if_all_neurons_are_alike() -> None:
    """Independent signs give an error of about 1 / sqrt(SKETCH_SIZE) = 0.003. One sign for each row gave 0.03."""
    (noise,) = draw(1)
    first = np.resize(noise[:1024], sum(SIZES))
    second = first + noise

    for seed in range(10):
        sketcher = Sketcher(SIZES, seed)
        assert len(sketcher.sketch(first)) <= SKETCH_SIZE + len(SIZES) * SEGMENT_SIZE
        error = sketcher.sketch(first) @ sketcher.sketch(second) - first @ second
        assert abs(error) < 0.012 * np.linalg.norm(first) * np.linalg.norm(second)


def test_the_sketch_of_a_model_that_fits_is_exact_however_unequal_its_tensors_are() -> None:
    sizes = (144, 16, SKETCH_SIZE - 170, 10)
    vector = np.random.default_rng(0).standard_normal(SKETCH_SIZE, np.float32)
    for seed in (1, 2):
        sketcher = Sketcher(sizes, seed)
        assert np.array_equal(sketcher.expand(sketcher.sketch(vector)), vector)


def test_parts_of_any_size_give_the_same_sketch_and_expansion() -> None:
    sketcher = Sketcher(SIZES, seed=1)
    (vector,) = draw(1)
    whole = sketcher.sketch(vector)
    bounds = list(itertools.pairwise([0, 1, 100_001, 400_000, SIZES[0] + 3, len(vector)]))

    summed = sketcher.build_empty()
    for start, stop in bounds:
        sketcher.add(summed, vector[start:stop], start)
    assert np.array_equal(summed, whole)
    assert np.array_equal(np.concatenate([sketcher.expand(whole, *part) for part in bounds]), sketcher.expand(whole))


def test_expanding_is_the_transpose_of_sketching() -> None:
    sketcher = Sketcher(SIZES, seed=1)
    first, second = draw(2)
    sketch = sketcher.sketch(first)
    assert sketcher.expand(sketch) @ second == pytest.approx(sketch @ sketcher.sketch(second), rel=1e-3)


def test_another_seed_gives_other_signs() -> None:
    (vector,) = draw(1)
    assert not np.allclose(Sketcher(SIZES, seed=1).sketch(vector), Sketcher(SIZES, seed=2).sketch(vector))


def test_no_sum_of_removed_vectors_remains_even_with_other_factors_for_each_tensor() -> None:
    sketcher = Sketcher(SIZES, seed=1)
    first, second, new = draw(3)
    removed = [sketcher.sketch(vector) for vector in (first, second, first, np.zeros_like(first))]
    rest = sketcher.expand(remove_span(sketcher.sketch(first + second + new), removed))

    mixture = 2 * first - second
    mixture[-5_000:] *= 30
    assert abs(rest @ mixture) < 1e-4 * (new @ new)
    assert rest @ new == pytest.approx(new @ new, rel=0.1)
