"""Seed the generators from which a dataset's transforms draw. This uses torch only if it is already imported."""

from __future__ import annotations

import hashlib
import random
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import numpy as np

from flobc.task_api.seed_calls import GENERATOR_LOCK, observing_seeds

SEED_SPACE = 2**63
_NUMPY_SEED_SPACE = 2**32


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
    """Seed a generator of Python, numpy or torch with any integer. Some use only 32 of its bits."""
    if isinstance(generator, random.Random):
        generator.seed(seed % SEED_SPACE)
    elif isinstance(generator, np.random.RandomState):
        generator.seed(seed % _NUMPY_SEED_SPACE)
    elif isinstance(generator, np.random.Generator):
        generator.bit_generator.state = type(generator.bit_generator)(seed % SEED_SPACE).state
    else:
        generator.manual_seed(seed % SEED_SPACE)


def seed_own_generators(owners: Iterable[Any], set_seed: Callable[[Any, str], None]) -> None:
    """Seed the generators of datasets and functions, of the datasets that they wrap, and of their transforms.

    ``set_seed`` gets each generator with a label of its own. Seed Python's default generator first.
    """
    generators: tuple[type, ...] = (random.Random, np.random.RandomState, np.random.Generator)
    datasets: tuple[type, ...] = ()
    if torch := sys.modules.get("torch"):
        generators += (torch.Generator,)
        datasets += (torch.utils.data.Dataset,)
    seen: set[int] = set()

    def visit(owner: Any) -> None:
        if id(owner) in seen:
            return
        seen.add(id(owner))
        if isinstance(owner, generators):
            set_seed(owner, str(len(seen)))
            return
        # The methods of Albumentations and of MONAI, which also seed the transforms inside.
        method = getattr(type(owner), "set_random_seed", getattr(type(owner), "set_random_state", None))
        if method is not None:
            method(owner, random.getrandbits(32))
            if callable(owner):
                return
        for part in _iterate_attributes(owner):
            if isinstance(part, datasets + generators) or (callable(part) and not isinstance(part, type)):
                visit(part)

    for each in owners:
        visit(each)


def _iterate_attributes(owner: Any) -> Iterator[Any]:
    for name, value in getattr(owner, "__dict__", {}).items():
        yield from value if name in ("datasets", "transforms") and isinstance(value, list | tuple) else [value]
