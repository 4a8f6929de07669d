"""Notices that a script evaluates a copy of its model, such as a moving average, which the chain lacks."""

from collections.abc import Iterator
from contextlib import contextmanager

from torch import nn
from torch.compiler import is_compiling
from torch.nn.modules.module import register_module_forward_pre_hook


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
