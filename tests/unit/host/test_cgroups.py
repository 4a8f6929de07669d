"""A container's CPU quota limits the number of threads."""

from pathlib import Path

import pytest

from flobc.host.cgroups import list_core_limits


@pytest.mark.parametrize(
    ("line", "files", "limits"),
    [
        ("0::/", {"cpu.max": "150000 100000\n"}, [2]),
        ("0::/pod/one", {"pod/one/cpu.max": "max 100000\n", "pod/cpu.max": "50000 100000\n"}, [1]),
        ("0::/", {"cpu.max": "max 100000\n"}, []),
        (
            "3:cpu,cpuacct:/",
            {"cpu,cpuacct/cpu.cfs_quota_us": "400000\n", "cpu,cpuacct/cpu.cfs_period_us": "100000\n"},
            [4],
        ),
        ("3:cpu:/", {"cpu/cpu.cfs_quota_us": "-1\n", "cpu/cpu.cfs_period_us": "100000\n"}, []),
        ("2:cpuset:/", {}, []),
    ],
)
def test_a_quota_is_found_in_both_versions(line: str, files: dict[str, str], limits: list[int], tmp_path: Path) -> None:
    for name, text in {
        "proc/self/cgroup": line,
        **{f"sys/fs/cgroup/{name}": text for name, text in files.items()},
    }.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert list(list_core_limits(tmp_path)) == limits
