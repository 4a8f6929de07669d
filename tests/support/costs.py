"""The pytest options ``--costs`` and ``--budget``: what each test costs, and what all of them may cost.

Servers and services detach themselves from the test that started them, so the operating system does not add their CPU
time to the test's. Instead, each worker puts its process id into the environment, which they inherit, and the process
that collects the reports looks at them at intervals. A process that ends loses the time since the last sample.

Between two samples, that process also times a fixed piece of work. The budget states CPU time as a multiple of this
*calibration*, which is slow whenever the machine is.
"""

import marshal
import os
import statistics
import threading
import time
import tomllib
from collections import Counter, defaultdict
from collections.abc import Generator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import psutil
import pytest

STARTS = ("systems", "kafka", "torch")
"""Counted are systems or federations on real servers, Kafka brokers, and further interpreters that import torch."""
_COLUMNS = ("cpu_s", "wall_s", *STARTS)
_WORKER = "PYTEST_COSTS_WORKER"
_INTERVAL_S = 0.5
"""Much less than the start of Kafka or the import of torch, and rare enough to cost about 2 % of a core."""
_GROWTH_BYTES = 20 * 2**20
"""Listing a process's libraries is costly, so it is repeated only after this much growth. torch needs far more."""
_FORKED_WITHOUT_EXEC = 0x40  # PF_FORKNOEXEC among the flags in /proc/PID/stat
_CALIBRATION_SOURCE = "".join(f"class C{n}:\n  table = {{str(k): [k] * 3 for k in range({n})}}\n" for n in range(50))
"""Like the tests, it mostly loads code and allocates small objects."""
_SHOWN_FILES = 25

_unreported: Counter[str] = Counter()


def count_system() -> None:
    """Charge the running test for a system or a federation."""
    _unreported["systems"] += 1


def time_calibration() -> float:
    """Return the CPU seconds of a fixed piece of work, a few milliseconds."""
    start_s = time.thread_time()
    exec(marshal.loads(marshal.dumps(compile(_CALIBRATION_SOURCE, "calibration", "exec"))), {})
    return time.thread_time() - start_s


class WorkerClock:
    """Adds to each report what the worker itself has spent since the last one."""

    def pytest_collection_finish(self) -> None:
        os.environ[_WORKER] = str(os.getpid())
        self._read_s = _unreported["collection_s"] = time.process_time()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        _unreported["wall_s"] += call.duration
        if call.when == "teardown":
            now_s = time.process_time()
            report.worker_pid = os.getpid()
            report.worker_cost = dict(_unreported, cpu_s=now_s - self._read_s)
            self._read_s = now_s
            _unreported.clear()
        return report


@dataclass
class _Watched:
    """A process that a worker has started, and what it has been charged for."""

    worker: int
    has_torch: bool
    is_kafka: bool = False
    cpu_s: float = 0.0
    examined_bytes: int = 0


