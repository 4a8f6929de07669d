"""Replays and near copies are found by their direction, and honest updates that agree are not (JOINT-10)."""

import numpy as np
import pytest

from flobc.numerics.replay_detection import SKETCH_SIZE, find_copies, find_replays, take_sketch

SIZE = 2_000


def draw(*shape: int, seed: int = 0) -> np.ndarray:
    return np.random.default_rng(seed).standard_normal(shape, dtype=np.float32)


def find_marked(marks: np.ndarray) -> list[int]:
    return np.flatnonzero(marks).tolist()


@pytest.mark.parametrize("trained", [1, 100, SKETCH_SIZE, 10 * SKETCH_SIZE])
def test_a_sketch_takes_distinct_trained_coordinates_from_all_columns(trained):
    taken = take_sketch(np.arange(trained + 50, dtype=np.float32), trained).astype(int)
    assert len(set(taken)) == len(taken) == min(trained, SKETCH_SIZE)
    assert taken.max() < trained
    assert len(set(taken[:256] % 10)) == min(trained, 10)


@pytest.mark.parametrize("length", [1e-30, 1.0, 1e30])
def test_a_replay_is_found_at_any_length(length):
    step = draw(SIZE, seed=1)
    updates = step + draw(6, SIZE)
    updates[2] = length * (step + 0.01 * updates[2])
    shares = np.array([1, 1, min(1, 1 / length), 1, 1, 1]) / 6
    assert find_marked(find_replays(updates, step, shares)) == [2]


def test_the_site_that_made_most_of_the_last_step_is_no_replay():
    step = draw(SIZE, seed=1)
    updates = step + draw(4, SIZE)
    updates[0] = step + 0.15 * draw(SIZE, seed=2)
    assert find_marked(find_replays(updates, step, np.full(4, 0.25))) == [0]
    assert find_marked(find_replays(updates, step, np.array([0.91, 0.03, 0.03, 0.03]))) == []


def test_only_the_later_of_two_near_copies_is_marked():
    updates = draw(600, 300)
    updates[550] = 3 * updates[7] + 0.01 * updates[550]
    updates[551] = -updates[8]
    assert find_marked(find_copies(updates)) == [550]


@pytest.mark.parametrize("noise", [0.0, 0.001, 0.02, 0.1])
def test_honest_updates_that_all_point_one_way_are_not_marked(noise):
    step = draw(SIZE, seed=1)
    updates = step + np.float32(noise) * draw(8, SIZE)
    assert not find_copies(updates).any()
    assert not find_replays(updates, step, np.full(8, 1 / 8)).any()


@pytest.mark.parametrize("count", [1, 3])
def test_zeros_have_no_direction(count):
    zeros, shares = np.zeros((count, SIZE), np.float32), np.full(count, 1 / count)
    assert not find_copies(zeros).any()
    assert not find_replays(zeros, draw(SIZE), shares).any()
    assert not find_replays(draw(count, SIZE), zeros[0], shares).any()
