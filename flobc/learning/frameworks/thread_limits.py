"""Prepares workers: limits the threads that libraries use, so that results do not depend on the number of cores."""

from __future__ import annotations

import secrets
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from flobc.learning.privacy.default_generators import seed_defaults
from flobc.learning.privacy.secret_seed import SecretSeed
from flobc.numerics.thread_pool import run_inline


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