class StartedProcesses:
    """Sums the costs of the processes that each worker has started, directly or not."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._untaken: dict[int, Counter[str]] = defaultdict(Counter)
        self._watched: dict[psutil.Process, _Watched | None] = {}

    def take_cost(self, worker: int) -> Counter[str]:
        """Return the cost since the last call for this worker."""
        with self._lock:
            cost = self._untaken[worker]
            self._untaken[worker] = Counter()
        return cost

    def sample(self) -> None:
        for process in psutil.process_iter():
            with suppress(psutil.Error):  # it has ended, or belongs to another user
                if watched := self._find(process):
                    with self._lock:
                        _charge(process, watched, self._untaken[watched.worker])

    def _find(self, process: psutil.Process) -> _Watched | None:
        if process not in self._watched:
            self._watched[process] = None
            if worker := self._find_worker(process):
                self._watched[process] = _Watched(worker, has_torch=_is_fork(process) and _has_torch(process))
        return self._watched[process]

    def _find_worker(self, process: psutil.Process) -> int | None:
        if named := process.environ().get(_WORKER):
            return int(named)
        if (parent := process.parent()) is None:
            return None
        if parent.pid in self._untaken:
            return parent.pid
        watched = self._find(parent)  # a sandbox has an environment of its own
        return None if watched is None else watched.worker


def _charge(process: psutil.Process, watched: _Watched, cost: Counter[str]) -> None:
    times = process.cpu_times()
    cost["cpu_s"] += times.user + times.system - watched.cpu_s
    watched.cpu_s = times.user + times.system
    if watched.has_torch or watched.is_kafka:
        return
    resident_bytes = process.memory_info().rss
    if resident_bytes > watched.examined_bytes + _GROWTH_BYTES:
        watched.examined_bytes = resident_bytes
        watched.is_kafka = "kafka.Kafka" in process.cmdline()
        watched.has_torch = _has_torch(process)
        cost.update(kafka=int(watched.is_kafka), torch=int(watched.has_torch))


def _has_torch(process: psutil.Process) -> bool:
    with suppress(OSError):
        return b"libtorch_cpu" in Path(f"/proc/{process.pid}/maps").read_bytes()
    return False


def _is_fork(process: psutil.Process) -> bool:
    with suppress(OSError):
        flags = Path(f"/proc/{process.pid}/stat").read_bytes().rpartition(b")")[2].split()[6]
        return bool(int(flags) & _FORKED_WITHOUT_EXEC)
    return False


class CostTable:
    """Writes each test's cost to a file, prints the most costly test files, and fails a run that exceeds ``budget``."""

    def __init__(self, path: Path, budget: dict[str, int]) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        self._file = path.open("w", buffering=1)
        print(*_COLUMNS, "test", sep="\t", file=self._file)
        self._budget = budget
        self._test_files: dict[str, Counter[str]] = defaultdict(Counter)
        self._collections_s: list[float] = []
        self._calibrations_s = [time_calibration()]
        self._processes = StartedProcesses()
        self._stop = threading.Event()
        threading.Thread(target=self._watch, daemon=True).start()

    def _watch(self) -> None:
        while not self._stop.wait(_INTERVAL_S):
            self._processes.sample()
            self._calibrations_s.append(time_calibration())

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not hasattr(report, "worker_pid"):
            return
        cost = self._processes.take_cost(report.worker_pid)
        cost.update(report.worker_cost)
        self._test_files[report.fspath].update(cost)
        if "collection_s" in cost:
            self._collections_s.append(cost["collection_s"])
        print(*(round(cost[name], 3) for name in _COLUMNS), report.nodeid, sep="\t", file=self._file)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        self._stop.set()
        self._spent = sum(self._test_files.values(), Counter())
        self._spent["cpu_s"] += sum(self._collections_s)
        self._spent["calibrations"] = round(self._spent["cpu_s"] / statistics.median(self._calibrations_s))
        self._exceeded = [name for name, limit in self._budget.items() if self._spent[name] > limit]
        if self._exceeded and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        say = terminalreporter.line
        terminalreporter.section(f"{self._spent['cpu_s'] / 60:.1f} CPU-minutes; each test is in {self._file.name}")
        say("".join(f"{name:>8}" for name in _COLUMNS))
        for file, cost in sorted(self._test_files.items(), key=lambda item: -item[1]["cpu_s"])[:_SHOWN_FILES]:
            say("".join(f"{cost[name]:8.0f}" for name in _COLUMNS) + f"  {file}")
        say("CPU seconds of each worker for collecting: " + ", ".join(f"{each:.0f}" for each in self._collections_s))
        for name in (*STARTS, "calibrations"):
            limit = f" of at most {self._budget[name]:,}" if name in self._budget else ""
            say(f"{name}: {self._spent[name]:,}{limit}")
        if self._exceeded:
            terminalreporter.section(f"FAILED: over the budget for {' and '.join(self._exceeded)}", red=True)
            say("Make another test cheaper; CONTRIBUTING.md says how.")

    def pytest_unconfigure(self) -> None:
        self._file.close()


def read_budget(option: str) -> dict[str, int]:
    """Return the limits in the table that ``FILE:TABLE`` names. Raises pytest.UsageError."""
    file, _, table = option.rpartition(":")
    limits = (*STARTS, "calibrations")
    try:
        budget = tomllib.loads(Path(file).read_text())[table]
        return {name: budget[name] for name in limits}
    except (OSError, tomllib.TOMLDecodeError, KeyError) as error:
        raise pytest.UsageError(f"{option} must name a table with {', '.join(limits)} ({error!r}).") from error


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--costs", type=Path, metavar="FILE", help="write the cost of each test to FILE")
    parser.addoption("--budget", metavar="FILE:TABLE", help="with --costs: fail if the run costs more than this")


def pytest_configure(config: pytest.Config) -> None:
    path = config.getoption("--costs")
    budget = config.getoption("--budget")
    if path is None:
        if budget:
            raise pytest.UsageError("--budget needs --costs.")
        return
    config.pluginmanager.register(WorkerClock())
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(CostTable(path, read_budget(budget) if budget else {}))
