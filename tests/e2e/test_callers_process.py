"""The library leaves the allocator and the garbage collector of its caller alone."""

import platform
import subprocess
import sys

import pytest

PROGRAM = """
import gc
import sys

mallopt_lookups = []
sys.addaudithook(lambda event, details: event == "ctypes.dlsym" and "mallopt" in details and mallopt_lookups.append(1))

def read_collector():
    return gc.isenabled(), gc.get_threshold(), gc.get_freeze_count()

before = read_collector()

import flobc
from examples.numpy_task import task
from flobc.chain.readers import open_chain
from flobc.chain.verification import verify_chain
from flobc.host.process_memory import keep_freed_memory
from pathlib import Path

during = set()
train = type(task).train
type(task).train = lambda *arguments: during.add(read_collector()) or train(*arguments)

flobc.run(task=task, trainers=2, validators=1, rounds=1, directory=sys.argv[1])
flobc.run(scenario={}, task="examples.numpy_task:task", trainers=2, validators=1, rounds=1)
verify_chain(open_chain(Path(sys.argv[1])), full=True, progress=lambda *_: during.add(read_collector()))
assert during == {before} == {read_collector()}, during
assert not mallopt_lookups

keep_freed_memory()
assert mallopt_lookups, "this program would not notice a change of the allocator"
"""


@pytest.mark.slow
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc's allocator is ever changed")
def test_run_simulate_and_verify_change_no_setting_of_the_process(tmp_path) -> None:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, tmp_path / "run"], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
