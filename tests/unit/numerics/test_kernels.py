"""Kernels are compiled once, and a damaged cache never changes a result."""

import os
import shutil
import struct
import subprocess
import sys
from pathlib import Path

import pytest

from flobc.host.processor_levels import list_processor_levels

pytestmark = pytest.mark.slow

CONSTANT = 1234.5678
PROGRAM = f"""
import numba
from flobc.numerics.numba_support import kernel

@kernel
def shift(value):
    return value + {CONSTANT}

print(shift(0.0), "loaded" if shift.load().stats.cache_hits else "compiled", numba.config.CACHE_DIR)
"""
COMPILED = [str(CONSTANT), "compiled"]
LOADED = [str(CONSTANT), "loaded"]


def run_kernel(folder: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    """Call a kernel in a new process, whose cache is ``folder / "cache"``."""
    program = folder / "program.py"
    if not program.exists():
        program.write_text(PROGRAM)
    folders = {"XDG_CACHE_HOME": str(folder / "cache"), "XDG_DATA_DIRS": f"{folder / 'missing'}:{folder / 'share'}"}
    environment = {**os.environ, **folders, "NUMBA_CACHE_DIR": "", **variables}
    return subprocess.run([sys.executable, program], env=environment, check=True, capture_output=True, text=True)


def test_a_changed_constant_in_the_cache_is_not_used(tmp_path: Path) -> None:
    assert run_kernel(tmp_path).stdout.split() == COMPILED
    (code,) = tmp_path.rglob("*.nbc")
    constant = struct.pack("d", CONSTANT)
    assert constant in code.read_bytes()
    code.write_bytes(code.read_bytes().replace(constant, struct.pack("d", 7.0)))
    assert run_kernel(tmp_path).stdout.split() == COMPILED
    assert run_kernel(tmp_path).stdout.split() == LOADED


def test_a_kernel_that_two_processes_have_written_costs_no_other_kernel(tmp_path: Path) -> None:
    other = "@kernel\ndef other():\n    return 1\nother()\nprint(len(other.load().stats.cache_hits))"
    (tmp_path / "program.py").write_text(PROGRAM + other)
    assert run_kernel(tmp_path).stdout.split() == [*COMPILED, "0"]
    (code,) = tmp_path.rglob("*other*.nbc")
    code.write_bytes(code.read_bytes() + b"the slower process")
    assert run_kernel(tmp_path).stdout.split() == [*LOADED, "0"]


@pytest.mark.parametrize("pattern", ["*.nbi", "checksums.json"])
def test_a_truncated_file_is_replaced(tmp_path: Path, pattern: str) -> None:
    run_kernel(tmp_path)
    (path,) = tmp_path.rglob(pattern)
    path.write_bytes(path.read_bytes()[:30])
    assert run_kernel(tmp_path).stdout.split() == COMPILED


def test_a_new_cache_starts_with_the_kernels_of_an_image_unless_they_are_damaged(tmp_path: Path) -> None:
    run_kernel(tmp_path)
    shared = (tmp_path / "cache").rename(tmp_path / "share")
    os.utime(tmp_path / "program.py", (0, 0))  # an image's layers need not keep the times of files
    assert run_kernel(tmp_path).stdout.split() == LOADED
    shutil.rmtree(tmp_path / "cache")
    (code,) = shared.rglob("*.nbc")
    code.write_bytes(code.read_bytes().replace(struct.pack("d", CONSTANT), struct.pack("d", 7.0)))
    assert run_kernel(tmp_path).stdout.split() == COMPILED


def test_a_process_uses_the_fastest_kernels_of_an_image_that_run_on_its_processor(tmp_path: Path) -> None:
    for level in list_processor_levels():
        run_kernel(tmp_path, NUMBA_CPU_NAME=level, NUMBA_CPU_FEATURES="")
    (tmp_path / "cache").rename(tmp_path / "share")

    assert run_kernel(tmp_path).stdout.split() == LOADED
    (used,) = (tmp_path / "cache" / "flobc" / "kernels").iterdir()
    assert used.name.endswith(list_processor_levels()[0])


def test_without_a_writable_cache_there_is_a_warning_and_no_file(tmp_path: Path) -> None:
    (tmp_path / "cache").touch()
    done = run_kernel(tmp_path)
    assert done.stdout.split() == COMPILED
    assert "set XDG_CACHE_HOME to a writable folder" in done.stderr
    assert not list(tmp_path.rglob("*.nbc"))
