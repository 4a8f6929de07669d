"""Files that identify a process. The system reuses ids, so such a file also holds the process's start time."""

import os
import subprocess
from pathlib import Path


def write_pid(pid_file: Path, pid: int) -> None:
    """Record a running process in a file."""
    pid_file.write_text(f"{pid} {_read_start_time(pid)}")


def read_pid(pid_file: Path) -> int | None:
    """Return the id of the process that a file records, or None if that does not run."""
    try:
        pid_text, start_time = pid_file.read_text().split()
    except OSError, ValueError:
        return None
    return int(pid_text) if pid_text.isdigit() and _read_start_time(int(pid_text)) == start_time else None


def _read_start_time(pid: int) -> str:
    """Return a process's start time as the kernel reports it; empty if it does not exist or has ended."""
    # psutil's create_time changes whenever the system's clock is set, so it cannot identify a process later.
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return _read_start_time_portably(pid)

    # These are the fields after the program's name, which is in parentheses. The state Z means a zombie.
    state = fields[0]
    num_threads = int(fields[17])
    start_ticks = fields[19]
    # The first thread may end before the others. Until all have ended, the process holds its ports.
    has_ended = state == "Z" and num_threads <= 1
    return "" if has_ended else start_ticks


def _read_start_time_portably(pid: int) -> str:
    """Return a process's start time from ``ps``, for systems without /proc; empty if the process does not exist."""
    if Path("/proc/self/stat").exists():  # the system has /proc, so a missing entry means that the process is gone
        return ""

    # The text identifies a process, so it must not change with the time zone or the locale.
    environment = {**os.environ, "TZ": "UTC0", "LC_ALL": "C"}
    command = ["ps", "-o", "lstart=", "-p", str(pid)]
    completed = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    return completed.stdout.strip().replace(" ", "_")
