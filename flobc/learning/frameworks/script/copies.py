"""Finds the copies of its model that a script keeps, such as a moving average. The chain has none of them."""

from __future__ import annotations

import gc
import re
from collections.abc import Iterator
from contextlib import contextmanager

from torch import nn
from torch.compiler import is_compiling
from torch.nn.modules.module import register_module_forward_pre_hook

_AVERAGE = re.compile(r"Ema(?![a-z])|(?<![A-Z])EMA|MovingAverage|AveragedModel|WeightAveraging")
"""Class names in torch, timm, diffusers, Lightning and others. Some of these keep tensors instead of a module."""


def has_copy(model: nn.Module) -> bool:
    """Return whether this process seems to keep a second set of weights. No library has an interface for that."""
    objects = gc.get_objects()
    kinds = set(map(type, objects)) - set(map(type, model.modules()))
    # A progress bar averages its speed.
    is_named = any(_AVERAGE.search(kind.__name__) and "tqdm" not in kind.__module__ for kind in kinds)
    return is_named or any(is_copy(each, model) for each in objects)


def is_copy(other: object, model: nn.Module) -> bool:
    """Return whether an object has the model's class and shapes, but its own weights."""
    if type(other) is not type(model):
        return False
    ours = list(model.parameters())
    theirs = list(other.parameters())
    return [each.shape for each in ours] == [each.shape for each in theirs] and ours[0] is not theirs[0]


@contextmanager
def watching_copies(model: nn.Module) -> Iterator[set[nn.Module]]:
    """Context manager: yield a set that gets each copy of the model that is called."""
    called: set[nn.Module] = set()

    def note(module: nn.Module, _inputs: object) -> None:
        if not is_compiling() and is_copy(module, model):
            called.add(module)

    with register_module_forward_pre_hook(note):
        yield called
