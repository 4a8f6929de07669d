"""Give the random generators of Python, numpy and torch a secret state, and keep it secret (PRIV-14).

Theory of operation: a :class:`~flobc.learning.privacy.secret_seed.SecretSeed` fills the whole state of a generator.
``torch.manual_seed`` on a CPU and ``numpy.random.seed`` use only 32 bits of an integer, and an attacker can try all.

Libraries often set a seed in the middle of a training, as transformers' ``Trainer`` does. All later noise would be
public. So each such seed is mixed with the secret. Within a training, equal seeds still give equal numbers, which code
needs to transform an image and its mask in the same way. Code that replaces a state in another way is refused.

This module uses torch only if it is already imported.
"""

import logging
import random
import sys
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

import numpy as np
import numpy.random

from flobc.errors import DataError, UsageError
from flobc.learning.privacy.secret_seed import SecretSeed
from flobc.learning.task_api.dataset_seeds import SEED_SPACE, derive_public_seed, save_defaults, set_public_seed
from flobc.learning.task_api.seed_calls import GENERATOR_LOCK, SEED_FUNCTIONS, SharedContext, observing_seeds

logger = logging.getLogger(__name__)

_LIBRARIES = ("random", "numpy.random", "torch")
_WORD_SPACE = 2**32
_TWISTER_WORDS = 624
"""The state of the Mersenne Twister, in words of 32 bits."""
_SECRET_WORDS = 8
_SECRET_MARK = 0x5EC2E7ED
"""Any number below 2^31. As the upper half of torch's ``initial_seed``, it shows that a state is secret."""
_REMEMBERED_STATES = 10_000
"""Several rounds of a thousand trainers, in about a megabyte."""

_seeds_by_state: OrderedDict[int, int] = OrderedDict()
_RESTORING = SharedContext(save_defaults)


def list_torch_generators() -> tuple[Any, ...]:
    """Return the CPU's default generator and, once CUDA is in use, the default generators of all GPUs."""
    torch = sys.modules.get("torch")
    if not torch:
        return ()
    if torch.cuda.is_initialized():
        return (torch.default_generator, *torch.cuda.default_generators)
    return (torch.default_generator,)


def seed_defaults(seed: int) -> None:
    """Seed the default generators. If other threads may draw, hold the ``GENERATOR_LOCK``."""
    with observing_seeds(None):
        for library in _LIBRARIES:
            _seed_library(library, seed)


def _seed_library(library: str, seed: int) -> None:
    """Seed the default generators of one library. A secret seed gives each of them an independent state."""
    if library == "torch":
        for index, generator in enumerate(list_torch_generators()):
            seed_generator(generator, separate_seed(seed, f"torch/{index}"))
    elif library == "torch.cuda":
        for index, generator in enumerate(list_torch_generators()[1:]):  # the first one is the CPU's
            seed_generator(generator, separate_seed(seed, f"cuda/{index}"))
    elif library == "random":
        random.seed(_widen(separate_seed(seed, "python")))
    elif isinstance(seed, SecretSeed):
        numpy.random.seed(seed.derive("numpy").generate_state(_SECRET_WORDS))
    else:
        numpy.random.seed(seed % _WORD_SPACE)


def separate_seed(seed: int, label: str) -> int:
    """Return an independent seed for ``label`` if ``seed`` is secret. A public seed is returned as it is."""
    return seed.derive(label) if isinstance(seed, SecretSeed) else seed


def derive_child_seed(seed: int, label: str) -> int:
    """Return an independent seed for ``label``, which is secret if ``seed`` is."""
    return seed.derive(label) if isinstance(seed, SecretSeed) else derive_public_seed(seed, label)


def seed_generator(generator: Any, seed: int) -> None:
    """Seed a torch, NumPy or Python generator. A secret seed gives it 256 secret bits; on a GPU, 63.

    Raises:
        UsageError: The seed is secret, and this torch version stores its state in an unknown form.
    """
    if not isinstance(seed, SecretSeed):
        set_public_seed(generator, seed)
    elif isinstance(generator, random.Random):
        generator.seed(_widen(seed))
    elif isinstance(generator, np.random.RandomState):
        generator.seed(seed.generate_state(_SECRET_WORDS))
    elif isinstance(generator, np.random.Generator):
        generator.bit_generator.state = type(generator.bit_generator)(_widen(seed)).state
    elif generator.device.type == "cpu":
        _fill_twister(generator, seed)
    else:
        generator.manual_seed(seed % SEED_SPACE)


