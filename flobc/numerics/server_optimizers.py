"""Server optimisers: compute the next model from the round's aggregate and from earlier rounds (AGG-40 to AGG-44).

Theory of operation: an aggregation rule gives the *plain* model: the parent model plus the aggregate of the
updates. The difference between the two models is the *pseudo-gradient*, with the sign of an update. An optimiser keeps
running sums of it, the *moments*, and computes its own step from them. Running statistics are not trained, so they keep
the value of the plain model.

All validators must compute the same bytes. Each coordinate is computed alone, in float64, with only the operations that
IEEE 754 rounds correctly: +, -, *, / and the square root. Their order is fixed, and no two are fused. Each stored
number is clamped and rounded to float32, and subnormal numbers become 0.

The plain model is overwritten, so the only new arrays are the new moments.
"""

import math
from dataclasses import dataclass

import numpy as np

from flobc.errors import LocalProtocolError
from flobc.numerics.flat_vectors import LARGEST, SMALLEST, Layout
from flobc.numerics.numba_support import Float32s, checked, kernel
from flobc.numerics.optimizer_state import MOMENTS
from flobc.numerics.thread_pool import for_each_range


@dataclass(frozen=True)
class OptimizerSpec:
    """A server optimiser by name, with its hyperparameters.

    ``momentum`` is beta_1 of ``adam`` and ``yogi``. Only these two use ``beta2``, ``tau`` and ``formula`` (AGG-43).
    """

    name: str
    learning_rate: float = 1.0
    momentum: float = 0.9
    beta2: float = 0.99
    tau: float = 0.001
    formula: str = "reddi"


@dataclass(frozen=True)
class Moments:
    """The state of a server optimiser after ``steps`` steps. Before the first step, it has no vectors.

    Each vector is float32[D], like a model. It is 0 at the running statistics.
    """

    steps: int = 0
    vectors: tuple[Float32s, ...] = ()


def apply_optimizer(
    optimizer: OptimizerSpec, parent: Float32s, model: Float32s, moments: Moments, layout: Layout
) -> Moments:
    """Overwrite the plain ``model`` with the optimiser's result, and return the new moments (AGG-40 to AGG-44).

    ``momentum`` is FedAvgM (Hsu, Qi and Brown, arXiv 1909.06335). ``nesterov`` is the outer optimiser of DiLoCo
    (Douillard and others, arXiv 2311.08105). ``adam`` and ``yogi`` are FedAdam and FedYogi (Reddi and others, ICLR
    2021, arXiv 2003.00295, algorithm 2).

    Args:
        optimizer: The server optimiser with its hyperparameters.
        parent: The model before the round, float32[D].
        model: The parent plus the round's aggregate, float32[D]. It receives the result.
        moments: The optimiser's state after the last round. It is not changed.
        layout: Which coordinates are trained. The others keep their value in ``model``.

    Raises:
        LocalProtocolError: An array has another shape, or the number of moments is wrong.
    """
    num_moments = MOMENTS[optimizer.name]
    if not num_moments:
        return Moments()

    if len(moments.vectors) != (num_moments if moments.steps else 0):
        actual = f"{len(moments.vectors)} after {moments.steps} steps"
        raise LocalProtocolError("AGG-44", f"{num_moments} moments after the first step", actual)
    checked(model, np.float32, layout.size, "model")
    parent = checked(parent, np.float32, layout.size, "parent")
    old_moments = [checked(vector, np.float32, layout.size, "moment") for vector in moments.vectors]

    steps = moments.steps + 1
    factors = _compute_factors(optimizer, steps)
    new_moments = tuple(np.zeros(layout.size, np.float32) for _ in range(num_moments))
    is_first_adaptive_step = num_moments == 2 and not old_moments
    if is_first_adaptive_step and optimizer.formula == "reddi":  # in the paper, the second moment starts at tau^2
        new_moments[1][: layout.trained] = np.float32(optimizer.tau * optimizer.tau)

    def step(start: int, stop: int) -> None:
        parts = [vector[start:stop] for vector in new_moments]
        for part, vector in zip(parts, old_moments, strict=False):  # there are no old moments before the first step
            part[:] = vector[start:stop]

        if num_moments == 1:
            is_nesterov = int(optimizer.name == "nesterov")
            _step_with_momentum(parent[start:stop], model[start:stop], parts[0], factors, is_nesterov)
        else:
            is_yogi = int(optimizer.name == "yogi")
            _step_adaptively(parent[start:stop], model[start:stop], (parts[0], parts[1]), factors, is_yogi)

    for_each_range(layout.trained, step)
    return Moments(steps, new_moments)


