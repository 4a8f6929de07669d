"""Trainers train during the pause, and a run charges them for each step that they take (ROUND-31)."""

import math

import numpy as np
import pytest

from examples.numpy_task import SoftmaxRegression
from flobc import TrainResult, run, should_stop
from flobc.text.warning_once import warn_once

STEPS = 10
STEP_SIZE = 2**-6


class Counting(SoftmaxRegression):
    """Each step adds the same to all weights, so a model shows how many steps it contains."""

    def __init__(self, *, is_stoppable: bool = True) -> None:
        self._is_stoppable = is_stoppable

    def train(self, vector, examples, settings, seed):
        if not self._is_stoppable:
            return TrainResult(vector + np.float32(STEPS * STEP_SIZE), len(examples), 0.0)
        steps = next(step for step in range(1, STEPS + 1) if should_stop(step) or step == STEPS)
        return TrainResult(vector + np.float32(steps * STEP_SIZE), len(examples), 0.0, steps)


def count(task: Counting, sync: str, pause_ms: int) -> tuple[int, list[int]]:
    """Return the steps in the model after three rounds with trainings of 1 s, and the time of each block."""
    speeds = {"training": "1s", "variation": "0%", "evaluating": "0ms", "aggregating": f"{pause_ms}ms"}
    options = {"trainers": 1, "validators": 1, "rounds": 3, "preset": "fedavg", "codec": "float32", "sync": sync}
    result = run(task=task, scenario={"speeds": speeds}, workers=1, **options)

    steps = round(float((result.vector - result.prepared.initial_model)[0]) / STEP_SIZE)
    return steps, [row["virtual_ms"] for row in result.history]


@pytest.mark.parametrize("sync", ["ssp", "bap"])
@pytest.mark.parametrize("pause_ms", [400, 1_400], ids=["one update", "a second update comes too late"])
def test_each_step_is_in_the_model_once_and_a_stop_costs_the_rest_of_a_step(sync: str, pause_ms: int) -> None:
    steps, blocks_ms = count(Counting(), sync, pause_ms)

    # A step takes 100 ms, and the trainer is never idle. So the model has all steps that began before the second block,
    # and one more training.
    assert steps == math.ceil(blocks_ms[1] / 100) + STEPS

    last_pause_ms = np.diff(count(Counting(), "bsp", pause_ms)[1])[-1] - 1_000
    assert blocks_ms[2] == pytest.approx(100 * steps + last_pause_ms, abs=50), "pauses differ by less than half a step"


def test_bsp_carries_nothing() -> None:
    assert count(Counting(), "bsp", 400)[0] == 3 * STEPS


def test_a_task_that_cannot_be_stopped_waits_as_with_bsp_and_says_so(caplog: pytest.LogCaptureFixture) -> None:
    warn_once.cache_clear()
    assert count(Counting(is_stoppable=False), "ssp", 400) == count(Counting(), "bsp", 400)
    assert caplog.text.count("cannot be stopped") == 1
