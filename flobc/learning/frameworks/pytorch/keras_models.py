"""Give a Keras 3 model the interface of a torch module.

With the torch backend, such a model is a module only in name. The names of its tensors count the layers of the whole
process, and it ignores ``train()`` and ``eval()``. :class:`KerasModule` lists the same tensors under stable names.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import torch
from torch import Tensor, nn

from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.placement import find_device

_TORCH_NAMES = {"moving_mean": "running_mean", "moving_variance": "running_var"}
"""The chain recognises a variance, which must never become negative, by torch's name."""
_UNSTABLE = re.compile(r"_\d+|\.")
"""Keras numbers unnamed weights and layers through the whole process. Torch allows no dot in a name."""


class KerasModule(nn.Module):
    """A built Keras model. The tensor ``weights.N.NAME`` is number N of the model's ``weights``.

    **Raises** UsageError if the model is not built.
    """

    def __init__(self, model: Any) -> None:
        super().__init__()
        if not model.built:
            raise UsageError("The Keras model has no weights yet; begin it with keras.Input, or call it on an example.")
        self.get_model: Callable[[], Any] = lambda: model  # an attribute would make it a submodule
        self.weights = nn.ModuleList()
        for weight in model.weights:
            name = _TORCH_NAMES.get(weight.name, _UNSTABLE.sub("", weight.name))
            self._add(name, weight.value, is_trained=weight.trainable)
        buffers = {buffer: path for layer in list_layers(model) for path, buffer in layer.named_buffers()}
        for buffer, path in buffers.items():  # of torch modules inside the model
            self._add(path.rpartition(".")[2], buffer, is_trained=False)
        self.seeds = [variable.value for variable in list_seeds(model)]  # so that they are reset with the module

    def _add(self, name: str, tensor: Any, *, is_trained: bool) -> None:
        holder = nn.Module()
        (holder.register_parameter if is_trained else holder.register_buffer)(name, tensor)
        self.weights.append(holder)

    def forward(self, *inputs: Tensor, **named: Tensor) -> Any:
        """Return the model's outputs."""
        with using_keras_device(find_device(self)):
            return self.get_model()(named or (inputs[0] if len(inputs) == 1 else list(inputs)), training=self.training)


def list_layers(model: Any) -> list[Any]:
    """Return a model and all its layers. Torch's ``modules`` misses those in lists, and ``layers`` nested ones."""
    layers = [model]
    for layer in layers:
        for value in vars(layer).values():
            parts = value if isinstance(value, list) else [value]
            layers.extend(part for part in parts if is_of_keras(part) and part not in layers)
    return layers


def list_seeds(model: Any) -> list[Any]:
    """Return the variables that hold the states of a model's random generators."""
    return [variable for variable in model.variables if variable.name == "seed_generator_state"]


def list_unseeded(model: Any) -> list[Any]:
    """Return those of :func:`list_seeds` whose generators got no seed, and so drew one from Python's generator."""
    held = (value for layer in list_layers(model) for value in vars(layer).values())
    generators = (each for each in held if isinstance(each, sys.modules["keras"].random.SeedGenerator))
    chosen = {id(each.state) for each in generators if each.get_config()["seed"] is not None}
    return [variable for variable in list_seeds(model) if id(variable) not in chosen]


def using_keras_device(device: torch.device) -> AbstractContextManager[object]:
    """Context manager: if Keras is in use, let it create tensors on ``device``. By default it takes the first GPU."""
    keras = sys.modules.get("keras")
    is_used = keras is not None and hasattr(keras, "device") and keras.backend.backend() == "torch"
    return keras.device(str(device)) if keras and is_used else nullcontext()


def is_of_keras(model: object) -> bool:
    """Return whether this is a Keras 3 model or layer, without importing Keras."""
    return isinstance(model, getattr(sys.modules.get("keras"), "Layer", ()))


def wrap_keras(module: nn.Module) -> nn.Module:
    """Return a Keras model as a ``KerasModule``, and any other module as it is. **Raises** UsageError."""
    if is_of_keras(module):
        return KerasModule(module)
    if any(map(is_of_keras, module.modules())):
        raise UsageError("The torch module contains Keras layers; make it a keras.Model, which may contain both.")
    return module


def unwrap_keras(module: nn.Module) -> Any:
    """Return the object of the user's own library: the reverse of :func:`wrap_keras`."""
    return module.get_model() if isinstance(module, KerasModule) else module
