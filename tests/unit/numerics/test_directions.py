"""Directions with a byte for each coordinate give the cosines of the whole vectors (JOINT-3)."""

import numpy as np
import pytest

from flobc.numerics import spare_arrays, thread_pool
from flobc.numerics.directions import Reference, add_up, find_direction, sketch_direction
from flobc.numerics.sketches import Sketcher

SIZE = 5_000


def normalize(vector: np.ndarray) -> np.ndarray:
    return vector / np.linalg.norm(vector)


@pytest.fixture
def vectors(monkeypatch: pytest.MonkeyPatch) -> np.ndarray:
    monkeypatch.setattr(thread_pool, "TILE_COORDINATES", 1024)
    return np.random.default_rng(0).standard_normal((4, SIZE), np.float32)


@pytest.mark.parametrize("scale", [1e-12, 1, 1e12])
def test_a_direction_is_the_change_at_length_one(vectors: np.ndarray, scale: float) -> None:
    origin, end = vectors[:2] * np.float32(scale)
    end[::3] = origin[::3]
    change = normalize((end - origin).astype(np.float64))

    plain = add_up([find_direction(origin, end)], 0, SIZE)
    with_signs = add_up([find_direction(origin, end, adds_signs=True)], 0, SIZE)

    assert np.linalg.norm(plain - change) < 0.01
    assert np.linalg.norm(with_signs - normalize(change + normalize(np.sign(change)))) < 0.01
    assert not with_signs[::3].any()

    restored = add_up([find_direction(origin, end, adds_signs=True).remove_signs()], 0, SIZE)
    assert np.linalg.norm(restored - change) < 0.02


@pytest.mark.parametrize("adds_signs", [False, True])
@pytest.mark.parametrize("last", [0, np.nan, np.inf])
def test_no_change_and_a_diverged_one_give_zeros(vectors: np.ndarray, last: float, adds_signs: bool) -> None:
    end = vectors[0].copy()
    end[-1] += last
    direction = find_direction(vectors[0], end, adds_signs=adds_signs)
    assert direction.is_zero
    assert not add_up([direction], 0, SIZE).any()


def test_the_parts_of_a_reference_are_those_of_the_whole_vectors(vectors: np.ndarray) -> None:
    directions = [find_direction(vectors[0], end) for end in vectors[1:3]]
    sketcher = Sketcher([1_999, 1, 3_000], seed=1)
    new_sketch = sketch_direction(directions[1], sketcher)
    reference = Reference(directions, sketcher, new_sketch)

    total = add_up(directions, 0, SIZE)
    parts = np.hstack([reference.read(start, start + 700) for start in range(0, SIZE, 700)])

    assert reference.length == pytest.approx(np.linalg.norm(total))
    assert parts[0, :SIZE].tolist() == total.tolist()
    assert parts[1, :SIZE] == pytest.approx(sketcher.expand(sketcher.sketch(add_up(directions[1:], 0, SIZE))), abs=1e-6)
    assert not parts[:, SIZE:].any(), "running statistics have no part in a score"


def test_memory_is_used_again_only_when_no_view_of_it_is_left(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(spare_arrays, "SMALLEST_BYTES", 0)
    monkeypatch.setattr(spare_arrays, "_spares", None)
    spare_arrays.keep_spare_arrays()

    view = spare_arrays.allocate(SIZE, np.float32)[:10].view(np.int32).data
    address = np.asarray(view).ctypes.data
    other = spare_arrays.allocate(SIZE, np.float32)
    assert other.ctypes.data != address

    del view
    assert spare_arrays.allocate(SIZE, np.float32).ctypes.data == address
