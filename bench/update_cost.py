"""Measure the CPU time of an update in a system of many trainers, with real Kafka, Redis and gRPC.

``flobc up`` starts 100 trainers in four processes, four validators and a ledger. Task and parameters are the defaults.
The result is the CPU time of all these processes, Kafka and Redis, divided by the number of accepted updates.
It also has the bytes that a round adds to the log, and those that a process of trainers gets from the ledger.
"""

from __future__ import annotations

import argparse
import json
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from bench.support.processes import read_process
from bench.support.system_usage import measure_usage
from flobc.chain.local_system_directory import get_process
from flobc.text.formatting import build_table

PROGRAM = "import sys; from flobc.cli.main import main; sys.exit(main())"
SYSTEM = "--trainers 100 --trainers-per-process 25 --validators 4 --ledgers 1"
WARM_UP = 8
"""In the first rounds, kernels are compiled and Java compiles Kafka."""
SILENCE_S = 180.0
POLL_S = 0.05
ALL = "all"
_BLOCK = re.compile(rb"block (\d+): (\d+) accepted")


@contextmanager
def running(root: Path, options: Sequence[str]) -> Iterator[dict[str, int | None]]:
    """Context manager: run a system, and yield its process ids by name."""

    def ask(*arguments: str) -> Any:
        command = [sys.executable, "-c", PROGRAM, *arguments, "--dir", str(root), "--quiet", "--json"]
        return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)

    try:
        yield ask("up", *options, "--no-explorer")["processes"]
    finally:
        if (root / "system.json").exists():
            ask("down")


def read_accepted(root: Path) -> dict[int, int]:
    """Return the number of accepted updates by height, from the log of a validator."""
    lines = _BLOCK.findall(get_process(root, "validator", 0).log.read_bytes())
    return {int(height): int(count) for height, count in lines}


def wait_for_blocks(root: Path, count: int) -> int:
    """Wait for this many new blocks, and return the height. **Raises** SystemExit if the chain stalls."""
    first = height = max(read_accepted(root), default=0)
    heard_s = time.monotonic()
    while height < first + count:
        time.sleep(POLL_S)
        if (newest := max(read_accepted(root), default=0)) > height:
            height = newest
            heard_s = time.monotonic()
        elif time.monotonic() > heard_s + SILENCE_S:
            raise SystemExit(f"The system made no block for {SILENCE_S:.0f} s after block {height}.")
    return height


def measure_update_cpu_ms(options: Sequence[str], rounds: int) -> dict[str, float]:
    """Return the CPU milliseconds of an update in a new system: by role, and of ``ALL`` roles."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        root = Path(folder) / "chain"
        with running(root, options) as processes:
            if read_process(Path(f"/proc/{processes['kafka']}")).command.startswith("docker"):
                raise SystemExit("Kafka runs in Docker, where its CPU time is not counted; stop the Docker engine.")
            first = wait_for_blocks(root, WARM_UP)
            before = measure_usage(processes)
            last = wait_for_blocks(root, rounds)
            after = measure_usage(processes)
            updates = sum(count for height, count in read_accepted(root).items() if first < height <= last)
    by_role = {role: 1000 * (after[role].cpu_s - before[role].cpu_s) / updates for role in before}
    return by_role | {ALL: sum(by_role.values())}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--passes", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--options", default="", help="more options of flobc up")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    system = f"{SYSTEM} {options.options}".split()
    passes = [measure_update_cpu_ms(system, options.rounds) for _ in range(options.passes)]
    medians = {role: statistics.median(each[role] for each in passes) for role in passes[0]}
    rows = [[role, f"{cpu_ms:.1f}"] for role, cpu_ms in medians.items()]
    print(json.dumps(medians) if options.json else "\n".join(build_table(["role", "CPU ms per update"], rows)))


if __name__ == "__main__":
    main()
