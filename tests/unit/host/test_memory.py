"""Freed arrays stay with the process."""

import gc
import platform
import resource
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import numpy as np
import psutil
import pytest

from flobc.host.process_memory import (
    keep_freed_memory,
    measure_free_bytes,
    reduced_garbage_collection,
    release_freed_memory,
)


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


@pytest.mark.slow
def test_garbage_is_collected_rarely_only_inside_the_block(thawed: None, request: pytest.FixtureRequest) -> None:
    request.addfinalizer(partial(gc.set_threshold, *gc.get_threshold()))
    gc.set_threshold(700)  # the default of Python, which conftest.py has raised
    thresholds = gc.get_threshold()
    with reduced_garbage_collection():
        assert gc.get_threshold()[0] > 100 * thresholds[0]
        assert gc.get_freeze_count() > 0
    assert gc.get_threshold() == thresholds
    assert gc.get_freeze_count() == 0


def test_what_a_process_froze_before_stays_frozen(thawed: None) -> None:
    gc.freeze()
    with reduced_garbage_collection():
        pass
    assert gc.get_freeze_count() > 0


VERSION_1 = {
    "memory.limit_in_bytes": "9000\n",
    "memory.stat": "cache 5000\nrss 10\ntotal_cache 5000\ntotal_rss 2000\n",
}
VERSION_2 = {"memory.max": "9000\n", "memory.stat": "anon 1500\nfile 5000\nshmem 500\n"}
UNLIMITED = {"memory.max": "max\n", "memory.stat": "anon 10\nfile 0\n"}


def write_cgroups(root: Path, membership: str, groups: dict[str, dict[str, str]]) -> Path:
    files = {f"sys/fs/cgroup/{group}/{name}": text for group in groups for name, text in groups[group].items()}
    for name, text in {"proc/self/cgroup": membership, **files}.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return root


@pytest.mark.parametrize(
    ("membership", "groups"),
    [
        pytest.param("0::/\n", {"": VERSION_2}, id="container"),
        pytest.param("0::/job/step\n", {"job": VERSION_2, "job/step": UNLIMITED}, id="limit of a parent"),
        pytest.param("0::/a/b\n", {"a": VERSION_2 | {"memory.max": "9999"}, "a/b": VERSION_2}, id="two limits"),
        pytest.param("5:cpu:/\n4:memory:/job:1\n0::/\n", {"memory/job:1": VERSION_1}, id="version 1"),
        pytest.param("4:memory:/docker/abc\n", {"memory": VERSION_1}, id="container with version 1"),
    ],
)
def test_free_memory_ends_at_the_limit_of_a_control_group(
    tmp_path: Path, membership: str, groups: dict[str, dict[str, str]]
) -> None:
    """Cached files do not count, because a run fills the cache with its updates."""
    assert measure_free_bytes(write_cgroups(tmp_path, membership, groups)) == 7000


def test_without_a_limit_the_free_memory_is_that_of_the_machine(tmp_path: Path) -> None:
    for root in (tmp_path / "no-linux", write_cgroups(tmp_path, "0::/a\n", {"a": UNLIMITED})):
        assert 10**6 < measure_free_bytes(root) <= psutil.virtual_memory().total


@pytest.mark.slow
def test_a_process_with_frozen_objects_and_triton_ends_in_silence() -> None:
    program = """
import contextlib, gc
from flobc.host.process_memory import skip_last_collection
skip_last_collection()
with contextlib.suppress(ImportError):  # only torch's wheels for Linux with CUDA bring it
    import triton
gc.freeze()
"""
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stderr == ""
