"""The file that a service with metrics keeps in its directory until it is asked to stop.

A service that finds the file at its start has failed before, whereas scaling and upgrades leave none.
"""

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import write_atomically

_NAME = "running"


@dataclass(frozen=True)
class RunFile:
    """The address of a service's metrics, and how often in a row the service has ended without being asked to."""

    metrics: str
    restarts: int


def find_run_file(directory: Path) -> RunFile | None:
    """Return the contents of the file, or None if it is missing or damaged."""
    try:
        metrics, restarts = (directory / _NAME).read_text().split()
        return RunFile(metrics, int(restarts))
    except OSError, ValueError:
        return None


def record_start(directory: Path, metrics: str) -> int:
    """Write the file, and return the number of restarts."""
    before = find_run_file(directory)
    restarts = 0 if before is None else before.restarts + 1
    with suppress(OSError):  # a service must start on a full disk too, and reports that itself
        directory.mkdir(parents=True, exist_ok=True)
        write_atomically(directory / _NAME, [f"{metrics} {restarts}\n".encode()], fsync=False)
    return restarts


def record_stop(directory: Path) -> None:
    """Remove the file, if there is one."""
    with suppress(OSError):
        (directory / _NAME).unlink()
