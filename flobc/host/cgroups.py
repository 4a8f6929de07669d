"""The limits that Linux's control groups set for this process, as in a container or a batch job."""

import math
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

_CPU_FILES = {1: ("cpu.cfs_quota_us", "cpu.cfs_period_us"), 2: ("cpu.max",)}
"""The files with a control group's quota and period, by the version of control groups."""
_MEMORY_FILES = {
    1: ("memory.limit_in_bytes", ("total_rss", "total_shmem")),
    2: ("memory.max", ("anon", "shmem")),
}
"""The file with a control group's limit, and the lines of ``memory.stat`` with its use, by version.

Cached files do not count as use, because the system evicts them before it ends a process.
"""


def list_free_bytes(root: Path = Path("/")) -> Iterator[int]:
    """Yield the free memory of each group that limits this process. ``root`` is where ``proc`` and ``sys`` are."""
    for version, folder in _list_groups("memory", root):
        limit_file, used_keys = _MEMORY_FILES[version]
        with suppress(OSError, ValueError):  # the group is not visible, or its limit is "max"
            limit_bytes = int((folder / limit_file).read_text())
            statistics = dict(line.split() for line in (folder / "memory.stat").read_text().splitlines())
            used_bytes = sum(int(statistics.get(key, 0)) for key in used_keys)
            yield max(0, limit_bytes - used_bytes)


def list_core_limits(root: Path = Path("/")) -> Iterator[int]:
    """Yield the CPU quota of each group that limits this process, in cores and rounded up."""
    for version, folder in _list_groups("cpu", root):
        with suppress(OSError, ValueError):  # the group is not visible, or its limit is "max"
            text = " ".join((folder / name).read_text() for name in _CPU_FILES[version])
            allowed_us, interval_us = map(int, text.split())
            if allowed_us > 0:  # version 1 has -1 for no limit
                yield math.ceil(allowed_us / interval_us)


def _list_groups(controller: str, root: Path) -> Iterator[tuple[int, Path]]:
    """Yield the version and the folder of each group that contains this process and may have this controller."""
    try:
        lines = (root / "proc/self/cgroup").read_text().splitlines()
    except OSError:
        return

    for line in lines:
        _, controllers, name = line.split(":", 2)
        version = 1 if controllers else 2  # version 2 has one hierarchy for all controllers
        if version == 1 and controller not in controllers.split(","):
            continue

        own_group = Path(name.lstrip("/"))
        for group in (own_group, *own_group.parents):  # a container may see its own group as the root
            yield version, root / "sys/fs/cgroup" / controllers / group
