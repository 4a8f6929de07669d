"""Keep the numbers that a training changes in layers and callbacks, such as a counter for a warm-up.

An uninterrupted training keeps them, but they are in no checkpoint of its library.
"""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from numbers import Number
from typing import Any

import numpy as np
from torch import Tensor, nn, strided

from flobc.learning.frameworks.pytorch.library_loop import Progress
from flobc.learning.frameworks.pytorch.model_factory import compute_digest
from flobc.learning.frameworks.pytorch.nested_labels import list_tensors, map_tensors
from flobc.learning.frameworks.pytorch.placement import find_device
from flobc.text.warning_once import warn_once

_SELF_RESUMING = ("flobc", "lightning", "pytorch_lightning", "transformers")
"""The callbacks of these packages put their state into checkpoints."""
_LIBRARIES = (*_SELF_RESUMING, "builtins", "keras", "torch")
_DEPTH = 3
"""Enough for a counter in a dictionary in an object. A limit also ends the search in cycles."""
_OF_TORCH = vars(nn.Module()).keys() - {"training"}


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
            path: {name: (value, _describe(_copy_plainly(value)), _outline(value)) for name, value in values.items()}
            for path, values in self._read().items()
        }
        for path in owners.keys() & progress.attributes:
            for name, (value, is_on_cpu, is_in_place) in progress.attributes[path].items():
                placed = value if is_on_cpu else map_tensors(value, lambda each: each.to(find_device(module)))
                _assign(owners[path], name, placed, is_in_place=is_in_place)
        for (path, name), outline in progress.outlines.items():  # the library's checkpoint may have restored it
            if path in owners and _outline(getattr(owners[path], name, None)) != outline:
                warn_once(
                    f"{type(owners[path]).__name__} starts each round without what training has changed in {name}; "
                    "if that matters, use a number, a tensor, or a plain list or dictionary of these."
                )

    def store(self) -> None:
        """Write the changed numbers and tensors, and lists and dictionaries of these, to the trainer's progress."""
        self._progress.attributes = {}
        self._progress.outlines = {}
        for path, values in self._read().items():
            kept, lost = {}, []
            for name, value in values.items():
                first, description, outline = self._first[path].get(name, (None, _describe(None), _outline(None)))
                plain = _copy_plainly(value) if value is first else value
                if (now := _describe(plain)) is None:
                    lost += [name] * (value is not first and not isinstance(value, Tensor))
                    if (changed := _outline(value)) != outline:
                        self._progress.outlines[path, name] = changed
                elif now != description:
                    is_on_cpu = all(tensor.is_cpu for tensor in list_tensors(plain))
                    kept[name] = (map_tensors(plain, Tensor.clone), is_on_cpu, value is first)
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
            own = ((name, each) for name, each in items if not (name in _OF_TORCH or self._is_of_library(name)))
            found[path] = {name: each for name, each in own if id(each) not in stored}
        return found


def _describe(value: Any) -> object:
    """Return what changes with the contents of a value, or None if it cannot be kept."""
    if isinstance(value, Number | str | None):
        return repr(value)
    if type(value) is Tensor and value.layout == strided and not value.requires_grad:
        return compute_digest(value.clone())
    if type(value) in (list, tuple) and None not in (parts := list(map(_describe, value))):
        return parts
    return _describe(list(value.items())) if type(value) is dict else None


def _copy_plainly(value: Any) -> Any:
    """Return the contents of any kind of dictionary or list, such as a ``Counter``, in a plain one."""
    return dict(value) if isinstance(value, dict) else list(value) if isinstance(value, list) else value


def _assign(owner: Any, name: str, value: Any, *, is_in_place: bool) -> None:
    """Set an attribute. What the training has changed in place is filled in place, because others may share it."""
    current: Any = getattr(owner, name, None)
    if is_in_place and isinstance(value, dict) and isinstance(current, dict):
        current.clear()
        current.update(value)
    elif is_in_place and isinstance(value, list) and isinstance(current, list):
        current[:] = value
    else:
        setattr(owner, name, value)


def _outline(value: Any) -> bytes:
    """Return a digest of the numbers inside any value."""
    return hashlib.sha256(repr(list(_list_numbers(value, _DEPTH))).encode()).digest()


def _list_numbers(value: Any, depth: int) -> Iterator[object]:
    if isinstance(value, np.ndarray) and not value.dtype.hasobject:
        yield hashlib.sha256(value.tobytes()).digest()
    elif isinstance(value, Number | Tensor):
        yield from filter(None, [_describe(value)])
    elif depth:
        for part in _list_parts(value):
            yield from _list_numbers(part, depth - 1)


def _list_parts(value: Any) -> Iterable[Any]:
    if isinstance(value, Mapping):
        return value.values()
    if isinstance(value, list | tuple | set | deque):
        return value
    is_of_library = isinstance(value, nn.Module) or type(value).__module__.partition(".")[0] in _LIBRARIES
    return () if is_of_library else getattr(value, "__dict__", {}).values()
