"""A model as nodes and learners hand it to each other: a handle to numbers that may lie on another device."""

from typing import Protocol

import numpy as np

from flobc.learning.task_api.task import Vector


class Model(Protocol):
    """The float32 vector of a model, wherever it lies. Nobody changes it. An array on the host is one.

    A learner accepts arrays and its own framework's handles. All other code passes a handle on, or reads it.
    """

    def __len__(self) -> int: ...

    def __getitem__(self, part: slice, /) -> Model:
        """Return a range of the numbers, without moving them."""

    def __array__(self) -> Vector:
        """Return the numbers on the host."""


def read_vector(model: Model) -> Vector:
    """Return a model's numbers on the host, of shape (D,). An array is returned as it is."""
    return np.asanyarray(model)
