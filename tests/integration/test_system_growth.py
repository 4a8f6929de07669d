"""Ten thousand blocks in one go: disks and memory stay as they are once each store holds what it is meant to hold.

What the ledgers delete on the way is archived before, and at the end archive and live chain verify as one.
"""

import csv
import os
import time
from collections.abc import Callable
from pathlib import Path

import psutil
import pytest

from flobc.cli.main import main
from tests.support.system import WholeSystem, whole_system

BLOCKS = int(os.environ.get("FLOBC_SOAK_BLOCKS", "10000"))
KEPT = BLOCKS // 10
OPTIONS = (
    "--task=tests.support.paced_task:quick",
    "--trainers=4",
    "--validators=4",
    "--round-timeout=1s",
    "--forget-updates",
    f"--keep-blocks={KEPT}",
)
SAMPLES = 40
FILLED = 0.25
"""By this part of the way every store has reached its bound: the kept blocks, an eighth more, and Kafka's segments."""
SLACK = {"disk": 1.5, "memory": 1.25}
"""How much more the last quarter may need than the second one, because files are deleted in steps."""
PLACES = {
    "updates in Kafka": "kafka/data/flobc.*.updates-*/*[!d]",  # .deleted ones go a minute later
    "log in Kafka": "kafka/data/flobc.*.log-0/*.log",
    "payloads of validators": "nodes/*/payloads/*",
    "models of validators": "nodes/*/models/*",
    "spools of trainers": "nodes/*/spool/*",
}
SMALLEST_BYTES = {"disk": 20_000_000, "memory": 50_000_000}
"""Below this, a course is not compared: a segment more or less would decide."""


@pytest.mark.soak
def test_disks_and_memory_are_flat_after_their_bounds(tmp_path: Path) -> None:
    rows: list[dict[str, float]] = []
    place = str(tmp_path / "archive")
    with whole_system(tmp_path / "chain", OPTIONS, ledgers=1, explorer=True) as system, system.moving():
        start_s = time.monotonic()
        for number in range(1, SAMPLES + 1):
            system.wait_for_height(number * BLOCKS // SAMPLES, timeout_s=3600)
            rows.append(
                {"height": system.read_height(), "seconds": round(time.monotonic() - start_s)} | measure_stores(system)
            )
            write_table(rows)
            assert main(["chain", "archive", str(system.root), "--out", place, "--quiet"]) == 0

        assert main(["doctor", "--dir", str(system.root)]) == 0
        with system.paused(*system.list_names("trainer")):
            system.wait_for_agreement()
            assert main(["verify", place, str(system.root)]) == 0

    second = rows[int(FILLED * SAMPLES) : SAMPLES // 2]
    last = rows[-SAMPLES // 4 :]
    for name in rows[-1].keys() - {"height", "seconds"}:
        kind = "memory" if name.startswith("memory") else "disk"
        before, after = (max(row[name] for row in part) for part in (second, last))
        assert after <= max(SLACK[kind] * before, SMALLEST_BYTES[kind]), f"{name} kept growing"


def measure_stores(system: WholeSystem) -> dict[str, float]:
    """Bytes in every store and in every process."""
    actual: dict[str, float] = {name: measure(system, pattern) for name, pattern in PLACES.items()}
    with system.open_redis() as redis:
        actual["memory of Redis"] = int(redis.get_info()["used_memory"])
    for name, pid in system.list_processes().items():
        if pid is not None:
            family = [psutil.Process(pid), *psutil.Process(pid).children(recursive=True)]
            actual[f"memory of {name}"] = sum(process.memory_info().rss for process in family)
    return actual


def measure(system: WholeSystem, pattern: str) -> int:
    """Bytes on disk of the files that are there now; some are deleted meanwhile."""
    total = 0
    for path in system.root.glob(pattern):
        try:
            total += 512 * path.stat().st_blocks
        except FileNotFoundError:
            continue
    return total


def write_table(rows: list[dict[str, float]]) -> None:
    """Write all courses so far, as a table and as a picture, where benchmarks write theirs."""
    out = Path(".bench/growth")
    out.mkdir(parents=True, exist_ok=True)
    with (out / "growth.csv").open("w", newline="") as file:
        writer = csv.DictWriter(file, list(rows[0]))
        writer.writeheader()
        writer.writerows(rows)
    draw(rows, out / "growth.png")


def draw(rows: list[dict[str, float]], path: Path) -> None:
    """Draw the courses: disks above, memory below."""
    from matplotlib.figure import Figure  # noqa: PLC0415 - only this test needs it

    figure = Figure(figsize=(11, 9), layout="constrained")
    is_memory: Callable[[str], bool] = lambda name: name.startswith("memory")  # noqa: E731
    for axes, wanted, title in zip(figure.subplots(2), (False, True), ("disk, MB", "memory, MB"), strict=True):
        for name in rows[0].keys() - {"height", "seconds"}:
            if is_memory(name) == wanted:
                axes.plot([row["height"] for row in rows], [row[name] / 1e6 for row in rows], label=name)
        axes.set(title=title, xlabel="block", ylim=(0, None))
        axes.legend(fontsize=7, loc="center left", bbox_to_anchor=(1, 0.5))
    figure.savefig(path, dpi=110)
