"""A task of any size with almost no training, whose updates look like those of real training.

In the task ``synthetic``, all trainers send the same update, and it repeats after 1,024 values. That would favour a
sparse codec. Here, an update is a common signal plus noise that is twice as large, and differs between trainers and
rounds. Its values are normally distributed, so they are as flat as those of AdamW.
"""

from __future__ import annotations

import functools
import os

import numpy as np

from flobc.learning.task_api.task import Evaluation, Examples, TrainResult, TrainSettings, Vector
from flobc.learning.tasks.synthetic import SyntheticOptions, TrivialTask

RATE = 0.01
NOISE = 0.02
BLOCK = 2**15
"""Each block of an update gets its noise from a random place in one pool. Drawing new noise would take much longer."""


@functools.cache
def draw_pool() -> Vector:
    return np.float32(NOISE) * np.random.default_rng(0).standard_normal(8 * BLOCK, dtype=np.float32)


class NoisyTask(TrivialTask):
    """A vector that shrinks towards zero. The loss is the mean square of its first block."""

    def initial_vector(self, seed: int) -> Vector:
        return np.random.default_rng(seed).standard_normal(self.options.parameters, dtype=np.float32)

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        pool = draw_pool()
        starts = range(0, len(vector), BLOCK)
        offsets = np.random.default_rng(int(seed)).integers(len(pool) - BLOCK, size=len(starts))
        trained = np.empty_like(vector)
        for start, offset in zip(starts, offsets, strict=True):
            block = np.multiply(vector[start : start + BLOCK], np.float32(1 - RATE), out=trained[start : start + BLOCK])
            block += pool[offset : offset + len(block)]
        return TrainResult(trained, len(examples), self.evaluate(vector, examples).loss)

    def evaluate(self, vector: Vector, examples: Examples) -> Evaluation:
        loss = float(np.mean(np.square(vector[:BLOCK], dtype=np.float64)))
        return Evaluation(loss, 1 / (1 + loss), len(examples))


task = NoisyTask("noisy_task:task", SyntheticOptions(parameters=int(os.environ["FLOBC_BENCH_PARAMETERS"])))
