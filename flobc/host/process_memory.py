"""How much memory is free, and settings of the memory allocator and of the garbage collector.

These settings affect the whole process. So only FLoBC's own programs and worker processes choose them, never a function
that other programs call.
"""

import atexit
import ctypes
import gc
import platform
import resource
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from flobc.host.cgroups import list_free_bytes

# Option numbers of glibc's mallopt, from malloc.h.
_TRIM_THRESHOLD = -1
_TOP_PAD = -2
_MMAP_THRESHOLD = -3
_MMAP_MAX = -4
_ARENA_MAX = -8
_LARGEST_MMAP_THRESHOLD = 32 * 1024 * 1024  # the most that glibc accepts
KEPT_BYTES = 1 << 30
_LARGEST_KEPT_MODEL = KEPT_BYTES // 8
_GROWTH_BYTES = 64 * 1024 * 1024
_COLLECT_AFTER = 200_000
_is_allocator_tuned = False


def measure_free_bytes(root: Path = Path("/")) -> int:
    """Return how much more memory this process can use, within the limits of its container or batch job.

    The machine's free memory does not show these limits. ``root`` is where ``proc`` and ``sys`` are.
    """
    import psutil  # noqa: PLC0415 - every command imports this module, and few need this function

    return min([int(psutil.virtual_memory().available), *list_free_bytes(root)])


def get_max_memory(target: int = resource.RUSAGE_SELF) -> int:
    """Return this process's peak memory in bytes, or with ``RUSAGE_CHILDREN`` that of its largest ended child."""
    maximum = resource.getrusage(target).ru_maxrss
    return maximum if sys.platform == "darwin" else maximum * 1024  # Linux reports KiB


def keep_freed_memory() -> bool:
    """Make glibc keep and reuse up to ``KEPT_BYTES`` of freed arrays.

    By default, every array above 128 KiB is mapped, zeroed page by page and unmapped again, which takes a third of the
    time of training a small network. Returns False, without any change, if the allocator is not glibc's.
    """
    global _is_allocator_tuned  # noqa: PLW0603 - a setting of the process
    if platform.libc_ver()[0] != "glibc":
        return False

    _is_allocator_tuned = True
    mallopt = ctypes.CDLL(None).mallopt
    options = {
        _MMAP_THRESHOLD: _LARGEST_MMAP_THRESHOLD,
        _TRIM_THRESHOLD: KEPT_BYTES,
        _TOP_PAD: _GROWTH_BYTES,
        _ARENA_MAX: 1,  # other arenas ignore these settings and return their memory to the kernel
    }
    return all(mallopt(option, value) for option, value in options.items())


FLOAT32_BYTES = 4
"""The size of one of a model's numbers in memory."""


def keep_freed_models(model_bytes: int) -> None:
    """Also reuse arrays of a model's size, if that is above glibc's limit of 32 MiB. Needs ``keep_freed_memory``.

    Clearing new memory for them takes a quarter of a trainer's time outside its training. The largest models are left
    out, because for them, the gaps between reused arrays could cost gigabytes.
    """
    if _is_allocator_tuned and _LARGEST_MMAP_THRESHOLD <= model_bytes <= _LARGEST_KEPT_MODEL:
        ctypes.CDLL(None).mallopt(_MMAP_MAX, 0)


def limit_kept_memory(kept_bytes: int) -> None:
    """Keep at most ``kept_bytes`` of freed arrays. This does nothing unless ``keep_freed_memory`` was called."""
    if _is_allocator_tuned:
        ctypes.CDLL(None).mallopt(_TRIM_THRESHOLD, kept_bytes)


RELEASE_S = 600.0
"""How often a service calls ``release_freed_memory``. Rarely, because the next computations need some of it again."""


def release_freed_memory() -> None:
    """Return unused memory to the system, if the allocator is glibc's.

    After ``keep_freed_memory``, glibc never does this by itself. In a service that runs for weeks, free memory would
    collect in gaps that are too small for the next array: 8 KB per block of a validator.
    """
    if platform.libc_ver()[0] == "glibc":
        ctypes.CDLL(None).malloc_trim(0)


@contextmanager
def reduced_garbage_collection() -> Iterator[None]:
    """Run Python's garbage collector rarely, and make it ignore all existing objects.

    Without this, the collector takes a fifth of the time of rounds with a thousand trainers, because each of its runs
    visits all live objects. It would find little: messages and states are immutable, so they hardly ever form cycles,
    and reference counting frees them. If the process has already frozen its long-lived objects, they stay frozen.
    """
    previous_thresholds = gc.get_threshold()
    must_freeze = gc.get_freeze_count() == 0
    if must_freeze:
        gc.collect()  # existing garbage must not be frozen
        gc.freeze()
    gc.set_threshold(_COLLECT_AFTER, 20, 100)

    try:
        yield
    finally:
        gc.set_threshold(*previous_thresholds)
        if must_freeze:
            gc.unfreeze()


def skip_last_collection() -> None:
    """Skip the garbage collection at exit, which takes 0.6 s with torch, unless triton is loaded.

    torch's optimisers import triton, which prints 35 lines about leaks unless its objects are collected. So every
    process that freezes objects, and then ends in the usual way, must call this.
    """

    def prepare_exit() -> None:
        if "triton" in sys.modules:
            gc.unfreeze()
        else:
            gc.freeze()  # the collector ignores frozen objects

    atexit.register(prepare_exit)


_LOADING_THRESHOLD = 100_000
"""New objects between two garbage collections. Python's default of 700 costs a fifth of the time to import torch."""


@contextmanager
def collecting_rarely() -> Iterator[None]:
    """Collect garbage rarely while a process loads libraries, whose objects all stay."""
    thresholds = gc.get_threshold()
    gc.set_threshold(_LOADING_THRESHOLD)
    try:
        yield
    finally:
        gc.set_threshold(*thresholds)
