"""The pytest option ``--costs``: the CPU time and wall time of each test file, with the processes that it starts.

Servers and services detach themselves from the test that started them, so the operating system does not add their CPU
time to the test's. Instead, each worker puts its process id into the environment, which they inherit, and the process
that collects the reports reads their clocks at intervals. A process that ends loses the time since its last reading.
"""

from __future__ import annotations

import os
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Generator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import psutil
import pytest

_WORKER = "PYTEST_COSTS_WORKER"
_INTERVAL_S = 0.4
"""Less than the life of a command that imports FLoBC, and rare enough to cost about 1 % of a core."""
_SHOWN_FILES = 25


@dataclass
class Cost:
    cpu_s: float = 0.0
    wall_s: float = 0.0


class WorkerClock:
    """Adds the worker's process id and its own CPU time to each report."""

    def pytest_collection_finish(self) -> None:
        os.environ[_WORKER] = str(os.getpid())
        self._read_s = time.process_time()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        now_s = time.process_time()
        report.worker_pid = os.getpid()
        report.worker_cpu_s = now_s - self._read_s
        self._read_s = now_s
        return report


class StartedProcesses:
    """Sums the CPU time of the processes that each worker has started, directly or not."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._untaken_s: Counter[int] = Counter()
        self._workers: dict[psutil.Process, int | None] = {}
        self._read_s: dict[psutil.Process, float] = {}

    def take_cpu_s(self, worker: int) -> float:
        """Return the CPU time since the last call for this worker."""
        with self._lock:
            seconds = self._untaken_s[worker]
            self._untaken_s[worker] = 0
        return seconds

    def watch(self, stop: threading.Event) -> None:
        while not stop.wait(_INTERVAL_S):
            for process in psutil.process_iter():
                with suppress(psutil.Error):  # it has ended, or belongs to another user
                    self._read(process)

    def _read(self, process: psutil.Process) -> None:
        if (worker := self._find_worker(process)) is None:
            return
        times = process.cpu_times()
        with self._lock:
            self._untaken_s[worker] += times.user + times.system - self._read_s.get(process, 0.0)
        self._read_s[process] = times.user + times.system

    def _find_worker(self, process: psutil.Process) -> int | None:
        if process not in self._workers:
            self._workers[process] = None
            if named := process.environ().get(_WORKER):
                self._workers[process] = int(named)
            elif parent := process.parent():  # a sandbox has an environment of its own
                self._workers[process] = parent.pid if parent.pid in self._untaken_s else self._find_worker(parent)
        return self._workers[process]


class CostTable:
    """Writes the cost of each test to a file as the tests end, and prints the dearest test files."""

    def __init__(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        self._file = path.open("w", buffering=1)
        self._file.write("cpu_s\twall_s\ttest\n")
        self._tests: dict[str, Cost] = defaultdict(Cost)
        self._test_files: dict[str, Cost] = defaultdict(Cost)
        self._processes = StartedProcesses()
        self._stop = threading.Event()
        threading.Thread(target=self._processes.watch, args=(self._stop,), daemon=True).start()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not hasattr(report, "worker_pid"):  # xdist reports the crash of a worker
            return
        cpu_s = report.worker_cpu_s + self._processes.take_cpu_s(report.worker_pid)
        for cost in (self._tests[report.nodeid], self._test_files[report.fspath]):
            cost.cpu_s += cpu_s
            cost.wall_s += report.duration
        if report.when == "teardown":
            cost = self._tests.pop(report.nodeid)
            self._file.write(f"{cost.cpu_s:.3f}\t{cost.wall_s:.3f}\t{report.nodeid}\n")

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        total_s = sum(cost.cpu_s for cost in self._test_files.values())
        terminalreporter.section(f"{total_s / 60:.1f} CPU-minutes; each test is in {self._file.name}")
        terminalreporter.line("  CPU s  wall s")
        for name, cost in sorted(self._test_files.items(), key=lambda item: -item[1].cpu_s)[:_SHOWN_FILES]:
            terminalreporter.line(f"{cost.cpu_s:7.0f} {cost.wall_s:7.0f}  {name}")

    def pytest_unconfigure(self) -> None:
        self._stop.set()
        self._file.close()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--costs", type=Path, metavar="FILE", help="write the CPU time and wall time of each test to FILE")


def pytest_configure(config: pytest.Config) -> None:
    if (path := config.getoption("--costs")) is None:
        return
    config.pluginmanager.register(WorkerClock())
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(CostTable(path))
