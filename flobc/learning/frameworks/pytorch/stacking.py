"""Train and score a stack of models in one pass, if that is faster than one pass for each (`flobc docs own-model`).

``vmap_training`` makes these passes. It is slow to import, so the decision is made without it.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

import numpy as np

from flobc.learning.frameworks.pytorch import device_model
from flobc.learning.frameworks.pytorch.declaration import TaskDeclaration
from flobc.learning.frameworks.pytorch.device import uses_gpu
from flobc.learning.frameworks.pytorch.model_errors import explaining_errors
from flobc.learning.frameworks.pytorch.probed_model import ProbedModel
from flobc.learning.privacy.secret_seed import get_public_seed
from flobc.learning.task_api.task import (
    DatasetExamples,
    Evaluation,
    Examples,
    ModelInfo,
    TrainResult,
    TrainSettings,
    Vector,
)

if TYPE_CHECKING:
    from flobc.learning.frameworks.pytorch.vmap_training import BatchedModel

_LARGEST_STACKED = 32_768
"""With more parameters, a step of eight models at once does not fit into a CPU's cache."""
_LARGEST_PERCEPTRON = 262_144
"""Plain SGD stores no gradients for a perceptron. Four models of this size fill a pass of the simulator."""
_FEWEST_PERCEPTRONS = 3
"""Two larger perceptrons are slower in one pass than one by one."""


def may_stack(task: TaskDeclaration, describe: Callable[[], ModelInfo], examples: Examples, *, training: bool) -> bool:
    """Return whether a stack may train, or else score, these examples faster, as far as is known without a trial step.

    That requires one array of features, and a small model. A larger one with only matrices may be a perceptron.
    """
    if isinstance(examples, DatasetExamples) or not isinstance(examples.features, np.ndarray):
        return False
    if task.inferer is not None or (training and task.has_own_loop) or task.get_objective().feeds_labels:
        return False

    task.offer_trial_examples(examples)  # the description may need some
    info = describe()
    may_be_linear_sgd = training and _is_plain_sgd(task.default_settings) and info.total_size <= _LARGEST_PERCEPTRON
    if not (_is_small(info) or may_be_linear_sgd):
        return False
    # A stack is float32.
    return all(each.dtype == "float32" and (_is_small(info) or len(each.shape) <= 2) for each, _, _ in info.layout)


def _is_plain_sgd(settings: TrainSettings) -> bool:
    """Return whether a step only subtracts a multiple of the loss's gradient."""
    return settings.optimizer == "sgd" and not (settings.momentum or settings.weight_decay or settings.proximal_mu)


def _is_small(info: ModelInfo) -> bool:
    """Return whether a stack of this model is faster with any optimizer."""
    # A GPU waits for Python between the calls for any model that is too small to stay there.
    return info.total_size < device_model.SMALLEST_PLACED if uses_gpu() else info.total_size <= _LARGEST_STACKED


def allows_stack(settings: TrainSettings) -> bool:
    """Return whether a stack can train with these settings. Clipping would use one norm for all its models."""
    return not settings.clip_norm and settings.autocast == "none" and not settings.micro_batch_size


class ModelStacks:
    """Computes stacks of a model that has passed :func:`may_stack`, and remembers which of them have worked."""

    def __init__(self, model: ProbedModel, initial_vector: Callable[[int], Vector]) -> None:
        self._model = model
        self._initial_vector = initial_vector
        self._trains_by_shape: dict[tuple[int, ...], bool] = {}
        self._is_perceptron = False
        self._evaluates = model.traits.is_function(training=False)

    def trains_faster(self, examples: Examples) -> bool:
        """Return whether a stack trains faster, and gives a single model's gradients. Each shape is tried once."""
        shape = np.asarray(examples.features).shape[1:]
        if shape not in self._trains_by_shape:
            is_function = self._model.traits.is_function(training=True)
            self._trains_by_shape[shape] = is_function and self._try_step(examples)
        return self._trains_by_shape[shape]

    def _try_step(self, examples: Examples) -> bool:
        """Try a stack on one batch. Also record whether the model is a perceptron, which has a faster way to train."""
        batch = examples[: self._model.task.default_settings.batch_size]
        with explaining_errors(self._model.task.name, batch):
            batched_model = self._get_batched_model()
            self._is_perceptron = batched_model.is_perceptron(batch)
            is_faster = self._is_perceptron or _is_small(self._model.info)
            return is_faster and batched_model.can_train(self._initial_vector(0), batch)

    def train(
        self, vectors: Sequence[Vector], shards: Sequence[Examples], settings: TrainSettings, seeds: Sequence[int]
    ) -> list[TrainResult] | None:
        """Train each vector on a shard that ``trains_faster``. Return None if one pass is impossible or slower."""
        is_linear_sgd = self._is_perceptron and _is_plain_sgd(settings)
        if not (_is_small(self._model.info) or (is_linear_sgd and len(vectors) >= _FEWEST_PERCEPTRONS)):
            return None

        # A model that can be stacked draws no random numbers, so its seed only decides the order of the batches.
        public_seeds = [get_public_seed(seed) for seed in seeds]
        return self._get_batched_model().train_many(
            vectors, shards, settings, public_seeds, is_linear_sgd=is_linear_sgd
        )

    def evaluate(
        self, vectors: Sequence[Vector], examples: Examples, evaluate_alone: Callable[[Vector, Examples], Evaluation]
    ) -> list[Evaluation]:
        """Score all vectors in one pass. If that fails, score them one by one, now and in later calls."""
        if self._evaluates and (evaluations := self._get_batched_model().evaluate_many(vectors, examples)):
            return evaluations

        evaluations = [evaluate_alone(vector, examples) for vector in vectors]
        # Scoring one by one worked, so the common pass failed because of the model, not because of the examples.
        self._evaluates = False
        return evaluations

    def _get_batched_model(self) -> BatchedModel:
        from flobc.learning.frameworks.pytorch.vmap_training import BatchedModel  # noqa: PLC0415 - slow to import

        return self._model.modules.get_own(BatchedModel, partial(BatchedModel, self._model))
