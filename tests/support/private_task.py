"""The example's numpy task with differential privacy, so that the processes of a private chain need no torch."""

import time
from collections.abc import Iterator

import numpy as np

from examples.numpy_task import SoftmaxRegression, _predict
from flobc.learning.task_api.task import Examples, Vector

STEP_S = 0.1
"""A pace that leaves a small machine time for everything else."""


class PrivateRegression(SoftmaxRegression):
    name = "tests.support.private_task:task"

    def require_gradients(self) -> None:
        pass

    def iterate_gradients(self, vector: Vector, examples: Examples) -> Iterator[Vector]:
        time.sleep(STEP_S)
        errors = _predict(vector, examples.features)
        errors[np.arange(len(examples)), examples.labels] -= 1.0
        yield np.hstack([*(column[:, None] * errors for column in examples.features.T), errors])


task = PrivateRegression()
