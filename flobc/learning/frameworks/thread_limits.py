"""Prepares workers: sets how many threads the libraries use.

The last bits of a sum depend on how many threads compute it. So validators and ``flobc run`` compute with one thread in
each worker. No node repeats the training of a trainer service, so that one uses all the cores that it is granted.
"""

import os
import secrets
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from flobc.errors import UsageError
from flobc.learning.privacy.default_generators import seed_defaults
from flobc.learning.privacy.secret_seed import SecretSeed
from flobc.numerics.thread_pool import available_cores, run_inline

THREADS_VARIABLE = "OMP_NUM_THREADS"
"""The number of threads of torch, of numpy's linear algebra, and of most other libraries."""


def count_training_threads(trainers: int) -> int:
    """Return the threads of one training, if this many trainers share the cores that this process may use.

    That is an equal share of the cores, unless the operator has set ``OMP_NUM_THREADS``.

    Raises:
        UsageError: The variable is not a positive number.
    """
    text = os.environ.get(THREADS_VARIABLE, "")
    if not text:
        return max(1, available_cores() // max(1, trainers))

    outermost = text.partition(",")[0].strip()  # OpenMP allows a number for each level of nesting
    if not outermost.isdecimal() or int(outermost) == 0:
        raise UsageError(
            f"{THREADS_VARIABLE} must be a number of threads, such as 4, not {text!r}; correct or unset it."
        )
    return int(outermost)


def prepare_training_thread(threads: int) -> None:
    """Let the calling thread train with this many threads."""
    if "torch" in sys.modules:
        sys.modules["torch"].set_num_threads(threads)
    if threads == 1:
        run_inline()


def limit_threads() -> None:
    """Limit torch to one thread, if the task has loaded it.

    A task that uses torch imports it in its own module, so it is loaded before any worker starts.
    """
    if "torch" in sys.modules:
        sys.modules["torch"].set_num_threads(1)


@contextmanager
def limited_threads() -> Iterator[None]:
    """Context manager: limit torch to one thread, if the task has loaded it, and restore the number afterwards."""
    if "torch" not in sys.modules:
        yield
        return

    threads = sys.modules["torch"].get_num_threads()
    limit_threads()
    try:
        yield
    finally:
        sys.modules["torch"].set_num_threads(threads)


def prepare_worker() -> None:
    """Make each worker compute on its own thread only, so that results do not depend on the number of cores."""
    limit_threads()
    run_inline()


def renew_default_generators() -> None:
    """Seed the default generators from the operating system.

    A task's module may have seeded them. Two workers would then add the same noise to different updates, and the
    difference of these updates would have no noise.
    """
    seed_defaults(SecretSeed(0, secrets.token_bytes(32)))
