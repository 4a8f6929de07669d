"""Train a probed model on one shard, with FLoBC's loop or the user's, and check what the trial step could not show."""

import logging
import math
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from functools import partial

import numpy as np

from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.batches import Batches, count_steps
from flobc.learning.frameworks.pytorch.custom_loop import TrainModel, run_loop
from flobc.learning.frameworks.pytorch.determinism import GeneratorStates, seeding_dropout
from flobc.learning.frameworks.pytorch.model_errors import explaining_errors
from flobc.learning.frameworks.pytorch.probed_model import ProbedModel
from flobc.learning.frameworks.pytorch.training import LocalTraining
from flobc.learning.privacy.default_generators import mixing_seeds
from flobc.learning.privacy.secret_seed import SecretSeed, get_public_seed
from flobc.learning.task_api.stopping import should_stop
from flobc.learning.task_api.task import Examples, TrainResult, TrainSettings, Vector
from flobc.text.warning_once import warn_once

logger = logging.getLogger(__name__)

_NOISE_STREAM = 0x5EED
"""Added to a seed, so that dropout masks and the order of batches come from different sequences, on every device."""
_NO_LOSS = 1e-6
"""Blocks state a smaller loss as 0."""


def _choose_noise_seed(seed: int) -> int:
    return seed if isinstance(seed, SecretSeed) else seed + _NOISE_STREAM


class ModelTrainer:
    """Trains a model. It remembers how long a training it has checked, and whether that drew random numbers."""

    def __init__(self, model: ProbedModel) -> None:
        self._model = model
        self._task = model.task
        self._num_checked_steps = 0
        self._draws = model.traits.draws_training

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        """Train a model with a new optimizer, or with ``train_model``, whose loss is unknown and so NaN.

        Raises:
            DataError: The model or the loss fails on these examples.
            UsageError: Training changes a frozen tensor, or ``train_model`` changes no weight.
        """
        task = self._task
        loop = self.train_weights if task.train_model is None else partial(self._train_custom, task.train_model)
        train = partial(loop, vector, examples, settings, seed)

        with explaining_errors(task.name, examples):
            # A model that keeps state between calls, or a user's loop, may do in later steps what the trial step has
            # not shown. So a training of theirs is checked if it has more steps than any that was checked before.
            num_steps = count_steps(len(examples), settings)
            if num_steps <= self._num_checked_steps or not (task.has_own_loop or self._model.traits.remembers):
                return train()

            with self._model.modules.lock:  # no other thread may draw random numbers or change shared tensors meanwhile
                result = self._train_and_check(train, vector)
                if not should_stop(result.steps):
                    self._num_checked_steps = max(num_steps, self._num_checked_steps)
                return result

    def train_weights(
        self,
        vector: Vector,
        examples: Examples,
        settings: TrainSettings,
        seed: int,
        only: Sequence[slice] | None = None,
    ) -> TrainResult:
        """Train with FLoBC's own loop. ``only`` holds the ranges of the vector to train; None means all weights."""
        model = self._model
        replica = model.load_replica(vector, seed)
        batches = Batches(model.open(examples, replica, seed), settings, get_public_seed(seed))

        draws = self._draws or model.traits.has_dropout
        # Dropout masks give no privacy, so they come from the public part of a secret seed. The run's seed is then
        # enough to repeat the training.
        has_public_masks = model.traits.has_dropout and isinstance(seed, SecretSeed)
        dropout_seeding = seeding_dropout(replica.module, get_public_seed(seed)) if has_public_masks else nullcontext()

        replica.module.train()
        with replica.seeded(_choose_noise_seed(seed), draws), mixing_seeds(seed), dropout_seeding:
            per_pass = len(examples) // settings.batch_size
            arranged_batches = self._task.arrange_batches(replica.module, batches.select(), per_pass, draws=draws)
            training = LocalTraining(replica, model.objective, settings, only)
            loss = training.run(arranged_batches)
        steps = training.steps
        del training  # free the optimizer's memory before the model is copied

        if settings.batch_size == 1 and settings.round == settings.first_round and abs(loss) < _NO_LOSS:
            logger.warning("The loss of each single example is 0; if it compares examples, raise --batch-size.")
        return TrainResult(replica.read(like=vector), len(examples), loss, steps)

    def _train_custom(
        self, loop: TrainModel, vector: Vector, examples: Examples, settings: TrainSettings, seed: int
    ) -> TrainResult:
        """Train with the user's own ``loop``."""
        replica = self._model.load_replica(vector, seed)
        batches = Batches(self._model.open(examples, replica, seed), settings, get_public_seed(seed))

        replica.module.train()
        with replica.seeded(_choose_noise_seed(seed), draws=True), mixing_seeds(seed):
            try:
                run_loop(loop, replica, batches, settings)
            except Exception as error:
                if not should_stop(batches.steps):
                    raise

                # The stop has ended the batches early, and a correct loop may rely on their number. The loop's progress
                # is dropped, because its last lines have not run. They may add noise, for example.
                warn_once(
                    f"The loop of {self._task.name} raises {type(error).__name__} if a block ends its batches early, "
                    "so its progress during the pause is lost; let it accept any number of batches."
                )
                return TrainResult(vector, len(examples), math.nan, batches.steps)
        return TrainResult(replica.read(like=vector), len(examples), math.nan, batches.steps)

    def _train_and_check(self, train: Callable[[], TrainResult], vector: Vector) -> TrainResult:
        """Return the result of ``train``, and check for behaviour that the trial step has not shown."""
        task = self._task
        generators_before = GeneratorStates.read()
        result = train()
        if not (task.has_own_loop or self._draws or GeneratorStates.read().equals(generators_before)):
            # These numbers did not come from the training's seed, so its result could not be repeated.
            self._draws = True
            result = train()

        if changed := self._model.load_replica(vector).find_changed():
            raise UsageError(
                f"Training changes the tensor {changed} of {task.name}, but not in its first steps. So FLoBC treats it "
                "as frozen; let the model change it in every step, or build it with requires_grad=True."
            )
        # A stopped loop may only have accumulated gradients.
        if task.train_model and not should_stop(result.steps) and np.array_equal(result.vector, vector):
            raise UsageError(
                f"The training loop of {task.name} changed no weight. It should take at least one step, even if there "
                "are few batches, and change the model that it gets, not a copy."
            )
        return result
