"""Freed arrays stay with the process."""

from __future__ import annotations

import gc
import platform
import resource
from collections.abc import Iterator

import numpy as np
import psutil
import pytest

from flobc.memory import keep_freed_memory, release_freed_memory, sparing_collector


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="mallopt is glibc's")
def test_freed_arrays_are_not_faulted_in_again() -> None:
    assert keep_freed_memory()
    size = 8 * 1024 * 1024
    for _ in range(3):
        np.ones(size // 8)
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    for _ in range(50):
        np.ones(size // 8)
    faults = resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before
    assert faults < 50  # one fresh array of this size alone takes several, up to 2,048


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="malloc_trim is glibc's")
def test_memory_between_arrays_that_are_in_use_goes_back_to_the_system() -> None:
    keep_freed_memory()
    size = 1024 * 1024
    arrays = [np.ones(size // 8) for _ in range(100)]
    kept = arrays[::10]
    del arrays
    before = psutil.Process().memory_info().rss
    release_freed_memory()
    assert before - psutil.Process().memory_info().rss > 80 * size
    assert all(array.all() for array in kept)


@pytest.fixture
def thawed() -> Iterator[None]:
    """Nothing is frozen, as in a process that has just started; tests/conftest.py freezes what pytest collected."""
    gc.unfreeze()
    yield
    gc.freeze()


def test_cycles_are_looked_for_seldom_and_only_for_a_while(thawed: None) -> None:
    thresholds = gc.get_threshold()
    with sparing_collector():
        assert gc.get_threshold()[0] > 100 * thresholds[0]
        assert gc.get_freeze_count() > 0
    assert gc.get_threshold() == thresholds
    assert gc.get_freeze_count() == 0


def test_what_a_process_froze_before_stays_frozen(thawed: None) -> None:
    gc.freeze()
    with sparing_collector():
        pass
    assert gc.get_freeze_count() > 0
