"""Generated tasks: a small classification problem, and a vector of any size with trivial training."""

import time
from dataclasses import dataclass, field, fields
from typing import TYPE_CHECKING

import numpy as np

from flobc.errors import UsageError
from flobc.learning.data.partitioning import split_three_ways
from flobc.learning.privacy.secret_seed import get_public_seed
from flobc.learning.task_api.capabilities import Suggestions
from flobc.learning.task_api.stopping import get_max_steps, should_stop
from flobc.learning.task_api.task import (
    DataSource,
    Evaluation,
    Examples,
    ModelInfo,
    Splits,
    TensorInfo,
    TrainResult,
    TrainSettings,
    Vector,
)
from flobc.numerics.spare_arrays import allocate

if TYPE_CHECKING:
    from torch import nn

    from flobc.learning.frameworks.pytorch.task import TorchTask


@dataclass(frozen=True)
class SyntheticOptions:
    """Options of a generated task.

    Sleeping simulates nodes that each have their own machine, because it takes the same time with any number of nodes.

    Attributes:
        examples: The number of examples in all three parts together.
        features: The number of inputs of each example.
        classes: The number of Gaussian clouds.
        seed: Determines the examples.
        parameters: If above 0, the task is a :class:`TrivialTask` with a vector of this size.
        training_ms: How long the trivial task sleeps in each ``train``.
        scoring_ms: How long it sleeps in each ``evaluate``.
    """

    examples: int = 2000
    features: int = 20
    classes: int = 4
    seed: int = 0
    parameters: int = 0
    training_ms: int = 0
    scoring_ms: int = 0

    def __post_init__(self) -> None:
        if self.examples < 10 or self.features < 1 or self.classes < 2 or self.parameters < 0:
            raise UsageError(
                "A synthetic task needs examples >= 10, features >= 1, classes >= 2 and parameters >= 0, "
                f"but got {self}."
            )

        waits = (self.training_ms, self.scoring_ms)
        if min(waits) < 0 or (any(waits) and self.parameters == 0):
            raise UsageError(
                "The synthetic options training_ms and scoring_ms must not be negative. They work only together with "
                f"the option parameters, for example parameters=20000. Found: {self}."
            )


def build_blobs(options: SyntheticOptions) -> Splits:
    """Generate a Gaussian cloud of examples for each class. Validation and test data get 15 % of the examples each."""
    rng = np.random.Generator(np.random.PCG64(options.seed))
    centres = rng.standard_normal((options.classes, options.features))
    labels = np.arange(options.examples, dtype=np.int64) % options.classes
    features = centres[labels] + rng.standard_normal((options.examples, options.features))

    part = options.examples * 15 // 100
    return split_three_ways(Examples(features.astype(np.float32), labels), validation=part, test=part)


def build_synthetic_task(options: SyntheticOptions, name: str) -> TorchTask | TrivialTask:
    """Return the classification task, or the trivial task if ``options.parameters`` is set."""
    if options.parameters:
        return TrivialTask(name, options)

    # The trivial task does not need torch, which takes seconds to import.
    from flobc.learning.tasks.models import build_mlp  # noqa: PLC0415
    from flobc.learning.tasks.public_data import PublicDataTask  # noqa: PLC0415

    def build_model() -> nn.Module:
        return build_mlp(options.features, (32,), options.classes)

    def load(source: DataSource) -> Splits:
        del source
        return build_blobs(options)

    return PublicDataTask(name, build_model, load, TrainSettings(learning_rate=0.1))


# How far one call of train moves towards the optimum, and how much noise it adds.
_TRIVIAL_RATE = 0.1
_TRIVIAL_NOISE = 0.001
_BLOCK = 1024
_TRIVIAL_STEPS = 100
"""A training consists of this many steps, so that a stop takes effect within a hundredth of ``training_ms``."""


@dataclass(frozen=True)
class TrivialTask:
    """A vector of any size that shrinks towards zero. Use it to measure everything except learning.

    The vector consists of blocks of 1,024 values, which are equal at the start. ``train`` shrinks all blocks, and adds
    noise to the first one. ``evaluate`` reads only the first block.
    """

    name: str
    options: SyntheticOptions
    default_settings: TrainSettings = field(default_factory=TrainSettings)
    has_own_loop = False
    has_public_data = True

    def suggest_settings(self, trainers: int) -> Suggestions:
        """Return that no training setting has an effect, except that validators read ``optimizer``."""
        names = (item.name for item in fields(TrainSettings) if item.name not in ("optimizer", "validation_examples"))
        return Suggestions(unread=dict.fromkeys(names, "it only pretends to train"))

    def model_info(self) -> ModelInfo:
        """Return one tensor of ``parameters`` values."""
        return ModelInfo((TensorInfo("weights", (self.options.parameters,), "float32", "train"),))

    def initial_vector(self, seed: int) -> Vector:
        """Return values drawn from the standard normal distribution, repeated in blocks."""
        return np.resize(self._draw_block(seed), self.options.parameters)

    def load(self, source: DataSource) -> Splits:
        """Return generated examples; only their number matters."""
        return build_blobs(self.options)

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        """Move a tenth of the way to zero and add a little noise to the first block."""
        steps = _wait_in_steps(self.options.training_ms)
        trained = allocate(len(vector), np.float32)  # as a torch task does
        np.multiply(np.float32(1.0 - _TRIVIAL_RATE * (steps / _TRIVIAL_STEPS)), vector, out=trained)
        noise = self._draw_block(get_public_seed(seed))
        trained[: len(noise)] += np.float32(_TRIVIAL_NOISE) * noise
        return TrainResult(trained, len(examples), self._loss(vector), steps)

    def evaluate(self, vector: Vector, examples: Examples) -> Evaluation:
        """Return the mean square of the first block as the loss; the accuracy falls as the loss rises."""
        _wait(self.options.scoring_ms)
        loss = self._loss(vector)
        return Evaluation(loss, 1.0 / (1.0 + loss), len(examples))

    def _draw_block(self, seed: int) -> Vector:
        rng = np.random.Generator(np.random.PCG64(seed))
        return rng.standard_normal(min(_BLOCK, self.options.parameters), dtype=np.float32)

    def _loss(self, vector: Vector) -> float:
        self.model_info().require_vector(vector)
        block = vector[:_BLOCK].astype(np.float64)
        return float(np.dot(block, block)) / len(block)


def _wait_in_steps(duration_ms: int) -> int:
    """Wait as long as a training takes, or until it is stopped. Return how many steps that stands for."""
    if not duration_ms:  # the loop's result without the loop: even a stopped training takes one step
        return min(_TRIVIAL_STEPS, max(1, get_max_steps()))

    slept_s = 0.0
    for step in range(1, _TRIVIAL_STEPS + 1):
        # Each step makes up for the delay of the last ``sleep``, but not for the waits of a slow trainer.
        started_s = time.monotonic()
        time.sleep(max(0.0, duration_ms / 1000 * step / _TRIVIAL_STEPS - slept_s))
        slept_s += time.monotonic() - started_s

        if should_stop(step):
            break
    return step


def _wait(duration_ms: int) -> None:
    if duration_ms:  # even ``sleep(0)`` takes 60 us
        time.sleep(duration_ms / 1000)
