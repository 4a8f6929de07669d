"""A model as nodes and learners hand it to each other: a handle to numbers that may lie on another device."""

from abc import ABC, abstractmethod
from typing import NamedTuple, Protocol

import numpy as np
import numpy.typing as npt

from flobc.numerics.numba_support import Float32s, Float64s


class Model(Protocol):
    """The float32 vector of a model, wherever it lies. Nobody changes it. An array on the host is one.

    A learner accepts arrays and its own framework's handles. All other code passes a handle on, or reads it.
    """

    def __len__(self) -> int: ...

    def __getitem__(self, part: slice, /) -> Model:
        """Return a range of the numbers, without moving them."""

    def __array__(self) -> Float32s:
        """Return the numbers on the host."""


def read_vector(model: Model) -> Float32s:
    """Return a model's numbers on the host, of shape (D,). An array is returned as it is."""
    return np.asanyarray(model)


class RoundedChange(NamedTuple):
    """The fields of a ``Direction`` before it is scaled to the length 1, and its ``length``."""

    mantissas: npt.NDArray[np.int8]
    units: Float64s
    sign_size: float
    length: float


class DeviceModel(Model, ABC):
    """A handle that also does the arithmetic which would otherwise bring all its numbers to the host.

    Each method returns None if the device cannot do it now, and the host then does. ``placed_updates.py`` gives them
    only whole blocks of the codec ``sign``, and keeps the rest of a vector, its *tail*, for the host.
    """

    @abstractmethod
    def encode_signs(self, base: Model, residual: Model | None, tail: Float32s) -> tuple[bytes, Model] | None:
        """Encode this model minus ``base``, with the ``residual``, up to the tail (AGG-15, AGG-34).

        Returns:
            The blocks, and the new residual, which ends with ``tail``. None also if an update may not have a number.
        """

    @abstractmethod
    def add_signs(self, blocks: memoryview, tail: Float32s) -> Model | None:
        """Return the model to which valid ``blocks`` of a step lead from this one (AGG-50). It ends with ``tail``."""

    @abstractmethod
    def round_change(self, origin: Model, *, adds_signs: bool) -> RoundedChange | None:
        """Round the change from ``origin`` to this model as ``find_direction`` does. This need not be exact."""
