"""Keras's ``fit`` with the torch backend. A callback counts its steps."""

import secrets
from collections.abc import Iterator
from functools import partial
from typing import Any

import keras  # type: ignore[import-untyped]
import numpy as np

from flobc.errors import UsageError
from flobc.learning.frameworks.script.batches import count_batch, count_examples
from flobc.learning.frameworks.script.entry import is_python_ours, renew_generators
from flobc.learning.frameworks.script.exchange import Exchange, Loop, Validation
from flobc.learning.frameworks.script.keras_models import KerasModule, list_unseeded
from flobc.learning.frameworks.script.seeded_outputs import ValidationStep
from flobc.learning.task_api.dataset_seeds import restoring_defaults

_SEED_BITS = 30
"""The state of a Keras generator is two int32, which grow with each draw."""


def join(exchange: Exchange, _model: Any, *, training: Any, validation: Any) -> Any:
    """Return the callback with which ``fit`` begins the exchange, for the arguments of ``federate``.

    Raises:
        UsageError: Keras has another backend, the validation data is an iterator, or the examples cannot be counted.
    """
    if keras.backend.backend() != "torch":
        raise UsageError("FLoBC needs Keras's torch backend; set KERAS_BACKEND=torch.")
    if isinstance(validation, Iterator):
        raise UsageError("flobc.federate reads the validation data many times; give it arrays or a dataset.")
    return _FederationCallback(exchange, training, validation)


def _has_batches(data: Any) -> bool:
    """Return whether this is a ``PyDataset`` or a dataset of tf.data, whose length is the number of its batches."""
    return isinstance(data, keras.utils.PyDataset) or hasattr(data, "element_spec")


def _count_training(data: Any) -> int:
    if _has_batches(data):
        raise UsageError(
            f"A {type(data).__name__} counts only its batches; give flobc.federate training=NUMBER of examples."
        )
    return count_batch(data) or count_examples(data, "training")  # to Keras, a list holds several inputs


def _count_validation(inputs: Any) -> int:
    if isinstance(inputs, keras.utils.PyDataset):  # older versions cannot iterate over it
        return sum(count_batch(inputs[index]) for index in range(len(inputs)))
    if _has_batches(inputs) or hasattr(inputs, "batch_sampler"):
        return sum(map(count_batch, inputs))
    return count_batch(inputs) or count_examples(inputs, "validation")


def _convert_first_rows(array: Any) -> Any:
    """Return two rows of an array, a tensor or a table as a tensor, with the type of real numbers that ``fit`` uses."""
    rows = array[:2] if keras.ops.is_tensor(array) else np.asarray(array[:2])
    tensor = keras.ops.convert_to_tensor(rows)
    return keras.ops.cast(tensor, keras.config.floatx()) if tensor.is_floating_point() else tensor


class _FederationCallback(keras.callbacks.Callback):  # type: ignore[misc]
    def __init__(self, exchange: Exchange, training: Any, validation: Any) -> None:
        super().__init__()
        self._exchange = exchange
        self._training = training
        self._num_training_examples = _count_training(training)
        self._validation = validation
        self._num_validation_examples = 0
        self._num_batches = 0
        self._initial_moments: list[Any] | None = None

    def on_train_begin(self, logs: Any = None) -> None:
        if self.model.steps_per_execution != 1:
            raise UsageError("FLoBC counts single steps; compile the model without steps_per_execution.")
        if getattr(self.model.optimizer, "ema_overwrite_frequency", None):
            raise UsageError("With ema_overwrite_frequency, the optimizer would undo the chain's model; leave it out.")

        _renew_seeds(self.model)
        self._exchange.begin(
            Loop(
                module=KerasModule(self.model),
                optimizers=[],
                examples=self._num_training_examples,
                evaluate=self._evaluate,
                step=ValidationStep(self._read_inputs, partial(self.model, training=False)),
                training_data=self._training,
                validation_data=self._validation,
                length=self.params["epochs"] * (self.params["steps"] or 0),
                reset_optimizer=self._reset_optimizer,
                get_learning_rate=self._get_rate,
            )
        )

    def on_train_end(self, logs: Any = None) -> None:
        """Note that the loop has ended, and watch for a later ``fit`` that trains without this callback."""
        self._initial_moments = None  # the next stage may have another optimizer
        self._exchange.end_loop()

        self._last_step = (self.model.optimizer, int(self.model.optimizer.iterations))
        # Keras's optimizers have no hooks, so only a gradient shows a later fit that lacks this callback.
        for weight in self.model.trainable_weights:
            weight.value.register_post_accumulate_grad_hook(self._on_gradient)

    def _on_gradient(self, _weight: Any) -> None:
        if (self.model.optimizer, int(self.model.optimizer.iterations)) != self._last_step:  # not for a saliency map
            self._exchange.require_loop()

    def _get_rate(self) -> float:
        return float(keras.ops.convert_to_numpy(getattr(self.model.optimizer, "learning_rate", 0)))

    def on_train_batch_end(self, batch: int, logs: Any = None) -> None:
        self._num_batches += 1
        batches_per_step = getattr(self.model.optimizer, "gradient_accumulation_steps", None) or 1
        if self._num_batches % batches_per_step == 0:
            self._exchange.count_step()

    def _read_inputs(self) -> Any:
        """Return the model's inputs for a few validation examples, as tensors."""
        inputs, _, _ = keras.utils.unpack_x_y_sample_weight(self._validation)
        is_torch_loader = hasattr(inputs, "batch_sampler")
        if _has_batches(inputs) or is_torch_loader:
            # Older versions of Keras cannot iterate over a ``PyDataset``.
            batch = inputs[0] if isinstance(inputs, keras.utils.PyDataset) else next(iter(inputs))
            inputs, _, _ = keras.utils.unpack_x_y_sample_weight(batch)
        return keras.tree.map_structure(_convert_first_rows, inputs)

    def _evaluate(self) -> Validation:
        inputs, labels, weights = keras.utils.unpack_x_y_sample_weight(self._validation)
        metrics = self.model.evaluate(inputs, labels, sample_weight=weights, verbose=0, return_dict=True)
        self.model.train()  # fit does this only when an epoch begins
        self._num_validation_examples = self._num_validation_examples or _count_validation(inputs)
        return Validation(metrics, weight=self._num_validation_examples, examples=self._num_validation_examples)

    def _reset_optimizer(self) -> None:
        # The counter of steps stays, because the schedule follows it.
        moments = [each for each in getattr(self.model.optimizer, "variables", ()) if each.shape]
        if self._initial_moments is None:
            self._initial_moments = [each.value.detach().nan_to_num(posinf=0, neginf=0) for each in moments]
        for variable, first in zip(moments, self._initial_moments, strict=False):
            variable.assign(first)


def _renew_seeds(model: Any) -> None:
    """Give the Keras generators unpredictable seeds, if they have drawn theirs from FLoBC's common seed."""
    if not is_python_ours():
        return
    for variable in list_unseeded(model):
        variable.assign([secrets.randbits(_SEED_BITS), secrets.randbits(_SEED_BITS)])
    # This must come first: after ``set_random_seed``, nothing shows any more whether numpy had the common seed.
    renew_generators()
    # Only this call resets the global generator, which keras.random uses when it gets no seed.
    with restoring_defaults():
        keras.utils.set_random_seed(secrets.randbits(_SEED_BITS))
