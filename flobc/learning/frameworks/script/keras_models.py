"""Lists a Keras 3 model's tensors under stable names. Its own names count the layers of the whole process."""

import re
import sys
from collections.abc import Callable
from typing import Any

from torch import nn

from flobc.learning.frameworks.pytorch.model_factory import is_of_keras

_TORCH_NAMES = {"moving_mean": "running_mean", "moving_variance": "running_var"}
"""The chain recognises a variance, which must never become negative, by torch's name."""
_UNSTABLE = re.compile(r"_\d+|\.")
"""Keras numbers unnamed weights and layers through the whole process. Torch allows no dot in a name."""


class KerasModule(nn.Module):
    """A built Keras model. The tensor ``weights.N.NAME`` is number N of the model's ``weights``."""

    def __init__(self, model: Any) -> None:
        super().__init__()
        self.get_model: Callable[[], Any] = lambda: model  # an attribute would make it a submodule
        self.weights = nn.ModuleList()
        for weight in model.weights:
            name = _TORCH_NAMES.get(weight.name, _UNSTABLE.sub("", weight.name))
            self._add(name, weight.value, is_trained=weight.trainable)

        buffers = {buffer: path for layer in list_layers(model) for path, buffer in layer.named_buffers()}
        for buffer, path in buffers.items():  # of torch modules inside the model
            self._add(path.rpartition(".")[2], buffer, is_trained=False)

    def _add(self, name: str, tensor: Any, *, is_trained: bool) -> None:
        holder = nn.Module()
        if is_trained:
            holder.register_parameter(name, tensor)
        else:
            holder.register_buffer(name, tensor)
        self.weights.append(holder)


def list_layers(model: Any) -> list[Any]:
    """Return a model and all its layers. Torch's ``modules`` misses those in lists, and ``layers`` nested ones."""
    layers = [model]
    for layer in layers:  # also visits those that it appends
        for value in vars(layer).values():
            parts = value if isinstance(value, list) else [value]
            layers.extend(part for part in parts if is_of_keras(part) and part not in layers)
    return layers


def name_layers(model: Any) -> dict[int, str]:
    """Return a name for each layer by its id, such as ``Dense (layer 2)``, that is the same in every process."""
    return {id(layer): f"{type(layer).__name__} (layer {number})" for number, layer in enumerate(list_layers(model))}


def list_unseeded(model: Any) -> list[Any]:
    """Return the states of a model's generators that got no seed, and so drew one from Python's generator."""
    attributes = (value for layer in list_layers(model) for value in vars(layer).values())
    generators = (each for each in attributes if isinstance(each, sys.modules["keras"].random.SeedGenerator))
    seeded_state_ids = {id(each.state) for each in generators if each.get_config()["seed"] is not None}
    return [
        each for each in model.variables if each.name == "seed_generator_state" and id(each) not in seeded_state_ids
    ]