_Factors = tuple[float, float, float, float]
"""The learning rate, beta_1, beta_2 and tau of one step."""


def _compute_factors(optimizer: OptimizerSpec, step: int) -> _Factors:
    """Return the factors of the step with this number, counted from 1. They contain the bias correction (AGG-43)."""
    rate = float(optimizer.learning_rate)
    tau = float(optimizer.tau)
    beta1 = float(optimizer.momentum)
    beta2 = float(optimizer.beta2)

    if optimizer.formula == "kingma" and MOMENTS[optimizer.name] == 2:
        root = math.sqrt(1 - _compute_power(beta2, step))
        return rate * root / (1 - _compute_power(beta1, step)), beta1, beta2, tau * root
    if optimizer.formula == "flower" and optimizer.name == "adam":
        root = math.sqrt(1 - _compute_power(beta2, step + 1))
        return rate * root / (1 - _compute_power(beta1, step + 1)), beta1, beta2, tau
    return rate, beta1, beta2, tau


def _compute_power(base: float, exponent: int) -> float:
    """Return a power by squaring and multiplying. The last bit of ``**`` depends on the C library."""
    power = 1.0
    for bit in f"{exponent:b}":
        power *= power
        if bit == "1":
            power *= base
    return power


@kernel
def _round(value: float) -> np.float32:
    """Return ``value`` as it is stored: clamped, rounded to float32, and 0 if it is subnormal."""
    clamped = min(max(value, -LARGEST), LARGEST)
    return np.float32(clamped) if abs(clamped) >= SMALLEST else np.float32(0)


@kernel
def _step_with_momentum(parent: Float32s, model: Float32s, first: Float32s, factors: _Factors, nesterov: int) -> None:
    """Take a step with momentum, and update ``model`` and the moment ``first`` in place (AGG-41, AGG-42).

    With ``change = model - parent``, the moment becomes ``beta * moment + change``. The model moves from the parent by
    the learning rate times the moment, or times ``change + beta * moment`` if ``nesterov`` is 1.
    """
    rate, beta, _, _ = factors
    for i in range(len(model)):
        start = np.float64(parent[i])
        change = np.float64(model[i]) - start
        first[i] = _round(beta * np.float64(first[i]) + change)
        moment = np.float64(first[i])
        direction = change + beta * moment if nesterov else moment
        model[i] = _round(start + rate * direction)


@kernel
def _step_adaptively(
    parent: Float32s, model: Float32s, moments: tuple[Float32s, Float32s], factors: _Factors, yogi: int
) -> None:
    """Take a step of Adam, or of Yogi if ``yogi`` is 1, and update ``model`` and its two moments in place (AGG-43).

    The first moment follows ``change = model - parent``, and the second its square. The new model is
    ``parent + rate * first / (sqrt(second) + tau)``.
    """
    first, second = moments
    rate, beta1, beta2, tau = factors
    for i in range(len(model)):
        start = np.float64(parent[i])
        change = np.float64(model[i]) - start

        square = change * change
        old_second = np.float64(second[i])
        increment = (1.0 - beta2) * square
        if not yogi:
            second[i] = _round(beta2 * old_second + increment)
        elif old_second != square:
            second[i] = _round(old_second - increment if old_second > square else old_second + increment)

        first[i] = _round(beta1 * np.float64(first[i]) + (1.0 - beta1) * change)
        model[i] = _round(start + rate * np.float64(first[i]) / (np.sqrt(np.float64(second[i])) + tau))