def _widen(seed: int) -> int:
    """Return 256 bits that follow from a secret seed, or a public seed in the range that all libraries accept."""
    if isinstance(seed, SecretSeed):
        return int.from_bytes(seed.generate_state(_SECRET_WORDS).astype("<u4").tobytes(), "little")
    return seed % SEED_SPACE


def _fill_twister(generator: Any, seed: SecretSeed) -> None:
    """Replace all words in the state of a CPU generator, and its ``initial_seed``, from which samplers take theirs."""
    state = generator.manual_seed(_SECRET_MARK * _WORD_SPACE + seed % _WORD_SPACE).get_state()
    words = seed.generate_state(_TWISTER_WORDS).astype(np.uint64).view(np.uint8)

    start = _find_twister_words()
    state.numpy()[start : start + len(words)] = words
    generator.set_state(state)


@cache
def _find_twister_words() -> int:
    """Return the byte at which the words begin in the state of a CPU generator."""
    # torch does not document where the words are. But after a known seed they are the standard ones, so search them.
    torch = sys.modules["torch"]
    standard_words = np.random.RandomState(0).get_state(legacy=False)["state"]["key"].astype(np.uint64).tobytes()
    start: int = torch.Generator().manual_seed(0).get_state().numpy().tobytes().find(standard_words)

    if start < 0:
        raise UsageError(
            f"FLoBC cannot give the random generator of torch {torch.version.__version__} a secret state, so others "
            "could compute a task's noise; install a torch version from 2.7 to 2.16."
        )
    return start


def _hash_state(library: str) -> int:
    """Return a number that identifies the state of a library's default generator. For torch, it is the last seed."""
    if library == "torch":
        return int(list_torch_generators()[0].initial_seed())
    if library == "torch.cuda":
        return hash(tuple(generator.initial_seed() for generator in list_torch_generators()[1:]))
    if library == "random":
        return hash(random.getstate()[1])
    return hash(tuple(np.random.get_state(legacy=False)["state"]["key"].tolist()))


@contextmanager
def mixing_seeds(seed: int) -> Iterator[set[str]]:
    """Context manager: if ``seed`` is secret, mix it into each seed that this thread gives to a default generator.

    Yields:
        The names of the libraries that have been seeded. The set grows while the block runs.
    """
    seeded_libraries: set[str] = set()

    def mix(library: str) -> None:
        """Seed a library again. The caller has just seeded it, so its state stands for the caller's seed."""
        seeded_libraries.add(library)
        _seed_library(library, separate_seed(seed, f"mixed/{_hash_state(library)}"))

    with observing_seeds(mix if isinstance(seed, SecretSeed) else None):
        yield seeded_libraries
    if seeded_libraries:
        _warn_once(", ".join(f"{library}.{SEED_FUNCTIONS[library][0]}" for library in sorted(seeded_libraries)))


@cache
def _warn_once(functions: str) -> None:
    logger.warning(
        "The task calls %s in training. FLoBC mixes such seeds with the trainer's secret, so that others cannot "
        "compute noise. If the task divides its data by this seed, it now trains on its validation rows too. For "
        "numbers that must never change, use their own generator, such as numpy.random.default_rng(0).",
        functions,
    )


@contextmanager
def secret_defaults(seed: int) -> Iterator[set[str]]:
    """Context manager: keep the default generators secret if ``seed`` is. Other threads may draw meanwhile.

    Yields:
        The names of the libraries that have been seeded. The set grows while the block runs.
    """
    if not isinstance(seed, SecretSeed):
        yield set()
        return

    with _RESTORING, mixing_seeds(seed) as seeded_libraries:
        with GENERATOR_LOCK:
            seed_defaults(seed.derive("shared"))
        yield seeded_libraries


def validate_still_secret(seed: int) -> None:
    """Check that the default generators still follow from ``seed``, if it is secret.

    A secret state of torch has a mark in its ``initial_seed``. The states of Python and NumPy have no room for one, so
    they are remembered with their seeds. If two different secret seeds lead to the same state, that state is public.

    Raises:
        DataError: The task has replaced a secret state.
    """
    if not isinstance(seed, SecretSeed):
        return

    for library in _LIBRARIES:
        state = _hash_state(library)
        if library == "torch":
            is_secret = state // _WORD_SPACE == _SECRET_MARK
        else:
            is_secret = _seeds_by_state.setdefault(state, int(seed)) == seed

        if not is_secret:
            raise DataError(
                f"The task replaces the secret state of the default generator of {library} in training, so others "
                f"could compute its noise; remove that call, or use {library}.{SEED_FUNCTIONS[library][0]} in the "
                "thread that trains."
            )

    while len(_seeds_by_state) > _REMEMBERED_STATES:
        _seeds_by_state.popitem(last=False)
