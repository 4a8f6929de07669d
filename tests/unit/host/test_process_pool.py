"""Workers: their errors reach the caller, and they neither run the parent's script nor outlive the parent."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from flobc.host.process_pool import ProcessPool, WorkerDied
from tests.support.waiting import PATIENCE_S, wait_until


def test_an_exception_is_raised_in_the_caller_and_the_pool_continues() -> None:
    with ProcessPool(1) as pool:
        with pytest.raises(ValueError, match="'seven'"):
            pool.call(int, "seven")
        with pytest.raises(RuntimeError, match="Local: not picklable"):
            pool.call(exec, "class Local(Exception): pass\nraise Local('not picklable')", {})
        assert pool.list_pids() == [pool.call(os.getpid)]


def test_jobs_raise_the_exception_of_the_initializer() -> None:
    with ProcessPool(1, int, ("seven",)) as pool, pytest.raises(ValueError, match="'seven'"):
        pool.call(os.getpid)


class EnvironmentReader:
    """Reads the environment when it is pickled, which happens while its worker is being started."""

    seen: dict[str, str] | None = None

    def __reduce__(self) -> tuple[type[str], tuple[()]]:
        self.seen = dict(os.environ)
        return str, ()


@pytest.mark.parametrize("setting", [None, "", "1"])
def test_starting_a_worker_leaves_the_environment_alone(monkeypatch: pytest.MonkeyPatch, setting: str | None) -> None:
    """A thread that copies ``os.environ`` gets a KeyError if a variable goes meanwhile."""
    monkeypatch.setenv("PYTHONSAFEPATH", setting or "")
    if setting is None:
        monkeypatch.delenv("PYTHONSAFEPATH")
    reader = EnvironmentReader()
    with ProcessPool(1, len, (reader,)) as pool:
        assert pool.call(eval, "__import__('sys').flags.safe_path")
    assert reader.seen == dict(os.environ)
    inherited = subprocess.check_output(["sh", "-c", "echo ${PYTHONSAFEPATH-None}"], text=True)
    assert inherited == f"{setting}\n"


def test_a_killed_worker_is_reported_in_one_sentence() -> None:
    with ProcessPool(1) as pool, pytest.raises(WorkerDied, match="exit code -9; the machine may have too little"):
        pool.call(signal.raise_signal, signal.SIGKILL)


def test_ctrl_c_does_not_end_a_worker_even_while_it_starts() -> None:
    with ProcessPool(1) as pool:
        future = pool.submit(os.getpid)
        (pid,) = pool.list_pids()
        os.kill(pid, signal.SIGINT)
        assert pool.get_result(future) == pid
        pool.call(signal.raise_signal, signal.SIGINT)


SCRIPT = """
import os, sys
from flobc.host.process_pool import ProcessPool
pool = ProcessPool(1, preload=sys.argv[1:])
pool.call(print, "no result")
print(pool.call(os.getpid), flush=True)
input()
"""


@pytest.mark.parametrize("preload", [[], ["json"]], ids=["spawn", "fork server"])
def test_the_worker_of_a_script_without_a_guard_ends_with_it(tmp_path: Path, preload: list[str]) -> None:
    script = tmp_path / "script.py"
    script.write_text(SCRIPT)
    with subprocess.Popen([sys.executable, script, *preload], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        assert parent.stdout is not None
        worker = psutil.Process(int(parent.stdout.readline()))
        parent.kill()
    wait_until(lambda: has_ended(worker))


FORKING = """
import functools, os, sys, threading
from flobc.host.process_pool import PoolFactory
sys.inherited = True
PROBE = "hasattr(__import__('sys'), 'inherited'), __import__('os').getcwd()"
pools = PoolFactory()
if sys.argv[1] == "after a thread":
    threading.Thread(target=threading.Event().wait, daemon=True).start()
pools.fork(2)
for _ in range(int(sys.argv[2])):
    with pools.build(2, functools.partial(os.chdir, "/")) as pool:
        print(*pool.call(eval, PROBE))
pools.close()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="Only Linux forks.")
@pytest.mark.parametrize(
    ("when", "pools"), [("first", ["True /", "False /"]), ("after a thread", ["False /"]), ("first", [])]
)
def test_only_the_first_pool_is_forked_and_only_without_threads(when: str, pools: list[str]) -> None:
    command = [sys.executable, "-c", FORKING, when, str(len(pools))]
    assert subprocess.check_output(command, text=True, timeout=PATIENCE_S).splitlines() == pools


def has_ended(process: psutil.Process) -> bool:
    try:
        return bool(process.status() == psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return True
