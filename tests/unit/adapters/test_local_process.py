"""Processes that ``flobc up`` starts: when one counts as running."""

import sys
import time
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from flobc.adapters import detached_processes
from flobc.adapters.detached_processes import DetachedProcess
from flobc.errors import FlobcError
from tests.support.waiting import PATIENCE_S, wait_until

_FIRST_THREAD_ENDS = """
import ctypes, threading, time
threading.Thread(target=time.sleep, args=(600,)).start()
ctypes.CDLL(None).pthread_exit(None)
"""


@pytest.mark.skipif(not Path("/proc/self/stat").exists(), reason="only Linux shows its threads here")
def test_a_process_runs_until_its_last_thread_has_ended(tmp_path: Path) -> None:
    """A killed Kafka holds its port that long, so ``flobc up`` must not yet start another one."""
    process = DetachedProcess("threads", tmp_path / "pid", tmp_path / "log")
    pid = process.start([sys.executable, "-c", _FIRST_THREAD_ENDS])
    try:
        until_s = time.monotonic() + PATIENCE_S
        while Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z":
            assert time.monotonic() < until_s, "the first thread did not end"
            time.sleep(0.01)
        assert process.pid == pid
    finally:
        process.kill()
    assert process.pid is None


@pytest.mark.parametrize(("busy_share", "is_waited_for"), [(0.5, True), (0.01, False)])
def test_a_process_that_works_may_take_longer_to_get_ready(
    busy_share: float, is_waited_for: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a virtual clock, because a busy machine decides how much of the processor a real process gets."""
    process = DetachedProcess("A service", tmp_path / "pid", tmp_path / "log")
    process.start(["sleep", "3600"])
    slept: list[float] = []
    monkeypatch.setattr(DetachedProcess, "_measure_cpu_s", lambda _: busy_share * sum(slept))

    def sleep(duration_s: float) -> None:
        slept.append(duration_s)
        time.sleep(0.001)  # lets a signal arrive

    monkeypatch.setattr(detached_processes, "time", SimpleNamespace(monotonic=lambda: sum(slept), sleep=sleep))
    try:
        with nullcontext() if is_waited_for else pytest.raises(FlobcError, match="was not ready after 1 s"):
            process.wait_until(lambda: sum(slept) > 3.5, 1.0, while_busy=True)
    finally:
        monkeypatch.undo()
        process.stop(0)


def test_the_work_of_a_process_s_child_counts(tmp_path: Path) -> None:
    process = DetachedProcess("A service", tmp_path / "pid", tmp_path / "log")
    child = "import os, time\nwhile time.process_time() < 0.2: pass\nos.read(0, 1)"
    process.start(
        [
            sys.executable,
            "-c",
            f"import subprocess as s; p = s.Popen([{sys.executable!r}, '-c', {child!r}], stdin=s.PIPE); p.wait()",
        ]
    )
    try:
        wait_until(lambda: process._measure_cpu_s() >= 0.18)
    finally:
        process.kill()
