"""The limits that Linux's control groups set for this process, as in a container or a batch job."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

_MEMORY_FILES = {
    "": ("memory.max", ("anon", "shmem")),
    "memory": ("memory.limit_in_bytes", ("total_rss", "total_shmem")),
}
"""The file with a control group's limit, and the lines of ``memory.stat`` with its use: in version 2, and in version 1.

Cached files do not count as use, because the system evicts them before it ends a process.
"""


def list_free_bytes(root: Path = Path("/")) -> Iterator[int]:
    """Yield the free memory of each group that limits this process. ``root`` is where ``proc`` and ``sys`` are."""
    for controller, folder in _list_groups("memory", root):
        limit, used = _MEMORY_FILES[controller]
        with suppress(OSError, ValueError):  # the group is not visible, or its limit is "max"
            statistics = dict(line.split() for line in (folder / "memory.stat").read_text().splitlines())
            yield max(0, int((folder / limit).read_text()) - sum(int(statistics.get(each, 0)) for each in used))


def list_core_limits(root: Path = Path("/")) -> Iterator[int]:
    """Yield the CPU quota of each group that limits this process, in cores and rounded up."""
    for controller, folder in _list_groups("cpu", root):
        names = ("cpu.cfs_quota_us", "cpu.cfs_period_us") if controller else ("cpu.max",)
        with suppress(OSError, ValueError):  # as above
            allowed_us, interval_us = (int(word) for name in names for word in (folder / name).read_text().split())
            if allowed_us > 0:  # version 1 has -1 for no limit
                yield math.ceil(allowed_us / interval_us)


def _list_groups(wanted: str, root: Path) -> Iterator[tuple[str, Path]]:
    """Yield the folder of each group that contains this process: with ``wanted`` in version 1, with "" in version 2."""
    try:
        groups = [line.split(":", 2) for line in (root / "proc/self/cgroup").read_text().splitlines()]
    except OSError:
        return
    for _, controllers, name in groups:
        if not controllers or wanted in controllers.split(","):
            own = Path(name.lstrip("/"))
            for group in (own, *own.parents):  # a container may see its own group as the root
                yield wanted if controllers else "", root / "sys/fs/cgroup" / controllers / group
