"""Check what a user's task returns, so that a slip gets one sentence before it reaches the protocol."""

from contextlib import suppress
from typing import Any

import numpy as np

from flobc.errors import UsageError
from flobc.learning.task_api.task import Vector
from flobc.numerics.handles import DeviceModel, Model


def require_kind[Kind](result: object, kind: type[Kind], method: str) -> Kind:
    """Return the result of a task's ``method``.

    Raises:
        UsageError: It is no ``kind``.
    """
    if not isinstance(result, kind):
        raise UsageError(f"The task's {method} must return {kind.__name__}, but gave {type(result).__name__}.")
    return result


def convert_vector(result: object, size: int, method: str) -> Vector:
    """Return a model from a task's ``method`` as float32, since NumPy turns to float64 at the first chance.

    Raises:
        UsageError: It has another shape than (``size``,).
    """
    vector = np.asanyarray(result)
    if vector.shape != (size,):
        raise UsageError(
            f"The task's {method} must give a vector of {size} numbers, but gave the shape {vector.shape}."
        )
    return vector.astype(np.float32, copy=False)


def convert_model(result: Model, size: int, method: str) -> Model:
    """Return the result of ``convert_vector``, or a handle as it is."""
    return result if isinstance(result, DeviceModel) else convert_vector(result, size, method)


def convert_metrics(result: Any) -> dict[str, float]:
    """Return the result of a task's ``measure``.

    Raises:
        UsageError: It lacks the loss, or has something else than a number.
    """
    with suppress(AttributeError, TypeError, ValueError):
        if "loss" in result:
            return {name: float(value) for name, value in result.items()}
    raise UsageError(
        f"The task's measure must return numbers by name, with 'loss' among them, but gave {result!r:.80}."
    )
