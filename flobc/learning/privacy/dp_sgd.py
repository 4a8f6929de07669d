"""Take a step of gradient descent that hides every single example (PRIV-12 to PRIV-14).

Theory of operation: a private update is the noisy sum of the gradients of all examples. Each gradient is rounded
to whole numbers and shortened to a fixed length. So no example changes the sum by more than that length, and normal
noise in proportion to it hides each example. Everything that is computed from the noisy sum reveals nothing more.

Gradients and noise are whole numbers, and their sum is exact. Sums of floats would be rounded in a way that depends on
the examples, and the last digits of the result would reveal more than the noise hides (Mironov 2012).

The noise is normal and then rounded. Rounding the noise gives the same result as rounding the noisy sum, because the
sum is a whole number. So the accountant's formula for normal noise is exact
(:mod:`~flobc.learning.privacy.accountant`).

This is algorithm 1 of Abadi et al. 2016, with all examples in each step.
"""

import hashlib
from dataclasses import dataclass
from math import sqrt
from typing import Protocol

import numpy as np

from flobc.errors import UsageError
from flobc.learning.task_api.calls import is_replaced
from flobc.learning.task_api.capabilities import GradientTask, has_capability, has_members
from flobc.learning.task_api.stopping import should_stop
from flobc.learning.task_api.task import Examples, Task, Vector
from flobc.numerics.numba_support import Float32s, Int64s, kernel

STEPS = 1 << 20
"""The largest norm of an example's gradient, in whole numbers. With more steps, rounding changes the gradient less."""
_EXAMPLES_PER_NOISE = 17
"""Fitted to the best learning rates of simulated trainings, which fall as the noise grows."""


@dataclass(frozen=True)
class Mechanism:
    """How updates are made private.

    Attributes:
        clip: The largest norm of an example's gradient.
        noise: The standard deviation of the noise, relative to ``clip``.
        trainers: The number of trainers whose noise is averaged in a round.
    """

    clip: float
    noise: float
    trainers: int = 1

    def count_least(self, size: int) -> float:
        """Return how many examples a trainer of a model with ``size`` parameters needs for a full step (PRIV-12)."""
        return _EXAMPLES_PER_NOISE * self.noise * sqrt(sqrt(size)) / sqrt(self.trainers)


class _SummingTask(Protocol):
    """One of FLoBC's own tasks, whose gradients may lie on another device."""

    def sum_clipped_gradients(self, vector: Vector, examples: Examples, clip: float) -> Int64s | None:
        """Return the result of :func:`sum_clipped`."""


def require_gradients(task: Task) -> None:
    """Check with a few examples that a task can train with differential privacy.

    Raises:
        UsageError: The model has statistics of whole batches, or the task cannot compute per-example gradients.
    """
    for tensor in task.model_info().tensors:
        if tensor.kind in ("buffer", "variance"):
            raise UsageError(
                f"{task.name} cannot train with differential privacy, because the tensor {tensor.name} is a statistic "
                "of all examples together. Use GroupNorm instead of BatchNorm, or flobc.freeze_statistics for a "
                "pretrained model."
            )

    get_gradient_task(task).require_gradients()
    if is_replaced(task, "train", "train_many"):  # by a wrapper, of which the wrapped task knows nothing
        raise UsageError(
            f"{task.name} cannot train with differential privacy, which would skip its own train; remove that method, "
            "or train without privacy."
        )


def get_gradient_task(task: Task) -> GradientTask:
    """Return ``task`` with its methods for differential privacy.

    Raises:
        UsageError: The task has no such methods.
    """
    if not has_capability(task, GradientTask):
        raise UsageError(
            f"{task.name} cannot train with differential privacy, because it does not compute the gradients of single "
            "examples. Give it the methods of flobc.GradientTask."
        )
    return task


def train_privately(
    task: Task, vector: Vector, examples: Examples, learning_rate: float, mechanism: Mechanism, secret: bytes
) -> Vector:
    """Take one step along the noisy mean gradient of all examples.

    Gradients are divided by ``clip``, so the best learning rate hardly depends on it (De et al. 2022, section 3).

    The noise follows from ``secret`` and the gradients. So a trainer can repeat an update after a crash, but noise is
    never used for two different sums, whose difference would reveal the examples.

    Args:
        task: A task that has passed :func:`require_gradients`, which takes too long to repeat for each update.
        vector: The model before the step, of shape (D,).
        examples: All training examples of this trainer.
        learning_rate: The step's size. With few examples the step is shorter, because most of it would be noise.
        mechanism: The clipping norm and the noise.
        secret: Bytes that only this trainer knows.

    Returns:
        The model after the step, as float32 of shape (D,). For ``should_stop``, each example counts as a step. A
        stopped training returns ``vector``, because the privacy account covers no sum of only some examples.
    """
    if has_members(task, _SummingTask):
        gradient_sum = task.sum_clipped_gradients(vector, examples, mechanism.clip)
    else:
        gradient_sum = sum_clipped(get_gradient_task(task), vector, examples, mechanism.clip)
    if gradient_sum is None:
        return vector

    noise_key = hashlib.sha256(secret + gradient_sum.tobytes()).digest()
    gradient_sum += draw_noise(noise_key, len(gradient_sum), mechanism.noise * STEPS)

    factor = learning_rate / STEPS / max(len(examples), mechanism.count_least(len(vector)))
    return (vector - factor * gradient_sum).astype(np.float32)


