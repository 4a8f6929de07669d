"""Measure the CPU time of an update in a system of many trainers, with real Kafka, Redis and gRPC.

``flobc up`` starts 100 trainers in four processes, four validators and a ledger. Task and parameters are the defaults.
The figure is the CPU time of all these processes, Kafka and Redis, divided by the number of accepted updates. With
``--baseline``, another checkout takes turns with this one. Only the command line is used, because their code differs.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))  # so that this file can be run by its path

from bench.bench_verify import build_command, build_python_path
from bench.processes import read_process
from bench.system_usage import measure_usage
from flobc.chain.local_system_directory import get_process
from flobc.text.formatting import build_table

CHECKOUT = Path(__file__).resolve().parents[1]
SYSTEM = "--trainers 100 --trainers-per-process 25 --validators 4 --ledgers 1"
WARM_UP = 8
"""In the first rounds, kernels are compiled and Java compiles Kafka."""
SILENCE_S = 180.0
POLL_S = 0.05
ALL = "all"
_BLOCK = re.compile(rb"block (\d+): (\d+) accepted")


@contextmanager
def running(checkout: Path, root: Path, options: Sequence[str]) -> Iterator[dict[str, int | None]]:
    """Context manager: run a system with the code in ``checkout``, and yield its process ids by name."""
    environment = {**os.environ, "PYTHONPATH": build_python_path(checkout)}

    def ask(*arguments: str) -> Any:
        command = build_command(*arguments, "--dir", str(root), "--quiet", "--json")
        return json.loads(subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True).stdout)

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
    """Wait for so many new blocks, and return the height. **Raises** SystemExit if the chain stalls."""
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


def measure_update_cpu_ms(checkout: Path, options: Sequence[str], rounds: int) -> dict[str, float]:
    """Return the CPU milliseconds of an update in a new system: by role, and of ``ALL`` roles."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        root = Path(folder) / "chain"
        with running(checkout, root, options) as processes:
            if read_process(Path(f"/proc/{processes['kafka']}")).command.startswith("docker"):
                raise SystemExit("Kafka runs in Docker, where its CPU time is not counted; stop the Docker engine.")
            first = wait_for_blocks(root, WARM_UP)
            before = measure_usage(processes)
            last = wait_for_blocks(root, rounds)
            after = measure_usage(processes)
            updates = sum(count for height, count in read_accepted(root).items() if first < height <= last)
    by_role = {role: 1000 * (after[role].cpu_s - before[role].cpu_s) / updates for role in before}
    return by_role | {ALL: sum(by_role.values())}


def summarise(passes: Mapping[str, Sequence[Mapping[str, float]]]) -> dict[str, Any]:
    """Return the medians of each side, and the ratio in each pass if there is a baseline."""
    figures: dict[str, Any] = {
        side: {role: statistics.median(each[role] for each in measured) for role in measured[0]}
        for side, measured in passes.items()
    }
    if "baseline" in passes:
        pairs = zip(passes["this"], passes["baseline"], strict=True)
        figures["ratios"] = [this[ALL] / baseline[ALL] for this, baseline in pairs]
    return figures


def print_table(figures: Mapping[str, Any]) -> None:
    sides = [side for side in ("this", "baseline") if side in figures]
    rows = [[role, *(f"{figures[side][role]:.1f}" for side in sides)] for role in figures["this"]]
    print("\n".join(build_table(["CPU ms per update", *sides], rows)))
    if ratios := figures.get("ratios"):
        print(f"\nratio {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--baseline", type=Path, metavar="DIR", help="another checkout, such as a git worktree")
    parser.add_argument("--passes", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--options", default="", help="more options of flobc up, for both sides")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    checkouts = {"this": CHECKOUT} | ({} if options.baseline is None else {"baseline": options.baseline.resolve()})
    system = f"{SYSTEM} {options.options}".split()
    passes: dict[str, list[dict[str, float]]] = {side: [] for side in checkouts}
    for _ in range(options.passes):
        for side, checkout in checkouts.items():
            passes[side].append(measure_update_cpu_ms(checkout, system, options.rounds))
    figures = summarise(passes)
    if options.json:
        print(json.dumps(figures))
    else:
        print_table(figures)


if __name__ == "__main__":
    main()
