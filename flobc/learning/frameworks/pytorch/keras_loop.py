"""Train a Keras 3 model with its ``fit``. Import this module only when Keras is in use."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from numbers import Number
from typing import Any

import keras  # type: ignore[import-untyped]
from torch import Tensor, nn

from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.batches import Batches
from flobc.learning.frameworks.pytorch.determinism import own_randomness
from flobc.learning.frameworks.pytorch.kept_attributes import KeptAttributes
from flobc.learning.frameworks.pytorch.keras_models import (
    list_layers,
    list_seeds,
    list_unseeded,
    unwrap_keras,
    using_keras_device,
    wrap_keras,
)
from flobc.learning.frameworks.pytorch.library_loop import LibraryLoop, Round, build_replacement_error, copy_options
from flobc.learning.frameworks.pytorch.nested_labels import map_tensors
from flobc.learning.frameworks.pytorch.objectives import Measure
from flobc.learning.frameworks.pytorch.placement import find_device
from flobc.learning.task_api.task import TrainSettings
from flobc.learning.task_api.train_settings import OWN_OPTIMIZER

_REFUSED = ("x", "y", "sample_weight", "batch_size", "shuffle", "validation_split", "initial_epoch", "steps_per_epoch")
_RUNNING = ("built", "history", "training")
_SEED_BITS = 30
"""Keras adds the two numbers of a generator's state as int32."""


@dataclass
class KerasLoop(LibraryLoop):
    """Keras's ``fit``, with ``options`` as its arguments. A model without ``compile`` gets the task's ``loss``."""

    options: Mapping[str, Any]
    build_module: Callable[[], nn.Module]
    loss: Measure
    name = "Keras's fit"
    limit = "epochs"

    def has_own_optimizer(self, module: Any) -> bool:
        """Return whether the model is compiled."""
        return bool(unwrap_keras(module).compiled)

    def find_learning_rate(self, module: Any) -> float | None:
        """Return the rate of the compiled optimizer; of a schedule, its peak if it names one, or its first rate."""
        model = unwrap_keras(module)
        if not isinstance(model, keras.Model):
            raise UsageError(f"The Keras layer {type(model).__name__} has no fit; put it into a keras.Sequential.")
        if self.options and not model.compiled:
            raise UsageError("A Keras model with fit_options needs its own optimizer and loss; call its compile().")
        for callback in copy_options(self.options, _REFUSED)["callbacks"]:
            if getattr(callback, "restore_best_weights", False):
                raise build_replacement_error("restore_best_weights")
            if isinstance(callback, keras.callbacks.BackupAndRestore):
                raise build_replacement_error("BackupAndRestore")
        optimizers = [getattr(each, "inner_optimizer", each) for each in _list_optimizers(model).values()]
        if any(each.use_ema for each in optimizers):
            raise build_replacement_error("The optimizer's use_ema")
        return _read_rate(optimizers[0]) if optimizers else None

    def _fit(self, module: Any, this: Round) -> None:
        # A new model, because Keras has no way to reset optimizers, metrics and what callbacks have changed.
        trained = self.build_module()
        trained.load_state_dict(module.state_dict())
        model = unwrap_keras(trained)
        first = this.progress.checkpoint.get("epoch", 0)
        options = {"verbose": 0, "epochs": first + this.epochs, **copy_options(self.options, _REFUSED)}
        options["callbacks"].append(_RoundCallback(this, list(options["callbacks"]), keeps_rate=model.compiled))
        with using_keras_device(find_device(trained)):
            if not model.compiled:
                self._compile(model, this.settings)
            model.fit(_Epoch(this.open_epoch()), initial_epoch=first, shuffle=False, **options)
        this.progress.has_ended |= this.progress.checkpoint["epoch"] == self.options.get("epochs")
        module.load_state_dict(trained.state_dict())

    def _compile(self, model: Any, settings: TrainSettings) -> None:
        def compute_loss(x: Any = None, y: Any = None, y_pred: Any = None, *_: Any, **__: Any) -> Any:  # noqa: ARG001
            labels = map_tensors(y, lambda each: each if each.is_floating_point() else each.long())  # Keras has int32
            return self.loss(y_pred, labels) + sum(penalty.sum() for penalty in model.losses)

        # Not through compile, which converts labels to floats and applies a loss to each output separately.
        if type(model).compute_loss is keras.Model.compute_loss:
            model.compute_loss = compute_loss
        model.compile(_build_optimizer(settings))


def _build_optimizer(settings: TrainSettings) -> Any:
    """Return the optimizer that the settings name. In Keras, all weight decay is AdamW's."""
    if settings.optimizer == OWN_OPTIMIZER:
        raise UsageError("The task states its own optimizer, but its Keras model has none; call its compile().")
    common = {"learning_rate": settings.learning_rate, "global_clipnorm": settings.clip_norm or None}
    if settings.optimizer == "sgd":
        return keras.optimizers.SGD(momentum=settings.momentum, **common)
    if settings.optimizer == "adam":
        return keras.optimizers.Adam(**common)
    return keras.optimizers.AdamW(weight_decay=settings.weight_decay, **common)


