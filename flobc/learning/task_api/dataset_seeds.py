"""Seed the generators from which a dataset's transforms draw. This uses torch only if it is already imported."""

import hashlib
import random
import sys
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

import numpy as np

from flobc.learning.task_api.seed_calls import GENERATOR_LOCK, observing_seeds

SEED_SPACE = 2**63
_NUMPY_SEED_SPACE = 2**32

_equal_generators: dict[tuple[int, ...], dict[str, str]] = {}
"""The results of ``_label_equal_generators``, by the ids of living owners."""


@contextmanager
def restoring_defaults() -> Iterator[None]:
    """Context manager: reserve the default generators of the CPU for this thread, and restore them afterwards."""
    with GENERATOR_LOCK, save_defaults(), observing_seeds(None):
        yield


def save_defaults() -> ExitStack:
    """Return a context manager whose end restores the present states of the CPU's default generators."""
    stack = ExitStack()
    stack.callback(random.setstate, random.getstate())
    stack.callback(np.random.set_state, np.random.get_state(legacy=False))
    if torch := sys.modules.get("torch"):
        stack.callback(torch.set_rng_state, torch.get_rng_state())
    return stack


def fix_transforms(owners: Iterable[Any], index: int) -> None:
    """Seed the CPU's default generators and those of ``owners`` as an evaluation does for the example ``index``."""
    random.seed(index)
    np.random.seed(index)
    if torch := sys.modules.get("torch"):
        torch.default_generator.manual_seed(index)
    seed_own_generators(owners, lambda generator, label: set_public_seed(generator, derive_public_seed(index, label)))


def derive_public_seed(seed: int, label: str) -> int:
    """Return an independent seed of 64 bits for ``label``."""
    return int.from_bytes(hashlib.sha256(f"{seed} {label}".encode()).digest()[:8])


def set_public_seed(generator: Any, seed: int) -> None:
    """Seed a Python, NumPy or torch generator with any integer. Some use only 32 of its bits."""
    if isinstance(generator, random.Random):
        generator.seed(seed % SEED_SPACE)
    elif isinstance(generator, np.random.RandomState):
        generator.seed(seed % _NUMPY_SEED_SPACE)
    elif isinstance(generator, np.random.Generator):
        generator.bit_generator.state = type(generator.bit_generator)(seed % SEED_SPACE).state
    else:
        generator.manual_seed(seed % SEED_SPACE)


def describe_state(generator: Any) -> str:
    """Return a text that is equal for two generators if they will give the same numbers."""
    if isinstance(generator, random.SystemRandom):
        return str(id(generator))
    if isinstance(generator, random.Random):
        return str(generator.getstate())
    if isinstance(generator, np.random.RandomState):
        return str(generator.get_state(legacy=False))
    if isinstance(generator, np.random.Generator):
        return str(generator.bit_generator.state)
    return str(generator.get_state().tolist())


def seed_own_generators(owners: Iterable[Any], set_seed: Callable[[Any, str], None]) -> None:
    """Seed the generators of datasets and functions, of the datasets that they wrap, and of their transforms.

    Seed Python's default generator first, because transforms with a method for seeding get their seeds from it.

    Args:
        owners: Datasets, and functions such as a ``collate_fn``.
        set_seed: Gets each generator with a label. Generators that began with equal states get the same label, so that
            the transforms of an image and of its mask still move in the same way.
    """
    owners = tuple(owners)
    common_labels = _label_equal_generators(owners)
    generator_types = _list_generator_kinds()
    visited_ids: set[int] = set()

    def visit(owner: Any) -> None:
        if id(owner) in visited_ids:
            return
        visited_ids.add(id(owner))
        if isinstance(owner, generator_types):
            set_seed(owner, str(len(visited_ids)))
            return

        # Albumentations and MONAI have these methods for seeding, which also seed the transforms inside an object. An
        # object that is not callable, such as a dataset, may have further parts to visit.
        seeding_method = getattr(type(owner), "set_random_seed", getattr(type(owner), "set_random_state", None))
        if seeding_method is not None:
            seeding_method(owner, random.getrandbits(32))
            if callable(owner):
                return

        for _, part in _iterate_parts(owner):
            visit(part)

    for root_owner in owners:
        visit(root_owner)

    if common_labels:
        for path, generator in _list_generators(owners).items():
            if path in common_labels:
                set_seed(generator, common_labels[path])


def _label_equal_generators(owners: Sequence[Any]) -> dict[str, str]:
    """Return a label for each generator that began in the same state as another, by its path of attributes.

    Generators with equal states get the same label. The result is cached, because the first read changes the states.
    """
    key = tuple(id(owner) if hasattr(owner, "__dict__") else 0 for owner in owners)
    if key in _equal_generators:
        return _equal_generators[key]

    paths_by_state: dict[str, list[str]] = {}
    for path, generator in _list_generators(owners).items():
        paths_by_state.setdefault(describe_state(generator), []).append(path)
    labels: dict[str, str] = {}
    for paths in paths_by_state.values():
        if len(paths) > 1:
            labels |= dict.fromkeys(paths, paths[0])

    # Delete the cache entry as soon as one of the owners is freed, because a new object may get the same id.
    for owner in owners:
        with suppress(TypeError):  # a list allows no weak reference, and has no attributes either
            weakref.finalize(owner, _equal_generators.pop, key, None)
            _equal_generators[key] = labels
    return labels


def _list_generators(owners: Sequence[Any]) -> dict[str, Any]:
    """Return all generators of the owners, by their paths of attributes.

    A path identifies a generator better than the object does, because libraries replace a generator to seed it.
    """
    generator_types = _list_generator_kinds()
    generators = {}
    visited_ids = set()
    waiting = [(str(index), owner) for index, owner in enumerate(owners)]
    while waiting:
        path, owner = waiting.pop()
        if id(owner) in visited_ids:
            continue
        visited_ids.add(id(owner))

        if isinstance(owner, generator_types):
            generators[path] = owner
        waiting += [(f"{path}.{name}", part) for name, part in _iterate_parts(owner)]
    return generators


def _list_generator_kinds() -> tuple[type, ...]:
    kinds = (random.Random, np.random.RandomState, np.random.Generator)
    torch = sys.modules.get("torch")
    return (*kinds, torch.Generator) if torch else kinds


def _iterate_parts(owner: Any) -> Iterator[tuple[str, Any]]:
    """Yield the attributes that are generators, datasets or transforms, with their names."""
    kinds = _list_generator_kinds()
    if torch := sys.modules.get("torch"):
        kinds += (torch.utils.data.Dataset,)

    for name, value in getattr(owner, "__dict__", {}).items():
        parts = value if name in ("datasets", "transforms") and isinstance(value, list | tuple) else [value]
        for index, part in enumerate(parts):
            if isinstance(part, kinds) or (callable(part) and not isinstance(part, type)):
                yield f"{name}{index}", part