def sum_clipped(task: GradientTask, vector: Vector, examples: Examples, clip: float) -> Int64s | None:
    """Return the exact sum of the examples' clipped gradients, of shape (D,), or None if the training was stopped."""
    gradient_sum = np.zeros(len(vector), np.int64)
    num_summed = 0
    for gradients in task.iterate_gradients(vector, examples):
        if np.shape(gradients)[1:] != vector.shape:  # the kernel checks no bounds
            raise UsageError(
                f"The task's iterate_gradients gave an array of shape {np.shape(gradients)}; give a row of "
                f"{len(vector)} numbers for each example."
            )
        add_clipped(np.ascontiguousarray(gradients), STEPS / clip, gradient_sum)
        num_summed += len(gradients)
        if should_stop(num_summed):
            return None
    return gradient_sum


@kernel
def add_clipped(gradients: Float32s, scale: float, total: Int64s) -> None:
    """Multiply each gradient by ``scale``, round it, shorten it to the norm ``STEPS``, and add it to ``total``.

    Gradients that are not finite are left out. The trainer must publish an update even then, because its absence would
    reveal that there is such an example.

    Args:
        gradients: One gradient for each example, of shape (N, D).
        scale: The number of integer steps for a length of 1.
        total: The sum, of shape (D,). It is changed in place.
    """
    for row in range(gradients.shape[0]):
        squares = 0.0
        for index in range(gradients.shape[1]):
            squares += np.float64(gradients[row, index]) ** 2
        norm = np.sqrt(squares) * scale
        if not np.isfinite(norm):
            continue

        factor = scale if norm <= STEPS else scale * (STEPS / norm)
        length = np.int64(0)
        for index in range(gradients.shape[1]):
            number = np.int64(np.rint(np.float64(gradients[row, index]) * factor))
            length += number * number

        # Rounding can make a gradient too long again. The following division uses whole numbers only.
        root = np.int64(np.ceil(np.sqrt(np.float64(length))))
        for index in range(gradients.shape[1]):
            number = np.int64(np.rint(np.float64(gradients[row, index]) * factor))
            if root > STEPS:
                number = number * STEPS // root if number >= 0 else -(-number * STEPS // root)
            total[index] += number


def draw_noise(key: bytes, size: int, deviation: float) -> Int64s:
    """Return normal numbers that are rounded to whole numbers, by the method of Box and Muller 1958.

    They are computed from the output of a cryptographic hash. An attacker who knows all examples but one could
    recognise the numbers of an ordinary random generator.

    Args:
        key: 32 secret bytes, which determine the result.
        size: How many numbers to return.
        deviation: Their standard deviation before rounding.
    """
    # Each pair of uniform numbers from 0 to 1, made of 8 bytes each, gives two normal numbers.
    pairs = -(-size // 2)  # rounded up
    stream = hashlib.shake_256(key).digest(16 * pairs)
    radius_draws, angle_draws = np.frombuffer(stream, "<u8").astype(np.float64).reshape(2, pairs) * 2.0**-64

    # Half a step avoids the logarithm of 0, and ends the noise at sqrt(130 ln 2) = 9.49 standard deviations. A pair of
    # true normal numbers lies further out with probability 2^-65. So for n numbers in all rounds, the cut adds at most
    # (1 + e^epsilon) * n * 2^-66 to delta. For a million parameters and 1,000 rounds, this is 5e-11 at epsilon 1 and
    # 4e-8 at epsilon 8, which does not show in a delta of 1e-5.
    radius = np.sqrt(-2 * np.log(radius_draws + 2.0**-65))
    angle = 2 * np.pi * angle_draws
    normal = np.concatenate([radius * np.cos(angle), radius * np.sin(angle)])[:size]
    noise: Int64s = np.rint(deviation * normal).astype(np.int64)
    return noise
