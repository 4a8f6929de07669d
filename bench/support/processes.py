"""Find, measure and stop all processes of one measurement.

Each process of a measurement has a mark: an environment variable that child processes inherit. So detached processes
are found too, and processes whose parent was killed. This works only on Linux, because everything is read from
``/proc``.
"""

import contextlib
import os
import signal
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

MARK = "FLOBC_BENCH_MARK"
STOP_TIMEOUT_S = 10.0
_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


@dataclass(frozen=True)
class Process:
    """One process. ``cpu_s`` includes its children that have ended and were waited for."""

    pid: int
    parent: int
    cpu_s: float
    rss_bytes: int
    command: str
    ended: bool


@dataclass(frozen=True)
class Usage:
    """The CPU seconds that some processes have used so far, and their memory now.

    Shared pages count in each process.
    """

    cpu_s: float
    rss_bytes: int


def list_marked(mark: str) -> list[Process]:
    """Return every process with this mark, and those of its ended children that it has not waited for yet.

    The mark of an ended child can no longer be read. Its CPU time is not yet part of its parent's, so it must be added.
    """
    entry = f"{MARK}={mark}".encode()

    marked = []
    ended = []
    for process in iterate_all():
        if process.ended:
            ended.append(process)
            continue
        with contextlib.suppress(OSError):  # it has just ended, or belongs to another user
            if entry in Path(f"/proc/{process.pid}/environ").read_bytes().split(b"\0"):
                marked.append(process)

    pids = {process.pid for process in marked}
    return marked + [process for process in ended if process.parent in pids]


def iterate_all() -> Iterator[Process]:
    """Yield all processes of this machine."""
    for folder in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # it has just ended
            yield read_process(folder)


def read_process(folder: Path) -> Process:
    """Read one process from its folder in ``/proc``.

    Raises:
        OSError: If the process is gone.
    """
    # the second field is the name in parentheses, which can contain spaces and parentheses
    fields = (folder / "stat").read_text(encoding="utf-8", errors="replace").rpartition(")")[2].split()
    return Process(
        pid=int(folder.name),
        parent=int(fields[1]),
        cpu_s=sum(map(int, fields[11:15])) / _TICKS_PER_S,
        rss_bytes=int(fields[21]) * _PAGE_BYTES,
        command=(folder / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace"),
        ended=fields[0] in "ZX",
    )


def read_peak_bytes(pid: int) -> int:
    """Return the most memory that a process has had resident since its start."""
    return 1024 * _read_field(f"/proc/{pid}/status", "VmHWM")


def read_written_bytes(pid: int) -> int:
    """Return how many bytes a process has written to files on disks, also if it deleted them before they got there."""
    return _read_field(f"/proc/{pid}/io", "write_bytes")


def _read_field(path: str, name: str) -> int:
    """Return the number in the line ``NAME: NUMBER`` of a file, or 0 if there is none, as for an ended process."""
    lines = Path(path).read_text(encoding="utf-8", errors="replace").splitlines()
    return sum(int(line.split()[1]) for line in lines if line.startswith(f"{name}:"))


def measure_usage(mark: str) -> Usage:
    return add_up(list_marked(mark))


def add_up(processes: list[Process]) -> Usage:
    return Usage(
        cpu_s=sum(process.cpu_s for process in processes),
        rss_bytes=sum(process.rss_bytes for process in processes),
    )


def select_family(processes: list[Process], root: int) -> list[Process]:
    """Return the process ``root`` and all its descendants in ``processes``."""
    family = [process for process in processes if process.pid == root]
    for member in family:  # the list grows during the loop
        family += [process for process in processes if process.parent == member.pid]
    return family


def kill_all(processes: list[Process]) -> None:
    for process in processes:
        try:
            os.kill(process.pid, signal.SIGKILL)
        except ProcessLookupError:
            continue


@contextlib.contextmanager
def marking(changes: Mapping[str, str]) -> Iterator[dict[str, str]]:
    """Context manager: yield an environment with these changes that marks processes, and stop them at the end."""
    mark = f"{os.getpid()}-{time.monotonic_ns()}"
    try:
        yield {**os.environ, MARK: mark, **changes}
    finally:
        stop_marked(mark)


def stop_marked(mark: str) -> None:
    """Kill all processes with this mark, including new ones.

    Raises:
        TimeoutError: If one survives.
    """
    deadline_s = time.monotonic() + STOP_TIMEOUT_S
    while running := [process for process in list_marked(mark) if not process.ended]:
        if time.monotonic() > deadline_s:
            raise TimeoutError(
                f"Processes {[process.pid for process in running]} could not be stopped; kill them yourself."
            )
        kill_all(running)
        time.sleep(0.02)