def _read_rate(optimizer: Any) -> float | None:
    try:
        peak = optimizer.get_config()["learning_rate"]["config"]["warmup_target"]
    except (NotImplementedError, TypeError, KeyError):
        peak = None
    return float(f"{float(peak or optimizer.learning_rate):.7g}") or None  # float32 has turned 0.01 into 0.0099999998


def _list_optimizers(model: Any) -> dict[str, Any]:
    """Return the compiled optimizer, and those that a custom ``train_step`` keeps as attributes."""
    return {name: value for name, value in vars(model).items() if isinstance(value, keras.optimizers.Optimizer)}


class _Epoch(keras.utils.PyDataset):  # type: ignore[misc]
    """The batches of an epoch. Without workers and shuffling, Keras reads them in order."""

    def __init__(self, batches: Batches) -> None:
        super().__init__()
        self._batches = batches
        self._remaining: Iterator[Any] = iter(())

    def __len__(self) -> int:
        return len(self._batches)

    def __getitem__(self, index: int) -> Any:
        if index == 0:
            self._remaining = iter(self._batches)
        return next(self._remaining)


class _RoundCallback(keras.callbacks.Callback):  # type: ignore[misc]
    """Resumes a training, and stops it after a round. It follows the ``others``, which reset themselves at first."""

    def __init__(self, this: Round, others: list[Any], *, keeps_rate: bool) -> None:
        super().__init__()
        self._round = this
        self._others = others
        self._keeps_rate = keeps_rate
        self._checkpoint = this.progress.checkpoint
        self._last_epoch = self._checkpoint.get("epoch", 0) + this.epochs

    def on_train_begin(self, logs: object = None) -> None:
        self._round.resume_generators()
        self._seed_layers()
        for name, optimizer in _list_optimizers(self.model).items():
            self._resume_optimizer(optimizer, self._checkpoint.get((name, type(optimizer).__name__), []))
        for callback, attributes in zip(self._others, self._checkpoint.get("callbacks", ()), strict=False):
            vars(callback).update(attributes)
        layers = {str(index): layer for index, layer in enumerate(list_layers(self.model))}
        self._attributes = KeptAttributes(wrap_keras(self.model), layers, self._round.progress, _is_of_keras)
        for layer, is_trained in zip(layers.values(), self._checkpoint.get("trainable", ()), strict=False):
            if layer.trainable != is_trained:  # the setter also changes the layers and weights inside
                layer.trainable = is_trained

    def _seed_layers(self) -> None:
        """Continue the layers' generators, or else shift all by one random number, so that equal seeds stay equal."""
        shift = random.getrandbits(_SEED_BITS)
        with own_randomness(0):
            keras.utils.set_random_seed(shift)  # resets Keras's global generator, which all trainers would share
        if self._checkpoint and not self._round.is_secret:
            for variable, value in zip(list_seeds(self.model), self._checkpoint["seeds"], strict=True):
                variable.assign(value)
            return
        for variable in list_seeds(self.model) if self._round.is_secret else list_unseeded(self.model):
            variable.assign([(int(variable.value[0]) + shift) % 2**_SEED_BITS, 0])

    def _resume_optimizer(self, optimizer: Any, values: list[Tensor]) -> None:
        build = optimizer.build

        def assign() -> None:
            for variable, value in zip(optimizer.variables, values, strict=False):  # a plan may add momentum
                if self._keeps_rate or variable.name != "learning_rate":
                    variable.assign(value)

        def build_and_assign(variables: Any) -> None:
            build(variables)
            assign()

        if optimizer.built:
            assign()
        else:
            optimizer.build = build_and_assign  # only the train_step knows which weights this optimizer trains

    def on_epoch_end(self, epoch: int, logs: object = None) -> None:
        self._round.progress.has_ended = bool(self.model.stop_training)
        self._checkpoint["epoch"] = epoch + 1
        if epoch + 1 == self._last_epoch:
            self.model.stop_training = True

    def on_train_end(self, logs: object = None) -> None:
        for name, optimizer in _list_optimizers(self.model).items():
            if optimizer.built:
                self._checkpoint[name, type(optimizer).__name__] = _read_values(optimizer.variables)
        self._attributes.store()
        self._checkpoint["trainable"] = [layer.trainable for layer in list_layers(self.model)]
        self._checkpoint["seeds"] = _read_values(list_seeds(self.model))
        self._checkpoint["callbacks"] = [
            {name: value for name, value in vars(each).items() if name != "params" and _is_numeric(value)}
            for each in self._others
        ]


def _is_of_keras(attribute: str) -> bool:
    return attribute.startswith(("_", "stop_")) or attribute.endswith("_function") or attribute in _RUNNING


def _read_values(variables: list[Any]) -> list[Tensor]:
    return [variable.value.detach().cpu() for variable in variables]


def _is_numeric(value: object) -> bool:
    """Return whether an attribute is state, like the ``best`` loss. Keras callbacks do not declare theirs."""
    if isinstance(value, dict | list):
        return all(map(_is_numeric, value.values() if isinstance(value, dict) else value))
    return isinstance(value, Number | Tensor)
