"""Keep the numbers that a training changes in layers and callbacks, such as a counter for a warm-up.

An uninterrupted training keeps them, but they are in no checkpoint of its library.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from numbers import Number
from typing import Any

from torch import Tensor, nn, strided

from flobc.frameworks.pytorch.library_loop import Progress, warn_once
from flobc.frameworks.pytorch.model_factory import compute_digest
from flobc.frameworks.pytorch.nested_labels import map_tensors
from flobc.frameworks.pytorch.placement import find_device

_SELF_RESUMING = ("flobc", "lightning", "pytorch_lightning", "transformers")
"""The callbacks of these packages put their state into checkpoints."""


def name_owners(module: nn.Module, callbacks: list[Any]) -> dict[str, Any]:
    """Return the layers and the user's own callbacks, by names that are the same in each round. Metrics reset."""
    own = (each for each in callbacks if type(each).__module__.partition(".")[0] not in _SELF_RESUMING)
    layers = {path: each for path, each in module.named_modules() if not hasattr(type(each), "metric_state")}
    return layers | {f"{type(each).__name__} {index}": each for index, each in enumerate(own)}


class KeptAttributes:
    """Gives ``owners`` the values of the last round. Create it after the hooks for the start of a training.

    It leaves out the state dict of ``module``, and the names for which ``is_of_library`` is true.
    """

    def __init__(
        self, module: nn.Module, owners: Mapping[str, Any], progress: Progress, is_of_library: Callable[[str], bool]
    ) -> None:
        self._module = module
        self._owners = owners
        self._progress = progress
        self._is_of_library = is_of_library
        self._first = {
            path: {name: (value, _describe(value)) for name, value in values.items()}
            for path, values in self._read().items()
        }
        for path in owners.keys() & progress.attributes:
            for name, (value, is_on_cpu) in progress.attributes[path].items():
                placed = value if is_on_cpu else map_tensors(value, lambda each: each.to(find_device(module)))
                setattr(owners[path], name, placed)

    def store(self) -> None:
        """Write the changed numbers, tensors and lists of these to the trainer's progress."""
        self._progress.attributes = {}
        for path, values in self._read().items():
            kept, lost = {}, []
            for name, value in values.items():
                first, description = self._first[path].get(name, (None, _describe(None)))
                if (now := _describe(value)) is None:
                    lost += [name] * (value is not first and not isinstance(value, Tensor))
                elif now != description:
                    kept[name] = (map_tensors(value, Tensor.clone), _is_on_cpu(value))
            if kept and not lost:  # a flag must not claim that a lost object exists
                self._progress.attributes[path] = kept
            elif names := ", ".join(sorted(kept.keys() - {"training"})):
                warn_once(
                    f"{type(self._owners[path]).__name__} starts each round without its last values of {names}, "
                    f"because training also sets the object {lost[0]}; create that in the constructor."
                )

    def _read(self) -> dict[str, dict[str, Any]]:
        stored = set(map(id, self._module.state_dict(keep_vars=True).values()))
        found = {}
        for path, owner in self._owners.items():
            items = (
                *vars(owner).items(),
                *(owner.named_buffers(recurse=False) if isinstance(owner, nn.Module) else ()),
            )
            found[path] = {name: each for name, each in items if not (id(each) in stored or self._is_of_library(name))}
        return found


def _describe(value: Any) -> object:
    """Return what changes with the contents of a value, or None if it cannot be kept."""
    if isinstance(value, Number | str | None):
        return repr(value)
    if type(value) is Tensor and value.layout == strided and not value.requires_grad:
        return compute_digest(value.clone())
    if type(value) in (list, tuple) and None not in (parts := list(map(_describe, value))):
        return parts
    return None


def _is_on_cpu(value: Any) -> bool:
    return all(map(_is_on_cpu, value)) if isinstance(value, list | tuple) else getattr(value, "is_cpu", True)
